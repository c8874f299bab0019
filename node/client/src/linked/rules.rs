//! Application rules across ledgers: the declared reads of an intent, and the explanation of a refusal on any ledger.

use std::collections::BTreeSet;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quipu_crypto::id::TransactionId;
use quipu_ledger::intent::{Intent, IntentId, StatusRecord};
use quipu_ledger::limits::MAX_SHARD_SOURCES;
use quipu_ledger::result::Outcome;
use quipu_ledger::system::system_namespace;

use super::{Ledger, Ledgers, LinkedError};
use crate::client::rules::{Explained, RuleRefusal, RulesError};
use crate::{ClientError, ReadError};

impl Ledgers {
    /// Appends to each leg the requires for the keys that its rules read now. Call it before anyone signs.
    ///
    /// An intent across ledgers locks those keys, so one of its signers must be able to write them. They follow from
    /// what a node reports, so review them with the rest of the intent.
    ///
    /// # Errors
    /// [`LinkedError::Rules`], or if a ledger cannot be read.
    pub async fn declare_reads(&self, intent: &mut Intent) -> Result<(), LinkedError> {
        self.forget_rules();
        self.declare_by_cached_rules(intent).await
    }

    pub(super) fn forget_rules(&self) {
        self.known().iter().for_each(|ledger| ledger.client.forget_rules());
    }

    pub(super) async fn declare_by_cached_rules(&self, intent: &mut Intent) -> Result<(), LinkedError> {
        for network in intent.ledgers() {
            let ledger = self.get(network).await?;
            let legs = Vec::from_iter(intent.legs_on(network).map(|leg| (leg.signer, leg.operations.as_slice())));
            let run = Box::pin(ledger.client.reads_of_legs(&legs, ledger.timeout)).await;
            if let Some(run) = run.map_err(|error| ledger.rules_error(error))? {
                for (index, leg) in intent.legs.iter_mut().filter(|leg| leg.network == network).enumerate() {
                    leg.operations.extend(run.requires(index));
                }
            }
        }
        Ok(())
    }

    /// Like [`Client::explain_rules`](crate::Client::explain_rules), on whichever ledger has the transaction. It follows
    /// links from ledger to ledger, to at most 256 of them, so it also finds shards that the first does not know.
    ///
    /// # Errors
    /// [`RulesError::UnknownTransaction`] only if every ledger that admits the client has answered so.
    pub async fn explain_rules(&self, id: TransactionId) -> Result<(Ledger, Explained), LinkedError> {
        let mut asked = BTreeSet::new();
        let mut searches = FuturesUnordered::new();
        let mut failure = None;
        loop {
            for ledger in self.known().into_iter().take(MAX_SHARD_SOURCES) {
                if asked.insert(ledger.network()) {
                    searches.push(async move { (self.search(&ledger, id).await, ledger) });
                }
            }
            match searches.next().await {
                Some((Ok(Some(explained)), ledger)) => return Ok((ledger, explained)),
                Some((Ok(None), _)) => {}
                Some((Err(LinkedError::Read(_, ReadError::Client(ClientError::Refused { .. }))), ledger))
                    if ledger.network() != self.first().network() => {}
                Some((Err(error), _)) => failure = failure.or(Some(error)),
                None => {
                    return Err(failure.unwrap_or_else(|| self.first().rules_error(RulesError::UnknownTransaction(id))));
                }
            }
        }
    }

    /// Explains the transaction on `ledger`. If it may be elsewhere, adds the ledgers that this one is linked to.
    async fn search(&self, ledger: &Ledger, id: TransactionId) -> Result<Option<Explained>, LinkedError> {
        let result = ledger.client.explain_rules(id, ledger.timeout).await;
        if let Err(RulesError::UnknownTransaction(_) | RulesError::HistoryUnavailable(_)) = result {
            self.add_linked(ledger).await?;
        }
        match result {
            Err(RulesError::UnknownTransaction(_)) => Ok(None),
            result => result.map(Some).map_err(|error| ledger.rules_error(error)),
        }
    }
}

impl Ledger {
    /// The rule for which this ledger has refused an intent. `None` if there is none, or no node can name it.
    pub async fn refusing_rule(&self, id: IntentId) -> Option<RuleRefusal> {
        let client = &self.client;
        let system = system_namespace();
        let key = StatusRecord::key(id);
        let version = client.read_entry(&system, &key, None, self.timeout).await.ok()?.0?.version;
        let text = client.detail_text(version, self.timeout).await.ok()??;
        let rule = RuleRefusal::named_by(text, Outcome::Applied, &[])?;
        let message = client.rule_message(&rule, version.height, self.timeout).await;
        Some(RuleRefusal { message, ..rule })
    }

    pub(super) fn rules_error(&self, error: RulesError) -> LinkedError {
        match error {
            RulesError::Read(error) => self.error(error),
            error => LinkedError::Rules(self.name.clone(), error),
        }
    }
}
