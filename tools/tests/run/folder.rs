//! The temporary folder in which a test runs its commands.

use std::fs;
use std::path::{Path, PathBuf};

/// A temporary folder, which is removed on drop. File names are relative to it.
pub(crate) struct Folder(tempfile::TempDir);

impl Folder {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn dir(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir().join(name)
    }

    #[track_caller]
    pub(crate) fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap()
    }

    #[track_caller]
    pub(crate) fn read_text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    #[track_caller]
    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).unwrap();
    }

    /// Rewrites the configuration of the node in the subfolder `node`.
    pub(crate) fn configure(&self, node: &str, edit: impl FnOnce(String) -> String) {
        let file = format!("{node}/node.toml");
        self.write(&file, edit(self.read_text(&file)));
    }
}
