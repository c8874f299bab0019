//! `intent send`: relays a signed intent to its end, and saves the receipt of the decision.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use quipu_client::linked::{IntentRun, Ledgers, Phase};
use quipu_client::rules::RuleRefusal;
use quipu_crypto::id::{NetworkId, TransactionId};
use quipu_ledger::intent::{Decision, Intent, SignedIntent};
use quipu_ledger::policy::Detail;
use quipu_ledger::receipt::{Receipt, VerifyPolicy};
use quipu_ledger::result::Outcome;
use quipu_ledger::step::Step;
use serde_json::{Value, json};

use super::file;
use super::show::{refusing_rule, status_row};
use crate::args::GlobalArgs;
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::rpc::certification::request_receipt;
use crate::rpc::refusal::cause_text;
use crate::session::ledgers::LedgerArgs;
use crate::session::{SUBMIT_TIMEOUT, Session};

#[derive(Args, Debug)]
pub(crate) struct Send {
    /// The intent file. If the signers have signed separate copies, give them all.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Where to save the receipt of the decision (default: the intent file's name, ending in .receipt).
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Stop after this phase, and leave the rest to a later `intent send` or to `quipu relay`. The intent's keys stay
    /// locked until then.
    #[arg(long, value_enum, value_name = "PHASE")]
    until: Option<PhaseArg>,
    #[command(flatten)]
    ledgers: LedgerArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum PhaseArg {
    /// Every ledger has prepared or refused the intent.
    Prepared,
    /// The home ledger has recorded the decision.
    Decided,
}

/// The rule with which each ledger has refused the intent.
type RefusingRules = BTreeMap<NetworkId, RuleRefusal>;

impl Send {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let signed = self.read_signed()?;
        let path = self.receipt_path()?;
        let intent = &signed.intent;
        let timeout = global.timeout.unwrap_or(SUBMIT_TIMEOUT);
        let phase = match self.until {
            Some(PhaseArg::Prepared) => Phase::Prepared,
            Some(PhaseArg::Decided) => Phase::Decided,
            None => Phase::Finished,
        };
        self.ledgers.run(global, SUBMIT_TIMEOUT, async |ledgers| {
            let mut run = ledgers.relay(&signed);
            let result = run.run(phase, timeout).await.map_err(CliError::from);
            let mut saved = Ok(None);
            if let Some(decision) = run.progress().decision {
                saved = fetch_receipt(ledgers, intent, decision, global).await.and_then(|(id, bytes)| {
                    crate::output::atomic_file::write(&path, &bytes)?;
                    Ok(Some((id, &path)))
                });
            }
            let mut rules = RefusingRules::new();
            for (network, status) in &run.progress().statuses {
                let rule = refusing_rule(ledgers, *network, intent.id(), Some(status)).await;
                rules.extend(rule.map(|rule| (*network, rule)));
            }
            let (json, text) = describe(&run, intent, ledgers, &rules, saved.clone().unwrap_or_default());
            output.done(&json, text, format!("intent {} was sent", intent.id()))?;
            result?;
            saved.map_err(|error| error.hint("the decision stands; repeat the command to get its receipt"))?;
            require_not_aborted(&run, intent, ledgers, &rules)
        })
    }

    /// Reads the files, and merges their signatures.
    fn read_signed(&self) -> Result<SignedIntent, CliError> {
        let mut merged: Option<SignedIntent> = None;
        for path in &self.files {
            let mut copy = file::read(path)?;
            let signers = copy.intent.signers();
            let invalid = copy.missing_signers();
            copy.signatures.retain(|(key, _)| signers.contains(key) && !invalid.contains(key));
            let first = merged.get_or_insert_with(|| SignedIntent::new(copy.intent.clone()));
            if first.intent != copy.intent {
                let text = format!("{} has another intent than the file before it", path.display());
                return Err(CliError::usage(text).hint("send one intent at a time"));
            }
            first.signatures.append(&mut copy.signatures);
            first.signatures.sort_by_key(|(key, _)| *key);
            first.signatures.dedup_by_key(|(key, _)| *key);
        }
        let merged = merged.ok_or_else(|| CliError::usage("no intent file was given"))?;
        let missing = Vec::from_iter(merged.missing_signers().iter().map(ToString::to_string));
        if !missing.is_empty() && merged.intent.deadline <= quipu_node::clock::wall() {
            let text = "the intent's deadline has passed before all its signers had signed";
            return Err(CliError::refused(Detail::IntentExpired, text).hint("write a new one with `quipu intent new`"));
        }
        if !missing.is_empty() {
            let text = format!("the intent lacks a valid signature of {}", missing.join(" and "));
            return Err(CliError::refused(Detail::NotSigned, text)
                .hint("nothing was sent; each signer runs `quipu intent sign`"));
        }
        Ok(merged)
    }

