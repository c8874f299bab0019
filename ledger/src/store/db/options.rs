//! Keeps how RocksDB is tuned, each setting with its reason.
//!
//! Invariants: `atomic_flush` stays on, for derived families are written without the WAL and must be flushed together
//! with the height that they belong to; nothing here changes what is stored, only what storing it costs.

use std::path::Path;

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompactionStyle, DBCompressionType,
    DBRecoveryMode, LogLevel, Options, UniversalCompactOptions,
};

use super::open_files;
use crate::store::schema::Family;

const KIB: usize = 1024;
const MIB: usize = 1024 * 1024;
/// The largest memtable of one family. Its Bloom filter is allocated up front, in proportion to this size.
const MAX_MEMTABLE: usize = 1024 * MIB;
/// In percent of the oldest table; more would overflow in RocksDB, which multiplies by bytes.
const NEVER_TOO_LARGE: i32 = 1_000_000;

/// What an operator may set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreOptions {
    /// Memory for blocks of tables, bytes. The filters of the state take about 3 bytes for each key beside it.
    pub block_cache: usize,
    /// Memory for what is not yet in a table, bytes, over all families.
    pub write_buffers: usize,
    /// When the write-ahead log reaches this many bytes, all families are flushed: bounds the replay after a crash.
    pub max_wal: u64,
    /// Most files that are kept open. The store never uses more than a quarter of the process's limit.
    pub max_open_files: i32,
    /// So many tables of one kind may lie beside each other before they are merged. With more of them, what they hold
    /// is written again less often, and each scan looks through more; filters keep them out of the way of single reads.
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

/// Options of the whole database. Its text log goes to `log_dir` where that is given.
pub(crate) fn database(options: &StoreOptions, log_dir: Option<&Path>) -> Options {
    let mut database = Options::default();
    database.set_atomic_flush(true);
    // After a crash, the log ends at its last whole record: what is torn was never acknowledged. Should the disk lose
    // what it had acknowledged, nothing here notices: the node opens with a shorter log. A log file that was closed and
    // is missing, or shorter than MANIFEST says, is an error; of the one in use MANIFEST knows nothing.
    database.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    database.set_track_and_verify_wals_in_manifest(true);
    database.set_max_total_wal_size(options.max_wal);
    database.set_db_write_buffer_size(options.write_buffers);
    open_files::limit(&mut database, options.max_open_files);
    database.set_max_background_jobs(2);
    // Linux then reads ahead where the pages before are in memory: a table that is in demand all over comes back in few
    // large reads, and of one that is seldom read it still fetches single pages.
    database.set_advise_random_on_open(false);
    // Writes back table files evenly instead of in one burst that a synced write would wait for.
    database.set_bytes_per_sync(1024 * 1024);
    database.set_keep_log_file_num(4);
    database.set_max_log_file_size(8 * MIB);
    database.set_log_level(LogLevel::Warn);
    if let Some(dir) = log_dir {
        database.set_db_log_dir(dir);
    }
    database
}

/// Every family with its options.
pub(crate) fn families(options: &StoreOptions) -> Vec<ColumnFamilyDescriptor> {
    let cache = Cache::new_lru_cache(options.block_cache);
    let describe = |family: Family| ColumnFamilyDescriptor::new(family.name(), self::family(family, options, &cache));
    Family::ALL.into_iter().map(describe).collect()
}

fn family(family: Family, options: &StoreOptions, cache: &Cache) -> Options {
    let mut settings = Options::default();
    let mut table = table(family, cache);
    // An automatic compaction that meets a damaged table stops all writes. `compactor` checks the tables first.
    settings.set_disable_auto_compactions(is_log(family));
    // `db_write_buffer_size` decides when to flush; no single family does so much earlier.
    settings.set_write_buffer_size(options.write_buffers.min(MAX_MEMTABLE));
    // Each family allocates memory in blocks, and a block counts in full from its first record. With the default size,
    // the twelve first blocks alone would exceed a small budget, and every write would cause a flush.
    settings.set_arena_block_size((options.write_buffers / 128).clamp(4 * KIB, MIB));
    settings.set_level_compaction_dynamic_level_bytes(true);
    settings.set_max_bytes_for_level_base(u64::try_from(options.write_buffers).unwrap_or(u64::MAX));
    settings.set_target_file_size_base(32 * 1024 * 1024);
    settings.set_compression_type(DBCompressionType::Lz4);
    match family {
        Family::State => {
            ask_filters_first(&mut settings, &mut table);
            // Each value would be packed by itself: that gains little on small ones, and costs a quarter of a flush.
            // Large texts pay for it with their room here; the log has them packed.
            blobs(&mut settings, 128, DBCompressionType::None, cache);
            // Merges empty the oldest quarter of the files, while `reclaim` finds that worth it.
            settings.set_blob_gc_age_cutoff(0.25);
        }
        Family::Transactions | Family::Recent | Family::Places => ask_filters_first(&mut settings, &mut table),
        Family::Bodies => blobs(&mut settings, 4 * 1024, DBCompressionType::Lz4, cache),
        Family::Meta
        | Family::Headers
        | Family::Certificates
        | Family::Results
        | Family::History
        | Family::Journal
        | Family::Pieces => {}
    }
    // Ids are random bytes.
    if matches!(family, Family::Transactions | Family::Recent) {
        settings.set_compression_type(DBCompressionType::None);
    }
    settings.set_block_based_table_factory(&table);
    merges(&mut settings, family, options.merge_at);
    settings
}

