//! Whether the ledger still accepts a member key.
//!
//! A write is signed with the key, so the ledger refuses it after a revocation. A read is forwarded to a node's HTTP API
//! without the key, and a stored outcome needs no node at all, so for those the gateway must ask.
//!
//! A request accepts any check that began after it arrived, and no earlier one. So concurrent requests share a check,
//! and none gets through after a revocation.
//!
//! If no node answers, the last answer holds: a gateway that can reach only the HTTP API goes on serving reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quipu_client::protocol::{CloseCode, Consistency, Rejection};
use quipu_client::{ClientError, ReadError};
use quipu_node::server::Problem;
use tokio::sync::oneshot;

use crate::auth::Caller;
use crate::hosted::key_in_force;
use crate::member::Member;
use crate::own_part::OwnPart;
use crate::state::Gateway;

/// How long the nodes may take to show whether they accept a key.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two checks for an open stream. Streams share checks, so one ends within two such pauses.
const STREAM_CHECK_PERIOD: Duration = Duration::from_millis(250);

/// What the nodes have said about a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Accepted,
    Refused,
    Unknown,
}

/// When the last check began or, if no node answered, ended. Then its result. It is locked during a check.
type LastCheck = tokio::sync::Mutex<Option<(Instant, Standing)>>;

/// The checks of one key.
#[derive(Default)]
pub(crate) struct KeyChecks {
    /// Whether a check was refused, and no linearizable one has been accepted since.
    was_refused: AtomicBool,
    linearizable: LastCheck,
    /// Separate, so that a local read does not queue behind a check that waits for a leader.
    local: LastCheck,
}

/// Fails with 403 if the nodes refuse the key of a caller whose request arrived at `received_at`.
pub(crate) async fn require_member(
    gateway: Gateway,
    caller: Caller,
    member: Arc<Member>,
    consistency: Consistency,
    received_at: Instant,
) -> Result<(), Problem> {
    let usable = require_key(&gateway, &caller, member, consistency, received_at).await?;
    Box::pin(require_hosted(&usable, &caller, received_at)).await
}

/// Like [`require_member`], but ignores a hosted member's own key. Returns the member whose key the nodes accept.
pub(crate) async fn require_key(
    gateway: &Gateway,
    caller: &Caller,
    member: Arc<Member>,
    consistency: Consistency,
    received_at: Instant,
) -> Result<Arc<Member>, Problem> {
    let standing = standing(&member, consistency, received_at).await;
    Box::pin(usable_member(gateway, caller, member, standing)).await.ok_or_else(|| Rejection::UnknownMember.into())
}

/// Fails if the caller is a hosted member that is no longer in force.
async fn require_hosted(connection: &Member, caller: &Caller, since: Instant) -> Result<(), Problem> {
    let Some(name) = caller.hosted_member() else { return Ok(()) };
    key_in_force(connection, name, since).await?.map(drop).ok_or_else(|| Rejection::UnknownMember.into())
}

/// Resolves once the nodes refuse the caller's key, which is at first that of `member`. Dropping it ends the checks.
/// If the caller has the own part of the member `name`, it also resolves once its key has another name.
///
/// They run in a task of their own. A stream is not polled while its subscriber does not read, and it would then hold up
/// the check that it shares with the key's other streams.
pub(crate) fn locked_out(
    gateway: Gateway,
    caller: Caller,
    member: Arc<Member>,
    name: Option<String>,
) -> oneshot::Receiver<()> {
    let (mut sender, receiver) = oneshot::channel();
    tokio::spawn(async move {
        tokio::select! {
            () = sender.closed() => {}
            () = check_until_refused(&gateway, &caller, member, name) => {}
        }
    });
    receiver
}

async fn check_until_refused(gateway: &Gateway, caller: &Caller, mut member: Arc<Member>, name: Option<String>) {
    loop {
        let since = Instant::now();
        tokio::time::sleep(STREAM_CHECK_PERIOD).await;
        let standing = standing(&member, Consistency::Linearizable, since).await;
        match usable_member(gateway, caller, member, standing).await {
            Some(usable) if require_hosted(&usable, caller, since).await.is_ok() => member = usable,
            _ => return,
        }
        let part = OwnPart::of(caller, &member, since).await;
        if !part.is_ok_and(|part| part.as_ref().map(OwnPart::name) == name.as_deref()) {
            return;
        }
    }
}

/// `member`, unless its key is refused. Then the member of the caller's new or next key file, if that is accepted.
async fn usable_member(
    gateway: &Gateway,
    caller: &Caller,
    member: Arc<Member>,
    checked: Standing,
) -> Option<Arc<Member>> {
    let is_refused = match checked {
        Standing::Accepted => false,
        Standing::Refused => true,
        Standing::Unknown => member.checks.was_refused.load(Ordering::Relaxed),
    };
    if !is_refused {
        return Some(member);
    }
    let since = Instant::now();
    let successor = gateway.open_key(caller.key(), since).await.ok()?;
    let is_accepted = !Arc::ptr_eq(&successor, &member)
        && standing(&successor, Consistency::Linearizable, since).await == Standing::Accepted;
    is_accepted.then_some(successor)
}

/// Asks the nodes about the key, unless a check that began after `since` has done that.
pub(crate) async fn standing(member: &Member, consistency: Consistency, since: Instant) -> Standing {
    let KeyChecks { was_refused, linearizable, local } = &member.checks;
    // A node that lags behind the revocation must not let the key back in.
    let consistency = if was_refused.load(Ordering::Relaxed) { Consistency::Linearizable } else { consistency };
    let is_local = consistency == Consistency::Local;
    let last_check = if is_local { local } else { linearizable };
    let mut last = last_check.lock().await;
    if let Some((_, standing)) = last.filter(|(at, _)| *at > since) {
        return standing;
    }
    let began = Instant::now();
    let standing = check(member, consistency).await;
    match standing {
        Standing::Refused => was_refused.store(true, Ordering::Relaxed),
        Standing::Accepted if !is_local => was_refused.store(false, Ordering::Relaxed),
        Standing::Accepted | Standing::Unknown => {}
    }
    let at = if standing == Standing::Unknown { Instant::now() } else { began };
    last.insert((at, standing)).1
}

async fn check(member: &Member, consistency: Consistency) -> Standing {
    let ledger = member.ledgers.first();
    let key = ledger.signer().public();
    let reader = ledger.client.reader(CHECK_TIMEOUT);
    let is_own_connection = ledger.client.connection_key().public() == key;
    let is_accepted = if is_own_connection {
        // Any read will do, because a node closes a key's connections before it reports the revocation as applied.
        Box::pin(reader.height(consistency)).await.map(|_| true)
    } else {
        Box::pin(reader.member(&key)).await.map(|found| found.is_some())
    };
    match is_accepted {
        Ok(true) => Standing::Accepted,
        Ok(false) | Err(ReadError::Client(ClientError::Refused { code: CloseCode::Stranger, .. })) => Standing::Refused,
        Err(_) => Standing::Unknown,
    }
}
