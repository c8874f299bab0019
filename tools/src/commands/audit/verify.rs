//! `verify`: checks a stopped node's data, a copy, an export or an archive without changing it, or the chain of a
//! running node, and optionally compares it with a second source.
//!
//! The command succeeds only if there are no findings. The report always says what was verified and up to which height.

pub(crate) mod archive;
mod compare;
mod error;
mod intents;
mod options;
mod page;
mod remote;
mod shards;
mod source;
mod view;

use std::fs::File;
use std::path::{Path, PathBuf};

use clap::Args;
use quipu_crypto::id::{Height, NetworkId};
use quipu_genesis::Genesis;
use quipu_ledger::export::ExportError;
use quipu_ledger::transfer;
use quipu_ledger::verify::{self, BlockObserver, ChainAudit, ObservedBlock, VerifyError, VerifyReport};
use serde_json::{Value, json};

use self::compare::ComparisonReport;
pub(crate) use self::error::require_no_findings;
use self::options::LevelArg;
pub(crate) use self::options::{TrustArgs, VerifyOptionArgs, raise_open_file_limit, with_progress};
use self::page::{Activity, ReportPage};
use self::shards::Disputed;
use self::source::ChainLocation;
pub(crate) use self::view::{finding_json, report_json, report_text};
use super::sharded_source::{linked_hint, require_one_ledger};
use super::witness::Witnessed;
use crate::args::archive::S3Args;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{to_json, with_fields};
use crate::output::text::counted;
use crate::rpc::queried_node::RemoteAccess;
use crate::session::ledgers::ledger_name;
use crate::session::{CLIENT_KEY_FILE, read_genesis};

/// Verify a stopped node, a copy, an export or an archive, verify a running node's chain, or compare two of these.
#[derive(Args, Debug)]
pub(crate) struct Verify {
    /// What to verify: a stopped node's directory, its data directory, a copy of either, an export file, or an
    /// archive (a directory, s3://BUCKET/PREFIX or ring://HOST:PORT). For a running node, give its name in the genesis
    /// or KEY@HOST:PORT.
    #[arg(value_name = "DIR|FILE|NODE")]
    copy: String,
    #[command(flatten)]
    check: VerifyOptionArgs,
    /// A second source to compare with, up to the height that both have. Reports where the chains diverge and which
    /// nodes signed both.
    #[arg(long = "against", value_name = "DIR|FILE|NODE")]
    other: Option<String>,
    /// A copy of another ledger and its genesis file. It is verified too. Every intent must have ended the same way on
    /// all the ledgers, and every bucket of a sharded namespace must have one owner. Repeat for each ledger.
    #[arg(long, num_args = 2, value_names = ["COPY", "GENESIS"])]
    linked: Vec<String>,
    /// Directory to write evidence to if a node has misbehaved. Anyone with the genesis can verify the evidence.
    #[arg(long, value_name = "DIR")]
    evidence: Option<PathBuf>,
    /// A witness policy, which the file of --cosignatures must satisfy.
    #[arg(long, value_name = "FILE", requires = "cosignatures")]
    witnesses: Option<PathBuf>,
    /// Cosignatures from `quipu witness get`. The first source must contain their block, as with --expect.
    #[arg(long, value_name = "FILE", requires = "witnesses")]
    cosignatures: Option<PathBuf>,
    /// Also write the result as a printable HTML page: the organisations, the period, what was and was not checked,
    /// refusals, and changes of governance. It replaces an earlier report, even if verification fails.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    #[command(flatten)]
    identity: IdentityArgs,
    #[command(flatten)]
    s3: S3Args,
}

/// One ledger of a verification.
struct AuditedLedger {
    name: String,
    genesis: Genesis,
    location: ChainLocation,
    audit: ChainAudit,
    /// Collected only for `--report`.
    activity: Option<Activity>,
}

impl AuditedLedger {
    fn network(&self) -> NetworkId {
        self.genesis.network_id()
    }
}

/// A ledger of `--linked` that is still to be verified.
struct LinkedSource {
    check: VerifyOptionArgs,
    genesis: Genesis,
    location: ChainLocation,
}

