//! The route that finds the instruction that has used an id.

use quipu_ledger::asset::{self, Amount, Instruction, InstructionId, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::step::is_step;
use quipu_ledger::store::StoreError;
use quipu_ledger::transaction::SignedTransaction;
use serde::Serialize;
use utoipa::ToSchema;

use super::state::unexpected_response;
use crate::api::http::asset_records::AssetNamespace;
use crate::api::http::explanation::later_issuer;
use crate::api::http::instruction::InstructionContent;
use crate::api::http::params::Params;
use crate::api::http::{Api, ApiResult, names, spec};
use crate::server::client_limits::MemoryReservation;
use crate::server::json::{Decimal, Digest, Number, Text, TextOrNull, TransactionPosition};
use crate::server::problem::{NOT_FOUND, Problem};

/// An instruction that was applied.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct StoredInstruction {
    #[serde(flatten)]
    content: InstructionContent,
    /// The encoded instruction in hex. After the refusal `id_used`, a payment was made only if this equals its own.
    value: String,
    /// The position of its transaction.
    version: TransactionPosition,
    /// The id of its transaction; null if this node does not have the block.
    transaction: Option<Digest>,
    /// The time of the block, in milliseconds since the Unix epoch; null if this node does not have the block.
    time: Option<Number>,
    /// The state was read as it was after this block.
    height: Number,
    /// The memo of its transaction; null if that is empty, in an intent, or if this node does not have the block.
    #[schema(value_type = TextOrNull, required = false)]
    memo: Option<Text>,
    /// The sum of the refunds of a transfer or a post; null for any other kind.
    refunded: Option<Decimal>,
    /// The key of that sum in `NAMESPACE.balance`, in hex. Its history lists the transactions of the refunds.
    refunded_key: Option<String>,
}

/// Get an instruction by its id
///
/// Each owner has its own ids, which all assets of the namespace share. A refused instruction does not use its id.
#[utoipa::path(
    get,
    path = "/v1/instructions/{namespace}/{owner}/{id}",
    operation_id = "get_instruction",
    tag = "assets",
    params(
        spec::DottedNamespace,
        ("owner" = String, Path, description = "The owner who gave the instruction, percent-encoded"),
        ("id" = String, Path, description = "The id, percent-encoded; `=.` is a dot, and `=..` two"),
        spec::Consistency,
    ),
    responses(
        (status = 200, description = "The instruction", body = StoredInstruction),
        (status = 404, description = "The owner has not used this id, or the namespace has no assets policy"),
    ),
)]
pub(in crate::api::http) async fn get(api: Api, memory: MemoryReservation, mut params: Params) -> ApiResult {
    let namespace = params.dotted_namespace(2)?;
    let id = params.name(4, "id")?;
    let consistency = params.take_consistency()?;
    params.reject_unknown()?;
    let namespace = AssetNamespace::open(&api, namespace, None, consistency).await?;
    let owner = names::owner(&params.dotted_segment(3, "owner")?, &namespace.membership)?;
    let id = InstructionId { owner, id };
    let records = api.records(None)?;
    let (instruction, version): (Instruction, _) =
        records.get(&namespace.name, &codec::encode(&id))?.ok_or_else(|| {
            let detail = format!("'{}' has not used the id '{}' in '{}'", id.owner, id.id, namespace.name);
            Problem::new(NOT_FOUND, detail)
        })?;
    let put = instruction.to_put(&namespace.name, &id);
    let mut found = asset::instructions_in(&[put]).pop().ok_or_else(unexpected_response)?;
    let (definition, _) = namespace.definition(&records, &instruction.asset)?;
    let is_refundable = instruction.action.refundable_payment().is_some();
    let refunded_key = codec::encode(&RecordKey::Refunded(id));
    let refunded = records.get::<Amount>(&namespace.balances, &refunded_key)?;
    let refunded = Decimal::new(definition.decimals, refunded.map_or(0, |(sum, _)| sum.units()));
    found.definition = Some(definition);
    found.later_issuer = records.read(|view| later_issuer(view, &found, version))?;
    let block = records.read(|_| match api.service.store.block(version.height) {
        Err(StoreError::NotHere { .. }) => Ok(None),
        // Clients read an instruction to learn whether a payment was made, and the state alone answers that.
        Err(error) if error.is_archive_failure() => Ok(None),
        block => block,
    })?;
    let position = usize::try_from(version.position).unwrap_or(usize::MAX);
    let transaction = block.as_ref().and_then(|block| block.transactions().get(position));
    let body =
        transaction.map(SignedTransaction::body).filter(|body| !body.memo.is_empty() && !is_step(&body.operations));
    memory.json(&StoredInstruction {
        content: InstructionContent::new(&found, Some(&namespace.membership)),
        value: hex::encode(codec::encode(&instruction)),
        version: version.into(),
        transaction: transaction.map(|transaction| transaction.id().into()),
        time: block.as_ref().map(|block| block.header().time.into()),
        height: records.height.into(),
        memo: body.map(|body| body.memo.as_slice().into()),
        refunded: is_refundable.then_some(refunded),
        refunded_key: is_refundable.then(|| hex::encode(refunded_key)),
    })
}
