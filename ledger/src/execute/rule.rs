//! What a put or a delete must satisfy in a namespace that has a policy, and which further keys it touches.
//!
//! A rule and its keys follow from the operation's bytes and from what is in force at the start of the block. Locks can
//! therefore be queued before any transaction runs, as for ordinary operations.

use quipu_crypto::id::TimeMs;

use super::GovernedView;
use crate::asset::{self, Instruction, InstructionId, RecordChange};
use crate::block::Header;
use crate::codec;
use crate::governance::{
    Governance, GovernanceAction, GovernanceRequest, NamespaceKind, SYSTEM_NAMESPACE, policy_key, system_namespace,
};
use crate::membership::{Member, Membership};
use crate::operation::{Namespace, Operation};
use crate::policy::{Detail, Owner, Policy, ensure};
use crate::state::StateKey;

/// The rule for one operation.
pub(super) struct Rule {
    check: Check,
    /// The keys whose values the rule needs, apart from the operation's own write.
    pub(super) keys: Vec<StateKey>,
    /// How many of the first `keys` are written if the operation succeeds. No operation can write those directly.
    pub(super) written: usize,
}

enum Check {
    /// The operation fails whatever the state is.
    Refuse(Detail),
    WriteOnce,
    /// A put or delete of an owned key. Reads the owner.
    Owned,
    /// Claims an owned key or hands it over. Reads the current owner.
    SetOwner(Owner),
    Instruction(InstructionId, Box<Instruction>),
    /// Writes the policy record, and reads the previous request if there must be one.
    SetPolicy {
        namespace: Namespace,
        policy: Policy,
        is_in_use: bool,
    },
}

/// What is in force for a block.
#[derive(Clone, Copy)]
pub(super) struct RuleContext<'c> {
    pub(super) header: &'c Header,
    pub(super) membership: &'c Membership,
    pub(super) governance: &'c Governance,
}

impl Rule {
    pub(super) const fn refuse(detail: Detail) -> Self {
        Self::reading(Check::Refuse(detail), Vec::new())
    }

    const fn reading(check: Check, keys: Vec<StateKey>) -> Self {
        Self {
            check,
            keys,
            written: 0,
        }
    }

    /// The rule for `operation`. `None` if it is an ordinary one, or if the check of rights already refuses it.
    /// `is_alone` says whether it is its transaction's only operation.
    pub(super) fn of<V: GovernedView>(
        operation: &Operation,
        is_alone: bool,
        context: RuleContext<'_>,
        view: &V,
    ) -> Result<Option<Self>, V::Error> {
        let Some(kind) = context.governance.kind(operation.namespace()) else {
            return Ok(None);
        };
        let rule = match (kind, operation) {
            (NamespaceKind::Owned { owners }, Operation::Put { key, .. } | Operation::Delete { key, .. }) => {
                Ok(Self::reading(Check::Owned, vec![StateKey::new(owners, key)]))
            }
            (NamespaceKind::WriteOnce, Operation::Put { .. }) => Ok(Self::reading(Check::WriteOnce, Vec::new())),
            (NamespaceKind::Owners { .. }, Operation::Put { namespace, key, value }) => Owner::decode(value)
                .map(|owner| Self::reading(Check::SetOwner(owner), vec![StateKey::new(namespace, key)]))
                .map_err(|_| Detail::Malformed),
            (NamespaceKind::Assets { balances }, Operation::Put { key, value, .. }) => {
                Self::of_instruction(balances, key, value)
            }
            (NamespaceKind::System, Operation::Put { .. }) if !is_alone => Err(Detail::Malformed),
            (NamespaceKind::System, Operation::Put { key, value, .. }) => {
                match GovernanceRequest::from_put(key, value, context.header, context.membership) {
                    Ok(request) => Ok(Self::of_request(request, context.membership, view)?),
                    Err(detail) => Err(detail),
                }
            }
            _ => return Ok(None),
        };
        Ok(Some(rule.unwrap_or_else(Self::refuse)))
    }

    fn of_instruction(balances: &Namespace, key: &[u8], value: &[u8]) -> Result<Self, Detail> {
        let id: InstructionId = asset::decode(key).map_err(|_| Detail::Malformed)?;
        let instruction: Instruction = asset::decode(value).map_err(|_| Detail::Malformed)?;
        let (written, read) = instruction.record_keys(&id);
        let keys = written.iter().chain(&read);
        Ok(Self {
            keys: keys.map(|key| StateKey::new(balances, &codec::encode(key))).collect(),
            written: written.len(),
            check: Check::Instruction(id, Box::new(instruction)),
        })
    }

