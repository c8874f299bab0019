//! The top level of the command line: global options and the list of subcommands. Help, completions and man pages are
//! generated from it, and each subcommand's own module defines its arguments.
//!
//! An invalid command line exits with code 2 before anything is done. In JSON mode, the error is a JSON object.

mod groups;
#[cfg(test)]
mod help_tests;
mod read_budget;
mod sharded;
mod witness;

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, FromArgMatches as _, Parser, Subcommand};
use quipu_crypto::key_file::redact;
use quipu_node::VERSION;
use quipu_node::help_examples::WithExamples as _;

use crate::args::GlobalArgs;
use crate::commands::audit::{evidence, mapreduce, proof, receipt, verify};
use crate::commands::copy::{archive, export, import};
use crate::commands::data::{asset, block, get, history, owner, private, rules, scan, tx, watch};
use crate::commands::governance::{genesis, key, member, namespace, node, organisation, parameter, request};
use crate::commands::linked::{intent, link, shard};
use crate::commands::ops::{backup, doctor, top};
use crate::commands::serve::{gateway, mirror, relay};
use crate::commands::{bench, devnet, docs};
use crate::error::CliError;
use crate::output::{Output, OutputFormat};

const EXIT_CODES: &str = "Exit codes: 0 ok, 1 failure, 2 usage, 3 verification failed, 4 not found, \
    5 unavailable or timed out, 6 rejected by the ledger, 7 the chain needs a later version of quipu.";

