//! `rules check`: finds the ways around rules, and the stored values that they cannot handle, whose keys can be neither
//! changed nor deleted.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use futures_util::future::try_join_all;
use quipu_client::ReadOptions;
use quipu_client::linked::{Ledgers, Shards};
use quipu_client::protocol::{Consistency, Entry};
use quipu_client::rules::RulesError;
use quipu_crypto::id::NetworkId;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Policy;
use quipu_ledger::range::KeyRange;
use quipu_ledger::rule_list::RuleList;
use quipu_ledger::shard::stored_key;
use quipu_ledger::state::StateKey;
use quipu_node::api::http::view::Text;
use serde::Serialize;

use super::file::RuleFile;
use super::set::{is_known, values_can_change};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::governance::namespace::missing_error;
use crate::commands::governance::reconfigure::printable;
use crate::error::CliError;
use crate::output::Output;
use crate::output::describe::quoted;
use crate::output::format::{read_namespace, to_json};
use crate::output::progress::Progress;
use crate::output::rules::bypass_warnings;
use crate::output::text::counted;
use crate::rpc::levels::read_governance;
use crate::rpc::membership::FetchedMembership;
use crate::rpc::rule_hazards::read_hazards;
use crate::rpc::shards::{find_shards, run_with_ledgers};
use crate::session::Session;

/// The number of keys that are evaluated together. They share their reads.
const PAGE_KEYS: usize = 256;
/// Further keys are only counted.
const MAX_LISTED_KEYS: usize = 10_000;

#[derive(Args, Debug)]
pub(crate) struct Check {
    /// A rule file to use in place of the installed rules; `-` is standard input.
    file: Option<PathBuf>,
    /// The namespace whose values are checked.
    #[arg(long, default_value = "default", value_parser = read_namespace)]
    namespace: Namespace,
    /// Also fail if a way around the rules is only likely, such as a list that two namespaces share.
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    identity: IdentityArgs,
}

#[derive(Serialize)]
struct ReportView {
    checked: String,
    failed: String,
    keys: Vec<KeyView>,
    warnings: Vec<String>,
    /// The warnings that make the command fail.
    hazards: Vec<String>,
}

#[derive(Serialize)]
struct KeyView {
    key: Text,
    /// `None` if the error has ended the evaluation as a whole.
    rule: Option<String>,
    error: String,
    #[serde(skip)]
    line: String,
}

impl Check {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let namespace = &self.namespace;
        let timeout = global.read_timeout();
        let file = self.file.as_ref().map(|path| RuleFile::read(path, namespace)).transpose()?;
        let session = Session::open(global, &self.identity)?;
        let (view, remark) = run_with_ledgers(&session, global, timeout, async |ledgers| {
            let current = FetchedMembership::read(&session.client, timeout).await?;
            current.membership.rights(namespace).ok_or_else(|| missing_error(namespace))?;
            let chain = read_governance(&session.client, &current, timeout).await?;
            let rules = match &file {
                Some(file) => Arc::clone(&file.rules),
                None => {
                    let list = session.client.rules(namespace, None, timeout).await?;
                    if list.0.is_empty() {
                        return Err(CliError::not_found(format!("namespace {namespace} has no rules"))
                            .hint("pass a rule file, or name another namespace with --namespace"));
                    }
                    let invalid =
                        |error| CliError::upgrade_needed(format!("the installed rules do not compile: {error}"));
                    Arc::new(list.compile().map_err(invalid)?)
                }
            };
            let policy = chain.policy(namespace);
            let (mut view, remark) = if values_can_change(policy) {
                let _progress = Progress::spinner(output, "checking");
                let shards = find_shards(ledgers, namespace, Consistency::Linearizable, timeout).await?;
                let replaced = file.as_ref().map(|file| file.rules.list());
                (Scan { ledgers, shards, namespace, replaced }.run().await?, "")
            } else {
                (ReportView::new(0, 0, Vec::new()), "; the namespace's policy allows no updates or deletes")
            };
            view.warnings = rules.warnings(policy, chain.level.max(rules.level()));
            if policy == Some(Policy::Assets) {
                view.warnings.extend(rules.upgrade_warnings());
            }
            view.warnings.extend(bypass_warnings(rules.list()));
            let exists = |other: &Namespace| is_known(&current.membership, other);
            for hazard in read_hazards(&session.client, namespace, &rules, exists, timeout).await? {
                if hazard.is_certain || self.strict && hazard.is_serious {
                    view.hazards.push(hazard.text.clone());
                }
                view.warnings.push(hazard.text);
            }
            Ok((view, remark))
        })?;
        let lines = String::from_iter(view.keys.iter().map(|key| key.line.as_str()));
        let ReportView { checked, failed, .. } = &view;
        output.data(&to_json(&view), format!("{lines}{checked} checked, {failed} failed{remark}"))?;
        output.warn_all(&view.warnings);
        if let Some(first) = view.hazards.first() {
            let text = format!("the rules do not protect namespace {namespace}: {first}");
            return Err(CliError::general("unsafe_rules", text).hint(
                "correct the file; if a call names another namespace on purpose, write the name as dyn('NAME')",
            ));
        }
        if view.keys.is_empty() {
            return Ok(());
        }
        let text = format!(
            "the rules cannot handle {failed} of the stored values; {} listed",
            counted(view.keys.len(), "key")
        );
        Err(CliError::general("check_failed", text).hint(
            "correct these values before you set the rules, or let a rule test for them, as with `has(old.FIELD)`",
        ))
    }
}

