//! `rules show`: the rules of a namespace, as a rule file.

use clap::Args;
use quipu_crypto::id::Height;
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
use crate::rpc::shard_set::ShardSet;
use crate::session::Session;

#[derive(Args, Debug)]
pub(crate) struct Show {
    /// The namespace.
    #[arg(long, default_value = "default", value_parser = read_namespace)]
    namespace: Namespace,
    /// Show the rules as they were after this block. Each shard has its own heights.
    #[arg(long, value_name = "HEIGHT")]
    at: Option<Height>,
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
        let (list, shards) = session.run(async {
            let list = client.rules(name, self.at, timeout).await?;
            if self.at.is_some() {
                return Ok((list, None));
            }
            if list.0.is_empty() && client.membership(timeout).await?.rights(name).is_none() {
                let missing = missing_error(name);
                return Err(CliError::not_found(missing.message).hint(missing.hint));
            }
            Ok((list, ShardSet::read(&session, &[], timeout).await?))
        })?;
        let warnings = Vec::from_iter(shards.iter().flat_map(|shards| agreement::rule_warnings(shards, name)));
        let view = RulesView {
            namespace: name.as_str(),
            rules: list.0.iter().map(RuleView::from).collect(),
            warnings: &warnings,
        };
        let remark = list.0.is_empty().then(|| format!(" # namespace {name} has no rules"));
        output.data(&to_json(view), rule_file(&list) + &remark.unwrap_or_default())?;
        output.warn_all(&warnings);
        Ok(())
    }
}
