//! Validation of peer messages before they reach the replica: block validity rules, proposer and transaction
//! signatures, and votes. It handles one message at a time, and each peer's in order.
//!
//! Invariant: a validated append or Paxos suffix contains only blocks that passed `ChainTip::check` against their
//! parents and whose transaction signatures were verified. A granted vote contains only verified signatures. The
//! replica checks the execution commitment.

mod bft;
mod block_cache;
mod certificates;
mod paxos;
pub(crate) mod precheck;
pub(crate) mod quorums;
pub mod signature_cache;
pub mod signature_pool;

use std::cell::Cell;
use std::sync::Arc;

use quipu_consensus::engine::EngineKind;
use quipu_consensus::message::{Append, Message, RepairResponse, VoteResponse, VoteSignature};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Incarnation, NetworkId, Slot};
use quipu_crypto::key::PublicKey;
use quipu_crypto::signature::{self, Signature};
use quipu_ledger::block::{Block, BlockError, BlockKind};
use quipu_ledger::certificate::{Certificate, CertificateError};
use quipu_ledger::codec;
use quipu_ledger::evidence::SignedHeader;
use quipu_ledger::membership::Membership;
use quipu_ledger::rules::{self, Ancestors, BlockValidationError, ChainTip, ProposerSignatures, signatures};
use quipu_ledger::vote::{EngineId, SignatureEntry, VoteStatement};

use self::block_cache::BlockCache;
use self::certificates::AncestorLookup;
pub use self::certificates::CommitSignature;
use self::precheck::Prechecked;
use crate::collections::drop_oldest::DropOldestQueue;
use crate::evidence::equivocation::{EquivocationDetector, EvidenceCandidate};
use crate::evidence::fork::{CertifiedFork, ForkTracker};
use crate::limits::CACHED_BLOCKS;
use crate::membership::keyring::voter_keys;
use crate::membership::size::{self, CACHED_MEMBERSHIP_BYTES};
use crate::protocol::block::{ChainBlock, clamp_commit, decode_vote_entries, take_blocks, with_blocks};
use crate::protocol::peer::BlockBytes;
use crate::validation::signature_cache::SignatureCache;

/// A batch of this many signatures takes a few milliseconds to verify.
const SMALL_BATCH: usize = 128;

/// The reason why a peer's message is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ValidationError {
    /// The bytes do not decode as a block.
    #[error("cannot decode block: {0}")]
    Block(#[from] BlockError),
    /// The block breaks a validity rule.
    #[error("block {height} is invalid: {fault}")]
    Fault {
        /// The height of the block.
        height: Height,
        /// The rule that the block breaks.
        fault: BlockValidationError,
    },
    /// The block contains an invalid transaction.
    #[error(transparent)]
    Transaction(#[from] signatures::BadTransaction),
    /// The peer runs on a different data directory than the one recorded in the membership.
    #[error(
        "the peer announced incarnation {found}, but the membership lists {expected}: it is running on a \
         different data directory"
    )]
    Incarnation {
        /// The incarnation in the peer's hello message.
        found: Incarnation,
        /// The incarnation in the membership.
        expected: Incarnation,
    },
    /// A granted vote is not signed by its voter.
    #[error("the vote is not signed by its voter")]
    Vote,
    /// A signature for a commit certificate is invalid, or its sender is not a voter.
    #[error("the signature for block {height} is invalid, or its sender is not a voter at that height")]
    Signature {
        /// The height of the signed block.
        height: Height,
    },
    /// A commit certificate is invalid.
    #[error("invalid certificate: {0}")]
    Certificate(CertificateError),
}

/// The cached summary of a valid block: enough to validate its children and to recognise it again.
#[derive(Clone, Debug)]
pub struct ValidatedBlock {
    tip: Arc<ChainTip>,
    /// The proposer's signature, which the block hash does not cover.
    signature: Option<Signature>,
    /// What the block's memberships count against [`CACHED_MEMBERSHIP_BYTES`]. The tips of later blocks share them.
    membership_bytes: usize,
}

impl ValidatedBlock {
    /// Returns the summary of `block`, or `None` if the block has no chain tip.
    #[must_use]
    pub fn of(block: &ChainBlock) -> Option<Self> {
        Some(Self {
            tip: Arc::clone(block.tip()?),
            signature: block.block().signature().copied(),
            membership_bytes: size::charge(size::in_block(block.block())),
        })
    }
}

/// An update about the local chain, from the replica to the validator.
#[derive(Clone, Debug)]
pub enum TipUpdate {
    /// This block is the new local tip. It may have been built on this node.
    Ends(ValidatedBlock),
    /// The leader's chain matches the local chain up to this block.
    Meets(Arc<ChainTip>),
}

