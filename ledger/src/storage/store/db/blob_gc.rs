//! Frees the space of overwritten and deleted state values that are in blob files (garbage). The compactor drives it.
//!
//! RocksDB learns of garbage only in a compaction, and schedules compactions by the size of tables, in which a large
//! value is a reference of a few bytes. So there are three steps:
//!
//! 1. *Count.* If enough keys were overwritten or deleted, and after each start, read the state and add up its live
//!    values. This writes nothing, and finds a corrupt table before a compaction would stop all writes because of it.
//! 2. *Merge.* If there is enough garbage, compact the state's tables. RocksDB then knows the garbage of each blob
//!    file, and deletes the files that have nothing else.
//! 3. *Copy.* If enough garbage remains, copy the live values out of the oldest files. RocksDB cannot choose files in
//!    any other way, so a state without garbage would be copied in vain, and its own collection stays off otherwise.
//!
//! Each flush adds a blob file, however little it has to write. So the third step also runs if the files are
//! many and small, and then counts each as some garbage.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::options::MIN_STATE_BLOB;
use super::{Database, bulk_read, read_error};
use crate::chain::change::KeyChange;
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::{ABOVE_ALL_KEYS, Family};

const MIB: u64 = 1024 * 1024;
/// Less garbage than this is left alone.
const MIN_GARBAGE: u64 = 8 * MIB;
/// So is garbage that is less than 1 in this many bytes of the state's files.
const GARBAGE_ONE_IN: u64 = 5;
/// Each blob file counts as this much garbage. Files are merged once there are eight, and their mean size is below 4 MiB.
const FILE_COST: u64 = MIB;
/// One step copies at most this much, or as much as the tables that it rewrites, because other compactions wait for it.
const MAX_COPY: u64 = 256 * MIB;
/// The bytes that a record of a blob file has besides its key and value.
const BLOB_HEADER: u64 = 32;
/// How long one step of a count reads. It holds no iterator between steps.
const COUNT_STEP: Duration = Duration::from_millis(20);
/// The pause after a count is this many times its working time, and at least [`MIN_COUNT_PAUSE`].
const COUNT_PAUSE_FACTOR: u32 = 30;
const MIN_COUNT_PAUSE: Duration = Duration::from_secs(10);
/// The same after a step that copies.
const COPY_PAUSE_FACTOR: u32 = 4;
/// How often the sizes are looked at while there is nothing to do.
const IDLE_PAUSE: Duration = Duration::from_secs(1);

/// An upper bound of the garbage since the last count. Execution does not read the values that it replaces, so it does
/// not know their sizes.
#[derive(Debug, Default)]
pub(super) struct Churn {
    /// The number of keys that were overwritten or deleted, or `u64::MAX` if it is unknown.
    replaced: AtomicU64,
    /// The size of the largest record that was written or counted.
    largest: AtomicU64,
}

impl Churn {
    /// Accounts for the changes of a block, which must have been written.
    pub(super) fn add(&self, changes: &[KeyChange<'_>]) {
        let mut replaced = 0_u64;
        let mut largest = 0;
        for change in changes {
            replaced = replaced.saturating_add(change.before.is_some().into());
            let value = change.after.as_ref().map_or(&[][..], |stored| stored.value);
            largest = largest.max(record_bytes(change.key.as_bytes(), value));
        }
        self.largest.fetch_max(largest, Ordering::Relaxed);
        let add = |count: u64| Some(count.saturating_add(replaced));
        let _always_ok = self.replaced.fetch_update(Ordering::Release, Ordering::Relaxed, add);
    }

    pub(super) fn set_unknown(&self) {
        self.replaced.store(u64::MAX, Ordering::Release);
    }

    fn max_garbage(&self) -> u64 {
        let largest = self.largest.load(Ordering::Relaxed).max(MIN_STATE_BLOB);
        self.replaced.load(Ordering::Relaxed).saturating_mul(largest)
    }
}

/// The progress of the three steps.
#[derive(Debug)]
pub(super) struct BlobGc {
    phase: Phase,
    next_count: Instant,
    /// `None` until a count has read the live values. Copying a corrupt one would stop all writes after every start.
    next_copy: Option<Instant>,
}

#[derive(Debug)]
enum Phase {
    Idle,
    Counting(Count),
    /// A compaction keeps the values that a snapshot can read, so it waits for those before this sequence number.
    Merging(u64),
}

#[derive(Debug, Default)]
struct Count {
    /// The first key that is not counted yet.
    next: Vec<u8>,
    /// The bytes in blob files that the keys before it need.
    live: u64,
    took: Duration,
}

impl BlobGc {
    pub(super) const fn new(now: Instant) -> Self {
        Self { phase: Phase::Idle, next_count: now, next_copy: None }
    }

