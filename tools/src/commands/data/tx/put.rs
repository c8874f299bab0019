//! `tx put`: sets one key to a value, or to the hash of a file.

use std::path::PathBuf;

use clap::Args;
use quipu_ledger::limits::MAX_TRANSACTION_BYTES;
use quipu_ledger::operation::Operation;

use super::send::SendArgs;
use super::target::KeyArgs;
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::input;
use crate::output::Output;
use crate::output::format::read_bytes;
use crate::rpc::claims::ClaimArgs;

/// Set a key to a value, in one signed transaction, and wait until it is executed.
#[derive(Args, Debug)]
pub(crate) struct Put {
    #[command(flatten)]
    target: KeyArgs,
    /// The new value.
    #[arg(required_unless_present_any = ["value_file", "hash_file"], conflicts_with_all = ["value_file", "hash_file"])]
    value: Option<String>,
    /// Take the value from a file; `-` is standard input.
    #[arg(long, value_name = "FILE", conflicts_with = "hash_file")]
    value_file: Option<PathBuf>,
    /// Store the hash of a file of any size as the value: `sha256:` and the digest that `sha256sum` prints. `-` is
    /// standard input. `receipt verify --file` checks a file against it.
    #[arg(long, value_name = "FILE")]
    hash_file: Option<PathBuf>,
    #[command(flatten)]
    claims: ClaimArgs,
    #[command(flatten)]
    sending: SendArgs,
}

impl Put {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let value = self.value()?;
        let put = |namespace, key| Operation::Put { namespace, key, value };
        let operations = self.target.operations(put)?;
        self.sending.run_with_claims(global, output, &operations, &self.claims, &self.target.namespace)
    }

    fn value(&self) -> Result<Vec<u8>, CliError> {
        if let Some(path) = &self.hash_file {
            return input::hash(path).map(String::into_bytes);
        }
        let Some(path) = &self.value_file else {
            return read_bytes(self.value.as_deref().unwrap_or_default(), self.target.hex);
        };
        let value = input::read(path, MAX_TRANSACTION_BYTES)?.ok_or_else(|| {
            let name = input::name(path);
            CliError::usage(format!("{name}: exceeds the maximum transaction size ({MAX_TRANSACTION_BYTES} bytes)"))
                .hint("keep the file elsewhere, and store its hash with --hash-file")
        })?;
        if self.target.hex { read_bytes(String::from_utf8_lossy(&value).trim(), true) } else { Ok(value) }
    }
}
