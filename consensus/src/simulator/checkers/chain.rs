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
        let seen = self.nodes.entry(slot).or_default();
        // Equal hashes imply equal prefixes, so the search stops at the highest unchanged block.
        let mut same = seen.chain.len().min(chain.len());
        while same > 0 {
            let (old, new) = (
                seen.chain.get(same.saturating_sub(1)),
                chain.get(same.saturating_sub(1)),
            );
            if old.map(|(id, _)| *id) == new.map(|link| link.id) {
                break;
            }
            same = same.saturating_sub(1);
        }
        let cut = same < seen.chain.len();
        let gone = seen.chain.drain(same..).map(|(id, taken)| (id, taken, term));
        seen.truncated.extend(gone);
        let mut parent = same.checked_sub(1).and_then(|place| chain.get(place));
        let mut changes = Vec::new();
        for link in chain.iter().skip(same) {
            if let Some(parent) = parent {
                let (above, below) = (link.id, parent.id);
                let linked = link.previous == below.hash;
                if !linked || above.height != below.height.next() || above.term < below.term {
                    return Err(new_violation(
                        "I15",
                        format!("{slot}: {above} is not a valid child of {below}"),
                    ));
                }
            }
            let first = *self
                .blocks
                .entry((link.id.height, link.id.term))
                .or_insert(link.id.hash);
            if first != link.id.hash {
                return Err(new_violation(
                    "I2",
                    format!(
                        "{slot} has {}, but {first} was seen at the same height and term",
                        link.id
                    ),
                ));
            }
            seen.chain.push((link.id, term));
            if link.configuration.is_some() {
                self.membership_changed = true;
                changes.push(seen.chain.len().saturating_sub(1));
            }
            parent = Some(link);
        }
        for place in changes {
            self.check_membership_block(slot, chain, place)?;
        }
        Ok(cut)
    }
}
