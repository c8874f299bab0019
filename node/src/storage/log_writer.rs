//! The log writer thread. It drains its queue and writes the contents as one atomic batch with at most one fsync (group
//! commit).
//!
//! Invariants: completions are reported in the order of the writes. After a failed write, nothing more is written (P9
//! in `docs/consensus.md`). The watermark is written after the batch that it describes, and before that batch is
//! reported durable. A lock of the BFT engine is stored in the batch of its write.

use std::collections::VecDeque;
use std::iter;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use parking_lot::Mutex;
use quipu_consensus::input::PersistSeq;
use quipu_consensus::message::Watermark;
use quipu_consensus::output::LogOperation;
use quipu_crypto::id::Term;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::store::StoreError;
use quipu_ledger::store::schema::{PeerWatermarkRecord, SignedRecord, VoteRecord};
use quipu_ledger::store::{LogChange, Store};

use crate::inbox::LoopEvent;
use crate::limits::WATERMARK_SYNC_MS;
use crate::protocol::block::ChainBlock;
use crate::replica::Event;
use crate::storage::corruption::CorruptionReporter;
use crate::storage::watermark::WatermarkFile;
use crate::telemetry::latency::PipelineLatencies;

/// The maximum number of queued tasks that join the first one in a batch.
const MAX_BATCH_TASKS: usize = 256;

/// A task for the log writer.
#[derive(Debug)]
pub enum LogTask {
    /// A write requested by the engine.
    Write(LogWriteRequest),
    /// The newest certificate, whose block was queued earlier. Its completion is not reported, and a lost certificate
    /// is created again.
    Certify(Certificate),
}

/// A log write requested by the engine.
#[derive(Debug)]
pub struct LogWriteRequest {
    /// The sequence number under which its completion is reported.
    pub seq: PersistSeq,
    /// The changes to the log.
    pub operations: Vec<LogOperation<ChainBlock>>,
    /// Whether the write must be fsynced before its completion is reported.
    pub sync: bool,
    /// The number of transactions that it appends.
    pub transactions: u64,
    /// When the write was queued.
    pub since: Instant,
}

/// The BFT engine's encoded locks on their way to the log writer. [`LogTask`] cannot carry them, because applications
/// match on its variants. Clones share the queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingLocks(Arc<Mutex<VecDeque<EncodedLock>>>);

type EncodedLock = (PersistSeq, Vec<u8>);

impl PendingLocks {
    /// Adds a lock to the write `seq`, which the caller must queue only afterwards.
    pub(crate) fn push(&self, seq: PersistSeq, lock: Vec<u8>) {
        self.0.lock().push_back((seq, lock));
    }

    /// Removes the locks of the writes up to `last`, and returns the newest.
    fn take(&self, last: PersistSeq) -> Option<Vec<u8>> {
        let mut locks = self.0.lock();
        let due = iter::from_fn(|| locks.pop_front_if(|(seq, _)| *seq <= last));
        due.last().map(|(_, lock)| lock)
    }
}

/// Decides when the watermark file is fsynced.
struct WatermarkSync {
    /// Set on a BFT chain. No peer is asked what the node has signed, so only the file knows in which terms it has.
    is_per_term: bool,
    /// The time and the term of the last fsync.
    last: (Instant, Option<Term>),
}

impl WatermarkSync {
    /// Returns whether the caller must fsync the watermark of `term` that it has just written.
    fn take_due(&mut self, term: Term) -> bool {
        let is_old = self.last.0.elapsed() >= Duration::from_millis(WATERMARK_SYNC_MS);
        let is_due = is_old || (self.is_per_term && self.last.1 != Some(term));
        if is_due {
            self.last = (Instant::now(), Some(term));
        }
        is_due
    }
}

/// The state of the log writer thread.
#[derive(Debug)]
pub struct LogWriter {
    /// The store that holds the log.
    pub store: Store,
    /// The watermark file, which is kept outside the store.
    pub watermark: WatermarkFile,
    /// Holds the counter of repaired blocks.
    pub damages: CorruptionReporter,
    /// The latency histograms in which write times are recorded.
    pub stages: Arc<PipelineLatencies>,
}

/// The tasks from one drain of the queue, merged into a single write.
struct GroupCommit {
    log: Vec<LogChange>,
    /// Set if any of the writes requires an fsync.
    sync: bool,
    /// The last watermark in the batch. `None` if the batch is not fsynced, because the watermark may describe only
    /// durable data.
    watermark: Option<Watermark>,
}

