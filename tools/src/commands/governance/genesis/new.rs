//! `genesis new`: assembles the organisations' public files into a genesis.
//!
//! The same files, options and time always give the same network id. An invalid genesis is not written.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quipu_crypto::id::TimeMs;
use quipu_genesis::{OrganisationFile, ceremony, text};
use quipu_ledger::block::BFT_HEADER_VERSION;
use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::membership::NamespaceRights;
use quipu_ledger::quorum::QuorumRule;
use serde_json::json;

use crate::commands::governance::hosted;
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{read_duration, read_namespace};
use crate::output::tolerance::{MIN_BFT_VOTERS, Tolerance};

/// The values of `--engine`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum GenesisEngine {
    Raft,
    Bft,
}

/// Assemble the files of all organisations into a genesis, which each organisation then signs.
#[derive(Args, Debug)]
pub(crate) struct New {
    /// The network's name.
    #[arg(long)]
    name: String,
    /// The public file of each organisation.
    #[arg(required = true, value_name = "FILE")]
    organisations: Vec<PathBuf>,
    /// A namespace and who may write to it, as NAME=GRANT,GRANT. A grant is everyone, role:NAME, organisation:NAME or
    /// member:NAME. Write NAME=nobody for one that is to get a policy. Can be repeated.
    #[arg(long = "namespace", value_name = "NAME=GRANTS", default_value = "default=everyone")]
    namespaces: Vec<String>,
    /// The ordering engine. With raft, each node can switch to Paxos later. With bft, writes go on while fewer than a
    /// third of the voters are dishonest; it needs four voters, and cannot be turned on or off later.
    #[arg(long, value_enum, default_value = "raft")]
    engine: GenesisEngine,
    /// Maximum time between a block's timestamp and the expiry of a transaction in it (default: 10min).
    #[arg(long, value_name = "TIME", value_parser = read_duration)]
    max_lifetime: Option<Duration>,
    /// Number of organisations that must approve a membership change (default: more than half).
    #[arg(long, value_name = "N")]
    approvals: Option<u32>,
    /// Disable commit certificates: voters sign none, and the network can never change its membership.
    #[arg(long)]
    without_certificates: bool,
    /// Disable state proofs: writes cost less, but individual values cannot be proven to third parties. This cannot be
    /// changed later.
    #[arg(long)]
    without_state_proofs: bool,
    /// Timestamp of block 0, in RFC 3339 format (default: now).
    #[arg(long, value_name = "TIME", value_parser = read_genesis_time)]
    time: Option<TimeMs>,
    /// The file to create.
    #[arg(long, value_name = "FILE", default_value = "genesis.toml")]
    out: PathBuf,
}

impl New {
    pub(super) fn run(&self, output: Output) -> Result<(), CliError> {
        let files = self.organisations.iter().map(|path| OrganisationFile::read(path));
        let files: Vec<OrganisationFile> = files.collect::<Result<_, _>>()?;
        let namespaces = self.namespaces.iter().map(|text| parse_namespace_option(text));
        let namespaces: Vec<_> = namespaces.collect::<Result<_, _>>()?;
        let mut parameters = ceremony::default_parameters(files.len());
        if let Some(lifetime) = self.max_lifetime {
            parameters.max_lifetime_ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
        }
        parameters.approvals = self.approvals.unwrap_or(parameters.approvals);
        parameters.certificates &= !self.without_certificates;
        parameters.state_proofs &= !self.without_state_proofs;
        let time = self.time.unwrap_or_else(quipu_node::clock::wall);
        let mut document = ceremony::assemble(&self.name, time, &files, namespaces, parameters);
        if self.engine == GenesisEngine::Bft {
            self.check_bft(document.membership.voters().count())?;
            document.format = BFT_HEADER_VERSION;
        }
        let genesis = document.validate().map_err(|findings| {
            CliError::general("unsound", format!("{} was not written:\n{findings}", self.out.display()))
        })?;
        document.write(&self.out)?;
        let network = genesis.network_id().to_string();
        let missing = super::missing_signers(&document);
        let json = json!({"network": network, "file": self.out, "missing": missing});
        let tolerance = Tolerance::of(genesis.membership(), QuorumRule::of(genesis.format()));
        output.warn_all(tolerance.warning());
        output.warn_all(hosted::warnings(genesis.membership()));
        output.data(&json, format!("{}: network {network}", self.out.display()))?;
        output.note(&tolerance);
        output.note(format_args!(
            "next, each organisation reviews it and runs `quipu genesis sign`: {}",
            missing.join(", ")
        ));
        Ok(())
    }

    fn check_bft(&self, voters: usize) -> Result<(), CliError> {
        if self.without_certificates {
            return Err(
                CliError::usage("the BFT engine commits blocks with certificates").hint("omit --without-certificates")
            );
        }
        if voters < MIN_BFT_VOTERS as usize {
            let text = format!("the BFT engine needs at least {MIN_BFT_VOTERS} voters, but the files list {voters}");
            return Err(
                CliError::usage(text).hint("add voters with `quipu genesis organisation --node`, or omit --engine")
            );
        }
        Ok(())
    }
}

fn parse_namespace_option(option: &str) -> Result<NamespaceRights, CliError> {
    let usage_error = |problem: &dyn std::fmt::Display| {
        CliError::usage(format!("--namespace '{option}': {problem}")).hint("for example --namespace prices=role:writer")
    };
    let (name, grants) = option.split_once('=').ok_or_else(|| usage_error(&"expected NAME=GRANT,GRANT"))?;
    let grants = grants.split(',').filter(|grant| !grant.is_empty() && grants != "nobody");
    if name == SYSTEM_NAMESPACE {
        return Err(usage_error(&"this name is reserved; a chain that lists it can never be upgraded"));
    }
    Ok(NamespaceRights {
        name: read_namespace(name).map_err(|problem| usage_error(&problem))?,
        writers: grants.map(text::read_grant).collect::<Result<_, _>>().map_err(|problem| usage_error(&problem))?,
    })
}

fn read_genesis_time(given: &str) -> Result<TimeMs, &'static str> {
    // The parser gives zero for any earlier time.
    let time = text::read_period_bound(given)?;
    if time == TimeMs::ZERO && !given.starts_with("1970") { Err("--time is before 1970") } else { Ok(time) }
}
