//! The memory limit that Linux control groups (cgroups) of version 1 or 2 put on a process.

use std::fs;
use std::path::Path;

use procfs::ProcessCGroup;
use procfs::process::{MountInfo, Process};

/// The lowest limit of the cgroup of `process` and its ancestors, in bytes. It may exceed the machine's memory.
pub(super) fn memory_limit(process: &Process) -> Option<u64> {
    // The kernel names the cgroups of any process as the reader's namespace sees them.
    let mounts = Process::myself().ok()?.mountinfo().ok()?;
    lowest_limit(&process.cgroups().ok()?.0, &mounts.0)
}

fn lowest_limit(groups: &[ProcessCGroup], mounts: &[MountInfo]) -> Option<u64> {
    let limits = groups.iter().flat_map(|group| mounts.iter().filter_map(|mount| limit_in(group, mount)));
    limits.min()
}

/// Returns `None` if `mount` does not show `group`, or no limit is set.
fn limit_in(group: &ProcessCGroup, mount: &MountInfo) -> Option<u64> {
    let has_memory = group.controllers.iter().any(|name| name == "memory");
    let files: &[&str] = match mount.fs_type.as_str() {
        // Above `memory.high`, the kernel throttles the process.
        "cgroup2" if group.hierarchy == 0 => &["memory.max", "memory.high"],
        // `memory.stat` also covers the ancestors that a container cannot see.
        "cgroup" if has_memory => &["memory.limit_in_bytes", "memory.stat"],
        _ => return None,
    };
    // A container may have only its own part of the hierarchy mounted.
    let path = Path::new(&group.pathname).strip_prefix(&mount.root).ok();
    let dirs = path.filter(|path| !path.starts_with(".."))?.ancestors();
    let paths = dirs.flat_map(|dir| files.iter().map(move |file| mount.mount_point.join(dir).join(file)));
    paths.filter_map(|path| parse(&fs::read_to_string(path).ok()?)).min()
}

fn parse(text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.trim_start_matches("hierarchical_memory_limit ").parse().ok())
}

#[cfg(test)]
mod tests {
    use procfs::{FromRead as _, ProcessCGroups};

    use super::*;

    /// `root` and `kind` are the root and the type of the mount that has `files`.
    fn limit(groups: &str, root: &str, kind: &str, files: &[(&str, &str)]) -> Option<u64> {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        let line = format!("40 36 0:36 {root} {} rw - {kind} {kind} rw", dir.path().display());
        let groups = ProcessCGroups::from_read(groups.as_bytes()).unwrap();
        lowest_limit(&groups.0, &[MountInfo::from_line(&line).unwrap()])
    }

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_ancestors_counts() {
        let v2 = [
            ("a/memory.max", "500"),
            ("a/b/memory.max", "max"),
            ("a/b/c/memory.max", "900"),
            ("a/d/memory.high", "300"),
            ("e/memory.max", "max"),
        ];
        let found = ["0::/a/b/c", "0::/a/d", "0::/e", "0::/"].map(|group| limit(group, "/", "cgroup2", &v2));
        assert_eq!(found, [Some(500), Some(300), None, None]);
        let container = |group| limit(group, "/", "cgroup2", &[("memory.max", "700")]);
        assert_eq!(["0::/", "0::/../other"].map(container), [Some(700), None]);

        let v1 = [
            ("memory.limit_in_bytes", "800"),
            ("a/memory.limit_in_bytes", "9223372036854771712"),
            ("b/memory.stat", "cache 1\nhierarchical_memory_limit 600"),
        ];
        let groups = ["5:cpu:/pod/b\n4:memory:/pod/a\n0::/", "4:memory:/pod/b", "4:memory:/other"];
        let found = groups.map(|groups| limit(groups, "/pod", "cgroup", &v1));
        assert_eq!(found, [Some(800), Some(600), None]);
    }
}
