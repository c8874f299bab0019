//! Contents of a simulated node's disk: the log, votes, watermarks and derived data.
//!
//! Derived data never extends beyond the log on the same disk (P6). It is written occasionally and atomically, so a
//! crash can roll it far back, as in a database that writes it without a WAL.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use crate::protocol::block::{ChainBlock, to_configuration};
use crate::start::load::StartupStorage;
use quipu_consensus::bft_message::QuorumCertificate;
use quipu_consensus::message::Watermark;
use quipu_consensus::output::{LogOperation, VoteRecord};
use quipu_consensus::simulator::process::{ChainLink, DiskFault};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot, Term};
use quipu_crypto::merkle::Frontier;
use quipu_ledger::block::{Block, ExecutionCommitment, Header, Items};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::codec;
use quipu_ledger::governance::Governance;
use quipu_ledger::membership::Membership;
use quipu_ledger::rules::{self, Ancestors};
use quipu_ledger::transaction::SignedTransaction;

use super::derived::Derived;

/// The disk.
#[derive(Clone)]
pub(super) struct Image {
    /// The last start that was claimed.
    pub(super) starts: u64,
    recovering: Option<BlockId>,
    pub(super) signed: Option<(Term, BlockId)>,
    /// The BFT engine's lock.
    pub(super) lock: Option<QuorumCertificate>,
    certificate: Option<Certificate>,
    pub(super) vote: VoteRecord,
    hint: Height,
    pub(super) promises: BTreeMap<Slot, Watermark>,
    /// The node's own watermark, which is stored outside the log.
    pub(super) watermark: Option<Watermark>,
    blocks: Vec<Block>,
    /// The heights of corrupt blocks.
    rotten: BTreeSet<Height>,
    /// One that cannot be read at present.
    unreadable: Option<Height>,
    pub(super) links: Vec<ChainLink>,
    /// Where each client request stands first.
    first: BTreeMap<u64, Height>,
    pub(super) derived: Rc<Derived>,
}

/// One atomic write.
#[derive(Clone)]
pub(super) enum Write {
    Log(Rc<LogWrite>),
    Derived(Rc<Derived>),
    Certificate(Rc<Certificate>),
}

/// A write that the engine has requested.
pub(super) struct LogWrite {
    pub(super) operations: Vec<LogOperation<ChainBlock>>,
    pub(super) lock: Option<QuorumCertificate>,
}

impl fmt::Debug for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Certificate(certificate) => write!(f, "certificate of {}", certificate.height),
            Self::Derived(derived) => write!(f, "derived to {}", derived.last.height),
            Self::Log(write) => {
                if let Some(lock) = &write.lock {
                    write!(f, "lock {} ", lock.block)?;
                }
                for operation in &write.operations {
                    match operation {
                        LogOperation::Append(blocks) => {
                            let ids = blocks.iter().map(|block| block.block().id());
                            let places: Vec<String> = ids.map(|id| format!("{}@{}", id.height, id.term)).collect();
                            write!(f, "append {} ", places.join(" "))?;
                        }
                        other => write!(f, "{other:?} ")?,
                    }
                }
                Ok(())
            }
        }
    }
}

/// The number of a client's request, from its transaction.
pub(super) fn request_of(transaction: &SignedTransaction) -> u64 {
    u64::from_le_bytes(*transaction.body().nonce.first_chunk().unwrap())
}

impl Image {
    /// Of a node that never ran.
    pub(super) fn blank(genesis: &Block) -> Self {
        let mut image = Self {
            starts: 0,
            recovering: None,
            signed: None,
            lock: None,
            certificate: None,
            vote: VoteRecord::default(),
            hint: Height::ZERO,
            promises: BTreeMap::new(),
            watermark: None,
            blocks: Vec::new(),
            rotten: BTreeSet::new(),
            unreadable: None,
            links: Vec::new(),
            first: BTreeMap::new(),
            derived: Rc::new(Derived::genesis(genesis)),
        };
        image.append(genesis);
        image
    }

    pub(super) fn apply(&mut self, write: &Write) {
        match write {
            Write::Log(write) => {
                write.operations.iter().for_each(|operation| self.change(operation));
                self.lock = write.lock.clone().or(self.lock.take());
            }
            Write::Derived(derived) => self.derived = Rc::clone(derived),
            Write::Certificate(certificate) => {
                let link = self.links.get(place(certificate.height));
                let there = link.map(|link| link.id.hash);
                assert_eq!(there, Some(certificate.hash), "a certificate is of a block on the disk");
                self.certificate = Some(Certificate::clone(certificate));
            }
        }
        let executed = self.derived.last;
        let there = self.links.get(place(executed.height)).map(|link| link.id);
        assert_eq!(there, Some(executed), "P6: derived is of a chain that is not on the disk");
    }

