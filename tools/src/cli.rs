//! Keeps the tree of verbs: what the command line accepts, from which help, completions and man pages follow.
//!
//! Invariant: a command line that is not understood ends with exit code 2, in JSON mode with an error object, before
//! anything was done. Leaves what each verb takes to the verb's own file.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand};

use crate::args::Global;
use crate::commands::audit::{evidence, export, import, proof, receipt, verify};
use crate::commands::data::{block, get, history, scan, tx, watch};
use crate::commands::governance::{genesis, key, member, namespace, node, organisation, parameter, request};
use crate::commands::ops::{backup, doctor, top};
use crate::commands::{bench, devnet, docs};
use crate::error::Failure;
use crate::output::{Format, Output};

const EXIT_CODES: &str = "Exit codes: 0 ok, 1 failure, 2 usage, 3 verification failed, 4 not found, \
    5 unavailable or timed out, 6 rejected by the ledger.";

/// Quipu, a permissioned append-only ledger: networks, transactions, reads, offline verification.
#[derive(Debug, Parser)]
#[command(name = "quipu", version, propagate_version = true, after_help = EXIT_CODES, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run development networks of real nodes on this machine.
    #[command(subcommand)]
    Network(devnet::Network),
    /// Manage nodes: list, add, promote, remove, rotate keys, transfer leadership.
    #[command(subcommand)]
    Node(node::Node),
    /// Manage members, the accounts that may send transactions: list, add, set roles, revoke, rotate keys.
    #[command(subcommand)]
    Member(member::Member),
    /// Manage organisations: list, add, remove, replace an administrator's key.
    #[command(subcommand)]
    Organisation(organisation::Organisation),
    /// Manage namespaces and who may write to them: list, add, set writers, remove.
    #[command(subcommand)]
    Namespace(namespace::Namespace),
    /// Show and set the network's parameters, such as the number of approvals that a change needs.
    #[command(subcommand)]
    Parameter(parameter::Parameter),
    /// Show, sign and send membership change requests that need several administrators' signatures.
    #[command(subcommand)]
    Request(request::Request),
    /// Generate and inspect keys.
    #[command(subcommand)]
    Key(key::Key),
    /// Build a signed genesis from the organisations' public files (the genesis ceremony).
    #[command(subcommand)]
    Genesis(genesis::Genesis),
    /// Create, send and look up transactions.
    #[command(subcommand)]
    Tx(tx::Tx),
    /// Get and verify receipts, which prove a transaction to third parties offline.
    #[command(subcommand)]
    Receipt(receipt::Receipt),
    /// Verify evidence that a node has misbehaved.
    #[command(subcommand)]
    Evidence(evidence::Evidence),
    /// Verify state proofs, which prove a key's value or its absence to third parties.
    #[command(subcommand)]
    Proof(proof::Proof),
    /// Read the value of a key.
    Get(get::Get),
    /// List the keys that start with a prefix, in order.
    Scan(scan::Scan),
    /// Read all versions of a key, oldest first.
    History(history::History),
    /// Inspect blocks.
    #[command(subcommand)]
    Block(block::Block),
    /// Stream blocks as they are executed.
    Watch(watch::Watch),
    /// Monitor the nodes: roles, heights, rates, queues, and where transactions wait.
    Top(top::Top),
    /// Check a node's configuration, disk, limits, clock and peers, and suggest fixes.
    Doctor(doctor::Doctor),
    /// Verify a stopped node, a copy or an export offline, verify a running node's chain, or compare two of these.
    Verify(verify::Verify),
    /// Export the whole chain of a stopped node, a copy or a backup to one file.
    Export(export::Export),
    /// Create a copy of the chain from an export, fully verifying it in the process.
    Import(import::Import),
    /// Back up running nodes, verify backups, and restore them as new nodes.
    #[command(subcommand)]
    Backup(backup::Backup),
    /// Measure throughput and latency of signed transactions.
    Bench(bench::Bench),
    /// Print a shell completion script.
    Completions(docs::Completions),
    /// Print the man page of a subcommand, or write all man pages to a directory.
    Man(docs::Man),
}

