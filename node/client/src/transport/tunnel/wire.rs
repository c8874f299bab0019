//! The bytes of a tunnel: a greeting in each direction, and then packets, each after its length in two big-endian bytes.
//!
//! The dialler greets first. The listener answers only then, because bytes that arrive with a proxy's answer may be lost.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::transport::quic::MAX_PACKET_BYTES;

pub(super) const GREETING: &[u8] = b"quipu-tcp/1\n";

/// Reads the greeting and nothing more. Fails with `InvalidData` at the first wrong byte.
pub(super) async fn read_greeting(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    let mut missing = GREETING;
    while !missing.is_empty() {
        let mut received = Vec::with_capacity(missing.len());
        if stream.take(missing.len() as u64).read_buf(&mut received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        missing = missing.strip_prefix(received.as_slice()).ok_or(io::ErrorKind::InvalidData)?;
    }
    Ok(())
}

pub(super) fn push_packet(output: &mut Vec<u8>, packet: &[u8]) {
    let length = u16::try_from(packet.len()).expect("a QUIC packet is smaller than a UDP datagram");
    output.extend_from_slice(&length.to_be_bytes());
    output.extend_from_slice(packet);
}

/// The first packet in `input`, and the bytes after it. `None` if it is incomplete.
///
/// # Errors
/// `InvalidData` if its length is zero or above [`MAX_PACKET_BYTES`].
pub(super) fn split_packet(input: &[u8]) -> io::Result<Option<(&[u8], &[u8])>> {
    let Some((length, rest)) = input.split_first_chunk() else { return Ok(None) };
    match u16::from_be_bytes(*length) {
        length @ 1..=MAX_PACKET_BYTES => Ok(rest.split_at_checked(length.into())),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn lengths() -> impl Strategy<Value = u16> {
        prop_oneof![0..3_u16, 6_499..6_503_u16, any::<u16>()]
    }

    proptest! {
        #[test]
        fn packets_survive_any_cuts_of_the_stream(
            sent in vec(prop_oneof![vec(any::<u8>(), 1..20), vec(Just(7), 6_499..=6_500)], 0..8),
            cut in prop_oneof![1..5_usize, 1..20_000_usize],
        ) {
            let mut stream = Vec::new();
            sent.iter().for_each(|packet| push_packet(&mut stream, packet));
            let mut buffer = Vec::new();
            let mut received = Vec::new();
            for piece in stream.chunks(cut) {
                buffer.extend(piece);
                while let Some((packet, rest)) = split_packet(&buffer).unwrap() {
                    received.push(packet.to_vec());
                    buffer = rest.to_vec();
                }
            }
            prop_assert_eq!((received, buffer), (sent, Vec::new()));
        }

        #[test]
        fn a_length_is_judged_without_waiting_for_the_packet(length in lengths(), rest: Vec<u8>) {
            let input = [&length.to_be_bytes()[..], &rest].concat();
            prop_assert_eq!(split_packet(&input).is_ok(), (1..=6_500).contains(&length));
        }

        #[test]
        fn only_the_greeting_is_accepted_and_what_follows_stays_unread(right in 0..=12_usize, cut in 0..=12_usize, rest: Vec<u8>) {
            let input = [&GREETING[..right], &rest].concat();
            let (first, second) = input.split_at(cut.min(input.len()));
            let mut stream = first.chain(second);
            let result = read_greeting(&mut stream).now_or_never().unwrap();
            let (first, second) = stream.into_inner();
            let unread = result.ok().map(|()| [first, second].concat());
            prop_assert_eq!(unread.as_deref(), input.strip_prefix(b"quipu-tcp/1\n"));
        }
    }
}
