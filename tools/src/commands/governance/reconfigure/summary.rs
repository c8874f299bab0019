//! Keeps what a request asks for in words: what an administrator reads before signing, and finds in the file.
//!
//! Invariant: the words are made from what is signed and from the membership that it names, never from the file's own.

use quipu_client::change_request::{Asked, RequestFile};
use quipu_crypto::id::TimeMs;
use quipu_crypto::signature;
use quipu_ledger::membership::{Membership, SignedRequest};
use quipu_ledger::recovery::SignedRecovery;
use serde_json::{Value, json};

use super::warnings::warnings;
use super::{difference, printable};
use crate::error::Failure;
use crate::output::Output;
use crate::output::format::with;

/// A request that can be told.
pub(crate) trait Told: Asked {
    /// What it does to the membership in force, one line for each thing.
    fn changes(&self, before: &Membership) -> Vec<String>;

    /// Consequences that an approver could overlook.
    fn warnings(&self, _before: &Membership) -> Vec<String> {
        Vec::new()
    }

    fn expires_at(&self) -> TimeMs;
}

/// What every command prints about a request.
pub(crate) struct Summary {
    changes: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl Summary {
    pub(crate) fn of(request: &impl Told, before: &Membership) -> Self {
        let (hash, mut warnings) = (request.hash(), request.warnings(before));
        for (name, approval) in request.approvals() {
            let organisation = before.organisations.iter().find(|listed| listed.name == *name);
            if !organisation.is_some_and(|listed| signature::verify(&listed.key, &hash, approval)) {
                let name = printable(name);
                warnings.push(format!(
                    "the approval of '{name}' is not valid, so the request will be refused"
                ));
            }
        }
        let changes = request.changes(before);
        Self { changes, warnings }
    }

    /// Prints the changes followed by `text`, and the warnings on standard error. In JSON, adds both lists to `json`.
    pub(crate) fn print(&self, output: Output, json: Value, text: &str) -> Result<(), Failure> {
        let fields = [("changes", json!(self.changes)), ("warnings", json!(self.warnings))];
        output.data(&with(json, fields), format!("{}\n{text}", self.changes.join("\n")))?;
        for warning in &self.warnings {
            output.note(format_args!("warning: {warning}"));
        }
        Ok(())
    }
}

impl Told for SignedRequest {
    fn changes(&self, before: &Membership) -> Vec<String> {
        difference(before, &self.request.membership)
    }

    fn warnings(&self, before: &Membership) -> Vec<String> {
        warnings(before, &self.request.membership)
    }

    fn expires_at(&self) -> TimeMs {
        self.request.expires_at
    }
}

impl Told for SignedRecovery {
    fn changes(&self, before: &Membership) -> Vec<String> {
        let asked = &self.request;
        let Some(after) = before.recovered(asked.survivor, &asked.learners) else {
            return vec!["names a node that this network does not have: no node will carry it out".to_owned()];
        };
        let survivor = after.voters().map(|node| printable(&node.name)).collect::<String>();
        let mut lines = vec![
            format!(
                "gives up the quorum: {survivor} decides alone, and the chain goes on from its block {} ({})",
                asked.tip.height, asked.tip.hash
            ),
            format!(
                "gives up all that was committed above block {}; a majority is known to have had the chain up to \
                 block {}",
                asked.tip.height, asked.certified
            ),
        ];
        lines.extend(difference(before, &after));
        lines
    }

    fn expires_at(&self) -> TimeMs {
        self.request.expires_at
    }
}

/// How a file of this request begins.
pub(crate) fn words<T: Told>(request: &RequestFile<T>) -> Vec<String> {
    let changes = request.signed.changes(request.membership());
    let changes = changes.iter().map(|line| format!("  {line}"));
    let approved = format!("Approved by: {}", printable(&approved(&request.signed).join(", ")));
    let first = "A request of the network's administrators. It".to_owned();
    [first].into_iter().chain(changes).chain([approved]).collect()
}

/// The organisations that have signed.
pub(crate) fn approved(signed: &impl Asked) -> Vec<&str> {
    signed.approvals().iter().map(|(name, _)| name.as_str()).collect()
}
