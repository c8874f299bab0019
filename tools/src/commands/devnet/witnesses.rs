//! The witnesses of a development network, and their feeder, which runs with the network's `client.key`.
//!
//! The policy file is written last. Until it exists, `network up --witnesses` can complete an interrupted attempt.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use quipu_crypto::key_file;
use quipu_genesis::witness_policy;
use quipu_ledger::witness::{Witness, WitnessPolicy};
use quipu_node::witness;

use super::companion::Companion;
use super::paths::Devnet;
use super::process::{SpawnedNode, find_node_program};
use crate::error::{CliError, ExitKind};
use crate::session::{CLIENT_KEY_FILE, GENESIS_FILE};

const POLICY_FILE: &str = "witnesses.toml";
const FEEDER: &str = "feeder";

/// The witnesses `witness1`, `witness2` and so on in a network's directory, and their feeder.
#[derive(Default)]
pub(super) struct DevnetWitnesses {
    pub(super) witnesses: Vec<Companion>,
    pub(super) feeder: Option<Companion>,
}

impl Companion {
    /// Starts a witness or the feeder unless it is running, and waits until it listens. It outlives this program.
    pub(super) fn start_witness(&self, devnet: &Devnet, timeout: Duration) -> Result<Option<SpawnedNode>, CliError> {
        let _lock = devnet.lock()?;
        let files = self.files();
        let started = Instant::now();
        if files.process()?.is_some() {
            return Ok(None);
        }
        let mut child = SpawnedNode::spawn(&mut self.witness_command(&devnet.dir)?, &files)?;
        while started.elapsed() < timeout {
            std::thread::sleep(Duration::from_millis(20));
            child.exit_error().map_or(Ok(()), Err)?;
            if TcpStream::connect(&self.address).is_ok() {
                return Ok(Some(child));
            }
        }
        let text = format!("{} is not ready after {timeout:?}", self.name);
        Err(CliError::new(ExitKind::Unavailable, "not_ready", text).hint(format!("see {}", files.log.display())))
    }

    fn witness_command(&self, network: &Path) -> Result<Command, CliError> {
        let key = network.join(CLIENT_KEY_FILE);
        let address = self.address.as_str();
        if self.name == FEEDER {
            let mut command = Command::new(std::env::current_exe()?);
            command.args(["witness", "feed", "--output", "text", "--metrics", address]);
            command.arg("--network").arg(network).arg("--key").arg(key);
            command.arg("--witnesses").arg(network.join(POLICY_FILE));
            command.env_remove("QUIPU_CONTACTS").env_remove("QUIPU_CONNECT_KEY");
            return Ok(command);
        }
        let mut command = Command::new(find_node_program()?);
        command.args(["witness", "--listen", address, "--operations", address]);
        command.arg("--dir").arg(self.dir.join("data"));
        command.arg("--genesis").arg(network.join(GENESIS_FILE));
        command.arg("--feeder").arg(key_file::read(&key, None)?.public().to_string());
        Ok(command)
    }
}

impl DevnetWitnesses {
    pub(super) fn open(network: &Path) -> Self {
        let witnesses = (1..=u8::MAX).map_while(|number| Companion::open(network, &format!("witness{number}")));
        Self { witnesses: witnesses.collect(), feeder: Companion::open(network, FEEDER) }
    }

    /// The witnesses, and then the feeder.
    pub(super) fn all(&self) -> impl Iterator<Item = &Companion> {
        self.witnesses.iter().chain(&self.feeder)
    }

    /// The line of a network's status about its witnesses. It is empty if there are none.
    pub(super) fn status_line(&self) -> String {
        let Some(feeder) = &self.feeder else {
            return String::new();
        };
        let policy = feeder.dir.with_file_name(POLICY_FILE);
        let count = self.witnesses.len();
        let running = self.witnesses.iter().filter(|witness| witness.pid.is_some()).count();
        let feeder = if feeder.pid.is_some() { "running" } else { "stopped" };
        format!("\nwitnesses {}; {running} of {count} running; feeder {feeder}", policy.display())
    }
}

/// Fails if the network cannot have `count` witnesses. An existing policy is never changed.
pub(super) fn check_count(devnet: &Devnet, count: u8) -> Result<(), CliError> {
    let policy_file = devnet.dir.join(POLICY_FILE);
    let count = usize::from(count);
    let existing = DevnetWitnesses::open(&devnet.dir).witnesses.len();
    if existing > count || (policy_file.exists() && existing < count) {
        let text = format!("the network in {} has {existing} witnesses, not {count}", devnet.dir.display());
        return Err(CliError::usage(text)
            .hint(format!("omit --witnesses; to add some, stop the network and remove its {POLICY_FILE}")));
    }
    if count > 0 && !devnet.genesis.membership().parameters.certificates {
        return Err(CliError::usage("witnesses need certificates, which are disabled in this network's genesis"));
    }
    Ok(())
}

/// Creates `count` witnesses, their feeder and their policy, unless the network has them.
pub(super) fn configure(devnet: &Devnet, count: u8) -> Result<(), CliError> {
    let _lock = devnet.lock()?;
    let policy_file = devnet.dir.join(POLICY_FILE);
    let count = usize::from(count);
    if policy_file.exists() || count == 0 {
        return Ok(());
    }
    let mut ports = Vec::new();
    let mut witnesses = Vec::new();
    let mut address_of = |name: &str| -> Result<String, CliError> {
        if let Some(daemon) = Companion::open(&devnet.dir, name) {
            return Ok(daemon.address);
        }
        let port = Companion::create(&devnet.dir, name)?;
        let address = port.address().to_string();
        ports.push(port);
        Ok(address)
    };
    for name in (1..=count).map(|number| format!("witness{number}")) {
        let address = Some(address_of(&name)?);
        let data = devnet.dir.join(&name).join("data");
        let key = match key_file::read(&data.join(witness::KEY_FILE), None) {
            Ok(key) => key.public(),
            Err(_) => witness::init(&data, &devnet.genesis.block(), None)
                .map_err(|error| CliError::general("witness", error))?,
        };
        witnesses.push(Witness { name, key, address });
    }
    address_of(FEEDER)?;
    // Up to a third may be down, which gives 2 of 3, 3 of 4 and 5 of 7.
    let policy = WitnessPolicy::new(devnet.genesis.network_id(), count.saturating_sub(count / 3), witnesses);
    let policy = policy.map_err(|error| CliError::general("witness_policy", error))?;
    Ok(quipu_genesis::file::create(&policy_file, &witness_policy::to_toml(&policy))?)
}
