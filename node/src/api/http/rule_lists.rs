//! Reads of application rules from the store, and their JSON forms.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_client::rules::RuleRefusal;
use quipu_crypto::id::Height;
use quipu_ledger::governance::{GovernanceAction, GovernanceRequest, Level, system_namespace};
use quipu_ledger::operation::{Namespace, Operation, Version};
use quipu_ledger::rule_list::{CompiledRules, NamedRule, RuleList};
use quipu_ledger::store::{ReadView, StoreError};
use quipu_ledger::system::system_key;
use serde::Serialize;
use utoipa::ToSchema;

use super::Api;
use super::policies::Records;
use crate::api::service::value_before;
use crate::server::json::Text;
use crate::server::problem::{INTERNAL, Problem};

/// A compiled list, and the transaction that set it.
type Versioned = (Arc<CompiledRules>, Version);

/// The newest list that was read for each namespace. Only administrators can add a namespace to it.
#[derive(Default)]
pub(super) struct RuleListCache(Mutex<BTreeMap<Namespace, Versioned>>);

/// The rules of a namespace.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct RuleListView {
    namespace: String,
    /// The rules, in the order in which they are evaluated.
    rules: Vec<RuleView>,
}

/// A condition that writes must satisfy.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct RuleView {
    name: String,
    /// The rule applies to the keys that begin with this.
    prefix: Text,
    /// When it runs: `create`, `update`, `delete`, `claim`, `hand-over`, `transaction` or `allow`.
    on: Vec<&'static str>,
    /// The condition, in CEL.
    check: String,
    /// What a refused sender is told.
    message: String,
}

/// The rule that refused a write.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct RuleRefusalView {
    pub(super) namespace: Option<String>,
    pub(super) name: String,
    /// The message that the rule had then; null if the rules have changed since, and this node lacks their history.
    pub(super) message: Option<String>,
    /// Why the rule gave neither true nor false, such as an exhausted budget. Only a trial of operations has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<String>,
    /// `budget_exhausted` if that is the error. Programs should match on this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error_code: Option<&'static str>,
}

impl From<&NamedRule> for RuleView {
    fn from(rule: &NamedRule) -> Self {
        Self {
            name: rule.name.clone(),
            prefix: rule.prefix.as_slice().into(),
            on: rule.on_names().collect(),
            check: rule.check.clone(),
            message: rule.message.clone(),
        }
    }
}

impl RuleListView {
    /// The rules that a transaction with these operations asks to set, if any.
    pub(super) fn requested_by(operations: &[Operation]) -> Option<Self> {
        match GovernanceRequest::of(operations)?.action {
            GovernanceAction::SetRules(namespace, list) => {
                Some(Self { namespace: namespace.into(), rules: list.0.iter().map(RuleView::from).collect() })
            }
            _ => None,
        }
    }
}

/// Finds the messages of refusals, and reads each list once for a whole block.
#[derive(Default)]
pub(super) struct RuleMessages(BTreeMap<(Namespace, Height), Option<RuleList>>);

impl RuleMessages {
    /// The view of a refusal in the block at `height`.
    pub(super) fn describe(
        &mut self,
        view: &ReadView<'_>,
        rule: RuleRefusal,
        height: Height,
    ) -> Result<RuleRefusalView, StoreError> {
        let list = match rule.namespace.clone().map(|namespace| self.0.entry((namespace, height))) {
            None => &None,
            Some(Entry::Occupied(known)) => &*known.into_mut(),
            Some(Entry::Vacant(vacant)) => {
                let key = system_key(&RuleList::key(&vacant.key().0));
                let record = match value_before(view, &key, Some(Version { height, position: 0 })) {
                    Err(error) if matches!(error, StoreError::NotHere { .. }) || error.is_archive_failure() => None,
                    record => record?,
                };
                vacant.insert(record.and_then(|record| RuleList::decode(&record).ok()))
            }
        };
        Ok(RuleRefusalView {
            message: list.as_ref().and_then(|list| Some(list.find(&rule.name)?.message.clone())),
            namespace: rule.namespace.map(String::from),
            name: rule.name,
            error: None,
            error_code: None,
        })
    }
}

impl Api {
    /// The rules of `namespace` at the height of `records`. `None` if it has never had any.
    pub(super) fn rule_list(&self, records: &Records<'_>, namespace: &Namespace) -> Result<Option<Versioned>, Problem> {
        if self.service.store.level_at(records.height) < Level::RULES {
            return Ok(None);
        }
        let Some(entry) = records.get_entry(&system_namespace(), &RuleList::key(namespace))? else {
            return Ok(None);
        };
        let cached = self.rule_lists.0.lock().get(namespace).cloned();
        let cached_version = cached.as_ref().map(|(_, version)| *version);
        if cached_version == Some(entry.version) {
            return Ok(cached);
        }
        let compiled = tokio::task::block_in_place(|| RuleList::decode(&entry.value).ok()?.compile().ok());
        let corrupt = || Problem::new(INTERNAL, format!("the rules of '{namespace}' are corrupt"));
        let found = (Arc::new(compiled.ok_or_else(corrupt)?), entry.version);
        if cached_version < Some(entry.version) {
            self.rule_lists.0.lock().insert(namespace.clone(), found.clone());
        }
        Ok(Some(found))
    }

    /// The current lists that have at least one rule.
    pub(super) fn rules_in_force(&self) -> Result<BTreeMap<Namespace, Arc<CompiledRules>>, Problem> {
        let records = self.records(None)?;
        let mut lists = BTreeMap::new();
        if self.service.store.level_at(records.height) >= Level::RULES {
            let governance = self.service.read_store(|| self.service.store.view()?.governance())?;
            for namespace in governance.namespaces_with_rules() {
                let found = self.rule_list(&records, namespace)?;
                lists.extend(found.map(|(rules, _)| (namespace.clone(), rules)));
            }
        }
        lists.retain(|_, rules| !rules.list().0.is_empty());
        Ok(lists)
    }
}
