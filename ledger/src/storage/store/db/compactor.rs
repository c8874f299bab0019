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
//!
//! The same thread frees the space of [pruned] bodies and of [replaced state values](super::blob_gc). A second
//! one runs the [`MergeGuard`].

mod plan;
mod pruned;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use plan::{CompactionAction, CompactionStep, TableGroup, TableLayout};
use pruned::PrunedBodies;
use quipu_crypto::id::Height;
use rocksdb::WriteBatch;

use super::blob_gc::{BlobGc, Churn};
use super::merge_guard::{self, MergeGuard};
use super::options::{APPEND_ONLY, StoreOptions, is_log};
use super::scan::ScanSource;
use super::space::Floor;
use super::{Database, MAX_ITERATED_TABLES, open_files};
use crate::chain::change::KeyChange;
use crate::storage::store::Store;
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::Family;

/// How often the number of level-0 tables is checked. The Rust binding has no callback for flushes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the free space is compared with what merges need.
const GUARD_INTERVAL: Duration = Duration::from_millis(250);
/// How long opening a store waits for a backlog to be compacted. The rest is done while the store is in use.
const BACKLOG_WAIT: Duration = Duration::from_secs(10);

/// The handle of the threads. Dropping it ends all background work of the database.
pub(crate) struct Compactor {
    database: Arc<Database>,
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

/// What the store tells the thread.
struct Shared {
    stopped: AtomicBool,
    /// The deletion of the bodies below this height is in a table.
    pruned: Mutex<Height>,
    churn: Churn,
    floor: Mutex<Floor>,
    deletion: Deletion,
}

/// Builds the batch that deletes the bodies in a range of heights, except those that are never pruned.
type Deletion = fn(&Database, Range<Height>) -> Result<WriteBatch, StoreError>;

impl Shared {
    fn new(database: &Database, pruned: Height, min_free: u64, deletion: Deletion) -> Result<Self, StoreError> {
        let churn = Churn::default();
        if database.int_property(Family::State, "rocksdb.live-blob-file-size")? > 0 {
            churn.set_unknown();
        }
        Ok(Self {
            stopped: AtomicBool::new(false),
            pruned: Mutex::new(pruned),
            churn,
            floor: Mutex::new(Floor { bytes: min_free, is_reached: false }),
            deletion,
        })
    }
}

impl Store {
    /// Sets the free space, in bytes, below which neither a merge nor freeing old values may take the disk. The
    /// default is [`StoreOptions::write_buffers`].
    ///
    /// `is_reached` says that the caller writes no blocks for lack of space. The store may then use that reserve, or it
    /// would have no room to free any more.
    pub fn set_min_free(&self, bytes: u64, is_reached: bool) {
        self.tell_compactor(|shared| *shared.floor.lock() = Floor { bytes, is_reached });
    }

    /// Must be called with the changes of each executed block, once they are written.
    pub(crate) fn note_changes(&self, changes: &[KeyChange<'_>]) {
        self.tell_compactor(|shared| shared.churn.add(changes));
    }

    pub(crate) fn note_state_cleared(&self) {
        self.tell_compactor(|shared| shared.churn.set_unknown());
    }

    pub(crate) fn note_pruned(&self, below: Height) {
        self.tell_compactor(|shared| *shared.pruned.lock() = below);
    }

    fn tell_compactor(&self, tell: impl FnOnce(&Shared)) {
        if let Some(compactor) = &self.0.compactor {
            tell(&compactor.shared);
        }
    }
}

impl Compactor {
    /// Starts the threads. The bodies below `pruned` are deleted, but may still take space.
    pub(crate) fn start(
        database: &Arc<Database>,
        options: &StoreOptions,
        pruned: Height,
        deletion: Deletion,
    ) -> Result<Self, StoreError> {
        let trigger = usize::try_from(options.merge_at).unwrap_or(1).max(1);
        let shared = Arc::new(Shared::new(database, pruned, database.first_floor, deletion)?);
        let worker = CompactionWorker::new(Arc::clone(database), Arc::clone(&shared));
        let has_backlog = worker.level0_counts().into_iter().any(|tables| tables > MAX_ITERATED_TABLES);
        let mut compactor = Self { database: Arc::clone(database), shared, threads: Vec::new() };
        compactor.guard_merges(options)?;
        let (first_pass, first_pass_ended) = mpsc::channel();
        compactor.spawn("compactor", move || worker.run(trigger, first_pass))?;
        if has_backlog {
            let _ended_or_timed_out = first_pass_ended.recv_timeout(BACKLOG_WAIT);
        }
        Ok(compactor)
    }

