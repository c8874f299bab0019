//! What policies made of an executed transaction: why it was refused, and which of its puts were asset instructions.
//!
//! Both come from this node's store, never from what the transaction claims in its guards. A transaction that is
//! applied and has nothing like an instruction costs no read.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use quipu_client::protocol::Unavailable;
use quipu_client::rules::RuleRefusal;
use quipu_crypto::id::Height;
use quipu_ledger::asset::{self, Account, AssetAction, AssetDefinition, FoundInstruction, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::operation::{Namespace, Operation, Version};
use quipu_ledger::policy::{Detail, Name, Policy};
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::store::{ReadView, Store, StoreError};
use serde::Serialize;
use utoipa::ToSchema;

use super::policies::{is_upgraded, policy_of};
use super::rule_lists::{RuleMessages, RuleRefusalView};
use crate::api::service::ClientService;

/// What policies made of one transaction. It is empty for most.
#[derive(Debug)]
pub(super) struct Explanation {
    /// The cause if a policy refused the transaction, and this node has executed it itself.
    pub(super) detail: Option<Detail>,
    /// The application rule, if one was the cause.
    rule: Option<RuleRefusalView>,
    /// The instructions in assets namespaces, with the definitions that their assets had by then.
    pub(super) instructions: Vec<FoundInstruction>,
}

/// The precise cause of a refusal by a policy.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct DetailView {
    /// The stable code of the cause, such as `insufficient_funds`. It is absent unless a policy refused the
    /// transaction, and also on a node that joined from a later snapshot. Receipts do not cover it.
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<&'static str>,
    /// The same cause in words.
    #[serde(skip_serializing_if = "Option::is_none")]
    detail_message: Option<String>,
    /// Only with the detail `rule_failed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    rule: Option<RuleRefusalView>,
}

impl Explanation {
    pub(super) const EMPTY: &Self = &Self { detail: None, rule: None, instructions: Vec::new() };

    pub(super) fn detail_view(&self) -> DetailView {
        DetailView {
            detail: self.detail.map(Detail::code),
            detail_message: self.detail.map(|detail| detail.to_string()),
            rule: self.rule.clone(),
        }
    }
}

/// Explains executed transactions, each given by its position, its operations and its outcome. The result has only the
/// explanations that may not be empty, by the transaction's position in its block.
pub(super) fn explain(
    service: &ClientService,
    transactions: &[(Version, &[Operation], Outcome)],
) -> Result<BTreeMap<u32, Explanation>, Unavailable> {
    if !is_upgraded(&service.store) {
        return Ok(BTreeMap::new());
    }
    let candidates = transactions.iter().filter_map(|&(version, operations, outcome)| {
        let instructions = asset::instructions_in(operations);
        let is_refused =
            matches!(outcome, Outcome::Failed(Reason::NotPermitted { .. } | Reason::RequirementFailed { .. }));
        let refused = is_refused.then_some((outcome, operations));
        (is_refused || !instructions.is_empty()).then_some((version, instructions, refused))
    });
    let candidates: Vec<_> = candidates.collect();
    if candidates.is_empty() {
        return Ok(BTreeMap::new());
    }
    service.read_store(|| {
        let mut reader = ExplanationReader {
            store: &service.store,
            view: service.store.view()?,
            assets: BTreeMap::new(),
            issuers: BTreeMap::new(),
        };
        let mut messages = RuleMessages::default();
        let explained = candidates.into_iter().map(|(version, instructions, refused)| {
            let cause = refused
                .map(|(outcome, operations)| read_cause(&reader.view, &mut messages, version, outcome, operations));
            let (detail, rule) = cause.transpose()?.unwrap_or_default();
            let instructions = reader.confirm(version, instructions)?;
            Ok((version.position, Explanation { detail, rule, instructions }))
        });
        explained.collect()
    })
}

