//! The log writer thread. It drains its queue and writes the contents as one atomic batch with at most one fsync (group
//! commit).
//!
//! Invariants: completions are reported in the order of the writes. After a failed write, nothing more is written (P9
//! in `docs/consensus.md`). The watermark is written after the batch that it describes, and before that batch is
//! reported durable. A lock of the BFT engine is stored in the batch of its write.

use std::iter;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use quipu_consensus::bft_message::QuorumCertificate;
use quipu_consensus::input::PersistSeq;
use quipu_consensus::message::Watermark;
use quipu_consensus::output::LogOperation;
use quipu_crypto::id::Term;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::codec;
use quipu_ledger::store::StoreError;
use quipu_ledger::store::schema::{PeerWatermarkRecord, SignedRecord, VoteRecord};
use quipu_ledger::store::{LogChange, Store};

#[doc(hidden)]
pub use crate::compat::in_log_writer::*;
use crate::inbox::LoopEvent;
use crate::limits::WATERMARK_SYNC_MS;
use crate::protocol::block::ChainBlock;
use crate::replica::Event;
use crate::storage::corruption::CorruptionReporter;
use crate::storage::watermark::WatermarkFile;
use crate::telemetry::latency::PipelineLatencies;

/// The maximum number of queued jobs that join the first one in a batch.
const MAX_BATCH_JOBS: usize = 256;

/// A piece of work for the log writer.
#[derive(Debug)]
pub(crate) enum LogJob {
    /// A write that the engine has requested, and the BFT engine's new lock if the write has one.
    Write { request: LogWriteRequest, lock: Option<QuorumCertificate> },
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

/// The jobs from one drain of the queue, merged into a single write.
#[derive(Default)]
struct GroupCommit {
    /// The writes whose completion is reported.
    seqs: Vec<PersistSeq>,
    log: Vec<LogChange>,
    /// The last lock in the batch, which replaces the earlier ones.
    lock: Option<QuorumCertificate>,
    /// Set if any of the writes requires an fsync.
    sync: bool,
    /// The last watermark in the batch. `None` if the batch is not fsynced, because the watermark may describe only
    /// durable data.
    watermark: Option<Watermark>,
}

impl GroupCommit {
    fn of(jobs: Vec<LogJob>) -> Self {
        let mut batch = Self::default();
        // Store every certificate, not only the newest. If certificates are too far apart, the headers between them
        // cannot be proven to other nodes.
        let mut certificates = Vec::new();
        for job in jobs {
            match job {
                LogJob::Write { request, lock } => batch.add_write(request, lock),
                LogJob::Certify(certificate) => certificates.push(LogChange::Certify(certificate)),
            }
        }
        batch.log.extend(certificates);
        batch.watermark = batch.watermark.filter(|_| batch.sync);
        batch
    }

