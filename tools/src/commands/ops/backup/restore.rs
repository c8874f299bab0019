//! `backup restore`: creates a node directory from a backup and prints the operator's next steps.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use quipu_ledger::backup::{BackupError, BackupManifest};
use quipu_node::backup::{RestoreError, RestoredNode, restore_with};
use quipu_node::config::node_dir::{InitOptions, default_config, default_listen_address};
use quipu_node::config::{ConfigError, NewConfig, NodeSettings, PUBLIC_FILE};
use quipu_node::passphrase::PassphraseArgs;
use quipu_node::start::{self, index_space};
use serde_json::json;

use crate::error::CliError;
use crate::output::Output;
use crate::output::progress::Progress;

/// Create a new node directory from a backup.
#[derive(Args, Debug)]
pub(crate) struct Restore {
    /// The backup directory.
    backup: PathBuf,
    /// The node directory to create. It may already exist if it is empty, and then keeps its owner and mode.
    dir: PathBuf,
    /// The network's genesis file, from a trusted source.
    #[arg(long, value_name = "FILE")]
    genesis: PathBuf,
    /// Address at which other nodes will reach the new node (UDP).
    #[arg(long, value_name = "HOST:PORT")]
    address: String,
    /// Address to listen on (default: the port of --address on every interface).
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// Take the settings from this node directory, backup or node.toml (default: those in the backup).
    #[arg(long, value_name = "PATH")]
    settings: Option<PathBuf>,
    /// Ignore the settings in the backup, as you should if it is that of another organisation's node.
    #[arg(long, conflicts_with = "settings")]
    default_settings: bool,
    /// Name of the new node (default: the name of the backed-up node, which it replaces).
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    #[command(flatten)]
    passphrase: PassphraseArgs,
}

impl Restore {
    pub(super) fn run(&self, output: Output) -> Result<(), CliError> {
        let listen = self.listen.or_else(|| default_listen_address(&self.address)).ok_or_else(|| {
            CliError::usage(format!("--address {}: the port is missing", self.address))
                .hint("give HOST:PORT, for example node1.example.org:7400")
        })?;
        let name = match &self.name {
            Some(name) => name.clone(),
            None => {
                super::require_exists(&self.backup)?;
                BackupManifest::read(&self.backup).map_err(RestoreError::from).map_err(restore_error)?.node
            }
        };
        let config = self.config(listen).map_err(|error| {
            CliError::general("config", error)
                .hint("nothing was created; give other settings with --settings, or pass --default-settings")
        })?;
        output.warn_all(self.passphrase.warning());
        let options = InitOptions {
            dir: self.dir.clone(),
            name,
            address: self.address.clone(),
            listen,
            passphrase: self.passphrase.read(false)?,
        };
        super::require_exists(&self.backup)?;
        let progress = Progress::new(output, "bytes", 0);
        let restored = restore_with(&self.backup, &self.genesis, &options, &config, &mut |done, total| {
            progress.set(done, total);
        });
        drop(progress);
        let restored = restored.map_err(restore_error)?;
        let mut notes = config.notes;
        if let Ok(node) = start::prepare(&self.dir, options.passphrase.as_deref())
            && let Err(error) = index_space::check_before_opening(&node)
        {
            notes.push(format!("the node will refuse to start: {error}"));
        }
        self.print_result(&restored, &notes, output)
    }

    fn config(&self, listen: SocketAddr) -> Result<NewConfig, ConfigError> {
        let mut default = NewConfig::from(&default_config(listen));
        let settings = match &self.settings {
            Some(source) => Some(NodeSettings::read(source)?),
            None if self.default_settings => return Ok(default),
            None => NodeSettings::of_backup(&self.backup)?,
        };
        let Some(settings) = settings else {
            let note = "the backup holds no settings, so the node runs Raft and has no [archive]; check its node.toml";
            default.notes.push(note.to_owned());
            return Ok(default);
        };
        settings.for_node(&self.dir, listen, None)
    }

    fn print_result(&self, restored: &RestoredNode, notes: &[String], output: Output) -> Result<(), CliError> {
        let RestoredNode { public, manifest } = restored;
        let dir = self.dir.display();
        let file = self.dir.join(PUBLIC_FILE);
        let tip = manifest.standing.tip;
        let json = json!({
            "dir": self.dir,
            "name": public.name,
            "key": public.key.to_string(),
            "incarnation": public.incarnation.to_string(),
            "public_file": file,
            "height": tip.height.to_string(),
            "tip": tip.hash.to_string(),
            "notes": notes,
        });
        let text = format!(
            "node '{}' created in {dir}, with the chain up to block {}\nkey          {}\n\
                 incarnation  {}\npublic file  {}\n\
                 This is a new node: the other nodes reject it until a membership change \
                 admits it. Give its public file to the administrators for `quipu node replace`, then start it \
                 like any other node.",
            public.name,
            tip.height,
            public.key,
            public.incarnation,
            file.display(),
        );
        output.warn_all(notes);
        output.done(&json, text, format_args!("the node in {dir} was created"))
    }
}

fn restore_error(error: RestoreError) -> CliError {
    match &error {
        RestoreError::Store(cause) | RestoreError::Backup(BackupError::Store(cause)) if cause.is_upgrade_needed() => {
            CliError::upgrade_needed(error)
        }
        RestoreError::WrongNetwork { .. }
        | RestoreError::Backup(
            BackupError::NoManifest { .. }
            | BackupError::Manifest { .. }
            | BackupError::WrongFile { .. }
            | BackupError::WrongStore { .. },
        ) => CliError::verification("wrong_backup", error)
            .hint("nothing was created; `quipu backup verify` lists all problems in a backup"),
        RestoreError::Exists { .. } | RestoreError::Left { .. } => CliError::general("exists", error),
        _ => CliError::general("not_restored", error),
    }
}
