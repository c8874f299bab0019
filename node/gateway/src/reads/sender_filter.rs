//! The filter `member` of an event stream, for a caller that is limited to some namespaces.
//!
//! If a node applied it, the ids of the events would show when that member had written to other namespaces. So the node
//! sends the transactions of all members, and the gateway selects among those that the caller may see.

use axum::http::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quipu_crypto::key::PublicKey;
use quipu_node::api::http::Params;
use quipu_node::server::Problem;
use serde_json::Value;

use super::nodes::Answer;
use super::reader::Reader;
use super::target::Target;

pub(super) struct SenderFilter {
    /// A name or a public key.
    member: String,
    /// The one type of event that the caller wants, if it does not want both.
    only: Option<&'static str>,
    /// Whether the current block has had a transaction that the filter selects.
    has_match: bool,
}

impl SenderFilter {
    /// Takes the filter out of the request for the node. `None` if there is none, or if the caller may see everything.
    pub(super) fn take(reader: &mut Reader, params: &mut Params) -> Result<Option<Self>, Problem> {
        if reader.visibility.caller.namespaces().is_none() {
            return Ok(None);
        }
        let Some(member) = params.take_bytes("member")? else { return Ok(None) };
        let only = params.take_choice("only", &[("blocks", "block"), ("transactions", "transaction")])?;
        reader.target.remove_parameter("member");
        reader.target.remove_parameter("only");
        let member = String::from_utf8_lossy(&member).into_owned();
        // Only a selected transaction gives the caller an id within a block.
        Ok(Some(Self { member, only, has_match: reader.target.resumes_within_block() }))
    }

    /// A node's refusal, if the ledger has never had the member.
    pub(super) async fn refusal(&self, reader: &mut Reader) -> Result<Option<Answer>, Problem> {
        let answer = reader.fetch_checked(&self.search("1.0"), false).await?;
        Ok((answer.field("code") == "not_found").then_some(answer))
    }

    /// Whether the caller gets the event of the block whose transactions have just passed.
    pub(super) fn selects_block(&mut self) -> bool {
        std::mem::take(&mut self.has_match) && self.only != Some("transaction")
    }

    /// Whether the caller gets the event `id` of a transaction that it may see. `None` if no node can tell.
    pub(super) async fn selects_transaction(&mut self, reader: &mut Reader, id: &str, json: &[u8]) -> Option<bool> {
        let transaction: Value = serde_json::from_slice(json).ok()?;
        let text = |name| transaction.get(name).and_then(Value::as_str);
        let is_match = match (self.member.parse::<PublicKey>(), text("member")) {
            (_, Some(name)) if name == self.member => true,
            (Ok(key), _) => text("sender") == Some(&key.to_string()),
            (_, Some(_)) => false,
            // The key was revoked or replaced, and only a node knows whose it was.
            (_, None) => {
                let (height, position) = id.split_once('.')?;
                let mut target = self.search(&format!("{height}.{}", position.parse::<u32>().ok()?.checked_add(1)?));
                target.set_parameter("since", text("time")?);
                let answer =
                    reader.fetch_checked(&target, false).await.ok().filter(|it| it.status == StatusCode::OK)?;
                answer.field("transactions").pointer("/0/id") == transaction.get("id")
            }
        };
        self.has_match |= is_match;
        Some(is_match && self.only != Some("block"))
    }

    /// The request for the member's last transaction before a position.
    fn search(&self, before: &str) -> Target {
        let mut target = Target::fixed("/v1/activity?limit=1&consistency=local");
        target.set_parameter("member", &utf8_percent_encode(&self.member, NON_ALPHANUMERIC).to_string());
        target.set_parameter("before", before);
        target
    }
}
