//! Comparison of two chains of one network: where they fork, and which nodes signed conflicting statements.
//!
//! Blocks are hash-linked, so chains that share a block share all earlier ones. Above the fork, only the data needed as
//! evidence is kept. The second chain is verified while it is read; [`prove`] checks the evidence.

use std::collections::BTreeMap;
use std::path::Path;

use quipu_crypto::id::{BlockId, Height, NetworkId, Slot, Term, TimeMs};
use quipu_crypto::signature::Signature;

use super::blocks::StoredBlocks;
use super::partial::AbsentBodies;
use super::raw_store::{RawOpenError, RawStore};
use super::report::{
    AuditFinding, FindingKind, FindingLocation, Level, VerifyError, VerifyOptions, VerifyProgress, VerifyReport,
};
use super::scratch::ScratchDir;
use super::source::{BlockSource, DecodedBlock, RawBlock};
use super::{find_database, run_source, scratch_io_error};
use crate::chain::block::{Block, BlockKind, Header};
use crate::proofs::evidence::{Evidence, Misbehaviour, SignedHeader, VerifiedEvidence};
use crate::storage::store::Store;

/// The maximum number of terms examined on each side of a fork. Any equivocation is in the first term that both share.
const MAX_COMPARED_TERMS: usize = 256;
/// Certificates are no longer compared after this many suspected equivocations, because a forged chain could have any
/// number of false ones.
const MAX_SUSPECTED_EQUIVOCATIONS: usize = 256;

/// The result of comparing two chains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// The height of the last common block, or `None` if even block 0 differs.
    pub common: Option<Height>,
    /// The first chain's next block after `common`, or `None` if it ends there.
    pub ours: Option<DivergentBlock>,
    /// The second chain's next block after `common`, or `None` if it ends there.
    pub theirs: Option<DivergentBlock>,
    /// Suspected equivocations: conflicting statements by one node, one from each chain. [`prove`] verifies them.
    pub lies: Vec<Misbehaviour>,
}

/// The first block that only one of two chains has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DivergentBlock {
    /// The block's id, including the term in which it was proposed.
    pub id: BlockId,
    /// The slot of the leader that proposed it.
    pub proposer: Slot,
    /// The block's timestamp.
    pub time: TimeMs,
}

impl Comparison {
    /// Whether the chains have different blocks at the same height, as opposed to one being a prefix of the other.
    #[must_use]
    pub const fn is_fork(&self) -> bool {
        self.ours.is_some() && self.theirs.is_some()
    }

    /// Returns a finding if the chains fork and both reports consider their first differing block final.
    ///
    /// Otherwise the fork is harmless: a leader may leave uncommitted blocks, which are replaced later. Chains with no
    /// common block belong to different networks, which the reports already say.
    #[must_use]
    pub fn conflict(&self, ours: &VerifyReport, theirs: &VerifyReport) -> Option<AuditFinding> {
        self.common?;
        let one = self.ours?;
        let other = self.theirs?;
        let is_final = |report: &VerifyReport| report.certified.max(Some(report.committed)) >= Some(one.id.height);
        (is_final(ours) && is_final(theirs)).then(|| {
            let detail = format!(
                "the chains have different blocks here, and both claim to be final: {} of term {}, and {} \
                     of term {}",
                one.id.hash, one.id.term, other.id.hash, other.id.term
            );
            FindingKind::Fork.at_height(one.id.height, detail)
        })
    }
}

