//! Sends an upgrade, a policy and a membership change in that order, and waits for each. A change that closes a
//! namespace for its policy goes before the policy.
//!
//! An upgrade and a policy cannot be undone, so everything that could stop a later step is checked before the first.
//! Steps that are already in force are skipped, so an interrupted command can be repeated.

use std::time::Duration;

use quipu_client::change_request::{AdminRequest as _, RequestBundle};
use quipu_client::protocol::Rejection;
use quipu_crypto::id::Height;
use quipu_ledger::members::Members;
use quipu_ledger::membership::{Membership, SignedRequest};
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Detail;
use quipu_node::clock;

use super::outcome::{applied_at, await_stable_membership, overtaken_error, submit_change};
use super::summary::invalid_approvals;
use super::validation::validate;
use super::{closing, edits, goal, node_levels};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::time_text;
use crate::rpc::levels::read_governance;
use crate::rpc::membership::FetchedMembership;
use crate::rpc::write::final_rejection;
use crate::rpc::{chain_time, refusal};
use crate::session::Session;

/// Sends the requests that were made for the membership `before`. Returns the height from which the last one is in
/// effect, if that is known.
pub(crate) async fn submit(
    session: &Session,
    before: &FetchedMembership,
    bundle: &RequestBundle,
    output: Output,
    timeout: Duration,
) -> Result<Option<Height>, CliError> {
    match (&bundle.upgrade, &bundle.policy, &bundle.change) {
        (None, None, Some(change)) => submit_change(session, before, change, timeout).await,
        _ => submit_bundle(session, bundle, output, timeout).await,
    }
}

/// Sends the requests of `bundle` that are not in force yet. Returns the height from which the last request is in
/// effect, if that is known.
pub(super) async fn submit_bundle(
    session: &Session,
    bundle: &RequestBundle,
    output: Output,
    timeout: Duration,
) -> Result<Option<Height>, CliError> {
    require_network(session, bundle)?;
    let current = await_stable_membership(session, timeout).await?;
    let governance = read_governance(&session.client, &current, timeout).await?;
    let mut pending = goal::pending(&session.client, bundle, &governance, timeout).await?;
    let needs_transactions = pending.upgrade.is_some() || pending.policy.is_some();
    if let Some(change) = &pending.change
        && change.expected() != (current.height(), current.block.hash())
    {
        let applied = applied_at(&session.client, &current, change, timeout).await?;
        match applied {
            Some(height) if !needs_transactions => return Ok(Some(height)),
            Some(_) if closing::closes(bundle) => pending.change = None,
            _ => return Err(overtaken_error(current.height())),
        }
    }
    let mut height = None;
    if needs_transactions {
        goal::check(&session.client, &pending, &governance, &current.membership, timeout).await?;
        closing::check(&pending, &current.membership)?;
        check_approved(session, &pending, &current.membership, output).await?;
        require_member(session, current.members())?;
        if let Some(change) = &pending.change {
            check_change(&current.membership, change)?;
            edits::check(&session.client, current.members(), &change.request.membership, timeout).await?;
        }
    }
    if let Some(upgrade) = &pending.upgrade {
        let client = session.client_for(&current.membership)?;
        let level = upgrade.request.level;
        let checked = node_levels::require_level(&client, &current.membership, level, timeout).await;
        client.close().await;
        checked?;
        height = submit_put(session, vec![upgrade.to_put()], output, timeout, async || {
            Ok(session.client.governance(timeout).await?.level >= level)
        })
        .await?;
    }
    let is_upgraded_now = pending.upgrade.is_some();
    let closes_first = closing::to_close(&pending, &current.membership).is_some();
    let rest = async {
        if let Some(change) = pending.change.take_if(|_| closes_first) {
            submit_change(session, &current, &change, timeout).await?;
        }
        if let Some(policy) = &pending.policy {
            height = submit_put(session, policy.operations(), output, timeout, async || {
                let governance = session.client.governance(timeout).await?;
                Ok(goal::pending(&session.client, bundle, &governance, timeout).await?.policy.is_none())
            })
            .await?;
        }
        match &pending.change {
            Some(change) => submit_change(session, &current, change, timeout).await,
            None => Ok(height),
        }
    };
    rest.await.map_err(|mut failure: CliError| {
        if is_upgraded_now {
            failure = failure.context("the chain was upgraded, but then");
        }
        if failure.exit == ExitKind::Unavailable {
            failure.hint = REPEAT_HINT.to_owned();
        }
        failure
    })
}

