//! `rules set`: requests the rules of a file for a namespace, on every shard.

use std::path::PathBuf;

use clap::Args;
use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::limits::MAX_POLICY_NAMESPACE_BYTES;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::{Detail, Policy};

use super::file::RuleFile;
use super::test::run_tests;
use crate::args::GlobalArgs;
use crate::commands::governance::namespace::missing_error;
use crate::commands::governance::reconfigure::{Goal, SharedChangeArgs};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::read_namespace;

#[derive(Args, Debug)]
pub(crate) struct Set {
    /// The rule file, at most 1 MiB; `-` is standard input.
    ///
    /// It is TOML. Each `[rule.NAME]` has a `check` in CEL and a `message`. A key `prefix` and `on`, a list of "create",
    /// "update" and "delete", limit it to some writes.
    file: PathBuf,
    /// The namespace whose rules are replaced.
    #[arg(long, value_parser = read_namespace)]
    namespace: Namespace,
    #[command(flatten)]
    asking: SharedChangeArgs,
}

impl Set {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let name = &self.namespace;
        if name.as_str() == SYSTEM_NAMESPACE || !Policy::is_allowed_for(name) {
            return Err(CliError::refused(Detail::ReservedName, format!("namespace '{name}' cannot have rules")).hint(format!(
                "choose a name of at most {MAX_POLICY_NAMESPACE_BYTES} bytes that does not end in '.owner' or '.balance'"
            )));
        }
        let file = RuleFile::read(&self.file, name)?;
        let failures = Vec::from_iter(
            run_tests(&file)
                .into_iter()
                .filter(|test| !test.ok)
                .map(|test| test.text),
        );
        if !failures.is_empty() {
            let text = format!(
                "the file's tests fail, so no request was made:\n{}",
                failures.join("\n")
            );
            return Err(CliError::general("tests_failed", text));
        }
        let goal = Goal::Rules(name.clone(), file.rules.list().clone());
        let exists = |membership: &Membership| membership.rights(name).is_some();
        self.asking
            .request(global, output, Some(&goal), async |membership, context| {
                (exists(membership) || context.any_shard(&exists))
                    .then(Vec::new)
                    .ok_or_else(|| missing_error(name))
            })
    }
}
