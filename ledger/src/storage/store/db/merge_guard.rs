//! Keeps RocksDB's merges from taking the disk space that the log needs.
//!
//! A merge of a [`UNIVERSAL`] family can copy all its tables, and RocksDB looks at the free space only after a write has
//! failed. So a thread compares the sizes of these families with the free space above the floor. In a family that does
//! not fit, RocksDB may merge only the newest tables. Writes go on, and the task [`TASK`] fails until there is space.
//!
//! The compactor's thread cannot do this, because one of its own compactions can hold it up for hours.

use std::fs;
use std::path::Path;

use super::options::{MergeTriggers, StoreOptions, UNIVERSAL, UNLIMITED_SIZE_AMPLIFICATION};
use super::{Database, space};
use crate::storage::store::Store;
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::Family;

pub(super) const TASK: &str = "merge";
/// More sorted runs than any family has.
const NEVER: i32 = 1_000_000;
/// A limited merge takes an older run only if that has at most this many times the bytes of the newer ones together.
/// This bounds how often a record is copied.
const MAX_GROWTH: u64 = 2;

/// What RocksDB may merge in one family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Allowed {
    /// Anything. The `backlog` of runs that piled up for lack of space does not count towards a write stall.
    All {
        backlog: i32,
    },
    /// The newest `width` runs, once there are `trigger` in all.
    Newest {
        width: i32,
        trigger: i32,
    },
    Nothing,
}

/// The state of the thread.
pub(super) struct MergeGuard {
    merge_at: i32,
    /// What is in force for each of [`UNIVERSAL`], or `None` if that is not known.
    allowed: [Option<Allowed>; 4],
    /// The bytes that each family's merges may write. RocksDB cannot cancel one merge and does not say whose is running,
    /// so these shrink only while none is.
    reserved: [u64; 4],
    is_first_step: bool,
}

impl MergeGuard {
    pub(super) fn new(database: &Database, options: &StoreOptions) -> Self {
        let allowed = if database.opened_with_merges { Allowed::All { backlog: 0 } } else { Allowed::Nothing };
        Self { merge_at: options.merge_at, allowed: [Some(allowed); 4], reserved: [0; 4], is_first_step: true }
    }

    /// Limits the merges to what fits in `free` bytes above `floor`. Fails if that holds any back.
    pub(super) fn step(&mut self, database: &Database, free: u64, floor: u64) -> Result<(), StoreError> {
        let is_merging = database.db_int_property("rocksdb.num-running-compactions")? > 0;
        self.step_while(is_merging, database, free, floor)
    }

    fn step_while(&mut self, is_merging: bool, database: &Database, free: u64, floor: u64) -> Result<(), StoreError> {
        let is_first_step = std::mem::take(&mut self.is_first_step);
        let needed = floor.saturating_add(database.merge_space()?);
        // What a running merge has written is part of its reservation, and must not count twice.
        let unfinished = if is_merging && free < needed { unfinished_tables(database)? } else { 0 };
        let whole_room = space::room(free.saturating_add(unfinished), floor);
        if !is_merging || free >= needed {
            self.reserved = [0; 4];
        }
        let mut all_reserved: u64 = self.reserved.iter().sum();
        let mut is_limited = false;
        let mut result = Ok(());
        // The families can be merged at the same time, so they share the room.
        for ((family, in_force), reserved) in UNIVERSAL.into_iter().zip(&mut self.allowed).zip(&mut self.reserved) {
            let of_others = all_reserved.saturating_sub(*reserved);
            let room = whole_room.saturating_sub(of_others);
            let triggers = MergeTriggers::of(family, self.merge_at);
            let bytes = table_bytes(database, family)?;
            let (allowed, granted) = match *in_force {
                _ if bytes > room => choose_newest(&sorted_runs(database, family)?, room, triggers.merge_at),
                Some(Allowed::All { backlog: 0 }) if !is_first_step => (Allowed::All { backlog: 0 }, bytes),
                before => {
                    let runs = count(sorted_runs(database, family)?.len());
                    let mut backlog = runs.saturating_sub(triggers.merge_at).max(0);
                    // Runs that arrive from now on do count, so the backlog only shrinks.
                    if let Some(Allowed::All { backlog: before }) = before.filter(|_| !is_first_step) {
                        backlog = backlog.min(before);
                    }
                    (Allowed::All { backlog }, bytes)
                }
            };
            *reserved = granted.max(*reserved);
            all_reserved = of_others.saturating_add(*reserved);
            // With fewer runs, RocksDB would hardly merge anyway.
            is_limited |= bytes > granted && count(sorted_runs(database, family)?.len()) > 1;
            if *in_force != Some(allowed) {
                let applied = apply(database, family, allowed, triggers);
                // An option can take effect even if setting it fails.
                *in_force = applied.is_ok().then_some(allowed);
                result = result.and(applied);
            }
        }
        if !is_limited {
            return result;
        }
        let needed = needed.div_ceil(1 << 20);
        let error = format!(
            "a merge needs {needed} MiB of free disk space with the reserve, and {} MiB are free. Large merges wait, so \
             reads get slower; enlarge the disk, or move backups to another one",
            free >> 20
        );
        Err(StoreError::System { what: "merging the store's tables", error })
    }
}

