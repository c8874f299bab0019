//! Keeps the check of everything that comes from peers, before the replica sees it: chain rules, proposers' and
//! senders' signatures, votes. One thread, so messages of a peer stay in order.
//!
//! Invariant: an `Event::Engine` holds only blocks that passed `ChainTip::check` on their parents and whose
//! transactions' signatures were verified, and only votes whose signatures were. Leaves the `executed` quadruple to the
//! replica.

mod certificates;
pub mod signature_cache;
pub mod signature_pool;

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use quipu_consensus::message::{Append, Found, Message, VoteAnswer, VoteSignature};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Incarnation, NetworkId, Slot};
use quipu_crypto::key::PublicKey;
use quipu_crypto::signature::{self, Signature};
use quipu_ledger::block::{Block, BlockError, Kind};
use quipu_ledger::certificate::{Certificate, CertificateFault};
use quipu_ledger::codec;
use quipu_ledger::evidence::SignedHeader;
use quipu_ledger::membership::Membership;
use quipu_ledger::rules::{self, Ancestors, ChainTip, Fault, ProposerClaims, signatures};
use quipu_ledger::vote::{EngineId, SignatureEntry, VoteStatement};

use self::certificates::Earlier;
pub use self::certificates::Signed;
use crate::evidence::equivocation::{Suspicion, Witness};
use crate::evidence::fork::{Contradiction, Others};
use crate::limits::REMEMBERED_BLOCKS;
use crate::membership::keyring::listed;
use crate::protocol::block::{ChainBlock, clip, take_blocks, vote_entries, with_blocks};
use crate::protocol::peer::BlockBytes;
use crate::validation::signature_cache::VerifiedMemory;