    fn of_request<V: GovernedView>(
        request: GovernanceRequest,
        membership: &Membership,
        view: &V,
    ) -> Result<Self, V::Error> {
        let GovernanceAction::SetPolicy(namespace, policy) = request.action;
        if !Policy::is_allowed_for(&namespace) || namespace.as_str() == SYSTEM_NAMESPACE {
            return Ok(Self::refuse(Detail::ReservedName));
        }
        // Without writers, no transaction of this block can add a key, so the state before the block decides.
        let mut is_in_use = false;
        for name in [&namespace].into_iter().chain(&policy.companion(&namespace)) {
            let has_writers = membership.rights(name).is_some_and(|rights| !rights.writers.is_empty());
            is_in_use = is_in_use || has_writers || !view.is_empty(name)?;
        }
        let previous = request.sequence.checked_sub(1).map(GovernanceRequest::key);
        let previous = previous.map(|key| StateKey::new(&system_namespace(), &key));
        Ok(Self {
            keys: [policy_key(&namespace)].into_iter().chain(previous).collect(),
            written: 1,
            check: Check::SetPolicy {
                namespace,
                policy,
                is_in_use,
            },
        })
    }

    /// The policy that the operation sets if its transaction is applied.
    pub(super) const fn new_policy(&self) -> Option<(&Namespace, Policy)> {
        match &self.check {
            Check::SetPolicy { namespace, policy, .. } => Some((namespace, *policy)),
            _ => None,
        }
    }

    /// What the rule does to each key that it writes, if the operation succeeds.
    pub(super) fn changes(&self) -> Vec<RecordChange> {
        match &self.check {
            Check::Instruction(id, instruction) => instruction.changes(id),
            Check::SetPolicy { policy, .. } => vec![RecordChange::Create(codec::encode(policy))],
            Check::Refuse(_) | Check::WriteOnce | Check::Owned | Check::SetOwner(_) => Vec::new(),
        }
    }

    /// Checks the operation, and updates `records`, which are the current values of [`Self::keys`]. `key_exists` is
    /// about the operation's own key.
    pub(super) fn apply(
        &self,
        (sender, membership): (&Member, &Membership),
        time: TimeMs,
        key_exists: bool,
        records: &mut [Option<Vec<u8>>],
    ) -> Result<(), Detail> {
        let check_owner = |record: &[u8]| {
            let is_owner = Owner::decode(record).is_ok_and(|owner| owner.is_represented_by(sender));
            ensure(is_owner, Detail::NotOwner)
        };
        match (&self.check, records) {
            (Check::Refuse(detail), _) => Err(*detail),
            (Check::WriteOnce, _) => ensure(!key_exists, Detail::AlreadyWritten),
            (Check::Owned, [Some(owner)]) => check_owner(owner),
            (Check::Owned, _) => Err(Detail::NoOwner),
            // An owner record is never deleted, so a key without one has no value either.
            (Check::SetOwner(new_owner), records) => {
                records.iter().flatten().try_for_each(|owner| check_owner(owner))?;
                ensure(new_owner.is_listed_in(membership), Detail::UnknownOwner)
            }
            (Check::Instruction(id, instruction), records) => {
                let is_own_id = instruction.acting_owner().is_none_or(|owner| *owner == id.owner);
                ensure(is_own_id && id.owner.is_represented_by(sender), Detail::NotOwner)?;
                // Before the balances, so that a client that repeats a payment learns that it was made.
                ensure(!key_exists, Detail::IdUsed)?;
                instruction.apply(id, time, records)
            }
            (Check::SetPolicy { policy, is_in_use, .. }, [record, previous @ ..]) => {
                let is_next = !key_exists && previous.iter().all(Option::is_some);
                ensure(is_next, Detail::WrongSequence)?;
                ensure(record.replace(codec::encode(policy)).is_none(), Detail::PolicyExists)?;
                ensure(!is_in_use, Detail::NamespaceInUse)
            }
            (Check::SetPolicy { .. }, []) => Err(Detail::Malformed),
        }
    }
}
