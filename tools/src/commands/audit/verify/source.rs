//! The source of a chain to verify or compare: a directory, an export, an archive or a running node.
//!
//! A node is authenticated by the key from the genesis or from the user, so that no other party can respond in its
//! place.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use quipu_archive::{Archive, ArchiveError, ArchiveSource, Backend};
use quipu_genesis::Genesis;
use quipu_ledger::block::Block;
use quipu_ledger::verify::{AuditFinding, BlockSource, Level, OpenedCopy};

use super::open_export;
use super::remote::{RemoteChain, RemoteSource};
use crate::commands::audit::source::{SourceKind, find_node};
use crate::error::CliError;
use crate::output::Output;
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
    Node(Box<RemoteSource>),
}

impl ChainLocation {
    /// Resolves `text` to an archive, a directory, a file, a node name in the genesis, or `KEY@HOST:PORT`, in that
    /// order.
    pub(super) fn resolve(
        text: &str,
        genesis: &Genesis,
        archives: ArchiveAccess<'_>,
        output: Output,
    ) -> Result<Self, CliError> {
        Ok(match SourceKind::of(text)? {
            SourceKind::Archive => Self::Archive(archives.connect(text)?),
            SourceKind::Directory => Self::Copy(text.into()),
            SourceKind::Export => Self::Export(text.into()),
            SourceKind::Node => Self::Node(Box::new(RemoteSource::new(find_node(text, Some(genesis))?, output))),
        })
    }

    /// The name and the kind of the source, in words.
    pub(super) fn describe(&self) -> String {
        match self {
            Self::Copy(_) => format!("{self} (a node's stored data)"),
            Self::Export(_) => format!("{self} (an export)"),
            Self::Archive(_) => format!("{self} (an archive)"),
            Self::Node(node) => format!("{} (a running node)", node.endpoint.name),
        }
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
            Self::Node(node) => {
                let mut remote = RemoteChain::open(node, genesis, &remote_access()?, level)?;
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
            Self::Node(node) => write!(f, "node {}", node.endpoint.name),
        }
    }
}
