//! `receipt verify`: offline verification of a receipt file against a genesis.
//!
//! The command succeeds only if every requirement is proven. The local clock is used only for `--max-age`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use quipu_crypto::hash::Hash;
use quipu_genesis::Genesis;
use quipu_ledger::intent::{Decision, Intent, IntentId};
use quipu_ledger::limits::MAX_RECEIPT_BYTES;
use quipu_ledger::operation::{Condition, Namespace, Operation};
use quipu_ledger::receipt::{Receipt, VerifiedReceipt};
use quipu_ledger::result::Outcome;
use quipu_ledger::step::Step;
use serde_json::json;

use super::document::{Document, is_any_digest};
use super::origin::{Origin, sender_proof_of};
use super::{attest, proven_json, proven_text};
use crate::commands::audit::witness::{Witnessed, cosignatures_of};
use crate::error::CliError;
use crate::input;
use crate::output::format::{bytes_json, to_json, with_fields};
use crate::output::{Output, describe, intents};
use crate::rpc::certification::{VerifyPolicyArgs, verification_error};
use crate::session::offline::OfflineArgs;

/// Verify a receipt using only the genesis, and show what it proves and who signed it.
///
/// A failed transaction also has a valid receipt. To require that the transaction took effect, pass --applied.
#[derive(Args, Debug)]
pub(crate) struct Verify {
    /// Require that the transaction took effect. Exits with 3 if it failed. For an intent, use --committed.
    #[arg(long)]
    applied: bool,
    /// Require that the receipt proves the commit of an intent. Exits with 3 for an abort, and for any transaction that
    /// does not commit an intent.
    #[arg(long)]
    committed: bool,
    /// Require that the receipt is for a step of this intent. Exits with 3 otherwise.
    #[arg(long, value_name = "ID")]
    intent: Option<IntentId>,
    /// Require that the receipt is for this transaction. Exits with 3 if it is for another one.
    #[arg(long, value_name = "ID")]
    id: Option<Hash>,
    /// Require that the transaction took effect and stored this file, or its SHA-256 digest as `tx put --hash-file`
    /// or another usual tool spells it. Exits with 3 otherwise. `-` is standard input.
    #[arg(long = "file", value_name = "FILE")]
    document: Option<PathBuf>,
    /// Require that enough witnesses of this policy have cosigned the receipt's certified block. Exits with 3 otherwise.
    #[arg(long, value_name = "FILE")]
    witnesses: Option<PathBuf>,
    /// The cosignatures for --witnesses (default: the receipt's name with `.cosignatures` appended).
    #[arg(long, value_name = "FILE", requires = "witnesses")]
    cosignatures: Option<PathBuf>,
    /// The file that proves the sender's name. Exits with 3 if it is invalid. The default is the receipt's name with
    /// `.sender` appended, which is used if it is valid.
    #[arg(long, value_name = "FILE")]
    sender_proof: Option<PathBuf>,
    #[command(flatten)]
    offline: OfflineArgs,
    #[command(flatten)]
    demanded: VerifyPolicyArgs,
}

impl Verify {
    pub(super) fn run(&self, output: Output) -> Result<(), CliError> {
        let (proven, mut origin) =
            (self.offline).verify(MAX_RECEIPT_BYTES, |bytes, genesis| self.verify(bytes, genesis))?;
        let source = self.offline.name();
        let step = Step::of(&proven.transaction.body().operations);
        let committed = step.as_ref().and_then(|step| committed_intent(step, &proven));
        self.check_requirements(&proven)
            .and_then(|()| self.check_intent(step.as_ref(), committed, &proven))
            .map_err(|(code, message)| CliError::verification(code, format!("{source}: {message}")))?;
        if self.applied && committed.is_none() && step.as_ref().and_then(Step::intent).is_some() {
            output.warn("the step was applied, but it does not commit the intent; --committed requires that");
        }
        output.warn_all(attest::warning(&proven, self.offline.is_directory()));
        let beside = sender_proof_of(&self.offline.file);
        if let Some(file) = &self.sender_proof {
            origin.read(&proven, file)?;
        } else if beside.is_file()
            && let Err(error) = origin.read(&proven, &beside)
        {
            // Nobody asked for this file, which may be left from another receipt of the same name.
            output.warn(format_args!("{}; this file is ignored", error.message));
        }
        let mut json = proven_json(&proven, &origin);
        let mut text = proven_text(&proven, &origin);
        if let Some(policy) = &self.witnesses {
            let file = self.cosignatures.clone().unwrap_or_else(|| cosignatures_of(&self.offline.file));
            let network = proven.transaction.body().network;
            let block = proven.certified.block;
            let witnessed = Witnessed::read(&file, policy, network, Some(block))?;
            text += &format!("\n{witnessed}");
            json = with_fields(json, [("witnessed", to_json(witnessed))]);
        }
        match &self.document {
            None => output.data(&json, text),
            Some(path) => {
                let document = Document::new(input::hash(path)?);
                let name = input::name(path);
                let (namespace, key, value) = find_document(&proven, committed, &document, &name)?;
                let matched =
                    json!({"file": name, "hash": document.hash, "namespace": namespace, "key": bytes_json(key)});
                let key = describe::quoted(key);
                let stored = if document.is_digest(value) { "has the hash" } else { "is the value" };
                let text = format!("{text}\nfile          {name} {stored} that is stored under {key} in {namespace}");
                output.data(&with_fields(json, [("matched", matched)]), text)
            }
        }
    }