impl TipUpdate {
    /// Queues the update for the validator, which takes updates only when it has a message to validate. A sole voter has
    /// none, so the queue must not keep more memberships than the validator's cache would.
    pub(crate) fn send(self, queue: &DropOldestQueue<Self>) {
        let has_membership = self.membership_bytes() > 0;
        queue.push(self);
        if has_membership {
            queue.limit_bytes(CACHED_MEMBERSHIP_BYTES, Self::membership_bytes);
        }
    }

    const fn membership_bytes(&self) -> usize {
        match self {
            Self::Ends(block) => block.membership_bytes,
            Self::Meets(_) => 0,
        }
    }
}

/// The part of a list of blocks that could be validated.
struct ValidatedBlocks {
    /// The known block after which that part starts.
    previous: Option<BlockId>,
    blocks: Vec<ChainBlock>,
    /// Where it ends, if the next block needs an ancestor that is not available right now.
    cut_at: Option<BlockId>,
}

/// Validates messages from peers.
pub struct MessageValidator {
    slot: Slot,
    network: NetworkId,
    engine: EngineKind,
    signatures: Arc<SignatureCache>,
    cache: BlockCache,
    cache_limit: usize,
    /// The tip of the committed chain at startup. It has no entry in the cache.
    startup_tip: Arc<ChainTip>,
    /// The local tip. It is kept outside the cache, so that its children can always be validated.
    local_tip: Arc<ChainTip>,
    /// The block at which the leader's chain was last found to match the local chain. With BFT, a committed block.
    match_point: Arc<ChainTip>,
    /// Headers of branches that compete with the local chain.
    forks: ForkTracker,
    /// The statements that each node has signed recently.
    equivocations: EquivocationDetector,
    /// The last certificate that was verified.
    last_certificate: Option<Certificate>,
    pub(crate) quorums: quorums::ReachedQuorums,
    /// What the signature pool has done for the message that is being validated.
    pub(crate) prechecked: Prechecked,
}

impl MessageValidator {
    /// Creates a validator from the stored chain: `startup_tip` is the committed tip, and `stored` yields the blocks
    /// above it.
    #[must_use]
    pub fn new(
        slot: Slot,
        signatures: Arc<SignatureCache>,
        startup_tip: Arc<ChainTip>,
        stored: impl Iterator<Item = ChainBlock>,
    ) -> Self {
        let mut validator = Self {
            slot,
            network: startup_tip.network(),
            engine: EngineKind::Raft,
            signatures,
            cache: BlockCache::default(),
            cache_limit: CACHED_BLOCKS,
            local_tip: Arc::clone(&startup_tip),
            match_point: Arc::clone(&startup_tip),
            startup_tip,
            forks: ForkTracker::default(),
            equivocations: EquivocationDetector::default(),
            last_certificate: None,
            quorums: quorums::ReachedQuorums::default(),
            prechecked: Prechecked::default(),
        };
        stored
            .filter_map(|block| ValidatedBlock::of(&block))
            .for_each(|validated| validator.on_tip_update(TipUpdate::Ends(validated)));
        validator
    }

    /// Sets the maximum number of cached blocks.
    #[must_use]
    pub fn with_cache_limit(mut self, limit: usize) -> Self {
        self.cache_limit = limit;
        self
    }

    /// Returns the certified fork that messages have revealed since the last call, if any.
    pub fn take_fork(&mut self) -> Option<CertifiedFork> {
        self.forks.take()
    }

    /// Returns the possible misbehaviour that messages have revealed since the last call.
    pub fn take_evidence_candidates(&mut self) -> Vec<EvidenceCandidate> {
        self.equivocations.take()
    }

    pub(crate) const fn has_evidence_candidates(&self) -> bool {
        self.equivocations.has_candidates()
    }

    /// Checks a header from a peer, valid or not, for forks and equivocation.
    fn observe_header(&mut self, stored: &dyn Ancestors, received: &SignedHeader, hash: Hash) {
        let tip_height = self.local_tip.id().height;
        self.forks.observe_header(stored, tip_height, hash, received);
        let candidate = self.equivocations.compare(stored, tip_height, received);
        self.equivocations.push_candidate(candidate.filter(|_| self.is_signed(stored, received, hash)));
    }