    /// Does the work that is due, if it needs at most `room()` bytes of disk. After an error, the same work stays due.
    pub(super) fn step(
        &mut self,
        database: &Database,
        churn: &Churn,
        room: impl Fn() -> Result<u64, StoreError>,
        now: Instant,
    ) -> Result<(), StoreError> {
        match &mut self.phase {
            Phase::Idle if now < self.next_count => {}
            Phase::Idle => {
                let sizes = StateSizes::read(database)?;
                // Copying waits for a first count.
                let awaits_count = self.next_copy.is_none() && sizes.has_too_many_files();
                if awaits_count || sizes.is_worth_freeing(churn.max_garbage().min(sizes.blobs)) {
                    churn.replaced.swap(0, Ordering::Acquire);
                    self.phase = Phase::Counting(Count::default());
                    database.drain()?;
                }
                self.next_count = after(now, IDLE_PAUSE);
            }
            Phase::Counting(count) => {
                if count.advance(database, churn)? {
                    let sizes = StateSizes::read(database)?;
                    let pause = count.took.saturating_mul(COUNT_PAUSE_FACTOR);
                    self.next_count = after(now, pause.max(MIN_COUNT_PAUSE));
                    self.next_copy.get_or_insert(now);
                    self.phase = if sizes.is_worth_freeing(sizes.blobs.saturating_sub(count.live)) {
                        Phase::Merging(database.last_sequence())
                    } else {
                        Phase::Idle
                    };
                }
            }
            Phase::Merging(sequence) if database.has_snapshot_before(*sequence)? => {}
            Phase::Merging(_) => {
                check_room(StateSizes::read(database)?.tables, room()?)?;
                database.flush()?;
                merge(database)?;
                self.phase = Phase::Idle;
                // The room has changed, so copying waits for the next step.
                return Ok(());
            }
        }
        // A later count does not hold up copying, because it can take long.
        if self.next_copy.is_some_and(|next| now >= next) {
            let started = Instant::now();
            copy(database, room)?;
            let took = started.elapsed();
            let pause = took.saturating_mul(COPY_PAUSE_FACTOR).max(IDLE_PAUSE);
            self.next_copy = Some(after(now, took.saturating_add(pause)));
        }
        Ok(())
    }
}

impl Count {
    /// Reads for [`COUNT_STEP`]. Returns whether the count is complete.
    fn advance(&mut self, database: &Database, churn: &Churn) -> Result<bool, StoreError> {
        let started = Instant::now();
        let source = database.scan_source(Family::State)?;
        let mut records = source.scan(usize::MAX, bulk_read());
        let mut memtable = source.memtable();
        records.seek(&self.next);
        memtable.seek(&self.next);
        let mut live = self.live;
        let mut largest = 0;
        while let Some((key, value)) = records.item() {
            while memtable.key().is_some_and(|unflushed| unflushed < key) {
                memtable.next();
            }
            let bytes = record_bytes(key, value);
            largest = largest.max(bytes);
            if u64::try_from(value.len()).is_ok_and(|length| length >= MIN_STATE_BLOB) && memtable.key() != Some(key) {
                live = live.saturating_add(bytes);
            }
            records.next();
            if started.elapsed() >= COUNT_STEP {
                break;
            }
        }
        records.status().map_err(|error| read_error(Family::State, error))?;
        churn.largest.fetch_max(largest, Ordering::Relaxed);
        self.live = live;
        self.took = self.took.saturating_add(started.elapsed());
        self.next = records.key().unwrap_or(ABOVE_ALL_KEYS).to_vec();
        Ok(records.key().is_none())
    }
}

/// The sizes of the state's files, in bytes.
struct StateSizes {
    tables: u64,
    blobs: u64,
    /// [`FILE_COST`] for each blob file.
    file_costs: u64,
}

impl StateSizes {
    fn read(database: &Database) -> Result<Self, StoreError> {
        Ok(Self {
            tables: database.int_property(Family::State, "rocksdb.live-sst-files-size")?,
            blobs: database.int_property(Family::State, "rocksdb.live-blob-file-size")?,
            file_costs: database.int_property(Family::State, "rocksdb.num-blob-files")?.saturating_mul(FILE_COST),
        })
    }

    const fn is_worth_freeing(&self, garbage: u64) -> bool {
        garbage >= MIN_GARBAGE && garbage.saturating_mul(GARBAGE_ONE_IN) >= self.tables.saturating_add(self.blobs)
    }

