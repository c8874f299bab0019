//! `export`: writes a whole chain to one file, or as Parquet tables to a directory.
//!
//! An output file appears only when it is complete and never replaces an existing file. The source is not modified.
//! Verifying the export is left to `quipu verify`.

mod ndjson;
mod sink;
mod tables;

use std::path::PathBuf;
use std::{fs, io};

use clap::{Args, ValueEnum};
use quipu_crypto::id::{BlockId, Height};
use quipu_ledger::block::Block;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::export::ExportWriter;
use quipu_ledger::result::Outcome;
use quipu_ledger::transfer::ExportSource;
use serde_json::json;
use sink::ExportSink;

use crate::args::GlobalArgs;
use crate::commands::audit::sharded_source::{each_node_hint, is_shard_request, require_one_ledger, shard_line};
use crate::commands::audit::source::{SourceArgs, SourceBlock, SourceKind, check_network, open_error, read_error};
use crate::error::CliError;
use crate::output::progress::Progress;
use crate::output::{self, Output};
use crate::session::ledgers::shard_dirs;
use crate::session::read_genesis;

/// The warning for an archive that was written on a busy chain.
const LACKS_SEAL: &str = "only the archive's seal certifies its last blocks, and an export has no place for a seal; for \
                          `verify --certified`, give the archive itself or export a running node";

/// Export a whole chain to one file, or as Parquet tables.
#[derive(Args, Debug)]
pub(crate) struct Export {
    /// Any source that `quipu verify` takes: a running node's name or KEY@HOST:PORT, a stopped node's directory, a
    /// backup, an export file or an archive. For Parquet also: a running node's directory, or a development network.
    /// The tables of a sharded development network go to one subdirectory for each shard.
    source: PathBuf,
    /// The export format.
    #[arg(long, value_enum, default_value_t)]
    format: ExportFormat,
    /// The output file (default: standard output), or for Parquet the directory of the tables.
    #[arg(long, value_name = "PATH", required_if_eq("format", "parquet"))]
    out: Option<PathBuf>,
    #[command(flatten)]
    access: SourceArgs,
}

/// The format of an export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum ExportFormat {
    /// All signed data: `quipu verify` checks it using only the genesis, and `quipu import` creates a copy from it.
    #[default]
    Blocks,
    /// One line of JSON per block, with transactions and results, for other programs to read. Cannot be verified.
    Ndjson,
    /// Tables for SQL engines such as DuckDB and Spark. A repeated export adds what is new. Cannot be verified.
    Parquet,
}

/// A block with the outcomes that the format needs, and its certificate if no later block may carry it.
type ExportedBlock = (Block, Vec<Outcome>, Option<Certificate>);

/// An export in progress.
enum ExportFileWriter {
    Blocks(ExportWriter<ExportSink>),
    Ndjson(ExportSink),
}

