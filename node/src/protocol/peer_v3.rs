//! What `quipu-peer/3` adds to `quipu-peer/2`: a frame may be the byte `0x7e` and a [`PeerFrameV3`].
//!
//! Every node offers `/3`, whatever its engine. These frames are validated and handled in order with the other frames
//! of their stream. They may be sent to any peer, because the network drops them if the peer chose an older version.

use bytes::Bytes;
use quipu_client::protocol::LinkTable;
use quipu_consensus::bft_message::BftMessage;
use quipu_consensus::paxos_message::PaxosMessage;
use quipu_ledger::codec::{self, DecodeError};
use serde::{Deserialize, Serialize};

use super::peer::{BlockBytes, MAX_PEER_FRAME_BYTES};

/// The ALPN identifier of peer connections that also carry [`PeerFrameV3`].
pub const PEER_ALPN_3: &[u8] = b"quipu-peer/3";
/// Marks a frame of version 3. No frame of an older version starts with this byte.
const TAG: u8 = 0x7e;

/// A message between nodes that needs [`PEER_ALPN_3`]. Its blocks are bytes on the wire, and decoded once validated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PeerFrameV3<B = BlockBytes> {
    /// A message of the Paxos engine. A node that runs Raft ignores it.
    Paxos(PaxosMessage<B>),
    /// The engine and the links of the sender, and of its peers that the recipient does not reach. The network layer
    /// keeps it for status reports, so it never reaches the replica.
    Links(LinkTable),
    /// A message of the BFT engine. It needs no newer version, because no older program can join such a network.
    Bft(BftMessage<B>),
}

impl PeerFrameV3 {
    /// Encodes the frame, without the length prefix.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        codec::encode(&(TAG, self)).into()
    }

    /// Whether an encoded frame is marked as one of version 3.
    #[must_use]
    pub fn is_marked(bytes: &[u8]) -> bool {
        bytes.first() == Some(&TAG)
    }

    /// Decodes a frame of at most [`MAX_PEER_FRAME_BYTES`], without its length prefix. Returns `None` if it is not
    /// marked as one of version 3.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Result<Self, DecodeError>> {
        let decode = || codec::decode(bytes, MAX_PEER_FRAME_BYTES).map(|(_, frame): (u8, Self)| frame);
        Self::is_marked(bytes).then(decode)
    }
}
