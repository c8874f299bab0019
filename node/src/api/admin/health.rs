//! Keeps whether a node is alive, and whether it is ready: asked by HTTP, and by whoever supervises the process.
//!
//! Alive: its loop turns; where it does not, only a new start helps. Ready: a client that is sent here gets what it
//! wants. Invariants: while a node starts it is alive and not ready; how far it lags is not guessed but tried: it is
//! ready when it has executed, within [`LAG`], all that the leader had committed when it was asked. However often
//! somebody asks, the leader is asked once in `ASK_AGAIN`.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use quipu_client::protocol::NodeStatus;
use quipu_ledger::limits::MAX_TIME_AHEAD_MS;
use quipu_ledger::store::Store;
use tokio::sync::{Mutex, oneshot};

use crate::inbox::RunEvent;
use crate::membership::Members;
use crate::mempool::ingress::DoorLoad;
use crate::network::{ClientCount, Peers};
use crate::telemetry::latency::Stages;
use crate::telemetry::status::SharedStatus;
use crate::validation::signature_cache::VerifiedMemory;

/// A loop that has not turned for so long is stuck: it turns every 10 ms, and waits for nobody.
const STUCK: Duration = Duration::from_secs(10);
/// A node that is further behind is not ready.
pub const LAG: Duration = Duration::from_secs(2);
/// The chain's time is reported as ahead beyond this: twice what a follower accepts from a leader.
pub const CHAIN_AHEAD_WARNING_MS: u64 = 2 * MAX_TIME_AHEAD_MS;
/// For so long an answer is given again.
const ASK_AGAIN: Duration = Duration::from_millis(500);

/// What can be seen of a node that takes part.
#[derive(Clone)]
pub struct Running {
    /// Its store.
    pub store: Store,
    /// Where it stands.
    pub status: Arc<SharedStatus>,
    /// How long each stage takes.
    pub stages: Arc<Stages>,
    /// What it has verified.
    pub verified: Arc<VerifiedMemory>,
    /// Who takes part.
    pub members: Members,
    /// Its sessions with the others.
    pub peers: Peers,
    /// Its clients.
    pub clients: ClientCount,
    /// What waits for admission.
    pub door: DoorLoad,
    /// To the loop.
    pub events: Sender<RunEvent>,
}

/// What is wrong with a node, and in which part of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failing {
    /// `start`, `loop`, `membership`, `disk`, `leader` or `lag`; in a warning, `clock` or `chain_time`.
    pub part: &'static str,
    /// What is wrong there, for people.
    pub reason: String,
}

impl Failing {
    fn new(part: &'static str, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Self { part, reason }
    }
}

/// What others may know of this process. Cheap to clone.
#[derive(Clone, Default)]
pub struct Health(Arc<Inner>);

#[derive(Default)]
struct Inner {
    /// None while the node starts.
    running: OnceLock<Running>,
    /// The last answer of the leader, and when it came.
    told: Mutex<Option<(Instant, Result<(), Failing>)>>,
}

impl Health {
    /// From now on the node takes part.
    pub fn takes_part(&self, running: Running) {
        // It begins once a process.
        let _first = self.0.running.set(running);
    }

    /// The node, once it takes part.
    #[must_use]
    pub fn running(&self) -> Option<&Running> {
        self.0.running.get()
    }

    /// Whether the process does anything at all.
    ///
    /// # Errors
    /// Where only a new start helps.
    pub fn alive(&self) -> Result<(), Failing> {
        let stuck = self.running().map(|running| running.status.since_turn());
        stuck.filter(|since| *since >= STUCK).map_or(Ok(()), |since| {
            let text = format!("the node's loop has done nothing for {} s", since.as_secs());
            Err(Failing::new("loop", text))
        })
    }

    /// What is wrong without keeping the node from serving clients. The chain's time is the same on every node, so
    /// failing readiness for it would only take the whole network out of a load balancer.
    pub(crate) fn warnings(&self) -> Vec<Failing> {
        let Some(Running { status, .. }) = self.running() else {
            return Vec::new();
        };
        let (chain_ahead_ms, clock) = (status.chain_ahead_ms(), status.get().clock);
        let chain = (chain_ahead_ms > CHAIN_AHEAD_WARNING_MS).then(|| {
            let seconds = chain_ahead_ms / 1_000;
            let text =
                format!("the chain's time is {seconds} s ahead of the clock; see \"Clocks\" in docs/deployment.md");
            Failing::new("chain_time", text)
        });
        let clock = clock.wrong.then(|| {
            let side = if clock.ahead_ms < 0 { "behind" } else { "ahead of" };
            let seconds = clock.ahead_ms.unsigned_abs() / 1_000;
            Failing::new(
                "clock",
                format!("this node's clock is {seconds} s {side} the other voters'"),
            )
        });
        chain.into_iter().chain(clock).collect()
    }

    /// Whether clients may be sent here.
    ///
    /// # Errors
    /// The first part that fails, in the order in which they rest on each other.
    pub async fn ready(&self) -> Result<(), Failing> {
        let Some(running) = self.running() else {
            let text = "the node starts: it finds its place in the network, or fetches what it needs; see its log";
            return Err(Failing::new("start", text));
        };
        self.alive()?;
        let status = running.status.get();
        let membership = running.members.now();
        if !membership.nodes.iter().any(|node| node.slot == status.slot) {
            return Err(Failing::new("membership", "this node is not a member of the network"));
        }
        standing(&status)?;
        let mut told = self.0.told.lock().await;
        if let Some((when, answer)) = &*told
            && when.elapsed() < ASK_AGAIN
        {
            return answer.clone();
        }
        let answer = keeps_up(&running.events).await;
        *told = Some((Instant::now(), answer.clone()));
        answer
    }
}

/// What the node's own status says against it.
fn standing(status: &NodeStatus) -> Result<(), Failing> {
    if status.disk.full {
        let (free, floor) = (status.disk.free >> 20, status.disk.floor >> 20);
        let text = format!("{free} MiB are free for the store, less than the floor of {floor} MiB");
        return Err(Failing::new("disk", text));
    }
    if status.leader.is_none() {
        let text = format!(
            "no leader is known in term {}; this node is {}",
            status.term, status.role
        );
        return Err(Failing::new("leader", text));
    }
    Ok(())
}

/// Whether the node executes soon what the leader has committed by now.
async fn keeps_up(events: &Sender<RunEvent>) -> Result<(), Failing> {
    let (answer, answered) = oneshot::channel();
    if events.try_send(RunEvent::Read(answer)).is_err() {
        return Err(Failing::new("loop", "the node's loop takes nothing more at the moment"));
    }
    match tokio::time::timeout(LAG, answered).await {
        Ok(Ok(true)) => Ok(()),
        Ok(Ok(false)) => Err(Failing::new(
            "leader",
            "the leader did not confirm how far the chain is",
        )),
        Ok(Err(_)) => Err(Failing::new("loop", "the node stops")),
        Err(_) => {
            let text = format!("what was committed {} s ago is not executed here yet", LAG.as_secs());
            Err(Failing::new("lag", text))
        }
    }
}
