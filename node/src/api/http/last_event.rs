//! The `Last-Event-ID` of a subscriber, and the check that it names an event of this chain.
//!
//! After a restore from a backup, other blocks take the heights that the subscriber has seen. Resuming there would skip
//! them. An id alone reveals that only while the new chain is shorter, so a subscriber may append its block's hash.

use std::fmt;

use quipu_client::protocol::Consistency;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;

use super::Api;
use crate::server::json::parse_version;
use crate::server::problem::{Problem, UNKNOWN_CURSOR};

/// `HEIGHT` or `HEIGHT.POSITION`, optionally followed by `@HASH`.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastEvent {
    pub(super) height: Height,
    /// The index of the transaction, or `None` if the subscriber has the whole block.
    pub(super) position: Option<usize>,
    block_hash: Option<Hash>,
}

impl LastEvent {
    pub(super) fn parse(header: &[u8]) -> Option<Self> {
        let text = str::from_utf8(header).ok()?;
        let (id, block_hash) = match text.split_once('@') {
            Some((id, hash)) => (id, Some(hash.parse::<Hash>().ok()?)),
            None => (text, None),
        };
        if let Ok(height) = id.parse::<Height>() {
            return Some(Self { height, position: None, block_hash });
        }
        let version = parse_version(id.as_bytes())?;
        let position = usize::try_from(version.position).ok()?;
        Some(Self { height: version.height, position: Some(position), block_hash })
    }

    /// Fails if this chain has no such event. Returns `false` if this node cannot tell, because it lacks the block and
    /// cannot catch up.
    pub(super) async fn check(self, api: &Api) -> Result<bool, Problem> {
        if self.height > api.executed_height() {
            // The id may come from a node that is ahead.
            if api.service.confirm_read(Consistency::Linearizable).await.is_err() {
                return Ok(false);
            }
            let last = api.service.read_store(|| Ok(api.service.store.view()?.height()))?;
            if self.height > last {
                return Err(self.refusal(&format!("the chain ends at block {last}")));
            }
        }
        if self.position.is_none() && self.block_hash.is_none() {
            return Ok(true);
        }
        let cached = match api.blocks.block(self.height) {
            Ok(Some(cached)) => cached,
            Ok(None) => return Ok(false),
            // A pruned block cannot be compared, but the stream may need only the blocks after it.
            Err(problem) if problem.status() == 404 => return Ok(true),
            Err(problem) => return Err(problem),
        };
        if self.position.is_some_and(|position| position >= cached.block.transactions().len()) {
            return Err(self.refusal(&format!("block {} has no such transaction", self.height)));
        }
        if self.block_hash.is_some_and(|hash| hash != cached.block.hash()) {
            return Err(self.refusal(&format!("block {} has another hash", self.height)));
        }
        Ok(true)
    }

    fn refusal(self, cause: &str) -> Problem {
        Problem::new(UNKNOWN_CURSOR, format!("the cursor {self} is not of this chain: {cause}"))
    }
}

impl fmt::Display for LastEvent {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.position {
            Some(position) => write!(formatter, "{}.{position}", self.height),
            None => write!(formatter, "{}", self.height),
        }
    }
}
