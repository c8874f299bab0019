//! Keeps the command line of the daemon: `init`, `run`, `rotate`, `recover`, `config check`, and its own documents.
//!
//! What was asked for goes to stdout, everything else to stderr; exit code 0 ok, 1 failure, 2 usage.

mod docs;
mod recover;
mod signals;

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Args, Parser, Subcommand};
use quipu_node::config::{CONFIG_FILE, ConfigFile, NEXT_PUBLIC_FILE, PUBLIC_FILE, node_dir};
use quipu_node::inbox::Ended;
use quipu_node::start;
use quipu_node::start::reload::Reloader;
use quipu_node::telemetry::logging;
use quipu_node::telemetry::logging::LogFilter;

use self::docs::{Completions, Man};
use self::recover::Recover;

/// Open files that a node wants: tables of the store, and connections.
const OPEN_FILES: u64 = 65_536;

/// A node of a Quipu network.
#[derive(Debug, Parser)]
#[command(name = "quipu-node", version, about, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a node directory: key, incarnation (the identifier of this installation), configuration and the public
    /// file for the genesis
    Init(Init),
    /// Run a node from its directory until SIGTERM or SIGINT; SIGHUP reloads TLS certificates, tokens and the log
    /// filter
    Run {
        /// The node's directory, which must contain the network's genesis.toml
        #[arg(long)]
        dir: PathBuf,
        /// Passphrase of the node's key, if the key is encrypted
        #[arg(long, env = "QUIPU_NODE_PASSPHRASE", hide_env_values = true)]
        passphrase: Option<String>,
        /// Log filter, overrides the configuration (e.g. info, quipu_node=debug)
        #[arg(long, env = "QUIPU_LOG")]
        log: Option<String>,
    },
    /// Generate the node's next key; then register it with the network using `quipu node rotate`
    Rotate {
        /// The node's directory
        #[arg(long)]
        dir: PathBuf,
        /// New host:port at which other nodes will reach this node, if the address changes too
        #[arg(long)]
        address: Option<String>,
        /// Encrypt the new key with this passphrase, which must be that of the current key
        #[arg(long, env = "QUIPU_NODE_PASSPHRASE", hide_env_values = true)]
        passphrase: Option<String>,
    },
    /// Force recovery after permanent loss of quorum: continue from this node's chain, with the approval of the
    /// network's organisations
    Recover(Recover),
    /// Inspect a node's configuration
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Print a shell completion script
    Completions(Completions),
    /// Print the man page, or write one for each command into a directory
    Man(Man),
}

#[derive(Debug, Args)]
struct Init {
    /// The directory to create
    #[arg(long)]
    dir: PathBuf,
    /// The node's name, unique in the network
    #[arg(long)]
    name: String,
    /// host:port at which other nodes will reach this node (UDP)
    #[arg(long)]
    address: String,
    /// Address to listen on (default: the port of --address on every interface)
    #[arg(long)]
    listen: Option<SocketAddr>,
    /// TCP address of the health and metrics endpoints (default: 127.0.0.1, at the node's port plus 100)
    #[arg(long, value_name = "LISTEN")]
    operations: Option<SocketAddr>,
    /// Encrypt the key with this passphrase
    #[arg(long, env = "QUIPU_NODE_PASSPHRASE", hide_env_values = true)]
    passphrase: Option<String>,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Check the configuration, key, genesis and incarnation in a node directory without starting the node
    Check {
        /// The node's directory
        #[arg(long)]
        dir: PathBuf,
        /// Passphrase of the node's key, if the key is encrypted
        #[arg(long, env = "QUIPU_NODE_PASSPHRASE", hide_env_values = true)]
        passphrase: Option<String>,
    },
}

impl Cli {
    /// Does what was asked.
    ///
    /// # Errors
    /// What went wrong, to what, and what to do.
    pub(crate) fn run(self) -> anyhow::Result<()> {
        match self.command {
            Command::Init(init) => init.run(),
            Command::Run { dir, passphrase, log } => run(&dir, passphrase.as_deref(), log.as_deref()),
            Command::Rotate {
                dir,
                address,
                passphrase,
            } => {
                let public = node_dir::next_key(&dir, address, passphrase.as_deref())?;
                let file = dir.join(NEXT_PUBLIC_FILE);
                say(&format!(
                    "next key     {}\npublic file  {}\n\
                     Now `quipu node rotate {} {}`; the node takes the key over by itself.",
                    public.key,
                    file.display(),
                    public.name,
                    file.display(),
                ))
            }
            Command::Recover(recover) => recover.run(),
            Command::Completions(completions) => completions.run(),
            Command::Man(man) => man.run(),
            Command::Config {
                command: ConfigCommand::Check { dir, passphrase },
            } => {
                let prepared = start::prepare(&dir, passphrase.as_deref())?;
                print_warnings(&prepared.config);
                let node = prepared.founder().map_or_else(
                    || "a node that was added after the genesis".to_owned(),
                    |node| format!("node '{}' (slot {})", node.name, node.slot),
                );
                say(&format!(
                    "ok: {node} of network '{}' {}, listens on {}",
                    prepared.genesis.name(),
                    prepared.genesis.network_id(),
                    prepared.config.listen,
                ))
            }
        }
    }
}

