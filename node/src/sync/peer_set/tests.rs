//! Simulated environment for sync tests: scripted peers that serve a real chain, virtual time, and a disk of any size.

pub(crate) mod chain;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quipu_client::Endpoint;
use quipu_client::protocol::{
    ClockStatus, DiskStatus, NodeStatus, RequestBody, ResponseBody, SyncRequest, SyncResponse, Unavailable,
};
use quipu_crypto::id::{BlockId, Height, Slot, Term};
use quipu_ledger::block::ExecutionCommitment;
use quipu_ledger::limits::BLOCK_BATCH_BYTES;
use quipu_ledger::snapshot::{SnapshotDownload, StateSnapshot};
use quipu_ledger::store::{Store, StoreError};

use super::{SyncEnvironment, SyncPeers};
use crate::network::tests::{key, network_id};

/// A peer's behaviour: maps the honest response to the one that it sends (`None` for silence) and a delay.
pub(crate) type Manner<'w> = Box<dyn Fn(&SyncRequest, ResponseBody) -> (Option<ResponseBody>, Duration) + 'w>;

pub(crate) fn honest<'w>() -> Manner<'w> {
    Box::new(|_, answer| (Some(answer), Duration::ZERO))
}

/// The simulated peers, clock and disk.
pub(crate) struct World<'w> {
    /// The store of the honest peers.
    store: &'w Store,
    /// The behaviour of each founding node except the first.
    peers: Vec<Manner<'w>>,
    /// The peers that claim to be the leader.
    pub(crate) leaders: Vec<Slot>,
    /// The peers that report another state than they have.
    pub(crate) false_reporters: Vec<Slot>,
    /// No peer is reachable until this much time has passed.
    pub(crate) silent_for: Duration,
    /// The download directory.
    place: PathBuf,
    begun: Instant,
    passed: Cell<Duration>,
    /// Bytes that were free before anything arrived.
    pub(crate) disk: u64,
    /// The fewest bytes that were free.
    pub(crate) least_free: Cell<u64>,
}

impl<'w> World<'w> {
    pub(crate) fn new(store: &'w Store, place: &Path, peers: Vec<Manner<'w>>) -> Self {
        Self {
            store,
            peers,
            place: place.to_owned(),
            leaders: Vec::new(),
            false_reporters: Vec::new(),
            silent_for: Duration::ZERO,
            begun: Instant::now(),
            passed: Cell::new(Duration::ZERO),
            disk: u64::MAX,
            least_free: Cell::new(u64::MAX),
        }
    }

    /// The virtual time that has elapsed.
    pub(crate) fn took(&self) -> Duration {
        self.passed.get()
    }

    pub(crate) fn suppliers(&self) -> SyncPeers<&Self> {
        let peers = (2..).zip(&self.peers).map(|(number, _)| Endpoint {
            slot: Slot(number),
            name: format!("node{number}"),
            address: String::new(),
            key: key(number).public(),
        });
        SyncPeers {
            voters: (1..).map(Slot).take(self.peers.len() + 1).collect(),
            ..SyncPeers::with_environment(peers.collect(), self)
        }
    }

    fn supply(&self, slot: Slot, wanted: &SyncRequest) -> ResponseBody {
        let image = || StateSnapshot::take(self.store).unwrap().unwrap();
        let supply = match *wanted {
            SyncRequest::Image => SyncResponse::Image(Box::new(image().manifest().clone().sign(&key(slot.get())))),
            SyncRequest::Chunk { hash } => SyncResponse::Chunk(image().chunk(hash).unwrap().map(Into::into)),
            SyncRequest::Headers { first } => {
                SyncResponse::Headers(self.store.header_run(first).unwrap().map(Box::new))
            }
            SyncRequest::Blocks { first, last } => match self.store.backfill_blocks(first, last, BLOCK_BATCH_BYTES) {
                Err(StoreError::NotHere { from, .. }) => {
                    return ResponseBody::Unavailable(Unavailable::NotKnownHere { from });
                }
                past => SyncResponse::Blocks(past.unwrap()),
            },
        };
        ResponseBody::Supply(supply)
    }

    fn answer(&self, slot: Slot, call: &RequestBody) -> Option<ResponseBody> {
        let RequestBody::Supply(wanted) = call else {
            let leads = self.leaders.contains(&slot);
            let mut executed = self.store.view().unwrap().executed().unwrap();
            if self.false_reporters.contains(&slot) {
                executed.state_digest = executed.results_chain;
            }
            return Some(ResponseBody::Status(Box::new(status(slot, executed, leads.then_some(slot)))));
        };
        let manner = &self.peers[usize::try_from(slot.get()).unwrap() - 2];
        let (answer, took) = manner(wanted, self.supply(slot, wanted));
        self.rest(took);
        answer
    }
}

impl SyncEnvironment for &World<'_> {
    fn ask(&self, nodes: &[Slot], call: &RequestBody, within: Duration) -> Vec<Option<ResponseBody>> {
        if self.took() < self.silent_for {
            self.rest(within);
            return vec![None; nodes.len()];
        }
        nodes.iter().map(|slot| self.answer(*slot, call)).collect()
    }

    fn now(&self) -> Instant {
        self.begun + self.passed.get()
    }

    fn rest(&self, pause: Duration) {
        self.passed.set(self.passed.get() + pause);
    }

    fn free_space(&self, _: &SnapshotDownload) -> Result<u64, StoreError> {
        let free = self.disk.saturating_sub(arrived(&self.place));
        self.least_free.set(free.min(self.least_free.get()));
        Ok(free)
    }

    fn close(self) {}
}

/// The total size of the chunks in a download directory.
pub(crate) fn arrived(dir: &Path) -> u64 {
    let chunks = std::fs::read_dir(dir.join("chunks")).unwrap();
    chunks.map(|chunk| chunk.unwrap().metadata().unwrap().len()).sum()
}

/// Returns the banned peers.
pub(crate) fn left_out<O>(suppliers: &SyncPeers<O>) -> Vec<Slot> {
    let peers = suppliers.peers.iter();
    let left_out = peers.filter(|peer| suppliers.banned.contains(&peer.key));
    left_out.map(|peer| peer.slot).collect()
}

/// Returns the status of a node that has executed up to `executed`.
pub(crate) fn status(slot: Slot, executed: ExecutionCommitment, leader: Option<Slot>) -> NodeStatus {
    NodeStatus {
        network: network_id(),
        slot,
        name: format!("node{slot}"),
        role: "follower".to_owned(),
        term: Term(1),
        leader,
        tip: BlockId::default(),
        commit: executed.height,
        executed,
        waiting: 0,
        version: String::new(),
        disk: DiskStatus::default(),
        clock: ClockStatus::default(),
        certified: Height::ZERO,
        arriving: None,
        accused: Vec::new(),
    }
}
