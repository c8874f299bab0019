//! Sends the operations of `tx put`, `delete` and `apply` where they belong: to the given ledger, to one shard, or to
//! several shards as an intent.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_client::linked::{Ledger, Ledgers, LinkedError, Shards, Written};
use quipu_client::protocol::{Consistency, TransactionStatus};
use quipu_client::{Claimed, Ending};
use quipu_crypto::id::TransactionId;
use quipu_ledger::intent::{Decision, IntentId};
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Detail;
use quipu_ledger::result::Outcome;
use serde_json::json;
use tokio::task::JoinSet;

use super::{Executed, Sender, lookup_timeout};
use crate::commands::data::tx::status_text;
use crate::commands::data::tx::wait::CertificationStatus;
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::with_fields;
use crate::rpc::block::status_json;
use crate::rpc::claims::ClaimArgs;
use crate::rpc::locks::LockHolder;
use crate::rpc::refusal::linked_hint;
use crate::rpc::rule_cause;
use crate::rpc::shards::{find_shards, run_with_ledgers};
use crate::session::{SUBMIT_TIMEOUT, Session};

/// What became of the operations.
enum Sent {
    Transaction(Executed),
    Spanning(Spanning),
}

/// Operations that were routed to several shards, and have been applied.
struct Spanning {
    /// The shard that has decided the intent, or that has applied the transaction.
    shard: String,
    /// `None` if all keys turned out to be on one shard, after a move.
    intent: Option<IntentId>,
    /// The deciding transaction, unless it could not be read.
    status: Option<TransactionStatus>,
    certification: CertificationStatus,
}

/// The causes with which a ledger refuses a key of a sharded namespace that was not routed to it.
const UNROUTED: &[Detail] = &[Detail::NotRouted, Detail::WrongShard];

impl Sender<'_> {
    /// Sends `operations`, and reports the outcome.
    pub(super) fn route(
        &self,
        session: &Session,
        operations: &[Operation],
        claims: Option<&ClaimArgs>,
    ) -> Result<(), CliError> {
        let timeout = self.global.timeout.unwrap_or(SUBMIT_TIMEOUT);
        let writer = self.writer(session, claims);
        let sent = run_with_ledgers(session, self.global, timeout, async |ledgers| {
            let (shards, draft) = tokio::join!(
                shards_of(ledgers, operations, Consistency::Local, lookup_timeout(timeout)),
                writer.draft(operations)
            );
            let draft = draft?;
            if let Some(shards) = shards? {
                return self.send_to_shards(&shards, draft.claimed()).await;
            }
            let sent = writer.send(draft.proving(UNROUTED)).await.map_err(CliError::from);
            // The first lookup has failed, or its node was behind.
            if let Ok(delivery) = &sent
                && delivery.ending == Ending::Proven
                && let Some(shards) = shards_of(ledgers, operations, Consistency::Linearizable, timeout).await?
            {
                return self.send_to_shards(&shards, delivery.claimed()).await;
            }
            Ok(Sent::Transaction(self.confirm(session, sent).await?))
        })?;
        match sent {
            Sent::Transaction(executed) => executed.report(self.output),
            Sent::Spanning(spanning) => spanning.report(self.output),
        }
    }

    async fn send_to_shards(&self, shards: &Shards, claimed: Claimed) -> Result<Sent, CliError> {
        let shards = &if self.args.precheck { shards.clone().with_precheck() } else { shards.clone() };
        let send = |network, stored: Vec<Operation>| async move {
            let ledger = shards.ledger(network).await?;
            let writer = self.writer(&Session::of_ledger(&ledger, self.global), None);
            let sent = writer.send(writer.draft(&stored).await?.proving(Shards::MOVED)).await;
            let sent = self.explain(sent.map_err(CliError::from));
            sent.map_err(|failure| failure.context(format_args!("on {}", ledger.name)))
        };
        let Some(delivery) = shards.deliver(&claimed.operations, send).await? else {
            return Ok(Sent::Spanning(self.apply_on_shards(shards, &claimed.operations).await?));
        };
        let ledger = shards.ledger(delivery.transaction.body().network).await?;
        let mut executed = self.confirm(&Session::of_ledger(&ledger, self.global), Ok(delivery)).await?;
        executed.certification.require_link(shards, &ledger).await;
        Ok(Sent::Transaction(Executed { claimed, shard: Some(ledger.name), ..executed }))
    }

    /// Applies operations that span several shards.
    async fn apply_on_shards(&self, shards: &Shards, operations: &[Operation]) -> Result<Spanning, CliError> {
        let Self { args, global, .. } = self;
        let unusable = [
            ("--memo", !args.memo.is_empty()),
            ("--save", args.save.is_some()),
            ("--expires-in", args.expires_in.is_some()),
        ];
        if let Some((option, _)) = unusable.iter().find(|(_, is_given)| *is_given) {
            let text = format!("{option} cannot be used here: the keys are on several shards, so they need an intent");
            return Err(CliError::usage(text).hint(format!(
                "nothing was changed; omit {option}, or give the keys a common {{tag}} to keep them on one shard"
            )));
        }
        let (ledger, intent, id) = match shards.apply(operations).await {
            Ok(Written::Transaction(ledger, applied)) => (ledger, None, applied.id),
            Ok(Written::Intent(home, intent)) => {
                let id = home.deciding_transaction(intent).await.ok().flatten();
                (home, Some(intent), id)
            }
            Ok(_) => {
                return Err(CliError::general("internal", "the operations were applied in an unknown way"));
            }
            Err(error) => return Err(explain(shards, operations, error).await),
        };
        // The operations have been applied, so a failed read must not look like a failed write.
        let status = read_status(&ledger, id).await;
        let session = Session::of_ledger(&ledger, global);
        let mut certification = self.certify(&session, status).await?;
        // A node has named the deciding transaction, so its receipt alone does not prove the decision.
        if let (Some(intent), Some(status)) = (intent, status) {
            let proof = ledger.proven_decision(intent, status.version.height);
            certification.require(proof, |decision| decision == Decision::Commit).await;
        }
        certification.require_link(shards, &ledger).await;
        Ok(Spanning { shard: ledger.name, intent, status, certification })
    }
}