    /// Returns whether the proposer signed this header, with a key from the current membership or from the one that the
    /// header references. This filters out forged headers before they cause further work.
    fn is_signed(&self, stored: &dyn Ancestors, received: &SignedHeader, hash: Hash) -> bool {
        let current = Arc::clone(self.local_tip.membership());
        let memberships = [Some(current), stored.membership(received.header.membership)];
        let keys = memberships.iter().flatten();
        keys.flat_map(|membership| voter_keys(received.header.proposer, membership))
            .any(|(_, key)| signature::verify(&key, &hash, &received.signature))
    }

    /// Records an update about the local chain, so that blocks that extend it can be validated.
    pub fn on_tip_update(&mut self, update: TipUpdate) {
        match update {
            TipUpdate::Ends(validated) => {
                self.local_tip = Arc::clone(&validated.tip);
                self.cache_block(validated);
            }
            TipUpdate::Meets(tip) => self.match_point = tip,
        }
    }

    /// Caches a valid block, so that its children can be validated.
    pub fn cache_block(&mut self, validated: ValidatedBlock) {
        self.cache_block_for(self.slot, validated);
    }

    fn cache_block_for(&mut self, owner: Slot, validated: ValidatedBlock) {
        self.equivocations.record_header(validated.tip.header(), validated.signature);
        self.cache.insert(owner, validated, self.cache_limit);
    }

    /// Validates a message from the peer `from`. `stored` is the chain in the store.
    ///
    /// # Errors
    /// Fails if the message is one that no honest node sends.
    pub fn validate(
        &mut self,
        stored: &dyn Ancestors,
        from: Slot,
        message: Message<BlockBytes>,
    ) -> Result<Message<ChainBlock>, ValidationError> {
        match message {
            Message::Append(append) => self.validate_append(stored, append).map(Message::Append),
            Message::VoteAnswer(mut vote) if vote.granted => {
                // A vote that refers to an unknown block is a late response to an old candidacy. It does not count, but
                // the voter is not at fault.
                match self.find_tip(&vote.last.hash) {
                    Some(last) => self.validate_vote(from, &mut vote, &last)?,
                    None => vote.granted = false,
                }
                Ok(Message::VoteAnswer(vote))
            }
            Message::Hello(hello) => {
                self.validate_hello(from, hello.incarnation)?;
                Ok(Message::Hello(hello))
            }
            Message::Found(response) => self.validate_repair_response(stored, response).map(Message::Found),
            Message::VoteAnswer(refusal) => Ok(Message::VoteAnswer(refusal)),
            Message::Accepted(ack) => Ok(Message::Accepted(ack)),
            Message::Rejected(rejection) => Ok(Message::Rejected(rejection)),
            Message::PreVote(request) => Ok(Message::PreVote(request)),
            Message::PreVoteAnswer(response) => Ok(Message::PreVoteAnswer(response)),
            Message::RequestVote(request) => Ok(Message::RequestVote(request)),
            Message::Welcome(welcome) => Ok(Message::Welcome(welcome)),
            Message::TimeoutNow(request) => Ok(Message::TimeoutNow(request)),
            Message::Want(request) => Ok(Message::Want(request)),
        }
    }

    /// Validates an append. If none of its blocks has a known parent, it is passed on without blocks, and the engine
    /// responds with what it has.
    fn validate_append(
        &mut self,
        stored: &dyn Ancestors,
        append: Append<BlockBytes>,
    ) -> Result<Append<ChainBlock>, ValidationError> {
        let (mut append, encoded) = take_blocks(append);
        let decoded = Vec::from_iter(encoded.into_iter().map(|bytes| Ok((self.prechecked.decode(&bytes)?, bytes))));
        let ValidatedBlocks { previous, blocks, cut_at } = self.validate_blocks(stored, self.slot, decoded)?;
        append.previous = previous.unwrap_or(append.previous);
        append.commit = cut_at.map_or(append.commit, |last| clamp_commit(append.commit, last));
        Ok(with_blocks(append, blocks))
    }

