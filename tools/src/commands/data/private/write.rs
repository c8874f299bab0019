//! `private put`, `share` and `erase`: the commands of a key's owner.

use std::path::PathBuf;

use clap::Args;
use quipu_client::private::{MAX_VALUE_BYTES, PrivateError};
use quipu_client::protocol::Consistency;
use serde::Serialize;
use zeroize::Zeroizing;

use super::args::{PrivateArgs, warn_if_new};
use super::view::{access_json, access_text, print_write};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::input;
use crate::output::Output;
use crate::output::format::{to_json, with_fields};
use crate::output::text::counted;
use crate::rpc::at::{At, height_at};
use crate::session::{SUBMIT_TIMEOUT, Session};

#[derive(Args, Debug)]
pub(crate) struct Put {
    /// The key: at most 1,016 bytes, without a leading dot. It can never be erased, so put no personal data in it.
    key: String,
    /// The file with the value, at most 64 MiB; `-` is standard input.
    #[arg(long, value_name = "FILE")]
    value_file: PathBuf,
    /// The organisations that may read the value, in addition to the key's existing readers.
    #[arg(long, value_name = "ORG,...", value_delimiter = ',')]
    readers: Vec<String>,
    #[command(flatten)]
    args: PrivateArgs,
    #[command(flatten)]
    member: IdentityArgs,
}

impl Put {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let (vault, identity) = self.args.open()?;
        // The path is left out of errors, because it may be the value itself.
        let value = input::read(&self.value_file, MAX_VALUE_BYTES).map_err(|mut error| {
            error.message = error.message.replacen(&input::name(&self.value_file), "--value-file", 1);
            error.hint("pass the path of a file, or `-` and the value on standard input")
        })?;
        let too_large = || CliError::usage("--value-file: the value exceeds 64 MiB").hint("split it over several keys");
        let value = Zeroizing::new(value.ok_or_else(too_large)?);
        let readers = Vec::from_iter(self.readers.iter().filter(|name| !name.is_empty()).cloned());
        let session = Session::open(global, &self.member)?;
        let stored = self.args.run(&session, SUBMIT_TIMEOUT, async |private| {
            warn_if_new(&vault, output, "a put creates a new one").await;
            private.put(&vault, &identity, &self.key, &value, &readers).await
        })?;
        output.warn_all(&stored.warnings);
        let json = access_json(&self.args.namespace, &self.key, &stored.access);
        let json = with_fields(json, [("hash", to_json(stored.hash)), ("left_out", to_json(stored.left_out))]);
        print_write(output, Some(stored.applied), json, &access_text(&stored.access))
    }
}

#[derive(Args, Debug)]
pub(crate) struct Share {
    /// The key to share.
    key: String,
    /// The organisation that becomes a reader. It must have run `private init`.
    #[arg(long, value_name = "ORG")]
    with: String,
    /// Also share the versions that were current at these heights, times or dates. `quipu history` lists them.
    #[arg(long, value_name = "WHEN,...", value_delimiter = ',')]
    at: Vec<At>,
    #[command(flatten)]
    args: PrivateArgs,
    #[command(flatten)]
    member: IdentityArgs,
}

impl Share {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let (vault, identity) = self.args.open()?;
        let session = Session::open(global, &self.member)?;
        let shared = self.args.run(&session, SUBMIT_TIMEOUT, async |private| {
            let reader = session.reader();
            let mut heights = Vec::new();
            for at in &self.at {
                heights.push(height_at(*at, &reader, Consistency::Linearizable, output).await?);
            }
            private.share_versions(&vault, &identity, &self.key, &self.with, &heights).await
        })?;
        output.warn_all(&shared.warnings);
        let json = access_json(&self.args.namespace, &self.key, &shared.access);
        print_write(output, shared.applied, json, &access_text(&shared.access))
    }
}

#[derive(Args, Debug)]
pub(crate) struct Erase {
    /// The key to erase.
    key: String,
    #[command(flatten)]
    args: PrivateArgs,
    #[command(flatten)]
    member: IdentityArgs,
}

#[derive(Serialize)]
struct EraseView<'a> {
    namespace: &'a str,
    key: &'a str,
    deleted: String,
}

impl Erase {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let vault = self.args.vault()?;
        let namespace = self.args.namespace.as_str();
        let session = Session::open(global, &self.member)?;
        let erased = self.args.run(&session, SUBMIT_TIMEOUT, async |private| {
            warn_if_new(&vault, output, "no file is deleted").await;
            Ok(private.erase(&vault, &self.key).await)
        })?;
        let erased = erased.map_err(|error| match error {
            PrivateError::NotFound(_) => {
                CliError::from(error).hint("nothing was erased; check the key, --namespace and --network")
            }
            PrivateError::Vault(..) => CliError::from(error)
                .hint("the key's files may remain, even if the chain has the erasure; correct this and erase again"),
            _ => error.into(),
        })?;
        if erased.deleted == 0 && erased.applied.is_some() {
            output.warn("the vault had no file of this key; check --vault, and erase again in the right one");
        }
        let json = to_json(EraseView { namespace, key: &self.key, deleted: erased.deleted.to_string() });
        let files = counted(erased.deleted, "file");
        let text = format!("deleted {files} in {vault}; other vaults follow at their next `quipu private sync`");
        print_write(output, erased.applied, json, &text)
    }
}