impl GroupCommit {
    fn from_tasks(writes: Vec<LogWriteRequest>, certificates: Vec<Certificate>) -> Self {
        let sync = writes.iter().any(|write| write.sync);
        let mut batch = Self { log: Vec::new(), sync, watermark: None };
        for operation in writes.into_iter().flat_map(|write| write.operations) {
            match operation {
                LogOperation::Watermark(watermark) => batch.watermark = Some(watermark).filter(|_| sync),
                other => batch.log.extend(to_log_changes(other)),
            }
        }
        batch.log.extend(certificates.into_iter().map(LogChange::Certify));
        batch
    }
}

impl LogWriter {
    /// Runs the thread until the queue is closed or a write fails.
    pub fn run(self, queue: &Receiver<LogTask>, events: &Sender<LoopEvent>) {
        self.run_with(queue, None, |event| events.send(event).is_ok());
    }

    /// Like [`Self::run`]. A node of a BFT chain passes its `locks`. `report` returns `false` if the event loop is gone.
    pub(crate) fn run_with(
        mut self,
        queue: &Receiver<LogTask>,
        locks: Option<&PendingLocks>,
        report: impl Fn(LoopEvent) -> bool,
    ) {
        let mut watermark_sync = WatermarkSync { is_per_term: locks.is_some(), last: (Instant::now(), None) };
        while let Ok(first) = queue.recv() {
            let mut writes = Vec::new();
            // Store every certificate, not only the newest. If certificates are too far apart, the headers between them
            // cannot be proven to other nodes.
            let mut certificates = Vec::new();
            for task in iter::once(first).chain(queue.try_iter().take(MAX_BATCH_TASKS)) {
                match task {
                    LogTask::Write(write) => writes.push(write),
                    LogTask::Certify(newest) => certificates.push(newest),
                }
            }
            let started = Instant::now();
            let count = self.record_queue_times(&writes, started);
            let seqs: Vec<PersistSeq> = writes.iter().map(|write| write.seq).collect();
            let lock = seqs.last().and_then(|last| locks?.take(*last));
            let batch = GroupCommit::from_tasks(writes, certificates);
            let written = self.write(batch, lock.as_deref(), &mut watermark_sync);
            self.stages.log.record_batch(started, count);
            if let Err(error) = &written {
                tracing::error!(%error, "log write failed; stopping the node");
            }
            for seq in seqs {
                let event = match &written {
                    Ok(()) => Event::Persisted { seq },
                    Err(_) => Event::PersistFailed { seq },
                };
                if !report(LoopEvent::Replica(event)) {
                    return;
                }
            }
            if written.is_err() {
                return;
            }
        }
    }

    /// Records how long each write was queued, and returns the total number of transactions that they append.
    fn record_queue_times(&self, writes: &[LogWriteRequest], now: Instant) -> u64 {
        writes.iter().fold(0, |count, write| {
            let waited = now.saturating_duration_since(write.since);
            self.stages.log.queue.record(waited, write.transactions);
            count.saturating_add(write.transactions)
        })
    }

    /// Writes the batch to the store, and then its watermark to the watermark file.
    fn write(
        &mut self,
        batch: GroupCommit,
        lock: Option<&[u8]>,
        watermark_sync: &mut WatermarkSync,
    ) -> Result<(), WriteError> {
        let GroupCommit { log, sync, watermark } = batch;
        self.store.write_log_with_lock(&log, lock, sync)?;
        for change in &log {
            if let LogChange::Restore(block) = change {
                self.damages.stats().repaired.fetch_add(1, Ordering::Relaxed);
                tracing::info!(block = %block.id(), "repaired a corrupt block");
            }
        }
        if let Some(watermark) = watermark {
            self.watermark.write(&watermark).map_err(WriteError::Watermark)?;
            if watermark_sync.take_due(watermark.vote) {
                self.watermark.sync().map_err(WriteError::Watermark)?;
            }
        }
        Ok(())
    }
}

/// Why a group commit failed.
#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("cannot write the watermark file: {0}")]
    Watermark(std::io::Error),
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        // Make the latest watermark durable on a clean shutdown. If this fails, a power cut may lose it.
        if let Err(error) = self.watermark.sync() {
            tracing::warn!(%error, "cannot fsync the watermark file");
        }
    }
}

/// Converts a log operation of the engine to the store's log changes.
#[must_use]
pub fn to_log_changes(operation: LogOperation<ChainBlock>) -> Vec<LogChange> {
    match operation {
        LogOperation::SetVote(vote) => {
            vec![LogChange::Vote(VoteRecord { term: vote.term, voted_for: vote.voted_for })]
        }
        LogOperation::Truncate { from } => vec![LogChange::Truncate { from }],
        LogOperation::Append(blocks) => blocks.iter().map(|block| LogChange::Append(block.block().clone())).collect(),
        LogOperation::CommitHint(height) => vec![LogChange::CommitHint(height)],
        LogOperation::Remember { peer, promise } => vec![LogChange::Remember {
            peer,
            promise: PeerWatermarkRecord {
                start: promise.start,
                vote: promise.vote,
                accepted: promise.accepted,
                accepted_in: promise.accepted_in,
            },
        }],
        // The watermark goes to its own file, not to the store.
        LogOperation::Watermark(_) => Vec::new(),
        LogOperation::Signed { view, block } => vec![LogChange::Signed(SignedRecord { view, block })],
        LogOperation::Start(number) => vec![LogChange::Start(number)],
        LogOperation::Recover(lacking) => vec![LogChange::Recover(lacking)],
        LogOperation::Restore(block) => vec![LogChange::Restore(block.block().clone())],
    }
}