/// Verifies the chain `theirs` like [`run_source`], and compares it with `ours`. The chain `ours` is not verified, and
/// is treated as ending at its first unreadable block.
///
/// # Errors
/// Like [`run_source`].
pub fn compare(
    ours: &mut dyn BlockSource,
    theirs: &mut dyn BlockSource,
    genesis: &Block,
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<(VerifyReport, Comparison), VerifyError> {
    let mut source = ComparingSource {
        ours,
        theirs,
        network: genesis.header().network,
        common: None,
        ended: false,
        branches: None,
        equivocations: Vec::new(),
    };
    let report = run_source(&mut source, genesis, options, progress)?;
    Ok((report, source.into_comparison()))
}

/// Builds evidence of `misbehaviour` that can be checked with the genesis alone, and verifies it. If the node's key is
/// not in the genesis, the membership proof comes from the copy in `dir`. Returns `None` if the misbehaviour cannot be
/// proven.
#[must_use]
pub fn prove(misbehaviour: &Misbehaviour, genesis: &Block, dir: Option<&Path>) -> Option<(Evidence, VerifiedEvidence)> {
    let evidence = Evidence::of_founder(misbehaviour.clone());
    if let Ok(verified) = evidence.verify(genesis) {
        return Some((evidence, verified));
    }
    let scratch = ScratchDir::open(None).ok()?;
    let dir = find_database(dir?).ok()?;
    let store = Store::open_read_only(&dir, scratch.path()).ok()?;
    store.evidence(evidence.lie).ok()?
}

/// A copy, opened so that its blocks can be compared with another chain.
pub struct OpenedCopy {
    copy: RawStore,
    /// Holds RocksDB's info log.
    _scratch: ScratchDir,
}

impl OpenedCopy {
    /// Opens the copy in `dir`, like [`super::run`]. The inner result is a finding if the copy is too corrupt to open.
    ///
    /// # Errors
    /// If there is no copy, or the system cannot read it.
    pub fn open(dir: &Path) -> Result<Result<Self, AuditFinding>, VerifyError> {
        let scratch = ScratchDir::open(None).map_err(scratch_io_error)?;
        match RawStore::open(dir, scratch.path()) {
            Ok(copy) => Ok(Ok(Self { copy, _scratch: scratch })),
            Err(RawOpenError::Error(error)) => Err(error),
            Err(RawOpenError::Corrupt(finding)) => Ok(Err(finding)),
        }
    }

    /// Call this after reading [`Self::blocks`], before acting on what was read.
    ///
    /// # Errors
    /// If a read failed for a reason outside the copy, such as an I/O error, so that its blocks seemed to end or to be
    /// corrupt.
    pub fn check_environment(&self) -> Result<(), VerifyError> {
        self.copy.check_environment()
    }

    /// A source of the copy's blocks, with the parts that verification at `level` needs.
    ///
    /// # Errors
    /// A finding, if the copy's column families cannot be read.
    pub fn blocks(&self, level: Level) -> Result<impl BlockSource + '_, AuditFinding> {
        let absent = AbsentBodies::read(&self.copy);
        StoredBlocks::new(&self.copy, level, absent)
            .map_err(|error| FindingKind::DamagedDatabase.at(FindingLocation::Copy, error.to_string()))
    }
}

/// A source that yields the blocks of `theirs`, and compares each with the block of `ours` at the same height.
struct ComparingSource<'s> {
    ours: &'s mut dyn BlockSource,
    theirs: &'s mut dyn BlockSource,
    network: NetworkId,
    /// The height and encoded header of the last common block.
    common: Option<(Height, Vec<u8>)>,
    /// Whether `ours` has no more blocks.
    ended: bool,
    /// The branches of `ours` and `theirs` above the last common block.
    branches: Option<[ForkBranch; 2]>,
    equivocations: Vec<Misbehaviour>,
}

/// What is kept of one chain above the fork.
#[derive(Default)]
struct ForkBranch {
    /// The first header, and its proposer's signature.
    first: Option<(Header, Option<Signature>)>,
    /// The last block seen on this branch.
    last: BlockId,
    /// The opening block of each term, with the id of its predecessor.
    openings: BTreeMap<Term, (Block, BlockId)>,
}

impl BlockSource for ComparingSource<'_> {
    fn read(&mut self, height: Height) -> Result<Option<RawBlock>, AuditFinding> {
        let theirs = self.theirs.read(height);
        self.compare_at(height, theirs.as_ref().ok().and_then(Option::as_ref));
        theirs
    }

    fn count(&self) -> u64 {
        self.theirs.count()
    }

    fn committed(&self) -> Height {
        self.theirs.committed()
    }

    fn beyond(&mut self, end: Height) -> Vec<AuditFinding> {
        self.theirs.beyond(end)
    }
}

