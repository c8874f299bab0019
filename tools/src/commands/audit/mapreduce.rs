//! `audit`: verifies an archive as map, shuffle and reduce on local threads, or runs one stage of that for a cluster.

use std::io::{self, BufWriter, Write as _};
use std::num::{NonZeroU16, NonZeroUsize};
use std::path::{Path, PathBuf};
use std::{fs, thread};

use clap::builder::TypedValueParser as _;
use clap::{Args, ValueEnum, value_parser};
use quipu_analytics::audit::{self, AuditError, Job, Stage};
use quipu_ledger::verify::{self, ChainAudit, VerifyOptions};

use super::sharded_source::{each_archive_hint, require_one_ledger};
use super::verify::{TrustArgs, raise_open_file_limit, report_json, report_text, require_no_findings};
use crate::args::archive::{S3Args, is_archive};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::{CliError, ENVIRONMENT_HINT};
use crate::output::Output;
use crate::output::progress::Progress;

/// Set on each option, because `next_help_heading` would also apply to the options declared after this group.
const CLUSTER_HEADING: &str = "Options that quipu-spark uses";

/// Verify an archive in parallel, as map, shuffle and reduce.
#[derive(Args, Debug)]
pub(crate) struct Audit {
    /// The archive: a directory, s3://BUCKET/PREFIX, or ring://HOST:PORT.
    archive: String,
    #[command(flatten)]
    trust: TrustArgs,
    /// The number of threads, up to 1024 (default: one for each core).
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=1024).try_map(NonZeroU16::try_from))]
    threads: Option<NonZeroU16>,
    /// The directory for temporary files (default: TMPDIR). They take 200 bytes for a put, 700 for a payment.
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    /// Run only one task of this stage, from packets on standard input to packets on standard output.
    #[arg(long, help_heading = CLUSTER_HEADING, value_enum, conflicts_with = "threads")]
    stage: Option<StageArg>,
    /// The number of partitions of each shuffle, up to 4096 (default: 1).
    #[arg(
        long,
        help_heading = CLUSTER_HEADING,
        value_name = "N",
        requires = "stage",
        value_parser = value_parser!(u16).range(1..=4096).try_map(NonZeroU16::try_from)
    )]
    partitions: Option<NonZeroU16>,
    #[command(flatten)]
    identity: IdentityArgs,
    #[command(flatten)]
    s3: S3Args,
}

/// The command-line form of [`Stage`].
#[derive(Clone, Copy, Debug, ValueEnum)]
enum StageArg {
    /// Write one task for each segment.
    List,
    /// Check segments, and write their reads and writes.
    Map,
    /// Check that the segments fit together.
    Plan,
    /// Find the value that each read sees.
    Reduce,
    /// Execute blocks with those values.
    Replay,
    /// Print the report.
    Report,
}

impl From<StageArg> for Stage {
    fn from(stage: StageArg) -> Self {
        match stage {
            StageArg::List => Self::List,
            StageArg::Map => Self::Map,
            StageArg::Plan => Self::Plan,
            StageArg::Reduce => Self::Reduce,
            StageArg::Replay => Self::Replay,
            StageArg::Report => Self::Report,
        }
    }
}

impl Audit {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        require_one_ledger(Path::new(&self.archive), each_archive_hint)?;
        let archives = self.trust.archives(&self.s3, &self.identity, global, output);
        let genesis = self.trust.genesis_block()?;
        if let Some(dir) = &self.scratch {
            fs::create_dir_all(dir).map_err(|error| CliError::file(dir, "create", &error))?;
        }
        let options = VerifyOptions { scratch: self.scratch.clone(), ..self.trust.options() };
        raise_open_file_limit();
        let job = Job::new(archives.connect(&self.archive)?, genesis, options);
        let mut job = job.map_err(|error| self.open_error(error))?;
        job.partitions = self.partitions.unwrap_or(job.partitions);
        let audit = match self.stage {
            Some(stage) => run_stage(&job, stage.into())?,
            None => Some(self.run_locally(job, output)?),
        };
        let Some(audit) = audit else { return Ok(()) };
        output.data(&report_json(&audit), report_text(&audit))?;
        require_no_findings(&audit.report)
    }

    /// Explains the mistake of giving `audit` another kind of copy, which `verify` would accept.
    fn open_error(&self, error: AuditError) -> CliError {
        let path = Path::new(&self.archive);
        if is_archive(&self.archive).unwrap_or(true) || !(path.is_file() || verify::has_store(path)) {
            return error.into();
        }
        CliError::general("no_archive", format!("{} is not an archive", self.archive))
            .hint("check an export or a node's data with `quipu verify`, or archive it with `quipu archive create`")
    }

    fn run_locally(&self, job: Job, output: Output) -> Result<ChainAudit, AuditError> {
        let cores = || thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
        let bar = Progress::new(output, "segments", 0);
        job.run_locally(self.threads.map_or_else(cores, NonZeroUsize::from), &|progress| {
            bar.message(match progress.stage {
                Stage::Reduce => "2/3 reduce",
                Stage::Replay => "3/3 replay",
                _ => "1/3 map",
            });
            bar.set(progress.done, progress.total);
        })
    }
}

fn run_stage(job: &Job, stage: Stage) -> Result<Option<ChainAudit>, AuditError> {
    let input = audit::read_packets(io::stdin().lock()).map(|packet| packet.map_err(AuditError::Transfer));
    let mut stdout = BufWriter::new(io::stdout().lock());
    let mut send =
        |partition, packet: &[u8]| audit::write_packet(&mut stdout, partition, packet).map_err(AuditError::Transfer);
    let audit = job.run_stage(stage, input, &mut send)?;
    stdout.flush().map_err(AuditError::Transfer)?;
    Ok(audit)
}

impl From<AuditError> for CliError {
    fn from(error: AuditError) -> Self {
        let (code, hint) = match error {
            AuditError::Archive(error) => return error.into(),
            AuditError::Genesis(error) => return error.into(),
            AuditError::Scratch(_) => ("scratch", "give --scratch a writable directory with enough free space"),
            AuditError::Transfer(_) | AuditError::Packets(_) => {
                ("packets", "--stage is for `quipu-spark`, which needs the same version of quipu on every machine")
            }
            AuditError::Changed(_) => (
                "changed",
                "make sure that nothing replaces segments, and audit again; if this recurs, check the storage",
            ),
            AuditError::Threads(_) => ("threads", ENVIRONMENT_HINT),
        };
        Self::general(code, error).hint(hint)
    }
}
