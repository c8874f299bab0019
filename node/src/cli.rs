//! The daemon's command line: `init`, `run`, `rotate`, `recover`, `archive-peer`, `witness`, `config check`,
//! `completions` and `man`.
//!
//! Results go to stdout, and everything else to stderr. The exit code is 0 for success, 1 for failure and 2 for a usage
//! error.

mod archive_peer;
mod docs;
#[cfg(test)]
mod help_tests;
mod recover;
mod signals;
mod witness;

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::{Args, Parser, Subcommand};
use quipu_crypto::key_file::{self, KeyFileError, redact};
use quipu_node::VERSION;
use quipu_node::config::{
    CONFIG_FILE, KEY_FILE, NEXT_KEY_FILE, NEXT_PUBLIC_FILE, NodeSettings, PUBLIC_FILE, node_dir, owner,
};
use quipu_node::help_examples::WithExamples as _;
use quipu_node::inbox::ExitReason;
use quipu_node::passphrase::PassphraseArgs;
use quipu_node::start::reload::Reloader;
use quipu_node::start::{self, StartError};
use quipu_node::telemetry::logging;
use quipu_node::telemetry::logging::LogFilter;

use self::archive_peer::ArchivePeerArgs;
use self::docs::{Completions, Man};
use self::recover::RecoverArgs;
use self::witness::WitnessArgs;

/// The limit on open files that the node requests, for RocksDB table files and connections.
const OPEN_FILE_LIMIT: u64 = 65_536;

/// Set up and run a node of a Quipu network.
///
/// A node keeps its key, its configuration and its copy of the chain in one directory. Create the directory with
/// `init`, and start the node with `run`. To send transactions or manage the network, use the `quipu` client.
#[derive(Debug, Parser)]
#[command(name = "quipu-node", version = VERSION, max_term_width = 100, with_examples(include_str!("cli/examples.txt")))]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a node directory with a new key and configuration
    ///
    /// Writes the secret key (node.key), the configuration (node.toml), the public file (node.pub.toml) and a data
    /// directory with a new incarnation, the random identifier of this installation. An existing node is never
    /// overwritten.
    ///
    /// For a new network, give the public file to the person who assembles the genesis. To join a running network, have
    /// an administrator pass it to `quipu node add`. In both cases, copy the network's genesis.toml into the directory
    /// before you run the node.
    Init(InitArgs),
    /// Run a node in the foreground
    ///
    /// Opens the node directory, connects to the other nodes and serves clients. Logs go to standard error. A node that
    /// is not a member yet waits until it is added. A node that is new or far behind may first download a snapshot of
    /// the state.
    ///
    /// SIGTERM and SIGINT stop the node; a leader first tries to transfer leadership. SIGHUP reloads the TLS
    /// certificates, tokens, log filter and deny list, and reopens the access log. Other changes to node.toml take
    /// effect at the next start.
    Run {
        /// The node's directory, which must contain the network's genesis.toml
        #[arg(long)]
        dir: PathBuf,
        #[command(flatten)]
        passphrase: PassphraseArgs,
        /// Log filter, such as info or info,quipu_node=debug; overrides `log` in node.toml
        #[arg(long, env = "QUIPU_LOG", hide_env_values = true)]
        log: Option<String>,
    },
    /// Generate the node's next key, the first step of a key rotation
    ///
    /// Writes the new key to node.next.key and its public file to node.next.pub.toml. The node may be running. It keeps
    /// using its current key until an administrator registers the public file with `quipu node rotate`, and then
    /// switches to the new key automatically. If the current key is encrypted, give its passphrase, which then encrypts
    /// the new key too. Otherwise QUIPU_NODE_PASSPHRASE is ignored, because the node may be running without it.
    Rotate {
        /// The node's directory
        #[arg(long)]
        dir: PathBuf,
        /// New host:port at which other nodes will reach this node, if the address changes too
        #[arg(long)]
        address: Option<String>,
        #[command(flatten)]
        passphrase: PassphraseArgs,
    },
    /// Force recovery after a permanent loss of quorum
    ///
    /// Makes this node the only voter, and continues the network from its copy of the chain. Committed blocks that this
    /// node does not have are lost. The node must be stopped, and the command refuses to proceed if a quorum is still
    /// reachable.
    ///
    /// Run it with only --dir to compare the surviving nodes. On the node with the most recent chain, write a recovery
    /// request with --request, have the organisations sign it with `quipu request sign`, and apply it with --signed.
    /// Only that last step writes into the node's directory.
    Recover(RecoverArgs),
    /// Contribute a disk to the archive that the members hold together
    ///
    /// Runs an archive peer in the foreground. It needs a member's key, but no node and no change of membership. The
    /// peers form a ring that keeps three copies of each segment of the chain, in different organisations, and repairs
    /// lost or damaged ones. A peer admits only current members and nodes, and stores only segments that verify.
    ///
    /// SIGTERM and SIGINT stop the peer and keep its segments. To remove a peer permanently, run it once more with
    /// --leave.
    ArchivePeer(ArchivePeerArgs),
    /// Run a witness, which cosigns only one history of a network
    ///
    /// A witness needs no node and no membership. Members send it the certified headers with `quipu witness feed`. It
    /// verifies and stores them, and signs for any caller that a block is in that chain. It sees no transactions.
    ///
    /// Create it once with --init, and then run it in the foreground. SIGTERM and SIGINT stop it. Never restore its
    /// directory from a backup, and never run a copy of it: the witness could then sign two histories.
    Witness(WitnessArgs),
    /// Inspect a node's configuration
    ///
    /// The configuration is the file node.toml in the node's directory. To change it, edit the file, check it with
    /// `quipu-node config check` and restart the node.
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Print a shell completion script
    ///
    /// Writes the script to standard output. Save it in your shell's completion directory, or source it from the
    /// shell's startup file.
    Completions(Completions),
    /// Print the man page, or write one for each command into a directory
    ///
    /// The pages are in roff format and are generated from this help text. Without --dir, the page for quipu-node
    /// itself goes to standard output.
    Man(Man),
}

