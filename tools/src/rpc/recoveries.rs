//! Listing of the forced recoveries in a chain. They are shown next to certified heights, because a certificate from
//! after a recovery does not prove that the earlier voters agreed.
//!
//! The text output of a chain without recoveries has no additional line.

use std::time::Duration;

use quipu_client::Client;
use quipu_client::protocol::RequestBody;
use quipu_crypto::id::Height;
use quipu_ledger::block::{Block, Items};
use quipu_ledger::recovery::RecoverySummary;
use serde_json::{Value, json};

use crate::error::CliError;
use crate::output::format::time_text;

/// Returns the recoveries up to the membership block at `height`, oldest first, by following the membership blocks
/// backwards.
pub(crate) async fn fetch_recoveries(
    client: &Client,
    height: Height,
    timeout: Duration,
) -> Result<Vec<RecoverySummary>, CliError> {
    let mut recoveries = Vec::new();
    let mut next = Some(height);
    while let Some(height) = next {
        let response = client
            .call(RequestBody::Block { height: Some(height) }, timeout)
            .await?;
        let Some(block) = crate::rpc::block::decode_block_response(response)?
            .0
            .map(|executed| executed.block)
        else {
            break;
        };
        recoveries.extend(RecoverySummary::of(&block));
        // Heights must decrease, so that a faulty node cannot cause an endless loop.
        next = previous_membership_height(&block).filter(|before| *before < height);
    }
    recoveries.reverse();
    Ok(recoveries)
}

fn previous_membership_height(block: &Block) -> Option<Height> {
    match &block.body().items {
        Items::Membership(record) => record.before(),
        Items::Votes(_) | Items::Transactions(_) => None,
    }
}

pub(crate) fn to_json(recoveries: &[RecoverySummary]) -> Value {
    let recovery = |summary: &RecoverySummary| {
        json!({
            "height": summary.height.to_string(),
            "time": time_text(summary.time),
            "survivor": summary.survivor,
            "organisations": summary.organisations,
            "certified": summary.certified.to_string(),
        })
    };
    recoveries.iter().map(recovery).collect()
}

/// One line per recovery, each starting with a line break.
pub(crate) fn lines(recoveries: &[RecoverySummary]) -> String {
    let line = |summary: &RecoverySummary| {
        let last = summary.height.previous().unwrap_or_default();
        format!(
            "\nrecovered     in block {}, {}: the quorum was lost, and {} continued alone from block \
                 {last}, approved by {}. A majority had signed the chain only up to block {}; anything else \
                 committed above block {last} is lost",
            summary.height,
            time_text(summary.time),
            summary.survivor,
            summary.organisations.join(", "),
            summary.certified,
        )
    };
    recoveries.iter().map(line).collect()
}
