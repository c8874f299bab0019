//! Contract checks of what an engine signs and stores.
//!
//! - A node repeats its last signature or signs a later block, even across restarts (H-5, P8).
//! - A corrupt block is replaced only by a block with the same hash.
//! - Peer watermarks are written with an fsync (D-10).
//!
//! Rule numbers such as H-5 refer to `docs/consensus.md`.

use std::collections::BTreeMap;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Term};

use super::{EngineStep, InvariantResult, contract_violation};
use crate::output::{LogOperation, Output};

/// The last recorded signature, and the blocks reported as corrupt.
#[derive(Clone, Debug)]
pub(super) struct StorageContract {
    signed: Option<(Term, BlockId)>,
    /// The correct hash at each height that was reported as corrupt.
    corrupt: BTreeMap<Height, Hash>,
}

impl StorageContract {
    pub(super) fn new(signed: Option<(Term, BlockId)>) -> Self {
        Self { signed, corrupt: BTreeMap::new() }
    }

    /// Records that the host could not read the block with this height and hash.
    pub(super) fn record_corruption(&mut self, height: Height, hash: Hash) {
        self.corrupt.insert(height, hash);
    }

    pub(super) fn check_step(&mut self, step: &EngineStep<'_>) -> InvariantResult {
        for operation in step.log_operations() {
            match operation {
                LogOperation::Signed { view, block } => self.check_signature_order(*view, *block)?,
                LogOperation::Restore(block) if self.corrupt.get(&block.id.height) != Some(&block.id.hash) => {
                    return contract_violation(
                        "R-18",
                        format!("{} was written in place of a different block", block.id),
                    );
                }
                _ => {}
            }
        }
        for output in step.outputs {
            match output {
                Output::Sign { view, block, .. } if self.signed != Some((*view, *block)) => {
                    return contract_violation("H-5", format!("signed {block} in term {view} without recording it"));
                }
                Output::Persist { operations, sync: false, .. } => {
                    let is_peer_watermark =
                        |operation: &LogOperation<_>| matches!(operation, LogOperation::Remember { .. });
                    if operations.iter().any(is_peer_watermark) {
                        return contract_violation("D-10", "a peer's promise was written without an fsync".to_owned());
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn check_signature_order(&mut self, view: Term, block: BlockId) -> InvariantResult {
        let position = |(view, id): (Term, BlockId)| (view, id.height);
        let before = self.signed.replace((view, block));
        match before.filter(|last| *last != (view, block) && position(*last) >= (view, block.height)) {
            Some((last, id)) => {
                contract_violation("H-5", format!("signed {block} in term {view} after {id} in term {last}"))
            }
            None => Ok(()),
        }
    }
}
