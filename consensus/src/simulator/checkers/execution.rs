//! Checks of execution. Nodes have the same state at the same executed height (I19). That height never decreases, and
//! never exceeds the commit height or the durable height (I9).

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot};

use super::{InvariantResult, Oracle, violation};
use crate::engine::EngineStatus;

impl Oracle {
    /// Checks a process's executed height and state digest after a step.
    ///
    /// # Errors
    /// A violation of I9 or I19.
    pub fn executed(&mut self, slot: Slot, status: &EngineStatus, state: Option<(Height, Hash)>) -> InvariantResult {
        let Some((height, digest)) = state else { return Ok(()) };
        let history = self.nodes.entry(slot).or_default();
        let before = std::mem::replace(&mut history.executed, height);
        if height == before {
            return Ok(());
        }
        if height < before || height > status.commit.height || height > status.durable.height {
            let commit = status.commit;
            let durable = status.durable;
            return violation(
                "I9",
                format!("{slot} executed {height} after {before}, commit {commit}, durable {durable}"),
            );
        }
        let first = *self.executed.entry(height).or_insert(digest);
        if first != digest {
            return violation(
                "I19",
                format!("{slot} computed {digest} at height {height}, but another node computed {first}"),
            );
        }
        Ok(())
    }
}
