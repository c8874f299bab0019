//! Atomic creation of a backup directory: check free space, checkpoint the store, write the manifest, then rename.
//!
//! A directory with its final name is always a complete backup. An unfinished backup of this node is removed by its
//! next backup. Nothing else in the directory is touched; in particular, old backups are never deleted.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use quipu_crypto::id::TimeMs;
use quipu_genesis::text::write_time;
use quipu_ledger::atomic_file::sync_dir_if_possible;
use quipu_ledger::backup::{self, BackupError, BackupManifest, BackupProgress, STORE_DIR};
use quipu_ledger::store::{Store, StoreError};

use super::tail::extend_to_certificate;
use crate::archive::known_place;
use crate::config::NodeSettings;
use crate::storage::disk_monitor;
use crate::storage::disk_monitor::DiskSpace;

/// Bytes by which the write buffers may grow between the check for free space and the backup.
const GROWTH_MARGIN: u64 = 128 * 1024 * 1024;

/// The directory that receives a node's backups.
pub(super) struct BackupDir {
    pub(super) dir: PathBuf,
    pub(super) node_dir: PathBuf,
    /// The settings with which the node started. A backup gets them if `node.toml` has become invalid since.
    pub(super) initial_settings: Option<NodeSettings>,
    /// Minimum free disk space that must remain, in bytes.
    pub(super) min_free: u64,
    /// Configured size of the store's write buffers, in bytes. A backup flushes them, which takes disk space.
    pub(super) write_buffer_bytes: u64,
}

/// Why a backup could not be created.
#[derive(Debug, thiserror::Error)]
pub(super) enum CreateBackupError {
    /// The destination does not have enough free space.
    #[error(
        "{} has {} MiB free, but the backup needs {} MiB, and {} MiB must stay free (disk.min_free_mib): remove old \
         backups, or set backup.dir in node.toml to another disk",
        dir.display(), room.free >> 20, room.needed.div_ceil(1 << 20), floor >> 20
    )]
    NoSpace { dir: PathBuf, room: DiskSpace, floor: u64 },
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("the store could not be copied: {0}; `quipu doctor` checks the disk and the owners of the node's files")]
    Store(#[from] StoreError),
    #[error(transparent)]
    Backup(#[from] BackupError),
}

impl BackupDir {
    /// Creates a backup of the open `store`, named after `now` and `node`. Returns its directory and manifest.
    pub(super) fn create_backup(
        &self,
        store: &Store,
        node: &str,
        now: TimeMs,
        progress: BackupProgress<'_>,
    ) -> Result<(PathBuf, BackupManifest), CreateBackupError> {
        let dir = fs::create_dir_all(&self.dir).and_then(|()| self.dir.canonicalize());
        let dir = dir.map_err(io_error(&self.dir))?;
        // Nodes may share the directory, so the temporary name identifies the node that must clean it up.
        let temp_dir = dir.join(format!(".unfinished-{}", store.incarnation()));
        remove(&temp_dir)?;
        // The configured size of the write buffers can be far more than they ever hold.
        let buffered = store.stats()?.buffers.saturating_add(GROWTH_MARGIN);
        let space =
            disk_monitor::space_for_copy(store, &dir, self.write_buffer_bytes.min(buffered)).map_err(io_error(&dir))?;
        if space.free < space.needed.saturating_add(self.min_free) {
            let floor = self.min_free;
            return Err(CreateBackupError::NoSpace { dir, room: space, floor });
        }
        let settings = NodeSettings::read(&self.node_dir).ok().or_else(|| self.initial_settings.clone());
        let result = write_backup(&temp_dir, &self.node_dir, store, node, settings, progress).and_then(|manifest| {
            let name = format!("{}-{node}", write_time(now).replace(':', "-"));
            let final_dir = dir.join(name);
            let publish = || {
                fs::rename(&temp_dir, &final_dir)?;
                sync_dir_if_possible(&dir)
            };
            publish().map_err(io_error(&final_dir))?;
            Ok((final_dir, manifest))
        });
        result.inspect_err(|_| {
            // Free the space. If this fails too, the next backup removes the directory.
            let _ignored = remove(&temp_dir);
        })
    }
}

fn write_backup(
    temp_dir: &Path,
    node_dir: &Path,
    store: &Store,
    node: &str,
    settings: Option<NodeSettings>,
    progress: BackupProgress<'_>,
) -> Result<BackupManifest, CreateBackupError> {
    fs::create_dir(temp_dir).map_err(io_error(temp_dir))?;
    let data = temp_dir.join(STORE_DIR);
    let refuses_fsync = || File::open(&data).is_ok_and(|dir| dir.sync_all().is_err());
    match store.checkpoint(&data) {
        // RocksDB renames the complete copy to `data`, and then fsyncs that directory. `seal` repeats the fsync, and
        // tells an I/O error from a file system that does not support it.
        Err(_) if refuses_fsync() => {}
        Err(error) => return Err(error.into()),
        Ok(()) => extend_to_certificate(store, &data),
    }
    known_place::copy_record(node_dir, temp_dir).map_err(io_error(&data))?;
    if let Some(settings) = settings {
        settings.write_to_backup(temp_dir)?;
    }
    Ok(backup::seal(temp_dir, node, progress)?)
}

/// Removes a directory tree if it exists.
fn remove(dir: &Path) -> Result<(), CreateBackupError> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(io_error(dir)),
    }
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> CreateBackupError + use<> {
    let path = path.to_owned();
    move |source| CreateBackupError::Io { path, source }
}

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects)] // an overflow is a failed test
mod tests {
    use quipu_crypto::id::Incarnation;
    use quipu_crypto::key::SecretKey;
    use quipu_genesis::{NodeFile, ceremony, development};

