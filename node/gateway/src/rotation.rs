//! The switch to a member's next key, so that its callers are served throughout a `quipu member rotate`.
//!
//! The operator puts the next key beside the current one before the rotation. The gateway stores nothing about it: the
//! nodes' answers show which of the two is valid, also after a restart.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use quipu_client::protocol::CloseCode;
use quipu_client::{ClientError, ReadError};
use quipu_ledger::result::Reason;
use quipu_ledger::system::system_namespace;

use crate::member::Member;
use crate::reply::Reply;

/// What the name of the next key's file adds to that of the current one.
pub(crate) const NEXT_KEY_SUFFIX: &str = ".next";
/// How long the nodes may take to show whether they accept a key.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// What the gateway knows about the place of one key in a rotation.
#[derive(Default)]
pub(crate) struct Rotation {
    /// Whether a next key lies beside this one.
    has_next: AtomicBool,
    /// Whether the next key has replaced this one.
    is_retired: AtomicBool,
    /// When the last check of this key began or, if no node answered, ended. Then its result.
    checked: tokio::sync::Mutex<Option<(Instant, Standing)>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    Accepted,
    Refused,
    Unknown,
}

impl Rotation {
    pub(crate) fn set_has_next(&self, has_next: bool) {
        self.has_next.store(has_next, Ordering::Relaxed);
    }

    /// Whether a write has got `reply` only because the rotation overtook it. A repeat can succeed with the next key.
    pub(crate) fn explains(&self, reply: &Reply) -> bool {
        reply.status != StatusCode::OK
            && self.has_next.load(Ordering::Relaxed)
            && reply.field("code") == Reason::UnknownMember.code()
    }
}

/// Whether a request that arrived at `received_at` must use `next`. `current` is `None` if its file cannot be opened.
pub(crate) async fn takes_over(next: &Member, current: Option<&Member>, received_at: Instant) -> bool {
    let Some(current) = current else {
        return standing(next, received_at).await == Standing::Accepted;
    };
    if current.rotation.is_retired.load(Ordering::Relaxed) {
        return true;
    }
    let is_due = standing(current, received_at).await == Standing::Refused
        && standing(next, received_at).await == Standing::Accepted;
    if is_due && !current.rotation.is_retired.swap(true, Ordering::Relaxed) {
        let key = next.ledgers.first().signer().public();
        tracing::info!(%key, "a member's next key has taken over; rename its file to that of the retired key");
    }
    is_due
}

/// Makes a linearizable read with the key, unless a check since `received_at` has done that.
async fn standing(member: &Member, received_at: Instant) -> Standing {
    let mut checked = member.rotation.checked.lock().await;
    if let Some((_, standing)) = checked.filter(|(at, _)| *at > received_at) {
        return standing;
    }
    let began = Instant::now();
    let result = match member.ledgers.first().client.policy(&system_namespace(), CHECK_TIMEOUT).await {
        Ok(_) => (began, Standing::Accepted),
        Err(ReadError::Client(ClientError::Refused { code: CloseCode::Stranger, .. })) => (began, Standing::Refused),
        Err(_) => (Instant::now(), Standing::Unknown),
    };
    checked.insert(result).1
}
