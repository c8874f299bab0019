//! `rules try` and `rules explain`: the verdict of the rules on a planned or a past transaction.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use quipu_client::protocol::Consistency;
use quipu_client::rules::RuleRefusal;
use quipu_ledger::limits::MAX_MEMO_BYTES;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Detail;
use quipu_ledger::rule_list::{DryRun, Refusal, owned_namespace};
use quipu_ledger::shard::plain_key;
use quipu_node::api::http::view::Text;
use serde::Serialize;

use super::file::RuleFile;
use super::set::is_known;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::data::asset::plan::{UserPlan, online_context};
use crate::commands::data::tx::apply::read_steps;
use crate::commands::data::tx::outcome_text;
use crate::commands::data::tx::send::routing::shards_of;
use crate::commands::governance::namespace::missing_error;
use crate::commands::governance::reconfigure::printable;
use crate::error::CliError;
use crate::output::format::{read_namespace, to_json, with_fields};
use crate::output::{Output, describe};
use crate::rpc::block::status_json;
use crate::rpc::claims::ClaimArgs;
use crate::rpc::id_prefix;
use crate::rpc::refusal::read_detail;
use crate::rpc::shards::{Rings, run_with_ledgers, with_shard};
use crate::session::Session;

#[derive(Args, Debug)]
pub(crate) struct Try {
    /// A JSON list of operations, as for `tx apply`; `-` is standard input.
    #[arg(value_name = "OPERATIONS")]
    file: PathBuf,
    /// Use the rules in this file in place of those that --namespace has.
    #[arg(long, value_name = "FILE")]
    rules: Option<PathBuf>,
    /// The namespace of --rules, and of the operations that do not name one.
    #[arg(long, default_value = "default", value_parser = read_namespace)]
    namespace: Namespace,
    /// The transaction's memo (default: none).
    #[arg(long, default_value = "", hide_default_value = true)]
    memo: String,
    #[command(flatten)]
    claims: ClaimArgs,
    #[command(flatten)]
    identity: IdentityArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Explain {
    /// The transaction's id, or a unique prefix of at least 4 digits.
    transaction: id_prefix::ShortId,
    #[command(flatten)]
    identity: IdentityArgs,
}

#[derive(Serialize)]
struct VerdictView<'r> {
    verdict: &'static str,
    detail: Option<&'static str>,
    rule: Option<RuleRefusal>,
    /// Why the rule gave neither true nor false.
    error: Option<&'r str>,
    parts: Vec<PartView<'r>>,
    reads: Vec<ReadView<'r>>,
    steps: String,
    budget: String,
}

#[derive(Serialize)]
struct PartView<'r> {
    expression: &'r str,
    value: &'r str,
}

#[derive(Serialize)]
struct ReadView<'r> {
    namespace: &'r str,
    key: Text,
    present: bool,
}

impl Try {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let namespace = &self.namespace;
        let timeout = global.read_timeout();
        if self.memo.len() > MAX_MEMO_BYTES {
            return Err(CliError::usage(format!("--memo has more than {MAX_MEMO_BYTES} bytes")));
        }
        let file = self.rules.as_ref().map(|path| RuleFile::read(path, namespace)).transpose()?;
        let replaced = file.as_ref().map(|file| (namespace, file.rules.list()));
        let steps = read_steps(&self.file, namespace)?;
        let session = Session::open(global, &self.identity)?;
        let runs = run_with_ledgers(&session, global, timeout, async |ledgers| {
            let context = online_context(&session).await?;
            let membership = context.membership.clone();
            let mut planned = UserPlan::new(context);
            for (line, step) in &steps {
                planned.add(step, Some(*line)).await?;
            }
            let claims = self.claims.online(&session, timeout);
            let operations = claims.add(&planned.plan.operations()?).await?.operations;
            if let Some(name) = operations.iter().map(Operation::namespace).find(|name| !is_known(&membership, name)) {
                return Err(missing_error(name));
            }
            let is_checked = |name: &Namespace| owned_namespace(name).as_ref().unwrap_or(name) == namespace;
            if replaced.is_some() && !operations.iter().map(Operation::namespace).any(is_checked) {
                let text = format!("--rules is for namespace '{namespace}', which no operation uses");
                return Err(CliError::usage(text).hint("name the namespace of the rules with --namespace"));
            }
            let groups = match shards_of(ledgers, &operations, Consistency::Linearizable, timeout).await? {
                Some(shards) => {
                    shards.refresh().await;
                    shards.split(&operations)?
                }
                None => vec![(ledgers.first().network(), operations)],
            };
            if groups.len() > 1 && !self.memo.is_empty() {
                return Err(CliError::usage(
                    "the keys are on several shards, so they need an intent, which has no --memo",
                ));
            }
            let mut runs = Vec::new();
            let earlier = BTreeMap::new();
            for (network, stored) in groups {
                let ledger = ledgers.get(network).await?;
                let report = ledger
                    .client
                    .try_rules_with_memo(
                        ledger.signer().public(),
                        &stored,
                        self.memo.as_bytes(),
                        replaced,
                        &earlier,
                        timeout,
                    )
                    .await?;
                runs.push((stored, report));
            }
            Ok(runs)
        })?;
        let (view, text) = describe_runs(&runs);
        output.data(&to_json(view), text)?;
        let refusal = runs.iter().find_map(|(_, report)| report.refusal.as_ref());
        refusal.map_or(Ok(()), |refusal| Err(refusal.into()))
    }
}