/// The detail that this node has stored for the transaction at `version`, and the rule that it names.
pub(super) fn read_cause(
    view: &ReadView<'_>,
    messages: &mut RuleMessages,
    version: Version,
    outcome: Outcome,
    operations: &[Operation],
) -> Result<(Option<Detail>, Option<RuleRefusalView>), StoreError> {
    let text = match view.detail_text(version) {
        Err(StoreError::NotHere { .. }) => None,
        text => text?,
    };
    let detail = text.as_ref().map(|text| text.detail);
    let rule = text.and_then(|text| RuleRefusal::named_by(text, outcome, operations));
    Ok((detail, rule.map(|rule| messages.describe(view, rule, version.height)).transpose()?))
}

/// The issuer who had taken over the instruction's asset before the transaction at `version`. `None` if there is none,
/// or if the issuer has changed since and this node lacks that history.
pub(super) fn later_issuer(
    view: &ReadView<'_>,
    found: &FoundInstruction,
    version: Version,
) -> Result<Option<Account>, StoreError> {
    let Some(balances) = Policy::Assets.companion(&found.namespace) else {
        return Ok(None);
    };
    let key = codec::encode(&RecordKey::Issuer(found.instruction.asset.clone()));
    let value = match view.get(&balances, &key)? {
        Some(record) if record.version >= version => match view.reverse_history(&balances, &key, Some(version), 1, 1) {
            Err(error) if matches!(error, StoreError::NotHere { .. }) || error.is_archive_failure() => None,
            page => page?.items.pop().and_then(|write| write.value),
        },
        record => record.map(|record| record.value),
    };
    Ok(value.and_then(|value| asset::decode(&value).ok()))
}

/// Reads each asset once for a whole block.
struct ExplanationReader<'a> {
    store: &'a Store,
    view: ReadView<'a>,
    /// `None` if the namespace does not have the assets policy.
    assets: BTreeMap<(Namespace, Name), Option<KnownAsset>>,
    /// The results of [`later_issuer`] since the last take-over among the transactions.
    issuers: BTreeMap<(Namespace, Name), Option<Account>>,
}

struct KnownAsset {
    /// The first height at which its namespace had the assets policy.
    enforced_from: Height,
    /// Its definition, and the transaction that made it.
    definition: Option<(AssetDefinition, Version)>,
}

impl ExplanationReader<'_> {
    /// Drops the puts that only look like instructions, and gives the others their true definitions.
    fn confirm(&mut self, version: Version, found: Vec<FoundInstruction>) -> Result<Vec<FoundInstruction>, StoreError> {
        let mut confirmed = Vec::with_capacity(found.len());
        for mut found in found {
            let known = self.asset(&found.namespace, &found.instruction.asset)?;
            if let Some(known) = known.filter(|known| known.enforced_from <= version.height) {
                // A later definition is ignored, so that the answer does not depend on when it is asked for.
                let definition = known.definition.as_ref().filter(|(_, defined)| *defined <= version);
                found.definition = definition.map(|(definition, _)| definition.clone());
                found.later_issuer =
                    match self.issuers.entry((found.namespace.clone(), found.instruction.asset.clone())) {
                        Entry::Occupied(known) => known.get().clone(),
                        Entry::Vacant(vacant) => vacant.insert(later_issuer(&self.view, &found, version)?).clone(),
                    };
                confirmed.push(found);
            }
        }
        if confirmed.iter().any(|found| matches!(found.instruction.action, AssetAction::TakeOver { .. })) {
            self.issuers.clear();
        }
        Ok(confirmed)
    }

    fn asset(&mut self, namespace: &Namespace, asset: &Name) -> Result<Option<&KnownAsset>, StoreError> {
        let vacant = match self.assets.entry((namespace.clone(), asset.clone())) {
            Entry::Occupied(known) => return Ok(known.into_mut().as_ref()),
            Entry::Vacant(vacant) => vacant,
        };
        let policy = policy_of(self.store, &self.view, namespace)?;
        let known = match (policy, Policy::Assets.companion(namespace)) {
            (Some((Policy::Assets, enforced_from)), Some(balances)) => {
                let key = codec::encode(&RecordKey::Asset(asset.clone()));
                let record = self.view.get(&balances, &key)?;
                let definition = record.and_then(|record| Some((asset::decode(&record.value).ok()?, record.version)));
                Some(KnownAsset { enforced_from, definition })
            }
            _ => None,
        };
        Ok(vacant.insert(known).as_ref())
    }
}