    fn guard_merges(&mut self, options: &StoreOptions) -> Result<(), StoreError> {
        let database = Arc::clone(&self.database);
        let shared = Arc::clone(&self.shared);
        let mut guard = MergeGuard::new(&database, options);
        let mut step = move |floor: u64| {
            let work = || guard.step(&database, database.free_space()?, floor);
            let _no_backoff = database.tasks.attempt(merge_guard::TASK, work);
        };
        // This precedes the first write, which a backlog of tables would stall.
        step(self.database.first_floor);
        self.spawn("merge-guard", move || {
            loop {
                thread::park_timeout(GUARD_INTERVAL);
                if shared.stopped.load(Ordering::Relaxed) {
                    return;
                }
                let floor = shared.floor.lock().bytes;
                step(floor);
            }
        })
    }

    fn spawn(&mut self, name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), StoreError> {
        let thread = thread::Builder::new().name(name.to_owned()).spawn(work);
        let thread = thread
            .map_err(|error| StoreError::System { what: "starting a compaction thread", error: error.to_string() })?;
        self.threads.push(thread);
        Ok(())
    }

    /// Abandons the compactions in progress, RocksDB's own included, and starts no more.
    pub(crate) fn stop(&self) {
        self.shared.stopped.store(true, Ordering::Relaxed);
        self.database.cancel_compactions();
    }
}

impl Drop for Compactor {
    fn drop(&mut self) {
        self.stop();
        // The threads must release the database before the store can be opened again.
        for thread in self.threads.drain(..) {
            thread.thread().unpark();
            let _panic_was_printed = thread.join();
        }
    }
}

struct CompactionWorker {
    database: Arc<Database>,
    shared: Arc<Shared>,
    /// Names of the tables in groups that could not be read.
    corrupt_tables: BTreeSet<String>,
    /// The level-0 tables that the last pass had to leave, which must not trigger the next one. `None` if it failed.
    remaining: Option<[usize; 3]>,
    pruned: PrunedBodies,
    blob_gc: BlobGc,
    /// When each task failed last, and its back-off.
    failures: BTreeMap<&'static str, (Instant, Duration)>,
}

impl CompactionWorker {
    fn new(database: Arc<Database>, shared: Arc<Shared>) -> Self {
        Self {
            database,
            shared,
            corrupt_tables: BTreeSet::new(),
            remaining: Some([0; 3]),
            pruned: PrunedBodies::default(),
            blob_gc: BlobGc::new(Instant::now()),
            failures: BTreeMap::new(),
        }
    }

    /// Works until stopped. Drops `first_pass` after the first pass, to signal that any backlog has been handled.
    fn run(mut self, trigger: usize, first_pass: mpsc::Sender<()>) {
        let mut first_pass = Some(first_pass);
        while !self.is_stopped() {
            self.attempt("compactor", |worker| worker.compact_if_due(trigger));
            drop(first_pass.take());
            thread::park_timeout(POLL_INTERVAL);
            self.attempt("free-pruned", Self::free_pruned);
            self.attempt("free-values", Self::free_values);
        }
    }

    /// Runs a task and reports its result, unless it is backing off after a failure. The other tasks go on meanwhile.
    fn attempt(&mut self, task: &'static str, work: impl FnOnce(&mut Self) -> Result<(), StoreError>) {
        let is_waiting = |(failed_at, backoff): &(Instant, Duration)| failed_at.elapsed() < *backoff;
        if self.is_stopped() || self.failures.get(task).is_some_and(is_waiting) {
            return;
        }
        let tasks = self.database.tasks.clone();
        // Stopping cancels compactions, which is no failure.
        let work = || work(self).or_else(|error| if self.is_stopped() { Ok(()) } else { Err(error) });
        if let Err(backoff) = tasks.attempt(task, work) {
            self.failures.insert(task, (Instant::now(), backoff));
        }
    }

