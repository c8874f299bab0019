//! RocksDB tuning, with the reason for each setting.
//!
//! `atomic_flush` must stay on: derived column families bypass the WAL, and must be flushed together with the executed
//! height. The other settings affect cost, not the stored records.

use std::path::Path;

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompactionStyle, DBCompressionType,
    DBRecoveryMode, LogLevel, Options, UniversalCompactOptions,
};

use super::open_files;
use crate::storage::store::planned_cores;
use crate::storage::store::schema::Family;

const KIB: usize = 1024;
const MIB: usize = 1024 * 1024;
/// The largest memtable of one family. Its Bloom filter is allocated up front, in proportion to this size.
const MAX_MEMTABLE: usize = 1024 * MIB;
/// The largest layer of the overlay. The log shares RocksDB's write queue, so it may have to wait for one to be written.
const MAX_OVERLAY: usize = 2 * MIB;
/// The same for a verifier, which has no log to delay.
pub(super) const SCRATCH_OVERLAY: usize = 64 * MIB;
/// State values of at least this many bytes are in blob files.
pub(super) const MIN_STATE_BLOB: u64 = 128;
/// A size amplification limit, in percent, that is never reached. A larger one would overflow when RocksDB multiplies
/// it by a size in bytes.
pub(super) const UNLIMITED_SIZE_AMPLIFICATION: i32 = 1_000_000;
/// The age of a table at which the state is merged in full: RocksDB's default of 30 days.
const FULL_MERGE_PERIOD_SECONDS: u64 = 30 * 24 * 3600;
/// The families with universal compaction. It writes less than levelled compaction, but one merge can copy all tables of
/// a family. See [`merge_guard`](super::merge_guard).
pub(super) const UNIVERSAL: [Family; 4] = [Family::Recent, Family::State, Family::Transactions, Family::History];
/// Families whose keys only grow. RocksDB empties level 0 of the last two itself, but never merges their tables.
pub(super) const APPEND_ONLY: [Family; 5] =
    [Family::Headers, Family::Bodies, Family::Journal, Family::Certificates, Family::Results];
/// The size at which a merge in those families, except the bodies, starts another table. They are most of a store's files.
pub(super) const APPEND_ONLY_TABLE_BYTES: u64 = 128 * 1024 * 1024;

/// The store settings that an operator can tune.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreOptions {
    /// The size of the block cache, in bytes. The state's Bloom filters and indexes take about 3 more bytes per key,
    /// outside the cache.
    pub block_cache: usize,
    /// The total size of the memtables of all column families, in bytes.
    pub write_buffers: usize,
    /// The WAL size, in bytes, at which all column families are flushed. It bounds the replay after a crash.
    pub max_wal: u64,
    /// The maximum number of open files. The store never uses more than a quarter of the process's limit.
    pub max_open_files: i32,
    /// The number of level-0 tables of a column family that triggers a compaction. A higher value reduces write
    /// amplification but slows scans. Bloom filters keep point reads fast.
    pub merge_at: i32,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            block_cache: 256 * MIB,
            write_buffers: 192 * MIB,
            max_wal: 256 * 1024 * 1024,
            max_open_files: 2048,
            merge_at: 12,
        }
    }
}

impl StoreOptions {
    /// The free space that background work leaves alone until the store's owner sets a minimum: that for one flush.
    pub(super) fn default_floor(&self) -> u64 {
        u64::try_from(self.write_buffers).unwrap_or(u64::MAX)
    }
}

/// The size at which the overlay is drained, in bytes.
pub(super) fn overlay_capacity(options: &StoreOptions) -> usize {
    (options.write_buffers / 8).min(MAX_OVERLAY)
}

/// The database-wide options. RocksDB's info log goes to `log_dir`, if given.
pub(crate) fn database(options: &StoreOptions, log_dir: Option<&Path>) -> Options {
    let mut database = Options::default();
    database.set_atomic_flush(true);
    // After a crash, the WAL ends at its last complete record; a torn write was never acknowledged. If the disk loses
    // acknowledged writes from the active WAL file, the store opens with a shorter log and does not notice. A closed
    // WAL file that is missing, or shorter than the MANIFEST says, is an error.
    database.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    database.set_track_and_verify_wals_in_manifest(true);
    database.set_max_total_wal_size(options.max_wal);
    database.set_db_write_buffer_size(options.write_buffers);
    open_files::limit(&mut database, options.max_open_files);
    let (jobs, subcompactions) = background_threads(planned_cores());
    database.set_max_background_jobs(jobs);
    database.set_max_subcompactions(subcompactions);
    // Let Linux read ahead when the preceding pages are cached. A hot table is then loaded in a few large reads, while
    // a cold one is still read page by page.
    database.set_advise_random_on_open(false);
    // Sync table files incrementally, so that a WAL fsync never waits behind one large burst.
    database.set_bytes_per_sync(1024 * 1024);
    database.set_keep_log_file_num(4);
    database.set_max_log_file_size(8 * MIB);
    database.set_log_level(LogLevel::Warn);
    if let Some(dir) = log_dir {
        database.set_db_log_dir(dir);
    }
    database
}

