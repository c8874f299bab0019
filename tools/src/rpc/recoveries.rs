//! Listing of the forced recoveries in a chain. They are shown next to certified heights, because a certificate from
//! after a recovery does not prove that the earlier voters agreed.
//!
//! The text output of a chain without recoveries has no additional line.

use quipu_client::{ReadError, Reader};
use quipu_genesis::text::printable;
use quipu_ledger::recorded::RecordedBlock;
use quipu_ledger::recovery::RecoverySummary;
use serde_json::{Value, json};

use crate::error::CliError;
use crate::output::format::time_text;
use crate::rpc::membership::previous_height;

/// Returns the recoveries up to `recorded`, oldest first, by following the membership blocks backwards.
pub(crate) async fn up_to(reader: &Reader, recorded: &RecordedBlock) -> Result<Vec<RecoverySummary>, CliError> {
    let mut recoveries = Vec::new();
    let mut next = Some(recorded.block().header().membership);
    while let Some(height) = next {
        let membership = match reader.block(height).await {
            Err(ReadError::NotExecuted { .. }) => break,
            read => read?,
        };
        recoveries.extend(RecoverySummary::of(membership.block()));
        next = previous_height(membership.block());
    }
    recoveries.reverse();
    Ok(recoveries)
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
            printable(&summary.survivor),
            printable(&summary.organisations.join(", ")),
            summary.certified,
        )
    };
    recoveries.iter().map(line).collect()
}
