//! Recognises that a refused transaction only repeated an earlier one, which is a success for the user.

use std::time::Duration;

use quipu_client::ReadOptions;
use quipu_client::protocol::{RequestBody, ResponseBody, TransactionStatus};
use quipu_ledger::asset::{AssetAction, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::result::Outcome;
use quipu_ledger::state::StateKey;
use serde_json::{Value, json};

use super::context::AssetContext;
use super::draft::Prepared;
use crate::commands::data::tx::status_text;
use crate::commands::data::tx::wait::CertificationStatus;
use crate::error::CliError;
use crate::output::format::with_fields;
use crate::output::instructions;
use crate::rpc::block::status_json;
use crate::rpc::origin::fetch::OriginFetcher;
use crate::session::{READ_TIMEOUT, Session};

/// Instructions that were made before.
pub(crate) struct Repeat {
    /// The transaction that made the last of them, and its operations. `None` if the nodes have pruned it.
    original: Option<(TransactionStatus, Vec<Operation>)>,
    records: Vec<Record>,
    /// Whether `original` must also have made writes that are not instructions.
    has_other_writes: bool,
}

/// A key that shows that an instruction is in effect.
struct Record {
    namespace: Namespace,
    key: Vec<u8>,
    /// `None` if any value shows it.
    value: Option<Vec<u8>>,
}

impl Repeat {
    /// Looks up the transaction that made `put`, an instruction that the ledger is known to hold.
    pub(crate) async fn of_put(session: &Session, put: &Operation, timeout: Duration) -> Self {
        let original = first_writer(session, put.namespace(), put.key(), timeout).await;
        let value = match put {
            Operation::Put { value, .. } => Some(value.clone()),
            _ => None,
        };
        let (namespace, key) = (put.namespace().clone(), put.key().to_vec());
        Self {
            original,
            has_other_writes: false,
            records: vec![Record { namespace, key, value }],
        }
    }

    /// The receipt of the `refused` transaction does not show that it was a repetition. This withdraws its
    /// `certification` unless proofs show that.
    pub(crate) async fn verify(
        &self,
        session: &Session,
        refused: &TransactionStatus,
        certification: &mut CertificationStatus,
    ) {
        let (at, timeout) = (Some(refused.version.height), session.timeout.unwrap_or(READ_TIMEOUT));
        if let Some((status, operations)) = self.original.as_ref().filter(|_| self.has_other_writes) {
            let proof = session.client.receipt(status.id, timeout);
            certification
                .require(proof, |receipt| {
                    receipt.outcome == Outcome::Applied && receipt.transaction.body().operations == *operations
                })
                .await;
        }
        for Record { namespace, key, value } in &self.records {
            let proof = session.client.proven_record(StateKey::new(namespace, key), at, timeout);
            certification
                .require(proof, |proven| value.as_ref().is_none_or(|value| *value == proven))
                .await;
        }
    }

    /// The JSON, the first line and the further lines of the result. They show the transaction that made the
    /// instructions, since that is the one with the receipt.
    pub(crate) fn report(&self, membership: Option<&Membership>) -> (Value, String, String) {
        const ALREADY: &str = "\nalready made; nothing was changed or paid again";
        let Some((status, operations)) = &self.original else {
            let json = json!({"id": null, "status": "applied", "reason": null, "height": null, "already": true});
            return (json, "applied earlier".to_owned(), ALREADY.to_owned());
        };
        let json = with_fields(status_json(status), [("already", json!(true))]);
        (
            instructions::add_to(json, operations, Some(Outcome::Applied), membership),
            status_text(status) + " earlier",
            instructions::lines(operations, Some(Outcome::Applied)) + ALREADY,
        )
    }
}

/// Returns `Some` if every instruction is already in effect, and the transaction that made the last one also made all
/// of `other_writes`.
pub(super) async fn find(
    context: &mut AssetContext<'_>,
    instructions: &[&Prepared],
    other_writes: &[&Operation],
) -> Result<Option<Repeat>, CliError> {
    let mut records = Vec::new();
    for prepared in instructions {
        let Some(record) = record_of(context, prepared).await? else {
            return Ok(None);
        };
        records.push(record);
    }
    let Some(last) = records.last() else { return Ok(None) };
    let original = first_writer(context.session, &last.namespace, &last.key, context.timeout).await;
    let was_made = |write: &&Operation| original.as_ref().is_some_and(|(_, made)| made.contains(write));
    Ok(other_writes.iter().all(was_made).then_some(Repeat {
        original,
        records,
        has_other_writes: !other_writes.is_empty(),
    }))
}

/// The key that shows that the instruction is in effect: its id, or else the asset or account that it would create.
async fn record_of(context: &mut AssetContext<'_>, prepared: &Prepared) -> Result<Option<Record>, CliError> {
    if !context.acts_for(&prepared.id.owner) {
        return Ok(None);
    }
    let (assets, asset) = (context.assets(&prepared.namespace).await?, &prepared.instruction.asset);
    if let Some(stored) = assets.instruction(&prepared.id).await? {
        let record = Record {
            namespace: prepared.namespace.clone(),
            key: codec::encode(&prepared.id),
            value: Some(codec::encode(&stored.value)),
        };
        return Ok(prepared.is_repeat_of(&stored.value).then_some(record));
    }
    let (key, value) = match &prepared.instruction.action {
        AssetAction::Define(wanted) if assets.definition(asset).await?.as_ref() == Some(wanted) => {
            (RecordKey::Asset(asset.clone()), Some(codec::encode(wanted)))
        }
        AssetAction::Open(account) if assets.balance(account, asset, None).await?.is_some() => {
            (RecordKey::Account(account.clone(), asset.clone()), None)
        }
        _ => return Ok(None),
    };
    let (namespace, key) = (assets.balances().clone(), codec::encode(&key));
    Ok(Some(Record { namespace, key, value }))
}

async fn first_writer(
    session: &Session,
    namespace: &Namespace,
    key: &[u8],
    timeout: Duration,
) -> Option<(TransactionStatus, Vec<Operation>)> {
    let mut first = ReadOptions::default();
    first.limit = 1;
    let history = session.client.history(namespace, key, &first, timeout).await.ok()?;
    let (id, expires_at) = (history.items.first()?.id, None);
    let ResponseBody::Executed(status) = session
        .call(RequestBody::Lookup { id, expires_at }, timeout)
        .await
        .ok()?
    else {
        return None;
    };
    let origin = OriginFetcher::new(session, timeout).of_status(&status).await.ok()??;
    Some((status, origin.transaction.body().operations.clone()))
}