    fn is_stopped(&self) -> bool {
        self.shared.stopped.load(Ordering::Relaxed)
    }

    fn free_values(&mut self) -> Result<(), StoreError> {
        let floor = *self.shared.floor.lock();
        let room = || self.database.room_for_copies(floor);
        (self.blob_gc).step(&self.database, &self.shared.churn, room, Instant::now())
    }

    /// Compacts if a log family has `trigger` new tables, or the last pass failed.
    fn compact_if_due(&mut self, trigger: usize) -> Result<(), StoreError> {
        let is_quiet = |remaining: [usize; 3]| {
            let mut tables = self.level0_counts().into_iter().zip(remaining);
            tables.all(|(now, remaining)| now.abs_diff(remaining) < trigger)
        };
        if self.remaining.is_some_and(is_quiet) {
            return Ok(());
        }
        self.remaining = None;
        let drained = self.run_pass(|layout, family, _| layout.drain(open_files::budget()).filter(|_| is_log(family)));
        let remaining = self.level0_counts();
        drained.and(self.run_pass(|layout, _, room| layout.coalesce(room)))?;
        self.remaining = Some(remaining);
        Ok(())
    }

    fn level0_counts(&self) -> [usize; 3] {
        let tables = |family| self.database.scan_source(family).map_or(0, ScanSource::level0_tables);
        [Family::Headers, Family::Bodies, Family::Journal].map(tables)
    }