#[derive(Debug, Args)]
struct InitArgs {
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
    /// Take the settings, except the addresses, from this node directory, backup or node.toml
    #[arg(long, value_name = "PATH")]
    settings: Option<PathBuf>,
    /// TCP address of the health and metrics endpoints (default: 127.0.0.1, at the node's port plus 100)
    #[arg(long, value_name = "LISTEN")]
    operations: Option<SocketAddr>,
    #[command(flatten)]
    passphrase: PassphraseArgs,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Check a node directory without starting the node
    ///
    /// Validates node.toml and the TLS certificates that it names, the node's key, genesis.toml and the incarnation, as
    /// `quipu-node run` does at startup. On success, prints the node's network and listen address. It does not open the
    /// store or any port, so it is safe to use while the node is running. During `systemctl reload`, it
    /// checks only node.toml and the certificates if it lacks the key's passphrase.
    Check {
        /// The node's directory
        #[arg(long)]
        dir: PathBuf,
        #[command(flatten)]
        passphrase: PassphraseArgs,
    },
}

impl Cli {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// If the subcommand fails. The message is meant for the operator.
    pub(crate) fn run(self) -> anyhow::Result<()> {
        quipu_tls::check_setting().map_err(anyhow::Error::msg)?;
        match self.command {
            Command::Init(init) => init.run(),
            Command::Run { dir, passphrase, log } => run(&dir, &passphrase, log.as_deref()),
            Command::Rotate { dir, address, passphrase } => {
                owner::check_node(&dir)?;
                let public = node_dir::generate_next_key(&dir, address, next_passphrase(&dir, &passphrase)?.as_deref());
                let public = public.map_err(|error| explain_next_key(&dir, error))?;
                share_next_key(&dir);
                let file = dir.join(NEXT_PUBLIC_FILE);
                print_stdout(&format!(
                    "next key     {}\npublic file  {}\n\
                     Next, run `quipu node rotate {} {}`; the node then switches to the new key automatically.",
                    public.key,
                    file.display(),
                    public.name,
                    file.display(),
                ))
            }
            Command::Recover(recover) => recover.run(),
            Command::ArchivePeer(peer) => peer.run(),
            Command::Witness(witness) => witness.run(),
            Command::Completions(completions) => completions.run(),
            Command::Man(man) => man.run(),
            Command::Config { command: ConfigCommand::Check { dir, passphrase } } => {
                let prepared = match start::prepare(&dir, passphrase.read(true)?.as_deref()) {
                    // systemd sets this variable for `ExecReload`. A reload needs no key, and the settings come before that.
                    Err(StartError::Key(KeyFileError::PassphraseNeeded { .. }))
                        if std::env::var_os("MAINPID").is_some() =>
                    {
                        return print_stdout(&format!(
                            "ok: {CONFIG_FILE} is valid for a reload; without the passphrase, the key, the genesis and \
                             the archive were not checked"
                        ));
                    }
                    prepared => prepared?,
                };
                if let Some(archive) = prepared.extra.archive.as_ref().filter(|archive| archive.ring_peers().is_none())
                {
                    archive.connect(&dir).context("the [archive] section is not usable")?;
                }
                print_warnings(&prepared);
                let node = prepared.founder().map_or_else(
                    || "a node that was added after the genesis".to_owned(),
                    |node| format!("node '{}' (slot {})", node.name, node.slot),
                );
                print_stdout(&format!(
                    "ok: {node} of network '{}' {}, listens on {}",
                    prepared.genesis.name(),
                    prepared.genesis.network_id(),
                    prepared.config.listen,
                ))
            }
        }
    }
}

