//! The warnings about a list of rules.

use quipu_ledger::operation::Namespace;
use quipu_ledger::rule_list::{CompiledRules, NamedRule, RuleList, WriteKind};

use super::describe::quoted;

/// The hazards of `rules` in `namespace` that show without a chain.
pub(crate) fn offline_hazards(rules: &CompiledRules, namespace: &Namespace) -> Vec<String> {
    rules.hazards(namespace, &[], &|_| true).into_iter().map(|hazard| hazard.text).collect()
}

/// A warning for each rule on updates whose keys can be deleted unchecked.
pub(crate) fn bypass_warnings(list: &RuleList) -> Vec<String> {
    let on = |kind| list.0.iter().filter(move |rule| rule.is_on(kind));
    let is_open = |rule: &&NamedRule| !on(WriteKind::Delete).any(|other| rule.prefix.starts_with(&other.prefix));
    let warning = |rule: &NamedRule| {
        format!(
            "rule {} checks updates, but no rule checks deletes of the same keys, so deleting a key and creating it \
             again bypasses the rule",
            quoted(rule.name.as_bytes())
        )
    };
    on(WriteKind::Update).filter(is_open).map(warning).collect()
}
