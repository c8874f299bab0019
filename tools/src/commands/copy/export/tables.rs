//! `export --format parquet`: feeds a source to the writer of the tables, and reports what was added.

use std::path::{Path, PathBuf};

use quipu_analytics::tables::{Table, TableWriter, TablesError, TablesSummary};
use quipu_ledger::recorded::ContextError;
use serde_json::{Value, json};

use crate::args::GlobalArgs;
use crate::commands::audit::sharded_source::shard_line;
use crate::commands::audit::source::{ChainSource, SourceArgs};
use crate::error::CliError;
use crate::output::Output;
use crate::output::progress::Progress;

/// Refuses a URL, which would otherwise create a local directory such as `s3:`.
pub(super) fn require_local(dir: &Path) -> Result<(), CliError> {
    if dir.to_string_lossy().contains("://") {
        let text = format!("--out must be a local directory, not the URL {}", dir.display());
        return Err(CliError::usage(text).hint("export to a local directory, and upload that"));
    }
    Ok(())
}

/// Adds the blocks of `source` that the tables in `dir` lack.
pub(super) fn export(source: &ChainSource, dir: &Path, output: Output) -> Result<(), CliError> {
    let (json, text) = describe(update(source, dir, output)?, source, dir);
    report(&json, &text, dir, output)
}

fn report(json: &Value, text: &str, dir: &Path, output: Output) -> Result<(), CliError> {
    output.done(json, text, format_args!("the tables in {} were updated", dir.display()))
}

/// Exports each shard of a development network to the subdirectory of `dir` that is named like its own.
pub(super) fn export_shards(
    shards: &[PathBuf],
    access: &SourceArgs,
    dir: &Path,
    global: &GlobalArgs,
    output: Output,
) -> Result<(), CliError> {
    if access.genesis.is_some() {
        return Err(CliError::usage("--genesis names one ledger, but the source is a sharded network")
            .hint("omit it, or export each shard with its own genesis"));
    }
    // Queries would read those tables, and none of the shards'.
    if dir.join(Table::Blocks.name()).exists() {
        let text = format!("{} has the tables of one ledger, but the source is a sharded network", dir.display());
        return Err(CliError::general("not_tables", text).hint(
            "give --out a new directory; to continue these tables, first move them to its subdirectory for their \
             shard, such as shard1",
        ));
    }
    let mut objects = Vec::new();
    let mut texts = Vec::new();
    for shard in shards {
        let target = dir.join(shard.file_name().unwrap_or_default());
        let export = || {
            let source = access.open(&shard.to_string_lossy(), global, output)?;
            Ok(describe(update(&source, &target, output)?, &source, &target))
        };
        let incomplete = format!("the tables are incomplete, because the export stopped at {}", shard.display());
        let (json, text) = export().map_err(|error: CliError| error.context(incomplete))?;
        objects.push(json);
        texts.push(text);
    }
    let json = json!({"directory": dir.display().to_string(), "shards": objects});
    report(&json, &texts.join("\n\n"), dir, output)
}

fn update(source: &ChainSource, dir: &Path, output: Output) -> Result<TablesSummary, CliError> {
    let writer = TableWriter::open_upgrading(dir, source.network())?;
    let is_adding_columns = writer.is_adding_columns();
    match write_blocks(writer, source, output) {
        Err(error) if is_adding_columns && error.code == "not_whole" => {
            output.warn("the source lacks old blocks, so the tables continue in their earlier format");
            write_blocks(TableWriter::open(dir, source.network())?, source, output)
        }
        result => result,
    }
}

fn write_blocks(mut writer: TableWriter, source: &ChainSource, output: Output) -> Result<TablesSummary, CliError> {
    if Some(source.last().height) < writer.height() {
        return Ok(writer.finish_behind(source.last())?);
    }
    if writer.is_adding_columns() {
        output.note("the tables have an earlier format, so they are written again from block 0");
    }
    let first = writer.next_height();
    let total = source.last().height.next().since(first);
    let progress = Progress::new(output, "blocks", total);
    for block in source.blocks(first)? {
        writer.push(&block?.recorded)?;
        progress.advance(1);
    }
    Ok(writer.finish()?)
}

fn describe(summary: TablesSummary, source: &ChainSource, dir: &Path) -> (Value, String) {
    let last = summary.last.unwrap_or(source.last());
    let dir = dir.display();
    let blocks = summary.added_blocks;
    let transactions = summary.added_transactions;
    let behind = last.height.since(source.last().height);
    let not_executed = source.not_executed();
    let json = json!({
        "directory": dir.to_string(),
        "height": last.height.to_string(),
        "tip": last.hash.to_string(),
        "added_blocks": blocks.to_string(),
        "added_transactions": transactions.to_string(),
        "restored_files": summary.restored_files.to_string(),
        "source_behind": behind.to_string(),
        "not_executed": not_executed.to_string(),
        "is_shard": summary.is_shard,
        "has_ledger_columns": summary.has_ledger_columns,
        "has_level_4_tables": summary.has_level_4_tables,
    });
    let mut lines = vec![
        format!("tables        {dir}"),
        format!("last block    {} {}", last.height, last.hash),
        match blocks {
            0 => "added         nothing: the tables are up to date".to_owned(),
            _ => format!("added         {blocks} block(s), {transactions} transaction(s)"),
        },
    ];
    if summary.restored_files > 0 {
        lines.push(format!("restored      {} missing file(s)", summary.restored_files));
    }
    if behind > 0 {
        lines.push(format!("source        {source} is {behind} block(s) shorter than the tables"));
    }
    if not_executed > 0 {
        lines.push(format!(
            "not executed  {not_executed} newer block(s) have no outcomes: the source has not executed them"
        ));
    }
    let remedy = if summary.is_shard || summary.has_ledger_columns {
        "the next export from a source with all blocks adds them"
    } else {
        "an export to a new directory has them"
    };
    if !summary.has_ledger_columns {
        lines.push(format!("columns       those for shards and intents are missing; {remedy}"));
    }
    if !summary.has_level_4_tables {
        lines.push(format!("missing       the tables of refunds, statuses and issuers; {remedy}"));
    }
    (json, lines.join("\n") + shard_line(summary.is_shard))
}

impl From<TablesError> for CliError {
    fn from(error: TablesError) -> Self {
        match &error {
            TablesError::Io { path, source } => Self::file(path, "write", source),
            TablesError::NewerFormat(_) | TablesError::Block { source: ContextError::UpgradeNeeded(_), .. } => {
                Self::upgrade_needed(error)
            }
            TablesError::InUse(_) => Self::general("in_use", error).hint("wait until it has finished"),
            TablesError::Unrelated(_) => Self::general("not_tables", error)
                .hint("give --out a new or empty directory, or tables whose folders have no other files"),
            TablesError::OtherNetwork { .. } => {
                Self::general("other_network", error).hint("use a separate directory for each network")
            }
            TablesError::Missing { .. } => {
                Self::general("file_missing", error).hint("run the export with a source that is up to date")
            }
            TablesError::OtherChain(_) => Self::verification("other_chain", error)
                .hint("check the source with `quipu verify`; after a forced recovery, export to a new directory"),
            TablesError::Damaged(_) => Self::verification("tables_damaged", error).hint("export to a new directory"),
            _ => Self::verification("damaged", error).hint("`quipu verify` lists all problems in the source"),
        }
    }
}
