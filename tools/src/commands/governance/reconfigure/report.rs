//! The result of a governance command, as text and as JSON.

use quipu_client::change_request::RequestBundle;
use quipu_crypto::id::Height;
use serde::Serialize;
use serde_json::Value;

use super::{DescribeRequest as _, RequestSummary};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{to_json, with_fields};

/// What became of the requests for one ledger.
pub(crate) struct Report {
    pub(super) summary: RequestSummary,
    pub(super) json: Value,
    pub(super) text: String,
}

#[derive(Default, Serialize)]
struct SentView {
    request: Option<String>,
    height: Option<String>,
}

impl Report {
    /// Requests that were sent, with the `height` that [`super::submit`] returned.
    pub(crate) fn completed(bundle: &RequestBundle, summary: RequestSummary, height: Option<Height>) -> Self {
        let json = to_json(SentView {
            request: Some(bundle.id().to_string()),
            height: height.map(|height| height.to_string()),
        });
        let text = match height {
            Some(height) => format!("in effect from block {height}"),
            None if bundle.change.is_none() => "already in effect".to_owned(),
            None => {
                "accepted; its block is unknown because the nodes now reject the key that sent the change".to_owned()
            }
        };
        Self { summary, json, text }
    }

    /// Says that the requests were in effect before the command began.
    pub(crate) fn repeated(mut self) -> Self {
        self.text += "; this command changed nothing";
        self.json = with_fields(self.json, [("already", true.into())]);
        self
    }

    /// A ledger that needed no request.
    pub(super) fn already(text: String) -> Self {
        let json = with_fields(to_json(SentView::default()), [("already", true.into())]);
        Self { summary: RequestSummary::default(), json, text }
    }

    pub(super) fn preceded_by(mut self, first: Self) -> Self {
        self.summary.changes.splice(..0, first.summary.changes);
        self.summary.warnings.retain(|warning| !first.summary.warnings.contains(warning));
        self.summary.warnings.splice(..0, first.summary.warnings);
        if let Some(file) = first.json.get("file").and_then(Value::as_str) {
            self.text += &format!("\nthe policy is in {file}; have both files approved, and send that one first");
            self.json = with_fields(self.json, [("policy_file", file.into())]);
        }
        self
    }

    pub(crate) fn with_warnings(mut self, warnings: Vec<String>) -> Self {
        self.summary.add_warnings(warnings);
        self
    }

    pub(crate) fn print(self, output: Output) -> Result<(), CliError> {
        self.summary.print(output, self.json, &self.text)
    }
}
