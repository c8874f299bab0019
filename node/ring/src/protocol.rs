//! The messages of `quipu-ring/1`.
//!
//! Each request has a bidirectional QUIC stream of its own, and gets one response. Messages are length-prefixed frames.
//! The bytes of a segment follow a [`Response::Data`] or a [`Response::Ready`] as frames of at most [`CHUNK_BYTES`].

use std::fmt;
use std::time::Duration;

use quipu_archive::{Segment, SegmentLength, SegmentName};
use quipu_chord::MAX_CONTACTS;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, NetworkId};
use quipu_ledger::codec;
use quipu_ledger::display::escape_inline;
use serde::{Deserialize, Serialize};

use crate::contact::{ContactRecord, PeerContact};

pub(crate) const ALPN: &[u8] = b"quipu-ring/1";
/// The maximum size of a request, in bytes.
pub(crate) const MAX_REQUEST_BYTES: usize = 1024;
/// The maximum size of a response, and of a frame with bytes of a segment.
pub(crate) const CHUNK_BYTES: usize = 256 * 1024;
/// The most bytes that one request reads.
pub(crate) const MAX_READ_BYTES: u64 = 4 * 1024 * 1024;
/// The most segments in one page of an inventory.
pub(crate) const INVENTORY_PAGE: usize = 2048;
/// The most reports of damage that a peer keeps and sends.
pub(crate) const MAX_REPORTS: usize = 64;
/// The most characters of a reason that are kept.
const MAX_REASON_CHARS: usize = 300;
/// How long a connection, and then a response, may take.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a chunk may take. A link therefore needs at least 17 KiB a second.
pub(crate) const CHUNK_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Envelope {
    pub(crate) network: NetworkId,
    /// The index of the peer that is meant, so that one process cannot pass for several peers of its member.
    pub(crate) to: Option<u8>,
    pub(crate) request: Request,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Gets a [`Response::Description`].
    Describe,
    /// Gets a [`Response::Chord`]. `from` is absent if the caller is not a peer.
    Chord { from: Option<Sender>, request: quipu_chord::Request },
    /// Asks for the peer's copy of the segment that starts at this height. Gets a [`Response::Holding`].
    Holding(Height),
    /// Lists the sound copies from this height on. Gets a [`Response::Inventory`].
    Inventory(Height),
    /// Gets a [`Response::Data`] and the bytes, or [`Refusal::NotFound`] unless the peer has exactly this copy.
    Read { copy: Held, start: u64, length: u32 },
    /// Offers a segment. After a [`Response::Ready`], the caller sends its bytes and waits for [`Response::Done`].
    Store { name: SegmentName, bytes: u64 },
    /// Asks the peer to check its copy of the segment that starts at this height. Gets a [`Response::Done`] at once.
    Recheck(Height),
}

/// The peer that sends a request. Its key is that of the connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sender {
    pub(crate) index: u8,
    pub(crate) address: String,
    pub(crate) segment_blocks: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Response {
    Description(Box<Description>),
    Chord(Box<ChordResponse>),
    Holding(Holding),
    /// In ascending order. A page that is not full is the last.
    Inventory(#[serde(deserialize_with = "codec::at_most::<_, _, INVENTORY_PAGE>")] Vec<Held>),
    Data,
    Ready,
    /// The peer is still verifying an upload. Another response follows.
    Working,
    Done,
    Refused(Refusal),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) contact: ContactRecord,
    pub(crate) segment_blocks: u64,
    /// Whether it knows no other peer, as just after a start.
    pub(crate) is_alone: bool,
    pub(crate) is_leaving: bool,
    pub(crate) used_bytes: u64,
    pub(crate) free_bytes: u64,
    /// The damaged copies that it has found recently, its own included.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_REPORTS>")]
    pub(crate) reports: Vec<(ContactRecord, SegmentName, String)>,
}

impl Description {
    pub(crate) fn segment_length(&self) -> Option<SegmentLength> {
        SegmentLength::new(self.segment_blocks).ok()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChordResponse {
    own: ContactRecord,
    predecessor: Option<ContactRecord>,
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_CONTACTS>")]
    successors: Vec<ContactRecord>,
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_CONTACTS>")]
    closer: Vec<ContactRecord>,
}

impl ChordResponse {
    pub(crate) fn new(response: &quipu_chord::Response<PeerContact>) -> Self {
        let records = |contacts: &[PeerContact]| contacts.iter().take(MAX_CONTACTS).map(PeerContact::record).collect();
        Self {
            own: response.own.record(),
            predecessor: response.predecessor.as_ref().map(PeerContact::record),
            successors: records(&response.successors),
            closer: records(&response.closer),
        }
    }

    /// Gives the contacts their positions, and leaves out those for which `locate` returns `None`.
    pub(crate) fn locate(
        self,
        locate: impl Fn(ContactRecord) -> Option<PeerContact>,
    ) -> Option<quipu_chord::Response<PeerContact>> {
        Some(quipu_chord::Response {
            own: locate(self.own)?,
            predecessor: self.predecessor.and_then(&locate),
            successors: self.successors.into_iter().filter_map(&locate).collect(),
            closer: self.closer.into_iter().filter_map(&locate).collect(),
        })
    }
}

/// What a peer says about one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holding {
    pub(crate) held: Option<Held>,
    pub(crate) free_bytes: u64,
    pub(crate) is_leaving: bool,
}

/// A copy that a peer claims to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Held {
    pub(crate) name: SegmentName,
    pub(crate) bytes: u64,
    /// The checksum of its index.
    pub(crate) checksum: Hash,
}

