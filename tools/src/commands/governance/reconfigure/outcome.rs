//! Follows a membership change until its outcome is known. It is resent meanwhile, and takes effect at most once.

use std::cell::Cell;
use std::time::Duration;

use quipu_client::Client;
use quipu_client::change_request::AdminRequest as _;
use quipu_client::linked::Backoff;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::membership::SignedRequest;
use tokio::time::{Instant, sleep};

use super::sender::ChangeSender;
use super::{APPROVALS_HINT, edits, key_holder};
use crate::commands::governance::hosted;
use crate::error::{CliError, ExitKind};
use crate::rpc::membership::FetchedMembership;
use crate::session::Session;

/// How often a change is sent again, or its effect is polled for.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The height at which `change` took effect, if it is `current` or one of the memberships before it.
pub(super) async fn applied_at(
    client: &Client,
    current: &FetchedMembership,
    change: &SignedRequest,
    timeout: Duration,
) -> Result<Option<Height>, CliError> {
    let mut next = Some(current.clone());
    while let Some(membership) = next.filter(|found| found.height() > change.request.expected_height) {
        if membership.request() == Some((change.hash(), true)) {
            return Ok(Some(membership.height()));
        }
        next = membership.previous(client, timeout).await?;
    }
    Ok(None)
}

/// Waits up to `timeout` until no change is in progress, then returns the active membership.
pub(super) async fn await_stable_membership(
    session: &Session,
    timeout: Duration,
) -> Result<FetchedMembership, CliError> {
    let mut backoff = Backoff::new(timeout);
    loop {
        let current = FetchedMembership::read_or_proven(&session.client, session.read_timeout()).await?;
        if current.membership.outgoing.is_empty() {
            return Ok(current);
        }
        if !backoff.wait().await {
            let text = format!("the membership change that began in block {} is still in progress", current.height());
            return Err(CliError::new(ExitKind::Unavailable, "change_under_way", text)
                .hint("check with `quipu network status` that enough nodes are running"));
        }
    }
}

const UNANSWERED_HINT: &str = "the last attempt got no answer in time, so the change may still take effect";

/// Sends a request to the current nodes until its outcome is known, resending it after a leader change. Returns the
/// height at which it took effect, or `None` if the change removed the session's key before that could be read.
pub(super) async fn submit_change(
    session: &Session,
    before: &FetchedMembership,
    signed: &SignedRequest,
    timeout: Duration,
) -> Result<Option<Height>, CliError> {
    let client = session.client_for(&before.membership)?;
    hosted::require_ready_nodes(&client, &before.membership, &signed.request.membership, timeout).await?;
    let deadline = Instant::now().checked_add(timeout).unwrap_or_else(Instant::now);
    let was_sent = Cell::new(false);
    let read = async |timeout| {
        let current = FetchedMembership::read_or_proven(&client, timeout).await?;
        // An edit does not overtake a request, but may have ended one of its keys since it was signed.
        if !was_sent.get() && current.height() == before.height() {
            edits::check(&client, current.members(), &signed.request.membership, timeout).await?;
        }
        Ok((current.height(), current.request()))
    };
    let accepted = Cell::new(false);
    let mut sender = ChangeSender::new(&client, before, signed);
    let send = async |timeout| {
        was_sent.set(true);
        let rejection = sender.send(timeout).await?;
        accepted.set(accepted.get() || rejection.is_none());
        Ok(rejection)
    };
    let mut outcome = await_outcome(before.height(), signed.request.hash(), deadline, read, send).await;
    if outcome.as_ref().is_err_and(|failure| failure.code == "overtaken") {
        let applied = async {
            let current = FetchedMembership::read_or_proven(&client, timeout).await?;
            applied_at(&client, &current, signed, timeout).await
        };
        match (applied.await, &mut outcome) {
            (Ok(Some(height)), _) if was_sent.get() => outcome = Ok(height),
            (Ok(Some(height)), Err(failure)) => {
                failure.message =
                    format!("this request was already applied, in block {height}, and other changes have followed");
                failure.hint.clear();
            }
            (Err(_), _) if was_sent.get() => outcome = Err(unresolved_error()),
            _ => {}
        }
    }
    let nodes = &signed.request.membership.nodes;
    let removes_node = before.membership.nodes.iter().any(|old| nodes.iter().all(|new| new.address != old.address));
    if outcome.is_ok() && removes_node {
        // Otherwise this user's next command might know only nodes that are gone.
        client.learn_replaced_nodes(nodes).await;
    }
    client.close().await;
    let removes_own_key = key_holder(&signed.request.membership, &session.connection_key().public()).is_none();
    let lacks_approvals =
        u32::try_from(signed.approvals.len()).is_ok_and(|have| have < before.membership.parameters.approvals);
    let is_failed_read = |failure: &CliError| failure.exit == ExitKind::Unavailable && failure.code != "unresolved";
    match outcome {
        Ok(height) => Ok(Some(height)),
        Err(failure) if failure.code == "stranger" && accepted.get() && removes_own_key => Ok(None),
        Err(failure) if accepted.get() && (failure.is_from_agent() || is_failed_read(&failure)) => {
            Err(failure.add_hint("the change was already sent, and may still take effect"))
        }
        Err(failure) if failure.code == "invalid_change" && lacks_approvals => Err(failure.hint(APPROVALS_HINT)),
        Err(failure) => Err(failure),
    }
}