    /// Validates consecutive blocks from the first whose parent is known, and caches them for `owner`.
    fn validate_blocks(
        &mut self,
        stored: &dyn Ancestors,
        owner: Slot,
        decoded: impl IntoIterator<Item = Result<(Block, BlockBytes), BlockError>>,
    ) -> Result<ValidatedBlocks, ValidationError> {
        let mut parent = None;
        let mut previous = None;
        let mut cut_at = None;
        let mut blocks: Vec<ChainBlock> = Vec::new();
        let mut unverified = Vec::new();
        let mut proposers = ProposerSignatures::default();
        for (index, decoded) in decoded.into_iter().enumerate() {
            let (block, bytes) = decoded?;
            if let Some(received) = SignedHeader::of(&block) {
                self.observe_header(stored, &received, block.hash());
            }
            if let Some(certificate) = &block.body().certificate {
                self.forks.observe_certificate(stored, self.local_tip.id().height, certificate);
            }
            if index == 0 {
                parent = self.find_tip(&block.header().previous);
            }
            let Some(tip) = parent.clone() else {
                // The parent was evicted, or is older than the block that was committed at startup. If this node has
                // the block itself, start the append there and validate the blocks after it.
                parent = self.find_local_tip(stored, &block.hash());
                previous = parent.as_ref().map(|tip| tip.id()).or(previous);
                continue;
            };
            if blocks.is_empty() {
                previous = Some(tip.id());
            }
            // The hash covers everything except the proposer's signature, so if both match, this is the cached block.
            let validated = self.cache.get(&block.hash());
            if let Some(validated) = validated.filter(|validated| validated.signature.as_ref() == block.signature()) {
                parent = Some(Arc::clone(&validated.tip));
                blocks.push(ChainBlock::received(block, bytes.into_vec(), Arc::clone(&validated.tip)));
                continue;
            }
            let Some(next) = self.check_block(stored, &tip, &blocks, &block, &mut proposers)? else {
                cut_at = Some(tip.id());
                break;
            };
            self.equivocations.record_opening_votes(&block, tip.id());
            unverified.push(block.clone());
            blocks.push(ChainBlock::received(block, bytes.into_vec(), Arc::clone(&next)));
            parent = Some(next);
        }
        self.verify_signatures(&unverified, &proposers)?;
        blocks.iter().filter_map(ValidatedBlock::of).for_each(|validated| self.cache_block_for(owner, validated));
        Ok(ValidatedBlocks { previous, blocks, cut_at })
    }

    /// Checks that `block` is a valid child of `parent`, and adds the proposer's signature to `proposers` for batch
    /// verification. `blocks` are the earlier blocks of the same append. Returns `None` if the block carries a
    /// certificate for an ancestor that is not available right now; the leader will resend the block.
    fn check_block(
        &self,
        stored: &dyn Ancestors,
        parent: &ChainTip,
        blocks: &[ChainBlock],
        block: &Block,
        proposers: &mut ProposerSignatures,
    ) -> Result<Option<Arc<ChainTip>>, ValidationError> {
        let ancestors = AncestorLookup { validator: self, stored, parent, blocks, missed: Cell::new(false) };
        let checked = if block.recovery().is_some() {
            // A forced recovery block itself lists the nodes that may sign it.
            parent.check_with_ancestors(block, &ancestors)
        } else {
            let signature = block.signature().copied();
            let result = parent.check_except_signature(block, &ancestors);
            result.and_then(|next| {
                proposers.push(parent.membership(), block.header(), block.hash(), signature)?;
                Ok(next)
            })
        };
        match checked {
            Ok(next) => Ok(Some(Arc::new(next))),
            Err(_) if ancestors.missed.get() => Ok(None),
            Err(error) => Err(ValidationError::Fault { height: block.header().height, fault: error }),
        }
    }

    /// Rejects a hello from a peer that has the right key but a different data directory. Such a peer is not bound by
    /// that node's earlier votes and acknowledgements, so it gets no response (M-2 and M-3 in `docs/consensus.md`).
    fn validate_hello(&self, from: Slot, announced: Incarnation) -> Result<(), ValidationError> {
        match self.local_tip.membership().in_slot(from).next() {
            Some(node) if node.incarnation != announced => {
                Err(ValidationError::Incarnation { found: announced, expected: node.incarnation })
            }
            _ => Ok(()),
        }
    }

    /// Validates a repair response. The block was requested by its hash, which covers everything except the proposer's
    /// signature.
    fn validate_repair_response(
        &self,
        stored: &dyn Ancestors,
        response: RepairResponse<BlockBytes>,
    ) -> Result<RepairResponse<ChainBlock>, ValidationError> {
        let RepairResponse { height, hash, block } = response;
        let block = block.map(|bytes| Block::decode(bytes.as_slice())).transpose()?;
        let block = match block {
            Some(block) if block.header().height > Height::ZERO => match self.proposer_membership(stored, &block) {
                Some(membership) => {
                    let checked = rules::check_proposer(&membership, &block);
                    checked.map_err(|fault| ValidationError::Fault { height, fault })?;
                    Some(block)
                }
                // The block that holds the membership is corrupt too, and must be repaired first.
                None => None,
            },
            block => block,
        };
        let block = block.map(ChainBlock::stored);
        Ok(RepairResponse { height, hash, block })
    }

