//! `genesis organisation`: writes an organisation's public file.
//!
//! Only the public halves of key files are used. An invalid file is not written.

use std::path::{Path, PathBuf};

use clap::Args;
use quipu_genesis::{NodeFile, OrganisationFile};
use quipu_ledger::membership::NodeRole;
use serde_json::json;

use crate::error::CliError;
use crate::output::Output;
use crate::session::keys::{AGENT_PREFIX, public_key};

/// Write an organisation's public file, for the genesis or `organisation add`: its administrator, members and nodes.
#[derive(Args, Debug)]
pub(crate) struct OrganisationArgs {
    /// The organisation's name, unique in the network.
    name: String,
    /// The administrator's public key: 64 hex digits, a public key file (PEM, hex or OpenSSH), or a private key file.
    #[arg(long, value_name = "FILE|HEX")]
    administrator: String,
    /// A member that may send transactions, with optional roles: NAME=KEY or NAME=KEY:ROLE,ROLE. KEY has the same forms
    /// as for --administrator. Can be repeated.
    #[arg(long = "member", value_name = "NAME=KEY[:ROLES]")]
    members: Vec<String>,
    /// The public file of a voting node, as written by `quipu-node init`. Can be repeated.
    #[arg(long = "node", value_name = "FILE")]
    nodes: Vec<PathBuf>,
    /// The public file of a learner, a node that replicates the chain but does not vote. Can be repeated.
    #[arg(long = "learner", value_name = "FILE")]
    learners: Vec<PathBuf>,
    /// The file to create.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

impl OrganisationArgs {
    pub(super) fn run(&self, output: Output) -> Result<(), CliError> {
        let mut file = OrganisationFile::new(&self.name, public_key(&self.administrator)?);
        for member in &self.members {
            let (name, key, roles) = parse_member_option(member)?;
            file = file.with_member(name, public_key(key)?, &roles);
        }
        for (paths, role) in [(&self.nodes, NodeRole::Voter), (&self.learners, NodeRole::Learner)] {
            for path in paths {
                file = file.with_node(NodeFile::read(path)?, role);
            }
        }
        let findings: Vec<String> = file.check().iter().map(ToString::to_string).collect();
        if !findings.is_empty() {
            let text = format!("{} was not written:\n{}", self.out.display(), findings.join("\n"));
            return Err(CliError::general("unsound", text));
        }
        file.write(&self.out)?;
        let json = json!({
            "organisation": file.name,
            "file": self.out,
            "administrator": file.key.to_string(),
            "members": file.members.len().to_string(),
            "nodes": file.nodes.len().to_string(),
        });
        let text = format!(
            "{}: organisation {} with {} member(s) and {} node(s); send the file to the person who assembles \
                 the genesis, or to an administrator for `quipu organisation add`",
            self.out.display(),
            file.name,
            file.members.len(),
            file.nodes.len()
        );
        output.data(&json, text)
    }
}

/// Splits `NAME=KEY[:ROLE,ROLE]` into name, key and roles.
fn parse_member_option(member: &str) -> Result<(&str, &str, Vec<&str>), CliError> {
    let (name, rest) = member.split_once('=').ok_or_else(|| {
        let member = quipu_crypto::key_file::redact::keys_and_seeds(member);
        CliError::usage(format!("--member '{member}' is not NAME=KEY or NAME=KEY:ROLE,ROLE"))
            .hint("for example --member clerk=clerk.key:writer")
    })?;
    // `agent:writer` is the file `agent` with a role if that file exists.
    let is_prefix = |key: &str| AGENT_PREFIX.strip_suffix(':') == Some(key) && !Path::new(key).is_file();
    let (key, roles) = rest.rsplit_once(':').filter(|(key, _)| !is_prefix(key)).unwrap_or((rest, ""));
    Ok((name, key, roles.split(',').filter(|role| !role.is_empty()).collect()))
}