/// Command-line client for Quipu, a permissioned append-only ledger.
///
/// Sends transactions, reads the state, manages a network's membership, and verifies chains, receipts and proofs
/// offline. Commands that contact a network need --network and, except on a development network, a key file.
#[derive(Debug, Parser)]
#[command(name = "quipu", version = VERSION, propagate_version = true, after_help = EXIT_CODES, max_term_width = 100)]
#[command(with_examples(include_str!("cli/examples.txt")))]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a development network on this machine, or show any network's status.
    ///
    /// A development network consists of ordinary quipu-node processes on 127.0.0.1. Its genesis, keys, data and logs
    /// are all in one directory, which other commands accept as --network.
    #[command(subcommand)]
    Network(devnet::NetworkCommand),
    /// Manage nodes: list, add, promote, remove, rotate keys, transfer leadership.
    ///
    /// Adding, promoting, removing, replacing and rotating are membership changes. A change needs the approval of as
    /// many organisations as the `approvals` parameter says. Pass their administrator keys with --administrator, or use
    /// --sign to write a request file for the others to sign.
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Manage members, the accounts that may send transactions.
    ///
    /// Every subcommand except `list` is a membership change, which needs the approval of as many organisations as the
    /// `approvals` parameter says. Pass their administrator keys with --administrator, or use --sign to write a request
    /// file for the others to sign.
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Manage organisations: list, add, remove, replace an administrator's key.
    ///
    /// Every member and node belongs to an organisation, and each organisation has one administrator key, with which it
    /// approves membership changes. Every subcommand except `list` is such a change.
    #[command(subcommand)]
    Organisation(organisation::OrganisationCommand),
    /// Manage namespaces and who may write to them: list, add, set writers, remove.
    ///
    /// A namespace is a separate key space with its own write permissions. All members except hosted ones can read all
    /// namespaces. Every subcommand except `list` and `show` is a membership change, which administrators must approve.
    #[command(subcommand)]
    Namespace(namespace::NamespaceCommand),
    /// Write, test and install rules, with which every node checks the writes to a namespace.
    ///
    /// A rule is a condition in a subset of CEL, the Common Expression Language. It sees the old and the new value, the
    /// sender, the time and other keys, and can only refuse. Commands that write declare the keys that rules read.
    #[command(subcommand)]
    Rules(rules::RulesCommand),
    /// Show and set the network's parameters, such as the number of approvals that a change needs.
    ///
    /// Parameters start with their values in the genesis, and are the same on all nodes. Setting one is a membership
    /// change, which administrators must approve.
    #[command(subcommand)]
    Parameter(parameter::ParameterCommand),
    /// Show, sign, merge and send requests for administrators' approval, and list past changes.
    ///
    /// A membership command with --sign writes a request file instead of sending the change. The administrators pass
    /// the file around and each adds an approval offline, so that their keys never have to be on one machine. Recovery
    /// requests from `quipu-node recover` are shown and signed the same way.
    #[command(subcommand)]
    Request(request::RequestCommand),
    /// Generate and inspect keys.
    ///
    /// Members and administrators are identified by Ed25519 keys. Keep the key file secret, and share only the public
    /// key. These commands work offline.
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Build a signed genesis from the organisations' public files (the genesis ceremony).
    ///
    /// The genesis defines a new network. Each organisation writes its public file with `organisation`, one of them
    /// combines the files with `new`, and each then reviews the result with `show` and signs it with `sign`. `check`
    /// confirms that the genesis is complete. All steps work offline.
    #[command(subcommand)]
    Genesis(genesis::GenesisCommand),
    /// Write and delete keys, import files, and look up transactions.
    ///
    /// A transaction is a list of puts, deletes and conditions that a member signs and the ledger applies atomically.
    /// If a condition does not hold, the transaction is recorded in the chain but has no effect.
    #[command(subcommand)]
    Tx(tx::TxCommand),
    /// Define assets, make payments, and read balances and statements.
    ///
    /// Assets live in a namespace with the policy `assets`. There the ledger itself ensures that only an account's
    /// owner spends from it, that no account but the issuer's is negative, and that an id pays once. An account is
    /// OWNER or OWNER/LABEL, and an owner is NAME, member:NAME or organisation:NAME.
    #[command(subcommand)]
    Asset(asset::AssetCommand),
    /// Show and transfer the ownership of keys.
    ///
    /// In a namespace with the policy `owned`, only a key's owner can change it. The owner is a member or an
    /// organisation. The first put of a key makes its sender the owner.
    #[command(subcommand)]
    Owner(owner::OwnerCommand),
    /// Store values that only chosen organisations can read, disclose them, and erase them.
    ///
    /// The chain holds only a salted hash. The value is encrypted for each reader and kept in a vault, a directory or an
    /// S3 prefix that the nodes never see. The examples assume that QUIPU_VAULT and QUIPU_IDENTITY are set.
    #[command(subcommand)]
    Private(private::PrivateCommand),
    /// Serve an HTTP API that signs for applications in any language.
    ///
    /// Takes plain JSON, and signs, routes and retries with member keys. A request with an Idempotency-Key header is
    /// executed at most once. Every caller needs a token; on a development network, one is saved as `token` in --dir.
    /// /openapi.json describes the routes. Logs to standard error, and runs until SIGTERM or SIGINT.
    Gateway(Box<gateway::Gateway>),
    /// Link this ledger with others, so that it can verify their state.
    ///
    /// A link holds the other ledger's voters, and is approved by this ledger's administrators. Intents across ledgers
    /// and shards need a link in each direction.
    #[command(subcommand)]
    Link(link::LinkCommand),
    /// Run atomic transactions of several signers, on one ledger or across linked ones.
    ///
    /// An intent has legs, each with one member's operations on one ledger. Either all legs take effect or none does.
    /// The signers sign its file apart, and then any member sends it.
    #[command(subcommand)]
    Intent(intent::IntentCommand),
    /// Finish the intents that their clients have left in doubt.
    ///
    /// Watches this ledger and all that links lead to. Commits an intent if every ledger can prepare it before its
    /// deadline, and rolls it back otherwise. Also advances the links to the ledgers' current voters. Prints one line
    /// for each intent, and runs until it is interrupted. It needs only a member's key, and several can run at once.
    Relay(relay::Relay),
    /// Spread a namespace over several ledgers, and add or remove shards.
    ///
    /// Each key belongs to one of 4,096 buckets, and each bucket to one ledger. Commands that read or write keys find
    /// that ledger themselves, whichever shard is given as --network.
    #[command(subcommand)]
    Shard(shard::ShardCommand),
    /// Get and verify receipts, which prove a transaction to third parties offline.
    ///
    /// A receipt is a file with a transaction, its outcome and the voters' signatures. A member fetches it from the
    /// network, and anyone who has the genesis can verify it.
    #[command(subcommand)]
    Receipt(receipt::ReceiptCommand),
    /// Feed witnesses, and collect their cosignatures.
    ///
    /// A witness is a server outside the membership, run with `quipu-node witness`, that cosigns the blocks of only one
    /// history. A verifier that passes --witnesses is thus safe from a rewritten chain, even if all operators collude.
    #[command(subcommand)]
    Witness(witness::WitnessCommand),
    /// Verify evidence that a node has misbehaved.
    ///
    /// Evidence is a file with signed statements that a correct node would not have made, such as two conflicting
    /// blocks. `quipu verify --evidence` writes such files, and anyone who has the genesis can verify them.
    #[command(subcommand)]
    Evidence(evidence::EvidenceCommand),
    /// Verify state proofs, which prove a key's value or its absence to third parties.
    ///
    /// `quipu get`, `scan` and `asset balance` write a proof with --proof and --out. Anyone who has the genesis can
    /// verify it offline.
    #[command(subcommand)]
    Proof(proof::ProofCommand),
    /// Read the value of a key.
    ///
    /// Prints the latest value, or with --at the value at an earlier height or time. With --proof, the value is
    /// verified against the voters' signatures, so the responding node need not be trusted. Exits with code 4 if the
    /// key does not exist. If an intent has locked the key, a note says that it is in doubt (JSON: `in_doubt`, the
    /// intent's id).
    Get(get::Get),
    /// List the keys that start with a prefix, with their values.
    ///
    /// Prints one tab-separated key and value per line, in key order and all from the state at one height. If there are
    /// more keys than --limit, prints the options for the next page on standard error. The keys of a sharded namespace
    /// are merged from all shards, each at its own height.
    Scan(scan::Scan),
    /// List all versions of a key, oldest first.
    ///
    /// Prints one line per write or deletion, with tab-separated columns: version (HEIGHT.POSITION), transaction id,
    /// value, time, sender and operations. If there are more versions than --limit, prints the options for the next
    /// page on standard error. Exits with code 4 if the key was never written. In a sharded namespace, the versions of
    /// all shards are merged by time, without those that only moved the key, and a last column names the shard.
    History(history::History),
    /// Inspect blocks.
    ///
    /// A block is a batch of transactions, identified by its height in the chain. To follow new blocks, use `quipu
    /// watch`.
    #[command(subcommand)]
    Block(block::BlockCommand),
    /// Stream blocks as they are executed.
    ///
    /// Prints one line per block (height, time, hash and contents) until interrupted. No block is skipped or repeated
    /// if a node fails or is cut off, or the leader changes. With --output json, each line is one JSON object.
    Watch(watch::Watch),
    /// Monitor the nodes: roles, heights, rates, queues and latencies.
    ///
    /// Shows a full-screen view that refreshes every second; press q to quit. With --once, with --output json, or if
    /// the output is not a terminal, samples for one second and prints the result.
    Top(top::Top),
    /// Check a node's configuration, disk, limits, clock and peers, and suggest fixes.
    ///
    /// Run it on the node's machine, as a user who can read the node's key. It is safe to run while the node is
    /// running. Prints one line per check, marked `fine`, `doubtful` (a warning) or `wrong`, and exits with code 1 if
    /// any check is `wrong`.
    Doctor(doctor::Doctor),
    /// Verify a copy of the chain, or compare two copies.
    ///
    /// The source can be a stopped node's directory, a copy of it, an export or an archive, none of which is modified,
    /// or a running node, which needs a member's key. Only the genesis is trusted. By default, checks all hashes and
    /// signatures and re-executes every transaction. Prints what was verified and any findings, and exits with code 3
    /// if verification fails, or with code 7 if the chain has a protocol level that this program lacks.
    Verify(verify::Verify),
    /// Verify an archive in parallel, as map, shuffle and reduce.
    ///
    /// Checks the chain rules, every signature and the outcome of every transaction, with the findings and exit codes
    /// of `verify`. Unlike `verify` it builds no state, so it uses all cores in bounded memory, and `quipu-spark` can
    /// run it on a cluster. The report lists the two things that only `verify` checks.
    Audit(mapreduce::Audit),
    /// Export a whole chain to one file, or as Parquet tables for SQL.
    ///
    /// Does not modify the source, which must have every block since the genesis. Never overwrites an existing file.
    /// Prints the last block and the number of transactions. With --format parquet, writes a directory of tables, to
    /// which a repeated export adds what is new; the source then needs only the blocks of the last range.
    Export(export::Export),
    /// Copy the ledger into PostgreSQL or SQLite, and keep it current.
    ///
    /// Verifies each block from the genesis, and writes it exactly once, when a certified header commits to its
    /// outcomes. Copies all shards. Ends when the database has every write that was acknowledged before the start, or
    /// with exit code 5 after --timeout (default: 30s) without progress. Exits with code 3 if a source sends false data
    /// or has another chain. A second mirror of the same database acts as a standby.
    Mirror(mirror::Mirror),
    /// Verify an export or an archive, and create a copy of the chain from it.
    ///
    /// Re-executes every transaction, and fills the directory only if the source is valid. The result is a backup,
    /// which `quipu backup restore` can turn into a node. Exits with code 3 if verification fails.
    Import(import::Import),
    /// Keep the chain in an archive: in a directory, in S3, or on a ring of peers.
    ///
    /// An archive holds certified blocks and the outcomes of their transactions, in compressed files called segments.
    /// Its storage need not be trusted: `quipu verify` checks it against the genesis, and `quipu import` creates a copy
    /// of the chain from it.
    #[command(subcommand)]
    Archive(archive::ArchiveCommand),
    /// Back up running nodes, verify backups, and restore them as new nodes.
    ///
    /// A backup is a directory with a consistent copy of a node's chain and state. It is written on the node's machine,
    /// so copy it elsewhere. A restored node has a new key, and must be added to the network.
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Measure throughput and latency of signed transactions.
    ///
    /// Sends a generated workload to a running network, and reports the commit rate, latency percentiles and the
    /// resource use of each node. The transactions are real and stay in the chain permanently, under keys that start
    /// with `bench/`, so use a development or test network.
    Bench(bench::Bench),
    /// Print a shell completion script.
    ///
    /// Writes the script to standard output. Save it in your shell's completion directory, or source it from the
    /// shell's startup file.
    Completions(docs::Completions),
    /// Print the man page of a subcommand, or write all man pages to a directory.
    ///
    /// The pages are in roff format and are generated from this help text.
    Man(docs::Man),
}

