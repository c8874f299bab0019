//! Reads blocks with their outcomes from any source of a chain: a running node, a copy, an export or an archive.
//!
//! The blocks come in order, linked by their hashes, and in bounded memory. Only an export is verified in full, because
//! it has to be executed to get the outcomes.

mod copy;
mod kind;
mod locate;
mod node;

use std::fmt;
use std::path::PathBuf;

use clap::Args;
use quipu_archive::{Archive, ArchiveError, ArchiveReader, Segment, SegmentReader};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, NetworkId};
use quipu_ledger::block::Block;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::recorded::RecordedBlock;
use quipu_ledger::transfer::ExportSource;

pub(crate) use self::copy::{open_error, read_error};
pub(crate) use self::kind::{SourceKind, find_node};
use self::node::NodeSource;
use crate::args::archive::S3Args;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::output::Output;
use crate::session::archive::ArchiveAccess;
use crate::session::read_genesis;

const FULL_HISTORY_HINT: &str =
    "use an archive, or a node that has the full history; `quipu network status` shows which nodes do";

/// The options with which a source is opened. The command declares the source itself.
#[derive(Args, Debug)]
pub(crate) struct SourceArgs {
    /// The genesis file of the network that the source must belong to. It also gives the nodes' names (default:
    /// --network), and an export is verified against it (default: the export's own block 0).
    #[arg(long, value_name = "FILE")]
    pub(crate) genesis: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) identity: IdentityArgs,
    #[command(flatten)]
    pub(crate) s3: S3Args,
}

/// An open source. It ends with the block that was its last one when it was opened. It is displayed as its name.
pub(crate) struct ChainSource {
    name: String,
    network: NetworkId,
    last: BlockId,
    reader: Origin,
}

enum Origin {
    Node(Box<NodeSource>),
    /// A copy, or the temporary store of an export.
    Store(Box<ExportSource>),
    /// An archive, and its last segment.
    Archive(Archive, Box<Segment>),
}

/// A block of a source.
pub(crate) struct SourceBlock {
    pub(crate) recorded: RecordedBlock,
    /// A certificate of this block that no later block of the source may carry. The newest one is always given.
    pub(crate) certificate: Option<Certificate>,
}

type Blocks<'s> = Box<dyn Iterator<Item = Result<SourceBlock, CliError>> + 's>;

impl SourceArgs {
    /// The means to reach an archive, as a source or as a target.
    pub(crate) fn archives<'a>(&'a self, global: &'a GlobalArgs, output: Output) -> ArchiveAccess<'a> {
        ArchiveAccess::new(&self.s3, self.genesis.as_deref(), &self.identity, global, output)
    }

    /// Opens `text`: an archive, the directory of a node, a backup or a development network, an export file, the name
    /// of a running node, or `KEY@HOST:PORT`.
    pub(crate) fn open(&self, text: &str, global: &GlobalArgs, output: Output) -> Result<ChainSource, CliError> {
        let genesis = self.genesis.as_deref().map(read_genesis).transpose()?;
        let genesis = genesis.map(|genesis| genesis.block());
        let source = locate::open(text, self, genesis.as_ref(), global, output)?;
        check_network(genesis.as_ref(), &source, source.network)?;
        Ok(source)
    }
}

/// Checks that `source`, which is of `network`, belongs to the network of `genesis`, if that is given.
pub(crate) fn check_network(
    genesis: Option<&Block>,
    source: impl fmt::Display,
    network: NetworkId,
) -> Result<(), CliError> {
    match genesis.map(|genesis| genesis.header().network) {
        Some(given) if given != network => {
            let text = format!("{source} belongs to network {network}, but the genesis file defines {given}");
            Err(CliError::verification("wrong_network", text).hint("give the genesis file of the source's network"))
        }
        _ => Ok(()),
    }
}

