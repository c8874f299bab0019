//! Keeps the comparison of two chains of one network: where they part, what each has there, and who has signed both.
//!
//! Invariants: chains that have one block in common have all below it in common, for each names the one before; of two
//! chains only what differs is kept, and no more of it than shows who lied. Leaves whether the other chain is valid to
//! `audit`, which reads it through here, and whose key has signed to `crate::evidence`.

use std::collections::BTreeMap;
use std::path::Path;

use quipu_crypto::id::{BlockId, Height, NetworkId, Slot, Term, TimeMs};
use quipu_crypto::signature::Signature;

use super::blocks::Blocks;
use super::partial::Absent;
use super::raw_store::{Copy, Refusal};
use super::report::{Finding, Kind, Level, Place, Progress, Report, VerifyError, VerifyOptions};
use super::scratch::Scratch;
use super::source::{RawBlock, Read, Source};
use super::{find, no_scratch, run_source};
use crate::block::{Block, Header, Kind as BlockKind};
use crate::evidence::{Evidence, Guilty, Lie, SignedHeader};
use crate::store::Store;

/// Terms above a fork that are looked at on each side: who lies, lies in the first that both have.
const MOST_TERMS: usize = 256;
/// Pairs of certificates that are looked into: whoever wrote one of the chains may have put false ones everywhere.
const MOST_LIES: usize = 256;

/// What came of comparing two chains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// The last block that both have; none where not even block 0 is the same.
    pub common: Option<Height>,
    /// What the first chain has above it; none where it ends there.
    pub ours: Option<First>,
    /// What the other chain has above it; none where it ends there.
    pub theirs: Option<First>,
    /// What a node seems to have signed against itself, one way on each side. Whether it has, [`prove`] says.
    pub lies: Vec<Lie>,
}

/// The first block that only one of two chains has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct First {
    /// Which; its term is the view in which it was proposed.
    pub id: BlockId,
    /// By whom.
    pub proposer: Slot,
    /// When.
    pub time: TimeMs,
}

impl Comparison {
    /// Whether each has a block where the other has another one.
    #[must_use]
    pub const fn is_fork(&self) -> bool {
        self.ours.is_some() && self.theirs.is_some()
    }

    /// What is wrong, where both chains have blocks above the last common one that shall be final. Else the one that
    /// has none goes on with the other's as soon as it hears of them: leaders may leave blocks that nobody accepted.
    /// Chains without a common block are of two networks, which the reports say.
    #[must_use]
    pub fn conflict(&self, ours: &Report, theirs: &Report) -> Option<Finding> {
        self.common?;
        let (one, other) = (self.ours?, self.theirs?);
        let is_final = |report: &Report| report.certified.max(Some(report.committed)) >= Some(one.id.height);
        (is_final(ours) && is_final(theirs)).then(|| {
            let detail = format!(
                "there are two, and each is said to be final: {} of term {}, and {} of term {}",
                one.id.hash, one.id.term, other.id.hash, other.id.term
            );
            Kind::Fork.at_height(one.id.height, detail)
        })
    }
}

/// Verifies the chain that `theirs` hands over, as [`run_source`] does, and compares it with `ours`. Of that one
/// nothing is verified; where it cannot be read, it ends.
///
/// # Errors
/// As [`run_source`].
pub fn compare(
    ours: &mut dyn Source,
    theirs: &mut dyn Source,
    genesis: &Block,
    options: VerifyOptions,
    progress: &mut dyn FnMut(Progress),
) -> Result<(Report, Comparison), VerifyError> {
    let mut pair = Pair {
        ours,
        theirs,
        network: genesis.header().network,
        common: None,
        ended: false,
        sides: None,
        lies: Vec::new(),
    };
    let report = run_source(&mut pair, genesis, options, progress)?;
    Ok((report, pair.end()))
}

/// Whether the node has signed this lie, for a reader who has the genesis; with the evidence. Where it got its key
/// later, the copy in `dir` must show that.
#[must_use]
pub fn prove(lie: &Lie, genesis: &Block, dir: Option<&Path>) -> Option<(Evidence, Guilty)> {
    let evidence = Evidence::of_founder(lie.clone());
    if let Ok(guilty) = evidence.verify(genesis) {
        return Some((evidence, guilty));
    }
    let scratch = Scratch::open(None).ok()?;
    let dir = find(dir?).ok()?;
    let store = Store::open_read_only(&dir, scratch.path()).ok()?;
    store.evidence(evidence.lie).ok()?
}

/// The blocks of a copy, to be compared with others.
pub struct Chain {
    copy: Copy,
    /// RocksDB's text log is there.
    _scratch: Scratch,
}

impl Chain {
    /// Opens the copy in `dir`, as [`super::run`] does.
    ///
    /// # Errors
    /// Where there is none, or it cannot be read; within, where it is damaged.
    pub fn open(dir: &Path) -> Result<Result<Self, Finding>, VerifyError> {
        let scratch = Scratch::open(None).map_err(no_scratch)?;
        match Copy::open(dir, scratch.path()) {
            Ok(copy) => Ok(Ok(Self {
                copy,
                _scratch: scratch,
            })),
            Err(Refusal::Error(error)) => Err(error),
            Err(Refusal::Damage(finding)) => Ok(Err(finding)),
        }
    }

    /// Call this after reading [`Self::blocks`], before acting on what was read.
    ///
    /// # Errors
    /// If a read failed for a reason outside the copy, such as an I/O error, so that its blocks seemed to end or to be
    /// damaged.
    pub fn check_environment(&self) -> Result<(), VerifyError> {
        self.copy.check_environment()
    }