impl Command {
    pub(crate) fn run(self, global: &GlobalArgs, output: &Output) -> Result<(), CliError> {
        match self {
            Self::Network(command) => command.run(global, *output),
            Self::Node(command) => command.run(global, *output).map(|()| {
                if let Some((files, replaced)) = command.new_nodes() {
                    devnet::follow_change(files, replaced, global, *output);
                }
            }),
            Self::Member(command) => command.run(global, *output),
            Self::Organisation(command) => command.run(global, *output),
            Self::Namespace(command) => command.run(global, *output),
            Self::Rules(command) => command.run(global, *output),
            Self::Parameter(command) => command.run(global, *output),
            Self::Request(command) => command.run(global, *output),
            Self::Key(command) => command.run(global, *output),
            Self::Genesis(command) => command.run(global, *output),
            Self::Tx(command) => command.run(global, *output),
            Self::Owner(command) => command.run(global, *output),
            Self::Private(command) => command.run(global, *output),
            Self::Asset(command) => command.run(global, *output),
            Self::Gateway(command) => command.run(global, *output),
            Self::Link(command) => command.run(global, *output),
            Self::Intent(command) => command.run(global, *output),
            Self::Relay(command) => command.run(global, *output),
            Self::Shard(command) => command.run(global, *output),
            Self::Receipt(command) => command.run(global, *output),
            Self::Witness(command) => command.run(global, *output),
            Self::Evidence(command) => command.run(*output),
            Self::Proof(command) => command.run(*output),
            Self::Get(command) => command.run(global, *output),
            Self::Scan(command) => command.run(global, *output),
            Self::History(command) => command.run(global, *output),
            Self::Block(command) => command.run(global, *output),
            Self::Watch(command) => command.run(global, *output),
            Self::Top(command) => command.run(global, *output),
            Self::Doctor(command) => command.run(global, *output),
            Self::Verify(command) => command.run(global, *output),
            Self::Audit(command) => command.run(global, *output),
            Self::Export(command) => command.run(global, *output),
            Self::Mirror(command) => command.run(global, *output),
            Self::Import(command) => command.run(global, *output),
            Self::Archive(command) => command.run(global, *output),
            Self::Backup(command) => command.run(global, *output),
            Self::Bench(command) => command.run(global, *output),
            Self::Completions(command) => command.run(Cli::command(), *output),
            Self::Man(command) => command.run(Cli::command(), *output),
        }
    }
}

