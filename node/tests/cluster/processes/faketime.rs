//! libfaketime, which changes the wall clock of a node.

use std::path::Path;

/// The environment in which a program's wall clock follows `FAKETIME` or `FAKETIME_TIMESTAMP_FILE`, and its timers do
/// not. `None` if the library is not installed.
pub(crate) fn environment() -> Option<[(&'static str, String); 3]> {
    let library = ["x86_64-linux-gnu", "aarch64-linux-gnu"]
        .map(|machine| format!("/usr/lib/{machine}/faketime/libfaketimeMT.so.1"))
        .into_iter()
        .find(|path| Path::new(path).exists())?;
    Some([("LD_PRELOAD", library), ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()), ("NO_FAKE_STAT", "1".to_owned())])
}

/// Removes the shared memory that the library leaves behind, because a node exits without running destructors.
pub(super) fn clean_up(pid: u32) {
    for name in ["faketime_shm", "sem.faketime_sem"] {
        let _absent = std::fs::remove_file(format!("/dev/shm/{name}_{pid}"));
    }
}