#[cfg(test)]
mod tests {
    use quipu_crypto::id::Height;

    use super::*;
    use crate::sync::peer_set::tests::chain::Chain;

    fn write(seq: u64, operations: Vec<LogOperation<ChainBlock>>, sync: bool) -> LogWriteRequest {
        let seq = PersistSeq(seq);
        LogWriteRequest { seq, operations, sync, transactions: 0, since: Instant::now() }
    }

    fn writer(store: &Store, dir: &std::path::Path, events: &Sender<LoopEvent>) -> LogWriter {
        LogWriter {
            store: store.clone(),
            watermark: WatermarkFile::open(dir, store.incarnation()).unwrap().0,
            damages: CorruptionReporter::new(store.clone(), events.clone()),
            stages: Arc::default(),
        }
    }

    /// On a slow disk, thousands of blocks can be certified while one batch is being written.
    #[test]
    fn every_certificate_that_waits_for_the_disk_is_kept() {
        let chain = Chain::new();
        let dir = tempfile::tempdir().unwrap();
        let store = chain.begun(&dir.path().join("data"), Height(9));
        let (events, _heard) = crossbeam_channel::unbounded();
        let writer = writer(&store, dir.path(), &events);
        let (tasks, queue) = std::sync::mpsc::channel();
        let heights = || (1..=9).map(Height);
        for height in heights() {
            let certificate = chain.store.certificate(height).unwrap().unwrap();
            tasks.send(LogTask::Certify(certificate)).unwrap();
        }
        drop(tasks);
        writer.run(&queue, &events);
        let lost: Vec<Height> = heights().filter(|height| store.certificate(*height).unwrap().is_none()).collect();
        assert_eq!(lost, []);
    }

    #[test]
    fn a_lock_is_stored_with_its_own_write_and_no_earlier() {
        let chain = Chain::new();
        let dir = tempfile::tempdir().unwrap();
        let store = &chain.store;
        let locks = PendingLocks::default();
        for seq in [2, 3, 5] {
            locks.push(PersistSeq(seq.into()), vec![seq]);
        }
        for (seqs, stored) in [(1..=1, None), (2..=4, Some(3)), (5..=5, Some(5)), (6..=6, Some(5))] {
            let (tasks, queue) = std::sync::mpsc::channel();
            let (events, _heard) = crossbeam_channel::unbounded();
            seqs.for_each(move |seq| tasks.send(LogTask::Write(write(seq, Vec::new(), true))).unwrap());
            writer(store, dir.path(), &events).run_with(&queue, Some(&locks), |_| true);
            assert_eq!(store.lock().unwrap(), stored.map(|seq| vec![seq]));
        }
    }

    #[test]
    fn only_a_bft_node_syncs_the_watermark_in_each_term() {
        let synced = |is_per_term| {
            let last = (Instant::now(), None);
            let mut sync = WatermarkSync { is_per_term, last };
            [1, 1, 2].map(|term| sync.take_due(Term(term)))
        };
        assert_eq!((synced(true), synced(false)), ([true, false, true], [false; 3]));
    }

    #[test]
    fn one_write_that_must_be_durable_makes_the_whole_drain_so_and_only_then_is_a_promise_noted() {
        let noted = |term| LogOperation::Watermark(Watermark { vote: Term(term), ..Watermark::default() });
        let hint = || LogOperation::CommitHint(Height(1));
        let drained = vec![write(1, vec![hint(), noted(3)], false), write(2, vec![hint()], false)];
        let lazy = GroupCommit::from_tasks(drained, Vec::new());
        assert!(!lazy.sync && lazy.watermark.is_none() && lazy.log.len() == 2);
        for place in 0..3 {
            let drained = (0..3).map(|number| write(number, vec![hint(), noted(number)], number == place)).collect();
            let batch = GroupCommit::from_tasks(drained, Vec::new());
            assert!(batch.sync, "the write at {place}");
            assert_eq!(batch.watermark.map(|promise| promise.vote), Some(Term(2)), "the last one");
            assert_eq!(batch.log.len(), 3);
        }
    }
}