impl Held {
    pub(crate) const fn of(segment: &Segment) -> Self {
        Self { name: segment.name(), bytes: segment.bytes(), checksum: segment.index_checksum() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("it belongs to network {0}")]
    OtherNetwork(NetworkId),
    #[error("the peer at that address has another index")]
    OtherIndex,
    #[error("its ring has segments of {0} blocks")]
    OtherLength(u64),
    #[error("it no longer has the copy")]
    NotFound,
    #[error("it is full: the segment has {needed} bytes, and {free} are free; raise its --max-size, or add a peer")]
    Full { needed: u64, free: u64 },
    #[error("it is leaving the ring")]
    Leaving,
    #[error("it is busy with other uploads")]
    Busy,
    #[error("the segment does not verify against the chain: {}", Reason(.0))]
    Invalid(String),
    #[error("{}", Reason(.0))]
    Failed(String),
}

/// Text from another peer, made safe for a terminal or a log.
pub(crate) struct Reason<'a>(pub(crate) &'a str);

impl fmt::Display for Reason<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text: String = self.0.chars().take(MAX_REASON_CHARS).collect();
        f.write_str(&escape_inline(text.as_bytes()))
    }
}

/// A copy that failed a check.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Damage {
    /// The peer that served the copy.
    pub peer: PeerContact,
    /// The segment.
    pub segment: SegmentName,
    /// What was wrong, without control characters.
    pub reason: String,
}

impl Damage {
    pub(crate) fn new(peer: &PeerContact, segment: SegmentName, reason: &dyn fmt::Display) -> Self {
        Self { peer: peer.clone(), segment, reason: Reason(&reason.to_string()).to_string() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quipu_client::transport::frame::framed;
    use quipu_crypto::key::SecretKey;

    use super::*;

    fn record() -> ContactRecord {
        ContactRecord {
            key: SecretKey::from_seed([1; 32]).public(),
            index: 0,
            address: format!("{}:65535", ["a".repeat(60).as_str(); 4].join(".")),
        }
    }

    fn largest_responses() -> [Response; 3] {
        let name = SegmentName { first: Height::MAX, last: Height::MAX };
        let held = Held { name, bytes: u64::MAX, checksum: Hash::from_bytes([1; 32]) };
        let reason = Reason(&"\u{10ffff}".repeat(1000)).to_string();
        let description = Description {
            contact: record(),
            segment_blocks: 1024,
            is_alone: false,
            is_leaving: false,
            used_bytes: u64::MAX,
            free_bytes: u64::MAX,
            reports: vec![(record(), name, reason); MAX_REPORTS],
        };
        let chord = ChordResponse {
            own: record(),
            predecessor: Some(record()),
            successors: vec![record(); MAX_CONTACTS],
            closer: vec![record(); MAX_CONTACTS],
        };
        [
            Response::Inventory(vec![held; INVENTORY_PAGE]),
            Response::Description(Box::new(description)),
            Response::Chord(Box::new(chord)),
        ]
    }

    #[test]
    fn the_largest_responses_fit_into_a_frame() {
        for response in largest_responses() {
            // A full inventory page is above the 16 KiB from which a frame is buffered apart from its length.
            let frame = framed(&response);
            let (length, body) = frame.split_first_chunk().unwrap();
            assert_eq!(u32::try_from(body.len()), Ok(u32::from_be_bytes(*length)));
            assert_eq!(codec::decode(body, CHUNK_BYTES), Ok(response));
        }
    }

    #[test]
    fn a_reason_from_a_peer_cannot_control_a_terminal() {
        let shown = Refusal::Failed(format!("\u{1b}[2J\n{}", "x".repeat(9000))).to_string();
        assert!(!shown.contains(['\u{1b}', '\n']) && shown.len() < 400, "{shown}");
    }

    proptest! {
        #[test]
        fn no_bytes_cause_a_panic(which in 0..3_usize, at: prop::sample::Index, noise: Vec<u8>) {
            let mut bytes = codec::encode(&largest_responses()[which]);
            let at = at.index(bytes.len().min(600));
            bytes.splice(at..at, noise.iter().copied());
            for bytes in [&bytes, &noise] {
                if let Ok(Response::Chord(response)) = codec::decode(bytes, CHUNK_BYTES) {
                    response.locate(|record| record.locate(NetworkId(Hash::from_bytes([0; 32]))));
                }
                if let Ok(envelope) = codec::decode::<Envelope>(bytes, MAX_REQUEST_BYTES) {
                    prop_assert_eq!(&codec::encode(&envelope), bytes);
                }
            }
        }
    }
}
