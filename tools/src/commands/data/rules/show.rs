//! `rules show`: the rules of a namespace, as a rule file.

use clap::Args;
use quipu_client::protocol::Consistency;
use quipu_genesis::changes::rule_file;
use quipu_ledger::operation::Namespace;
use quipu_node::api::http::view::RuleView;
use serde::Serialize;

use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::governance::agreement;
use crate::commands::governance::namespace::missing_error;
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{read_namespace, to_json};
use crate::rpc::at::{At, resolve_at, with_height};
use crate::rpc::shard_set::ShardSet;
use crate::session::Session;

#[derive(Args, Debug)]
pub(crate) struct Show {
    /// The namespace.
    #[arg(long, default_value = "default", value_parser = read_namespace)]
    namespace: Namespace,
    /// Read an earlier state: after the block at a height, at a time such as 2030-01-31T17:00:00+01:00, or at the start
    /// of a date in UTC (default: the latest state). On a sharded network, it reads one shard.
    #[arg(long, value_name = "WHEN")]
    at: Option<At>,
    #[command(flatten)]
    identity: IdentityArgs,
}

#[derive(Serialize)]
struct RulesView<'r> {
    namespace: &'r str,
    rules: Vec<RuleView>,
    warnings: &'r [String],
}

impl Show {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let session = Session::open(global, &self.identity)?;
        let timeout = global.read_timeout();
        let client = &session.client;
        let name = &self.namespace;
        let (list, at, shards) = session.run(async {
            let at = resolve_at(self.at, &session.reader(), Consistency::Linearizable, output).await?;
            let list = client.rules(name, at, timeout).await?;
            if at.is_some() {
                return Ok((list, at, None));
            }
            if list.0.is_empty() && client.membership(timeout).await?.rights(name).is_none() {
                let missing = missing_error(name);
                return Err(CliError::not_found(missing.message).hint(missing.hint));
            }
            Ok((list, at, ShardSet::read(&session, &[], timeout).await?))
        })?;
        let warnings = Vec::from_iter(shards.iter().flat_map(|shards| agreement::rule_warnings(shards, name)));
        let view = RulesView {
            namespace: name.as_str(),
            rules: list.0.iter().map(RuleView::from).collect(),
            warnings: &warnings,
        };
        let remark = list.0.is_empty().then(|| format!(" # namespace {name} has no rules"));
        output.data(&with_height(to_json(view), self.at, at), rule_file(&list) + &remark.unwrap_or_default())?;
        output.warn_all(&warnings);
        Ok(())
    }
}