impl ReportView {
    fn new(checked: usize, failed: usize, keys: Vec<KeyView>) -> Self {
        Self {
            checked: checked.to_string(),
            failed: failed.to_string(),
            keys,
            warnings: Vec::new(),
            hazards: Vec::new(),
        }
    }
}

/// One pass over the keys of a namespace.
struct Scan<'a> {
    ledgers: &'a Ledgers,
    shards: Option<Shards>,
    namespace: &'a Namespace,
    /// Stands in for the rules of every shard.
    replaced: Option<&'a RuleList>,
}

impl Scan<'_> {
    async fn run(&self) -> Result<ReportView, CliError> {
        let mut checked = 0_usize;
        let mut failed = 0_usize;
        let mut keys = Vec::new();
        let mut options = ReadOptions::default();
        options.limit = PAGE_KEYS;
        loop {
            let page = self.next_page(&mut options).await?;
            checked = checked.saturating_add(page.len());
            let results = try_join_all(page.into_iter().map(|(network, entry)| self.check(network, entry))).await?;
            failed = failed.saturating_add(results.iter().flatten().count());
            keys.extend(results.into_iter().flatten());
            keys.truncate(MAX_LISTED_KEYS);
            if options.after.is_none() {
                return Ok(ReportView::new(checked, failed, keys));
            }
        }
    }

    /// The next entries, each with its ledger. Advances `options.after`, which is `None` after the last page.
    async fn next_page(&self, options: &mut ReadOptions<Vec<u8>>) -> Result<Vec<(NetworkId, Entry)>, CliError> {
        if let Some(shards) = &self.shards {
            let range = KeyRange::new(self.namespace.clone(), "");
            let page = shards.scan(&range, options.after.as_deref(), options.limit, options.consistency).await?;
            options.after = page.next;
            return Ok(page.items);
        }
        let ledger = self.ledgers.first();
        let page = ledger.client.scan(self.namespace, b"", options, ledger.timeout).await?;
        options.after = page.next;
        Ok(page.items.into_iter().map(|entry| (ledger.network(), entry)).collect())
    }

    /// `Some` if the rules refuse both an unchanged put and a delete, at least one of them with an error.
    async fn check(&self, network: NetworkId, entry: Entry) -> Result<Option<KeyView>, CliError> {
        let ledger = self.ledgers.get(network).await?;
        let namespace = self.namespace.clone();
        let key = if self.shards.is_some() { stored_key(&entry.key) } else { entry.key.clone() };
        let stored = BTreeMap::from([(StateKey::new(&namespace, &key), Some(entry.value.clone()))]);
        let put = Operation::Put { namespace: namespace.clone(), key: key.clone(), value: entry.value };
        let sender = ledger.signer().public();
        let replaced = self.replaced.map(|list| (self.namespace, list));
        let mut first_error = None;
        for write in [put, Operation::Delete { namespace, key }] {
            let tried = ledger.client.try_rules(sender, &[write], replaced, &stored, ledger.timeout).await;
            first_error = first_error.or(match tried.map(|report| report.refusal) {
                Ok(None) => return Ok(None),
                Ok(Some(refusal)) => refusal.error.map(|error| (Some(refusal.rule.name), error)),
                Err(error @ (RulesError::OtherShard(..) | RulesError::TooLarge)) => Some((None, error.to_string())),
                Err(error) => return Err(error.into()),
            });
        }
        Ok(first_error.map(|(rule, error)| {
            let place = String::from_iter(rule.iter().map(|name| format!("rule '{name}': ")));
            KeyView {
                line: format!("{}  {place}{}\n", quoted(&entry.key), printable(&error)),
                key: entry.key.as_slice().into(),
                rule,
                error,
            }
        }))
    }
}
