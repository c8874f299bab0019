//! `archive list`: prints the segments of an archive from their indexes, and what is wrong with the set of files.

use std::path::PathBuf;

use clap::Args;
use quipu_archive::{Archive, ArchiveError, SegmentName};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::TimeMs;
use quipu_ledger::verify::AuditFinding;
use rayon::prelude::*;
use serde_json::{Value, json};

use crate::args::archive::S3Args;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::audit::verify::finding_json;
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::time_text;
use crate::output::progress::Progress;
use crate::output::table::table;
use crate::session::archive::ArchiveAccess;

/// The number of indexes that are read at a time, which hides the latency of S3.
const CONCURRENT_READS: usize = 16;

/// List the segments of an archive.
#[derive(Args, Debug)]
pub(crate) struct List {
    /// The archive: a directory, s3://BUCKET/PREFIX, or ring://HOST:PORT.
    place: String,
    /// For a ring, the network's genesis file (default: --network).
    #[arg(long, value_name = "FILE")]
    genesis: Option<PathBuf>,
    #[command(flatten)]
    identity: IdentityArgs,
    #[command(flatten)]
    s3: S3Args,
}

/// What the index of a segment says.
struct Row {
    name: SegmentName,
    transactions: u64,
    bytes: u64,
    time: TimeMs,
    identity: Hash,
}

/// The segments that have a valid index, and the findings.
struct Contents {
    archive: Archive,
    rows: Vec<Row>,
    findings: Vec<AuditFinding>,
}

impl List {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let access = ArchiveAccess::new(&self.s3, self.genesis.as_deref(), &self.identity, global, output);
        let contents = Contents::read(access.open(&self.place)?, output)?;
        output.data(&contents.json(), contents.text())?;
        let first = contents.findings.into_iter().next();
        first.map_or(Ok(()), |finding| Err(ArchiveError::Damaged(finding).into()))
    }
}

impl Contents {
    fn read(archive: Archive, output: Output) -> Result<Self, CliError> {
        let listing = archive.list()?;
        let progress = Progress::new(output, "segments", u64::try_from(listing.segments.len()).unwrap_or(u64::MAX));
        let pool = rayon::ThreadPoolBuilder::new().num_threads(CONCURRENT_READS).build();
        let pool = pool.map_err(|error| CliError::general("system", format!("cannot start threads: {error}")))?;
        let read = listing.segments.par_iter().map(|entry| {
            progress.advance(1);
            match Row::read(&archive, entry.name) {
                Err(ArchiveError::Damaged(finding)) => Ok(Err(finding)),
                row => row.map(Ok),
            }
        });
        let mut rows = Vec::new();
        let mut findings = listing.gaps.clone();
        for row in pool.install(|| read.collect::<Result<Vec<_>, _>>())? {
            match row {
                Ok(row) => rows.push(row),
                Err(finding) => findings.push(finding),
            }
        }
        findings.extend(listing.strays);
        Ok(Self { archive, rows, findings })
    }

    fn total(&self, of: impl Fn(&Row) -> u64) -> u64 {
        self.rows.iter().map(of).fold(0, u64::saturating_add)
    }

    fn json(&self) -> Value {
        json!({
            "ok": self.findings.is_empty(),
            "archive": self.archive.to_string(),
            "network": self.archive.network().to_string(),
            "segment_blocks": self.archive.segment_length().to_string(),
            "segments": self.rows.iter().map(Row::json).collect::<Vec<_>>(),
            "blocks": self.total(|row| row.name.blocks()).to_string(),
            "transactions": self.total(|row| row.transactions).to_string(),
            "bytes": self.total(|row| row.bytes).to_string(),
            "findings": self.findings.iter().map(finding_json).collect::<Vec<_>>(),
        })
    }

    fn text(&self) -> String {
        let mut segments = table(&["FIRST", "LAST", "TRANSACTIONS", "BYTES", "TIME", "IDENTITY"]);
        segments.add_rows(self.rows.iter().map(Row::cells));
        let mut lines = vec![
            segments.trim_fmt(),
            format!("network       {}", self.archive.network()),
            format!(
                "total         {} segment(s), {} blocks, {} transactions, {} bytes",
                self.rows.len(),
                self.total(|row| row.name.blocks()),
                self.total(|row| row.transactions),
                self.total(|row| row.bytes),
            ),
        ];
        let findings = self.findings.iter();
        lines.extend(findings.map(|finding| format!("finding       [{}] {finding}", finding.kind)));
        lines.join("\n")
    }
}

impl Row {
    fn read(archive: &Archive, name: SegmentName) -> Result<Self, ArchiveError> {
        let segment = archive.segment(name.last)?;
        Ok(Self {
            name: segment.name(),
            transactions: segment.transactions(),
            bytes: segment.bytes(),
            time: segment.time(),
            identity: segment.identity(),
        })
    }

    fn json(&self) -> Value {
        json!({
            "file": self.name.to_string(),
            "first": self.name.first.to_string(),
            "last": self.name.last.to_string(),
            "transactions": self.transactions.to_string(),
            "bytes": self.bytes.to_string(),
            "time": time_text(self.time),
            "identity": self.identity.to_string(),
        })
    }

    fn cells(&self) -> [String; 6] {
        [
            self.name.first.to_string(),
            self.name.last.to_string(),
            self.transactions.to_string(),
            self.bytes.to_string(),
            time_text(self.time),
            self.identity.to_string(),
        ]
    }
}
