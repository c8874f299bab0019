//! The options that all verifying commands share, and running a verifier with them.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::verify::{self, ChainAudit, Level, VerifyError, VerifyOptions, VerifyPhase, VerifyReport};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{report_json, report_text, require_no_findings};
use crate::args::archive::S3Args;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::audit::sharded_source::{linked_hint, require_one_ledger};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::read_block_ref;
use crate::output::progress::Progress;
use crate::session::archive::ArchiveAccess;
use crate::session::read_genesis;

/// Verification options for every kind of copy.
#[derive(Args, Clone, Debug)]
pub(crate) struct VerifyOptionArgs {
    #[command(flatten)]
    pub(super) against: TrustArgs,
    /// How thoroughly to verify. Each level includes the checks of the previous ones and takes longer.
    #[arg(long, value_enum, default_value_t = LevelArg::Replay)]
    pub(super) level: LevelArg,
    /// Working directory for the replay (default: a temporary directory). An interrupted verification resumes from it.
    /// Its contents are trusted, so make sure that other users cannot write to it, and remove it when you no longer
    /// need it.
    #[arg(long, value_name = "DIR")]
    pub(super) scratch: Option<PathBuf>,
    /// Accept a copy that lacks old blocks because its node has pruned them or not yet fetched them. This proves less;
    /// the report lists what was not checked.
    #[arg(long)]
    pub(super) partial: bool,
    /// Fail if there are transactions above the newest certificate; only their block's proposer has signed them so far.
    #[arg(long)]
    certified: bool,
}

/// The trusted data that the blocks are verified against, whatever their source.
#[derive(Args, Clone, Debug)]
pub(crate) struct TrustArgs {
    /// The genesis file, from a trusted source.
    #[arg(long, value_name = "FILE")]
    pub(super) genesis: PathBuf,
    /// A block that the copy must contain. Detects a copy that is valid but truncated.
    #[arg(long, value_name = "HEIGHT:HASH", value_parser = read_block_ref)]
    pub(super) expect: Option<(Height, Hash)>,
    /// Stop after this many findings.
    #[arg(long, value_name = "N", default_value_t = 100)]
    max_findings: usize,
}

/// The command-line form of [`Level`].
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum LevelArg {
    /// Check the sequence of blocks, the leader elections and the majority's signatures; read no transactions.
    Headers,
    /// Also check every transaction and its signature, without executing it.
    Bodies,
    /// Also re-execute all transactions and compare results, state, history and indexes.
    Replay,
}

impl From<LevelArg> for Level {
    fn from(level: LevelArg) -> Self {
        match level {
            LevelArg::Headers => Self::Headers,
            LevelArg::Bodies => Self::Bodies,
            LevelArg::Replay => Self::Replay,
        }
    }
}

/// The function that verifies one kind of copy.
type VerifyFn =
    fn(&Path, &Block, VerifyOptions, &mut dyn FnMut(verify::VerifyProgress)) -> Result<ChainAudit, VerifyError>;

impl VerifyOptionArgs {
    /// Verifies the copy at `path` and prints the report.
    pub(crate) fn run(&self, path: &Path, verifier: VerifyFn, output: Output) -> Result<(), CliError> {
        require_one_ledger(path, linked_hint)?;
        let audit = self.verify(output, |genesis, options, progress| verifier(path, genesis, options, progress))?;
        output.data(&report_json(&audit), report_text(&audit))?;
        self.check_report(&audit.report)
    }

    /// Fails if the report has findings, or if it proves less than the options require.
    pub(super) fn check_report(&self, report: &VerifyReport) -> Result<(), CliError> {
        require_no_findings(report)?;
        if report.partial && !self.partial {
            let text = "the copy lacks blocks that a full verification needs, so it was verified only in part";
            return Err(CliError::verification("partial", text)
                .hint("verify another node's copy, or accept a partial result with --partial"));
        }
        if report.on_trust > 0 && self.certified {
            let text = format!(
                "{} blocks with transactions are not certified: only their proposers have signed them",
                report.on_trust
            );
            return Err(CliError::verification("not_certified", text).hint(
                "a copy that was taken during writes ends with such blocks; verify a running node that has a quorum, or \
                 compare with another organisation's chain using --against or --expect",
            ));
        }
        Ok(())
    }

    pub(super) fn verify<E: Into<CliError>>(
        &self,
        output: Output,
        verifier: impl FnOnce(&Block, VerifyOptions, &mut dyn FnMut(verify::VerifyProgress)) -> Result<ChainAudit, E>,
    ) -> Result<ChainAudit, CliError> {
        let options =
            VerifyOptions { level: self.level.into(), scratch: self.scratch.clone(), ..self.against.options() };
        self.against.verify(output, |genesis, progress| verifier(genesis, options, progress))
    }
}

impl TrustArgs {
    /// Block 0, as the genesis file defines it.
    pub(crate) fn genesis_block(&self) -> Result<Block, CliError> {
        Ok(read_genesis(&self.genesis)?.block())
    }

    /// The means to reach an archive of this network.
    pub(crate) fn archives<'a>(
        &'a self,
        s3: &'a S3Args,
        identity: &'a IdentityArgs,
        global: &'a GlobalArgs,
        output: Output,
    ) -> ArchiveAccess<'a> {
        ArchiveAccess::new(s3, Some(&self.genesis), identity, global, output)
    }

    /// The options for a full verification.
    pub(crate) fn options(&self) -> VerifyOptions {
        VerifyOptions { expect: self.expect, max_findings: self.max_findings.max(1), ..VerifyOptions::default() }
    }

    /// Reads the genesis and runs `verifier` with a progress bar.
    pub(crate) fn verify<E: Into<CliError>>(
        &self,
        output: Output,
        verifier: impl FnOnce(&Block, &mut dyn FnMut(verify::VerifyProgress)) -> Result<ChainAudit, E>,
    ) -> Result<ChainAudit, CliError> {
        let genesis = self.genesis_block()?;
        with_progress(output, |progress| verifier(&genesis, progress)).map_err(E::into)
    }
}

/// Runs a verification with a progress bar, after raising the open-file limit.
pub(crate) fn with_progress<T>(output: Output, work: impl FnOnce(&mut dyn FnMut(verify::VerifyProgress)) -> T) -> T {
    raise_open_file_limit();
    let bar = Progress::new(output, "blocks", 0);
    work(&mut |progress| {
        bar.message(match progress.step {
            VerifyPhase::Blocks => "blocks",
            VerifyPhase::Records => "records",
            VerifyPhase::Files => "bytes",
        });
        bar.set(progress.done, progress.total);
    })
}

/// Raises the soft limit on open files to the hard limit. A store that no node has compacted yet is verified faster
/// with more of them; verification also works if this fails.
pub(crate) fn raise_open_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = maximum;
    let _optional = setrlimit(Resource::Nofile, Rlimit { current, maximum });
}
