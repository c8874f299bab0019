//! `evidence verify`: offline verification, against a genesis, of evidence that a node misbehaved or of why a node
//! halted.
//!
//! The command succeeds only if the signatures prove the claim. The accuser is not trusted.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quipu_crypto::id::BlockId;
use quipu_ledger::block::{Block, ExecutionCommitment};
use quipu_ledger::evidence::{
    Evidence as Proof, HaltProof, Offence, VerifiedEvidence, VerifiedHaltProof, VerifiedLocalClaim,
};
use quipu_ledger::limits::{MAX_EVIDENCE_BYTES, MAX_SNAPSHOT_MANIFEST_BYTES};
use quipu_ledger::sync::SignedManifest;
use quipu_ledger::verify::{self, SnapshotVerdict};
use serde_json::{Value, json};

use crate::commands::audit::verify::{require_no_findings, with_progress};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::with_fields;
use crate::rpc::certification;
use crate::session::offline::OfflineArgs;

/// Verify evidence that a node has misbehaved, or evidence of why a node has stopped.
#[derive(Debug, Subcommand)]
pub(crate) enum Evidence {
    /// Verify an evidence file offline and show who signed what.
    ///
    /// Nodes store evidence in their directories: `evidence-*` files against a node that misbehaved, and
    /// `contradiction-*` or `divergence-*` files if they halted because a majority signed a different block or
    /// execution result from their own. Needs the genesis and, for evidence about a snapshot, a copy of the chain.
    /// Exits with code 3 if the file proves nothing.
    Verify(Verify),
}

/// Verify an evidence file offline and show who signed what.
#[derive(Args, Debug)]
pub(crate) struct Verify {
    #[command(flatten)]
    offline: OfflineArgs,
    /// A stopped node's directory, or a copy of it. Needed for evidence about a state snapshot, which can only be
    /// checked against the chain.
    #[arg(long, value_name = "DIR")]
    copy: Option<PathBuf>,
}

impl Evidence {
    pub(crate) fn run(&self, output: Output) -> Result<(), CliError> {
        let Self::Verify(verb) = self;
        verb.run(output)
    }
}

impl Verify {
    fn run(&self, output: Output) -> Result<(), CliError> {
        let (bytes, genesis) = self.offline.read(MAX_EVIDENCE_BYTES.max(MAX_SNAPSHOT_MANIFEST_BYTES))?;
        if let Ok(overruled) = HaltProof::decode(&bytes) {
            let ruling = overruled
                .verify(&genesis)
                .map_err(|fault| self.invalid_evidence(&format!("the evidence proves nothing: {fault}")))?;
            return output.data(&halt_json(&ruling), format!("proven        {ruling}"));
        }
        let guilty = match (Proof::decode(&bytes), SignedManifest::decode(&bytes)) {
            (Err(_), Ok(signed)) => self.verify_snapshot_evidence(signed, &genesis, output)?,
            (Err(error), Err(_)) => return Err(self.invalid_evidence(&format!("not evidence: {error}"))),
            (Ok(evidence), _) => evidence
                .verify(&genesis)
                .map_err(|fault| self.invalid_evidence(&format!("the evidence proves nothing: {fault}")))?,
        };
        output.data(&misbehaviour_json(&guilty), misbehaviour_text(&guilty))
    }

    /// Checks a signed snapshot manifest against the `--copy` chain, and identifies its signer if the snapshot is
    /// wrong.
    fn verify_snapshot_evidence(
        &self,
        signed: SignedManifest,
        genesis: &Block,
        output: Output,
    ) -> Result<VerifiedEvidence, CliError> {
        let Some(copy) = &self.copy else {
            let text = "the evidence is a state snapshot, which can only be checked against the chain";
            return Err(
                CliError::new(ExitKind::Usage, "needs_copy", text).hint("pass a copy of the chain with --copy DIR")
            );
        };
        let (report, found) = with_progress(output, |progress| {
            verify::verify_snapshot(copy, genesis, signed, progress)
        })?;
        require_no_findings(&report)?;
        match found {
            SnapshotVerdict::False(guilty) => Ok(*guilty),
            SnapshotVerdict::True => Err(self.invalid_evidence("the snapshot matches the state of this chain")),
            SnapshotVerdict::Open => Err(self.invalid_evidence(
                "the copy cannot confirm or refute the snapshot: it has a different block at that height, \
                     ends earlier, or has no node with the signer's key",
            )),
        }
    }

