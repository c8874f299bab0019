//! What an HTTP answer claims about the ledger, in a form in which the answers of two nodes can be compared.

use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::proof::StateProof;
use quipu_ledger::receipt::{Receipt, VerifyPolicy};
use serde_json::Value;

use super::nodes::Answer;
use super::target::Target;

pub(super) struct Claim {
    pub(super) content: Content,
    /// The height of the state that was read, if the answer names it.
    pub(super) height: Option<Height>,
    /// The height of the certified block of a valid proof or receipt, or else zero.
    pub(super) certified: Height,
}

/// The part of an answer on which nodes at different heights agree, unless the data has changed.
#[derive(Hash)]
pub(super) enum Content {
    /// The code of a problem. The rest may name its node.
    Problem(String),
    /// A JSON object without its height.
    Object(String),
    /// What a valid proof or receipt shows. Each node proves against its own newest certificate, so the bytes differ.
    Proven(String),
    Bytes(Vec<u8>),
}

impl Claim {
    /// `target` is the caller's own request. `added_height` is the `at` that the gateway has added to it, if any.
    pub(super) fn of(answer: &Answer, target: &Target, added_height: Option<Height>, genesis: &Block) -> Self {
        let unproven = |content| Self { content, height: answer.height(), certified: Height::ZERO };
        let path = &target.path;
        let claim = if !answer.status.is_success() {
            Some(unproven(Content::Problem(answer.field("code").to_string())))
        } else if answer.is_json() {
            object(answer, added_height).map(unproven)
        } else if path.starts_with("/v1/proof/") {
            Self::of_proof(answer, target, genesis)
        } else if path.starts_with("/v1/transactions/") && path.ends_with("/receipt") {
            Self::of_receipt(answer, genesis)
        } else {
            None
        };
        claim.unwrap_or_else(|| unproven(Content::Bytes(answer.body.clone())))
    }

    fn of_proof(answer: &Answer, target: &Target, genesis: &Block) -> Option<Self> {
        let state = StateProof::decode(&answer.body).ok()?.verify(genesis, &VerifyPolicy::default()).ok()?;
        let chosen_height = target.has_parameter("at").then_some(state.height);
        let content = Content::Proven(format!("{:?}", (state.question, state.entries, chosen_height)));
        Some(Self { content, height: Some(state.height), certified: state.certified.block.height })
    }

    fn of_receipt(answer: &Answer, genesis: &Block) -> Option<Self> {
        let receipt = Receipt::decode(&answer.body).ok()?.verify(genesis, &VerifyPolicy::default()).ok()?;
        let content = Content::Proven(format!("{:?}", (receipt.transaction.id(), receipt.version, receipt.outcome)));
        Some(Self { content, height: None, certified: receipt.certified.block.height })
    }
}

fn object(answer: &Answer, added_height: Option<Height>) -> Option<Content> {
    let Value::Object(mut fields) = serde_json::from_slice(&answer.body).ok()? else {
        return None;
    };
    fields.remove("height");
    // A cursor ends with the height at which the next page is read, unless the request has `at`.
    if let (Some(Value::String(next)), Some(height)) = (fields.get_mut("next"), added_height) {
        *next += &format!("-{height}");
    }
    Some(Content::Object(Value::Object(fields).to_string()))
}