impl InitArgs {
    fn run(self) -> anyhow::Result<()> {
        let Self { dir, name, address, listen, settings, operations, passphrase } = self;
        let listen = listen
            .or_else(|| node_dir::default_listen_address(&address))
            .with_context(|| format!("--address {address}: expected host:port, for example node1.example.org:7400"))?;
        let mut config = node_dir::default_config(listen);
        config.operations.listen = operations.or(config.operations.listen);
        let config = match settings {
            Some(source) => NodeSettings::read(&source)?.for_node(&dir, listen, operations)?,
            None => (&config).into(),
        };
        let options = node_dir::InitOptions { dir, name, address, listen, passphrase: passphrase.read(true)? };
        let public = node_dir::init_from(&options, &config)?;
        for note in &config.notes {
            logging::print_line(&format!("quipu-node: note: {note}"));
        }
        print_stdout(&format!(
            "node '{}' created in {}\nkey          {}\nincarnation  {}\npublic file  {}\n\
             Send the public file to the person who assembles the genesis, then copy genesis.toml into the directory.",
            public.name,
            options.dir.display(),
            public.key,
            public.incarnation,
            options.dir.join(PUBLIC_FILE).display(),
        ))
    }
}

/// The passphrase for the next key. The node restarts by itself to load that key, with the passphrase that it has now.
fn next_passphrase(dir: &Path, args: &PassphraseArgs) -> anyhow::Result<Option<String>> {
    let Some(passphrase) = args.read(true)? else { return Ok(None) };
    let current = dir.join(KEY_FILE);
    // The current key may have been lost, which is a reason to rotate.
    let is_encrypted = key_file::is_encrypted(&current).ok();
    if is_encrypted == Some(false) && !args.is_option() {
        logging::print_line(&format!(
            "quipu-node: warning: {KEY_FILE} is not encrypted, so neither is the next key; to encrypt it, use \
             --passphrase-file"
        ));
        return Ok(None);
    }
    if is_encrypted != Some(true) || key_file::read(&current, Some(&passphrase)).is_err() {
        logging::print_line(&format!(
            "quipu-node: warning: {KEY_FILE} does not have this passphrase; the node can switch to the next key only \
             after you have started it with the new passphrase"
        ));
    }
    Ok(Some(passphrase))
}

/// The usual advice for a key file that exists is to move it away, but this one may be the key that the network lists.
fn explain_next_key(dir: &Path, error: node_dir::InitError) -> anyhow::Error {
    let node_dir::InitError::Key(KeyFileError::Exists { path }) = error else {
        return error.into();
    };
    anyhow::anyhow!(
        "{} already exists; nothing was changed. If `quipu node list` shows the key in {}, the node makes it the current \
         key: wait a few seconds, or start the node if it is stopped. Otherwise register that file with `quipu node rotate`. \
         Keep {NEXT_KEY_FILE} if an administrator has that file, and remove it to generate another key only if none has",
        path.display(),
        dir.join(NEXT_PUBLIC_FILE).display(),
    )
}

/// In a directory that a group shares, the node may run as another user than the one who created the next key. So that
/// key gets the group and the mode of the current one.
fn share_next_key(dir: &Path) {
    let next = dir.join(NEXT_KEY_FILE);
    if let (Ok(current), Ok(created)) = (dir.join(KEY_FILE).metadata(), next.metadata())
        && current.uid() != created.uid()
        && current.mode() & 0o040 != 0
        && let Err(error) = chown(&next, None, Some(current.gid()))
            .and_then(|()| std::fs::set_permissions(&next, current.permissions()))
    {
        logging::print_line(&format!(
            "quipu-node: warning: cannot give {NEXT_KEY_FILE} the group of {KEY_FILE}: {error}; make sure that the \
             node's user can read it"
        ));
    }
}

