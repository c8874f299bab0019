//! Listing of the forced recoveries in a chain. They are shown next to certified heights, because a certificate from
//! after a recovery does not prove that the earlier voters agreed.
//!
//! The text output of a chain without recoveries has no additional line.

use quipu_client::linked::Backoff;
use quipu_client::protocol::{MEMBERSHIP_PROOF, RequestBody, ResponseBody};
use quipu_client::{ReadError, Reader};
use quipu_crypto::id::{Height, Term};
use quipu_genesis::text::printable;
use quipu_ledger::block::Block;
use quipu_ledger::codec;
use quipu_ledger::limits::MAX_RECEIPT_BYTES;
use quipu_ledger::receipt::{Certification, VerifiedCertification};
use quipu_ledger::recovery::{RECOVERY_TERM_JUMP, RecoverySummary};
use serde_json::{Value, json};

use crate::error::CliError;
use crate::output::format::time_text;

/// Returns the recoveries up to the membership block at `in_force`, oldest first. `term` is that of a block under this
/// membership. The reader's timeout bounds all requests together.
pub(crate) async fn up_to(
    reader: &Reader,
    genesis: &Block,
    in_force: Height,
    term: Term,
) -> Result<Vec<RecoverySummary>, CliError> {
    if !may_have_recovered(Term::ZERO, term) {
        return Ok(Vec::new());
    }
    let deadline = Backoff::new(reader.timeout());
    let proof = proof_from_genesis(&reader.client().reader(reader.timeout().div_f32(2.0)), genesis).await;
    if let Some(mut proof) = proof.filter(|proof| !may_have_recovered(proof.block.term, term)) {
        proof.recoveries.retain(|recovery| recovery.height <= in_force);
        return Ok(proof.recoveries);
    }
    // The last recovery has no certificate yet, or the proof is of a branch that it has abandoned.
    let mut recoveries = Vec::new();
    let mut next = Some(in_force);
    while let Some(height) = next {
        let membership = match reader.client().reader(deadline.remaining()).block(height).await {
            Err(ReadError::NotExecuted { .. }) => break,
            read => read?,
        };
        let block = membership.block();
        recoveries.extend(RecoverySummary::of(block));
        next = block.previous_membership().filter(|_| may_have_recovered(Term::ZERO, block.header().term));
    }
    recoveries.reverse();
    Ok(recoveries)
}

/// Whether a recovery can lie between blocks of these terms. Each raises the term by at least [`RECOVERY_TERM_JUMP`], and by
/// more after a long outage, so the terms do not tell the number of recoveries.
pub(crate) const fn may_have_recovered(earlier: Term, later: Term) -> bool {
    later.get().saturating_sub(earlier.get()) >= RECOVERY_TERM_JUMP
}

/// A proof of the newest certified block. It skips ordinary changes, but cannot skip a recovery.
async fn proof_from_genesis(reader: &Reader, genesis: &Block) -> Option<VerifiedCertification> {
    let request = RequestBody::Prove { id: MEMBERSHIP_PROOF, newest: true, since: None };
    let ResponseBody::Proof { receipt } = reader.call(request).await.ok()? else {
        return None;
    };
    codec::decode::<Certification>(&receipt, MAX_RECEIPT_BYTES).ok()?.verify(genesis, None).ok()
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
                 {last}, approved by {}. A quorum had signed the chain only up to block {}; anything else \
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
