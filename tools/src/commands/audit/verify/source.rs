//! The source of a chain to verify or compare: a directory, an export, an archive or a running node.
//!
//! A node is authenticated by the key from the genesis or from the user, so that no other party can respond in its
//! place.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use quipu_archive::{Archive, ArchiveError, ArchiveSource, Backend};
use quipu_client::Endpoint;
use quipu_genesis::Genesis;
use quipu_ledger::block::Block;
use quipu_ledger::verify::{AuditFinding, BlockSource, Level, OpenedCopy};

use super::open_export;
use super::remote::RemoteChain;
use crate::args::archive::is_archive;
use crate::error::CliError;
use crate::output::format::read_contact;
use crate::rpc::queried_node::RemoteAccess;
use crate::session::archive::ArchiveAccess;

/// Where a chain is read from.
pub(super) enum ChainLocation {
    /// A copy on this machine.
    Copy(PathBuf),
    /// An export in a file or a pipe.
    Export(PathBuf),
    /// An archive in a directory or in S3.
    Archive(Arc<dyn Backend>),
    /// A running node.
    Node(Endpoint),
}

impl ChainLocation {
    /// Resolves `text` to an archive, a directory, a file, a node name in the genesis, or `KEY@HOST:PORT`, in that
    /// order.
    pub(super) fn resolve(text: &str, genesis: &Genesis, archives: ArchiveAccess<'_>) -> Result<Self, CliError> {
        let path = PathBuf::from(text);
        let mut nodes = genesis.membership().nodes.iter();
        Ok(match nodes.find(|node| node.name == text) {
            _ if is_archive(text)? => Self::Archive(archives.connect(text)?),
            _ if path.is_dir() => Self::Copy(path),
            _ if path.exists() => Self::Export(path),
            Some(node) => Self::Node(node.into()),
            None => {
                let contact = read_contact(text).map_err(|_| {
                    let message = format!("{text} is not a directory, a file or the name of a node in the genesis");
                    CliError::general("no_store", message)
                        .hint("specify a node that joined after the genesis as KEY@HOST:PORT")
                })?;
                Self::Node(contact.endpoint())
            }
        })
    }

    /// Calls `consume` with a reader for the parts of the chain that verification at `level` needs.
    pub(super) fn read<T>(
        &self,
        genesis: &Block,
        remote_access: &dyn Fn() -> Result<RemoteAccess, CliError>,
        level: Level,
        consume: impl FnOnce(&mut dyn BlockSource) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        match self {
            Self::Copy(dir) => {
                let chain = OpenedCopy::open(dir)?.map_err(|finding| self.corruption_error(&finding))?;
                let mut blocks = chain.blocks(level).map_err(|finding| self.corruption_error(&finding))?;
                let result = consume(&mut blocks);
                chain.check_environment()?;
                result
            }
            Self::Export(file) => quipu_ledger::transfer::read(open_export(file)?, genesis, consume)?
                .map_err(|finding| self.corruption_error(&finding))?,
            Self::Archive(backend) => {
                let archive = Archive::open(Arc::clone(backend)).map_err(|error| match error {
                    ArchiveError::Damaged(finding) => self.corruption_error(&finding),
                    other => other.into(),
                })?;
                if let Some(finding) = super::archive::check_network(&archive, genesis) {
                    return Err(self.corruption_error(&finding));
                }
                let mut blocks = ArchiveSource::new(&archive)?;
                let result = consume(&mut blocks);
                blocks.close()?;
                result
            }
            Self::Node(endpoint) => {
                let mut remote = RemoteChain::open(endpoint.clone(), genesis, &remote_access()?, level)?;
                let result = consume(&mut remote);
                remote.close()?;
                result
            }
        }
    }

    fn corruption_error(&self, finding: &AuditFinding) -> CliError {
        let text = format!("{self} cannot be read as a chain: {finding}");
        CliError::verification("verification_failed", text).hint("verify it on its own to see how much of it is intact")
    }
}

impl fmt::Display for ChainLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Copy(path) | Self::Export(path) => write!(f, "{}", path.display()),
            Self::Archive(backend) => backend.fmt(f),
            Self::Node(endpoint) => write!(f, "node {}", endpoint.name),
        }
    }
}
