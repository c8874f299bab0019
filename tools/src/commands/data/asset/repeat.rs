//! Recognises that a refused transaction only repeated an earlier one, which is a success for the user.

use std::future::ready;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_client::ReadOptions;
use quipu_client::plan::Plan;
use quipu_client::protocol::TransactionStatus;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::result::Outcome;
use quipu_ledger::state::StateKey;
use serde_json::{Value, json};

use crate::commands::data::tx::status_text;
use crate::commands::data::tx::wait::CertificationStatus;
use crate::error::CliError;
use crate::output::format::with_fields;
use crate::output::instructions;
use crate::rpc::CONCURRENT_LARGE_READS;
use crate::rpc::block::status_json;
use crate::rpc::origin::fetch::OriginFetcher;
use crate::session::Session;

/// Instructions that were made before.
pub(crate) struct Repeat {
    /// The transaction that made the last of them, and its operations. `None` if the nodes have pruned it.
    original: Option<(TransactionStatus, Vec<Operation>)>,
    /// The keys that show that they are in effect, each with the value that it must have, if any.
    records: Vec<(StateKey, Option<Vec<u8>>)>,
    /// Whether `original` must also have made writes that are not instructions.
    has_other_writes: bool,
}

impl Repeat {
    /// Looks up the transaction that made `put`, an instruction that the ledger is known to hold.
    pub(crate) async fn of_put(session: &Session, put: &Operation, timeout: Duration) -> Self {
        let original = writer(session, put.namespace(), put.key(), 1, timeout).await;
        let value = match put {
            Operation::Put { value, .. } => Some(value.clone()),
            _ => None,
        };
        Self { original, has_other_writes: false, records: vec![(StateKey::new(put.namespace(), put.key()), value)] }
    }

    /// The status of the transaction that made the instructions. `None` if the nodes have pruned it.
    pub(super) fn status(&self) -> Option<TransactionStatus> {
        self.original.as_ref().map(|(status, _)| *status)
    }

    /// The receipt of the `refused` transaction does not show that it was a repetition. This withdraws its
    /// `certification` unless proofs show that.
    pub(crate) async fn verify(
        &self,
        session: &Session,
        refused: &TransactionStatus,
        certification: &mut CertificationStatus,
    ) {
        let at = Some(refused.version.height);
        let timeout = session.read_timeout();
        if let Some((status, operations)) = self.original.as_ref().filter(|_| self.has_other_writes) {
            let proof = session.client.receipt(status.id, timeout);
            certification
                .require(proof, |receipt| {
                    receipt.outcome == Outcome::Applied && receipt.transaction.body().operations == *operations
                })
                .await;
        }
        for records in self.records.chunks(CONCURRENT_LARGE_READS) {
            if !matches!(certification, CertificationStatus::Certified { .. }) {
                return;
            }
            let reads =
                Vec::from_iter(records.iter().map(|(key, _)| session.client.proven_record(key.clone(), at, timeout)));
            let proofs = join_all(reads).await;
            for ((_, value), proof) in records.iter().zip(proofs) {
                certification.require(ready(proof), |proven| value.as_ref().is_none_or(|value| *value == proven)).await;
            }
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

/// Returns `Some` if every instruction of the plan is already in effect, and the transaction that made the last one also
/// made the plan's other writes.
pub(super) async fn find(session: &Session, plan: &mut Plan) -> Result<Option<Repeat>, CliError> {
    let records = plan.records_in_effect().await?.unwrap_or_default();
    let Some(last) = records.last() else { return Ok(None) };
    // An account was opened by the first write of its balance. Any other record has its value from the latest write.
    let versions = if last.value.is_some() { usize::MAX } else { 1 };
    let original = writer(session, &last.namespace, &last.key, versions, plan.context().timeout).await;
    let other_writes = plan.other_writes();
    let was_made = |write: &&Operation| original.as_ref().is_some_and(|(_, made)| made.contains(write));
    let records = records.into_iter().map(|it| (StateKey::new(&it.namespace, &it.key), it.value));
    Ok(other_writes.iter().all(was_made).then_some(Repeat {
        original,
        records: records.collect(),
        has_other_writes: !other_writes.is_empty(),
    }))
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
    let lookup = session.client.reader(timeout).lookup(history.items.last()?.id, None).await;
    let status = lookup.ok()?.executed()?;
    let origin = OriginFetcher::new(session, timeout).of_status(&status).await.ok()??;
    Some((status, origin.transaction.body().operations.clone()))
}
