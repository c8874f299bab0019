//! `export`: writes the whole chain of a stopped node, a copy or a backup to one file.
//!
//! The output file appears only when it is complete and never replaces an existing file. The source is not modified.
//! Verifying the export is left to `quipu verify`.

mod ndjson;
mod sink;

use std::path::PathBuf;
use std::{fs, io};

use clap::{Args, ValueEnum};
use quipu_crypto::id::BlockId;
use quipu_ledger::export::ExportWriter;
use quipu_ledger::store::{OpenError, StoreError};
use quipu_ledger::transfer::{ExportSource, ExportSourceError};
use quipu_ledger::verify::VerifyError;
use serde_json::json;
use sink::ExportSink;

use crate::error::{CliError, ExitKind};
use crate::output::progress::Progress;
use crate::output::{self, Output};
use crate::rpc::block::BlockWithOutcomes;

/// Export the whole chain of a stopped node, a copy or a backup to one file.
#[derive(Args, Debug)]
pub(crate) struct Export {
    /// A node's directory, its data directory, a copy of it, or a backup.
    dir: PathBuf,
    /// The export format.
    #[arg(long, value_enum, default_value_t)]
    format: ExportFormat,
    /// The output file (default: standard output).
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// The format of an export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum ExportFormat {
    /// All signed data: `quipu verify` checks it using only the genesis, and `quipu import` creates a copy from it.
    #[default]
    Blocks,
    /// One line of JSON per block, with transactions and results, for other programs to read. Cannot be verified.
    Ndjson,
}

/// An export in progress.
enum ExportFileWriter {
    Blocks(ExportWriter<ExportSink>),
    Ndjson(ExportSink),
}

impl Export {
    pub(crate) fn run(&self, output: Output) -> Result<(), CliError> {
        let sink = ExportSink::open(self.out.as_deref(), self.format == ExportFormat::Ndjson)?;
        let chain = ExportSource::open(&self.dir).map_err(open_error)?;
        let progress = Progress::new(output, "blocks", 0);
        let transactions = self.write(&chain, sink, &progress)?;
        drop(progress);
        self.print_summary(chain.last(), transactions, output)
    }

    /// Writes the chain, and counts its transactions.
    fn write(&self, chain: &ExportSource, sink: ExportSink, progress: &Progress) -> Result<u64, CliError> {
        let write_error = |error: io::Error| match &self.out {
            Some(file) => CliError::file(file, "write", &error),
            None => output::stdout_error(&error),
        };
        let mut export = ExportFileWriter::new(self.format, sink).map_err(write_error)?;
        let total = chain.last().height.next().get();
        let mut transactions = 0_u64;
        for exported in chain.blocks() {
            let (block, certificate) = exported.map_err(read_error)?;
            let count = u64::try_from(block.transactions().len()).unwrap_or(u64::MAX);
            transactions = transactions.saturating_add(count);
            let done = block.header().height.next().get();
            match &mut export {
                ExportFileWriter::Blocks(writer) => writer.put(&block, certificate),
                ExportFileWriter::Ndjson(sink) => {
                    let outcomes = chain.outcomes(block.header().height).map_err(read_error)?;
                    let outcomes = outcomes.unwrap_or_default();
                    ndjson::write(&BlockWithOutcomes { block, outcomes }, sink)
                }
            }
            .map_err(write_error)?;
            progress.set(done, total);
        }
        export.finish().map_err(write_error)?;
        Ok(transactions)
    }

    fn print_summary(&self, last: BlockId, transactions: u64, output: Output) -> Result<(), CliError> {
        let text = format!(
            "last block    {} {}\ntransactions  {transactions}",
            last.height, last.hash
        );
        let Some(path) = &self.out else {
            output.note(text);
            return Ok(());
        };
        let length = fs::metadata(path).map_err(|error| CliError::file(path, "read", &error))?;
        let (file, length) = (path.display(), length.len());
        let json = json!({
            "file": path,
            "bytes": length.to_string(),
            "height": last.height.to_string(),
            "tip": last.hash.to_string(),
            "transactions": transactions.to_string(),
        });
        let text = format!("export        {file}, {length} bytes\n{text}");
        output.done(&json, text, format_args!("the export {file} was written"))
    }
}

impl ExportFileWriter {
    fn new(format: ExportFormat, sink: ExportSink) -> io::Result<Self> {
        match format {
            ExportFormat::Blocks => ExportWriter::begin(sink).map(Self::Blocks),
            ExportFormat::Ndjson => Ok(Self::Ndjson(sink)),
        }
    }

    fn finish(self) -> io::Result<()> {
        match self {
            Self::Blocks(writer) => writer.end()?.finish(),
            Self::Ndjson(sink) => sink.finish(),
        }
    }
}

fn open_error(error: ExportSourceError) -> CliError {
    let full_history_hint = "export from a node that has the full history; `quipu network status` shows which nodes do";
    match error {
        ExportSourceError::Place(error @ VerifyError::InUse { .. }) => {
            CliError::general("in_use", error).hint("stop the node, or export a backup of it: `quipu backup create`")
        }
        ExportSourceError::Place(error) => error.into(),
        ExportSourceError::Pruned { .. } | ExportSourceError::Gap { .. } => {
            CliError::general("not_whole", error).hint(full_history_hint)
        }
        ExportSourceError::Scratch(_) | ExportSourceError::Open(OpenError::Format { .. } | OpenError::InUse { .. }) => {
            CliError::general("not_opened", error)
        }
        ExportSourceError::Open(error) if error.is_upgrade_needed() => CliError::upgrade_needed(error),
        ExportSourceError::Open(error) if error.is_environmental() => CliError::environment(error),
        _ => corruption_error(error),
    }
}

fn read_error(error: StoreError) -> CliError {
    if error.is_upgrade_needed() {
        return CliError::upgrade_needed(error);
    }
    if error.is_environmental() {
        return CliError::environment(error);
    }
    corruption_error(error)
}

fn corruption_error(error: impl std::fmt::Display) -> CliError {
    CliError::new(ExitKind::Verification, "damaged", error)
        .hint("the export is incomplete; `quipu verify` lists all problems in the source directory")
}
