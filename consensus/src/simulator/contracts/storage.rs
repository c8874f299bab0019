//! H-5 a node signs only above what it signed, or the same again, also after a restart (P8); R-18 in the place of a
//! damaged block it writes that block and no other; D-10 what it remembers of a peer is synced.

use std::collections::BTreeMap;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Term};

use super::{Step, Verdict, broken};
use crate::output::{LogOperation, Output};

/// What is on record.
#[derive(Clone, Debug)]
pub(super) struct Stored {
    signed: Option<(Term, BlockId)>,
    /// What belongs where a block is damaged.
    damaged: BTreeMap<Height, Hash>,
}

impl Stored {
    pub(super) fn new(signed: Option<(Term, BlockId)>) -> Self {
        Self {
            signed,
            damaged: BTreeMap::new(),
        }
    }

    /// The host could not read the block of that hash.
    pub(super) fn damaged(&mut self, height: Height, hash: Hash) {
        self.damaged.insert(height, hash);
    }

    pub(super) fn judge(&mut self, step: &Step<'_>) -> Verdict {
        for operation in step.written() {
            match operation {
                LogOperation::Signed { view, block } => self.signs(*view, *block)?,
                LogOperation::Restore(block) if self.damaged.get(&block.id.height) != Some(&block.id.hash) => {
                    return broken("R-18", format!("{} takes the place of another block", block.id));
                }
                _ => {}
            }
        }
        for output in step.outputs {
            match output {
                Output::Sign { view, block, .. } if self.signed != Some((*view, *block)) => {
                    return broken("H-5", format!("signs {block} in view {view} without a record"));
                }
                Output::Persist {
                    operations,
                    sync: false,
                    ..
                } => {
                    let remembers = |done: &LogOperation<_>| matches!(done, LogOperation::Remember { .. });
                    if operations.iter().any(remembers) {
                        return broken("D-10", "what a peer promised is written without a sync".to_owned());
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn signs(&mut self, view: Term, block: BlockId) -> Verdict {
        let place = |(view, id): (Term, BlockId)| (view, id.height);
        let before = self.signed.replace((view, block));
        match before.filter(|last| *last != (view, block) && place(*last) >= (view, block.height)) {
            Some((last, id)) => broken("H-5", format!("signs {block} in view {view} after {id} in view {last}")),
            None => Ok(()),
        }
    }
}
