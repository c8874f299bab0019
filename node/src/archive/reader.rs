//! Reading single blocks from the archive, with a cache and a time limit.
//!
//! A read of a file cannot be cancelled, so a few threads of its own do all I/O, and a caller only waits for their
//! answer. A read that finishes late still fills the cache for the client's next attempt.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender};
use parking_lot::Mutex;
use quipu_archive::{Archive, ArchiveError, Segment};
use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::recorded::RecordedBlock;
use quipu_ledger::store::BlockArchive;
use tokio::sync::Semaphore;

use super::NodeArchive;
use crate::collections::sized_cache::SizedCache;

/// The maximum number of threads that wait for the archive. Further reads fail at once.
pub(crate) const MAX_WAITING_READS: usize = 64;
/// The number of threads that read the archive.
const WORKERS: usize = 8;
/// The number of segments whose index is kept.
const CACHED_SEGMENTS: usize = 32;
/// The time limit while the archive does not answer. Clients try another node after one second, and should get the
/// reason before that.
const STALLED_TIMEOUT: Duration = Duration::from_millis(500);
/// The most retries of a request to S3, so that a client gets the cause of a failure before its time is up.
const MAX_S3_RETRIES: u8 = 2;

/// The archive as the source of pruned blocks.
pub(crate) struct CachingReader {
    archive: NodeArchive,
    /// The open archive. It is dropped after an error, so that new credentials take effect.
    opened: Mutex<Option<Archive>>,
    /// Segments by their first height.
    segments: Mutex<SizedCache<Arc<Segment>>>,
    /// Blocks as the archive has them. They are compared with the store at every use.
    blocks: Mutex<SizedCache<Arc<RecordedBlock>>>,
    jobs: (Sender<Job>, Receiver<Job>),
    waiting: Semaphore,
    /// Whether a read has timed out since the last one that succeeded.
    is_stalled: AtomicBool,
}

struct Job {
    height: Height,
    queued_at: Instant,
    reply: Sender<Result<Arc<RecordedBlock>, ArchiveError>>,
}

impl CachingReader {
    /// Creates the reader, and starts its threads with `spawn`.
    pub(crate) fn start(mut archive: NodeArchive, spawn: impl Fn(Box<dyn FnOnce() + Send>)) -> Arc<Self> {
        let retries = &mut Arc::make_mut(&mut archive.config).s3_retries;
        *retries = Some(retries.unwrap_or(u8::MAX).min(MAX_S3_RETRIES));
        let cache_bytes = usize::try_from(archive.config.cache_mib << 20).unwrap_or(usize::MAX);
        let reader = Arc::new(Self {
            archive,
            opened: Mutex::default(),
            segments: Mutex::new(SizedCache::new(CACHED_SEGMENTS)),
            blocks: Mutex::new(SizedCache::new(cache_bytes)),
            jobs: crossbeam_channel::bounded(MAX_WAITING_READS),
            waiting: Semaphore::new(MAX_WAITING_READS),
            is_stalled: AtomicBool::new(false),
        });
        for _ in 0..WORKERS {
            let reader = Arc::clone(&reader);
            spawn(Box::new(move || reader.work()));
        }
        reader
    }

    /// Reads a block with its outcomes, neither of which has been compared with the store. It does not stay cached.
    pub(crate) fn unchecked(&self, height: Height) -> Result<Arc<RecordedBlock>, String> {
        self.wait_for(height).inspect(|_| self.blocks.lock().remove(height))
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.archive.config.read_timeout_ms)
    }

    fn wait_for(&self, height: Height) -> Result<Arc<RecordedBlock>, String> {
        let busy = || "too many reads are waiting for the archive".to_owned();
        let _permit = self.waiting.try_acquire().map_err(|_| busy())?;
        let (reply, answer) = crossbeam_channel::bounded(1);
        let job = Job { height, queued_at: Instant::now(), reply };
        self.jobs.0.try_send(job).map_err(|_| busy())?;
        let timeout = match self.is_stalled.load(Ordering::Relaxed) {
            true => self.timeout().min(STALLED_TIMEOUT),
            false => self.timeout(),
        };
        let result = answer.recv_timeout(timeout).map_err(|_| {
            self.is_stalled.store(true, Ordering::Relaxed);
            format!("the archive did not answer within {} ms", timeout.as_millis())
        })?;
        result.map_err(|error| error.to_string())
    }

    fn work(&self) {
        let is_wanted = |job: &Job| job.queued_at.elapsed() < self.timeout();
        for job in self.jobs.1.iter().filter(is_wanted) {
            let result = self.fetch(job.height).map(Arc::new);
            match &result {
                Ok(recorded) => {
                    // A block holds its encoding and its decoded transactions.
                    let size = recorded.block().size().saturating_mul(4).saturating_add(1024);
                    self.blocks.lock().insert(job.height, Arc::clone(recorded), size);
                    self.is_stalled.store(false, Ordering::Relaxed);
                }
                Err(_) => drop(self.opened.lock().take()),
            }
            let _caller_has_given_up = job.reply.send(result);
        }
    }

    fn fetch(&self, height: Height) -> Result<RecordedBlock, ArchiveError> {
        let opened = self.opened.lock().clone();
        let archive = opened.map_or_else(|| self.archive.open(), Ok)?;
        *self.opened.lock() = Some(archive.clone());
        let first = archive.segment_length().segment_of(height).first;
        let cached = self.segments.lock().get(first);
        // A cached index is out of date if the segment has grown or was written anew.
        if let Some(Ok(recorded)) = cached.map(|segment| segment.block(height)) {
            return Ok(recorded);
        }
        self.segments.lock().remove(first);
        // If the whole archive has vanished, say that instead of reporting a missing segment.
        let explain = |error| match error {
            ArchiveError::Damaged(_) => self.archive.open().err().unwrap_or(error),
            other => other,
        };
        let segment = Arc::new(archive.segment(height).map_err(explain)?);
        self.segments.lock().insert(first, Arc::clone(&segment), 1);
        segment.block(height)
    }
}

impl BlockArchive for CachingReader {
    fn block(&self, height: Height, is_own: &dyn Fn(&Block) -> bool) -> Result<Block, String> {
        let stats = &self.archive.stats;
        let cached = self.blocks.lock().get(height);
        let (read, counter) = match cached {
            Some(recorded) => (Ok(recorded), &stats.cached_reads),
            None => (self.wait_for(height), &stats.fetched_reads),
        };
        let reason = match read {
            Ok(recorded) if is_own(recorded.block()) => {
                counter.fetch_add(1, Ordering::Relaxed);
                return Ok(recorded.block().clone());
            }
            Ok(_) => {
                self.blocks.lock().remove(height);
                "the archive has a block that does not match this node's header and signature".to_owned()
            }
            Err(reason) => reason,
        };
        let error = format_args!("block {height}: {reason}");
        stats.reads.record("cannot read a pruned block from the archive", &error);
        Err(reason)
    }
}
