//! Fixture: small file systems, and filling them.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) const MIB: u64 = 1024 * 1024;

/// Small file systems in memory, unmounted with the test.
#[derive(Default)]
pub(crate) struct Disks(std::cell::RefCell<Vec<PathBuf>>);

impl Disks {
    /// Whether such can be mounted here: it takes rights that not everybody has.
    pub(crate) fn permitted() -> bool {
        let dir = tempfile::tempdir().unwrap();
        let disks = Self::default();
        disks.mount(dir.path(), 1)
    }

    pub(crate) fn mount(&self, dir: &Path, mib: u64) -> bool {
        std::fs::create_dir_all(dir).unwrap();
        let size = format!("size={mib}m");
        let arguments = ["-t", "tmpfs", "-o", &size, "tmpfs", dir.to_str().unwrap()];
        let mounted = quipu_testkit::can_run("mount", &arguments, "cannot mount a small file system; that needs root");
        if mounted {
            self.0.borrow_mut().push(dir.to_owned());
        }
        mounted
    }

    /// Makes `dir` a mount point with the same contents, and with `lost+found`.
    pub(crate) fn move_to_volume(&self, dir: &Path, mib: u64) {
        let contents = quipu_fixtures::fixture::raw::copy_of(dir);
        assert!(self.mount(dir, mib));
        let copied = Command::new("cp").arg("-a").arg(contents.path().join(".")).arg(dir).status();
        assert!(copied.unwrap().success());
        std::fs::create_dir(dir.join("lost+found")).unwrap();
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for dir in self.0.borrow().iter() {
            let _unmounted = Command::new("umount").arg("-l").arg(dir).status();
        }
    }
}

fn free(dir: &Path) -> u64 {
    let disk = rustix::fs::statvfs(dir).unwrap();
    disk.f_bavail * disk.f_frsize
}

/// Leaves only so much room.
pub(crate) fn fill(dir: &Path, left: u64) {
    let mut file = std::fs::File::options().create(true).append(true).open(dir.join("ballast")).unwrap();
    while free(dir) > left {
        let bytes = (free(dir) - left).min(MIB) as usize;
        if file.write_all(&vec![1; bytes.max(4096)]).is_err() {
            return;
        }
    }
}