/// The help with the commands in groups, if `args` ask for help. Rendering the groups takes time, which a command that
/// runs need not spend.
fn grouped_help(args: &[OsString], kind: ErrorKind) -> Option<clap::Error> {
    let command = match kind {
        // Clap counts an option from the environment as an argument, and would list all commands in one line.
        ErrorKind::MissingSubcommand if args.len() == 1 && !wants_json(args) => {
            Cli::command().mut_args(|option| option.env(None))
        }
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => Cli::command(),
        _ => return None,
    };
    groups::with_grouped_help(command).try_get_matches_from(args).err()
}

/// The words that name the subcommand, and its options.
fn subcommand(mut matches: &clap::ArgMatches) -> (Vec<&str>, &clap::ArgMatches) {
    let mut words = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        words.push(name);
        matches = inner;
    }
    (words, matches)
}

/// Parses the command line of this process.
///
/// # Errors
/// Returns the exit code after printing the help, the version or a usage error.
pub(crate) fn parse() -> Result<(Cli, Output), ExitCode> {
    let args: Vec<OsString> = std::env::args_os().collect();
    let matches = Cli::command().try_get_matches_from(&args);
    let mut error = match matches.and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches))) {
        Ok((mut cli, matches)) => {
            cli.global.connect_key.take_if(|path| path.as_os_str().is_empty());
            cli.global.network = cli.global.network.filter(|path| !path.as_os_str().is_empty());
            let output = Output::new(cli.global.output);
            if let Command::Mirror(command) = &cli.command {
                let others = Vec::from_iter(args.iter().filter(|arg| **arg != command.target).cloned());
                mirror::refuse_passwords(&others).map_err(|error| output.report_error(&error))?;
            }
            if let Command::Private(_) = &cli.command {
                private::refuse_identities(&args).map_err(|error| output.report_error(&error))?;
            }
            if let Some(timeout) = cli.global.timeout {
                cli.global.read_budget = cli.command.read_budget(timeout);
            }
            cli.global.require_all_routes(&args).map_err(|error| output.report_error(&error))?;
            cli.global.tcp_routes().map_err(|error| output.report_error(&error))?.install();
            sharded::resolve(&mut cli.global, &matches, output).map_err(|error| output.report_error(&error))?;
            return Ok((cli, output));
        }
        Err(error) => grouped_help(&args, error.kind()).unwrap_or(error),
    };
    let output = Output::new(if wants_json(&args) { OutputFormat::Json } else { OutputFormat::Text });
    if error.use_stderr() && args.iter().any(|arg| arg == "mirror") {
        mirror::refuse_passwords(&args).map_err(|error| output.report_error(&error))?;
        // A stray word may be a password, or the part of one after a space.
        let is_word = |arg: &ContextValue| !arg.to_string().starts_with('-');
        if error.kind() == ErrorKind::UnknownArgument && error.get(ContextKind::InvalidArg).is_some_and(is_word) {
            error.insert(ContextKind::InvalidArg, ContextValue::String("...".to_owned()));
        }
    }
    if error.use_stderr() && args.iter().any(|arg| arg == "private") {
        private::refuse_identities(&args).map_err(|error| output.report_error(&error))?;
        if args.iter().skip_while(|arg| *arg != "private").any(|arg| arg == "put") {
            private::hide_stray_argument(&mut error);
        }
    }
    let rendered = error.render().to_string();
    let text = redact::keys_and_seeds(&rendered);
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            // Ignore a closed output pipe.
            let _ = error.print();
            Err(ExitCode::SUCCESS)
        }
        _ if output.is_json() => {
            let message = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
            Err(output.report_error(
                &CliError::usage(message.trim()).hint("see `quipu help`, or run the subcommand with --help"),
            ))
        }
        _ => {
            // Only `print` has colours.
            let _ = if text == rendered { error.print() } else { write!(io::stderr(), "{text}") };
            Err(output.usage_exit())
        }
    }
}

/// Whether JSON output was requested on a command line that failed to parse.
fn wants_json(args: &[OsString]) -> bool {
    let by_option = args.iter().zip(args.iter().skip(1)).any(|(option, value)| option == "--output" && value == "json");
    let by_variable = || std::env::var_os("QUIPU_OUTPUT").is_some_and(|value| value == "json");
    by_option || args.iter().any(|arg| arg == "--output=json") || by_variable()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::Cli;

    /// Checks for duplicate argument ids and long names, which flattened option groups can introduce and which clap
    /// detects only in debug builds.
    fn check(command: &clap::Command) {
        let mut ids: Vec<&str> = command.get_arguments().map(|argument| argument.get_id().as_str()).collect();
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
