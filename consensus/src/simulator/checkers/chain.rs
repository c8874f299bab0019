//! Checks of log matching (I2), and that every log is a hash chain from block 0 (I15).

use quipu_crypto::id::{Slot, Term};

use super::{Oracle, Violation, new_violation};
use crate::simulator::process::ChainLink;

impl Oracle {
    /// Checks the blocks that a write added to `chain`, and returns whether the write truncated any. `term` is the
    /// node's term after the write.
    ///
    /// # Errors
    /// A violation of I2, I15, or for a membership block I11 or I12.
    pub fn after_write(&mut self, slot: Slot, term: Term, chain: &[ChainLink]) -> Result<bool, Violation> {
        let history = self.nodes.entry(slot).or_default();
        // Equal hashes imply equal prefixes, so the search stops at the highest unchanged block.
        let mut common = history.chain.len().min(chain.len());
        while common > 0 {
            let old = history.chain.get(common.saturating_sub(1));
            let new = chain.get(common.saturating_sub(1));
            if old.map(|(id, _)| *id) == new.map(|link| link.id) {
                break;
            }
            common = common.saturating_sub(1);
        }
        let truncated = common < history.chain.len();
        let removed = history.chain.drain(common..).map(|(id, appended_in)| (id, appended_in, term));
        history.truncated.extend(removed);
        let mut parent = common.checked_sub(1).and_then(|index| chain.get(index));
        let mut changes = Vec::new();
        for link in chain.iter().skip(common) {
            if let Some(parent) = parent {
                let child_id = link.id;
                let parent_id = parent.id;
                let linked = link.previous == parent_id.hash;
                if !linked || child_id.height != parent_id.height.next() || child_id.term < parent_id.term {
                    return Err(new_violation(
                        "I15",
                        format!("{slot}: {child_id} is not a valid child of {parent_id}"),
                    ));
                }
            }
            let first = *self.blocks.entry((link.id.height, link.id.term)).or_insert(link.id.hash);
            if first != link.id.hash {
                return Err(new_violation(
                    "I2",
                    format!("{slot} has {}, but {first} was seen at the same height and term", link.id),
                ));
            }
            history.chain.push((link.id, term));
            if link.configuration.is_some() {
                self.membership_changed = true;
                changes.push(history.chain.len().saturating_sub(1));
            }
            parent = Some(link);
        }
        for index in changes {
            self.check_membership_block(slot, chain, index)?;
        }
        Ok(truncated)
    }
}