fn run(dir: &Path, passphrase: &PassphraseArgs, log: Option<&str>) -> anyhow::Result<()> {
    restore_process_name();
    signals::cover_start()?;
    // This may wait for a pipe, so it comes before the signals are blocked.
    let passphrase = passphrase.read(true)?;
    let stop = signals::StopSignals::block()?;
    owner::check_node(dir)?;
    // Before the configuration is read, so that no later change to it is missed.
    let hangups = signals::listen_for_sighup()?;
    let mut prepared = start::prepare(dir, passphrase.as_deref())?;
    let runtime = prepared.start_runtime().context("cannot start the async runtime")?;
    let logs = LogFilter::begin_queued(&prepared.config, log)?;
    print_warnings(&prepared);
    let reloader = Reloader::attach(&mut prepared, logs.clone(), log)?;
    runtime.spawn(signals::reload_on(hangups, reloader));
    raise_open_file_limit();
    let listened = prepared.follow_restart(std::env::var(LISTENED).ok());
    let result = runtime.block_on(start::run(prepared, logs, stop.arrival()?));
    runtime.shutdown_timeout(std::time::Duration::from_secs(2));
    match result? {
        ExitReason::BeginsAgain if !stop.has_arrived() => Err(restart_process(listened.get())),
        ExitReason::BeginsAgain | ExitReason::Stopped => {
            tracing::info!("node stopped");
            Ok(())
        }
    }
}

fn raise_open_file_limit() {
    if let Err(error) = rlimit::increase_nofile_limit(OPEN_FILE_LIMIT) {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }
}

/// The environment variable in which [`restart_process`] passes on the node's key and the addresses that it listens on.
const LISTENED: &str = "QUIPU_NODE_LISTENED";

/// Re-executes the program with the same arguments, which discards all state but keeps the process id. Returns only if
/// `exec` fails.
fn restart_process(listened: Option<&String>) -> anyhow::Error {
    use std::os::unix::process::CommandExt as _;
    logging::flush();
    signals::ignore_harmless();
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_else(|| "quipu-node".into());
    let mut command = std::process::Command::new("/proc/self/exe");
    command.envs(listened.map(|value| (LISTENED, value)));
    anyhow::Error::from(command.arg0(name).args(arguments).exec()).context("cannot restart the node")
}

/// The kernel names a process after the file that it has executed, which is `exe` after [`restart_process`].
fn restore_process_name() {
    if rustix::thread::name().is_ok_and(|name| name.as_c_str() == c"exe") {
        let _best_effort = rustix::thread::set_name(c"quipu-node");
    }
}

/// Bypasses the log filter, because a mistyped filter would hide the warning about itself.
fn print_warnings(node: &start::PreparedNode) {
    for warning in node.warnings() {
        logging::print_line(&format!("quipu-node: warning: {CONFIG_FILE}: {warning}"));
    }
}

fn print_stdout(text: &str) -> anyhow::Result<()> {
    writeln!(io::stdout().lock(), "{text}").context("cannot write to stdout")
}

/// Prints the error to stderr.
pub(crate) fn print_error(error: &anyhow::Error) {
    logging::print_line(&format!("quipu-node: {}", redact::error(&format_error_chain(error))));
}

/// Formats an error with its causes, omitting those that its message already includes.
fn format_error_chain(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    if text.contains("Too many open files") {
        text.push_str("; raise the limit with `ulimit -n`, or with LimitNOFILE in the systemd unit");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_open_files_come_with_the_way_to_raise_the_limit() {
        let error = anyhow::Error::from(io::Error::from(rustix::io::Errno::MFILE)).context("cannot open the store");
        assert!(format_error_chain(&error).contains("ulimit -n"));
    }

    #[test]
    fn a_cause_that_an_error_tells_itself_is_not_told_again() {
        let cause = || io::Error::from(io::ErrorKind::PermissionDenied);
        let whole = anyhow::Error::from(cause()).context(format!("k: cannot read it: {}", cause()));
        assert_eq!(format_error_chain(&whole), format!("k: cannot read it: {}", cause()));
        let part = anyhow::Error::from(cause()).context("k");
        assert_eq!(format_error_chain(&part), format!("k: {}", cause()));
    }
}
