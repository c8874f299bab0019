//! The subcommands of the genesis ceremony, in the order of use: `organisation`, `new`, `sign`, `check`, `show`.
//!
//! No subcommand needs another party's secret key. The ceremony itself is implemented in `quipu_genesis`.

mod new;
mod organisation;
mod show;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quipu_genesis::{GenesisDiagnostic, GenesisDocument, ceremony};
use quipu_ledger::governance::SYSTEM_NAMESPACE;
use serde_json::{Value, json};

use super::reconfigure::administered_by;
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::{Output, atomic_file};
use crate::session::keys;

/// Build a signed genesis from the organisations' public files (the genesis ceremony).
#[derive(Debug, Subcommand)]
pub(crate) enum GenesisCommand {
    /// Write an organisation's public file.
    ///
    /// The file lists the organisation's administrator key, members and nodes, and contains no secrets. It is the input
    /// to `quipu genesis new`, or to `quipu organisation add` on a running network.
    Organisation(organisation::OrganisationArgs),
    /// Assemble the organisations' public files into an unsigned genesis.
    ///
    /// Writes the genesis file and prints the network id. The same files, options and --time always give the same id.
    /// Each organisation then reviews the genesis and signs it with `quipu genesis sign`.
    New(new::New),
    /// Sign a genesis on behalf of an organisation.
    ///
    /// Adds the administrator's signature to the file, and prints which organisations have yet to sign. Review the file
    /// with `quipu genesis show` first.
    Sign(Sign),
    /// Check that a genesis is valid and fully signed.
    ///
    /// Prints the network id if it is. Otherwise lists every error and missing signature, and exits with code 3.
    Check(Check),
    /// Show the organisations, nodes, members, namespaces and parameters of a genesis.
    Show(show::Show),
}

#[derive(Args, Debug)]
pub(crate) struct Sign {
    /// The genesis file; the signature is added to it.
    file: PathBuf,
    /// The administrator's key file, or agent:KEY.
    #[arg(long, visible_alias = "administrator", value_name = "FILE", env = "QUIPU_KEY", hide_env_values = true)]
    key: PathBuf,
    /// The organisation to sign for (default: the one whose administrator has this key).
    #[arg(long, value_name = "NAME")]
    organisation: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Check {
    /// The genesis file.
    file: PathBuf,
}

impl GenesisCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::Organisation(organisation) => organisation.run(output),
            Self::New(new) => new.run(output),
            Self::Sign(sign) => sign.run(global, output),
            Self::Check(check) => check.run(output),
            Self::Show(show) => show.run(output),
        }
    }
}

impl Sign {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let _lock = atomic_file::lock(&self.file, output);
        let mut document = GenesisDocument::read(&self.file)?;
        let mut namespaces = document.membership.namespaces.iter();
        if namespaces.any(|listed| listed.name.as_str() == SYSTEM_NAMESPACE) {
            let text =
                format!("not signed: a chain that lists the namespace '{SYSTEM_NAMESPACE}' can never be upgraded");
            return Err(CliError::general("not_signed", text).hint("create the genesis again without that namespace"));
        }
        let key = keys::load_signer(global, &self.key)?;
        let key_owner = || administered_by(&document.membership, &key.public()).map(str::to_owned);
        let Some(organisation) = self.organisation.clone().or_else(key_owner) else {
            let text = format!("not signed: no organisation in {} has the key {}", self.file.display(), key.public());
            return Err(CliError::general("not_signed", text)
                .hint("pass the key file of an organisation's administrator with --administrator"));
        };
        let network = network_id(&document);
        let id = network.as_deref().unwrap_or("?");
        keys::announce(&key, output, || format!("the genesis of network {id}"));
        ceremony::sign_with(&mut document, &organisation, &key)?;
        document.replace(&self.file)?;
        let missing = missing_signers(&document);
        let progress = if missing.is_empty() {
            "the genesis is complete".to_owned()
        } else {
            format!("missing: {}", missing.join(", "))
        };
        let text = format!("{organisation} has signed network {id}; {progress}");
        let json = json!({"organisation": organisation, "network": network, "missing": missing});
        output.data(&json, text)
    }
}

impl Check {
    fn run(&self, output: Output) -> Result<(), CliError> {
        let document = GenesisDocument::read(&self.file)?;
        let findings = ceremony::check(&document);
        let network = network_id(&document);
        let list: Vec<Value> = findings.iter().map(finding_json).collect();
        let json = json!({"ok": findings.is_empty(), "network": network, "findings": list});
        let Some(first) = findings.first() else {
            let network = network.unwrap_or_default();
            let name = &document.name;
            return output.data(&json, format!("complete: network {network} \"{name}\""));
        };
        let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
        output.data(&json, lines.join("\n"))?;
        let file = self.file.display();
        let count = findings.len();
        let text = format!("{file}: {count} problem(s) found; the first: {first}");
        Err(CliError::verification("incomplete", text))
    }
}

fn finding_json(finding: &GenesisDiagnostic) -> Value {
    json!({
        "place": finding.place.to_string(),
        "kind": finding.problem.code(),
        "detail": finding.problem.to_string(),
    })
}

/// The network id, or `None` if the genesis is invalid.
fn network_id(document: &GenesisDocument) -> Option<String> {
    document.validate().ok().map(|genesis| genesis.network_id().to_string())
}

/// The organisations that have not signed.
fn missing_signers(document: &GenesisDocument) -> Vec<String> {
    let signed = |name: &str| document.approvals.iter().any(|approval| approval.organisation == name);
    let organisations = document.membership.organisations.iter();
    organisations.map(|entry| entry.name.clone()).filter(|name| !signed(name)).collect()
}
