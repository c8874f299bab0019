//! Arguments that several commands share.

pub(crate) mod archive;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, ValueEnum};
use quipu_client::{ReadBudget, SeedNode, TcpRoutes, protocol};
use quipu_ledger::operation::Namespace;

use crate::error::CliError;
use crate::output::OutputFormat;
use crate::output::format::{Contacts, read_contacts, read_duration, read_namespace};

/// Set on each option, because `next_help_heading` would also apply to the options declared after this group.
const GLOBAL_HEADING: &str = "Global options";

/// Options accepted by every subcommand.
#[derive(Args, Clone, Debug)]
pub(crate) struct GlobalArgs {
    /// Output format. With json, errors are JSON objects too, on standard error.
    #[arg(
        long,
        global = true,
        help_heading = GLOBAL_HEADING,
        value_enum,
        default_value_t,
        env = "QUIPU_OUTPUT",
        hide_env_values = true
    )]
    pub(crate) output: OutputFormat,
    /// The network to use: a directory created by `network up`, or a genesis file.
    #[arg(
        long,
        global = true,
        help_heading = GLOBAL_HEADING,
        value_name = "DIR|FILE",
        value_parser = path_parser(),
        env = "QUIPU_NETWORK",
        hide_env_values = true
    )]
    pub(crate) network: Option<PathBuf>,
    /// A seed node to try first, with its key and address as shown by `quipu node list`. Needed if the nodes in the
    /// genesis have moved or are gone. KEY is 64 hex digits or a public key file. Can be repeated.
    #[arg(
        long = "contact",
        global = true,
        help_heading = GLOBAL_HEADING,
        value_name = "KEY@HOST:PORT",
        value_parser = read_contacts,
        env = "QUIPU_CONTACTS",
        hide_env_values = true
    )]
    pub(crate) contacts: Vec<Contacts>,
    /// Where UDP is blocked: dial a node's ADDRESS, as the chain or a contact spells it, through a tunnel to its TCP
    /// port. This obeys HTTPS_PROXY and NO_PROXY. Can be repeated.
    #[arg(
        long = "tcp-route",
        global = true,
        help_heading = GLOBAL_HEADING,
        value_name = "ADDRESS=HOST:PORT",
        env = "QUIPU_TCP_ROUTES",
        hide_env_values = true
    )]
    pub(crate) tcp_routes: Vec<String>,
    /// How long to wait for the network, such as 500ms, 30s or 2min (default: 10s for reads, 30s for a transaction or a
    /// membership change, 120s for each transaction of a bulk submission, 60s for `watch` and for starting nodes).
    /// If given, it limits a command's reads together, which end at most 2s later. It starts again for each write,
    /// after it, and whenever a listing, a stream or a bulk command makes progress. Daemons and monitors apply it to
    /// each step.
    #[arg(long, global = true, help_heading = GLOBAL_HEADING, value_name = "TIME", value_parser = read_duration)]
    pub(crate) timeout: Option<Duration>,
    /// What `--timeout` leaves to the reads from the ledger of `--network`.
    #[arg(skip)]
    pub(crate) read_budget: Option<ReadBudget>,
    /// Connect with this member's key file, and use the command's other keys only to sign. Use it with an agent:KEY
    /// that asks for confirmation. `backup create` and `node transfer-leader` always connect as the administrator.
    #[arg(
        long,
        global = true,
        help_heading = GLOBAL_HEADING,
        value_name = "FILE",
        value_parser = path_parser(),
        env = "QUIPU_CONNECT_KEY",
        hide_env_values = true
    )]
    pub(crate) connect_key: Option<PathBuf>,
}

impl GlobalArgs {
    /// These options for a connection that must use the command's own key.
    pub(crate) fn without_connect_key(&self) -> Self {
        Self { connect_key: None, ..self.clone() }
    }

    /// The routes from all `--tcp-route` options, each of which may have several, separated by commas.
    pub(crate) fn tcp_routes(&self) -> Result<TcpRoutes, CliError> {
        let texts = self.tcp_routes.iter().flat_map(|list| list.split(',')).filter(|text| !text.trim().is_empty());
        let routes = TcpRoutes::parse(texts).map_err(|error| CliError::usage(format!("--tcp-route: {error}")))?;
        routes.with_proxy_from_environment().map_err(|error| {
            CliError::usage(error).hint("correct the variable, or list the hosts of --tcp-route in NO_PROXY")
        })
    }

