//! `tx apply`: one atomic transaction from a file of operations.

mod file;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use clap::Args;
use quipu_ledger::operation::Namespace;

use super::send::SendArgs;
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::input;
use crate::output::Output;
use crate::output::format::read_namespace;

/// The largest file of operations. A full transaction fits, even in hex, indented and in UTF-16.
const MAX_FILE_BYTES: usize = 4 * 1024 * 1024;
const EXAMPLE: &str = r#"[{"op": "require", "key": "a", "absent": true}, {"op": "put", "key": "a", "value": "1"}]"#;

/// Apply a JSON list of operations as one atomic transaction, and wait until it is executed.
#[derive(Args, Debug)]
pub(crate) struct Apply {
    /// A JSON list of operations, at most 4 MiB; `-` is standard input.
    ///
    /// Each operation is an object with "op" ("put", "delete" or "require"), "key" and optionally "namespace". A put
    /// also has "value". A require has one of "absent": true, "present": true, "value" or "version":
    /// "HEIGHT.POSITION". Keys and values are strings, or {"hex": "00ff"} for binary data.
    file: PathBuf,
    /// The namespace of the operations that do not name one.
    #[arg(long, default_value = "default", value_parser = read_namespace)]
    namespace: Namespace,
    #[command(flatten)]
    sending: SendArgs,
}

impl Apply {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let name = input::name(&self.file);
        let bytes = input::read(&self.file, MAX_FILE_BYTES)?.ok_or_else(|| {
            CliError::usage(format!(
                "{name}: a file of operations has at most {MAX_FILE_BYTES} bytes"
            ))
            .hint("split it into several transactions, or use `quipu tx import`")
        })?;
        let operations = file::parse(&bytes, &self.namespace).map_err(|problem| {
            CliError::usage(format!("{name}: {problem}")).hint(format!("nothing was sent; a valid file is {EXAMPLE}"))
        })?;
        self.sending.run(global, output, &operations)
    }
}