    /// Compacts every family, even if one fails. `choose` also gets the bytes that an optional step may write.
    fn run_pass(
        &mut self,
        choose: impl Fn(&TableLayout<'_>, Family, u64) -> Option<CompactionStep>,
    ) -> Result<(), StoreError> {
        let results = APPEND_ONLY.map(|family| self.compact_family(family, &choose));
        results.into_iter().collect()
    }

    fn compact_family(
        &mut self,
        family: Family,
        choose: impl Fn(&TableLayout<'_>, Family, u64) -> Option<CompactionStep>,
    ) -> Result<(), StoreError> {
        let mut previous = None;
        let mut has_run = false;
        while !self.is_stopped() {
            let blob_bytes = self.database.int_property(family, "rocksdb.live-blob-file-size")?;
            let layout = TableLayout::new(self.database.tables(family)?, blob_bytes, &self.corrupt_tables);
            // Such a step frees nothing, and RocksDB's own merges may take the rest of the room at the same time.
            let floor = Floor { is_reached: false, ..*self.shared.floor.lock() };
            let room = self.database.room_for_copies(floor)? / 4;
            let Some(step) = choose(&layout, family, room) else { break };
            if previous.as_ref() == Some(&step) {
                // A failed compaction shows only as the same step coming up again.
                if has_run {
                    return Err(self.database.compaction_error(family));
                }
                break;
            }
            let is_safe = step.action == CompactionAction::Move || self.check(family, &step.groups)?;
            has_run = is_safe && self.compact(family, &step)?;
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
            if !self.judge(family, group, range, result)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether `result`, from reading a range of `group`, shows that it can be compacted. Remembers a corrupt group.
    fn judge(
        &mut self,
        family: Family,
        group: &TableGroup,
        (first, last): (&[u8], &[u8]),
        mut result: Result<(), StoreError>,
    ) -> Result<bool, StoreError> {
        if family == Family::Bodies && result.as_ref().is_err_and(is_blob_damage) {
            let height = |key: &[u8]| key.first_chunk().copied().map(u64::from_be_bytes);
            result = self.check_around_blobs(height(first).unwrap_or(0), height(last).unwrap_or(u64::MAX));
        }
        match result {
            Ok(()) => Ok(!self.is_stopped()),
            Err(error) if !is_damage(&error) => Err(error),
            Err(_) => {
                self.corrupt_tables.extend(group.names.iter().cloned());
                Ok(false)
            }
        }
    }

    /// Checks the tables of an inclusive range of bodies, but not their blobs, which no compaction reads. An iterator
    /// does read them, and ends at a damaged one without telling its key, so the range is halved around the damage.
    fn check_around_blobs(&self, first: u64, last: u64) -> Result<(), StoreError> {
        let range = (&first.to_be_bytes()[..], &last.to_be_bytes()[..]);
        match self.database.check_tables(Family::Bodies, range, || !self.is_stopped()) {
            Err(error) if !is_blob_damage(&error) => Err(error),
            Err(_) if first < last && !self.is_stopped() => {
                let middle = first.midpoint(last);
                self.check_around_blobs(first, middle)?;
                self.check_around_blobs(middle.saturating_add(1), last)
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Returns whether it ran the compaction.
    fn compact(&self, family: Family, step: &CompactionStep) -> Result<bool, StoreError> {
        let (Some(first), Some(last)) = (step.groups.first(), step.groups.last()) else {
            return Ok(false);
        };
        let first = first.first.as_slice();
        let last = last.last.as_slice();
        if self.has_unflushed(family, (first, last))?
            || (step.action != CompactionAction::Move && self.has_new_tables(family, &step.groups, (first, last))?)
        {
            return Ok(false);
        }
        match step.action {
            CompactionAction::Move | CompactionAction::Merge => self.database.compact(family, first, last)?,
            CompactionAction::Coalesce => self.database.rewrite(family, first, last)?,
        }
        Ok(true)
    }

    /// Whether a newer write into the range, such as a repaired block, would draw unchecked tables into a compaction.
    fn has_unflushed(&self, family: Family, (first, last): (&[u8], &[u8])) -> Result<bool, StoreError> {
        let mut memtable = self.database.scan_source(family)?.memtable();
        memtable.seek(first);
        Ok(memtable.key().is_some_and(|key| key <= last))
    }

    /// Whether a table in the range appeared while the tables of `groups` were checked.
    fn has_new_tables(
        &self,
        family: Family,
        groups: &[TableGroup],
        (first, last): (&[u8], &[u8]),
    ) -> Result<bool, StoreError> {
        let checked: BTreeSet<&String> = groups.iter().flat_map(|group| &group.names).collect();
        Ok(self.database.tables(family)?.iter().any(|table| {
            let overlaps = table.start_key.as_deref() <= Some(last) && table.end_key.as_deref() >= Some(first);
            overlaps && !checked.contains(&table.name)
        }))
    }
}

/// Whether a read failed because of the file, and not for lack of memory, file descriptors or permission.
fn is_damage(error: &StoreError) -> bool {
    !error.is_environmental() || error.is_device_error()
}

/// Whether the damage is in a blob file. RocksDB tells that only in words; an error of a table names its file.
fn is_blob_damage(error: &StoreError) -> bool {
    let text = error.to_string().to_lowercase();
    is_damage(error) && text.contains("blob") && !text.contains(".sst")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::store::db::OpenMode;

    #[test]
    fn a_failed_task_is_reported_and_tried_again_after_its_backoff_while_others_go_on() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path(), &StoreOptions::default(), &OpenMode::Create).unwrap();
        let shared = Shared::new(&database, Height::ZERO, 0, |_, _| Err(StoreError::ReadOnly)).unwrap();
        let mut worker = CompactionWorker::new(Arc::new(database), Arc::new(shared));
        let error = |worker: &CompactionWorker, task| worker.database.tasks.statuses()[task].error.clone();
        worker.attempt("a", |_| Err(StoreError::ReadOnly));
        worker.failures.get_mut("a").unwrap().1 *= 3600;
        worker.attempt("a", |_| Ok(()));
        worker.attempt("b", |_| Ok(()));
        assert!(error(&worker, "a").is_some() && error(&worker, "b").is_none());
        worker.failures.get_mut("a").unwrap().1 = Duration::ZERO;
        worker.attempt("a", |_| Ok(()));
        assert_eq!(error(&worker, "a"), None);
    }
}
