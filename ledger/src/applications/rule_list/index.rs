//! A transaction's writes and instructions, sorted at their first use. A scan at each call of `changes` or `paid` would
//! be work that no step pays for.

use std::cmp::Ordering;
use std::ops::Range;

use super::bindings::RuleState;
use super::check::new_value;
use crate::applications::asset::{self, AssetAction, Instruction, InstructionId};
use crate::applications::policy::Name;
use crate::chain::operation::{Namespace, Operation};

#[derive(Default)]
pub(super) struct TransactionIndex {
    /// See [`RuleState::written`].
    writes: Option<Vec<(Namespace, Vec<u8>, usize)>>,
    /// Each put that decodes as an instruction, with its id.
    instructions: Option<Vec<(Namespace, Name, Instruction)>>,
}

impl TransactionIndex {
    pub(super) fn writes(&mut self, state: &mut dyn RuleState, namespace: &str, prefix: &[u8]) -> Range<usize> {
        let writes = self.writes.get_or_insert_with(|| {
            let mut writes = state.written();
            writes.sort_unstable_by(|a, b| (a.0.as_str(), &a.1).cmp(&(b.0.as_str(), &b.1)));
            writes.dedup();
            writes
        });
        equal_range(writes, |(name, key, _)| {
            (name.as_str(), key.get(..prefix.len()).unwrap_or(key)).cmp(&(namespace, prefix))
        })
    }

    /// The key of a write, and its id in the state.
    pub(super) fn write(&self, number: usize) -> Option<(&[u8], usize)> {
        let (_, key, id) = self.writes.as_ref()?.get(number)?;
        Some((key, *id))
    }

    pub(super) fn instructions(&mut self, operations: &[&Operation], namespace: &str, id: &str) -> Range<usize> {
        let instructions = self.instructions.get_or_insert_with(|| {
            let mut found = Vec::from_iter(operations.iter().filter_map(|put| {
                let instruction = asset::decode(new_value(put)?).ok()?;
                Some((put.namespace().clone(), asset::decode::<InstructionId>(put.key()).ok()?.id, instruction))
            }));
            found.sort_unstable_by(|a, b| (a.0.as_str(), &a.1).cmp(&(b.0.as_str(), &b.1)));
            found
        });
        equal_range(instructions, |(name, own, _)| (name.as_str(), own.as_str()).cmp(&(namespace, id)))
    }

    /// The amount of a transfer or a draw, if it has this asset and this payee.
    pub(super) fn paid(&self, number: usize, asset: &str, owner: &str, label: Option<&str>) -> Option<u128> {
        let (.., instruction) = self.instructions.as_ref()?.get(number)?;
        let (AssetAction::Transfer(payment) | AssetAction::Draw(payment)) = &instruction.action else {
            return None;
        };
        let is_meant = instruction.asset.as_str() == asset
            && payment.to.label.as_ref().map(Name::as_str) == label
            && payment.to.owner.qualified_name() == owner;
        is_meant.then(|| payment.amount.units().unsigned_abs())
    }
}

fn equal_range<T>(sorted: &[T], order: impl Fn(&T) -> Ordering) -> Range<usize> {
    sorted.partition_point(|item| order(item).is_lt())..sorted.partition_point(|item| order(item).is_le())
}
