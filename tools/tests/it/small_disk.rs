//! A disk that a test can fill.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// A file system in memory at this path. It is unmounted on drop.
pub(crate) struct SmallDisk(pub(crate) PathBuf);

impl SmallDisk {
    /// `None` if the test has to be skipped.
    pub(crate) fn mount(dir: PathBuf, mib: u32) -> Option<Self> {
        fs::create_dir_all(&dir).unwrap();
        let size = format!("size={mib}m");
        let arguments = ["-t", "tmpfs", "-o", &size, "tmpfs", dir.to_str().unwrap()];
        quipu_testkit::can_run("mount", &arguments, "cannot mount a small file system; that needs root")
            .then(|| Self(dir))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _unmounted = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}