impl Explain {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let session = Session::open(global, &self.identity)?;
        let timeout = global.read_timeout();
        run_with_ledgers(&session, global, timeout, async |ledgers| {
            let id = id_prefix::complete(ledgers, &self.transaction, output).await?;
            let (ledger, explained) = ledgers.explain_rules(id).await?;
            let status = explained.status;
            let runs = [(explained.operations, explained.report)];
            let (detail, rings) =
                tokio::join!(read_detail(&ledger.client, &status, timeout), Rings::read(&ledger, timeout));
            let shard = rings?.shard_name(&ledger);
            let (view, text) = describe_runs(&runs);
            let json = with_fields(to_json(view), [("transaction", status_json(&status))]);
            let place = String::from_iter(shard.iter().map(|name| format!("  on {name}")));
            let text = format!("{}{place}\n{text}", outcome_text(&status, detail, None, &[]));
            output.data(&with_shard(json, shard.as_deref()), text)
        })
    }
}

/// Describes the evaluation of some operations on each of their ledgers. Steps and budgets are added up.
fn describe_runs(runs: &[(Vec<Operation>, DryRun)]) -> (VerdictView<'_>, String) {
    let reports = || runs.iter().map(|(_, report)| report);
    let mut reads = Vec::new();
    let mut listed = Vec::new();
    for read in reports().flat_map(|report| &report.reads) {
        let key = if read.is_sharded { plain_key(&read.key) } else { &read.key };
        let namespace = read.namespace.as_str();
        let present = read.is_present;
        let state = if present { "present" } else { "absent" };
        listed.push(format!("{namespace} {} {state}", describe::quoted(key)));
        reads.push(ReadView { namespace, key: key.into(), present });
    }
    let refused = runs.iter().find_map(|(operations, report)| Some((operations, report.refusal.as_ref()?)));
    let refusal = refused.map(|(_, refusal)| refusal);
    let parts = refusal.into_iter().flat_map(|refusal| &refusal.parts);
    let view = VerdictView {
        verdict: refusal.map_or("pass", |_| "refused"),
        detail: refusal.map(|refusal| refusal.detail).map(Detail::code),
        rule: refusal.map(RuleRefusal::from),
        error: refusal.and_then(|refusal| refusal.error.as_deref()),
        parts: parts.map(|(expression, value)| PartView { expression, value }).collect(),
        reads,
        steps: reports().map(|report| report.steps).sum::<u64>().to_string(),
        budget: reports().map(|report| report.budget).sum::<u64>().to_string(),
    };
    let verdict = refused.map_or_else(
        || format!("pass{}", unmatched(reports().all(|report| report.steps == 0))),
        |(operations, refusal)| {
            let operation = describe::suffix(refusal.operation.try_into().ok(), operations);
            format!("refused by {}{operation}", RuleRefusal::from(refusal))
        },
    );
    let reads = if listed.is_empty() { "none".to_owned() } else { listed.join("\n         ") };
    let steps = &view.steps;
    let budget = &view.budget;
    let parts = refusal.map(part_lines).unwrap_or_default();
    let text = format!("verdict  {verdict}\nreads    {reads}\nsteps    {steps} of {budget}{parts}");
    (view, text)
}

/// What follows a verdict if no rule was evaluated, which may mean a misspelt key or a forgotten `--namespace`.
pub(super) const fn unmatched(took_no_steps: bool) -> &'static str {
    if took_no_steps { "; no rule matches" } else { "" }
}

/// The error of a refusing rule and the values of its parts, each on an indented line after a line feed.
pub(super) fn part_lines(refusal: &Refusal) -> String {
    let parts = refusal.parts.iter().map(|(source, value)| format!("{source}  =>  {value}"));
    let lines = refusal.error.iter().map(|error| format!("error: {error}")).chain(parts);
    let one_line = |text: &str| printable(&Vec::from_iter(text.lines().map(str::trim)).join(" "));
    lines.map(|line| format!("\n  {}", one_line(&line))).collect()
}
