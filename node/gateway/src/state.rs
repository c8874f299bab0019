//! The state that all routes share, and the extractors that use it.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use quipu_node::server::{CurrentAccess, Listener, MemoryReservation, Problem, RequestIds};
use tokio::sync::{OnceCell, Semaphore, watch};

use crate::auth::{Authenticator, Caller};
use crate::config::{AGENT_PREFIX, FileVersion, file_version};
use crate::delivery::Deliveries;
use crate::health::Readiness;
use crate::member::Member;
use crate::private::PrivateValues;
use crate::reads::Upstreams;
use crate::reply::{self, SIGNER_UNAVAILABLE};
use crate::rotation::{self, NEXT_KEY_SUFFIX};
use crate::server::Settings;
use crate::shares::Shares;

#[derive(Clone)]
pub(crate) struct Gateway(pub(crate) Arc<GatewayState>);

pub(crate) struct GatewayState {
    pub(crate) settings: Settings,
    pub(crate) listener: Listener,
    pub(crate) auth: Authenticator,
    pub(crate) deliveries: Deliveries,
    pub(crate) upstreams: Upstreams,
    pub(crate) private: Option<PrivateValues>,
    pub(crate) readiness: Readiness,
    /// One permit for each write or private read. These can outlive their connections, so that limit does not bound them.
    pub(crate) writes: Arc<Semaphore>,
    pub(crate) shares: Shares,
    pub(crate) stopping: watch::Receiver<bool>,
    /// By the name of the key in the configuration.
    pub(crate) members: Mutex<BTreeMap<String, KeySlot>>,
}

/// The member of one version of a key file.
#[derive(Clone, Default)]
pub(crate) struct KeySlot {
    version: FileVersion,
    /// Just before `version` was last read.
    checked_at: Option<Instant>,
    member: Arc<OnceCell<Arc<Member>>>,
}

impl Deref for Gateway {
    type Target = GatewayState;

    fn deref(&self) -> &GatewayState {
        &self.0
    }
}

impl Gateway {
    /// Runs `request` in a task of its own, so that a disconnect does not leave an intent's keys locked.
    pub(crate) async fn detach<T: Send + 'static>(
        &self,
        caller: &Caller,
        request: impl Future<Output = Result<T, Problem>> + Send + 'static,
    ) -> Result<T, Problem> {
        let place = self.shares.for_write(caller)?;
        let permit = Arc::clone(&self.writes).try_acquire_owned();
        let permit = permit.map_err(|_| reply::unavailable("the gateway has too many writes in progress"))?;
        let request = CurrentAccess::get().scope(request);
        let task = tokio::spawn(RequestIds::current().scope(request).inspect(move |_| drop((permit, place))));
        task.await.map_err(|_| reply::unknown("the request was interrupted"))?
    }

    /// The member that signs for `caller`. The cause of a failure names local files, so only the log has it.
    pub(crate) async fn member(&self, caller: &Caller, received_at: Instant) -> Result<Arc<Member>, Problem> {
        let key = caller.key();
        let member = self.open_key(key, received_at).await.map_err(|error| {
            tracing::error!(key, error, "cannot open a member key");
            Problem::new(SIGNER_UNAVAILABLE, "the gateway cannot open the caller's key").with_retry_after(1000)
        })?;
        if let Some(name) = caller.hosted_member() {
            CurrentAccess::note(|line| line.set("member", name));
        } else if self.listener.access_log().is_some() {
            Box::pin(member.note_in_access_log()).await;
        }
        Ok(member)
    }

    /// The member for a key of the configuration. If a next key lies beside that key, it takes over as soon as the nodes
    /// refuse the current one and accept it.
    pub(crate) async fn open_key(&self, key: &str, received_at: Instant) -> Result<Arc<Member>, String> {
        let current = self.open(key, &self.slot(key, received_at).member).await;
        let next_key = format!("{key}{NEXT_KEY_SUFFIX}");
        let slot = self.slot(&next_key, received_at);
        if let Ok(current) = &current {
            current.rotation.set_has_next(slot.version.is_some());
        }
        if slot.version.is_none() {
            return current;
        }
        let next = match self.open(&next_key, &slot.member).await {
            Ok(next) => next,
            Err(error) => {
                tracing::warn!(key = next_key, error, "cannot open the next key");
                return current;
            }
        };
        let is_due = Box::pin(rotation::takes_over(&next, current.as_deref().ok(), received_at)).await;
        if is_due { Ok(next) } else { current }
    }

    /// The slot of a key file. It is emptied if the file has changed, which may now hold another member's key. Any check
    /// of the file after `received_at` suffices, so a burst of requests shares one.
    fn slot(&self, key: &str, received_at: Instant) -> KeySlot {
        let mut members = self.members.lock();
        let slot = members.entry(key.to_owned()).or_default();
        if slot.checked_at <= Some(received_at) {
            slot.checked_at = Some(Instant::now());
            let version = file_version(key.strip_prefix(AGENT_PREFIX).unwrap_or(key).as_ref());
            if slot.version != version {
                slot.version = version;
                slot.member = Arc::default();
            }
        }
        slot.clone()
    }

    /// Opens a key at its first use.
    async fn open(&self, key: &str, slot: &OnceCell<Arc<Member>>) -> Result<Arc<Member>, String> {
        let open = || async {
            let connect = Arc::clone(&self.settings.connect);
            let key = key.to_owned();
            let opened = tokio::task::spawn_blocking(move || connect(&key)).await;
            let planner = opened.map_err(|error| error.to_string())??;
            Ok(Arc::new(Member::new(planner, Arc::clone(&self.deliveries.markers))))
        };
        slot.get_or_try_init(open).await.cloned()
    }

    pub(crate) fn open_members(&self) -> Vec<Arc<Member>> {
        self.members.lock().values().filter_map(|slot| slot.member.get().cloned()).collect()
    }
}

impl FromRequestParts<Gateway> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, gateway: &Gateway) -> Result<Self, Problem> {
        gateway.auth.authenticate(&parts.headers).await
    }
}

impl FromRequestParts<Gateway> for MemoryReservation {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, gateway: &Gateway) -> Result<Self, Problem> {
        Ok(gateway.listener.reserve(parts))
    }
}
