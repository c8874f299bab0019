//! How a membership change meets the edits and delegations that the chain already has.
//!
//! The ledger accepts any key in a membership block. A listed key that an edit has ended would make a member that
//! cannot sign, and an ended key that an edit had given would work again. So the commands refuse both, as the nodes do.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::Client;
use quipu_client::change_request::RequestBundle;
use quipu_crypto::key::PublicKey;
use quipu_ledger::members::{MemberRecords, Members};
use quipu_ledger::membership::Membership;

use super::private::erasure_warnings;
use super::validation::invalid;
use super::{delegation, printable};
use crate::commands::governance::organisation::has_organisation;
use crate::error::CliError;
use crate::rpc::read_all;
use crate::rpc::shard_set::ShardSet;

/// The members in force once `after` has replaced the membership of `before`.
pub(super) fn after_change(before: &Members, after: &Membership) -> Members {
    Members::new(Arc::new(after.clone()), Arc::clone(before.records()))
}

/// Whether edits and delegations can matter to the warnings about `bundle`.
#[allow(deprecated, reason = "this compares two membership blocks")]
pub(super) fn can_affect(bundle: &RequestBundle, before: &Membership) -> bool {
    let after = bundle.change.as_ref().map_or(before, |change| &change.request.membership);
    after.members != before.members
        || after.organisations != before.organisations
        || after.namespaces != before.namespaces
        || delegation::requested(bundle).is_some()
}

/// Whether the chain has ever had a delegation. If not, nothing is read, so a BFT leader that holds reads up cannot
/// stop a change.
fn may_have_edits(members: &Members) -> bool {
    **members.records() != MemberRecords::default()
}

/// Fails with `invalid_change` if the change to `after` lists a key that an edit has ended or has given to another
/// member.
pub(super) async fn check(
    client: &Client,
    current: &Members,
    after: &Membership,
    timeout: Duration,
) -> Result<(), CliError> {
    if !may_have_edits(current) {
        return Ok(());
    }
    let unknown = check_known(current, after)?;
    refuse_ended(client, current, &unknown, timeout).await
}

/// Fails if an edit has ended one of `keys` on any of `shards`. A shard that was added after that edit has no record of
/// it, and would accept the key.
pub(super) async fn check_on_shards(shards: &ShardSet, keys: &[PublicKey], timeout: Duration) -> Result<(), CliError> {
    for shard in shards.responding().filter(|shard| may_have_edits(shard.current.members())) {
        refuse_ended(&shard.session.client, shard.current.members(), keys, timeout).await?;
    }
    Ok(())
}

/// Fails if an edit has ended one of `keys`, or has given it to a member that no longer has it.
async fn refuse_ended(
    client: &Client,
    current: &Members,
    keys: &[PublicKey],
    timeout: Duration,
) -> Result<(), CliError> {
    let absent = Vec::from_iter(keys.iter().filter(|key| current.get(key).is_none()));
    let reader = client.reader(timeout);
    let signers = read_all(absent.iter().map(|key| reader.signer(key))).await?;
    match absent.iter().zip(signers).find(|(key, signer)| signer.is_some() || current.records().is_replaced(key)) {
        Some((key, _)) => Err(ended_key_error(key)),
        None => Ok(()),
    }
}

/// The part of [`check`] that needs no read. Returns the new keys that are not in force.
#[allow(deprecated, reason = "this checks a membership block")]
pub(super) fn check_known(current: &Members, after: &Membership) -> Result<Vec<PublicKey>, CliError> {
    let before = current.membership();
    let members = after.members.iter().filter(|new| before.member(&new.key).is_none_or(|old| old.name != new.name));
    let administrators = after.organisations.iter().filter(|new| !before.organisations.contains(new));
    let new_keys = members.map(|new| (new.key, Some(&new.name))).chain(administrators.map(|new| (new.key, None)));
    // A node may share its key with a member, but it reads the whole chain, so it must not have an ended one.
    let node_keys = after.nodes.iter().map(|new| new.key).filter(|key| before.node_by_key(key).is_none());
    let mut unknown = Vec::from_iter(node_keys.filter(|key| current.get(key).is_none()));
    if let Some(ended) = unknown.iter().find(|key| current.records().is_replaced(key)) {
        return Err(ended_key_error(ended));
    }
    for (key, name) in new_keys {
        if current.records().is_replaced(&key) {
            return Err(ended_key_error(&key));
        }
        match current.get(&key) {
            None => unknown.push(key),
            // The consortium may list a member with its current key. `validate` checks the keys that are listed.
            Some(holder) if Some(&holder.name) == name || before.member(&key).is_some() => {}
            Some(holder) => {
                return Err(invalid(&format!("key {key} already belongs to member '{}'", holder.name))
                    .hint("a key has only one use; create another with `quipu key generate`"));
            }
        }
    }
    Ok(unknown)
}

pub(super) fn ended_key_error(key: &PublicKey) -> CliError {
    invalid(&format!("key {key} has been revoked or replaced by its organisation, and cannot be used again"))
        .hint("create another with `quipu key generate`")
}

/// The warnings about the change to `after` that follow from edits, safe to print.
pub(super) async fn warnings(
    client: &Client,
    before: &Members,
    after: &Membership,
    timeout: Duration,
) -> Result<Vec<String>, CliError> {
    if !may_have_edits(before) {
        return Ok(Vec::new());
    }
    let mut lines = Vec::new();
    for name in after.organisations.iter().map(|listed| listed.name.as_str()) {
        if before.records().delegation(name).is_some() && !has_organisation(name)(before.membership()) {
            lines.push(printable(&format!("the new organisation '{name}' gets the delegation that its name has")));
        }
    }
    let after = after_change(before, after);
    lines.extend(overruled_edits(before, &after));
    lines.extend(erasure_warnings(client, before, &after, timeout).await?);
    Ok(lines)
}

/// The differences between two membership blocks show neither a revocation nor a key that an edit has given.
fn overruled_edits(before: &Members, after: &Members) -> Vec<String> {
    let keys_after = BTreeMap::from_iter(after.iter().map(|member| (&member.name, member.key)));
    let mut lines = Vec::new();
    for (listed, key) in before.listed().filter(|(listed, key)| *key != Some(listed.key)) {
        let name = &listed.name;
        let key_after = keys_after.get(name).copied();
        match key {
            _ if key == key_after => {}
            None => lines.push(format!("this brings back member '{name}', which its organisation has revoked")),
            Some(key) => lines.push(format!("this ends the key {key}, which its organisation gave to member '{name}'")),
        }
    }
    lines.iter().map(|line| printable(line)).collect()
}