    fn verify(&self, bytes: &[u8], genesis: &Genesis) -> Result<(VerifiedReceipt, Origin), CliError> {
        let source = self.offline.name();
        let receipt = Receipt::decode(bytes).map_err(|error| {
            let text = format!("{source}: not a receipt: {error}");
            CliError::verification("false_receipt", text)
                .hint("do not rely on it; get it again with `quipu receipt get`")
        })?;
        let policy = self.demanded.policy();
        let proven = receipt.verify(&genesis.block(), &policy);
        let proven = proven.map_err(|error| verification_error(&source, "receipt", &error.into()))?;
        let origin = Origin::new(&proven, genesis, policy.trust);
        Ok((proven, origin))
    }

    /// Like [`Self::check_requirements`], for `--intent` and `--committed`.
    fn check_intent(
        &self,
        step: Option<&Step>,
        committed: Option<&Intent>,
        proven: &VerifiedReceipt,
    ) -> Result<(), (&'static str, String)> {
        let id = proven.transaction.id();
        let intent = step.and_then(Step::intent).map(Intent::id);
        if let Some(expected) = self.intent.filter(|expected| intent != Some(*expected)) {
            let message = format!("the receipt is valid, but transaction {id} is not a step of intent {expected}");
            return Err(("another_intent", message));
        }
        if !self.committed || committed.is_some() {
            return Ok(());
        }
        let problem = match (intent, step.and_then(|step| intents::decision_of(step, Some(proven.outcome)))) {
            (Some(intent), Some(Decision::Abort)) => format!("intent {intent} was aborted"),
            (Some(intent), _) => format!("it does not prove the decision on intent {intent}"),
            (None, _) => format!("transaction {id} is not the decision on an intent"),
        };
        Err(("not_committed", format!("the receipt is valid, but {problem}")))
    }

    /// Checks a valid receipt against `--id` and `--applied`. Returns the error code and message if it does not match.
    fn check_requirements(&self, proven: &VerifiedReceipt) -> Result<(), (&'static str, String)> {
        let id = proven.transaction.id();
        if self.id.is_some_and(|expected| expected != id.0) {
            return Err(("another_transaction", format!("the receipt is valid, but for transaction {id}")));
        }
        match proven.outcome {
            Outcome::Failed(reason) if self.applied || self.document.is_some() => {
                let reason = describe::possible_causes(reason, &proven.transaction.body().operations);
                let message = format!("the receipt is valid, but transaction {id} had no effect: {reason}");
                Err(("not_applied", message))
            }
            _ => Ok(()),
        }
    }
}

/// The intent whose commit the receipt of `step` proves.
fn committed_intent<'s>(step: &'s Step, proven: &VerifiedReceipt) -> Option<&'s Intent> {
    let is_unsigned = matches!(step, Step::Execute(signed) if !signed.is_complete());
    let is_commit = intents::decision_of(step, Some(proven.outcome)) == Some(Decision::Commit);
    step.intent().filter(|_| is_commit && !is_unsigned)
}

/// Returns the namespace, the key and the value with which the transaction has recorded the file `name`. Only the last
/// write of each key counts: a value that the same transaction overwrote or deleted was never in the state.
fn find_document<'p>(
    proven: &'p VerifiedReceipt,
    committed: Option<&'p Intent>,
    document: &Document,
    name: &str,
) -> Result<(&'p Namespace, &'p [u8], &'p [u8]), CliError> {
    let body = proven.transaction.body();
    let legs = committed.iter().flat_map(|intent| &intent.legs);
    let writes = [(body.network, &body.operations)]
        .into_iter()
        .chain(legs.map(|leg| (leg.network, &leg.operations)))
        .flat_map(|(network, operations)| operations.iter().map(move |operation| (network, operation)))
        .filter(|(_, operation)| operation.writes());
    let last_writes: BTreeMap<_, _> =
        writes.map(|(network, write)| ((write.namespace(), write.key(), network), write)).collect();
    let puts = last_writes.into_values().filter_map(|write| match write {
        Operation::Put { namespace, key, value } => Some((namespace, key.as_slice(), value.as_slice())),
        _ => None,
    });
    let puts = Vec::from_iter(puts);
    if let Some(found) = puts.iter().find(|(.., value)| document.is_digest(value) || document.is_content(value)) {
        return Ok(*found);
    }
    let id = proven.transaction.id();
    let hash = &document.hash;
    if let Some((namespace, key, _)) = puts.iter().find(|(.., value)| document.is_mentioned_in(value)) {
        let key = describe::quoted(key);
        let text =
            format!("{name}: transaction {id} stored its hash only as a part of the value of {key} in {namespace}");
        return Err(CliError::verification("another_file", text)
            .hint("the file is unchanged; omit --file to read what that value says about it"));
    }
    let required = body.operations.iter().filter_map(|operation| match operation {
        Operation::Require { namespace, key, condition: Condition::Value(value) } => {
            Some((namespace, key.as_slice(), value.as_slice()))
        }
        _ => None,
    });
    if let Some((namespace, key, _)) =
        required.clone().find(|(.., value)| document.is_digest(value) || document.is_content(value))
    {
        let key = describe::quoted(key);
        let text =
            format!("{name}: transaction {id} required that {key} in {namespace} records it, but did not store it");
        return Err(CliError::verification("another_file", text)
            .hint("the file is unchanged; omit --file to see when that held, or get the receipt of the write"));
    }
    let hint = if puts.iter().copied().chain(required).any(|(.., value)| is_any_digest(value)) {
        "the file was changed, or the receipt is for another file; omit --file to see what it proves"
    } else {
        "no value is this file or its SHA-256 digest, so the receipt is for other content, or records it in \
         another way, such as by another hash; omit --file to see what it proves"
    };
    let text = format!("{name}: its hash is {hash}, which transaction {id} did not store");
    Err(CliError::verification("another_file", text).hint(hint))
}
