//! Finds the hazards of a rule list among the namespaces and rules that a chain has.

use std::time::Duration;

use quipu_client::Client;
use quipu_ledger::operation::Namespace;
use quipu_ledger::rule_list::{CompiledRules, Hazard, RULES_PREFIX, RuleList};

use crate::error::CliError;
use crate::rpc::membership::system_records;

/// The hazards of `rules` in `namespace`. See [`CompiledRules::hazards`].
pub(crate) async fn read_hazards(
    client: &Client,
    namespace: &Namespace,
    rules: &CompiledRules,
    exists: impl Fn(&Namespace) -> bool,
    timeout: Duration,
) -> Result<Vec<Hazard>, CliError> {
    if rules.list().0.is_empty() {
        return Ok(Vec::new());
    }
    let records = system_records(client, RULES_PREFIX, timeout).await?;
    let installed = Vec::from_iter(records.iter().filter_map(|record| {
        // The rules of a removed namespace stay on the chain, but nobody can write there.
        let name = RuleList::namespace_of(&record.key).filter(&exists)?;
        Some((name, RuleList::decode(&record.value).ok()?.compile().ok()?))
    }));
    Ok(rules.hazards(namespace, &installed, &exists))
}