impl Export {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let name = self.source.to_str();
        if let (ExportFormat::Parquet, Some(dir)) = (self.format, &self.out) {
            let name = name.ok_or_else(|| CliError::usage("the path of the source is not UTF-8"))?;
            tables::require_local(dir)?;
            let shards = shard_dirs(&self.source);
            if !shards.is_empty() {
                return tables::export_shards(&shards, &self.access, dir, global, output);
            }
            return tables::export(&self.access.open(name, global, output)?, dir, output);
        }
        require_one_ledger(&self.source, each_node_hint)?;
        let sink = ExportSink::open(self.out.as_deref(), self.format == ExportFormat::Ndjson)?;
        let name = match name {
            Some(name) if SourceKind::of(name)? != SourceKind::Directory => name,
            _ => return self.export_store(sink, output),
        };
        // Scripts rely on the code `no_store` for a file that is not a source.
        let source = self.access.open(name, global, output).map_err(|error| match &*error.code {
            "not_an_export" => CliError::general("no_store", format!("{name}: {}", error.message))
                .hint("give a node, its directory, a backup, an archive, or an export in the format `blocks`"),
            _ => error,
        })?;
        let mut certified = None;
        let mut last_with_transactions = Height::ZERO;
        let mut convert = |SourceBlock { recorded, certificate }| {
            let newest = certificate.as_ref().or(recorded.block().body().certificate.as_ref());
            certified = certified.max(newest.map(|newest| newest.height));
            if recorded.block().header().has_transactions() {
                last_with_transactions = recorded.height();
            }
            let is_end_of_archive = source.last_segment().is_some() && recorded.height() == source.last().height;
            if is_end_of_archive && certified.is_some_and(|certified| certified < last_with_transactions) {
                output.warn(LACKS_SEAL);
            }
            (recorded.block().clone(), recorded.outcomes().to_vec(), certificate)
        };
        let blocks = source.blocks(Height::ZERO)?.map(|read| read.map(&mut convert));
        self.write(blocks, source.last(), sink, output)
    }

    /// Exports a store. Unlike other sources, it can have committed blocks without outcomes, and these are included.
    fn export_store(&self, sink: ExportSink, output: Output) -> Result<(), CliError> {
        let genesis = self.access.genesis.as_deref().map(read_genesis).transpose()?;
        let chain = ExportSource::open(&self.source).map_err(open_error)?;
        let genesis = genesis.map(|genesis| genesis.block());
        check_network(genesis.as_ref(), self.source.display(), chain.network())?;
        let blocks = chain.blocks().map(|read| {
            let (block, certificate) = read?;
            let outcomes = if self.format == ExportFormat::Ndjson || block.transactions().iter().any(is_shard_request) {
                chain.outcomes(block.header().height)?.unwrap_or_default()
            } else {
                Vec::new()
            };
            Ok((block, outcomes, certificate.cloned()))
        });
        self.write(blocks.map(|read| read.map_err(read_error)), chain.last(), sink, output)
    }

    /// Writes the blocks, which end with `last`, and prints the summary.
    fn write(
        &self,
        blocks: impl Iterator<Item = Result<ExportedBlock, CliError>>,
        last: BlockId,
        sink: ExportSink,
        output: Output,
    ) -> Result<(), CliError> {
        let write_error = |error: io::Error| match &self.out {
            Some(file) => CliError::file(file, "write", &error),
            None => output::stdout_error(&error),
        };
        let progress = Progress::new(output, "blocks", 0);
        let mut export = ExportFileWriter::new(self.format, sink).map_err(write_error)?;
        let mut transactions = 0_u64;
        let mut is_shard = false;
        for exported in blocks {
            let (block, outcomes, certificate) = exported?;
            let count = u64::try_from(block.transactions().len()).unwrap_or(u64::MAX);
            transactions = transactions.saturating_add(count);
            let mut executed = block.transactions().iter().zip(&outcomes);
            is_shard |= executed.any(|(signed, outcome)| *outcome == Outcome::Applied && is_shard_request(signed));
            match &mut export {
                ExportFileWriter::Blocks(writer) => writer.put(&block, certificate.as_ref()),
                ExportFileWriter::Ndjson(sink) => ndjson::write(&block, &outcomes, sink),
            }
            .map_err(write_error)?;
            progress.set(block.header().height.next().get(), last.height.next().get());
        }
        export.finish().map_err(write_error)?;
        drop(progress);
        self.print_summary(last, transactions, is_shard, output)
    }

    fn print_summary(&self, last: BlockId, transactions: u64, is_shard: bool, output: Output) -> Result<(), CliError> {
        let text = format!(
            "last block    {} {}\ntransactions  {transactions}{}",
            last.height,
            last.hash,
            shard_line(is_shard)
        );
        let Some(path) = &self.out else {
            output.note(text);
            output.warn_all((is_shard && output.is_json()).then(|| shard_line(true).trim()));
            return Ok(());
        };
        let length = fs::metadata(path).map_err(|error| CliError::file(path, "read", &error))?;
        let file = path.display();
        let length = length.len();
        let json = json!({
            "file": path,
            "bytes": length.to_string(),
            "height": last.height.to_string(),
            "tip": last.hash.to_string(),
            "transactions": transactions.to_string(),
            "is_shard": is_shard,
        });
        let text = format!("export        {file}, {length} bytes\n{text}");
        output.done(&json, text, format_args!("the export {file} was written"))
    }
}

impl ExportFileWriter {
    fn new(format: ExportFormat, sink: ExportSink) -> io::Result<Self> {
        if format == ExportFormat::Ndjson {
            return Ok(Self::Ndjson(sink));
        }
        ExportWriter::begin(sink).map(Self::Blocks)
    }

    fn finish(self) -> io::Result<()> {
        match self {
            Self::Blocks(writer) => writer.end()?.finish(),
            Self::Ndjson(sink) => sink.finish(),
        }
    }
}