impl Init {
    fn run(self) -> anyhow::Result<()> {
        let Self {
            dir,
            name,
            address,
            listen,
            operations,
            passphrase,
        } = self;
        let listen = listen
            .or_else(|| node_dir::listen_on(&address))
            .with_context(|| format!("--address {address}: give host:port, for example node1.example.org:7400"))?;
        let mut config = node_dir::usual(listen);
        config.operations.listen = operations.or(config.operations.listen);
        let wish = node_dir::Wish {
            dir,
            name,
            address,
            listen,
            passphrase,
        };
        let public = node_dir::init_with(&wish, &config)?;
        say(&format!(
            "node '{}' made in {}\nkey          {}\nincarnation  {}\npublic file  {}\n\
             Hand the public file to whoever assembles the genesis, and put genesis.toml into the directory.",
            public.name,
            wish.dir.display(),
            public.key,
            public.incarnation,
            wish.dir.join(PUBLIC_FILE).display(),
        ))
    }
}

fn run(dir: &std::path::Path, passphrase: Option<&str>, log: Option<&str>) -> anyhow::Result<()> {
    signals::ignore_harmless();
    let runtime = quipu_client::transport::runtime().context("the runtime could not be started")?;
    // Before the configuration is read, so that no later change to it is missed.
    let hangups = runtime.block_on(async { signals::hangups() })?;
    let mut prepared = start::prepare(dir, passphrase)?;
    let logs = LogFilter::begin_queued(&prepared.config, log)?;
    print_warnings(&prepared.config);
    let reloader = Reloader::attach(&mut prepared, logs.clone(), log)?;
    runtime.spawn(signals::reload_on(hangups, reloader));
    if let Err(error) = rlimit::increase_nofile_limit(OPEN_FILES) {
        tracing::warn!(%error, "the limit of open files could not be raised");
    }
    let ended = runtime.block_on(async {
        let stop = signals::stop()?;
        start::run(prepared, logs, stop).await.map_err(anyhow::Error::from)
    });
    runtime.shutdown_timeout(std::time::Duration::from_secs(2));
    match ended? {
        Ended::Stopped => {
            tracing::info!("the node has stopped");
            Ok(())
        }
        Ended::BeginsAgain => Err(begin_again()),
    }
}

/// Puts the program in its own place, as it was called: nothing of this run is left, and its process id stays. Returns
/// only where that fails.
fn begin_again() -> anyhow::Error {
    use std::os::unix::process::CommandExt as _;
    logging::flush();
    signals::ignore_harmless();
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_else(|| "quipu-node".into());
    let mut again = std::process::Command::new("/proc/self/exe");
    anyhow::Error::from(again.arg0(name).args(arguments).exec()).context("the node could not begin again")
}

/// Bypasses the log filter, because a mistyped filter would hide the warning about itself.
fn print_warnings(config: &ConfigFile) {
    for warning in config.warnings() {
        logging::print_line(&format!("quipu-node: warning: {CONFIG_FILE}: {warning}"));
    }
}

fn say(text: &str) -> anyhow::Result<()> {
    writeln!(io::stdout().lock(), "{text}").context("stdout cannot be written to")
}

/// Tells on stderr what went wrong.
#[must_use]
pub(crate) fn report(error: &anyhow::Error) -> ExitCode {
    logging::print_line(&format!("quipu-node: {}", told(error)));
    ExitCode::FAILURE
}

/// An error with its causes; those that it tells itself are not told again.
fn told(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_that_an_error_tells_itself_is_not_told_again() {
        let cause = || io::Error::from(io::ErrorKind::PermissionDenied);
        let whole = anyhow::Error::from(cause()).context(format!("k: cannot read it: {}", cause()));
        assert_eq!(told(&whole), format!("k: cannot read it: {}", cause()));
        let part = anyhow::Error::from(cause()).context("k");
        assert_eq!(told(&part), format!("k: {}", cause()));
    }
}
