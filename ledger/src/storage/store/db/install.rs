//! Crash-safe replacement of the store in a data directory.
//!
//! The directory may be a mount point or a symbolic link, so it is never renamed, and files that are not the store's
//! stay in it. RocksDB's file `CURRENT` tells whether it holds a whole store. Each step is synced before the next:
//!
//! 1. Rename the new store to [`INCOMING_DIR`], inside the data directory.
//! 2. Remove the old store's `CURRENT`. This commits the replacement.
//! 3. Remove the old store's other files, and hard-link those of the new one.
//! 4. Write the new store's `CURRENT`.
//! 5. Remove [`INCOMING_DIR`].
//!
//! Between steps 2 and 4, a reader opens the whole store in [`INCOMING_DIR`], and a writer first repeats steps 3 to 5.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::INCOMING_DIR;
use crate::storage::atomic_file::{self, WriteOptions, sync_dir};
use crate::storage::store::Store;

const CURRENT_FILE: &str = "CURRENT";

/// Replaces the store in `data` with the one in `staging`, which must be on the same file system.
pub(crate) fn replace(staging: &Path, data: &Path) -> io::Result<()> {
    finish(data)?;
    sync_dir(staging)?;
    fs::rename(staging, data.join(INCOMING_DIR))?;
    staging.parent().into_iter().chain([data]).try_for_each(sync_dir)?;
    fs::remove_file(data.join(CURRENT_FILE))?;
    sync_dir(data)?;
    finish(data)
}

/// Completes an interrupted replacement, or discards it if the old store is still whole.
pub(crate) fn finish(data: &Path) -> io::Result<()> {
    let incoming = data.join(INCOMING_DIR);
    if !incoming.try_exists()? {
        return Ok(());
    }
    if !data.join(CURRENT_FILE).try_exists()? {
        link_store(&incoming, data)?;
    }
    fs::remove_dir_all(&incoming)?;
    sync_dir(data)
}

/// Steps 3 and 4.
fn link_store(incoming: &Path, data: &Path) -> io::Result<()> {
    let current = fs::read(incoming.join(CURRENT_FILE))?;
    for name in store_files(data)? {
        fs::remove_file(data.join(name))?;
    }
    for name in store_files(incoming)? {
        let from = incoming.join(&name);
        let to = data.join(&name);
        // Some file systems have no hard links.
        if fs::hard_link(&from, &to).is_err() {
            let mut copy = File::create_new(&to)?;
            io::copy(&mut File::open(&from)?, &mut copy)?;
            copy.sync_all()?;
        }
    }
    sync_dir(data)?;
    atomic_file::write(&data.join(CURRENT_FILE), &current, WriteOptions::default())
}

/// The names of the store's files in `dir`, except `CURRENT`.
fn store_files(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        names.extend(entry?.file_name().into_string().ok().filter(|name| is_store_file(name)));
    }
    Ok(names)
}

/// Whether RocksDB or the key index would give a file this name.
fn is_store_file(name: &str) -> bool {
    // The name with its first number taken out.
    let (prefix, rest) = name.split_at(name.find(|c: char| c.is_ascii_digit()).unwrap_or(name.len()));
    let suffix = rest.trim_start_matches(|c: char| c.is_ascii_digit());
    Store::is_index_file(name)
        || matches!(name, "IDENTITY" | "LOCK" | "LOG")
        || matches!(
            (prefix, suffix),
            ("", ".sst" | ".blob" | ".log" | ".dbtmp") | ("MANIFEST-" | "LOG.old.", "") | ("OPTIONS-", "" | ".dbtmp")
        )
}