    fn change(&mut self, operation: &LogOperation<ChainBlock>) {
        match operation {
            LogOperation::SetVote(record) => self.vote = *record,
            LogOperation::Truncate { from } => self.truncate(*from),
            LogOperation::Append(blocks) => blocks.iter().for_each(|block| self.append(block.block())),
            LogOperation::CommitHint(height) => self.hint = *height,
            LogOperation::Remember { peer, promise } => {
                self.promises.insert(*peer, *promise);
            }
            LogOperation::Watermark(promise) => self.watermark = Some(*promise),
            LogOperation::Start(number) => self.starts = *number,
            LogOperation::Recover(lacking) => self.recovering = *lacking,
            LogOperation::Signed { view, block } => self.signed = Some((*view, *block)),
            LogOperation::Restore(block) => {
                let id = block.block().id();
                assert_eq!(self.links[place(id.height)].id, id, "a block is restored where it stood");
                self.rotten.remove(&id.height);
                self.unreadable = self.unreadable.filter(|at| *at != id.height);
            }
        }
    }

    fn truncate(&mut self, from: Height) {
        self.blocks.truncate(place(from));
        self.links.truncate(place(from));
        self.first.retain(|_, height| *height < from);
        self.rotten.split_off(&from);
    }

    /// Applies a disk fault. The log is never shortened below the derived data, which is flushed together with its
    /// blocks.
    pub(super) fn damage(&mut self, damage: DiskFault, at: Height) -> bool {
        // With BFT, a lost tail spares the lock if there are blocks above it. A random height would hardly ever do so.
        let above_lock = self.lock.as_ref().map(|lock| lock.block.height.next());
        let is_tail = matches!(damage, DiskFault::LostTail | DiskFault::LostTailAndOldWatermark);
        let at = above_lock.filter(|above| is_tail && *above <= self.tip().height).unwrap_or(at);
        let there = at > Height::ZERO && at <= self.tip().height;
        match damage {
            DiskFault::Rot | DiskFault::Misdirected => there && self.rotten.insert(at),
            DiskFault::Unreadable => there && self.unreadable.replace(at).is_none(),
            DiskFault::Readable => self.unreadable.take().is_some(),
            DiskFault::LostTail | DiskFault::LostTailAndOldWatermark | DiskFault::LostTailAndWatermark => {
                if !there || at <= self.derived.last.height {
                    return false;
                }
                let first = self.links[place(at)].id;
                self.truncate(at);
                self.hint = self.hint.min(self.tip().height);
                if damage == DiskFault::LostTailAndOldWatermark {
                    self.watermark = self.watermark.map(|noted| Watermark {
                        vote: first.term,
                        accepted: first,
                        accepted_in: first.term,
                        ..noted
                    });
                }
                if damage == DiskFault::LostTailAndWatermark {
                    self.watermark = None;
                }
                true
            }
        }
    }

    /// Truncates unreadable uncommitted blocks as a startup does, and records them as lost.
    pub(super) fn cut_unreadable_end(&mut self) {
        let settled = self.hint.max(self.derived.last.height);
        if let Some(from) = self.rotten.range(settled.next()..).next().copied() {
            let lacking = self.recovering.into_iter().chain([self.tip()]);
            self.recovering = lacking.max_by_key(|id| (id.term, id.height));
            self.truncate(from);
        }
    }

    fn fails(&self, height: Height) -> bool {
        self.rotten.contains(&height) || self.unreadable == Some(height)
    }

    /// Which block of the chain cannot be read, where that is so at `height`.
    pub(super) fn unreadable(&self, height: Height) -> Option<(Height, Hash)> {
        let hash = self.links.get(place(height))?.id.hash;
        self.fails(height).then_some((height, hash))
    }

    fn append(&mut self, block: &Block) {
        let header = block.header();
        let mut requests = Vec::new();
        for request in block.transactions().iter().map(request_of) {
            if *self.first.entry(request).or_insert(header.height) == header.height && !requests.contains(&request) {
                requests.push(request);
            }
        }
        // Block 0 names the members whom the oracle begins with.
        let membership = match &block.body().items {
            Items::Membership(record) if header.height > Height::ZERO => Some(to_configuration(record.membership())),
            _ => None,
        };
        self.links.push(ChainLink { id: block.id(), previous: header.previous, requests, configuration: membership });
        self.blocks.push(block.clone());
    }

    /// Each block, with the height of its execution commitment.
    pub(super) fn log(&self) -> BTreeMap<Height, (BlockId, Height)> {
        self.blocks.iter().map(|block| (block.id().height, (block.id(), block.header().executed.height))).collect()
    }