    fn receipt_path(&self) -> Result<PathBuf, CliError> {
        let default = || self.files.first().map(|file| file.with_extension("receipt"));
        let path = self.out.clone().or_else(default).filter(|path| !self.files.contains(path));
        path.ok_or_else(|| {
            CliError::usage("the receipt would replace the intent file").hint("name another file with --out")
        })
    }
}

fn describe(
    run: &IntentRun<'_>,
    intent: &Intent,
    ledgers: &Ledgers,
    rules: &RefusingRules,
    receipt: Option<(TransactionId, &PathBuf)>,
) -> (Value, String) {
    let id = intent.id();
    let progress = run.progress();
    let home = ledgers.name(intent.home);
    let rows = intent.ledgers().into_iter().map(|network| {
        status_row(network, &ledgers.name(network), progress.statuses.get(&network), rules.get(&network))
    });
    let (rows, mut lines): (Vec<Value>, Vec<String>) = rows.unzip();
    lines.sort();
    lines.extend(
        receipt.map(|(_, path)| format!("receipt       {}, which verifies with the genesis of {home}", path.display())),
    );
    let decision = progress.decision.map(Decision::name);
    let json = json!({
        "id": id.to_string(),
        "home": intent.home.to_string(),
        "decision": decision,
        "ledgers": rows,
        "transaction": receipt.map(|(id, _)| id.to_string()),
        "receipt": receipt.map(|(_, path)| path.display().to_string()),
    });
    (json, format!("intent        {id}\ndecision      {}\n{}", decision.unwrap_or("none is known"), lines.join("\n")))
}

fn require_not_aborted(
    run: &IntentRun<'_>,
    intent: &Intent,
    ledgers: &Ledgers,
    rules: &RefusingRules,
) -> Result<(), CliError> {
    let rule = run.refusal().and_then(|(network, _)| rules.get(&network));
    let (cause, detail) = match (run.refusal(), run.progress().decision) {
        (Some((network, detail)), _) => {
            let cause = detail.map(|detail| format!(": {}", cause_text(detail, rule))).unwrap_or_default();
            (format!("ledger '{}' refused it{cause}", ledgers.name(network)), detail)
        }
        (None, Some(Decision::Abort)) => (Detail::IntentExpired.to_string(), Some(Detail::IntentExpired)),
        _ => return Ok(()),
    };
    let text = format!("intent {} has no effect on any ledger: {cause}", intent.id());
    Err(CliError::new(ExitKind::Rejected, "aborted", text)
        .detail(detail)
        .rule(rule)
        .hint("it can never be committed; to try again, write and sign a new intent"))
}

/// The transaction that decided, and its receipt, which is verified against the home ledger's genesis.
async fn fetch_receipt(
    ledgers: &Ledgers,
    intent: &Intent,
    decision: Decision,
    global: &GlobalArgs,
) -> Result<(TransactionId, Vec<u8>), CliError> {
    let home = ledgers.get(intent.home).await?;
    let invalid = || {
        let text = format!("ledger '{}' sent no valid receipt of its decision", home.name);
        CliError::verification("false_receipt", text)
    };
    let session = Session::of_ledger(&home, global);
    let id = home.deciding_transaction(intent.id()).await?.ok_or_else(invalid)?;
    session.require_certificates()?;
    let bytes = request_receipt(&session, id, false, None, home.timeout, "the decision", None).await?;
    let receipt = Receipt::decode(&bytes).map_err(|_| invalid())?;
    let proven = receipt.verify(&home.genesis.block(), &VerifyPolicy::default()).map_err(|_| invalid())?;
    let step = Step::of(&proven.transaction.body().operations).filter(|_| proven.outcome == Outcome::Applied);
    let is_decision = step.is_some_and(|step| step.intent() == Some(intent) && step.decision() == Some(decision));
    is_decision.then_some((id, bytes)).ok_or_else(invalid)
}