/// How many flushes and compactions may run at once, and among how many threads one large compaction is split.
///
/// RocksDB gives a quarter of the jobs to flushes, and at least one. From three cores on there are two compactions, so
/// that new tables are still merged during a full merge. Otherwise they pile up, and RocksDB stops all writes.
fn background_threads(cores: usize) -> (i32, u32) {
    let jobs = if cores <= 2 { 2 } else { (cores / 2).clamp(3, 16) };
    let subcompactions = (cores / 4).clamp(1, 8);
    (i32::try_from(jobs).unwrap_or(2), u32::try_from(subcompactions).unwrap_or(1))
}

/// The descriptors of all column families, which share one block cache. Without `may_merge`, RocksDB starts no merge
/// of the [`UNIVERSAL`] families until it is told to.
pub(crate) fn families(options: &StoreOptions, may_merge: bool) -> Vec<ColumnFamilyDescriptor> {
    let cache = Cache::new_lru_cache(options.block_cache);
    let describe = |family: Family| {
        let mut settings = self::family(family, options, &cache);
        if !may_merge && UNIVERSAL.contains(&family) {
            settings.set_disable_auto_compactions(true);
        }
        ColumnFamilyDescriptor::new(family.name(), settings)
    };
    Family::ALL.into_iter().map(describe).collect()
}

fn family(family: Family, options: &StoreOptions, cache: &Cache) -> Options {
    // A drain inserts in key order. With this, each insert searches the memtable from the previous one, not from its top.
    let from_previous = "memtable_insert_with_hint_prefix_extractor=rocksdb.CappedPrefix.0";
    let mut settings = Options::default().get_options_from_string(from_previous).expect("RocksDB knows this option");
    let mut table = table(family, cache);
    // An automatic compaction that meets a corrupt table stops all writes. `compactor` and `migrate` check first.
    settings.set_disable_auto_compactions(is_log(family) || matches!(family, Family::Places | Family::Pieces));
    // Leave it to `db_write_buffer_size` to trigger flushes, so that no single family flushes much earlier.
    settings.set_write_buffer_size(options.write_buffers.min(MAX_MEMTABLE));
    // Each family allocates memory in blocks, and a block counts in full from its first record. With the default size,
    // the twelve first blocks alone would exceed a small budget, and every write would cause a flush.
    settings.set_arena_block_size((options.write_buffers / 128).clamp(4 * KIB, MIB));
    settings.set_level_compaction_dynamic_level_bytes(true);
    settings.set_max_bytes_for_level_base(u64::try_from(options.write_buffers).unwrap_or(u64::MAX));
    // Freeing pruned bodies rewrites a table, which must fit on a full disk.
    let has_large_tables = APPEND_ONLY.contains(&family) && family != Family::Bodies;
    let table_bytes = if has_large_tables { APPEND_ONLY_TABLE_BYTES } else { 32 * 1024 * 1024 };
    settings.set_target_file_size_base(table_bytes);
    settings.set_compression_type(DBCompressionType::Lz4);
    match family {
        Family::State => {
            enable_bloom_filters(&mut settings, &mut table);
            // Blobs are compressed one by one, which gains little on small values and takes a quarter of a flush's
            // time. Large compressible values take more space as a result, but are still compressed in the log.
            enable_blob_files(&mut settings, MIN_STATE_BLOB, DBCompressionType::None, cache);
        }
        Family::Transactions | Family::Recent => enable_bloom_filters(&mut settings, &mut table),
        Family::Bodies => enable_blob_files(&mut settings, 4 * 1024, DBCompressionType::Lz4, cache),
        Family::Meta
        | Family::Headers
        | Family::Certificates
        | Family::Results
        | Family::History
        | Family::Journal
        | Family::Places
        | Family::Pieces => {}
    }
    // Ids are random, so they do not compress.
    if matches!(family, Family::Transactions | Family::Recent) {
        settings.set_compression_type(DBCompressionType::None);
    }
    settings.set_block_based_table_factory(&table);
    configure_compaction(&mut settings, family, options.merge_at);
    settings
}

/// Whether the family is keyed by consecutive numbers and compacted only by `compactor`.
pub(crate) const fn is_log(family: Family) -> bool {
    matches!(family, Family::Headers | Family::Bodies | Family::Journal)
}