impl ComparingSource<'_> {
    fn compare_at(&mut self, height: Height, theirs: Option<&RawBlock>) {
        let ours = if self.ended { None } else { self.ours.read(height).ok().flatten() };
        self.ended = ours.is_none();
        match (&ours, theirs) {
            (None, None) => {}
            (Some(one), Some(other)) if self.branches.is_none() && one.header == other.header => {
                self.common = ours.map(|ours| (height, ours.header));
            }
            (one, other) => self.record_divergence(height, [one.as_ref(), other]),
        }
    }

    fn record_divergence(&mut self, height: Height, blocks: [Option<&RawBlock>; 2]) {
        let below = self.common.as_ref().and_then(|(height, header)| {
            let header = header.clone();
            let block = RawBlock { header, ..RawBlock::default() };
            Some(id(block.decode_at(*height).ok()?.header()))
        });
        let sides = self.branches.get_or_insert_with(|| [below; 2].map(ForkBranch::above));
        // Once `ours` has ended, there is nothing to compare beyond each branch's first block.
        for (side, block) in sides.iter_mut().zip(blocks) {
            if let Some(block) = block.filter(|_| side.first.is_none() || !self.ended) {
                side.add_block(height, block);
            }
        }
        let [ours, theirs] = blocks.map(|block| block.and_then(|block| block.certificate.as_ref()));
        if let (Some(ours), Some(theirs)) = (ours, theirs)
            && self.equivocations.len() < MAX_SUSPECTED_EQUIVOCATIONS
        {
            self.equivocations.extend(Misbehaviour::in_certificates(self.network, ours, theirs));
        }
    }

    fn into_comparison(self) -> Comparison {
        let [ours, theirs] = self.branches.unwrap_or_default();
        let signed = |side: &ForkBranch| {
            let (header, signature) = side.first.clone()?;
            Some(SignedHeader { header, signature: signature? })
        };
        let first = signed(&ours).zip(signed(&theirs));
        let mut equivocations = self.equivocations;
        equivocations.extend(first.and_then(|(one, other)| Misbehaviour::in_headers(one, other)));
        for (term, (one, our_parent)) in &ours.openings {
            let Some((other, their_parent)) = theirs.openings.get(term) else {
                continue;
            };
            equivocations.extend(
                Misbehaviour::in_blocks(one, other).filter(|misbehaviour| !equivocations.contains(misbehaviour)),
            );
            equivocations.extend(Misbehaviour::in_openings((one, *our_parent), (other, *their_parent)));
        }
        let first = |side: ForkBranch| side.first.map(|(header, _)| DivergentBlock::of(&header));
        Comparison {
            common: self.common.map(|(height, _)| height),
            ours: first(ours),
            theirs: first(theirs),
            lies: equivocations,
        }
    }
}

impl ForkBranch {
    fn above(parent: Option<BlockId>) -> Self {
        let last = parent.unwrap_or_default();
        Self { last, ..Self::default() }
    }

    fn add_block(&mut self, height: Height, raw: &RawBlock) {
        let body = if raw.is_of_transactions() { None } else { raw.body.clone() };
        let raw = RawBlock { header: raw.header.clone(), signature: raw.signature, body, ..RawBlock::default() };
        let signature = raw.signature;
        // Verification of the chain reports an undecodable block.
        let Ok(decoded) = raw.decode_at(height) else { return };
        let header = decoded.header().clone();
        let parent = std::mem::replace(&mut self.last, id(&header));
        self.first.get_or_insert((header, signature));
        if let DecodedBlock::Whole(block) = decoded
            && block.header().kind == BlockKind::Opening
            && self.openings.len() < MAX_COMPARED_TERMS
        {
            self.openings.insert(block.header().term, (block, parent));
        }
    }
}

impl DivergentBlock {
    fn of(header: &Header) -> Self {
        Self { id: id(header), proposer: header.proposer, time: header.time }
    }
}

fn id(header: &Header) -> BlockId {
    BlockId { height: header.height, term: header.term, hash: header.hash() }
}