    const fn has_too_many_files(&self) -> bool {
        let worth_copying = self.file_costs.saturating_mul(GARBAGE_ONE_IN - 1);
        self.file_costs >= MIN_GARBAGE && worth_copying > self.tables.saturating_add(self.blobs)
    }
}

/// The live and the garbage bytes of a blob file, as far as compactions have discovered.
#[derive(Clone, Copy, Debug)]
struct BlobFile {
    live: u64,
    garbage: u64,
}

/// The blob files of the state, oldest first. The Rust binding has them only in this property's text.
fn blob_files(database: &Database) -> Result<Vec<BlobFile>, StoreError> {
    let state = database.family(Family::State)?;
    let text = database.db.property_value_cf(state, "rocksdb.sstables")?;
    let parse = |line: &str| {
        let field = |name| line.split_once(name)?.1.split(' ').next()?.parse::<u64>().ok();
        let garbage = field(" garbage_blob_bytes: ")?;
        let live = field(" total_blob_bytes: ")?.saturating_sub(garbage);
        Some(BlobFile { live, garbage })
    };
    Ok(text.unwrap_or_default().lines().filter_map(parse).collect())
}

/// How many of the oldest files to empty next, by copying at most `budget` bytes.
///
/// The aim is the prefix that gains most, if freeing a byte is worth copying `GARBAGE_ONE_IN - 1`. A step may free
/// nothing if the budget is small, but its copies become the newest files, so the next step gets further.
fn files_to_empty(files: &[BlobFile], budget: u64) -> usize {
    let mut live = 0_u64;
    let mut garbage = 0_u64;
    let mut best_gain = 0;
    let mut best = 0;
    let mut affordable = 0;
    for (file, count) in files.iter().zip(1..) {
        live = live.saturating_add(file.live);
        garbage = garbage.saturating_add(file.garbage);
        let gain = garbage.saturating_mul(GARBAGE_ONE_IN - 1).saturating_sub(live);
        if gain > best_gain {
            best_gain = gain;
            best = count;
        }
        if live <= budget {
            affordable = count;
        }
    }
    best.min(affordable)
}

/// Empties some of the oldest blob files, if RocksDB knows of enough garbage or the files are too many.
fn copy(database: &Database, room: impl Fn() -> Result<u64, StoreError>) -> Result<(), StoreError> {
    let sizes = StateSizes::read(database)?;
    let has_small_files = sizes.has_too_many_files();
    let garbage = database.int_property(Family::State, "rocksdb.live-blob-file-garbage-size")?;
    if !has_small_files && !sizes.is_worth_freeing(garbage) {
        return Ok(());
    }
    let mut files = blob_files(database)?;
    for file in files.iter_mut().filter(|_| has_small_files) {
        file.garbage = file.garbage.saturating_add(FILE_COST);
    }
    let room = room()?;
    let oldest = files.first().map_or(0, |file| file.live);
    check_room(sizes.tables.saturating_add(oldest), room)?;
    // Other families may be merged meanwhile. The oldest file is emptied in any case, because that is how space comes back.
    let spare = room.saturating_sub(super::space::room(database.merge_space()?, 0));
    let budget = spare.max(oldest).min(MAX_COPY.max(sizes.tables));
    let number = |count| f64::from(u32::try_from(count).unwrap_or(u32::MAX));
    // RocksDB multiplies this by the number of files, and rounds down.
    let cutoff = ((number(files_to_empty(&files, budget)) + 0.5) / number(files.len())).min(1.0);
    let state = database.family(Family::State)?;
    let set = |enabled, cutoff| {
        let options = [("enable_blob_garbage_collection", enabled), ("blob_garbage_collection_age_cutoff", cutoff)];
        database.db.set_options_cf(state, &options).map_err(StoreError::from)
    };
    // An option can take effect even if setting it fails.
    let cutoff = cutoff.to_string();
    let merged = set("true", &cutoff).and_then(|()| merge(database));
    merged.and(set("false", "0"))
}

/// Compacts all tables of the state.
fn merge(database: &Database) -> Result<(), StoreError> {
    let before = database.tables(Family::State)?.pop();
    // A universal compaction takes all tables whatever the range. One without keys spares it a flush.
    database.compact(Family::State, ABOVE_ALL_KEYS, ABOVE_ALL_KEYS)?;
    let after = database.tables(Family::State)?;
    if before.is_some_and(|before| after.iter().any(|table| table.name == before.name)) {
        return Err(database.compaction_error(Family::State));
    }
    Ok(())
}

fn check_room(needed: u64, room: u64) -> Result<(), StoreError> {
    super::space::check_room("freeing the space of overwritten and deleted values", needed, room)
}

fn record_bytes(key: &[u8], value: &[u8]) -> u64 {
    let bytes = u64::try_from(key.len().saturating_add(value.len())).unwrap_or(u64::MAX);
    bytes.saturating_add(BLOB_HEADER)
}

fn after(now: Instant, pause: Duration) -> Instant {
    now.checked_add(pause).unwrap_or(now)
}

#[cfg(test)]
mod tests;
