//! Who gets a receipt or the signed bytes of a transaction, and the sender proof that goes with a receipt.

use axum::http::StatusCode;
use axum::response::Response;
use quipu_crypto::id::TransactionId;
use quipu_node::server::{NOT_FOUND, Problem};

use super::nodes::unavailable;
use super::reader::Reader;
use super::visibility::{foreign_transaction, parse};
use crate::reply::problem;

/// The receipt route answers this id with the newest certificate, and with no transaction.
const MEMBERSHIP_PROOF: &[u8; 32] = b"quipu membership proof, format 1";

/// Fails with 403 unless the caller may have `bytes`: the receipt of the transaction `id`, or else its signed bytes.
pub(super) async fn require(
    reader: &mut Reader,
    id: TransactionId,
    bytes: &[u8],
    is_receipt: bool,
) -> Result<(), Problem> {
    let is_hosted = reader.visibility.caller.hosted_member().is_some();
    let has_part = reader.visibility.part.is_some();
    if is_receipt && id.0.as_bytes() == MEMBERSHIP_PROOF {
        return if is_hosted { Ok(()) } else { reader.visibility.require_receipt(bytes).await };
    }
    if is_hosted || has_part {
        // Only the JSON names the sender.
        let answer = reader.fetch_transaction(&id.to_string()).await?;
        if answer.status != StatusCode::OK {
            return Err(unavailable("no node names the transaction's sender"));
        }
        let visible = reader.visibility.transaction(&answer.body).await?.ok_or_else(foreign_transaction)?;
        if has_part {
            return parse(&visible)?.get("redacted").map_or(Ok(()), |_| Err(foreign_transaction()));
        }
    }
    if is_receipt {
        reader.visibility.require_receipt(bytes).await
    } else {
        reader.visibility.require_signed(bytes).await
    }
}

/// The sender proof for the receipt of the transaction `id`, which the caller may have.
pub(super) async fn sender_proof(reader: Reader, id: TransactionId) -> Result<Response, Problem> {
    let ledger = reader.visibility.member.ledgers.get(reader.nodes.network).await.map_err(|error| problem(&error))?;
    let proven = ledger.client.receipt(id, ledger.timeout).await.map_err(|error| unavailable(error.to_string()))?;
    let proof = ledger.reader().sender_proof(&proven, &ledger.genesis.block(), None).await;
    let proof = proof.map_err(|error| unavailable(error.to_string()))?;
    let absent = || Problem::new(NOT_FOUND, "this receipt has no sender proof; the genesis may name its sender");
    let proof = proof.ok_or_else(absent)?;
    if proof.state_proof().is_none() {
        return reader.memory.raw(proof.encode(), []);
    }
    reader.visibility.caller.refuse_confined("get the state proof that names a sender whose edit is pruned")?;
    reader.memory.raw_proof(proof.encode(), [])
}