    /// What verification at `level` looks at.
    ///
    /// # Errors
    /// What is wrong with the copy.
    pub fn blocks(&self, level: Level) -> Result<impl Source + '_, Finding> {
        let absent = Absent::of(&self.copy);
        Blocks::new(&self.copy, level, absent).map_err(|flaw| Kind::DamagedDatabase.at(Place::Copy, flaw.to_string()))
    }
}

/// Two chains that are read together; who verifies the other one reads it here.
struct Pair<'s> {
    ours: &'s mut dyn Source,
    theirs: &'s mut dyn Source,
    network: NetworkId,
    /// The last block that both have: its height and its header.
    common: Option<(Height, Vec<u8>)>,
    /// Whether ours has no more blocks.
    ended: bool,
    /// What they have above the common ones.
    sides: Option<[Side; 2]>,
    lies: Vec<Lie>,
}

/// What one of them has.
#[derive(Default)]
struct Side {
    /// The first header, and its proposer's signature.
    first: Option<(Header, Option<Signature>)>,
    /// The last block that was looked at.
    last: BlockId,
    /// The blocks that open terms, each with the one below it.
    openings: BTreeMap<Term, (Block, BlockId)>,
}

impl Source for Pair<'_> {
    fn read(&mut self, height: Height) -> Result<Option<RawBlock>, Finding> {
        let theirs = self.theirs.read(height);
        self.look(height, theirs.as_ref().ok().and_then(Option::as_ref));
        theirs
    }

    fn count(&self) -> u64 {
        self.theirs.count()
    }

    fn committed(&self) -> Height {
        self.theirs.committed()
    }

    fn beyond(&mut self, end: Height) -> Vec<Finding> {
        self.theirs.beyond(end)
    }
}

impl Pair<'_> {
    fn look(&mut self, height: Height, theirs: Option<&RawBlock>) {
        let ours = if self.ended {
            None
        } else {
            self.ours.read(height).ok().flatten()
        };
        self.ended = ours.is_none();
        match (&ours, theirs) {
            (None, None) => {}
            (Some(one), Some(other)) if self.sides.is_none() && one.header == other.header => {
                self.common = ours.map(|ours| (height, ours.header));
            }
            (one, other) => self.differ(height, [one.as_ref(), other]),
        }
    }

    fn differ(&mut self, height: Height, blocks: [Option<&RawBlock>; 2]) {
        let below = self.common.as_ref().and_then(|(height, header)| {
            let header = header.clone();
            let block = RawBlock {
                header,
                ..RawBlock::default()
            };
            Some(id(block.open(*height).ok()?.header()))
        });
        let sides = self.sides.get_or_insert_with(|| [below; 2].map(Side::above));
        // Once one of them has ended there is nothing to hold against each other.
        for (side, block) in sides.iter_mut().zip(blocks) {
            if let Some(block) = block.filter(|_| side.first.is_none() || !self.ended) {
                side.take(height, block);
            }
        }
        let [ours, theirs] = blocks.map(|block| block.and_then(|block| block.certificate.as_ref()));
        if let (Some(ours), Some(theirs)) = (ours, theirs)
            && self.lies.len() < MOST_LIES
        {
            self.lies.extend(Lie::in_certificates(self.network, ours, theirs));
        }
    }

    fn end(self) -> Comparison {
        let [ours, theirs] = self.sides.unwrap_or_default();
        let signed = |side: &Side| {
            let (header, signature) = side.first.clone()?;
            Some(SignedHeader {
                header,
                signature: signature?,
            })
        };
        let first = signed(&ours).zip(signed(&theirs));
        let mut lies = self.lies;
        lies.extend(first.and_then(|(one, other)| Lie::in_headers(one, other)));
        for (term, (one, below)) in &ours.openings {
            let Some((other, there)) = theirs.openings.get(term) else {
                continue;
            };
            lies.extend(Lie::in_blocks(one, other).filter(|lie| !lies.contains(lie)));
            lies.extend(Lie::in_openings((one, *below), (other, *there)));
        }
        let first = |side: Side| side.first.map(|(header, _)| First::of(&header));
        Comparison {
            common: self.common.map(|(height, _)| height),
            ours: first(ours),
            theirs: first(theirs),
            lies,
        }
    }
}

impl Side {
    fn above(below: Option<BlockId>) -> Self {
        let last = below.unwrap_or_default();
        Self {
            last,
            ..Self::default()
        }
    }

    fn take(&mut self, height: Height, raw: &RawBlock) {
        let body = if raw.is_of_transactions() {
            None
        } else {
            raw.body.clone()
        };
        let raw = RawBlock {
            header: raw.header.clone(),
            signature: raw.signature,
            body,
            ..RawBlock::default()
        };
        let signature = raw.signature;
        // One that cannot be read is a finding of whoever verifies the chain.
        let Ok(read) = raw.open(height) else { return };
        let header = read.header().clone();
        let below = std::mem::replace(&mut self.last, id(&header));
        self.first.get_or_insert((header, signature));
        if let Read::Whole(block) = read
            && block.header().kind == BlockKind::Opening
            && self.openings.len() < MOST_TERMS
        {
            self.openings.insert(block.header().term, (block, below));
        }
    }
}

impl First {
    fn of(header: &Header) -> Self {
        Self {
            id: id(header),
            proposer: header.proposer,
            time: header.time,
        }
    }
}

fn id(header: &Header) -> BlockId {
    BlockId {
        height: header.height,
        term: header.term,
        hash: header.hash(),
    }
}
