//! The wire protocol between nodes, negotiated as ALPN `quipu-peer/1`. [`super::peer_extension`] has what `/2`
//! adds, and [`super::peer_v3`] what `/3` adds.
//!
//! Every stream starts with a [`Preamble`], which binds it to a protocol version, a network and a pair of nodes. Frames
//! follow, each a 4-byte big-endian length and a [`PeerFrame`] in postcard encoding, which is decoded strictly.
//!
//! Invariants: enum variants are added only at the end. A frame never exceeds [`MAX_PEER_FRAME_BYTES`]. Blocks are sent
//! in their original encoding.

use bytes::Bytes;
use quipu_consensus::message::Message;
use quipu_crypto::id::{BlockId, Height, NetworkId, Slot, TimeMs, TransactionId};
use quipu_crypto::signature::Signature;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::codec::{self, DecodeError};
use quipu_ledger::evidence::SignedHeader;
use serde::{Deserialize, Serialize};

/// The ALPN identifier of peer connections.
pub const PEER_ALPN: &[u8] = b"quipu-peer/1";
/// The ALPN identifier of a peer's second connection, which carries [`quipu_consensus::output::StreamClass::Bulk`]
/// traffic. After the preamble, each of its streams carries a frame with 32 bytes of keying material that identify the
/// session it belongs to.
pub const BULK_ALPN: &[u8] = b"quipu-bulk/1";
/// The version of the frame format.
pub const PEER_VERSION: u16 = 1;
/// The maximum size of a peer frame, in bytes. It fits an append with one block of the maximum size, or with many small
/// ones.
pub const MAX_PEER_FRAME_BYTES: usize = 4 * 1024 * 1024;

/// The first message on every stream between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preamble {
    /// The sender's [`PEER_VERSION`].
    pub version: u16,
    /// The id of the sender's network.
    pub network: NetworkId,
    /// The node that sends on this stream.
    pub from: Slot,
    /// The intended recipient.
    pub to: Slot,
}

/// A block in its wire encoding (see `Block::encode` in the ledger). A header alone exceeds the minimum length.
pub type BlockBytes = MinLengthBytes<200>;
/// A signed transaction in its wire encoding. Its fixed fields and signature alone exceed the minimum length.
pub type TransactionBytes = MinLengthBytes<140>;

/// A byte string that fails to deserialise if it is shorter than `MIN`. This limits the memory for a decoded list of
/// them to a small multiple of its encoded size.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct MinLengthBytes<const MIN: usize>(#[serde(with = "serde_bytes")] Vec<u8>);

impl<const MIN: usize> MinLengthBytes<MIN> {
    /// Returns the bytes as a vector.
    #[must_use]
    pub fn into_vec(self) -> Vec<u8> {
        self.0
    }

    /// Returns the bytes as a slice.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }
}

impl<const MIN: usize> From<Vec<u8>> for MinLengthBytes<MIN> {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }
}

impl<'de, const MIN: usize> Deserialize<'de> for MinLengthBytes<MIN> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes: Vec<u8> = serde_bytes::deserialize(deserializer)?;
        if bytes.len() < MIN {
            return Err(serde::de::Error::invalid_length(bytes.len(), &"a complete block or transaction"));
        }
        Ok(Self(bytes))
    }
}

/// A message between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerFrame {
    /// A message that both engines use.
    Engine(Message<BlockBytes>),
    /// Client transactions, forwarded to the leader.
    Forward(Vec<TransactionBytes>),
    /// Asks the leader for the height that a linearizable read starting now must observe.
    ReadIndex {
        /// A request number chosen by the sender.
        number: u64,
    },
    /// The response to [`PeerFrame::ReadIndex`].
    ReadHeight {
        /// The number from the request.
        number: u64,
        /// The height that must be executed before the read is served, or `None` if the sender could not confirm that
        /// it is the leader.
        height: Option<Height>,
    },
    /// The sender's current clock reading.
    Clock {
        /// The time, in milliseconds since the Unix epoch.
        time: TimeMs,
    },
    /// Tells the leader that a client is waiting for block time to reach a transaction's expiry. The leader proposes an
    /// empty block if no other block does so.
    Expire {
        /// The block time that the client is waiting for.
        time: TimeMs,
    },
    /// The response to [`PeerFrame::Forward`] for transactions that were dropped unprocessed for lack of capacity.
    Busy {
        /// The ids of the dropped transactions.
        transactions: Vec<TransactionId>,
        /// The suggested delay before a retry, in milliseconds.
        retry_after_ms: u64,
    },
    /// A commit signature for the leader that requested it. It states that the sender accepted the block in the block's
    /// own term and has stored it durably. The signed [`quipu_ledger::certificate::CommitStatement`] is derived from
    /// the block.
    Signed {
        /// The signed block.
        block: BlockId,
        /// Whether the sender signed with its outgoing key, as in [`quipu_ledger::vote::SignatureEntry`].
        outgoing: bool,
        /// The sender's signature.
        signature: Signature,
    },
    /// The sender's newest certificate. Every node sends this to every peer, because a Byzantine node that shows them
    /// different histories would otherwise go undetected.
    Certified {
        /// The commit certificate.
        certificate: Box<Certificate>,
        /// The header of the certified block, if the sender has it in memory. A recipient with a different block at
        /// that height can use it to find out who signed both.
        header: Option<Box<SignedHeader>>,
    },
}

/// Encodes a peer frame, without the length prefix.
#[must_use]
pub fn encode_frame(frame: &PeerFrame) -> Bytes {
    codec::encode(frame).into()
}

/// Decodes a peer frame, without the length prefix.
///
/// # Errors
/// A [`DecodeError`] if the input is too long, malformed or not canonical.
pub fn decode_frame(bytes: &[u8]) -> Result<PeerFrame, DecodeError> {
    codec::decode(bytes, MAX_PEER_FRAME_BYTES)
}
