//! The disk checks of `doctor`: the store, free space, the file system type, and fsync latency, which every transaction
//! waits for.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use quipu_crypto::key::PublicKey;
use quipu_ledger::membership::Membership;
use quipu_ledger::store::{OpenError, Store};
use quipu_node::config::{DATA_DIR, KEY_FILE, NEXT_KEY_FILE};
use quipu_node::start::{PreparedNode, index_space};
use rustix::fs::{statfs, statvfs};

use super::{Diagnosis, operations};
use crate::error::{ENVIRONMENT_HINT, UPGRADE_HINT};

/// Number of synced writes to measure.
const WRITES: usize = 21;
/// Size of each measured write.
const WRITE_BYTES: usize = 4096;
/// A median fsync latency above this gives a warning.
const SLOW_FSYNC: Duration = Duration::from_millis(10);
/// Free space below this multiple of the configured minimum gives a warning.
const LOW_SPACE_FACTOR: u64 = 8;
/// So does less than this multiple of what merges need, above that minimum. The alert has the same factor.
const MERGE_SPACE_FACTOR: u64 = 2;

pub(super) fn run_checks(prepared: &PreparedNode, key: PublicKey, running: bool) -> Vec<Diagnosis> {
    let data = prepared.dir.join(DATA_DIR);
    let mut diagnoses = vec![check_store(prepared, key, &data, running)];
    match statvfs(&data) {
        // A file system that creates inodes on demand reports none at all.
        Ok(stats) if stats.f_files > 0 && stats.f_favail == 0 => diagnoses.push(Diagnosis::failed(
            "room",
            "the file system has no inodes left".to_owned(),
            "delete files that are not the node's from that file system",
        )),
        Ok(stats) => {
            let free = stats.f_bavail.saturating_mul(stats.f_frsize);
            let merge_mib =
                merge_space(prepared, &data, running).unwrap_or_else(|| max_merge_space(&data)).div_ceil(1 << 20);
            diagnoses.push(check_free_space(free >> 20, prepared.config.min_free() >> 20, merge_mib));
        }
        Err(error) => diagnoses.push(Diagnosis::failed("room", error.to_string(), "check the disk")),
    }
    diagnoses.extend(statfs(&data).ok().map(|stats| check_file_system(stats.f_type)));
    diagnoses.push(match measure_fsync_latency(&data) {
        Ok(median) => check_fsync_latency(median),
        Err(error) => {
            let text = format!("cannot write a file in {}: {error}", data.display());
            Diagnosis::failed("synced write", text, write_advice(&error))
        }
    });
    diagnoses
}

fn write_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "free space or inodes there, or raise the quota",
        io::ErrorKind::ReadOnlyFilesystem => "mount the file system for writing",
        io::ErrorKind::PermissionDenied => "make the user that runs the node the owner of its directory",
        _ => "check that the directory exists, and check the disk",
    }
}

/// The membership at the end of a stopped node's chain.
pub(super) fn stored_membership(prepared: &PreparedNode) -> Option<Membership> {
    let scratch = tempfile::tempdir().ok()?;
    last_membership(&Store::open_read_only(&prepared.dir.join(DATA_DIR), scratch.path()).ok()?)
}

fn last_membership(store: &Store) -> Option<Membership> {
    store.block(store.header(store.tip().height).ok()??.membership).ok()??.membership().cloned()
}

/// The key that the network's only node needs, unless it has that. Any other node's key is checked by its peers.
fn other_key_of_only_node(prepared: &PreparedNode, store: &Store, key: PublicKey) -> Option<PublicKey> {
    let membership = last_membership(store).filter(|it| it.outgoing.is_empty())?;
    let [node] = membership.nodes.as_slice() else { return None };
    let has_next_key = prepared.dir.join(NEXT_KEY_FILE).exists();
    (node.incarnation == prepared.incarnation && node.key != key && !has_next_key).then_some(node.key)
}

/// Checks that the store can be opened, and that its key index fits. Skipped for a running node, which has it open.
fn check_store(prepared: &PreparedNode, key: PublicKey, data: &Path, running: bool) -> Diagnosis {
    const CHECK: &str = "store";
    if running {
        return Diagnosis::passed(CHECK, "in use by the running node");
    }
    let scratch = tempfile::tempdir();
    let opened = scratch.as_ref().map(|scratch| Store::open_read_only(data, scratch.path()));
    match opened {
        Ok(Ok(store)) if let Some(listed) = other_key_of_only_node(prepared, &store, key) => Diagnosis::failed(
            CHECK,
            format!("lists this node with the key {listed}, but {KEY_FILE} has {key}"),
            "put back the node.key that you saved after the last rotation",
        ),
        Ok(Ok(store)) => {
            let detail = format!("ends with block {}; the node is stopped", store.tip().height);
            match index_space::check(prepared, &store).map(|bytes| bytes.div_ceil(1 << 20)) {
                Ok(0) => Diagnosis::passed(CHECK, detail),
                Ok(mib) => {
                    Diagnosis::passed(CHECK, format!("{detail}, and needs about {mib} MiB to build its key index"))
                }
                Err(error) => Diagnosis::failed(CHECK, error.to_string(), "make room before you start the node"),
            }
        }
        Ok(Err(OpenError::NoStore { .. })) => {
            Diagnosis::passed(CHECK, "does not exist yet; the node creates it on its first start")
        }
        Ok(Err(error)) if error.is_upgrade_needed() => Diagnosis::failed(CHECK, error.to_string(), UPGRADE_HINT),
        Ok(Err(error)) if error.is_environmental() => Diagnosis::failed(CHECK, error.to_string(), ENVIRONMENT_HINT),
        Ok(Err(error)) => Diagnosis::failed(
            CHECK,
            error.to_string(),
            "run `quipu verify` on the directory for details of the corruption",
        ),
        Err(error) => Diagnosis::warning(
            CHECK,
            format!("not opened: {error}"),
            "check the directory for temporary files (TMPDIR)",
        ),
    }
}