    pub(super) fn has(&self, block: BlockId) -> bool {
        self.links.get(place(block.height)).is_some_and(|link| link.id == block)
    }

    /// The last membership block.
    pub(super) fn membership_block(&self) -> &Block {
        &self.blocks[place(self.blocks.last().unwrap().header().membership)]
    }

    /// The governance after the block at `height`, as `Store::governance_in_log`.
    pub(super) fn governance_at(&self, height: Height) -> Governance {
        let in_force = |block: &Block| self.blocks[place(block.header().membership)].membership().unwrap();
        let genesis = Governance::genesis(in_force(&self.blocks[0]));
        let blocks = self.blocks[1..=place(height)].iter();
        blocks.fold(genesis, |before, block| before.after_append(block, in_force(block)).unwrap_or(before))
    }

    /// Blocks for a peer, and the one below them: as `Store::blocks`.
    pub(super) fn read(&self, first: Height, last: Height, max_bytes: u64) -> (Option<BlockId>, Vec<Block>) {
        let below = first.previous().and_then(|height| self.links.get(place(height)));
        let mut bytes = 0;
        let mut blocks: Vec<Block> = Vec::new();
        for block in self.blocks.iter().take(place(last) + 1).skip(place(first)) {
            if self.fails(block.header().height) {
                break;
            }
            bytes += block.size() as u64;
            if bytes > max_bytes && !blocks.is_empty() {
                break;
            }
            blocks.push(block.clone());
        }
        (below.map(|link| link.id), blocks)
    }
}

/// The place of a height in a list that begins with block 0.
pub(super) fn place(height: Height) -> usize {
    usize::try_from(height.get()).unwrap()
}

impl StartupStorage for Image {
    type Error = Infallible;

    fn tip(&self) -> BlockId {
        self.links.last().unwrap().id
    }

    fn cut_at_opening(&self) -> bool {
        false
    }

    fn commit_hint(&self) -> Result<Height, Infallible> {
        Ok(self.hint)
    }

    fn vote(&self) -> Result<VoteRecord, Infallible> {
        Ok(self.vote)
    }

    fn promises(&self) -> Result<BTreeMap<Slot, Watermark>, Infallible> {
        Ok(self.promises.clone())
    }

    fn starts(&self) -> Result<u64, Infallible> {
        Ok(self.starts)
    }

    fn recovering(&self) -> Result<Option<BlockId>, Infallible> {
        Ok(self.recovering)
    }

    fn signed(&self) -> Result<Option<(Term, BlockId)>, Infallible> {
        Ok(self.signed)
    }

    fn newest_certificate(&self) -> Result<Option<Certificate>, Infallible> {
        Ok(self.certificate.clone())
    }

    fn terms(&self) -> Result<Vec<(Term, Height)>, Infallible> {
        let mut terms: Vec<(Term, Height)> = Vec::new();
        for id in self.links.iter().map(|link| link.id) {
            if terms.last().is_none_or(|(term, _)| *term < id.term) {
                terms.push((id.term, id.height));
            }
        }
        Ok(terms)
    }

    fn header(&self, height: Height) -> Result<Option<Header>, Infallible> {
        Ok(self.blocks.get(place(height)).map(|block| block.header().clone()))
    }

    fn block(&self, height: Height) -> Result<Option<Block>, Infallible> {
        Ok(self.blocks.get(place(height)).cloned())
    }

    fn frontier_to(&self, last: Height) -> Result<Frontier, Infallible> {
        let mut frontier = Frontier::new();
        for link in self.links.iter().take(place(last) + 1) {
            frontier.push(rules::chain_leaf(&link.id.hash));
        }
        Ok(frontier)
    }

    fn executed_at(&self, height: Height) -> Result<Option<ExecutionCommitment>, Infallible> {
        Ok(self.derived.executed_at(height))
    }

    fn lock(&self) -> Result<Option<Vec<u8>>, Infallible> {
        Ok(self.lock.as_ref().map(codec::encode))
    }

    fn may_pass(_: &Infallible) -> bool {
        false
    }
}

/// The chain on the disk, for certificates of earlier blocks.
impl Ancestors for Image {
    fn header(&self, height: Height) -> Option<(Hash, Header)> {
        let block = self.blocks.get(place(height))?;
        Some((block.hash(), block.header().clone()))
    }

    fn membership(&self, height: Height) -> Option<Arc<Membership>> {
        match &self.blocks.get(place(height))?.body().items {
            Items::Membership(record) => Some(Arc::new(record.membership().clone())),
            Items::Votes(_) | Items::Transactions(_) => None,
        }
    }
}
