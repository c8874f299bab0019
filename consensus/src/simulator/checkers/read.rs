//! The check that a linearizable read sees everything that was committed when it began (I18).

use quipu_crypto::id::{Height, Slot};

use super::{InvariantResult, Oracle, violation};

impl Oracle {
    /// Records the commit height at which a client's read begins.
    pub fn read_asked(&mut self, ticket: u64) {
        self.reads.insert(ticket, self.final_height());
    }

    /// Checks a read that `slot` serves from `height`.
    ///
    /// # Errors
    /// A violation of I18.
    pub fn read_answered(&mut self, slot: Slot, ticket: u64, height: Height) -> InvariantResult {
        let min_height = self.reads.remove(&ticket).unwrap_or(Height::MAX);
        if height < min_height {
            return violation(
                "I18",
                format!("{slot} served read {ticket} from height {height}, but {min_height} was already committed"),
            );
        }
        Ok(())
    }
}
