//! Keeps where a chain may be that is verified or compared: in a directory, in an export, or at a running node.
//!
//! Invariant: a node is known by the key that the genesis or the user names, so nobody else can answer for it. Leaves
//! reading its chain to `remote`.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use quipu_client::{Contact, Endpoint};
use quipu_crypto::key::SecretKey;
use quipu_genesis::Genesis;
use quipu_ledger::block::Block;
use quipu_ledger::verify::{Chain, Finding, Level, Source};

use super::open_export;
use super::remote::Remote;
use crate::error::{Exit, Failure};
use crate::output::format::read_contact;

/// A chain that somebody has.
pub(super) enum Place {
    /// A copy on this machine.
    Copy(PathBuf),
    /// A file, or a pipe.
    Export(PathBuf),
    /// A running node.
    Node(Endpoint),
}

/// Who asks nodes, and how long for each answer.
pub(super) struct Asker {
    pub(super) key: SecretKey,
    pub(super) wait: Duration,
    pub(super) contacts: Vec<Contact>,
}

impl Place {
    /// What `text` names: a directory or a file; or a node, as the genesis or a contact has it.
    pub(super) fn find(text: &str, genesis: &Genesis) -> Result<Self, Failure> {
        let path = PathBuf::from(text);
        let mut nodes = genesis.membership().nodes.iter();
        Ok(match nodes.find(|node| node.name == text) {
            _ if path.is_dir() => Self::Copy(path),
            _ if path.exists() => Self::Export(path),
            Some(node) => Self::Node(node.into()),
            None => {
                let contact = read_contact(text).map_err(|_| {
                    let what = format!("{text} is neither a directory nor a file here, nor a node of the genesis");
                    Failure::general("no_store", what).hint("a node that came later is KEY@HOST:PORT")
                })?;
                Self::Node(contact.endpoint())
            }
        })
    }

    /// Lets `use_it` read the chain, as far as verification at `level` looks at it.
    pub(super) fn read<T>(
        &self,
        genesis: &Block,
        asker: &dyn Fn() -> Result<Asker, Failure>,
        level: Level,
        use_it: impl FnOnce(&mut dyn Source) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        match self {
            Self::Copy(dir) => {
                let chain = Chain::open(dir)?.map_err(|finding| self.damaged(&finding))?;
                let mut blocks = chain.blocks(level).map_err(|finding| self.damaged(&finding))?;
                let made = use_it(&mut blocks);
                chain.check_environment()?;
                made
            }
            Self::Export(file) => quipu_ledger::transfer::read(open_export(file)?, genesis, use_it)?
                .map_err(|finding| self.damaged(&finding))?,
            Self::Node(endpoint) => {
                let mut remote = Remote::open(endpoint.clone(), genesis, &asker()?, level)?;
                let made = use_it(&mut remote);
                remote.close()?;
                made
            }
        }
    }

    fn damaged(&self, finding: &Finding) -> Failure {
        let text = format!("{self} cannot be read as a chain: {finding}");
        Failure::new(Exit::Verification, "verification_failed", text)
            .hint("verify it by itself, to see what is left of it")
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Copy(path) | Self::Export(path) => write!(f, "{}", path.display()),
            Self::Node(endpoint) => write!(f, "node {}", endpoint.name),
        }
    }
}
