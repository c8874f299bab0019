//! `quipu-node witness`: creates or runs a witness.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Args;
use quipu_crypto::key::PublicKey;
use quipu_crypto::key_file::{self, KeyFileError};
use quipu_genesis::ceremony;
use quipu_node::config::{node_dir, owner};
use quipu_node::passphrase::PassphraseArgs;
use quipu_node::telemetry::logging::LogFilter;
use quipu_node::witness::{self, WitnessServer};

use super::{print_stdout, raise_open_file_limit, signals};

#[derive(Debug, Args)]
pub(super) struct WitnessArgs {
    /// The witness's own directory
    #[arg(long)]
    dir: PathBuf,
    /// The network's genesis file
    #[arg(long, value_name = "FILE")]
    genesis: PathBuf,
    /// Create the witness's key and its state at block 0, print the public key, and exit
    #[arg(long)]
    init: bool,
    /// IP address and port to listen on (UDP)
    #[arg(long, value_name = "ADDRESS", required_unless_present = "init")]
    listen: Option<SocketAddr>,
    /// A key that may send headers, as 64 hex digits or a public key file; can be repeated
    #[arg(long, value_name = "KEY", required_unless_present = "init")]
    #[arg(num_args = 1.., value_delimiter = ',', value_parser = parse_feeder)]
    feeder: Vec<PublicKey>,
    /// TCP address of the health and metrics endpoints (default: none)
    #[arg(long, value_name = "LISTEN")]
    operations: Option<SocketAddr>,
    #[command(flatten)]
    passphrase: PassphraseArgs,
    /// Log filter, such as info or warn
    #[arg(long, env = "QUIPU_LOG", hide_env_values = true)]
    log: Option<String>,
}

impl WitnessArgs {
    pub(super) fn run(self) -> anyhow::Result<()> {
        // An interrupted --init has not done its job, so it must not exit with 0.
        if self.init {
            signals::ignore_harmless();
        } else {
            signals::cover_start()?;
        }
        let genesis = ceremony::read_complete(&self.genesis)?;
        let network = genesis.network_id();
        let passphrase = self.passphrase.read(true)?;
        let Some(listen) = self.listen.filter(|_| !self.init) else {
            let key = witness::init(&self.dir, &genesis.block(), passphrase.as_deref())?;
            return print_stdout(&format!(
                "witness created in {}\nnetwork      {network}\nkey          {key}\n\
                 Give the key to the verifiers for their policy files. Then run the witness without --init.",
                self.dir.display(),
            ));
        };
        owner::check(&self.dir, "head")?;
        LogFilter::begin_queued(&node_dir::default_config(listen), self.log.as_deref())?;
        raise_open_file_limit();
        let witness = WitnessServer::open(&self.dir, network, passphrase.as_deref())?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.context("cannot start the async runtime")?.block_on(async {
            let stop = signals::shutdown_signal()?;
            witness.serve(listen, self.operations, &self.feeder, stop).await?;
            tracing::info!("witness stopped");
            Ok(())
        })
    }
}

fn parse_feeder(text: &str) -> Result<PublicKey, String> {
    let literal = PublicKey::from_openssh(text).map_or_else(|| text.parse(), Ok);
    let key = literal.or_else(|_| match key_file::read_public(Path::new(text)) {
        Ok(Some(key)) => Ok(key),
        Ok(None) => Err("this is a private key; a witness needs only the feeder's public key".to_owned()),
        Err(KeyFileError::Missing { .. }) => Err("expected 64 hex digits, or the path of a public key file".to_owned()),
        Err(error) => Err(error.to_string()),
    })?;
    // Anyone can sign for a key of small order.
    key.check_enrolment().map(|()| key).map_err(|error| error.to_string())
}