    fn invalid_evidence(&self, why: &str) -> CliError {
        let message = format!("{}: {why}", self.offline.name());
        CliError::new(ExitKind::Verification, "false_evidence", message)
            .hint("do not treat this file as evidence against any node")
    }
}

/// The JSON form of a verified halt proof: what the quorum signed, what the halted node had, and any proven
/// misbehaviour.
fn halt_json(ruling: &VerifiedHaltProof) -> Value {
    let result = |executed: &ExecutionCommitment| {
        json!({
            "height": executed.height.to_string(),
            "state": executed.state_digest.to_string(),
            "results": executed.results_chain.to_string(),
        })
    };
    let (naming, signed) = (&ruling.certified.naming, &ruling.certified.executed);
    let (differs, said, held) = match &ruling.held {
        VerifiedLocalClaim::Block(hash, own) => {
            let held = json!({"height": naming.height.to_string(), "hash": hash.to_string()});
            let held = match own {
                Some(own) => with_fields(held, certification::json_fields(own)),
                None => held,
            };
            ("block", block_json(naming), held)
        }
        VerifiedLocalClaim::Result(found) => ("result", result(signed), result(found)),
    };
    let json = json!({
        "differs": differs,
        "signed": said,
        "held": held,
        "guilty": ruling.guilty.iter().map(misbehaviour_json).collect::<Vec<_>>(),
        "words": ruling.to_string(),
    });
    with_fields(json, certification::json_fields(&ruling.certified))
}

fn block_json(block: &BlockId) -> Value {
    let BlockId { height, term, hash } = block;
    json!({"height": height.to_string(), "term": term.to_string(), "hash": hash.to_string()})
}

fn misbehaviour_text(guilty: &VerifiedEvidence) -> String {
    format!(
        "proven        {guilty}\nwhy           {}\nnode          slot {}, key {}",
        violated_rule(&guilty.said),
        guilty.slot,
        guilty.key
    )
}

/// The protocol rule that the signed statements violate.
const fn violated_rule(said: &Offence) -> &'static str {
    match said {
        Offence::Blocks { .. } => "a leader creates one block per height in its term, and only one opening block",
        Offence::Votes { .. } => "a voter votes for one candidate in a term",
        Offence::Stored { .. } => "a voter signs one block for each height of a term",
        Offence::Result { .. } => "executing the same blocks gives the same result on every node",
        Offence::Image { .. } => "the state after a block is the same on every node",
    }
}

fn misbehaviour_json(guilty: &VerifiedEvidence) -> Value {
    let block = block_json;
    let said = match &guilty.said {
        Offence::Blocks { first, second } | Offence::Stored { first, second } => json!([block(first), block(second)]),
        Offence::Votes { first, second } => {
            let vote = |slot: String, term: String| json!({"candidate": slot, "term": term});
            json!([first, second].map(|said| vote(said.candidate.to_string(), said.term.to_string())))
        }
        Offence::Image { height, block } => json!([{"height": height.to_string(), "hash": block.to_string()}]),
        Offence::Result { block: own, executed } => json!([{"block": block(own), "executed": executed.to_string()}]),
    };
    json!({
        "slot": guilty.slot.to_string(),
        "node": guilty.node.node,
        "organisation": guilty.node.organisation,
        "key": guilty.key.to_string(),
        "lie": guilty.said.code(),
        "said": said,
        "words": guilty.to_string(),
    })
}
