//! The temporary folder in which a test runs its commands.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use quipu_crypto::key::SecretKey;
use quipu_crypto::key_file;
use quipu_genesis::{Genesis, ceremony};
use quipu_testkit::BackgroundWriter;

use super::{CommandOutput, background, said, words};

/// A temporary folder, which is removed on drop. File names are relative to it.
pub(crate) struct Folder {
    _writer: Option<BackgroundWriter>,
    dir: tempfile::TempDir,
}

impl Folder {
    pub(crate) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { _writer: background::start(dir.path()), dir }
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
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

    #[track_caller]
    pub(crate) fn secret_key(&self, file: &str) -> SecretKey {
        key_file::read(&self.path(file), None).unwrap()
    }

    /// Reads `genesis.toml` in the subfolder `dir`.
    #[track_caller]
    pub(crate) fn genesis(&self, dir: &str) -> Genesis {
        ceremony::read_complete(&self.path(dir).join("genesis.toml")).unwrap()
    }

    /// Runs another program here, with arguments that are separated by spaces.
    pub(crate) fn tool(&self, program: &str, line: &str) -> CommandOutput {
        said(Command::new(program).args(words(line)).current_dir(self.dir()))
    }

    /// Copies a file or a folder, with its modes and times.
    #[track_caller]
    pub(crate) fn copy(&self, from: &str, to: &str) {
        self.tool("cp", &format!("-a {from} {to}")).expect(0);
    }

    /// Runs the independent verifier here.
    pub(crate) fn verify_py(&self, words: &[&str]) -> CommandOutput {
        let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("verifiers/verify.py");
        let mut python = Command::new("python3");
        python.arg("-B").arg(program).args(words).current_dir(self.dir());
        said(python.args(["--genesis", "genesis.toml"]))
    }

    /// Rewrites the configuration of the node in the subfolder `node`.
    pub(crate) fn configure(&self, node: &str, edit: impl FnOnce(String) -> String) {
        let file = format!("{node}/node.toml");
        self.write(&file, edit(self.read_text(&file)));
    }
}