/// Whether the family is keyed by consecutive numbers and compacted only by `compactor`.
pub(crate) const fn is_log(family: Family) -> bool {
    matches!(family, Family::Headers | Family::Bodies | Family::Journal)
}

/// How a table is laid out, and what of it stays in memory.
fn table(family: Family, cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_format_version(6);
    if !is_log(family) {
        // In pieces. Whole, the index or filter of a merged table is larger than a shard of the cache, never stays
        // there, and is read again for every look.
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    }
    if matches!(family, Family::State | Family::Places) {
        // Each key that is read asks the filter of every table, and finding a piece of it in the cache would take many
        // times as long as asking. So these stay whole, beside the cache: 10 bits for each record.
        table.set_cache_index_and_filter_blocks(false);
        // A whole block is unpacked for a single record.
        table.set_block_size(2 * KIB);
        // Small blocks make a large index: its keys share their beginnings, so that it stays in the cache.
        table.set_index_block_restart_interval(8);
        table.set_metadata_block_size(16 * KIB);
    } else {
        table.set_cache_index_and_filter_blocks(true);
        table.set_partition_filters(!is_log(family));
        table.set_block_size(8 * KIB);
    }
    // Every block, or every reader, asks the young tables of these.
    let is_hot = matches!(family, Family::State | Family::Recent | Family::Places);
    table.set_pin_l0_filter_and_index_blocks_in_cache(is_hot);
    table
}

/// When tables are merged, and which.
fn merges(settings: &mut Options, family: Family, merge_at: i32) {
    let merge_at = match family {
        // Nobody scans these.
        Family::Transactions | Family::Recent => merge_at.saturating_mul(2),
        // For each new key, the one below it is looked for in all tables.
        Family::Places => merge_at / 2,
        _ => merge_at,
    };
    settings.set_level_zero_file_num_compaction_trigger(merge_at);
    // Writes are held back only long after a merge was due: RocksDB's own numbers, or more where more may be there.
    settings.set_level_zero_slowdown_writes_trigger(merge_at.saturating_mul(2).max(20));
    settings.set_level_zero_stop_writes_trigger(merge_at.saturating_mul(3).max(36));
    // Merging many runs at once rewrites each record less often than levels do.
    if matches!(
        family,
        Family::State | Family::Transactions | Family::Recent | Family::History | Family::Places
    ) {
        settings.set_compaction_style(DBCompactionStyle::Universal);
    }
    // Merging all tables frees what was overwritten. Of these nothing is; what `recent` forgets goes with any merge.
    // So only tables of like size are merged, and none for its age.
    if matches!(family, Family::Transactions | Family::Recent | Family::History) {
        let mut merging = UniversalCompactOptions::default();
        merging.set_max_size_amplification_percent(NEVER_TOO_LARGE);
        settings.set_universal_compaction_options(&merging);
        settings.set_periodic_compaction_seconds(0);
        settings.set_ttl(0);
    }
}

/// For what is mostly asked for in vain: a new key, an id that was never seen. In memory as in tables.
fn ask_filters_first(settings: &mut Options, table: &mut BlockBasedOptions) {
    table.set_bloom_filter(10.0, false);
    settings.set_memtable_whole_key_filtering(true);
    // A transaction takes about 700 bytes of memory over all families: so about 11 bits for each key.
    settings.set_memtable_prefix_bloom_ratio(0.002);
}

/// Puts values of `from` bytes and more aside, once: compaction then moves only their addresses.
fn blobs(settings: &mut Options, from: u64, packed: DBCompressionType, cache: &Cache) {
    settings.set_enable_blob_files(true);
    settings.set_min_blob_size(from);
    settings.set_blob_compression_type(packed);
    settings.set_blob_file_size(64 * 1024 * 1024);
    settings.set_blob_cache(cache);
}
