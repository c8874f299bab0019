//! Keeps `evidence verify`: a file in which a node has lied, or that one left when it stopped, against a genesis,
//! without any network.
//!
//! Invariant: exit 0 only where signatures prove something; nothing is taken from whoever accuses.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quipu_crypto::id::BlockId;
use quipu_ledger::block::{Block, Executed};
use quipu_ledger::evidence::{Evidence as Proof, Guilty, Overruled, Ruling, Said, Side};
use quipu_ledger::limits::{MAX_EVIDENCE_BYTES, MAX_IMAGE_MANIFEST_BYTES};
use quipu_ledger::sync::SignedManifest;
use quipu_ledger::verify::{self, ImageVerdict};
use serde_json::{Value, json};

use crate::commands::audit::verify::{verdict, watched};
use crate::error::{Exit, Failure};
use crate::output::Output;
use crate::output::format::with;
use crate::rpc::certification;
use crate::session::offline::Offline;

/// Verify evidence that a node has misbehaved, or evidence of why a node has stopped.
#[derive(Debug, Subcommand)]
pub(crate) enum Evidence {
    /// Verify evidence using only the genesis, and show who signed what. Exits with 3 if it proves nothing.
    Verify(Verify),
}

/// Verify evidence using only the genesis, and show who signed what.
///
/// Nodes store evidence in their directories: `evidence-*` files against a node that misbehaved, and `contradiction-*`
/// or `divergence-*` files if they stopped because a majority signed a different block or a different execution result
/// from their own.
#[derive(Args, Debug)]
pub(crate) struct Verify {
    #[command(flatten)]
    offline: Offline,
    /// A stopped node's directory, or a copy of it. Needed for evidence about a state snapshot, which can only be
    /// checked against the chain.
    #[arg(long, value_name = "DIR")]
    copy: Option<PathBuf>,
}

impl Evidence {
    pub(crate) fn run(&self, output: Output) -> Result<(), Failure> {
        let Self::Verify(verb) = self;
        verb.run(output)
    }
}

impl Verify {
    fn run(&self, output: Output) -> Result<(), Failure> {
        let (bytes, genesis) = self.offline.read(MAX_EVIDENCE_BYTES.max(MAX_IMAGE_MANIFEST_BYTES))?;
        if let Ok(overruled) = Overruled::decode(&bytes) {
            let ruling = overruled
                .verify(&genesis)
                .map_err(|fault| self.refused(&format!("the evidence proves nothing: {fault}")))?;
            return output.data(&ruling_json(&ruling), format!("proven        {ruling}"));
        }
        let guilty = match (Proof::decode(&bytes), SignedManifest::decode(&bytes)) {
            (Err(_), Ok(signed)) => self.signer_of_false(signed, &genesis, output)?,
            (Err(error), Err(_)) => return Err(self.refused(&format!("not evidence: {error}"))),
            (Ok(evidence), _) => evidence
                .verify(&genesis)
                .map_err(|fault| self.refused(&format!("the evidence proves nothing: {fault}")))?,
        };
        output.data(&guilty_json(&guilty), guilty_text(&guilty))
    }

    /// Who has signed that image of the state, if it is false.
    fn signer_of_false(&self, signed: SignedManifest, genesis: &Block, output: Output) -> Result<Guilty, Failure> {
        let Some(copy) = &self.copy else {
            let text = "it is an image of the state: whether that is false shows only to who has the chain";
            return Err(Failure::new(Exit::Usage, "needs_copy", text).hint("name a copy of the chain with --copy DIR"));
        };
        let (report, found) = watched(output, |progress| verify::judge_image(copy, genesis, signed, progress))?;
        verdict(&report)?;
        match found {
            ImageVerdict::False(guilty) => Ok(*guilty),
            ImageVerdict::True => Err(self.refused("the image is the state that this chain leads to")),
            ImageVerdict::Open => Err(self.refused(
                "the copy shows nothing of it: it has another block there, or ends before, or no node has that key",
            )),
        }
    }

    fn refused(&self, why: &str) -> Failure {
        let message = format!("{}: {why}", self.offline.name());
        Failure::new(Exit::Verification, "false_evidence", message).hint("accuse nobody of anything because of it")
    }
}

/// What a majority has signed, and who has lied besides.
fn ruling_json(ruling: &Ruling) -> Value {
    let result = |executed: &Executed| {
        json!({
            "height": executed.height.to_string(),
            "state": executed.state_digest.to_string(),
            "results": executed.results_chain.to_string(),
        })
    };
    let (naming, signed) = (&ruling.certified.naming, &ruling.certified.executed);
    let (differs, said, held) = match &ruling.held {
        Side::Block(hash, own) => {
            let held = json!({"height": naming.height.to_string(), "hash": hash.to_string()});
            let held = match own {
                Some(own) => with(held, certification::fields(own)),
                None => held,
            };
            ("block", block_json(naming), held)
        }
        Side::Result(found) => ("result", result(signed), result(found)),
    };
    let json = json!({
        "differs": differs,
        "signed": said,
        "held": held,
        "guilty": ruling.guilty.iter().map(guilty_json).collect::<Vec<_>>(),
        "words": ruling.to_string(),
    });
    with(json, certification::fields(&ruling.certified))
}

fn block_json(block: &BlockId) -> Value {
    let BlockId { height, term, hash } = block;
    json!({"height": height.to_string(), "term": term.to_string(), "hash": hash.to_string()})
}

fn guilty_text(guilty: &Guilty) -> String {
    format!(
        "proven        {guilty}\nwhy           {}\nnode          slot {}, key {}",
        why(&guilty.said),
        guilty.slot,
        guilty.key
    )
}

/// Why no honest node signs that.
const fn why(said: &Said) -> &'static str {
    match said {
        Said::Blocks { .. } => "a leader makes one block for each height of its term, and opens the term once",
        Said::Votes { .. } => "a voter votes for one candidate in a term",
        Said::Stored { .. } => "a voter signs one block for each height of a term",
        Said::Result { .. } => "what comes of the same blocks is the same for everybody",
        Said::Image { .. } => "the state after a block is the same for everybody",
    }
}

fn guilty_json(guilty: &Guilty) -> Value {
    let block = block_json;
    let said = match &guilty.said {
        Said::Blocks { first, second } | Said::Stored { first, second } => json!([block(first), block(second)]),
        Said::Votes { first, second } => {
            let vote = |slot: String, term: String| json!({"candidate": slot, "term": term});
            json!([first, second].map(|said| vote(said.candidate.to_string(), said.term.to_string())))
        }
        Said::Image { height, block } => json!([{"height": height.to_string(), "hash": block.to_string()}]),
        Said::Result { block: own, executed } => json!([{"block": block(own), "executed": executed.to_string()}]),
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