impl Store {
    /// The free disk space, in bytes, that RocksDB's merges need above the [minimum](Self::set_min_free). With less, the
    /// store still takes writes, but large merges wait and reads get slower.
    ///
    /// # Errors
    /// If a RocksDB property cannot be read.
    pub fn merge_space(&self) -> Result<u64, StoreError> {
        self.0.database.merge_space()
    }
}

impl Database {
    pub(super) fn merge_space(&self) -> Result<u64, StoreError> {
        let add = |sum: u64, family| Ok(sum.saturating_add(table_bytes(self, family)?));
        UNIVERSAL.into_iter().try_fold(0, add).map(space::with_margin)
    }
}

/// Whether a copy of all tables in `dir` fits above `floor`, so that any merge does. It is true for a new directory.
pub(super) fn all_tables_fit(dir: &Path, floor: u64) -> bool {
    tables_on_disk(dir) <= space::free_space(dir).map_or(0, |free| space::room(free, floor))
}

fn tables_on_disk(dir: &Path) -> u64 {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    let tables = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "sst"));
    tables.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

/// The bytes of the tables that are not part of the database yet.
fn unfinished_tables(database: &Database) -> Result<u64, StoreError> {
    let subtract =
        |rest: u64, family| Ok(rest.saturating_sub(database.int_property(family, "rocksdb.total-sst-files-size")?));
    Family::ALL.into_iter().try_fold(tables_on_disk(database.dir()), subtract)
}

fn table_bytes(database: &Database, family: Family) -> Result<u64, StoreError> {
    database.int_property(family, "rocksdb.live-sst-files-size")
}

/// The sizes of a family's sorted runs in bytes, newest first. RocksDB lists the tables in that order.
fn sorted_runs(database: &Database, family: Family) -> Result<Vec<u64>, StoreError> {
    let tables = database.tables(family)?;
    let runs = tables.chunk_by(|newer, older| newer.level > 0 && newer.level == older.level);
    Ok(runs.map(|run| run.iter().map(|table| u64::try_from(table.size).unwrap_or(u64::MAX)).sum()).collect())
}

/// The merge of at least `merge_at` of the newest `runs` that fits in `room`, and the bytes that it needs.
fn choose_newest(runs: &[u64], room: u64, merge_at: i32) -> (Allowed, u64) {
    let mut bytes = 0_u64;
    let mut taken = 0_i32;
    for &run in runs {
        let is_worthwhile = taken < merge_at || run <= bytes.saturating_mul(MAX_GROWTH);
        if !is_worthwhile || bytes.saturating_add(run) > room {
            break;
        }
        bytes = bytes.saturating_add(run);
        taken = taken.saturating_add(1);
    }
    if taken < merge_at.max(2) {
        return (Allowed::Nothing, 0);
    }
    (Allowed::Newest { width: taken, trigger: count(runs.len()) }, bytes)
}

fn count(runs: usize) -> i32 {
    i32::try_from(runs).unwrap_or(NEVER).min(NEVER)
}

fn apply(database: &Database, family: Family, allowed: Allowed, usual: MergeTriggers) -> Result<(), StoreError> {
    let limited = MergeTriggers {
        merge_at: NEVER,
        slow_at: NEVER,
        stop_at: NEVER,
        amplification_percent: UNLIMITED_SIZE_AMPLIFICATION,
        period_seconds: 0,
    };
    let (triggers, choice) = match allowed {
        Allowed::All { backlog } => {
            let slow_at = usual.slow_at.saturating_add(backlog);
            let stop_at = usual.stop_at.saturating_add(backlog);
            // These are RocksDB's defaults.
            let choice = format!("size_ratio=1;min_merge_width=2;max_merge_width={}", u32::MAX);
            (MergeTriggers { slow_at, stop_at, ..usual }, choice)
        }
        // RocksDB looks for `width` runs of similar size from the newest on, and with this ratio any are similar. Runs
        // that are being merged do not count towards the trigger, so it starts no second merge of older ones.
        Allowed::Newest { width, trigger } => {
            let choice = format!("size_ratio={};min_merge_width={width};max_merge_width={width}", i32::MAX);
            (MergeTriggers { merge_at: trigger, ..limited }, choice)
        }
        Allowed::Nothing => (limited, "size_ratio=1".to_owned()),
    };
    let universal = format!("{{{choice};max_size_amplification_percent={}}}", triggers.amplification_percent);
    let options = [
        ("disable_auto_compactions", (allowed == Allowed::Nothing).to_string()),
        ("level0_file_num_compaction_trigger", triggers.merge_at.to_string()),
        ("level0_slowdown_writes_trigger", triggers.slow_at.to_string()),
        ("level0_stop_writes_trigger", triggers.stop_at.to_string()),
        ("periodic_compaction_seconds", triggers.period_seconds.to_string()),
        ("compaction_options_universal", universal),
    ];
    let options = options.each_ref().map(|(name, value)| (*name, value.as_str()));
    Ok(database.db.set_options_cf(database.family(family)?, &options)?)
}

#[cfg(test)]
mod tests;