pub(super) fn require_network(session: &Session, bundle: &RequestBundle) -> Result<(), CliError> {
    if let Some(part) = bundle.parts().find(|part| part.network != session.genesis.network_id()) {
        let text = format!("the request is for the network {}", part.network);
        return Err(CliError::refused(Detail::WrongNetwork, text).hint("choose that network with --network"));
    }
    Ok(())
}

const REPEAT_HINT: &str = "check the nodes with `quipu network status`, and repeat the command: it skips what is done";

/// Fails unless every request is unexpired and has enough valid approvals.
async fn check_approved(
    session: &Session,
    pending: &RequestBundle,
    membership: &Membership,
    output: Output,
) -> Result<(), CliError> {
    let now = chain_time::if_ahead(session, output).await.unwrap_or_else(clock::wall);
    let needed = membership.parameters.approvals;
    for part in pending.parts() {
        if part.expires_at <= now {
            let text = format!("the request expired at {}", time_text(part.expires_at));
            return Err(CliError::refused(Detail::RequestExpired, text).hint("request the change again"));
        }
        let have = part.approvals.len();
        let problem = if let Some(name) = invalid_approvals(&part.hash, part.approvals, membership).next() {
            format!("the approval of '{name}' is not valid")
        } else if !part.approvals.is_sorted_by(|(left, _), (right, _)| left < right) {
            "the request's approvals are repeated or out of order".to_owned()
        } else if u32::try_from(have).is_ok_and(|have| have < needed) {
            format!("the request has {have} of the {needed} approvals that are needed")
        } else {
            continue;
        };
        return Err(CliError::refused(Detail::NotApproved, problem).hint(super::APPROVALS_HINT));
    }
    Ok(())
}

fn require_member(session: &Session, members: &Members) -> Result<(), CliError> {
    let key = session.key.public();
    if members.get(&key).is_some() {
        return Ok(());
    }
    let text = format!(
        "an upgrade, a policy or a change of delegations travels in a transaction, which only a member can send; {key} \
         is not the key of a member"
    );
    Err(CliError::new(ExitKind::Rejected, Rejection::UnknownMember.code(), text)
        .hint("nothing was changed; pass the key file of any member with --key or QUIPU_KEY, with any roles"))
}

/// Fails if the leader would refuse the membership change because of its content.
pub(super) fn check_change(before: &Membership, change: &SignedRequest) -> Result<(), CliError> {
    if !before.parameters.certificates {
        let text = "this network has no certificates, so its membership cannot change";
        return Err(CliError::new(ExitKind::Rejected, "invalid_change", text));
    }
    validate(before, &change.request.membership)
}

/// Sends the transaction of a request, and returns the height from which it is in effect. A refusal is not an error
/// if `is_in_force`, because the transaction of an interrupted command can arrive first.
pub(super) async fn submit_put(
    session: &Session,
    operations: Vec<Operation>,
    output: Output,
    timeout: Duration,
    is_in_force: impl AsyncFnOnce() -> Result<bool, CliError>,
) -> Result<Option<Height>, CliError> {
    let writer = session.writer(None, timeout, output);
    writer.refresh_expiry().await;
    let transaction = writer.sign(operations)?;
    let sent = session.client.submit_until_final(&transaction, true, timeout).await;
    let failure = match sent.map_err(final_rejection) {
        Ok(status) => {
            let detail = refusal::read_detail(&session.client, &status, timeout).await;
            match refusal::require_applied(&status, detail, None, &transaction.body().operations) {
                Ok(()) => return Ok(Some(status.version.height.next())),
                Err(failure) => failure,
            }
        }
        Err(Ok(rejection)) => CliError::from(rejection).hint(REPEAT_HINT),
        Err(Err(failure)) if failure.exit == ExitKind::Unavailable => return Err(failure.hint(REPEAT_HINT)),
        Err(Err(failure)) => return Err(failure),
    };
    if is_in_force().await == Ok(true) { Ok(None) } else { Err(failure) }
}
