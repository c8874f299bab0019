//! Keeps how recoveries are told wherever the reach of a certificate is: below one, its signers prove nothing.
//!
//! Invariant: a chain that was never recovered is shown without a word more.

use std::time::Duration;

use quipu_client::Client;
use quipu_client::protocol::Call;
use quipu_crypto::id::Height;
use quipu_ledger::block::{Block, Items};
use quipu_ledger::recovery::Recovered;
use serde_json::{Value, json};

use crate::error::Failure;
use crate::output::format::time_text;

/// The recoveries in the chain up to the membership block at `height`, the first one first: goes back from one
/// membership block to the other.
pub(crate) async fn up_to(client: &Client, height: Height, wait: Duration) -> Result<Vec<Recovered>, Failure> {
    let mut found = Vec::new();
    let mut next = Some(height);
    while let Some(height) = next {
        let answer = client.call(Call::Block { height: Some(height) }, wait).await?;
        let Some(block) = crate::rpc::block::read(answer)?.0.map(|executed| executed.block) else {
            break;
        };
        found.extend(Recovered::of(&block));
        // Whatever the node says, this ends.
        next = before(&block).filter(|before| *before < height);
    }
    found.reverse();
    Ok(found)
}

fn before(block: &Block) -> Option<Height> {
    match &block.body().items {
        Items::Membership(record) => record.before(),
        Items::Votes(_) | Items::Transactions(_) => None,
    }
}

pub(crate) fn to_json(recoveries: &[Recovered]) -> Value {
    let recovery = |one: &Recovered| {
        json!({
            "height": one.height.to_string(),
            "time": time_text(one.time),
            "survivor": one.survivor,
            "organisations": one.organisations,
            "certified": one.certified.to_string(),
        })
    };
    recoveries.iter().map(recovery).collect()
}

/// A line for each, to follow on others; empty without one.
pub(crate) fn lines(recoveries: &[Recovered]) -> String {
    let line = |one: &Recovered| {
        let last = one.height.previous().unwrap_or_default();
        format!(
            "\nrecovered     in block {}, {}: the quorum was lost, and {} went on alone from block {last}, as {} \
             decided. Only up to block {} had a majority signed the chain; what else was committed above block {last} \
             is lost",
            one.height,
            time_text(one.time),
            one.survivor,
            one.organisations.join(", "),
            one.certified,
        )
    };
    recoveries.iter().map(line).collect()
}
