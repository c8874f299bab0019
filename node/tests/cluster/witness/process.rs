//! Fixture: a witness process, with blocking calls to it.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use quipu_client::transport::tls::TlsIdentity;
use quipu_client::witness::{CosignOutcome, WitnessCallError, WitnessConnection};
use quipu_crypto::id::{Height, NetworkId};
use quipu_crypto::key::PublicKey;
use quipu_crypto::key_file;
use quipu_ledger::sync::HeaderBatch;
use quipu_node::witness::{self, KEY_FILE, PUBLIC_FILE};
use quipu_testkit::files::copy_dir;
use quipu_testkit::{Process, reserve_address};
use tokio::runtime::Runtime;

use super::chain::{Chain, fixture, key};

pub(super) const FEEDERS: [u8; 2] = [50, 51];
pub(super) const STRANGER: u8 = 60;

pub(super) static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());
pub(super) static NETWORK: LazyLock<NetworkId> = LazyLock::new(|| Chain::new().tip.network());

pub(super) fn identity(number: u8) -> TlsIdentity {
    TlsIdentity::new(&key(number)).unwrap()
}

pub(super) fn copy_fixture(dir: &Path) {
    copy_dir(&fixture(), dir);
    fs::set_permissions(dir.join(KEY_FILE), fs::Permissions::from_mode(0o600)).unwrap();
}

pub(super) struct Witness {
    process: Option<Process>,
    pub(super) dir: PathBuf,
    pub(super) address: SocketAddr,
    pub(super) operations: SocketAddr,
    pub(super) root: tempfile::TempDir,
}

impl Witness {
    /// Chooses the directory and the addresses, and creates nothing.
    pub(super) fn planned() -> Self {
        let root = tempfile::tempdir().unwrap();
        Self {
            process: None,
            dir: root.path().canonicalize().unwrap().join("witness"),
            address: reserve_address(),
            operations: reserve_address(),
            root,
        }
    }

    /// A running witness with a new key, at block 0.
    pub(super) fn new() -> Self {
        let mut witness = Self::planned();
        witness::init(&witness.dir, &Chain::new().blocks[0], None).unwrap();
        witness.restart();
        witness
    }

    /// Adds the arguments to `command`, which is `quipu-node`, possibly behind a wrapper.
    pub(super) fn command(&self, mut command: Command) -> Command {
        command.args(["witness", "--log", "info", "--dir"]).arg(&self.dir);
        command.arg("--genesis").arg(fixture().join("genesis.toml"));
        command.args([format!("--listen={}", self.address), format!("--operations={}", self.operations)]);
        command.arg("--feeder").args(FEEDERS.map(|feeder| key(feeder).public().to_string()));
        command
    }

    /// Kills the process if it runs, and starts another.
    pub(super) fn restart(&mut self) {
        self.restart_with(Command::new(quipu_testkit::node_program()));
    }

    pub(super) fn restart_with(&mut self, program: Command) {
        self.process = None;
        let log = tempfile::NamedTempFile::new_in(&self.root).unwrap();
        self.process = Some(Process::spawn(self.command(program), log.path()));
        self.process().wait_for_log("witness listening");
    }

    /// Starts a further process, and asserts that it fails with `message`.
    #[track_caller]
    pub(super) fn assert_refused(&self, arguments: &[&str], code: i32, message: &str) {
        let mut command = self.command(Command::new(quipu_testkit::node_program()));
        command.args(arguments);
        let process = Process::spawn(command, tempfile::NamedTempFile::new_in(&self.root).unwrap().path());
        process.wait_for_log(message);
        assert_eq!(process.wait_for_exit().code(), Some(code));
    }

    pub(super) fn process(&self) -> &Process {
        self.process.as_ref().unwrap()
    }

    pub(super) fn key(&self) -> PublicKey {
        key_file::read_public(&self.dir.join(PUBLIC_FILE)).unwrap().unwrap()
    }

    pub(super) fn connect(&self, caller: u8) -> WitnessConnection {
        WitnessConnection::new(identity(caller), *NETWORK, self.key(), &self.address.to_string())
    }

    pub(super) fn height(&self) -> u64 {
        RUNTIME.block_on(self.connect(STRANGER).head()).unwrap().height.get()
    }

    /// Sends a batch as a feeder, and returns the height of the head.
    pub(super) fn extend(&self, batch: HeaderBatch) -> Result<u64, WitnessCallError> {
        let head = RUNTIME.block_on(self.connect(FEEDERS[0]).extend(batch))?;
        Ok(head.height.get())
    }

    /// Sends the part of `chain` that is above the head.
    pub(super) fn feed(&self, chain: &Chain) -> Result<u64, WitnessCallError> {
        self.extend(chain.batch(self.height() + 1..=chain.height()))
    }

    pub(super) fn cosign(&self, chain: &Chain, height: u64) -> CosignOutcome {
        let connection = self.connect(STRANGER);
        RUNTIME.block_on(connection.cosign(Height(height), chain.hash(height))).unwrap()
    }

    pub(super) fn cosigns(&self, chain: &Chain, height: u64) -> bool {
        matches!(self.cosign(chain, height), CosignOutcome::Cosigned { .. })
    }

    pub(super) fn metric(&self, name: &str) -> f64 {
        let metrics = crate::operations::metrics(self.operations).unwrap();
        crate::operations::value(&metrics, &format!("quipu_witness_{name}"))
    }
}

#[track_caller]
pub(super) fn assert_invalid(result: &Result<u64, WitnessCallError>, cause: &str) {
    assert!(matches!(result, Err(WitnessCallError::Invalid(reason)) if reason.contains(cause)), "{result:?}");
}