    /// Returns the membership in force just before `block`, which contains its proposer's key. The block's hash must be
    /// known to be in the chain.
    fn proposer_membership(&self, stored: &dyn Ancestors, block: &Block) -> Option<Arc<Membership>> {
        let header = block.header();
        let height = match header.kind {
            BlockKind::Membership => stored.header(header.height.previous()?)?.1.membership,
            BlockKind::Opening | BlockKind::Transactions => header.membership,
        };
        if height == self.local_tip.membership_height() {
            return Some(Arc::clone(self.local_tip.membership()));
        }
        stored.membership(height)
    }

    /// Verifies all signatures in one batch. If that fails, verifies them again to find the invalid one.
    fn verify_signatures(&self, blocks: &[Block], proposers: &ProposerSignatures) -> Result<(), ValidationError> {
        let transactions: Vec<_> = blocks.iter().flat_map(Block::transactions).collect();
        let invalid_block = |(height, fault)| ValidationError::Fault { height, fault };
        // Any peer may send blocks of a BFT chain, so a forged one must not cost a large batch.
        if self.startup_tip.header().is_bft() && transactions.len() > SMALL_BATCH {
            proposers.check().map_err(invalid_block)?;
        }
        let cached = if blocks.iter().all(|block| self.prechecked.covers(block)) {
            vec![true; transactions.len()]
        } else {
            self.signatures.known(&transactions)
        };
        let blocks: Vec<&Block> = blocks.iter().collect();
        let mut is_cached = cached.iter().copied();
        let signed_hashes = signatures::collect_signatures(&blocks, proposers, |_| is_cached.next().unwrap_or(false));
        if signed_hashes.is_some_and(|signed_hashes| self.signatures.are_valid(&signed_hashes)) {
            return Ok(());
        }
        let mut is_cached = cached.into_iter();
        proposers.check().map_err(invalid_block)?;
        Ok(signatures::check_unverified(&blocks, |_| is_cached.next().unwrap_or(false))?)
    }

    /// Returns the tip at a valid block.
    fn find_tip(&self, hash: &Hash) -> Option<Arc<ChainTip>> {
        let tip = self.pinned_tip(hash).or_else(|| Some(&self.cache.get(hash)?.tip));
        tip.cloned()
    }

    /// Returns the tip at a block of the local chain. The cache also has blocks that the engine never took, for example
    /// those of an ended session, and the engine rejects an append that starts at one of them.
    fn find_local_tip(&self, stored: &dyn Ancestors, hash: &Hash) -> Option<Arc<ChainTip>> {
        let is_stored = |tip: &ChainTip| stored.header(tip.id().height).is_some_and(|(found, _)| found == *hash);
        self.find_tip(hash).filter(|tip| self.pinned_tip(hash).is_some() || is_stored(tip))
    }

    /// Returns one of the tips that are never evicted.
    fn pinned_tip(&self, hash: &Hash) -> Option<&Arc<ChainTip>> {
        let pinned = [&self.local_tip, &self.match_point, &self.startup_tip];
        pinned.into_iter().find(|tip| tip.id().hash == *hash)
    }

    /// Verifies a granted vote, and keeps only the signatures that count. The voter signs with all its keys, because it
    /// may not know the candidate's membership.
    fn validate_vote(&mut self, from: Slot, vote: &mut VoteResponse, last: &ChainTip) -> Result<(), ValidationError> {
        let entries = decode_vote_entries(&vote.signature).ok_or(ValidationError::Vote)?;
        let statement = VoteStatement {
            network: self.network,
            engine: EngineId::Raft,
            term: vote.term,
            candidate: self.slot,
            voter: from,
            last: vote.last,
        };
        let hash = statement.hash();
        let signed_by = |(outgoing, key): (bool, PublicKey)| {
            let mut signed = entries.iter().filter(|entry| entry.slot == from);
            let found = signed.find(|entry| signature::verify(&key, &hash, &entry.signature))?;
            Some(SignatureEntry { outgoing, ..*found })
        };
        let keys: Vec<_> = voter_keys(from, last.membership()).collect();
        let counting: Vec<_> = keys.iter().copied().filter_map(signed_by).collect();
        if counting.is_empty() && !keys.is_empty() {
            return Err(ValidationError::Vote);
        }
        if let Some(entry) = counting.first() {
            self.equivocations.record_vote((statement, entry.signature));
        }
        // The engine counts a voter in every voter set that lists it, so the vote is granted only if all its listed
        // keys have signed.
        vote.granted = !keys.is_empty() && counting.len() == keys.len();
        vote.signature = VoteSignature(codec::encode(&counting));
        Ok(())
    }
}
