//! `archive create`: adds the blocks of a source that an archive lacks.

use std::path::Path;

use clap::Args;
use quipu_archive::{Archive, ArchiveError, ArchiveWriter, Listing, MANIFEST_FILE, SegmentLength};
use quipu_crypto::id::Height;
use quipu_ledger::verify::{self, AuditFinding, FindingKind, FindingLocation};
use quipu_node::config::owner;
use serde_json::{Value, json};

use crate::args::GlobalArgs;
use crate::args::archive::check_mount;
use crate::commands::audit::source::{ChainSource, SourceArgs};
use crate::error::CliError;
use crate::output::Output;
use crate::output::progress::Progress;

/// Create an archive, or add the blocks that it lacks.
#[derive(Args, Debug)]
pub(crate) struct Create {
    /// Where the blocks come from: a running node (its name in the genesis, KEY@HOST:PORT or its directory), a stopped
    /// node's directory, a backup, the directory of a development network, an export file, or another archive.
    source: String,
    /// The archive: a directory, s3://BUCKET/PREFIX, or ring://HOST:PORT.
    #[arg(long, value_name = "PLACE")]
    to: String,
    /// The number of blocks in a segment of a new archive: a power of two up to 1024 (default: 1024).
    #[arg(long, value_name = "N")]
    segment_blocks: Option<SegmentLength>,
    #[command(flatten)]
    access: SourceArgs,
}

/// What a run has done.
struct Summary {
    before: Listing,
    after: Listing,
    /// The number of segments that were uploaded.
    segments: u64,
    /// Their size.
    bytes: u64,
}

impl Create {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        check_mount(&self.to)?;
        // `verify` and `import` would not see an archive there.
        if verify::has_store(Path::new(&self.to)) {
            let text = format!("{} holds a node's data, so it cannot hold an archive", self.to);
            return Err(CliError::usage(text).hint("give --to a directory of its own"));
        }
        if quipu_ring::check_addresses(std::slice::from_ref(&self.to)).is_ok() {
            let hint = format!("write ring://{0} for archive peers, or ./{0} for a directory", self.to);
            return Err(CliError::usage(format!("{} looks like an address", self.to)).hint(hint));
        }
        // A node may be writing to this archive.
        if Path::new(&self.to).join(MANIFEST_FILE).exists() {
            owner::check(Path::new(&self.to), MANIFEST_FILE)?;
        }
        let backend = self.access.archives(global, output).connect(&self.to)?;
        let source = self.access.open(&self.source, global, output)?;
        match Archive::open(backend.clone()) {
            Err(ArchiveError::NoArchive(_)) => {
                // A source that has pruned its first blocks must not leave an empty archive. Block 0 is never pruned.
                let mut first_blocks = source.blocks(Height::ZERO)?.take(2);
                first_blocks.try_for_each(|block| block.map(drop))?;
            }
            Err(ArchiveError::Damaged(finding)) if finding.kind == FindingKind::MissingFile.code() => {
                Archive::restore_manifest(backend.clone(), source.network(), self.segment_blocks)?;
                output.warn("the archive had no manifest, so a new one was written");
            }
            opened => drop(opened?),
        }
        let archive = Archive::open_or_create(backend, source.network(), self.segment_blocks)?;
        let summary = update(&archive, &source, output)?;
        let json = summary.json(&archive, &source);
        let text = summary.text(&archive, &source);
        output.done(&json, text, format_args!("the archive {archive} was updated"))?;
        summary.after.gaps.first().map_or(Ok(()), |gap| {
            let hint = "run the command again with a source that has these blocks and a later certificate";
            Err(CliError::from(ArchiveError::Damaged(gap.clone())).hint(hint))
        })
    }
}

/// Fills each gap of the archive, and then appends to it.
fn update(archive: &Archive, source: &ChainSource, output: Output) -> Result<Summary, CliError> {
    let before = archive.list()?;
    check_source_end(archive, source)?;
    let progress = Progress::new(output, "blocks", 0);
    let mut segments = 0_u64;
    let mut bytes = 0_u64;
    loop {
        let mut writer = ArchiveWriter::open(archive.clone(), &std::env::temp_dir())?;
        let mut entries = before.segments.iter().map(|entry| entry.name);
        let after_gap = entries.find(|name| name.first > writer.next_height());
        let is_at_end = append(&mut writer, source, after_gap.map(|name| name.last), &progress)?;
        segments = segments.saturating_add(writer.totals().segments);
        bytes = bytes.saturating_add(writer.totals().bytes);
        if is_at_end {
            let after = writer.archive().list()?;
            return Ok(Summary { before, after, segments, bytes });
        }
    }
}