/// Sends the request `hash`, which builds on the membership block at `before`, until its outcome is known. `read`
/// returns the height of the active membership and its [`FetchedMembership::request`].
async fn await_outcome(
    before: Height,
    hash: Hash,
    deadline: Instant,
    mut read: impl AsyncFnMut(Duration) -> Result<(Height, Option<(Hash, bool)>), CliError>,
    mut send: impl AsyncFnMut(Duration) -> Result<Option<CliError>, CliError>,
) -> Result<Height, CliError> {
    let mut last_rejection = None;
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Err(last_rejection.unwrap_or_else(unresolved_error));
        }
        // A timeout at the deadline is less informative than the last rejection, which the next iteration returns.
        let is_cut_short = |last_rejection: &Option<CliError>| last_rejection.is_some() && Instant::now() >= deadline;
        let (height, request) = match read(remaining).await {
            Err(_) if is_cut_short(&last_rejection) => continue,
            read => read?,
        };
        match request {
            Some((request, true)) if request == hash => return Ok(height),
            Some((request, false)) if request == hash => last_rejection = None,
            _ if height > before => return Err(overtaken_error(height)),
            _ => match send(remaining).await {
                // A leader that was not ready may be holding this request until it is. So may one that is busy now.
                sent if is_unanswered(&sent) && is_cut_short(&last_rejection) => {
                    let reason = last_rejection.filter(|it| it.code != "not_yet");
                    last_rejection = reason.map(|it| it.add_hint(UNANSWERED_HINT));
                }
                Ok(temporary) => last_rejection = temporary,
                // An earlier send can take effect between the read and this send, which is then refused as stale.
                Err(failure) => match read(remaining).await {
                    Ok((height, _)) if height <= before => return Err(failure),
                    // Without that read, the refusal says nothing about the outcome.
                    Ok(_) | Err(_) => last_rejection = None,
                },
            },
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether a send has failed, or was a round on a BFT chain in which no voter accepted or refused the request.
fn is_unanswered(sent: &Result<Option<CliError>, CliError>) -> bool {
    match sent {
        Ok(rejection) => rejection.as_ref().is_some_and(|it| it.code == "unresolved"),
        Err(_) => true,
    }
}

pub(super) fn unresolved_error() -> CliError {
    let text = "timed out waiting for the change; it may still take effect";
    CliError::new(ExitKind::Unavailable, "unresolved", text).hint(
        "check the membership with `quipu node list`, and check with `quipu network status` that enough nodes are running",
    )
}

pub(super) fn overtaken_error(height: Height) -> CliError {
    let text = format!("another change took effect first, in block {height}; this one was not applied");
    CliError::new(ExitKind::Rejected, "overtaken", text).hint("request the change again")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The height that stands for a failed read.
    const FAILS: u64 = u64::MAX;

    /// Follows a request whose every send is refused, while reads find these membership heights in turn.
    fn follow_refused(heights: &[u64]) -> Result<Height, CliError> {
        let hash = Hash::ZERO;
        let mut heights = heights.iter().copied();
        let read = async |_| {
            let height = heights.next().unwrap();
            if height == FAILS {
                return Err(CliError::general("unreachable", "no answer"));
            }
            Ok((Height(height), (height > 0).then_some((hash, true))))
        };
        let send = async |_| Err(CliError::general("invalid_change", "stale"));
        let until = Instant::now().checked_add(Duration::from_secs(60)).unwrap();
        crate::session::block_on(await_outcome(Height(0), hash, until, read, send))
    }

    #[test]
    fn a_change_that_took_effect_while_it_was_sent_again_is_not_reported_as_refused() {
        assert_eq!(follow_refused(&[0, 7, 7]), Ok(Height(7)));
        assert_eq!(follow_refused(&[0, FAILS, 7]), Ok(Height(7)));
        assert_eq!(follow_refused(&[0, FAILS, FAILS]).unwrap_err().code, "unreachable");
        assert_eq!(follow_refused(&[0, 0]).unwrap_err().code, "invalid_change");
    }

    #[test]
    fn a_read_that_the_deadline_cuts_short_does_not_hide_the_last_refusal() {
        let mut reads = 0..;
        let read = async |left| {
            if reads.next() == Some(0) {
                return Ok((Height(0), None));
            }
            sleep(left).await;
            Err(CliError::general("unreachable", "too late"))
        };
        let send = async |_| Ok(Some(CliError::general("behind", "not yet")));
        let until = Instant::now().checked_add(Duration::from_secs(1)).unwrap();
        let followed = crate::session::block_on(await_outcome(Height(0), Hash::ZERO, until, read, send));
        assert_eq!(followed.unwrap_err().code, "behind");
    }

    #[test]
    fn a_bft_round_that_the_deadline_cuts_short_does_not_hide_the_last_refusal() {
        let mut sends = 0..;
        let send = async |left| {
            if sends.next() == Some(0) {
                return Ok(Some(CliError::general("behind", "not yet")));
            }
            sleep(left).await;
            Ok(Some(unresolved_error()))
        };
        let read = async |_| Ok((Height(0), None));
        let until = Instant::now().checked_add(Duration::from_secs(2)).unwrap();
        let followed = crate::session::block_on(await_outcome(Height(0), Hash::ZERO, until, read, send));
        let failure = followed.unwrap_err();
        assert_eq!((&*failure.code, &*failure.hint), ("behind", UNANSWERED_HINT));
    }

    #[test]
    fn a_request_that_a_busy_leader_may_still_hold_is_not_reported_as_refused() {
        let mut sends = 0..;
        let send = async |left| {
            if sends.next() == Some(0) {
                return Ok(Some(CliError::general("not_yet", "no room")));
            }
            sleep(left).await;
            Err(CliError::general("unreachable", "too late"))
        };
        let read = async |_| Ok((Height(0), None));
        let until = Instant::now().checked_add(Duration::from_secs(5)).unwrap();
        let followed = crate::session::block_on(await_outcome(Height(0), Hash::ZERO, until, read, send));
        assert_eq!(followed.unwrap_err().code, "unresolved");
    }
}
