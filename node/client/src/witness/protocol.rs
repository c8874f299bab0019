//! The messages between a witness and its callers.
//!
//! Each request has its own bidirectional QUIC stream, with one frame in each direction. The order of the variants is
//! part of the wire format.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, NetworkId, TimeMs};
use quipu_crypto::signature::Signature;
use quipu_ledger::sync::HeaderBatch;
use serde::{Deserialize, Serialize};

/// The protocol's name in the TLS handshake.
pub const ALPN: &[u8] = b"quipu-witness/1";
/// The maximum size of a feeder's request, in bytes.
pub const MAX_FRAME_BYTES: usize = 4 * 1024 * 1024;
/// The maximum size of every message other than [`Request::Extend`], in bytes.
pub const MAX_SHORT_FRAME_BYTES: usize = 1024;
const MAX_REASON_BYTES: usize = MAX_SHORT_FRAME_BYTES - 8;

/// The last block that a witness has stored. It only ever moves to a descendant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WitnessHead {
    /// The network that the witness follows.
    pub network: NetworkId,
    /// The block's height.
    pub height: Height,
    /// The block's hash.
    pub hash: Hash,
}

/// A request to a witness. Each is safe to send twice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Asks for the witness's head.
    Head,
    /// Appends headers to the witness's chain. Only a listed feeder may send this.
    Extend(HeaderBatch),
    /// Asks the witness to sign that a block is in its chain.
    Cosign {
        /// The block's height.
        height: Height,
        /// The block's hash.
        hash: Hash,
    },
}

/// The response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// The durable head. It is unchanged if a batch did not start at the next height.
    Head(WitnessHead),
    /// The batch failed verification, for this reason.
    Invalid(String),
    /// The caller is not a listed feeder.
    NotAllowed,
    /// The block is in the witness's chain.
    Cosigned {
        /// The witness's clock.
        time: TimeMs,
        /// The signature of the witness's statement.
        signature: Signature,
    },
    /// The block is above the witness's head.
    Behind {
        /// The height of the head.
        height: Height,
    },
    /// The witness has another block at that height.
    Conflict {
        /// The hash of the witness's block.
        hash: Hash,
    },
}

impl Response {
    /// Builds [`Self::Invalid`], with the reason shortened to fit into a frame.
    #[must_use]
    pub fn invalid(mut reason: String) -> Self {
        reason.truncate(reason.floor_char_boundary(MAX_REASON_BYTES));
        Self::Invalid(reason)
    }
}
