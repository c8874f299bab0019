//! What the store keeps for one key, and for how long. The types, in the ledger's encoding, are the stored format.

use std::time::{Duration, SystemTime};

use quipu_client::SignedWrite;
use quipu_ledger::codec::{self, DecodeError};
use serde::{Deserialize, Serialize};

/// Well above the largest transaction, intent or reply.
const MAX_RECORD_BYTES: usize = 4 << 20;
/// A key without an outcome is kept at least this long, because its caller has been told to repeat the request.
const MIN_UNSETTLED_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// The hash of a request's route and body. It never covers a private value.
pub(crate) type Fingerprint = [u8; 32];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// Since the Unix epoch.
    pub(super) written_at: Duration,
    pub(super) fingerprint: Fingerprint,
    pub(super) state: State,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum State {
    /// The latest attempt, which may have been sent.
    Signed { write: SignedWrite, is_sharded: bool },
    /// The final reply.
    Answered {
        status: u16,
        #[serde(with = "serde_bytes")]
        body: Vec<u8>,
    },
}

pub(super) fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

impl Record {
    pub(super) fn new(fingerprint: Fingerprint, state: State) -> Self {
        Self { written_at: now(), fingerprint, state }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, MAX_RECORD_BYTES)
    }

    pub(super) fn is_expired(&self, retention: Duration) -> bool {
        let retention = match self.state {
            State::Signed { .. } => retention.max(MIN_UNSETTLED_RETENTION),
            State::Answered { .. } => retention,
        };
        now().saturating_sub(self.written_at) > retention
    }
}
