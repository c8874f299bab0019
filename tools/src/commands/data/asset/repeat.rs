//! Recognises that a refused transaction only repeated an earlier one, which is a success for the user.

use std::time::Duration;

use quipu_client::ReadOptions;
use quipu_client::protocol::{RequestBody, ResponseBody, TransactionStatus};
use quipu_ledger::asset::{AccountStatus, AssetAction, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::result::Outcome;
use quipu_ledger::state::StateKey;
use serde_json::{Value, json};

use super::context::AssetContext;
use super::prepared::Prepared;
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
        let original = writer(session, put.namespace(), put.key(), 1, timeout).await;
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
    // An account was opened by the first write of its balance. Any other record has its value from the latest write.
    let versions = if last.value.is_some() { usize::MAX } else { 1 };
    let original = writer(context.session, &last.namespace, &last.key, versions, context.timeout).await;
    let was_made = |write: &&Operation| original.as_ref().is_some_and(|(_, made)| made.contains(write));
    Ok(other_writes.iter().all(was_made).then_some(Repeat {
        original,
        records,
        has_other_writes: !other_writes.is_empty(),
    }))
}

/// The key that shows that the instruction is in effect: its id, or else the record that it would write.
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
    let is_closed = async |account| {
        let status = assets.status(account, asset, None).await;
        status.map(|status| status == Some(AccountStatus::Closed))
    };
    let (key, value) = match &prepared.instruction.action {
        AssetAction::Define(wanted) if assets.definition(asset).await?.as_ref() == Some(wanted) => {
            (RecordKey::Asset(asset.clone()), Some(codec::encode(wanted)))
        }
        AssetAction::Open(account)
            if assets.balance(account, asset, None).await?.is_some() && !is_closed(account).await? =>
        {
            (RecordKey::Account(account.clone(), asset.clone()), None)
        }
        AssetAction::Close(account) if is_closed(account).await? => (
            RecordKey::Status(account.clone(), asset.clone()),
            Some(codec::encode(&AccountStatus::Closed)),
        ),
        AssetAction::TakeOver { to, .. } if assets.later_issuer(asset, None).await?.as_ref() == Some(to) => {
            (RecordKey::Issuer(asset.clone()), Some(codec::encode(to)))
        }
        _ => return Ok(None),
    };
    let (namespace, key) = (assets.balances().clone(), codec::encode(&key));
    Ok(Some(Record { namespace, key, value }))
}

/// The transaction that wrote the last of the first `versions` values of a key.
async fn writer(
    session: &Session,
    namespace: &Namespace,
    key: &[u8],
    versions: usize,
    timeout: Duration,
) -> Option<(TransactionStatus, Vec<Operation>)> {
    let mut first = ReadOptions::default();
    first.limit = versions;
    let history = session.client.history(namespace, key, &first, timeout).await.ok()?;
    let (id, expires_at) = (history.items.last()?.id, None);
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
