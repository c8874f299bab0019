//! The NDJSON export format: one line of JSON per block.
//!
//! Fields shared with `block show` have the same meaning, except `transactions`, which holds full transactions instead
//! of ids.

use std::io::{self, Write};

use quipu_ledger::block::{Block, Items};
use quipu_ledger::membership::MembershipRecord;
use quipu_ledger::result::Outcome;
use quipu_ledger::transaction::SignedTransaction;
use quipu_ledger::vote::SignatureEntry;
use quipu_node::api::http::operations_json;
use serde_json::{Value, json};

use crate::output::format::{bytes_json, time_text, with_fields};
use crate::output::json::{membership_json, node_json};
use crate::rpc::block::summary_json;

/// Writes the line of a block.
pub(super) fn write(block: &Block, outcomes: &[Outcome], output: &mut impl Write) -> io::Result<()> {
    serde_json::to_writer(&mut *output, &block_json(block, outcomes))?;
    output.write_all(b"\n")
}

fn block_json(block: &Block, outcomes: &[Outcome]) -> Value {
    let header = block.header();
    let transactions = block.transactions().iter().enumerate();
    let transactions =
        transactions.map(|(position, transaction)| transaction_json(transaction, outcomes.get(position)));
    let transactions = transactions.collect::<Vec<_>>();
    let mut line = with_fields(
        summary_json(block, outcomes),
        [
            ("network", json!(header.network.to_string())),
            ("membership", json!(header.membership.to_string())),
            ("results_chain", json!(header.executed.results_chain.to_string())),
            ("signature", json!(block.signature().map(signature_hex))),
            ("transactions", json!(transactions)),
        ],
    );
    if outcomes.len() < block.transactions().len() {
        line = with_fields(line, [("failed", Value::Null)]);
    }
    match &block.body().items {
        Items::Transactions(_) => line,
        Items::Votes(votes) => with_fields(line, [("votes", votes.iter().map(vote_json).collect())]),
        Items::Membership(record) => with_fields(line, [("change", change_json(record))]),
    }
}

fn signature_hex(signature: &quipu_crypto::signature::Signature) -> String {
    hex::encode(signature.as_bytes())
}

/// The JSON form of a transaction. `outcome` is `None` if it has not been executed yet.
fn transaction_json(transaction: &SignedTransaction, outcome: Option<&Outcome>) -> Value {
    let body = transaction.body();
    let (status, reason) = match outcome {
        None => (None, None),
        Some(Outcome::Applied) => (Some("applied"), None),
        Some(Outcome::Failed(reason)) => (Some("failed"), Some(reason.code())),
    };
    json!({
        "id": transaction.id().to_string(),
        "status": status,
        "reason": reason,
        "sender": body.sender.to_string(),
        "nonce": hex::encode(body.nonce),
        "expires_at": time_text(body.expires_at),
        "operations": operations_json(&body.operations),
        "memo": bytes_json(&body.memo),
        "signature": signature_hex(transaction.signature()),
    })
}

fn vote_json(vote: &SignatureEntry) -> Value {
    json!({
        "slot": vote.slot.to_string(),
        "outgoing": vote.outgoing,
        "signature": signature_hex(&vote.signature),
    })
}

/// The membership that starts at this block, and the organisations that approved it.
fn change_json(record: &MembershipRecord) -> Value {
    let names = |approvals: &[(String, _)]| json!(approvals.iter().map(|(name, _)| name).collect::<Vec<_>>());
    let (step, approved) = match record {
        MembershipRecord::Genesis(_) => ("genesis", Value::Null),
        MembershipRecord::Joint { request, .. } => ("joint", names(&request.approvals)),
        MembershipRecord::Final { .. } => ("final", Value::Null),
        MembershipRecord::Recovery { request, .. } => ("recovery", names(&request.approvals)),
    };
    let membership = record.membership();
    let outgoing = membership.outgoing.iter().map(node_json).collect::<Vec<_>>();
    let fields = [("step", json!(step)), ("approved_by", approved), ("outgoing", json!(outgoing))];
    with_fields(membership_json(membership), fields)
}