impl Command {
    pub(crate) fn run(self, global: &Global, output: &Output) -> Result<(), Failure> {
        match self {
            Self::Network(verb) => verb.run(global, *output),
            Self::Node(verb) => verb.run(global, *output),
            Self::Member(verb) => verb.run(global, *output),
            Self::Organisation(verb) => verb.run(global, *output),
            Self::Namespace(verb) => verb.run(global, *output),
            Self::Parameter(verb) => verb.run(global, *output),
            Self::Request(verb) => verb.run(global, *output),
            Self::Key(verb) => verb.run(*output),
            Self::Genesis(verb) => verb.run(*output),
            Self::Tx(verb) => verb.run(global, *output),
            Self::Receipt(verb) => verb.run(global, *output),
            Self::Evidence(verb) => verb.run(*output),
            Self::Proof(verb) => verb.run(*output),
            Self::Get(verb) => verb.run(global, *output),
            Self::Scan(verb) => verb.run(global, *output),
            Self::History(verb) => verb.run(global, *output),
            Self::Block(verb) => verb.run(global, *output),
            Self::Watch(verb) => verb.run(global, *output),
            Self::Top(verb) => verb.run(global, *output),
            Self::Doctor(verb) => verb.run(*output),
            Self::Verify(verb) => verb.run(global, *output),
            Self::Export(verb) => verb.run(*output),
            Self::Import(verb) => verb.run(*output),
            Self::Backup(verb) => verb.run(global, *output),
            Self::Bench(verb) => verb.run(global, *output),
            Self::Completions(verb) => verb.run(Cli::command(), *output),
            Self::Man(verb) => verb.run(Cli::command(), *output),
        }
    }
}

/// The command line as it was given.
///
/// # Errors
/// The exit code, once help or the error has been written.
pub(crate) fn parse() -> Result<(Cli, Output), ExitCode> {
    let words: Vec<OsString> = std::env::args_os().collect();
    let error = match Cli::try_parse_from(&words) {
        Ok(mut cli) => {
            cli.global.network = cli.global.network.filter(|path| !path.as_os_str().is_empty());
            let output = Output::new(cli.global.output);
            return Ok((cli, output));
        }
        Err(error) => error,
    };
    let output = Output::new(if wants_json(&words) { Format::Json } else { Format::Text });
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            // A reader that has gone needs no help.
            let _ = error.print();
            Err(ExitCode::SUCCESS)
        }
        _ if output.is_json() => {
            let text = error.render().to_string();
            let message = text
                .split("\n\n")
                .next()
                .unwrap_or_default()
                .trim_start_matches("error: ");
            Err(output.failed(&Failure::usage(message.trim()).hint("quipu help, or the verb with --help")))
        }
        _ => {
            let _ = error.print();
            Err(output.usage_exit())
        }
    }
}

/// Whether JSON was asked for, on a command line that could not be read.
fn wants_json(words: &[OsString]) -> bool {
    let by_option = words
        .iter()
        .zip(words.iter().skip(1))
        .any(|(option, value)| option == "--output" && value == "json");
    let by_variable = || std::env::var_os("QUIPU_OUTPUT").is_some_and(|value| value == "json");
    by_option || words.iter().any(|word| word == "--output=json") || by_variable()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::Cli;

    /// What clap asserts in debug builds only, and what a flattened group of options can break unseen.
    fn check(command: &clap::Command) {
        let mut ids: Vec<&str> = command
            .get_arguments()
            .map(|argument| argument.get_id().as_str())
            .collect();
        let mut longs: Vec<&str> = command.get_arguments().filter_map(clap::Arg::get_long).collect();
        for names in [&mut ids, &mut longs] {
            let count = names.len();
            names.sort_unstable();
            names.dedup();
            assert_eq!(names.len(), count, "{}: {names:?}", command.get_name());
        }
        command.get_subcommands().for_each(check);
    }

    #[test]
    fn no_verb_has_two_options_of_one_name() {
        let mut root = Cli::command();
        root.build();
        check(&root);
    }
}
