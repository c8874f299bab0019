//! `rules`: write, test, install and debug the rules of a namespace.

mod case;
mod check;
mod document;
mod eval;
mod file;
mod set;
mod show;
mod test;
mod verdict;

use clap::Subcommand;

pub(super) use self::set::require_rules_name;
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;

/// The subcommands of `rules`.
#[derive(Debug, Subcommand)]
pub(crate) enum RulesCommand {
    /// Replace the rules of a namespace with those in a file.
    ///
    /// Compiles the rules and runs the file's tests first. It only warns of ways around the rules, so run `rules check`
    /// before it. Existing values are not checked again. A file with only the line `[rule]` removes all rules.
    /// Upgrades the chain to the protocol level that the rules need, 5 or 6, which cannot be rolled back. Needs the
    /// administrators' approval, and a member's key to send the requests. An interrupted command can be repeated.
    Set(set::Set),
    /// Print the rules of a namespace, as a file that `rules set` accepts.
    ///
    /// On a sharded network, warns if the shards have different rules.
    Show(show::Show),
    /// Compile a rule file and run its tests, without a network.
    ///
    /// Each `[[test]]` has a `name`, a write (`key` with `old` and `new`, with `old_owner` and `owner`, or with
    /// `payment`) or a list of `writes`, optionally `sender`, `time`, `memo` and `state`, and `expect`: "pass", or the name
    /// of the first rule that refuses. The tests run at the lowest protocol level that the rules need, or at the highest
    /// if more pass there. Exits with code 1 on a mismatch.
    Test(test::Test),
    /// Find ways around the rules, and stored values that they cannot handle, and send nothing.
    ///
    /// Exits with code 1 (`unsafe_rules`) if the rules surely leave the namespace open, as a copy does that still names
    /// its first namespace.
    ///
    /// For each key on every shard, tries an unchanged put and a delete with you as the sender. A key fails if the rules
    /// refuse both, at least one with an error such as a missing field. Lists up to 10,000 such keys, and exits with code 1
    /// if there is one.
    Check(check::Check),
    /// Evaluate the rules for a file of operations on the current state, and send nothing.
    ///
    /// Prints the verdict, the keys that the rules read, and the steps that they use. It checks only rules, not
    /// permissions, policies or conditions. Exits with code 6 if a rule refuses.
    Try(verdict::Try),
    /// Evaluate the rules of a past transaction again.
    ///
    /// Uses the rules, the values, the sender's roles and the time that the ledger used. Prints the rule that refused,
    /// and the values of its parts. Needs a node that has not pruned this history. If the ledger is a shard, the other
    /// shards are searched too.
    Explain(verdict::Explain),
    /// Evaluate one CEL expression, without a network.
    ///
    /// The budget is 1,000,000 steps, and `get`, `raw`, `changes` and `paid` are errors. Exits with code 1 if the
    /// expression does not compile (`unsupported`) or its evaluation fails (`evaluation_error`).
    Eval(eval::Eval),
}

impl RulesCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::Set(command) => command.run(global, output),
            Self::Show(command) => command.run(global, output),
            Self::Test(command) => command.run(output),
            Self::Check(command) => command.run(global, output),
            Self::Try(command) => command.run(global, output),
            Self::Explain(command) => command.run(global, output),
            Self::Eval(command) => command.run(output),
        }
    }
}