/// Compares the source's last block with the archive's, if that has one at this height. A longer source is compared
/// by the writer.
fn check_source_end(archive: &Archive, source: &ChainSource) -> Result<(), ArchiveError> {
    let last = source.last();
    match archive.find_segment(last.height)? {
        Some(segment) if segment.block(last.height)?.block().id() != last => Err(ArchiveError::Refused(AuditFinding {
            place: FindingLocation::Height(last.height),
            kind: FindingKind::Fork.code(),
            detail: "the archive has a different block at this height".to_owned(),
        })),
        _ => Ok(()),
    }
}

/// Gives the writer the source's blocks, and returns whether it has had all of them. It stops early once the writer has
/// reached `until`, the end of the segment after a gap, which shows that this segment is of the same chain.
fn append(
    writer: &mut ArchiveWriter,
    source: &ChainSource,
    until: Option<Height>,
    progress: &Progress,
) -> Result<bool, CliError> {
    let first = writer.next_height();
    let total = source.last().height.next().since(first);
    for (block, done) in source.blocks(first)?.zip(1..) {
        let block = block?;
        writer.push(&block.recorded)?;
        if let Some(certificate) = &block.certificate {
            writer.certify(certificate)?;
        }
        progress.set(done, total);
        if until.is_some() && writer.stored() >= until {
            return Ok(false);
        }
    }
    match source.last_segment() {
        Some(segment) => writer.flush_with_seal_of(segment)?,
        None => writer.flush()?,
    }
    Ok(true)
}

impl Summary {
    fn added_blocks(&self) -> u64 {
        let blocks = |listing: &Listing| listing.segments.iter().map(|entry| entry.name.blocks()).sum::<u64>();
        blocks(&self.after).saturating_sub(blocks(&self.before))
    }

    /// The number of blocks of the source that no certificate in it covers, and that the archive therefore lacks.
    fn waiting(&self, source: &ChainSource) -> u64 {
        let end = self.after.segments.last().map(|entry| entry.name.last.next());
        source.last().height.next().since(end.unwrap_or_default())
    }

    /// The number of blocks by which the source is shorter than the archive.
    fn source_behind(&self, source: &ChainSource) -> u64 {
        self.after.last().unwrap_or_default().since(source.last().height)
    }

    fn json(&self, archive: &Archive, source: &ChainSource) -> Value {
        json!({
            "archive": archive.to_string(),
            "network": archive.network().to_string(),
            "height": self.after.last().map(|last| last.to_string()),
            "segments": self.after.segments.len().to_string(),
            "added_blocks": self.added_blocks().to_string(),
            "written_segments": self.segments.to_string(),
            "written_bytes": self.bytes.to_string(),
            "source_height": source.last().height.to_string(),
            "source_behind": self.source_behind(source).to_string(),
            "waiting": self.waiting(source).to_string(),
            "not_executed": source.not_executed().to_string(),
        })
    }

    fn text(&self, archive: &Archive, source: &ChainSource) -> String {
        let blocks = self.after.last().map_or_else(
            || "none".to_owned(),
            |last| format!("0 to {last}, in {} segment(s)", self.after.contiguous().len()),
        );
        let added = match self.added_blocks() {
            0 if self.after.gaps.is_empty() && self.waiting(source) == 0 => {
                "nothing: the archive is up to date".to_owned()
            }
            0 => "nothing".to_owned(),
            count => format!("{count} block(s); wrote {} segment(s), {} bytes", self.segments, self.bytes),
        };
        let mut lines = vec![
            format!("archive       {archive}"),
            format!("blocks        {blocks}"),
            format!("added         {added}"),
        ];
        let behind = self.source_behind(source);
        let waiting = self.waiting(source);
        if behind > 0 {
            lines.push(format!("source        {source} is {behind} block(s) shorter than the archive"));
        }
        if waiting > 0 {
            lines.push(format!("waiting       {waiting} newer block(s) wait for a certificate"));
        }
        if source.not_executed() > 0 {
            let count = source.not_executed();
            lines.push(format!(
                "not executed  {count} newer block(s) have no outcomes: the source has not executed them"
            ));
        }
        lines.join("\n")
    }
}
