//! The rule of a step that deletes the keys of given-up buckets.

use super::TrialState;
use super::moves::has_keys_or_locks;
use crate::applications::policy::{Detail, ensure};
use crate::applications::shard::DiscardStep;
use crate::chain::operation::Condition;
use crate::chain::state::StateKey;
use crate::chain::system::system_key;
use crate::execution::execute::GovernedView;

pub(in crate::execution::execute) struct DiscardRule {
    /// The key of the buckets that are left.
    pub(super) key: StateKey,
    /// What that key must hold. `None` if the step is out of turn whatever it holds.
    expected: Option<Condition>,
    is_in_use: bool,
}

impl DiscardRule {
    pub(super) fn new<V: GovernedView>(step: &DiscardStep, view: &V) -> Result<Self, V::Error> {
        let key = system_key(&DiscardStep::key(&step.namespace));
        // Buckets that were given up before the block, and had no lock then, cannot gain a key in it.
        let was_given_up = view.has_prefix(&key)?;
        Ok(Self {
            key,
            expected: step.before().filter(|_| was_given_up).map(Condition::Value),
            is_in_use: has_keys_or_locks(&step.namespace, &step.done, view)?,
        })
    }

    pub(super) fn check(&self, state: &mut dyn TrialState) -> Result<(), Detail> {
        let expected = self.expected.as_ref().ok_or(Detail::OutOfTurn)?;
        ensure(state.satisfies(&self.key, expected), Detail::OutOfTurn)?;
        ensure(!self.is_in_use, Detail::NotEmpty)
    }
}
