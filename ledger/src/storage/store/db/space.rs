//! What freeing disk space needs from RocksDB and the file system.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rocksdb::{FlushOptions, Range, WriteBatch, WriteOptions};

use super::Database;
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::Family;

/// See [`Store::set_min_free`](crate::store::Store::set_min_free).
#[derive(Clone, Copy, Debug)]
pub(super) struct Floor {
    pub(super) bytes: u64,
    pub(super) is_reached: bool,
}

impl Database {
    /// The bytes available to this process on the database's file system.
    pub(crate) fn free_space(&self) -> Result<u64, StoreError> {
        free_space(self.dir())
    }

    /// The bytes that freeing replaced values, or merging small tables, may write. See [`room`].
    pub(super) fn room_for_copies(&self, floor: Floor) -> Result<u64, StoreError> {
        let mut files = fs::read_dir(self.dir()).into_iter().flatten().flatten();
        let is_backed_up = files.any(|file| {
            file.path().extension().is_some_and(|extension| extension == "blob")
                && file.metadata().is_ok_and(|file| file.nlink() > 1)
        });
        // A backup's hard links keep the old files, so copying only takes space for now. It must not stop the node.
        let kept = match floor {
            Floor { bytes, .. } if is_backed_up => bytes.saturating_mul(2),
            Floor { is_reached: true, .. } => 0,
            Floor { bytes, .. } => bytes,
        };
        Ok(room(self.free_space()?, kept))
    }

    /// Writes and syncs a batch so that its bodies get a table of their own. Other writers wait meanwhile.
    ///
    /// A table with both a deletion of old bodies and a new block would overlap every body that is kept, and freeing
    /// the old ones would rewrite them all.
    pub(crate) fn write_apart(&self, batch: WriteBatch) -> Result<(), StoreError> {
        if !self.writable {
            return Err(StoreError::ReadOnly);
        }
        let _alone = self.write_gate.write();
        self.flush_bodies()?;
        let mut options = WriteOptions::default();
        options.set_sync(true);
        self.db.write_opt(batch, &options)?;
        self.flush_bodies()
    }

    /// Bodies are in the WAL and may be ahead of the derived families, so they can be flushed alone.
    fn flush_bodies(&self) -> Result<(), StoreError> {
        let bodies = self.family(Family::Bodies)?;
        Ok(self.db.flush_cf_opt(bodies, &FlushOptions::default())?)
    }

    /// The sequence number of the last write.
    pub(super) fn last_sequence(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// Whether a snapshot is held that does not see all writes up to `sequence`.
    pub(super) fn has_snapshot_before(&self, sequence: u64) -> Result<bool, StoreError> {
        // RocksDB reports 0 if there is no snapshot.
        let oldest = self.db_int_property("rocksdb.oldest-snapshot-sequence")?;
        Ok((1..sequence).contains(&oldest))
    }

    /// Estimates the bytes that the keys in `from..to` take in tables.
    pub(super) fn table_bytes(&self, family: Family, from: &[u8], to: &[u8]) -> Result<u64, StoreError> {
        let ranges = [Range::new(from, to.max(from))];
        let sizes = self.db.get_approximate_sizes_cf(self.family(family)?, &ranges);
        Ok(sizes.into_iter().sum())
    }

    /// The error for a compaction that has had no effect. RocksDB's C API does not return the cause.
    pub(super) fn compaction_error(&self, family: Family) -> StoreError {
        let name = family.name();
        let log = self.dir().join("LOG");
        StoreError::System {
            what: "compacting the store",
            error: format!("RocksDB did not compact {name}; check the disk, and see {}", log.display()),
        }
    }
}

/// The bytes available to this process on the file system of `dir`.
pub(super) fn free_space(dir: &Path) -> Result<u64, StoreError> {
    let stats = rustix::fs::statvfs(dir)
        .map_err(|error| StoreError::System { what: "querying free disk space", error: error.to_string() })?;
    Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
}

/// The free space whose [`room`] is `bytes`.
pub(super) const fn with_margin(bytes: u64) -> u64 {
    bytes.saturating_add(bytes.div_ceil(3))
}

/// The bytes that a compaction may write if `kept` bytes must stay free, with a margin for other writes.
pub(super) const fn room(free: u64, kept: u64) -> u64 {
    let usable = free.saturating_sub(kept);
    usable.saturating_sub(usable / 4)
}

pub(super) fn check_room(what: &'static str, needed: u64, room: u64) -> Result<(), StoreError> {
    if needed <= room {
        return Ok(());
    }
    let needed = needed.div_ceil(1024 * 1024);
    let room = room / (1024 * 1024);
    let error = format!(
        "this needs {needed} MiB of disk for a moment, but only {room} MiB can be spared; free some space, or move backups to another disk"
    );
    Err(StoreError::System { what, error })
}