/// A verification that has run to its end.
struct Verification {
    /// The first source, and then those of `--linked`.
    ledgers: Vec<AuditedLedger>,
    /// The height that the witnesses cosigned.
    witnessed: Option<Height>,
    /// The source of `--against`, and the height up to which it has the same chain.
    compared: Option<(String, Height)>,
    /// Whether the intents or shards of `ledgers` involve further ledgers.
    lacks_ledgers: bool,
    /// The buckets that have two owners in `ledgers`, or none. It stays empty if another check has failed, because a
    /// second verification must not undo that failure.
    disputed: Disputed,
    json: Value,
    text: String,
    /// The first failed check.
    verdict: Result<(), CliError>,
}

impl Verification {
    /// Adds a part to the output, and its result to the verdict.
    fn add(&mut self, field: &str, json: Value, text: &str, verdict: Result<(), CliError>) {
        self.json = with_fields(self.json.take(), [(field, json)]);
        self.text += text;
        if self.verdict.is_ok() {
            self.verdict = verdict;
        }
    }
}

impl Verify {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let page = self.report.as_deref().map(|path| ReportPage::begin(path, self)).transpose()?;
        let result = self.verify(None, global, output).and_then(|done| self.confirm_buckets(done, global, output));
        let written = page.map_or(Ok(()), |page| page.finish(result.as_ref()));
        let mut done = result?;
        match (&self.report, &written) {
            (Some(path), Ok(())) => {
                let path = path.display().to_string();
                done.add("report", json!(path), &format!("\nreport        {path}"), Ok(()));
            }
            (_, Err(error)) if done.verdict.is_err() => output.warn(&error.message),
            _ => {}
        }
        output.data(&done.json, done.text)?;
        done.verdict.and(written)
    }

    fn sources(&self) -> impl Iterator<Item = &String> {
        [&self.copy].into_iter().chain(&self.other).chain(self.linked.iter().step_by(2))
    }

    /// Verifies running shards again if they disagree about a bucket. Their ends are chosen one after another, and a move
    /// may have handed the bucket over in between. A real fault is still there the second time.
    fn confirm_buckets(
        &self,
        first: Verification,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<Verification, CliError> {
        let is_running = |ledger: &AuditedLedger| matches!(ledger.location, ChainLocation::Node(_));
        if first.disputed.is_empty() || !first.ledgers.iter().all(is_running) {
            return Ok(first);
        }
        self.verify(Some(&first.disputed), global, output)
    }

    /// With `earlier`, a bucket with two owners or none is a fault only if it is in that set.
    fn verify(
        &self,
        earlier: Option<&Disputed>,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<Verification, CliError> {
        if !self.linked.is_empty() && (self.check.partial || !matches!(self.check.level, LevelArg::Replay)) {
            return Err(CliError::usage("--linked compares the ledgers' states, so it needs a replay of whole chains")
                .hint("omit --level and --partial"));
        }
        for source in self.sources() {
            require_one_ledger(Path::new(source), linked_hint)?;
        }
        let genesis = read_genesis(&self.check.against.genesis)?;
        let files = self.cosignatures.as_ref().zip(self.witnesses.as_ref());
        let witnessed = files.map(|(file, policy)| Witnessed::read(file, policy, genesis.network_id(), None));
        let witnessed = witnessed.transpose()?;
        let remote_access = || self.remote_access(&self.check, global);
        let archives = self.check.against.archives(&self.s3, &self.identity, global, output);
        let location = ChainLocation::resolve(&self.copy, &genesis, archives, output)?;
        if let (ChainLocation::Export(file), Some(_)) = (&location, &self.other)
            && !file.is_file()
        {
            let text = format!("{} can be read only once, but a comparison reads it twice", file.display());
            return Err(CliError::usage(text).hint("save it to a file first"));
        }
        if let Some(dir) = &self.evidence {
            std::fs::create_dir_all(dir).map_err(|error| CliError::file(dir, "create", &error))?;
        }
        let linked = self.linked_sources(genesis.network_id(), global, output)?;
        if !linked.is_empty() {
            // Otherwise a running ledger would end later than the one before it by the time of that one's replay, and
            // the intents of that time would seem to be open.
            self.fix_end(&self.check, &genesis, &location, global)?;
            linked.iter().try_for_each(|it| self.fix_end(&it.check, &it.genesis, &it.location, global))?;
        }
        // Compare first: it is quick, and an error then comes before the long verification.
        let comparison = self.other.as_deref().map(|other| {
            let other = ChainLocation::resolve(other, &genesis, archives, output)?;
            compare::compare(&location, &other, &remote_access, &genesis.block(), output)
        });
        let comparison = comparison.transpose()?;
        let mut activity = self.report.as_ref().map(|_| Activity::new(&genesis));
        let audit = match &witnessed {
            Some(witnessed) => self.audit_witnessed(witnessed, &location, activity.as_mut(), global, output)?,
            None => self.audit(&self.check, &location, activity.as_mut(), global, output)?,
        };
        let ledgers = linked.into_iter().map(|source| self.audit_linked(source, global, output));
        let mut ledgers = ledgers.collect::<Result<Vec<_>, _>>()?;
        let comparison = comparison.map(|comparison| {
            ComparisonReport::new(comparison, &audit.report, &genesis.block(), self.evidence.as_deref())
        });
        let comparison = comparison.transpose()?;
        let mut done = self.conclude(&audit, witnessed, comparison.as_ref(), &ledgers);
        let name = ledger_name(Some(&self.check.against.genesis), &genesis);
        ledgers.insert(0, AuditedLedger { name, genesis, location, audit, activity });
        if let Some(intents) = intents::IntentReport::of(&ledgers) {
            done.add("intents", intents.json(), &intents.text(), intents.check());
            done.lacks_ledgers |= intents.lacks_ledgers();
        }
        if let Some(mut shards) = shards::ShardReport::of(&ledgers) {
            if let Some(count @ 1..) = earlier.map(|earlier| shards.keep_only_disputes(earlier)) {
                output.warn(format_args!(
                    "{count} buckets changed hands between the reads of the shards, and count as moving; verify again \
                     when no move is running"
                ));
            }
            if done.verdict.is_ok() {
                done.disputed = shards.disputed();
            }
            done.add("shards", shards.json(), &shards.text(), shards.check());
            done.lacks_ledgers |= shards.lacks_ledgers();
        }
        Ok(Verification { ledgers, ..done })
    }

    /// The output and the verdict for each chain on its own.
    fn conclude(
        &self,
        audit: &ChainAudit,
        witnessed: Option<Witnessed>,
        comparison: Option<&ComparisonReport>,
        linked: &[AuditedLedger],
    ) -> Verification {
        let linked_verdict = linked.iter().try_for_each(|AuditedLedger { name, audit, .. }| {
            let checked = self.check.check_report(&audit.report);
            checked.map_err(|error| error.context(format_args!("ledger '{name}'")))
        });
        let mut done = Verification {
            ledgers: Vec::new(),
            witnessed: witnessed.as_ref().map(|witnessed| witnessed.block().0),
            compared: comparison.and_then(ComparisonReport::common),
            lacks_ledgers: false,
            disputed: Disputed::new(),
            json: report_json(audit),
            text: report_text(audit),
            verdict: self.check.check_report(&audit.report).and(linked_verdict),
        };
        if let Some(witnessed) = witnessed.filter(|_| audit.report.ok()) {
            let later = audit.report.height.since(witnessed.block().0);
            done.text += &format!("\n{witnessed}\nnot witnessed {}", counted(later, "later block"));
            let fields = [("witnessed", to_json(witnessed)), ("not_witnessed", json!(later.to_string()))];
            done.json = with_fields(done.json, fields);
        }
        if let Some(other) = comparison {
            done.add("against", other.json(), &other.text(&audit.report), other.check());
        }
        for AuditedLedger { name, audit, .. } in linked {
            done.text += &format!("\n\nledger        {name}\n{}", report_text(audit));
        }
        if !linked.is_empty() {
            let reports = linked.iter().map(|ledger| report_json(&ledger.audit));
            done.add("linked", reports.collect(), "\n", Ok(()));
        }
        done
    }

    fn audit(
        &self,
        check: &VerifyOptionArgs,
        location: &ChainLocation,
        activity: Option<&mut Activity>,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<ChainAudit, CliError> {
        let remote_access = || self.remote_access(check, global);
        let level = check.level.into();
        let mut collect = activity.map(|activity| move |block: ObservedBlock<'_>| activity.add(block));
        let observer = collect.as_mut().map(|collect| -> BlockObserver<'_> { collect });
        check.verify(output, |genesis, options, progress| match location {
            ChainLocation::Copy(dir) => Ok(verify::audit_store_with(dir, genesis, options, progress, observer)?),
            ChainLocation::Export(file) => {
                let read = transfer::read(open_export(file)?, genesis, |blocks| {
                    verify::audit_blocks_with(blocks, genesis, options, progress, observer)
                })?;
                Ok(read.unwrap_or_else(|finding| Ok(VerifyReport::refused(level, vec![finding]).into()))?)
            }
            ChainLocation::Archive(backend) => archive::audit(backend, genesis, level, |blocks| {
                verify::audit_blocks_with(blocks, genesis, options, progress, observer)
            }),
            ChainLocation::Node(_) => location.read(genesis, &remote_access, level, |blocks| {
                Ok(verify::audit_blocks_with(blocks, genesis, options, progress, observer)?)
            }),
        })
    }

    /// Verifies the source with the cosigned block as the expected one. The verifier takes one such block, so that of
    /// `--expect` needs a second pass over the headers.
    fn audit_witnessed(
        &self,
        witnessed: &Witnessed,
        location: &ChainLocation,
        activity: Option<&mut Activity>,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<ChainAudit, CliError> {
        let mut check = self.check.clone();
        let block = witnessed.block();
        let expected = check.against.expect.replace(block).filter(|expected| *expected != block);
        if expected.is_some() && matches!(location, ChainLocation::Export(file) if !file.is_file()) {
            let text = "a pipe can be read only once, but --expect with --witnesses reads it twice";
            return Err(CliError::usage(text).hint("save it to a file first"));
        }
        let mut audit = self.audit(&check, location, activity, global, output)?;
        if expected.is_some() && audit.report.ok() {
            check.against.expect = expected;
            check.level = LevelArg::Headers;
            check.scratch = None;
            audit.report.findings = self.audit(&check, location, None, global, output)?.report.findings;
        }
        Ok(audit)
    }

    /// Finds the copies of `--linked`.
    fn linked_sources(
        &self,
        first: NetworkId,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<Vec<LinkedSource>, CliError> {
        let mut sources: Vec<LinkedSource> = Vec::new();
        for [copy, file] in self.linked.as_chunks().0 {
            let mut check = self.check.clone();
            check.against.genesis = file.into();
            check.against.expect = None;
            check.scratch = None;
            let genesis = read_genesis(&check.against.genesis)?;
            let network = genesis.network_id();
            if network == first || sources.iter().any(|other| other.genesis.network_id() == network) {
                return Err(CliError::usage(format!("{file}: this ledger is given twice"))
                    .hint("--against compares two copies of one ledger"));
            }
            let archives = check.against.archives(&self.s3, &self.identity, global, output);
            let location = ChainLocation::resolve(copy, &genesis, archives, output)?;
            sources.push(LinkedSource { check, genesis, location });
        }
        Ok(sources)
    }

    /// If `location` is a running node, chooses its last block.
    fn fix_end(
        &self,
        check: &VerifyOptionArgs,
        genesis: &Genesis,
        location: &ChainLocation,
        global: &GlobalArgs,
    ) -> Result<(), CliError> {
        let ChainLocation::Node(node) = location else { return Ok(()) };
        node.fix_end(&genesis.block(), &self.remote_access(check, global)?)
    }

    fn audit_linked(
        &self,
        source: LinkedSource,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<AuditedLedger, CliError> {
        let LinkedSource { check, genesis, location } = source;
        let mut activity = self.report.as_ref().map(|_| Activity::new(&genesis));
        let audit = self.audit(&check, &location, activity.as_mut(), global, output)?;
        let name = ledger_name(Some(&check.against.genesis), &genesis);
        Ok(AuditedLedger { name, genesis, location, audit, activity })
    }

    /// The settings for querying running nodes. Uses `--key`, or else the `client.key` next to the genesis file.
    fn remote_access(&self, check: &VerifyOptionArgs, global: &GlobalArgs) -> Result<RemoteAccess, CliError> {
        let default_key = check.against.genesis.with_file_name(CLIENT_KEY_FILE);
        RemoteAccess::new(&self.identity, [default_key], global)
    }
}

/// Opens an export and returns it with its length, which is zero for a pipe.
pub(crate) fn open_export(path: &Path) -> Result<(File, u64), VerifyError> {
    let open = || {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        Ok((file, length))
    };
    open().map_err(|error| VerifyError::Export(ExportError::Input(error)))
}
