//! The summary of a request, which is shown to administrators and written at the top of a request file.
//!
//! The summary is always derived from the signed request and the membership it references, never from the text in a
//! file.

use quipu_client::change_request::{AdminRequest, RequestFile};
use quipu_crypto::id::TimeMs;
use quipu_crypto::signature;
use quipu_ledger::membership::{Membership, SignedRequest};
use quipu_ledger::recovery::SignedRecovery;
use serde_json::{Value, json};

use super::warnings::warnings;
use super::{diff_memberships, printable};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::with_fields;

/// A request whose effects can be described as text.
pub(crate) trait DescribeRequest: AdminRequest {
    /// One line for each change that the request makes to the membership `before`.
    fn changes(&self, before: &Membership) -> Vec<String>;

    /// Consequences that an approver could overlook.
    fn warnings(&self, _before: &Membership) -> Vec<String> {
        Vec::new()
    }

    fn expires_at(&self) -> TimeMs;
}

/// What every command prints about a request.
pub(crate) struct RequestSummary {
    changes: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl RequestSummary {
    pub(crate) fn of(request: &impl DescribeRequest, before: &Membership) -> Self {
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
    pub(crate) fn print(&self, output: Output, json: Value, text: &str) -> Result<(), CliError> {
        let fields = [("changes", json!(self.changes)), ("warnings", json!(self.warnings))];
        output.data(
            &with_fields(json, fields),
            format!("{}\n{text}", self.changes.join("\n")),
        )?;
        for warning in &self.warnings {
            output.note(format_args!("warning: {warning}"));
        }
        Ok(())
    }
}

impl DescribeRequest for SignedRequest {
    fn changes(&self, before: &Membership) -> Vec<String> {
        diff_memberships(before, &self.request.membership)
    }

    fn warnings(&self, before: &Membership) -> Vec<String> {
        warnings(before, &self.request.membership)
    }

    fn expires_at(&self) -> TimeMs {
        self.request.expires_at
    }
}

impl DescribeRequest for SignedRecovery {
    fn changes(&self, before: &Membership) -> Vec<String> {
        let request = &self.request;
        let Some(after) = before.recovered(request.survivor, &request.learners) else {
            return vec!["refers to a node that is not in this network: no node will execute it".to_owned()];
        };
        let survivor = after.voters().map(|node| printable(&node.name)).collect::<String>();
        let mut lines = vec![
            format!(
                "abandons the quorum: {survivor} becomes the only voter, and the chain continues from its \
                     block {} ({})",
                request.tip.height, request.tip.hash
            ),
            format!(
                "discards everything committed above block {}; a majority is known to have stored the chain \
                     up to block {}",
                request.tip.height, request.certified
            ),
        ];
        lines.extend(diff_memberships(before, &after));
        lines
    }

    fn expires_at(&self) -> TimeMs {
        self.request.expires_at
    }
}

/// The human-readable lines at the top of a request file.
pub(crate) fn request_file_header<T: DescribeRequest>(request: &RequestFile<T>) -> Vec<String> {
    let changes = request.signed.changes(request.membership());
    let changes = changes.iter().map(|line| format!("  {line}"));
    let approved = format!(
        "Approved by: {}",
        printable(&approving_organisations(&request.signed).join(", "))
    );
    let first = "A request of the network's administrators. It".to_owned();
    [first].into_iter().chain(changes).chain([approved]).collect()
}

/// The organisations that have signed.
pub(crate) fn approving_organisations(signed: &impl AdminRequest) -> Vec<&str> {
    signed.approvals().iter().map(|(name, _)| name.as_str()).collect()
}
