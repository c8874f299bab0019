//! Executes a transaction locally, with the ledger's own code, on the state that a node reports.
//!
//! Execution needs its values at once, but reads are asynchronous. So the view fails with the keys that it lacks, and the
//! execution is repeated when they have been fetched.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::TimeMs;
use quipu_crypto::signature::Signature;
use quipu_ledger::block::{Block, Body, Header, Items};
use quipu_ledger::codec;
use quipu_ledger::execute::{
    ExecuteError, GovernedView, ReplayKey, RuleCache, Sequential, StateView, execute_governed,
};
use quipu_ledger::governance::{Governance, Level};
use quipu_ledger::members::Members;
use quipu_ledger::membership::Member;
use quipu_ledger::operation::{Condition, Operation, Version};
use quipu_ledger::policy::{Owner, Policy};
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::rule_list::{DetailText, RuleList, owned_namespace};
use quipu_ledger::state::{DigestMode, PriorValue, StateKey, StoredValue};
use quipu_ledger::system::{SYSTEM_NAMESPACE, system_key};
use quipu_ledger::transaction::{SignedTransaction, TransactionBody};

use super::concurrent_reads::read_all;
use super::members::MembersOfKeys;
use super::values::Values;
use crate::protocol::ChainGovernance;
use crate::rules::{MAX_LOADED_BYTES, RuleRefusal, RulesError};
use crate::{Client, ClientError, ReadError, SendError};

/// One transaction, and what has been read for it. It can be executed at several times on the same state.
pub(super) struct Forecast<'a> {
    client: &'a Client,
    body: &'a TransactionBody,
    timeout: Duration,
    /// The header of the membership's block, from which the header of the trial block is made.
    header: Header,
    /// They are right about every member on whom the outcome depends.
    members: Members,
    chain: ChainGovernance,
    state: Fetched,
}

/// The part of the state that has been read.
#[derive(Default)]
struct Fetched {
    values: Values,
    /// Only a condition can depend on a version, so this has only the keys of such conditions.
    versions: BTreeMap<StateKey, Version>,
    rules: RuleCache,
}

/// The keys that must be fetched.
type Missing = BTreeSet<StateKey>;

impl<'a> Forecast<'a> {
    pub(super) async fn begin(
        client: &'a Client,
        body: &'a TransactionBody,
        timeout: Duration,
    ) -> Result<Self, RulesError> {
        let reader = client.reader(timeout);
        let senders = [body.sender];
        let (read, chain) = tokio::try_join!(reader.members_of(&senders), client.governance(timeout))?;
        if chain.level > Level::HIGHEST {
            let text = format!("this version cannot precheck a transaction at protocol level {}", chain.level);
            return Err(ReadError::from(ClientError::Setup(text)).into());
        }
        let MembersOfKeys { mut block, mut members, is_complete } = read;
        if !is_complete && involves_others(&body.operations, members.get(&body.sender), &chain) {
            (block, members) = reader.members().await?;
        }
        let mut versioned = Vec::new();
        for operation in &body.operations {
            if let Operation::Require { namespace, key, condition: Condition::Version(_) } = operation {
                versioned.push((namespace, key.as_slice()));
            }
        }
        let mut state = Fetched::default();
        let entries =
            read_all(Vec::from_iter(versioned.iter().map(|&(namespace, key)| reader.get(namespace, key)))).await?;
        for (&(namespace, key), entry) in versioned.iter().zip(entries) {
            state.versions.extend(entry.map(|entry| (StateKey::new(namespace, key), entry.version)));
        }
        Ok(Self { client, body, timeout, header: block.header().clone(), members, chain, state })
    }

    /// The [`RulesError::WouldFail`] of the transaction in a block with this time. `None` if it would be applied.
    pub(super) async fn failure_at(&mut self, time: TimeMs) -> Result<Option<RulesError>, SendError> {
        let block = self.block_at(time)?;
        loop {
            match self.execute(&block) {
                Ok(failure) => return Ok(failure),
                Err(ExecuteError::View(missing)) => self.fetch(missing).await?,
                Err(_) => return Err(RulesError::from(ReadError::Mismatch).into()),
            }
        }
    }