/// Why a message was not passed on.
#[derive(Debug, thiserror::Error)]
pub enum Finding {
    /// The bytes are no block.
    #[error("not a block: {0}")]
    Block(#[from] BlockError),
    /// The block breaks a rule.
    #[error("block {height} breaks a rule: {fault}")]
    Fault {
        /// Its height.
        height: Height,
        /// The rule.
        fault: Fault,
    },
    /// A transaction in it must not be there.
    #[error(transparent)]
    Transaction(#[from] signatures::BadTransaction),
    /// A node starts on another directory than the membership names.
    #[error("it says hello as incarnation {found}, the membership names {expected}: its directory is another one")]
    Incarnation {
        /// In the hello.
        found: Incarnation,
        /// In the membership.
        expected: Incarnation,
    },
    /// A granted vote is not signed by its voter.
    #[error("the vote is not signed by its voter")]
    Vote,
    /// A signature for a certificate is not that of its sender.
    #[error("the signature of block {height} is not that of its sender, or that is no voter there")]
    Signature {
        /// The block's height.
        height: Height,
    },
    /// A certificate proves nothing.
    #[error("a certificate that proves nothing: {0}")]
    Certificate(CertificateFault),
}

/// What is kept of a block that was found good: enough to build on it, and to know it again.
#[derive(Clone, Debug)]
pub struct Known {
    tip: Arc<ChainTip>,
    /// The proposer's, which the hash does not cover.
    signature: Option<Signature>,
}

impl Known {
    /// What is to be kept of a block that knows the chain it ends.
    #[must_use]
    pub fn of(block: &ChainBlock) -> Option<Self> {
        Some(Self {
            tip: Arc::clone(block.tip()?),
            signature: block.block().signature().copied(),
        })
    }
}

/// What the replica tells of the chain here.
#[derive(Clone, Debug)]
pub enum ChainNews {
    /// It ends with this block now; that may have been made here.
    Ends(Known),
    /// The leader's chain meets it here.
    Meets(Arc<ChainTip>),
}

/// Checks messages of peers.
pub struct Inspector {
    slot: Slot,
    network: NetworkId,
    verified: Arc<VerifiedMemory>,
    /// Checked blocks by hash, the youngest last in `order`; at most so many.
    checked: HashMap<Hash, Known>,
    most: usize,
    order: VecDeque<Hash>,
    /// The end of the committed chain at the start: its block has no entry above.
    beginning: Arc<ChainTip>,
    /// The end of the chain here: whatever was looked at since, what follows on it can be judged.
    end: Arc<ChainTip>,
    /// Where the leader's chain was last found to meet this one.
    meeting: Arc<ChainTip>,
    /// What was shown in the place of blocks that are here.
    others: Others,
    /// What everybody has signed.
    witness: Witness,
    /// The certificate that was found valid last.
    judged: Option<Certificate>,
}

impl Inspector {
    /// Begins with the stored chain: its base, and the blocks above it.
    #[must_use]
    pub fn new(
        slot: Slot,
        verified: Arc<VerifiedMemory>,
        beginning: Arc<ChainTip>,
        stored: impl Iterator<Item = ChainBlock>,
    ) -> Self {
        let mut inspector = Self {
            slot,
            network: beginning.network(),
            verified,
            checked: HashMap::new(),
            most: REMEMBERED_BLOCKS,
            order: VecDeque::new(),
            end: Arc::clone(&beginning),
            meeting: Arc::clone(&beginning),
            beginning,
            others: Others::default(),
            witness: Witness::default(),
            judged: None,
        };
        stored
            .filter_map(|block| Known::of(&block))
            .for_each(|known| inspector.hear(ChainNews::Ends(known)));
        inspector
    }

    /// Remembers at most so many blocks from now on.
    #[must_use]
    pub fn remembering(mut self, most: usize) -> Self {
        self.most = most;
        self
    }

    /// A certified block in the place of one that is here, where a message has shown one since this was last asked.
    pub fn contradiction(&mut self) -> Option<Contradiction> {
        self.others.take()
    }

    /// Who may have lied, by what messages have shown since this was last asked.
    pub fn suspicions(&mut self) -> Vec<Suspicion> {
        self.witness.take()
    }

    /// A peer shows a header, good or not.
    fn see(&mut self, stored: &dyn Ancestors, shown: &SignedHeader, hash: Hash) {
        let end = self.end.id().height;
        self.others.see(stored, end, hash, shown);
        let suspicion = self.witness.compare(stored, end, shown);
        self.witness
            .suspect(suspicion.filter(|_| self.is_signed(stored, shown, hash)));
    }

    /// Whether its proposer has signed a header with this hash, by who takes part now and by who did then. What a
    /// forger shows keeps nobody busy.
    fn is_signed(&self, stored: &dyn Ancestors, shown: &SignedHeader, hash: Hash) -> bool {
        let now = Arc::clone(self.end.membership());
        let memberships = [Some(now), stored.membership(shown.header.membership)];
        let keys = memberships.iter().flatten();
        keys.flat_map(|membership| listed(shown.header.proposer, membership))
            .any(|(_, key)| signature::verify(&key, &hash, &shown.signature))
    }

    /// Takes note of where the chain here stands: what comes may build on that.
    pub fn hear(&mut self, news: ChainNews) {
        match news {
            ChainNews::Ends(known) => {
                self.end = Arc::clone(&known.tip);
                self.remember(known);
            }
            ChainNews::Meets(tip) => self.meeting = tip,
        }
    }

    /// Takes note of a block that was found good: what comes may build on it.
    pub fn remember(&mut self, known: Known) {
        let hash = known.tip.id().hash;
        self.witness.block(known.tip.header(), known.signature);
        if self.checked.insert(hash, known).is_none() {
            self.order.push_back(hash);
        }
        while self.order.len() > self.most {
            if let Some(oldest) = self.order.pop_front() {
                self.checked.remove(&oldest);
            }
        }
    }

    /// Checks a message of `from`; `stored` is the chain in the store.
    ///
    /// # Errors
    /// What no honest node sends.
    pub fn inspect(
        &mut self,
        stored: &dyn Ancestors,
        from: Slot,
        message: Message<BlockBytes>,
    ) -> Result<Message<ChainBlock>, Finding> {
        match message {
            Message::Append(append) => self.append(stored, append).map(Message::Append),
            Message::VoteAnswer(mut answer) if answer.granted => {
                // One for a block that is not known here comes late, for a candidacy of long ago: it does not count,
                // and is not held against its voter.
                match self.tip(&answer.last.hash) {
                    Some(last) => self.vote(from, &mut answer, &last)?,
                    None => answer.granted = false,
                }
                Ok(Message::VoteAnswer(answer))
            }
            Message::Hello(hello) => {
                self.hello(from, hello.incarnation)?;
                Ok(Message::Hello(hello))
            }
            Message::Found(found) => self.found(stored, found).map(Message::Found),
            other => other.map_blocks(|bytes| Ok(ChainBlock::stored(Block::decode(bytes.as_slice())?))),
        }
    }

    /// An append of which nothing is known passes without blocks: the engine says what it has instead.
    fn append(&mut self, stored: &dyn Ancestors, append: Append<BlockBytes>) -> Result<Append<ChainBlock>, Finding> {
        let (mut append, encoded) = take_blocks(append);
        let mut parent = self.tip(&append.previous.hash);
        let mut blocks: Vec<ChainBlock> = Vec::new();
        let (mut fresh, mut proposers) = (Vec::new(), ProposerClaims::default());
        for bytes in encoded {
            let block = Block::decode(bytes.as_slice())?;
            if let Some(shown) = SignedHeader::of(&block) {
                self.see(stored, &shown, block.hash());
            }
            if let Some(certificate) = &block.body().certificate {
                self.others.judge(stored, self.end.id().height, certificate);
            }
            if blocks.is_empty() {
                // Below what was committed at the start, nothing is remembered: the first known parent is the
                // beginning.
                parent = self.tip(&block.header().previous);
            }
            let Some(tip) = parent.clone() else {
                // The block itself may be the first one that is remembered: it is shown, and what follows is judged.
                if let Some(known) = self.tip(&block.hash()) {
                    append.previous = known.id();
                }
                continue;
            };
            if blocks.is_empty() {
                append.previous = tip.id();
            }
            // The hash binds all but the proposer's signature, so a block with both known is the very same.
            let known = self.checked.get(&block.hash());
            if let Some(known) = known.filter(|known| known.signature.as_ref() == block.signature()) {
                parent = Some(Arc::clone(&known.tip));
                blocks.push(ChainBlock::received(block, bytes.into_vec(), Arc::clone(&known.tip)));
                continue;
            }
            let Some(next) = self.check(stored, &tip, &blocks, &block, &mut proposers)? else {
                append.commit = clip(append.commit, tip.id());
                break;
            };
            self.witness.opening(&block, tip.id());
            fresh.push(block.clone());
            blocks.push(ChainBlock::received(block, bytes.into_vec(), Arc::clone(&next)));
            parent = Some(next);
        }
        self.verify(&fresh, &proposers)?;
        blocks
            .iter()
            .filter_map(Known::of)
            .for_each(|known| self.remember(known));
        let beginning = self.beginning.id();
        if blocks.is_empty() && append.previous.height < beginning.height {
            // Every leader has what was committed: speak of that, so that it goes on from there.
            append.previous = beginning;
            append.commit = append.commit.max(beginning);
        }
        Ok(with_blocks(append, blocks))
    }

    /// Whether `block` may follow on `parent`, with which `blocks` came, if its proposer's signature is good: that is
    /// left to `proposers`. `None` where the certificate in it is of a block that is not at hand now: its leader sends
    /// it again.
    fn check(
        &self,
        stored: &dyn Ancestors,
        parent: &ChainTip,
        blocks: &[ChainBlock],
        block: &Block,
        proposers: &mut ProposerClaims,
    ) -> Result<Option<Arc<ChainTip>>, Finding> {
        let earlier = Earlier {
            inspector: self,
            stored,
            parent,
            blocks,
            missed: Cell::new(false),
        };
        let checked = if block.recovery().is_some() {
            // Those who may sign it are in the block itself.
            parent.check_among(block, &earlier)
        } else {
            let signature = block.signature().copied();
            let good = parent.check_signed(block, &earlier);
            good.and_then(|next| {
                proposers.push(parent.membership(), block.header(), block.hash(), signature)?;
                Ok(next)
            })
        };
        match checked {
            Ok(next) => Ok(Some(Arc::new(next))),
            Err(_) if earlier.missed.get() => Ok(None),
            Err(fault) => Err(Finding::Fault {
                height: block.header().height,
                fault,
            }),
        }
    }

    /// What another directory of the same key promises binds nobody: it does not even get an answer (M-2, M-3).
    fn hello(&self, from: Slot, found: Incarnation) -> Result<(), Finding> {
        match self.end.membership().in_slot(from).next() {
            Some(node) if node.incarnation != found => Err(Finding::Incarnation {
                found,
                expected: node.incarnation,
            }),
            _ => Ok(()),
        }
    }

    /// A block that was asked for by its hash, which binds all of it but the signature.
    fn found(&self, stored: &dyn Ancestors, found: Found<BlockBytes>) -> Result<Found<ChainBlock>, Finding> {
        let Found { height, hash, block } = found;
        let block = block.map(|bytes| Block::decode(bytes.as_slice())).transpose()?;
        let block = match block {
            Some(block) if block.header().height > Height::ZERO => match self.signers(stored, &block) {
                Some(membership) => {
                    let checked = rules::check_proposer(&membership, &block);
                    checked.map_err(|fault| Finding::Fault { height, fault })?;
                    Some(block)
                }
                // The block that tells it is damaged as well, and must come first.
                None => None,
            },
            block => block,
        };
        let block = block.map(ChainBlock::stored);
        Ok(Found { height, hash, block })
    }

    /// The membership under which the proposer of a block signed, whose hash is known to stand in the chain: the one in
    /// force below it.
    fn signers(&self, stored: &dyn Ancestors, block: &Block) -> Option<Arc<Membership>> {
        let header = block.header();
        let height = match header.kind {
            Kind::Membership => stored.header(header.height.previous()?)?.1.membership,
            Kind::Opening | Kind::Transactions => header.membership,
        };
        if height == self.end.membership_height() {
            return Some(Arc::clone(self.end.membership()));
        }
        stored.membership(height)
    }

    /// Checks all signatures at once; where one is bad, again, to say which.
    fn verify(&self, blocks: &[Block], proposers: &ProposerClaims) -> Result<(), Finding> {
        let transactions: Vec<_> = blocks.iter().flat_map(Block::transactions).collect();
        let known = self.verified.known(&transactions);
        let blocks: Vec<&Block> = blocks.iter().collect();
        let mut verdicts = known.iter().copied();
        let claims = signatures::claims(&blocks, proposers, |_| verdicts.next().unwrap_or(false));
        if claims.is_some_and(|claims| self.verified.are_good(&claims)) {
            return Ok(());
        }
        let mut verdicts = known.into_iter();
        let bad = |(height, fault)| Finding::Fault { height, fault };
        proposers.check().map_err(bad)?;
        Ok(signatures::check_unless(&blocks, |_| verdicts.next().unwrap_or(false))?)
    }

    fn tip(&self, hash: &Hash) -> Option<Arc<ChainTip>> {
        if let Some(end) = [&self.end, &self.meeting, &self.beginning]
            .into_iter()
            .find(|end| end.id().hash == *hash)
        {
            return Some(Arc::clone(end));
        }
        self.checked.get(hash).map(|known| Arc::clone(&known.tip))
    }

    /// Leaves in a vote the signatures that count: its voter may not know this membership.
    fn vote(&mut self, from: Slot, answer: &mut VoteAnswer, last: &ChainTip) -> Result<(), Finding> {
        let entries = vote_entries(&answer.signature).ok_or(Finding::Vote)?;
        let statement = VoteStatement {
            network: self.network,
            engine: EngineId::Raft,
            term: answer.term,
            candidate: self.slot,
            voter: from,
            last: answer.last,
        };
        let hash = statement.hash();
        let signed_by = |(outgoing, key): (bool, PublicKey)| {
            let mut signed = entries.iter().filter(|entry| entry.slot == from);
            let found = signed.find(|entry| signature::verify(&key, &hash, &entry.signature))?;
            Some(SignatureEntry { outgoing, ..*found })
        };
        let keys: Vec<_> = listed(from, last.membership()).collect();
        let counting: Vec<_> = keys.iter().copied().filter_map(signed_by).collect();
        if counting.is_empty() && !keys.is_empty() {
            return Err(Finding::Vote);
        }
        if let Some(entry) = counting.first() {
            self.witness.vote((statement, entry.signature));
        }
        // A voter counts in each majority that lists it: with one key of two it would count in one only.
        answer.granted = !keys.is_empty() && counting.len() == keys.len();
        answer.signature = VoteSignature(codec::encode(&counting));
        Ok(())
    }
}
