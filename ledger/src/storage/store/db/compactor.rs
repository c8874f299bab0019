//! Background compaction of the append-only column families, which keeps open files and the cost of a read independent
//! of the number of flushes.
//!
//! RocksDB's automatic compaction is off for the log families, because a compaction that meets a corrupt table stops
//! all writes, and a corrupt block must stay repairable from a peer. This thread compacts them instead. Tables normally
//! do not overlap, and move from level 0 to the last level without being read. Tables that overlap (after a truncation,
//! a repair or a backfill) are merged, and so are runs of small tables. Bodies in blob files are never rewritten.
//!
//! Every table is read in full before it is rewritten. A corrupt one is left where it is, with the tables that overlap
//! it, and later tables are compacted around it.

mod plan;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use plan::{CompactionAction, CompactionStep, TableGroup, TableLayout};

use super::options::is_log;
use super::scan::ScanSource;
use super::{Database, MAX_ITERATED_TABLES, open_files};
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::Family;

/// Families whose keys only grow. RocksDB empties level 0 of the last two itself, but never merges their tables.
const APPEND_ONLY: [Family; 5] = [
    Family::Headers,
    Family::Bodies,
    Family::Journal,
    Family::Certificates,
    Family::Results,
];
/// How often the number of level-0 tables is checked. The Rust binding has no callback for flushes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long opening a store waits for a backlog to be compacted. The rest is done while the store is in use.
const BACKLOG_WAIT: Duration = Duration::from_secs(10);

/// The handle of the thread. Dropping it ends all background work of the database.
pub(crate) struct Compactor {
    database: Arc<Database>,
    stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Compactor {
    /// Starts the thread. It compacts whenever a log family has `trigger` new tables.
    pub(crate) fn start(database: &Arc<Database>, trigger: usize) -> Result<Self, StoreError> {
        let stopped = Arc::new(AtomicBool::new(false));
        let worker = CompactionWorker {
            database: Arc::clone(database),
            stopped: Arc::clone(&stopped),
            corrupt_tables: BTreeSet::new(),
        };
        let has_backlog = worker
            .level0_counts()
            .into_iter()
            .any(|tables| tables > MAX_ITERATED_TABLES);
        let (first_pass, first_pass_ended) = mpsc::channel();
        let thread = thread::Builder::new().name("compactor".to_owned());
        let thread = thread.spawn(move || worker.run(trigger, first_pass));
        let thread = thread.map_err(|error| StoreError::System {
            what: "starting the compaction thread",
            error: error.to_string(),
        })?;
        if has_backlog {
            let _ended_or_timed_out = first_pass_ended.recv_timeout(BACKLOG_WAIT);
        }
        Ok(Self {
            database: Arc::clone(database),
            stopped,
            thread: Some(thread),
        })
    }

    /// Abandons the compactions in progress, RocksDB's own included, and starts no more.
    pub(crate) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
        self.database.cancel_compactions();
    }
}

impl Drop for Compactor {
    fn drop(&mut self) {
        self.stop();
        // The thread must release the database before the store can be opened again.
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            let _panic_was_printed = thread.join();
        }
    }
}

struct CompactionWorker {
    database: Arc<Database>,
    stopped: Arc<AtomicBool>,
    /// Names of the tables in groups that could not be read.
    corrupt_tables: BTreeSet<String>,
}

impl CompactionWorker {
    /// Compacts until stopped. Drops `first_pass` after the first pass, to signal that any backlog has been handled.
    fn run(mut self, trigger: usize, first_pass: mpsc::Sender<()>) {
        let mut first_pass = Some(first_pass);
        // The level-0 tables that the last pass had to leave, which must not trigger the next one.
        let mut remaining = [0_usize; 3];
        while !self.is_stopped() {
            let mut tables = self.level0_counts().into_iter().zip(remaining);
            if tables.any(|(now, remaining)| now.abs_diff(remaining) >= trigger.max(1)) {
                self.run_pass(|layout, family| layout.drain(open_files::budget()).filter(|_| is_log(family)));
                remaining = self.level0_counts();
                self.run_pass(|layout, _| layout.coalesce());
            }
            drop(first_pass.take());
            thread::park_timeout(POLL_INTERVAL);
        }
    }

    fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    fn level0_counts(&self) -> [usize; 3] {
        let tables = |family| self.database.scan_source(family).map_or(0, ScanSource::level0_tables);
        [Family::Headers, Family::Bodies, Family::Journal].map(tables)
    }

    fn run_pass(&mut self, choose: impl Fn(&TableLayout<'_>, Family) -> Option<CompactionStep>) {
        for family in APPEND_ONLY {
            // The next pass tries again. If the disk keeps failing, the store's writers report it.
            let _retried_later = self.compact_family(family, &choose);
        }
    }

    fn compact_family(
        &mut self,
        family: Family,
        choose: impl Fn(&TableLayout<'_>, Family) -> Option<CompactionStep>,
    ) -> Result<(), StoreError> {
        let mut previous = None;
        while !self.is_stopped() {
            let blob_bytes = self.database.int_property(family, "rocksdb.live-blob-file-size")?;
            let layout = TableLayout::new(self.database.tables(family)?, blob_bytes, &self.corrupt_tables);
            // RocksDB's C API does not report a failed compaction: it shows as the same step coming up again.
            let Some(step) = choose(&layout, family).filter(|step| previous.as_ref() != Some(step)) else {
                break;
            };
            if step.action == CompactionAction::Move || self.check(family, &step.groups)? {
                self.compact(family, &step)?;
            }
            previous = Some(step);
        }
        Ok(())
    }

    /// Whether all tables of `groups` can be read. Remembers the first group that is corrupt.
    fn check(&mut self, family: Family, groups: &[TableGroup]) -> Result<bool, StoreError> {
        for group in groups {
            let should_continue = || !self.is_stopped();
            let range = (group.first.as_slice(), group.last.as_slice());
            let result = match group.names.len() {
                1 => self.database.check_table(family, range, should_continue),
                _ => self.database.check_tables(family, range, should_continue),
            };
            match result {
                Ok(()) => {}
                Err(error) if error.is_environmental() && !error.is_device_error() => return Err(error),
                Err(_) => {
                    self.corrupt_tables.extend(group.names.iter().cloned());
                    return Ok(false);
                }
            }
        }
        Ok(!self.is_stopped())
    }

    fn compact(&self, family: Family, step: &CompactionStep) -> Result<(), StoreError> {
        let (Some(first), Some(last)) = (step.groups.first(), step.groups.last()) else {
            return Ok(());
        };
        let (first, last) = (first.first.as_slice(), last.last.as_slice());
        // A newer write into the range, such as a repaired block, would draw unchecked tables into the compaction.
        let mut memtable = self.database.scan_source(family)?.memtable();
        memtable.seek(first);
        if memtable.key().is_some_and(|key| key <= last) {
            return Ok(());
        }
        drop(memtable);
        if step.action != CompactionAction::Move && self.has_new_tables(family, step, (first, last))? {
            return Ok(());
        }
        match step.action {
            CompactionAction::Move | CompactionAction::Merge => self.database.compact(family, first, last),
            CompactionAction::Coalesce => self.database.rewrite(family, first, last),
        }
    }

    /// Whether a table in the range appeared while the tables of `step` were checked.
    fn has_new_tables(
        &self,
        family: Family,
        step: &CompactionStep,
        (first, last): (&[u8], &[u8]),
    ) -> Result<bool, StoreError> {
        let checked: BTreeSet<&String> = step.groups.iter().flat_map(|group| &group.names).collect();
        Ok(self.database.tables(family)?.iter().any(|table| {
            let overlaps = table.start_key.as_deref() <= Some(last) && table.end_key.as_deref() >= Some(first);
            overlaps && !checked.contains(&table.name)
        }))
    }
}
