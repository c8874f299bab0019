//! `private get` and `disclose`: the commands that reveal a value.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::Args;
use quipu_client::private::PrivateValue;
use quipu_client::protocol::Consistency;
use quipu_crypto::id::Height;
use quipu_ledger::atomic_file;
use quipu_ledger::display::{escape_multiline, quote_word};
use quipu_ledger::operation::Version;
use serde::Serialize;
use serde_json::Value;

use super::args::PrivateArgs;
use super::view::access_json;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::input;
use crate::output::Output;
use crate::output::format::{bytes_json, to_json, with_fields};
use crate::rpc::at::{At, resolve_at, with_height};
use crate::session::{READ_TIMEOUT, Session};

/// One version of a key.
#[derive(Args, Debug)]
struct Source {
    /// The key to read.
    key: String,
    /// Read an earlier state: after the block at a height, at a time such as 2030-01-31T17:00:00+01:00, or at the start
    /// of a date in UTC (default: the latest state).
    #[arg(long, value_name = "WHEN")]
    at: Option<At>,
    #[command(flatten)]
    args: PrivateArgs,
    #[command(flatten)]
    member: IdentityArgs,
}

#[derive(Serialize)]
struct PositionView {
    height: String,
    position: String,
}

impl Source {
    /// `at` is the height that --at has selected.
    fn json(&self, found: &PrivateValue, at: Option<Height>) -> Value {
        let Version { height, position } = found.version;
        let version = to_json(PositionView { height: height.to_string(), position: position.to_string() });
        let json = access_json(&self.args.namespace, &self.key, &found.access);
        let json = with_height(json, self.at, at);
        with_fields(json, [("hash", to_json(&found.hash)), ("version", version)])
    }
}

#[derive(Args, Debug)]
pub(crate) struct Get {
    /// Print only the value's bytes, without escapes or a trailing newline.
    #[arg(long)]
    raw: bool,
    /// Write the value to this new file, with mode 0600.
    #[arg(long, value_name = "FILE", conflicts_with = "raw")]
    out: Option<PathBuf>,
    #[command(flatten)]
    source: Source,
}

impl Get {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let Source { key, at, args, member } = &self.source;
        let (vault, identity) = args.open()?;
        let session = Session::open(global, member)?;
        let (found, at) = args.run(&session, READ_TIMEOUT, async |private| {
            let at = resolve_at(*at, &session.reader(), Consistency::Linearizable, output).await?;
            Ok((private.get(&vault, &identity, key, at).await?, at))
        })?;
        let json = |field| with_fields(self.source.json(&found, at), [field]);
        match &self.out {
            Some(file) if file != "-" => {
                create(file, found.value())?;
                let text = format!("written to {}", input::name(file));
                output.done(&json(("file", to_json(file.to_string_lossy()))), &text, &text)
            }
            out if self.raw || out.is_some() => output.bytes(found.value()),
            _ if output.is_json() => output.data(&json(("value", bytes_json(found.value()))), ""),
            _ => output.line(escape_multiline(found.value())),
        }
    }
}

#[derive(Args, Debug)]
pub(crate) struct Disclose {
    /// The directory for the two files, which get mode 0600. Existing files are never replaced.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    #[command(flatten)]
    source: Source,
}

impl Disclose {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let Source { key, at, args, member } = &self.source;
        let (vault, identity) = args.open()?;
        let session = Session::open(global, member)?;
        let (disclosure, at) = args.run(&session, READ_TIMEOUT, async |private| {
            let at = resolve_at(*at, &session.reader(), Consistency::Linearizable, output).await?;
            Ok((private.disclose(&vault, &identity, key, at).await?, at))
        })?;
        let receipt = self.out.join("receipt");
        let opening = self.out.join("opening");
        fs::create_dir_all(&self.out).map_err(|error| CliError::file(&self.out, "create", &error))?;
        create(&receipt, &disclosure.receipt)?;
        create(&opening, disclosure.value.opening()).inspect_err(|_| drop(fs::remove_file(&receipt)))?;
        let receipt = input::name(&receipt);
        let opening = input::name(&opening);
        let text = format!(
            "wrote {receipt} and {opening}, which has the plain value; verify them with\n\
             quipu receipt verify {receipt} --genesis GENESIS --file {opening}",
            receipt = quote_word(&receipt),
            opening = quote_word(&opening)
        );
        let id = to_json(disclosure.transaction.to_string());
        let fields = [("id", id), ("receipt", to_json(receipt)), ("opening", to_json(opening))];
        let json = with_fields(self.source.json(&disclosure.value, at), fields);
        output.done(&json, text, "the disclosure was written")
    }
}

/// Writes a new file that only its owner can read.
fn create(path: &Path, bytes: &[u8]) -> Result<(), CliError> {
    atomic_file::create(path, bytes, 0o600).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => CliError::general("exists", format!("{} already exists", input::name(path)))
            .hint("choose another name with --out"),
        _ => CliError::file(path, "write", &error),
    })
}