    /// A block with only this transaction. Execution verifies no signature.
    fn block_at(&self, time: TimeMs) -> Result<Block, SendError> {
        // A node rejects a wrong expiry before the transaction reaches a block, so the forecast leaves that aside.
        let unsigned = TransactionBody { expires_at: time.next(), ..self.body.clone() };
        let mut bytes = codec::encode(&unsigned);
        bytes.extend_from_slice(Signature::EMPTY.as_bytes());
        let transaction = SignedTransaction::decode(bytes).map_err(SendError::Invalid)?;
        let body = Body { items: Items::Transactions(vec![transaction]), certificate: None };
        let header = Header {
            height: self.chain.height.next(),
            kind: body.items.kind(),
            body_root: body.root(),
            item_count: body.items.count(),
            time,
            certificate: Hash::ZERO,
            ..self.header.clone()
        };
        Ok(Block::new(header, None, body).expect("the header is that of a valid block, made to match the body"))
    }

    fn execute(&self, block: &Block) -> Result<Option<RulesError>, ExecuteError<Missing>> {
        let operations = &self.body.operations;
        let read = |keys: &[StateKey]| self.state.values(keys, DigestMode::Hashes);
        let governance = Governance::for_operations(self.chain.level, &self.chain.policies, operations, read)?;
        let governance = governance.with_member_records(Arc::clone(self.members.records()));
        let membership = self.members.membership().as_ref();
        let executed = execute_governed(&Sequential, &self.state, block, membership, &governance)?;
        let result = executed.effects.results.first().expect("each transaction of a block has a result");
        let Outcome::Failed(reason) = result.outcome else {
            return Ok(None);
        };
        let detail = executed.details.first().map(|(_, detail)| *detail);
        let rule = executed.rule_details.first().and_then(|(_, text)| self.refusing_rule(text.clone(), reason));
        Ok(Some(RulesError::WouldFail { reason, detail, rule: rule.map(Box::new) }))
    }

    fn refusing_rule(&self, text: DetailText, reason: Reason) -> Option<RuleRefusal> {
        let mut rule = RuleRefusal::named_by(text, Outcome::Failed(reason), &self.body.operations)?;
        let key = system_key(&RuleList::key(rule.namespace.as_ref()?));
        let list = RuleList::decode(self.state.values.get(&key)?.as_ref()?).ok()?;
        rule.message = list.find(&rule.name).map(|found| found.message.clone());
        Some(rule)
    }

    async fn fetch(&mut self, missing: Missing) -> Result<(), RulesError> {
        let mut fetched = self.client.read_values(missing.clone(), None, self.timeout).await?;
        for key in missing {
            let value = fetched.remove(&key).flatten();
            self.state.values.insert(key, value);
        }
        let bytes = self.state.values.values().flatten().map(Vec::len).fold(0, usize::saturating_add);
        if bytes > MAX_LOADED_BYTES { Err(RulesError::TooLarge) } else { Ok(()) }
    }
}

/// Whether the outcome can depend on another member than `sender`: the signer of an intent, the payer of a draw, or the
/// new owner of a key.
fn involves_others(operations: &[Operation], sender: Option<&Member>, chain: &ChainGovernance) -> bool {
    let is_own = |owner: Owner| sender.is_some_and(|sender| owner.is_represented_by(sender));
    operations.iter().any(|operation| {
        let Operation::Put { namespace, value, .. } = operation else {
            return false;
        };
        let is_handover = owned_namespace(namespace).is_some() && !Owner::decode(value).is_ok_and(is_own);
        is_handover || namespace.as_str() == SYSTEM_NAMESPACE || chain.policy(namespace) == Some(Policy::Assets)
    })
}

impl StateView for Fetched {
    type Error = Missing;

    fn values(&self, keys: &[StateKey], digest_mode: DigestMode) -> Result<Vec<Option<PriorValue>>, Missing> {
        let prior = |(key, value): (&StateKey, Option<Vec<u8>>)| {
            let version = self.versions.get(key).copied().unwrap_or_default();
            value.map(|value| digest_mode.prior_value(StoredValue { version, value }))
        };
        Ok(keys.iter().zip(self.whole_values(keys)?).map(prior).collect())
    }

    fn seen(&self, ids: &[ReplayKey]) -> Result<Vec<bool>, Missing> {
        Ok(vec![false; ids.len()])
    }
}

impl GovernedView for Fetched {
    fn whole_values(&self, keys: &[StateKey]) -> Result<Vec<Option<Vec<u8>>>, Missing> {
        let missing = Missing::from_iter(keys.iter().filter(|key| !self.values.contains_key(*key)).cloned());
        if !missing.is_empty() {
            return Err(missing);
        }
        Ok(keys.iter().map(|key| self.values.get(key).cloned().flatten()).collect())
    }

    /// Only system transactions ask, and those have nothing to keep out of the chain.
    fn has_prefix(&self, _: &StateKey) -> Result<bool, Missing> {
        Ok(false)
    }

    fn rule_cache(&self) -> Option<&RuleCache> {
        Some(&self.rules)
    }
}