/// The table format and caching options of a column family.
fn table(family: Family, cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_format_version(6);
    if !is_log(family) {
        // Partition the index. An unpartitioned index or filter of a large table exceeds a cache shard, so it would
        // never stay cached and be read again for every lookup.
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    }
    if family == Family::State {
        // Every read probes the filter of every table, and a cache lookup would cost many times more than the probe. So
        // these filters stay unpartitioned and outside the cache, at 10 bits per record.
        table.set_cache_index_and_filter_blocks(false);
        // Use small blocks, because reading one record decompresses a whole block.
        table.set_block_size(2 * KIB);
        // Small blocks make the index large. Prefix compression lets it fit in the cache.
        table.set_index_block_restart_interval(8);
        table.set_metadata_block_size(16 * KIB);
    } else {
        table.set_cache_index_and_filter_blocks(true);
        table.set_partition_filters(!is_log(family));
        table.set_block_size(8 * KIB);
    }
    // Every executed block or client read probes the level-0 tables of these families.
    let is_hot = matches!(family, Family::State | Family::Recent);
    table.set_pin_l0_filter_and_index_blocks_in_cache(is_hot);
    table
}

/// When RocksDB merges the tables of a family. The numbers count *sorted runs*: the tables of level 0, and with universal
/// compaction each further level that has tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MergeTriggers {
    /// The runs at which a merge is due.
    pub(super) merge_at: i32,
    /// The runs at which RocksDB slows all writes down.
    pub(super) slow_at: i32,
    /// The runs at which it stops them.
    pub(super) stop_at: i32,
    /// With universal compaction, all runs are merged once the newer ones have this percentage of the oldest's size.
    pub(super) amplification_percent: i32,
    /// The same once a table has this age, in seconds. 0 means never.
    pub(super) period_seconds: u64,
}

impl MergeTriggers {
    pub(super) fn of(family: Family, merge_at: i32) -> Self {
        let merge_at = match family {
            // These are never scanned, so more tables cost little.
            Family::Transactions | Family::Recent => merge_at.saturating_mul(2),
            _ => merge_at,
        };
        // A full merge frees overwritten records. The other families overwrite none, and any merge drops expired
        // `recent` entries. So they merge only tables of similar size.
        let is_overwritten = family == Family::State;
        Self {
            merge_at,
            // Stall writes only long after a merge was due: at RocksDB's defaults, or later if the trigger is high.
            slow_at: merge_at.saturating_mul(2).max(20),
            stop_at: merge_at.saturating_mul(3).max(36),
            amplification_percent: if is_overwritten { 200 } else { UNLIMITED_SIZE_AMPLIFICATION },
            period_seconds: if is_overwritten { FULL_MERGE_PERIOD_SECONDS } else { 0 },
        }
    }
}

/// Sets the compaction style and triggers.
fn configure_compaction(settings: &mut Options, family: Family, merge_at: i32) {
    let triggers = MergeTriggers::of(family, merge_at);
    settings.set_level_zero_file_num_compaction_trigger(triggers.merge_at);
    settings.set_level_zero_slowdown_writes_trigger(triggers.slow_at);
    settings.set_level_zero_stop_writes_trigger(triggers.stop_at);
    if UNIVERSAL.contains(&family) {
        settings.set_compaction_style(DBCompactionStyle::Universal);
        let mut universal = UniversalCompactOptions::default();
        universal.set_max_size_amplification_percent(triggers.amplification_percent);
        settings.set_universal_compaction_options(&universal);
        settings.set_periodic_compaction_seconds(triggers.period_seconds);
        // RocksDB would take its default for this as another period.
        settings.set_ttl(0);
    }
}

/// Enables Bloom filters in memtables and tables, for families where most lookups miss (new keys, unseen ids).
fn enable_bloom_filters(settings: &mut Options, table: &mut BlockBasedOptions) {
    table.set_bloom_filter(10.0, false);
    settings.set_memtable_whole_key_filtering(true);
    // A transaction takes about 700 bytes of memtable over all families, so this gives about 11 bits per key.
    settings.set_memtable_prefix_bloom_ratio(0.002);
}

/// Stores values of at least `min_bytes` bytes in blob files, so that compaction moves only references to them.
fn enable_blob_files(settings: &mut Options, min_bytes: u64, compression: DBCompressionType, cache: &Cache) {
    settings.set_enable_blob_files(true);
    settings.set_min_blob_size(min_bytes);
    settings.set_blob_compression_type(compression);
    settings.set_blob_file_size(64 * 1024 * 1024);
    settings.set_blob_cache(cache);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compactions_get_more_threads_with_more_cores() {
        assert_eq!([1, 2, 4, 16, 1024].map(background_threads), [(2, 1), (2, 1), (3, 1), (8, 4), (16, 8)]);
    }
}