/// The free space that the store's merges need, in bytes.
fn merge_space(prepared: &PreparedNode, data: &Path, running: bool) -> Option<u64> {
    if running {
        return operations::metric(prepared, "quipu_disk_merge_bytes");
    }
    let scratch = tempfile::tempdir().ok()?;
    Store::open_read_only(data, scratch.path()).ok()?.merge_space().ok()
}

/// An upper bound for a store that cannot be asked: 4/3 of all its tables.
fn max_merge_space(data: &Path) -> u64 {
    let files = fs::read_dir(data).into_iter().flatten().flatten();
    let tables = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "sst"));
    let bytes: u64 = tables.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
    bytes.saturating_add(bytes / 3)
}

fn check_free_space(free_mib: u64, min_free_mib: u64, merge_mib: u64) -> Diagnosis {
    const CHECK: &str = "room";
    let detail = format!("{free_mib} MiB are free; below {min_free_mib} MiB the node stops accepting blocks");
    if free_mib < min_free_mib {
        Diagnosis::failed(
            CHECK,
            detail,
            "free up space: move backups elsewhere, or enable pruning under [history] in node.toml",
        )
    } else if free_mib < min_free_mib.saturating_add(merge_mib.saturating_mul(MERGE_SPACE_FACTOR)) {
        let needed = min_free_mib.saturating_add(merge_mib);
        let detail = format!("{detail}, and below {needed} MiB large merges of its tables wait, so reads get slower");
        Diagnosis::warning(CHECK, detail, "free up space, or enlarge the disk")
    } else if free_mib < min_free_mib.saturating_mul(LOW_SPACE_FACTOR) {
        Diagnosis::warning(CHECK, detail, "free up space, or plan for a larger disk")
    } else {
        Diagnosis::passed(CHECK, detail)
    }
}

/// Warns about network and in-memory file systems. `kind` is a magic number from `linux/magic.h`.
fn check_file_system(kind: i64) -> Diagnosis {
    const CHECK: &str = "file system";
    let problem = match kind {
        0x6969 | 0xff53_4d42 | 0xfe53_4d42 => "is a network file system",
        0x0102_1994 | 0x8584_58f6 => "is in memory, so a reboot loses the data",
        _ => return Diagnosis::passed(CHECK, "on a local disk"),
    };
    let advice = "put the node's directory on a local disk that honours fsync";
    Diagnosis::warning(CHECK, format!("it {problem}"), advice)
}

fn check_fsync_latency(median: Duration) -> Diagnosis {
    const CHECK: &str = "synced write";
    let detail = format!("{:.2} ms for {WRITE_BYTES} bytes", median.as_secs_f64() * 1e3);
    if median > SLOW_FSYNC {
        let advice = "every transaction waits for an fsync: use a disk with power-loss protection";
        return Diagnosis::warning(CHECK, detail, advice);
    }
    Diagnosis::passed(CHECK, detail)
}

/// Measures the median latency of a synced write, using an unnamed temporary file in `dir`.
fn measure_fsync_latency(dir: &Path) -> io::Result<Duration> {
    let mut file: File = tempfile::tempfile_in(dir)?;
    let mut times = Vec::new();
    for _ in 0..WRITES {
        let started = Instant::now();
        file.write_all(&[7; WRITE_BYTES])?;
        file.sync_data()?;
        times.push(started.elapsed());
    }
    times.sort_unstable();
    Ok(times.get(WRITES / 2).copied().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::super::DiagnosisStatus::{Failed, Passed, Warning};
    use super::*;

    #[test]
    fn a_disk_is_judged_by_room_kind_and_time() {
        let verdicts = [300, 1_000, 100_000].map(|free| check_free_space(free, 400, 0).status);
        assert_eq!(verdicts, [Failed, Warning, Passed]);
        assert_eq!(check_free_space(0, 0, 0).status, Passed, "the floor is switched off");
        assert_eq!(check_free_space(100_400, 400, 50_000).status, Passed);
        assert!(check_free_space(100_399, 400, 50_000).detail.contains("below 50400 MiB large merges"));
        assert!(write_advice(&io::ErrorKind::StorageFull.into()).starts_with("free space"));
        assert_eq!(check_file_system(0x6969).status, Warning);
        assert_eq!(check_file_system(0xef53).status, Passed);
        assert_eq!(check_fsync_latency(Duration::from_millis(20)).status, Warning);
        assert_eq!(check_fsync_latency(Duration::from_micros(300)).status, Passed);
    }
}