    use super::*;

    const INCARNATION: Incarnation = Incarnation([7; 16]);

    fn store(dir: &Path) -> Store {
        let key = |number| SecretKey::from_seed([number; 32]);
        let node = NodeFile {
            name: "node1".to_owned(),
            key: key(1).public(),
            incarnation: INCARNATION,
            address: "127.0.0.1:7001".to_owned(),
        };
        let now = TimeMs(1_800_000_000_000);
        let document = development::genesis("test", now, &[node], &key(2), key(3).public()).unwrap();
        let genesis = ceremony::require_complete(&document).unwrap();
        Store::create(dir, genesis.network_id(), &genesis.block(), INCARNATION).unwrap()
    }

    #[test]
    fn without_room_there_is_none_and_what_was_left_half_made_is_gone_all_the_same() {
        let home = tempfile::tempdir().unwrap();
        let store = store(&home.path().join("data"));
        let mut folder = BackupDir {
            dir: home.path().join("a/b"),
            node_dir: home.path().to_owned(),
            initial_settings: None,
            min_free: u64::MAX,
            write_buffer_bytes: 1,
        };
        let left = folder.dir.join(format!(".unfinished-{INCARNATION}"));
        fs::create_dir_all(left.join(STORE_DIR)).unwrap();
        let make = |folder: &BackupDir, time| folder.create_backup(&store, "node1", TimeMs(time), &mut |_, _| ());
        let refused = make(&folder, 0).unwrap_err();
        assert!(matches!(refused, CreateBackupError::NoSpace { .. }), "{refused}");
        assert!(refused.to_string().contains("remove old backups"), "{refused}");
        assert_eq!(fs::read_dir(&folder.dir).unwrap().count(), 0);

        folder.min_free = 0;
        let (named, manifest) = make(&folder, 0).unwrap();
        assert!(named.ends_with("1970-01-01T00-00-00Z-node1"), "{}", named.display());
        assert_eq!(BackupManifest::read(&named).unwrap(), manifest);
        // The name is taken: the old backup is unchanged, and the failed one leaves no files.
        assert!(make(&folder, 0).is_err());
        assert_eq!(BackupManifest::read(&named).unwrap(), manifest);
        assert_eq!(fs::read_dir(&folder.dir).unwrap().count(), 1);
    }

    #[test]
    fn on_another_file_system_there_must_be_room_for_every_file() {
        let home = tempfile::tempdir().unwrap();
        let store = store(&home.path().join("data"));
        let here = disk_monitor::space_for_copy(&store, home.path(), 5).unwrap();
        assert_eq!(here.needed, 5);
        let elsewhere = disk_monitor::space_for_copy(&store, Path::new("/proc"), 5).unwrap();
        let files = fs::read_dir(store.dir()).unwrap();
        let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
        assert_eq!(elsewhere.needed, bytes + 5);
    }
}