/// The client for the sharded namespace among those of `operations`. A namespace whose ring cannot be read counts as
/// not sharded, which is safe because a shard refuses a key that was not routed.
pub(crate) async fn shards_of(
    ledgers: &Ledgers,
    operations: &[Operation],
    consistency: Consistency,
    timeout: Duration,
) -> Result<Option<Shards>, CliError> {
    let mut lookups = JoinSet::new();
    for namespace in BTreeSet::from_iter(operations.iter().map(Operation::namespace)) {
        let ledgers = ledgers.clone();
        let namespace = namespace.clone();
        lookups.spawn(async move { find_shards(&ledgers, &namespace, consistency, timeout).await });
    }
    let mut found = lookups.join_all().await.into_iter().flatten().flatten();
    match (found.next(), found.next()) {
        (Some(first), Some(second)) => Err(CliError::usage(format!(
            "a transaction can use only one sharded namespace, but '{}' and '{}' are both sharded",
            first.namespace(),
            second.namespace()
        ))
        .hint("send one transaction for each of them")),
        (shards, _) => Ok(shards),
    }
}

async fn read_status(ledger: &Ledger, id: Option<TransactionId>) -> Option<TransactionStatus> {
    let status = ledger.reader().lookup(id?, None).await.ok()?.executed();
    status.filter(|status| status.outcome == Outcome::Applied)
}

/// The error for operations that span shards. A refusal has the code that it would have on one ledger.
async fn explain(shards: &Shards, operations: &[Operation], error: LinkedError) -> CliError {
    let Some(detail) = error.detail() else {
        return error.into();
    };
    if let LinkedError::RuleFailed(id, known) = error {
        let mut rule = *known;
        for (network, _) in shards.split(operations).unwrap_or_default() {
            if let Ok(ledger) = shards.ledgers().get(network).await
                && let Some(explained) = rule_cause::of_intent(&ledger, id).await
            {
                rule = explained;
                break;
            }
        }
        let text = format!("intent {id} was aborted, and had no effect: {rule}");
        return CliError::refused(detail, text).hint(linked_hint(detail)).rule(Some(&rule));
    }
    let mut holder = LockHolder::default();
    for (network, stored) in shards.split(operations).unwrap_or_default() {
        if detail == Detail::Locked
            && holder.0.is_none()
            && let Ok(ledger) = shards.ledgers().get(network).await
        {
            holder = LockHolder(ledger.reader().blocking_intent(&stored).await);
        }
    }
    let failure = CliError::refused(detail, format!("{error}{}", holder.suffix())).hint(linked_hint(detail));
    match detail {
        Detail::NoGrant => CliError { code: "not_permitted".into(), ..failure },
        _ => failure.rule(error.rule()),
    }
}

impl Spanning {
    fn report(&self, output: Output) -> Result<(), CliError> {
        let (json, line) = match &self.status {
            Some(status) => (status_json(status), status_text(status)),
            None => (json!({"id": null, "status": "applied"}), "applied".to_owned()),
        };
        let intent = self.intent.map(|id| id.to_string());
        let mut text = self.certification.text(format!("{line}  on {}", self.shard));
        if let Some(id) = &intent {
            text += &format!("\nintent        {id}, committed on all its shards");
        }
        let json = with_fields(json, [("shard", json!(self.shard)), ("intent", json!(intent))]);
        output.done(&self.certification.add_to(json), text, "the operations were applied")?;
        self.certification.check()
    }
}
