//! What an HTTP answer claims about the ledger, in a form in which the answers of two nodes can be compared.

use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::proof::StateProof;
use quipu_ledger::receipt::{Receipt, VerifyPolicy};
use serde_json::Value;

use super::nodes::Answer;
use super::target::Target;

pub(super) struct Claim {
    /// The part on which nodes at different heights agree, unless the data has changed.
    pub(super) content: Vec<u8>,
    /// The height of the state that was read, if the answer names it.
    pub(super) height: Option<Height>,
}

impl Claim {
    /// `target` is the caller's own request, also if `answer` is to the same read at a fixed height.
    pub(super) fn of(answer: &Answer, target: &Target, genesis: &Block) -> Self {
        if !answer.status.is_success() {
            // A problem may name its node, so only its code counts.
            return Self { content: answer.field("code").to_string().into_bytes(), height: None };
        }
        let claim = match &target.path {
            _ if answer.is_json() => Self::of_json(answer, target),
            path if path.starts_with("/v1/proof/") => Self::of_proof(answer, target, genesis),
            path if path.starts_with("/v1/transactions/") && path.ends_with("/receipt") => {
                Self::of_receipt(answer, genesis)
            }
            _ => None,
        };
        claim.unwrap_or_else(|| Self { content: answer.body.clone(), height: answer.height() })
    }

    fn of_json(answer: &Answer, target: &Target) -> Option<Self> {
        let Value::Object(mut fields) = serde_json::from_slice(&answer.body).ok()? else {
            return None;
        };
        let height = answer.height();
        fields.remove("height");
        // The next page is read at this page's height, so the nodes must agree on that too. A read with `at` leaves it
        // out of the cursor.
        if let (Some(Value::String(next)), Some(height)) = (fields.get_mut("next"), height)
            && target.takes_height()
            && !next.contains('-')
        {
            *next += &format!("-{height}");
        }
        Some(Self { content: Value::Object(fields).to_string().into_bytes(), height })
    }

    /// Each node proves against its newest certificate, so only what a valid proof shows is compared.
    fn of_proof(answer: &Answer, target: &Target, genesis: &Block) -> Option<Self> {
        let state = StateProof::decode(&answer.body).ok()?.verify(genesis, &VerifyPolicy::default()).ok()?;
        let chosen_height = target.has_parameter("at").then_some(state.height);
        let content = format!("{:?}", (state.question, state.entries, chosen_height));
        Some(Self { content: content.into_bytes(), height: Some(state.height) })
    }

    fn of_receipt(answer: &Answer, genesis: &Block) -> Option<Self> {
        let receipt = Receipt::decode(&answer.body).ok()?.verify(genesis, &VerifyPolicy::default()).ok()?;
        let content = format!("{:?}", (receipt.transaction.id(), receipt.version, receipt.outcome));
        Some(Self { content: content.into_bytes(), height: None })
    }
}
