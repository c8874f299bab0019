//! The options that all `private` subcommands share.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quipu_archive::Location;
use quipu_client::private::{Identity, PrivateError, PrivateNamespace, Vault};
use quipu_ledger::display::quote_word;
use quipu_ledger::operation::Namespace;

use crate::args::archive::S3Args;
use crate::args::path_parser;
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::read_namespace;
use crate::session::Session;
use crate::used_files::{self, Role};

#[derive(Args, Debug)]
pub(super) struct PrivateArgs {
    /// The private namespace.
    #[arg(long, default_value = "private", value_parser = read_namespace)]
    pub(super) namespace: Namespace,
    /// Your organisation's age key file, with mode 0600. It decrypts, while --key signs.
    #[arg(long = "identity", value_name = "FILE", value_parser = path_parser())]
    #[arg(env = "QUIPU_IDENTITY", hide_env_values = true)]
    identity_file: Option<PathBuf>,
    /// Where the encrypted values are stored: a directory, or s3://BUCKET/PREFIX.
    #[arg(long, env = "QUIPU_VAULT", hide_env_values = true)]
    vault: Option<String>,
    #[command(flatten)]
    pub(super) s3: S3Args,
}

impl PrivateArgs {
    pub(super) fn identity_file(&self) -> Result<&Path, CliError> {
        let hint = "name your organisation's age key file with --identity or QUIPU_IDENTITY; `private init` creates it";
        let file = self.identity_file.as_deref().filter(|file| *file != "");
        let file = file.ok_or_else(|| CliError::usage("no identity was given").hint(hint))?;
        used_files::record(file, Role::Key)
    }

    pub(super) fn vault(&self) -> Result<Vault, CliError> {
        match self.vault.as_deref() {
            None | Some("") => Err(CliError::usage("no vault was given")
                .hint("give --vault or QUIPU_VAULT: a directory, or s3://BUCKET/PREFIX")),
            Some(place) => self.s3.vault(place),
        }
    }

    pub(super) fn open(&self) -> Result<(Vault, Identity), CliError> {
        Ok((self.vault()?, Identity::load(self.identity_file()?)?))
    }

    /// Runs `work` as the session's member. `timeout` is that of each request, unless `--timeout` is given.
    pub(super) fn run<T>(
        &self,
        session: &Session,
        timeout: Duration,
        work: impl AsyncFnOnce(PrivateNamespace) -> Result<T, PrivateError>,
    ) -> Result<T, CliError> {
        let network = session.genesis.network_id();
        let timeout = session.timeout.unwrap_or(timeout);
        let writer = session.client.writer_with(session.key.clone(), network, timeout);
        session.run(async { Ok(work(PrivateNamespace::open(writer, self.namespace.clone()).await?).await?) })
    }
}

/// Warns if the vault is new, because files in a mistyped one would escape their erasure.
pub(super) async fn warn_if_new(vault: &Vault, output: Output, effect: &str) {
    // The command's own use of the vault reports a failure.
    if vault.exists().await.is_ok_and(|exists| !exists) {
        let place = vault.to_string();
        output.warn(format_args!("there is no vault at {}, so {effect}; check --vault", quote_word(&place)));
    }
}

impl S3Args {
    /// The vault at `place`, which is not contacted yet.
    pub(crate) fn vault(&self, place: &str) -> Result<Vault, CliError> {
        match Location::parse(place) {
            Ok(location @ Location::S3 { .. }) => Ok(Vault::new(location.connect(|| self.settings())?)),
            _ => Ok(Vault::open(place)?),
        }
    }
}
