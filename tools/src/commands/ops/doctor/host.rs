//! The checks of `doctor` on the machine: the open-file limit, memory, and the permissions of TLS keys.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use procfs::process::{LimitValue, Limits, Process};
use procfs::{Current as _, Meminfo};
use quipu_crypto::key_file;
use quipu_node::config::{IndexConfig, MemoryConfig};
use quipu_node::start::PreparedNode;
use rustix::process::{Resource, getrlimit};

use super::{Diagnosis, cgroup};

/// Recommended open-file limit for a node, for SST files and connections.
const RECOMMENDED_OPEN_FILES: u64 = 65_536;
/// Memory that a node needs in addition to what it is configured to use, in MiB: its queues and their working memory.
const OVERHEAD_MIB: u64 = 600;

/// `lock` is the file in the node's directory that a running node holds a lock on.
pub(super) fn run_checks(node: Option<&PreparedNode>, lock: &Path) -> Vec<Diagnosis> {
    let holder = lock_holder(lock);
    let running = holder.as_ref().and_then(|process| process.limits().ok());
    let mut diagnoses = vec![match running {
        Some(limits) => check_open_files("the running node", open_file_limit(&limits)),
        None => check_open_files("a process started from this shell", getrlimit(Resource::Nofile).maximum),
    }];
    if let Some((node, total_mib)) = node.zip(memory_mib()) {
        let (process, whose) = match holder {
            Some(process) => (Some(process), "the running node"),
            None => (Process::myself().ok(), "this shell"),
        };
        let limit = process.as_ref().and_then(cgroup::memory_limit);
        diagnoses.push(check_memory(
            total_mib,
            limit.map(|bytes| (bytes >> 20, whose)),
            configured_mib(&node.config.memory, &node.extra.index),
        ));
    }
    if let Some((PreparedNode { config, .. }, dir)) = node.zip(lock.parent()) {
        let http = config.http.as_ref().and_then(|http| http.tls.as_ref());
        for tls in http.into_iter().chain(&config.operations.tls) {
            diagnoses.extend(check_key_permissions(&dir.join(&tls.key)));
        }
    }
    diagnoses
}

/// Warns if other users have access to a TLS key. This does not stop the node from running.
fn check_key_permissions(path: &Path) -> Option<Diagnosis> {
    let mode = fs::metadata(path).ok()?.mode() & 0o7777;
    let path = path.display();
    (!key_file::is_private_mode(mode)).then(|| {
        let detail = format!("{path} is accessible to other users (mode {mode:04o})");
        Diagnosis::warning("TLS key", detail, format!("run: chmod 640 {path}"))
    })
}

/// Finds the Quipu process that holds a lock on the file `lock`.
fn lock_holder(lock: &Path) -> Option<Process> {
    // Some file systems report a different device number than `/proc/locks`, so match on the inode and the process
    // name. A node of release 0.5 is called `exe` once it has restarted itself.
    let inode = fs::metadata(lock).ok()?.ino();
    let locks = procfs::locks().ok()?.into_iter().filter(|lock| lock.inode == inode);
    locks
        .filter_map(|lock| Process::new(lock.pid?).ok())
        .find(|process| process.stat().is_ok_and(|stat| stat.comm.starts_with("quipu") || stat.comm == "exe"))
}

/// The hard open-file limit, which a node raises its soft limit to. `None` means unlimited.
fn open_file_limit(limits: &Limits) -> Option<u64> {
    match limits.max_open_files.hard_limit {
        LimitValue::Value(limit) => Some(limit),
        LimitValue::Unlimited => None,
    }
}

/// Checks the open-file `limit` of `process`. `None` means unlimited.
fn check_open_files(process: &str, limit: Option<u64>) -> Diagnosis {
    const CHECK: &str = "open files";
    match limit {
        Some(limit) if limit < RECOMMENDED_OPEN_FILES => Diagnosis::warning(
            CHECK,
            format!("{process} may open {limit} files; a node should be allowed {RECOMMENDED_OPEN_FILES}"),
            "the packaged systemd unit sets the limit; otherwise raise it with `ulimit -Hn` or in limits.conf",
        ),
        _ => Diagnosis::passed(CHECK, format!("{process} may open at least {RECOMMENDED_OPEN_FILES} files")),
    }
}

fn configured_mib(memory: &MemoryConfig, index: &IndexConfig) -> u64 {
    let parts = [memory.cache_mib, memory.write_buffers_mib, index.memory() >> 20];
    u64::try_from(parts.into_iter().fold(0, usize::saturating_add)).unwrap_or(u64::MAX)
}

/// `cgroup` is the limit of a cgroup in MiB, and whose cgroup that is.
fn check_memory(total_mib: u64, cgroup: Option<(u64, &str)>, configured_mib: u64) -> Diagnosis {
    const CHECK: &str = "memory";
    let needed_mib = configured_mib.saturating_add(OVERHEAD_MIB);
    let (available_mib, source, remedy) = match cgroup.filter(|(mib, _)| *mib < total_mib) {
        Some((mib, whose)) => (mib, format!(", the limit of the cgroup of {whose}"), "raise that limit"),
        None => (total_mib, String::new(), "add memory"),
    };
    let detail = format!("{available_mib} MiB{source}; the node may use up to {needed_mib} MiB");
    if available_mib < needed_mib {
        let advice =
            format!("lower memory.cache_mib, memory.write_buffers_mib or index.memory_mib in node.toml, or {remedy}");
        return Diagnosis::warning(CHECK, detail, advice);
    }
    Diagnosis::passed(CHECK, detail)
}

/// Total memory of the machine.
fn memory_mib() -> Option<u64> {
    Meminfo::current().ok().map(|memory| memory.mem_total >> 20)
}

#[cfg(test)]
mod tests {
    use super::super::DiagnosisStatus::{Passed, Warning};
    use super::*;

    #[test]
    fn too_little_is_doubtful_and_enough_is_fine() {
        assert_eq!(check_open_files("it", Some(1024)).status, Warning);
        assert_eq!(check_open_files("it", Some(RECOMMENDED_OPEN_FILES)).status, Passed);
        assert_eq!(check_open_files("it", None).status, Passed);
        assert_eq!(check_memory(800, None, 256).status, Warning);
        assert_eq!(check_memory(900, None, 256).status, Passed);
        assert_eq!(check_memory(900, Some((800, "it")), 256).status, Warning);
        assert_eq!(check_memory(800, Some((900, "it")), 256).status, Warning);
    }

    #[test]
    fn the_key_index_counts_as_memory() {
        let with = |index| configured_mib(&MemoryConfig::default(), &toml::from_str(index).unwrap());
        assert_eq!(with("memory_mib = 4096") - with("memory_mib = 0"), 4096);
    }

    #[test]
    fn a_lock_holder_is_judged_by_its_own_limits() {
        let lock = tempfile::NamedTempFile::new().unwrap();
        assert!(lock_holder(lock.path()).is_none());
        lock.as_file().lock().unwrap();
        let held = lock_holder(lock.path()).unwrap();
        assert_eq!(u32::try_from(held.pid), Ok(std::process::id()));
        let limits = held.limits().unwrap();
        assert_eq!(open_file_limit(&limits), getrlimit(Resource::Nofile).maximum);
    }
}