impl ChainSource {
    fn of_archive(archive: Archive) -> Result<Self, CliError> {
        let listing = archive.list()?;
        let Some(last) = listing.segments.last().map(|entry| entry.name.last) else {
            let empty = || CliError::general("no_archive", format!("the archive {archive} has no blocks yet"));
            let gap = listing.gaps.into_iter().next();
            return Err(gap.map_or_else(empty, |gap| ArchiveError::Damaged(gap).into()));
        };
        // A node may have replaced the listed segment with a longer one.
        let segment = archive.segment(last)?;
        Ok(Self {
            name: archive.to_string(),
            network: archive.network(),
            last: segment.block(segment.name().last)?.block().id(),
            reader: Origin::Archive(archive, Box::new(segment)),
        })
    }

    /// The segment that ends with [`Self::last`], if the source is an archive.
    pub(crate) fn last_segment(&self) -> Option<&Segment> {
        match &self.reader {
            Origin::Archive(_, segment) => Some(segment),
            Origin::Node(_) | Origin::Store(_) => None,
        }
    }

    pub(crate) const fn network(&self) -> NetworkId {
        self.network
    }

    /// The last block that [`Self::blocks`] yields. It is committed, but may not be certified yet.
    pub(crate) const fn last(&self) -> BlockId {
        self.last
    }

    /// The number of committed blocks after [`Self::last`]. A copy has them if its node had not executed them yet.
    pub(crate) fn not_executed(&self) -> u64 {
        match &self.reader {
            Origin::Store(store) => store.committed().since(self.last.height),
            Origin::Node(_) | Origin::Archive(..) => 0,
        }
    }

    /// Iterates over the blocks from the height `from` to the last one. The caller must stop at the first error.
    pub(crate) fn blocks(
        &self,
        from: Height,
    ) -> Result<impl Iterator<Item = Result<SourceBlock, CliError>> + '_, CliError> {
        let blocks: Blocks<'_> = match &self.reader {
            _ if from > self.last.height => Box::new(std::iter::empty()),
            Origin::Node(node) => Box::new(node.blocks(from)),
            Origin::Store(store) => Box::new(copy::blocks(store, from)),
            Origin::Archive(archive, _) => archive_blocks(archive, from, self.last.height)?,
        };
        let mut expected: (Height, Option<Hash>) = (from, None);
        Ok(blocks.map(move |block| {
            let block = block?;
            let (height, previous) = expected;
            let header = block.recorded.block().header();
            if header.height != height || previous.is_some_and(|previous| previous != header.previous) {
                let text = format!("block {height} of {self} does not follow the previous one");
                return Err(damaged(text));
            }
            expected = (height.next(), Some(block.recorded.block().hash()));
            Ok(block)
        }))
    }
}

impl fmt::Display for ChainSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.fmt(f)
    }
}

fn archive_blocks(archive: &Archive, from: Height, last: Height) -> Result<Blocks<'static>, CliError> {
    let mut reader = ArchiveReader::new(archive, from)?;
    let mut next = move || {
        let Some(recorded) = reader.next_block()? else {
            return Ok(None);
        };
        let certificate = reader.current().and_then(SegmentReader::certificate);
        let certificate = certificate.filter(|found| found.height == recorded.height()).cloned();
        // A node may have added blocks since the source was opened.
        Ok((recorded.height() <= last).then_some(SourceBlock { recorded, certificate }))
    };
    // The caller may be writing another archive, so say which one failed.
    let name = archive.to_string();
    let in_source =
        move |error: ArchiveError| CliError::from(error).context(format_args!("cannot read the source {name}"));
    Ok(Box::new(std::iter::from_fn(move || next().map_err(&in_source).transpose())))
}

fn damaged(error: impl fmt::Display) -> CliError {
    CliError::verification("damaged", error).hint("`quipu verify` lists all problems in the source")
}

/// The error for a source that has pruned a block, or has not fetched it yet.
fn not_whole(height: Height) -> CliError {
    let text = format!("the source does not have block {height}: its node has pruned it or has not fetched it yet");
    CliError::general("not_whole", text).hint(FULL_HISTORY_HINT)
}
