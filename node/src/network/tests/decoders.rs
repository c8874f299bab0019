//! Wire decoders on arbitrary bytes: no panic, no allocation beyond the received bytes, and only canonical encodings
//! accepted.

use proptest::prelude::*;
use quipu_client::protocol::metrics::{
    BUCKETS, BoundedVec, LatencyHistogramSample, MAX_STAGES, ProcessUsage, StageLatencySample, ThreadUsage,
};
use quipu_client::protocol::{
    MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES, NodeMetrics, Request, RequestBody, Response, ResponseBody,
};
use quipu_client::transport::frame::{FrameError, FrameReader, framed};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot, Term};
use quipu_crypto::signature::Signature;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::codec;
use quipu_ledger::vote::{EngineId, SignatureEntry};

use super::{clock, read_height};
use crate::protocol::peer::{MAX_PEER_FRAME_BYTES, PeerFrame, Preamble, decode_frame, encode_frame};

/// What a reader makes of a stream.
fn read(bytes: &[u8], cap: usize) -> Result<Vec<Vec<u8>>, FrameError> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        let mut reader = FrameReader::new(bytes, cap);
        let mut frames = Vec::new();
        while let Some(frame) = reader.next().await? {
            frames.push(frame.to_vec());
        }
        Ok(frames)
    })
}

proptest! {
    #[test]
    fn random_bytes_are_refused_or_canonical(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        if let Ok(frame) = decode_frame(&bytes) {
            prop_assert_eq!(encode_frame(&frame).to_vec(), bytes.clone());
        }
        if let Ok(request) = codec::decode::<Request>(&bytes, MAX_REQUEST_BYTES) {
            prop_assert_eq!(codec::encode(&request), bytes.clone());
        }
        if let Ok(response) = codec::decode::<Response>(&bytes, MAX_RESPONSE_BYTES) {
            prop_assert_eq!(codec::encode(&response), bytes.clone());
        }
        if let Ok(preamble) = codec::decode::<Preamble>(&bytes, 64) {
            prop_assert_eq!(codec::encode(&preamble), bytes.clone());
        }
    }

    #[test]
    fn measures_come_back_as_they_were_within_their_caps(
        counts in prop::collection::vec(any::<u64>(), 0..BUCKETS + 3),
        stages in 0..MAX_STAGES + 3,
        threads in prop::collection::vec("[a-z:/-]{0,15}", 0..5),
        version in any::<u16>(),
    ) {
        let times = |buckets| LatencyHistogramSample { count: 1, nanos: 2, buckets };
        let stage = StageLatencySample {
            name: "log".to_owned(),
            queue: times(BoundedVec::of(counts.clone())),
            service: LatencyHistogramSample::default(),
            batches: 3,
            busy_nanos: u64::MAX,
        };
        let named = |name: &String| ThreadUsage { name: name.clone(), ..ThreadUsage::default() };
        let usage = ProcessUsage {
            written: 7,
            threads: BoundedVec::of(threads.iter().map(named).collect()),
            ..ProcessUsage::default()
        };
        let stages = BoundedVec::of(vec![stage; stages]);
        let measures = NodeMetrics { version, slot: Default::default(), now: Default::default(), usage, stages };
        prop_assert!(measures.stages.as_slice().len() <= MAX_STAGES);
        let response = Response { number: 9, answer: ResponseBody::Measures(Box::new(measures)) };
        let bytes = codec::encode(&response);
        prop_assert_eq!(codec::decode::<Response>(&bytes, MAX_RESPONSE_BYTES).unwrap(), response);
    }

    #[test]
    fn changed_frames_never_panic(
        at in 0..200_usize,
        to in any::<u8>(),
        items in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..6),
    ) {
        let frame = PeerFrame::Forward(items.into_iter().map(Into::into).collect());
        let mut bytes = encode_frame(&frame).to_vec();
        let at = at % bytes.len();
        bytes[at] = to;
        let _ = decode_frame(&bytes);
    }

    #[test]
    fn certificates_come_back_as_they_were_and_changed_ones_are_refused_or_canonical(
        signers in prop::collection::btree_set((any::<u32>(), any::<bool>()), 0..9),
        height in any::<u64>(),
        at in any::<prop::sample::Index>(),
        to in any::<u8>(),
    ) {
        let signature = Signature::from_bytes([7; 64]);
        let entry = |(slot, outgoing)| SignatureEntry { slot: Slot(slot), outgoing, signature };
        let block = BlockId { height: Height(height), term: Term(height), hash: Hash::ZERO };
        let certificate = Certificate {
            engine: EngineId::Raft,
            view: block.term,
            height: block.height,
            hash: block.hash,
            membership: Height::ZERO,
            signatures: signers.into_iter().map(entry).collect(),
        };
        prop_assert!(codec::encode(&certificate).len() <= 128 + 72 * certificate.signatures.len());
        let signed = PeerFrame::Signed { block, outgoing: true, signature };
        for frame in [PeerFrame::Certified { certificate: Box::new(certificate), header: None }, signed] {
            let mut bytes = encode_frame(&frame).to_vec();
            prop_assert_eq!(&decode_frame(&bytes).unwrap(), &frame);
            let at = at.index(bytes.len());
            bytes[at] = to;
            if let Ok(changed) = decode_frame(&bytes) {
                prop_assert_eq!(encode_frame(&changed).to_vec(), bytes);
            }
        }
    }

    #[test]
    fn random_streams_end_or_are_refused(bytes in prop::collection::vec(any::<u8>(), 0..400), cap in 0..64_usize) {
        if let Ok(frames) = read(&bytes, cap) {
            prop_assert!(frames.iter().all(|frame| frame.len() <= cap));
            prop_assert_eq!(frames.iter().map(|frame| frame.len() + 4).sum::<usize>(), bytes.len());
        }
    }
}

#[test]
fn frames_come_back_whole_and_in_order() {
    let written = [encode_frame(&clock(1)), encode_frame(&read_height(2))];
    let stream = [framed(&clock(1)), framed(&read_height(2))].concat();
    let read = read(&stream, 100).unwrap();
    assert_eq!(read, written.map(|frame| frame.to_vec()));
}

#[test]
fn a_length_above_the_cap_is_refused_before_its_bytes() {
    let announced = u32::try_from(MAX_PEER_FRAME_BYTES + 1).unwrap().to_be_bytes();
    assert!(matches!(read(&announced, MAX_PEER_FRAME_BYTES), Err(FrameError::TooLong { .. })));
    assert!(matches!(read(&[0, 0, 0, 9, 1], 100), Err(FrameError::Cut)));
}

#[test]
fn a_number_and_a_call_make_a_request() {
    // The client encodes a call once and puts the number of each attempt before it.
    let request = Request { number: 300, call: RequestBody::Status };
    let parts = [codec::encode(&request.number), codec::encode(&request.call)].concat();
    assert_eq!(codec::encode(&request), parts);
}
