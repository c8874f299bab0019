//! How much of the process's limit on open files (`RLIMIT_NOFILE`) a database may use.
//!
//! RocksDB alone would keep tables open up to the whole limit, and leave nothing for sockets, its own write-ahead log,
//! or a second database in the same process.

use rocksdb::Options;
use rustix::process::{Resource, getrlimit};

/// The most tables that one database may have open: a quarter of the soft limit.
pub(crate) fn budget() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(limit / 4).unwrap_or(usize::MAX)
}

/// Sizes the cache of open table and blob files to `requested`, or to the [`budget`] if that is smaller.
pub(crate) fn limit(options: &mut Options, requested: i32) {
    let budget = i32::try_from(budget()).unwrap_or(i32::MAX);
    // RocksDB reads -1 as "no limit".
    let files = if requested < 0 { budget } else { requested.min(budget) };
    options.set_max_open_files(files);
    // With a limit, RocksDB loads at most 16 tables when it opens a database. By default it would start 15 threads in
    // each column family for that, even in an empty one.
    options.set_max_file_opening_threads(1);
    // Each shard rounds its capacity up, so the default of 64 shards would overshoot a small limit.
    if files < 1024 {
        options.set_table_cache_num_shard_bits(2);
    }
}