    /// Fails if the parser has dropped a `--tcp-route` of `words`. It keeps only those after the last subcommand that has any.
    pub(crate) fn require_all_routes(&self, words: &[OsString]) -> Result<(), CliError> {
        let options = words.iter().take_while(|word| *word != "--").filter_map(|word| word.to_str()?.split('=').next());
        if options.filter(|option| *option == "--tcp-route").count() > self.tcp_routes.len() {
            return Err(
                CliError::usage("--tcp-route is given both before and after a subcommand").hint("put all at the end")
            );
        }
        Ok(())
    }

    /// The seed nodes from all `--contact` options.
    pub(crate) fn contacts(&self) -> Vec<SeedNode> {
        self.contacts.iter().flat_map(|contacts| contacts.0.clone()).collect()
    }
}

/// The identity used to connect to the network.
#[derive(Args, Clone, Debug)]
pub(crate) struct IdentityArgs {
    /// The private key file of a member, used to connect and to sign transactions (default for a development network:
    /// its client.key). For a key in the ssh-agent, write agent:KEY; see `quipu key agent --help`.
    #[arg(
        id = "identity",
        long = "key",
        value_name = "FILE",
        value_parser = path_parser(),
        env = "QUIPU_KEY",
        hide_env_values = true
    )]
    pub(crate) key: Option<PathBuf>,
}

impl IdentityArgs {
    /// The value of `--key`. An empty one, as from an empty environment variable, counts as none.
    pub(crate) fn given(&self) -> Option<PathBuf> {
        self.key.clone().filter(|path| !path.as_os_str().is_empty())
    }
}

/// The identity for a governance command that a member or an administrator can run.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReaderArgs {
    #[command(flatten)]
    pub(crate) member: IdentityArgs,
    /// Key file or agent:KEY of an administrator, used to connect if there is no member's key. It approves nothing.
    #[arg(long = "administrator", value_name = "FILE")]
    pub(crate) administrators: Vec<PathBuf>,
}

/// A path parser that accepts an empty value, so that an empty environment variable can be treated as unset.
pub(crate) fn path_parser() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

/// Consistency level of a read.
#[derive(Clone, Copy, Debug, Default, ValueEnum)]
pub(crate) enum ConsistencyArg {
    /// Sees every previously acknowledged write; confirmed by the leader.
    #[default]
    Linearizable,
    /// Reads the responding node's local state; may be stale, but needs no leader.
    Local,
}

impl From<ConsistencyArg> for protocol::Consistency {
    fn from(consistency: ConsistencyArg) -> Self {
        match consistency {
            ConsistencyArg::Linearizable => Self::Linearizable,
            ConsistencyArg::Local => Self::Local,
        }
    }
}

/// Options shared by `get`, `scan` and `history`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReadArgs {
    /// The namespace to read from.
    #[arg(long, default_value = "default", value_parser = read_namespace)]
    pub(crate) namespace: Namespace,
    /// Interpret the key or prefix as hex instead of text.
    #[arg(long)]
    pub(crate) hex: bool,
    /// Consistency level of the read.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) consistency: ConsistencyArg,
    #[command(flatten)]
    pub(crate) identity: IdentityArgs,
}

#[cfg(test)]
mod tests {
    use clap::{Arg, CommandFactory as _};
    use quipu_testkit::help;

    use crate::cli::Cli;

    #[test]
    fn every_command_for_an_administrators_key_takes_the_same_option() {
        let has_name = |arg: &Arg, name| arg.get_long_and_visible_aliases().is_some_and(|names| names.contains(&name));
        let is_for_administrator = |arg: &Arg| {
            let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
            (has_name(arg, "key") || has_name(arg, "sign")) && help.contains("administrator")
        };
        let groups = ["member", "namespace", "node", "organisation", "parameter", "request"];
        let mut checked = Vec::new();
        for (name, command) in help::commands(&Cli::command()) {
            let is_governance = groups.iter().any(|group| name.starts_with(&format!("quipu {group} ")));
            // Merging needs no key at all.
            if is_governance && name != "quipu request merge" || command.get_arguments().any(is_for_administrator) {
                assert!(command.get_arguments().any(|arg| has_name(arg, "administrator")), "{name}");
                checked.push(name);
            }
        }
        for name in ["genesis sign", "backup create", "request send", "link add"] {
            assert!(checked.contains(&format!("quipu {name}")), "{name}");
        }
    }
}
