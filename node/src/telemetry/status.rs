//! Keeps what other threads may know of the replica at any moment: its status, how far it has executed and the last
//! blocks there, up to where it has a certificate, when its loop last turned, and counts that only grow.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use quipu_client::protocol::NodeStatus;
use quipu_consensus::engine::Role;
use quipu_crypto::id::{Height, Slot, TimeMs};
use quipu_ledger::block::Block;
use quipu_ledger::result::{Outcome, TransactionResult};
use tokio::sync::watch;

use crate::clock;

/// Executed blocks that are kept in memory, so that whoever follows the chain need not read each from the disk.
const RECENT: usize = 8;

/// Written by the run loop and the executor, read by everyone.
#[derive(Debug)]
pub struct SharedStatus {
    node: Mutex<NodeStatus>,
    executed_time: AtomicU64,
    executed: watch::Sender<Height>,
    /// The newest last, with what came of their transactions.
    recent: Mutex<VecDeque<(Block, Vec<Outcome>)>>,
    certified: watch::Sender<Height>,
    began: Instant,
    /// When the loop last turned, in ms since `began`.
    turned: AtomicU64,
    /// The replica's estimate of the time at `began`; 0 until the loop has turned.
    began_time: AtomicU64,
    applied: AtomicU64,
    failed: AtomicU64,
    leader_changes: AtomicU64,
}

impl SharedStatus {
    /// Begins with what the store shows.
    #[must_use]
    pub fn new(node: NodeStatus, executed_time: TimeMs) -> Self {
        let (executed, _) = watch::channel(node.executed.height);
        let (certified, _) = watch::channel(node.certified);
        Self {
            node: Mutex::new(node),
            executed_time: AtomicU64::new(executed_time.get()),
            executed,
            recent: Mutex::default(),
            certified,
            began: Instant::now(),
            turned: AtomicU64::new(0),
            began_time: AtomicU64::new(0),
            applied: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            leader_changes: AtomicU64::new(0),
        }
    }

    /// The loop has turned.
    pub fn turn(&self) {
        self.turned.store(self.age_ms(), Ordering::Relaxed);
    }

    fn age_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Publishes the replica's estimate of the time now.
    pub(crate) fn set_time(&self, time: TimeMs) {
        let began = time.get().saturating_sub(self.age_ms());
        self.began_time.store(began, Ordering::Relaxed);
    }

    /// The time now by the replica's estimate, which is right even if this node's wall clock alone is wrong.
    pub(crate) fn time(&self) -> TimeMs {
        match self.began_time.load(Ordering::Relaxed) {
            0 => clock::wall(),
            began => TimeMs(began).plus(self.age_ms()),
        }
    }

    /// How far the last executed block is ahead of [`Self::time`], in ms; 0 if it is not.
    pub(crate) fn chain_ahead_ms(&self) -> u64 {
        self.executed_time().since(self.time())
    }

    /// How long ago the loop turned last: some 10 ms, or it is stuck.
    #[must_use]
    pub fn since_turn(&self) -> Duration {
        let turned = Duration::from_millis(self.turned.load(Ordering::Relaxed));
        self.began.elapsed().saturating_sub(turned)
    }

    /// This node follows another leader than before, or none.
    pub fn count_leader_change(&self) {
        self.leader_changes.fetch_add(1, Ordering::Relaxed);
    }

    /// How often that happened since the start.
    #[must_use]
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    /// Counts what came of the transactions of a block.
    pub fn count_results(&self, results: &[TransactionResult]) {
        let all = u64::try_from(results.len()).unwrap_or(u64::MAX);
        let applied = results
            .iter()
            .filter(|result| result.outcome == Outcome::Applied)
            .count();
        let applied = u64::try_from(applied).unwrap_or(u64::MAX);
        self.applied.fetch_add(applied, Ordering::Relaxed);
        self.failed.fetch_add(all.saturating_sub(applied), Ordering::Relaxed);
    }

    /// Transactions that this node has executed since its start: with effect, and without.
    #[must_use]
    pub fn results(&self) -> (u64, u64) {
        (
            self.applied.load(Ordering::Relaxed),
            self.failed.load(Ordering::Relaxed),
        )
    }

    /// Replaces the status.
    pub fn set(&self, change: impl FnOnce(&mut NodeStatus)) {
        change(&mut self.node.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// The status now.
    #[must_use]
    pub fn get(&self) -> NodeStatus {
        self.node.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Which node this is.
    #[must_use]
    pub fn slot(&self) -> Slot {
        self.node.lock().unwrap_or_else(PoisonError::into_inner).slot
    }

    /// The node's name, where its disk has no room for more.
    #[must_use]
    pub fn disk_full(&self) -> Option<String> {
        let node = self.node.lock().unwrap_or_else(PoisonError::into_inner);
        node.disk.full.then(|| node.name.clone())
    }

    /// Whether it leads.
    #[must_use]
    pub fn leads(&self) -> bool {
        let node = self.node.lock().unwrap_or_else(PoisonError::into_inner);
        node.leader == Some(node.slot)
    }

    /// Keeps a block that was executed; to be called before [`Self::set_executed`], which wakes those who want it.
    pub fn keep(&self, block: &Block, results: &[TransactionResult]) {
        let outcomes = results.iter().map(|result| result.outcome).collect();
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        if recent.len() >= RECENT {
            recent.pop_front();
        }
        recent.push_back((block.clone(), outcomes));
    }

    /// An executed block and what came of its transactions, if it is one of the last.
    #[must_use]
    pub fn recent(&self, height: Height) -> Option<(Block, Vec<Outcome>)> {
        let recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        recent
            .iter()
            .find(|(block, _)| block.header().height == height)
            .cloned()
    }

    /// A block was executed.
    pub fn set_executed(&self, height: Height, time: TimeMs) {
        self.executed_time.fetch_max(time.get(), Ordering::Relaxed);
        self.executed.send_replace(height);
    }

    /// Time of the last executed block.
    #[must_use]
    pub fn executed_time(&self) -> TimeMs {
        TimeMs(self.executed_time.load(Ordering::Relaxed))
    }

    /// There is a certificate of this height.
    pub fn set_certified(&self, height: Height) {
        self.certified.send_replace(height);
    }

    /// Tells of each certified height.
    #[must_use]
    pub fn watch_certified(&self) -> watch::Receiver<Height> {
        self.certified.subscribe()
    }

    /// Tells of each executed height.
    #[must_use]
    pub fn watch_executed(&self) -> watch::Receiver<Height> {
        self.executed.subscribe()
    }
}

/// A role as operators say it.
#[must_use]
pub fn role(role: Role) -> &'static str {
    match role {
        Role::Waiting => "waiting",
        Role::Recovering => "recovering",
        Role::Follower => "follower",
        Role::PreCandidate | Role::Candidate => "candidate",
        Role::Leader => "leader",
        Role::Retired => "retired",
    }
}
