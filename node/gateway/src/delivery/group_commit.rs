//! The thread that writes the store. It writes records in batches, so concurrent requests share an fsync.
//!
//! The transactions of a batch are also resumed together, so they tend to share a block. A block costs the nodes far more than
//! a transaction does, so under load the thread waits for the end of a burst, even if the disk is fast.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use rocksdb::{WriteBatch, WriteOptions};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::database::Database;
use super::key::Key;
use super::locks::{Lock, Locks};
use crate::log;

/// A write has two records: what was signed, and later its reply.
const MAX_BATCH_RECORDS: usize = 256;
/// With fewer writes in progress, a batch never waits.
const MIN_WRITES_TO_WAIT: u32 = 16;
/// A burst has ended if no record arrives during one pause. The pause grows with the writes in progress, as their
/// latency does.
const PAUSE_PER_WRITE: Duration = Duration::from_micros(4);
const MAX_PAUSE: Duration = Duration::from_millis(1);
const MAX_PAUSES: usize = 25;
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How often a failing store is opened again. Each time replays its WAL, and reads wait for that.
const REOPEN_INTERVAL: Duration = Duration::from_secs(5);

/// A queued record.
pub(super) struct Put {
    pub(super) key: Key,
    pub(super) value: Vec<u8>,
    /// Present if the caller waits for an fsync.
    pub(super) synced: Option<oneshot::Sender<Result<(), Arc<io::Error>>>>,
    pub(super) _lock: Option<Lock>,
}

pub(super) struct GroupCommit {
    pub(super) database: Arc<Database>,
    pub(super) locks: Locks,
    pub(super) is_failing: Arc<AtomicBool>,
    pub(super) runtime: Handle,
}

impl GroupCommit {
    /// Writes batches until the queue is closed and empty.
    pub(super) fn run(&self, queue: &Receiver<Put>) {
        let mut reopened_at: Option<Instant> = None;
        loop {
            if self.is_failing.load(Ordering::Relaxed) && reopened_at.is_none_or(|at| at.elapsed() >= REOPEN_INTERVAL) {
                // If the disk still fails, so do the next writes, and their requests report it.
                let _still_failing = self.database.reopen();
                reopened_at = Some(Instant::now());
            }
            match queue.recv_timeout(PROBE_INTERVAL) {
                Ok(first) => self.write(collect(first, queue, self.locks.count(), std::thread::sleep)),
                // An empty batch shows whether the store works again.
                Err(RecvTimeoutError::Timeout) if self.is_failing.load(Ordering::Relaxed) => self.write(Vec::new()),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn write(&self, puts: Vec<Put>) {
        // Log first, because a repeat sends a stored transaction without logging it again.
        log::flush();
        let mut batch = WriteBatch::default();
        let mut options = WriteOptions::default();
        // The memtable finds the places of sorted keys faster. The sort is stable, so a key's later record still wins.
        let mut sorted = Vec::from_iter(&puts);
        sorted.sort_by_key(|put| put.key.0);
        for put in sorted {
            batch.put(put.key.0, &put.value);
        }
        options.set_sync(puts.iter().any(|put| put.synced.is_some()));
        let result = self.database.with(|open| open.write_opt(batch, &options)).map_err(Arc::new);
        self.is_failing.store(result.is_err(), Ordering::Relaxed);
        let waiting = Vec::from_iter(puts.into_iter().filter_map(|put| put.synced));
        if !waiting.is_empty() {
            // Tokio would resume tasks that this thread wakes one at a time, and each would send a packet of its own.
            self.runtime.spawn(async move {
                for synced in waiting {
                    let _cancelled = synced.send(result.clone());
                }
            });
        }
    }
}

/// Returns the batch that starts with `first`, while `writes` writes are in progress.
fn collect<T>(first: T, queue: &Receiver<T>, writes: usize, mut sleep: impl FnMut(Duration)) -> Vec<T> {
    let writes = u32::try_from(writes).unwrap_or(u32::MAX);
    let mut batch = Vec::from_iter([first].into_iter().chain(queue.try_iter()).take(MAX_BATCH_RECORDS));
    let mut before = 0;
    for _ in 0..MAX_PAUSES {
        if writes < MIN_WRITES_TO_WAIT || batch.len() == before || batch.len() == MAX_BATCH_RECORDS {
            break;
        }
        before = batch.len();
        sleep(PAUSE_PER_WRITE.saturating_mul(writes).min(MAX_PAUSE));
        batch.extend(queue.try_iter().take(MAX_BATCH_RECORDS.saturating_sub(before)));
    }
    batch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_waits_only_under_load_and_only_while_it_grows() {
        // `arrivals` has the number of records that arrive in each pause.
        let check = |writes, arrivals: &[usize]| {
            let (sender, queue) = std::sync::mpsc::channel();
            let mut arrivals = arrivals.iter();
            let mut pauses = Vec::new();
            sender.send(()).unwrap();
            let batch = collect((), &queue, writes, |pause| {
                pauses.push(pause.as_micros());
                (0..*arrivals.next().unwrap()).for_each(|_| sender.send(()).unwrap());
            });
            (batch.len(), queue.try_iter().count(), pauses)
        };
        assert_eq!(check(15, &[9]), (2, 0, vec![]));
        assert_eq!(check(16, &[9, 1, 0, 9]), (12, 0, vec![64; 3]));
        assert_eq!(check(4096, &[1; 99]), (27, 0, vec![1000; 25]));
        assert_eq!(check(4096, &[200; 3]), (256, 146, vec![1000; 2]));
    }
}
