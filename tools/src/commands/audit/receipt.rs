//! The `receipt` subcommands, and the text and JSON forms of a verified receipt. Only proven data is printed.

pub(crate) mod attest;
mod document;
mod get;
mod origin;
mod page;
mod verify;

use clap::Subcommand;
use quipu_ledger::display::escape_inline;
use quipu_ledger::receipt::VerifiedReceipt;
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::step::Step;
use serde_json::{Value, json};

use self::origin::Origin;
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::format::{bytes_json, with_fields};
use crate::output::json::operations_json;
use crate::output::{Output, describe, instructions, intents};
use crate::rpc::certification;

/// Get and verify receipts, which prove a transaction to third parties offline.
#[derive(Debug, Subcommand)]
pub(crate) enum ReceiptCommand {
    /// Fetch the receipt of a transaction and write it to a file.
    ///
    /// A receipt proves that the transaction was executed, and with what outcome, to anyone who has the genesis. Waits
    /// until a quorum of the voters has certified the result, verifies the receipt, and prints what it proves. Exits
    /// with code 4 if the transaction is not in the chain.
    ///
    /// If the genesis does not have the sender's name, also writes a sender proof, which proves that name.
    ///
    /// If the ledger is a shard, the other shards are searched too. The receipt then verifies against the genesis of
    /// the shard that is printed.
    Get(get::Get),
    /// Verify a receipt offline.
    ///
    /// Needs only the genesis. Prints the transaction, its outcome, its sender and who signed the receipt, and exits
    /// with code 3 if the receipt is invalid. A failed transaction also has a valid receipt: to require that it took
    /// effect, pass --applied.
    ///
    /// The receipt of an intent's decision shows the decision and all legs. A decision to abort is an applied
    /// transaction too: to require that the intent was committed, pass --committed.
    Verify(verify::Verify),
    /// Write a web page that checks receipts offline.
    ///
    /// The page is one HTML file with the genesis in it, which you can publish or hand out. Its reader chooses a
    /// receipt and a document, and is told in plain words whether this network recorded exactly that file, when, and
    /// from whom. It also checks payments and state proofs. It makes no request, and the reader installs nothing.
    Page(page::Page),
}

impl ReceiptCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::Get(command) => command.run(global, output),
            Self::Verify(command) => command.run(output),
            Self::Page(command) => command.run(output),
        }
    }
}

fn proven_json(proven: &VerifiedReceipt, origin: &Origin) -> Value {
    let body = proven.transaction.body();
    let reason = match proven.outcome {
        Outcome::Applied => None,
        Outcome::Failed(reason) => Some(reason),
    };
    let json = json!({
        "id": proven.transaction.id().to_string(),
        "status": if reason.is_none() { "applied" } else { "failed" },
        "reason": reason.map(Reason::code),
        "failed_operation": describe::failed_operation(proven.outcome).map(|index| index.to_string()),
        "last_word": reason.is_none_or(Reason::is_definitive),
        "height": proven.version.height.to_string(),
        "position": proven.version.position.to_string(),
        "sender": body.sender.to_string(),
        "operations": operations_json(&body.operations),
        "memo": bytes_json(&body.memo),
        "attested": attest::view(proven),
    });
    let json = instructions::add_to(json, &body.operations, Some(proven.outcome), None);
    let json = intents::add_step(json, &body.operations, Some(proven.outcome));
    let json = with_fields(json, origin.json_fields());
    with_fields(json, certification::json_fields(&proven.certified))
}

fn proven_text(proven: &VerifiedReceipt, origin: &Origin) -> String {
    let body = proven.transaction.body();
    let step = Step::of(&body.operations);
    let others = match step {
        Some(_) => Vec::new(),
        None => instructions::other_operations(&body.operations),
    };
    let mut claim = proven.to_string();
    if let (Outcome::Failed(reason), None) = (proven.outcome, &step) {
        let mut causes = describe::possible_causes(reason, &body.operations);
        // If operations are left out below, the reader cannot count to the one that failed.
        if others.len() < body.operations.len() {
            causes += &describe::suffix(describe::failed_operation(proven.outcome), &body.operations);
        }
        claim = claim.replacen(&reason.to_string(), &causes, 1);
    }
    let sender = format!("{}\nname          {}", body.sender, origin.name_text());
    let mut text = match &step {
        // The sender only relayed the step, so it is kept apart from the signers of the legs.
        Some(step) => {
            let lines = intents::step_lines(step, Some(proven.outcome), &|network| network.to_string());
            format!("proven        {claim}\nsender        {sender}{lines}")
        }
        None => {
            let words = instructions::lines(&body.operations, Some(proven.outcome)) + &attest::lines(proven);
            format!("proven        {claim}{words}\nsender        {sender}")
        }
    };
    if !body.memo.is_empty() {
        text.push_str(&format!("\nmemo          {}", escape_inline(&body.memo)));
    }
    for operation in others {
        text.push_str(&format!("\noperation     {}", describe::in_full(operation)));
    }
    text.push_str(&format!("\nnetwork       {}", origin.network_text()));
    text + &certification::text_lines(&proven.certified)
}
