//! Finds the payment that a former issuer has made under an id.
//!
//! Each owner has its own ids, so the ledger would let a new issuer repeat its predecessor's issue or forced transfer. A
//! client sends the predecessor's instruction instead. The ledger refuses that, and the client finds it already made.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::Height;
use quipu_ledger::asset::{Account, AssetAction, Instruction, InstructionId};
use quipu_ledger::codec;
use quipu_ledger::operation::{Condition, Namespace, Operation};
use quipu_ledger::policy::Name;

use super::Prepared;
use super::id_scope::payer;
use crate::client::concurrent_reads::read_all;
use crate::protocol::Unavailable;
use crate::{Assets, Found, ReadError};

/// What a new issuer should know.
pub(super) const TAKE_OVER_WARNINGS: [&str; 2] = [
    "programs of earlier releases still name the first issuer, and issue from it",
    "a program of release 0.5 or earlier pays again if it repeats a former issuer's issue or forced transfer",
];

/// The result of [`made_by_former_issuers`].
#[doc(hidden)] // For the command line.
#[non_exhaustive]
pub struct FormerPayments {
    /// For each payment, the same one by a former issuer. It is `None` unless that is an issue or a forced transfer in an
    /// asset that has been taken over, and its owner has not used the id itself.
    pub made: Vec<Option<(InstructionId, Instruction)>>,
    /// One for each asset in which an issuer that no node knows may have made another of the payments.
    pub warnings: BTreeSet<String>,
}

/// Looks for the payments `wanted` among those of former issuers. All must be in the namespace of `assets`.
///
/// # Errors
/// [`ReadError`].
#[doc(hidden)] // For the command line.
pub async fn made_by_former_issuers(assets: &Assets, wanted: &[&Prepared]) -> Result<FormerPayments, ReadError> {
    let follows_issuer = |it: &Prepared| it.later_issuer.is_some() && is_by_issuer(&it.instruction, it.issuer());
    let mut issuers = BTreeMap::new();
    for prepared in wanted.iter().filter(|it| follows_issuer(it)) {
        if let Entry::Vacant(entry) = issuers.entry(&prepared.instruction.asset) {
            entry.insert(assets.later_issuers(&prepared.instruction.asset).await?);
        }
    }
    let issuers_of = |it: &Prepared| issuers.get(&it.instruction.asset).filter(|_| follows_issuer(it));
    let lookups = wanted.iter().map(|it| {
        let later = issuers_of(it);
        async move {
            let Some(later) = later else { return Ok(None) };
            find(assets, &it.definition.issuer, &later.accounts, &it.id, &it.instruction).await
        }
    });
    let made = read_all(Vec::from_iter(lookups)).await?;
    let unmade = wanted.iter().zip(&made).filter(|(_, made)| made.is_none()).map(|(it, _)| it);
    let unchecked = unmade.filter(|it| issuers_of(it).is_some_and(|later| !later.is_complete));
    let warnings = unchecked.map(|it| unknown_issuers_warning(&it.instruction.asset)).collect();
    Ok(FormerPayments { made, warnings })
}

/// Whether `instruction` is an issue of `issuer`, or a forced transfer.
pub(super) fn is_by_issuer(instruction: &Instruction, issuer: &Account) -> bool {
    match &instruction.action {
        AssetAction::Transfer(payment) => payment.from == *issuer,
        action => matches!(action, AssetAction::Order(_)),
    }
}

/// The same payment as `wanted` by the `first` issuer or a `later` one, unless the owner of `id` has used that id itself.
pub(super) async fn find(
    assets: &Assets,
    first: &Account,
    later: &[Account],
    id: &InstructionId,
    wanted: &Instruction,
) -> Result<Option<(InstructionId, Instruction)>, ReadError> {
    let owners = BTreeSet::from_iter(later.iter().chain([first]).map(|issuer| issuer.owner.clone()));
    for owner in owners {
        let former = InstructionId { owner, id: id.id.clone() };
        if former == *id {
            continue;
        }
        let Some(stored) = assets.instruction(&former).await? else { continue };
        let is_repeated = stored.value == *wanted
            || is_same_transfer(&stored.value, wanted) && was_issue(assets, first, &stored).await?;
        if is_repeated && assets.instruction(id).await?.is_none() {
            return Ok(Some((former, stored.value)));
        }
    }
    Ok(None)
}

/// Whether both are transfers that differ at most in their payer.
pub(super) fn is_same_transfer(made: &Instruction, wanted: &Instruction) -> bool {
    let (AssetAction::Transfer(old), AssetAction::Transfer(new)) = (&made.action, &wanted.action) else {
        return false;
    };
    made.asset == wanted.asset && old.to == new.to && old.amount == new.amount
}

/// Whether the payer of a stored transfer was the issuer before or after its block. If that state is pruned, the answer is
/// yes, because a second payment cannot be taken back.
pub(super) async fn was_issue(
    assets: &Assets,
    first: &Account,
    stored: &Found<Instruction>,
) -> Result<bool, ReadError> {
    let height = stored.version.height;
    for at in [height, height.previous().unwrap_or(Height::ZERO)] {
        let later = match assets.later_issuer(&stored.value.asset, Some(at)).await {
            Err(ReadError::Unavailable(Unavailable::NotKnownHere { .. })) => return Ok(true),
            later => later?,
        };
        if payer(&stored.value) == Some(later.as_ref().unwrap_or(first)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Precedes the former issuer's instruction. The transaction then fails at a condition, as any repetition does, and not
/// because its signer does not act for that issuer.
pub(super) fn precondition(namespace: &Namespace, id: &InstructionId) -> Operation {
    Operation::Require { namespace: namespace.clone(), key: codec::encode(id), condition: Condition::Absent }
}

/// The warning for a repetition of the payment `id`.
pub(super) fn warning(InstructionId { owner, id }: &InstructionId) -> String {
    format!("the former issuer {owner} has made the payment {id}, so it is not made again; a new id pays again")
}

/// The warning for a payment that could not be looked for among those of all former issuers of `asset`.
pub(super) fn unknown_issuers_warning(asset: &Name) -> String {
    format!(
        "the nodes lack the state from before a take-over of {asset}, so a payment that repeats one of an issuer \
         between the first and the current one is not recognised; ask a node with the whole history"
    )
}