    fn add_write(&mut self, request: LogWriteRequest, lock: Option<QuorumCertificate>) {
        self.seqs.push(request.seq);
        self.sync |= request.sync;
        self.lock = lock.or(self.lock.take());
        for operation in request.operations {
            match operation {
                LogOperation::Watermark(watermark) => self.watermark = Some(watermark),
                other => self.log.extend(to_log_changes(other)),
            }
        }
    }
}

impl LogWriter {
    /// Runs the thread until the queue is closed or a write fails. `report` returns `false` if the event loop is gone.
    pub(crate) fn serve(
        mut self,
        queue: &Receiver<impl Into<LogJob>>,
        is_bft: bool,
        report: impl Fn(LoopEvent) -> bool,
    ) {
        let mut watermark_sync = WatermarkSync { is_per_term: is_bft, last: (Instant::now(), None) };
        while let Ok(first) = queue.recv() {
            let jobs = iter::once(first).chain(queue.try_iter().take(MAX_BATCH_JOBS));
            let jobs: Vec<LogJob> = jobs.map(Into::into).collect();
            let started = Instant::now();
            let count = self.record_queue_times(&jobs, started);
            let batch = GroupCommit::of(jobs);
            let written = self.write(&batch, &mut watermark_sync);
            self.stages.log.record_batch(started, count);
            if let Err(error) = &written {
                tracing::error!(%error, "log write failed; stopping the node");
            }
            for seq in batch.seqs {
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
    fn record_queue_times(&self, jobs: &[LogJob], now: Instant) -> u64 {
        let mut count = 0_u64;
        for job in jobs {
            if let LogJob::Write { request, .. } = job {
                self.stages.log.queue.record(now.saturating_duration_since(request.since), request.transactions);
                count = count.saturating_add(request.transactions);
            }
        }
        count
    }

    /// Writes the batch to the store, and then its watermark to the watermark file.
    fn write(&mut self, batch: &GroupCommit, watermark_sync: &mut WatermarkSync) -> Result<(), WriteError> {
        let lock = batch.lock.as_ref().map(codec::encode);
        self.store.write_log_with_lock(&batch.log, lock.as_deref(), batch.sync)?;
        for change in &batch.log {
            if let LogChange::Restore(block) = change {
                self.damages.stats().repaired.fetch_add(1, Ordering::Relaxed);
                tracing::info!(block = %block.id(), "repaired a corrupt block");
            }
        }
        if let Some(watermark) = batch.watermark {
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
    use crossbeam_channel::Sender;
    use quipu_consensus::bft_message::Phase;
    use quipu_crypto::id::{BlockId, Height};

    use super::*;
    use crate::sync::peer_set::tests::chain::Chain;

    fn request(seq: u64, operations: Vec<LogOperation<ChainBlock>>, sync: bool) -> LogWriteRequest {
        LogWriteRequest { seq: PersistSeq(seq), operations, sync, transactions: 0, since: Instant::now() }
    }

    fn write(seq: u64, operations: Vec<LogOperation<ChainBlock>>, sync: bool) -> LogJob {
        LogJob::Write { request: request(seq, operations, sync), lock: None }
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
            tasks.send(LogJob::Certify(certificate)).unwrap();
        }
        drop(tasks);
        writer.serve(&queue, false, |_| true);
        let lost: Vec<Height> = heights().filter(|height| store.certificate(*height).unwrap().is_none()).collect();
        assert_eq!(lost, []);
    }

    #[test]
    fn a_lock_is_stored_with_its_own_write_and_no_earlier() {
        let chain = Chain::new();
        let dir = tempfile::tempdir().unwrap();
        let store = &chain.store;
        let lock_at = |seq| {
            let block = BlockId { height: Height(seq), ..BlockId::default() };
            QuorumCertificate { phase: Phase::Prepare, block, signatures: Vec::new() }
        };
        for (seqs, stored) in [(1..=1, None), (2..=4, Some(3)), (5..=5, Some(5)), (6..=6, Some(5))] {
            let (jobs, queue) = std::sync::mpsc::channel();
            let (events, _heard) = crossbeam_channel::unbounded();
            for seq in seqs {
                let lock = [2, 3, 5].contains(&seq).then(|| lock_at(seq));
                jobs.send(LogJob::Write { request: request(seq, Vec::new(), true), lock }).unwrap();
            }
            drop(jobs);
            writer(store, dir.path(), &events).serve(&queue, true, |_| true);
            assert_eq!(store.lock().unwrap(), stored.map(|seq| codec::encode(&lock_at(seq))));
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
        let lazy = GroupCommit::of(drained);
        assert!(!lazy.sync && lazy.watermark.is_none() && lazy.log.len() == 2);
        for place in 0..3 {
            let drained = (0..3).map(|number| write(number, vec![hint(), noted(number)], number == place)).collect();
            let batch = GroupCommit::of(drained);
            assert!(batch.sync, "the write at {place}");
            assert_eq!(batch.watermark.map(|promise| promise.vote), Some(Term(2)), "the last one");
            assert_eq!(batch.log.len(), 3);
        }
    }
}
