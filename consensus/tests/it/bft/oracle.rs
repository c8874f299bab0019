//! The safety checks, which see every block and every signature that leaves an honest engine.
//!
//! Liars count as having signed everything. So a block is *decided* as soon as they could assemble its commit
//! certificate, and a fork shows even if no liar of the run is clever enough to use it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use quipu_consensus::bft::BftRules as _;
use quipu_consensus::bft_message::{Phase, QuorumCertificate, Vote};
use quipu_consensus::block::{Block as _, Configuration};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Slot, Term};

use super::block::{Contents, Key, TestBlock, rank};
use super::disk::Store;
use super::rules::{Rules, tolerated};

pub(super) struct Oracle {
    pub(super) rules: Rules,
    pub(super) liars: BTreeSet<Slot>,
    /// Every block, by serial number.
    pub(super) blocks: Vec<TestBlock>,
    openings: Vec<TestBlock>,
    signers: BTreeMap<(BlockId, Phase), BTreeSet<Slot>>,
    /// The highest block that a node has signed in a term: in a phase, or as its proposer.
    highest: BTreeMap<(Slot, Term, Option<Phase>), TestBlock>,
    candidates: BTreeMap<(Slot, Term), Slot>,
    /// For each voter, the highest decided block whose commit statement it has signed.
    promised: BTreeMap<Slot, TestBlock>,
    pub(super) decided: TestBlock,
    /// The highest block that an honest node has committed.
    pub(super) committed: TestBlock,
    /// Whether two honest nodes have committed conflicting blocks, which takes more than `f` liars.
    pub(super) has_forked: bool,
}

fn raise(highest: &mut TestBlock, block: &TestBlock) {
    if block.id.height > highest.id.height {
        *highest = block.clone();
    }
}

impl Oracle {
    pub(super) fn new(rules: Rules, members: Configuration) -> Self {
        let genesis = TestBlock(Rc::new(Contents { members: Rc::new(members), ..Contents::default() }));
        Self {
            rules,
            liars: BTreeSet::new(),
            blocks: vec![genesis.clone()],
            openings: Vec::new(),
            signers: BTreeMap::new(),
            highest: BTreeMap::new(),
            candidates: BTreeMap::new(),
            promised: BTreeMap::new(),
            decided: genesis.clone(),
            committed: genesis,
            has_forked: false,
        }
    }

    /// Checks a property that holds only with at most `f` liars.
    pub(super) fn require(&self, holds: bool, violation: &str, block: &TestBlock) {
        let has_too_many_liars = self.liars.len() > tolerated(self.blocks[0].members.voters.len());
        assert!(holds || has_too_many_liars, "{violation}: {block:?}");
    }

    pub(super) fn block(&self, id: BlockId) -> &TestBlock {
        &self.blocks[u32::from_le_bytes(*id.hash.as_bytes().first_chunk().unwrap()) as usize]
    }

    /// Gives a block its hash and its proposer's signature.
    pub(super) fn seal(&mut self, mut contents: Contents) -> TestBlock {
        let mut hash = [0; 32];
        hash[..4].copy_from_slice(&u32::try_from(self.blocks.len()).unwrap().to_le_bytes());
        contents.id.hash = Hash::from_bytes(hash);
        let block = TestBlock(Rc::new(contents));
        self.blocks.push(block.clone());
        if let Some(leader) = block.leader.filter(|leader| !self.liars.contains(leader)) {
            self.check_one_chain(leader, None, &block);
        }
        if block.is_opening() {
            self.openings.push(block.clone());
            let earlier = self.promised.values().filter(|decided| decided.id.term < block.id.term);
            earlier.for_each(|decided| self.check_opening(&block, decided));
        }
        block
    }

    fn check_opening(&self, opening: &TestBlock, decided: &TestBlock) {
        self.require(opening.extends(decided), "I4: a later term opens without a decided block", decided);
    }

    fn check_one_chain(&mut self, signer: Slot, phase: Option<Phase>, block: &TestBlock) {
        let highest = self.highest.entry((signer, block.id.term, phase)).or_insert_with(|| block.clone());
        assert!(!block.conflicts_with(highest), "accused: {signer} signs {highest:?} and {block:?}");
        raise(highest, block);
    }

    /// The certificate that the liars can assemble, if any.
    pub(super) fn certificate(&self, phase: Phase, block: BlockId) -> Option<QuorumCertificate> {
        let honest = self.signers.get(&(block, phase));
        let signers = || honest.into_iter().flatten().chain(&self.liars);
        let is_quorum = self.rules.is_quorum(&self.block(block).members, &|slot| signers().any(|each| *each == slot));
        let signatures = signers().map(|slot| Key(*slot).signature());
        is_quorum.then(|| QuorumCertificate { phase, block, signatures: signatures.collect() })
    }

    pub(super) fn on_vote(&mut self, voter: Slot, candidate: Slot, vote: &Vote, durable: &Store) {
        let first = *self.candidates.entry((voter, vote.term)).or_insert(candidate);
        assert_eq!(first, candidate, "accused: {voter} votes twice in term {}", vote.term);
        let is_stored = (durable.vote.term, durable.vote.voted_for) == (vote.term, Some(candidate));
        assert!(is_stored && is_locked(durable, vote.last), "I20: the vote of {voter} is not durable");
    }

    pub(super) fn on_signature(&mut self, voter: Slot, phase: Phase, id: BlockId, durable: &Store) {
        if !self.signers.entry((id, phase)).or_default().insert(voter) {
            return;
        }
        let block = self.block(id).clone();
        self.check_one_chain(voter, Some(phase), &block);
        self.require(!block.has_wrong_results, "I19: an honest voter signs wrong results", &block);
        let is_recorded = match phase {
            Phase::Prepare => durable.signed.map(rank) >= Some(rank(id)),
            Phase::Commit => is_locked(durable, id),
        };
        let is_stored = is_recorded && durable.vote.term >= id.term && durable.tip().extends(&block);
        assert!(is_stored, "I20: {voter} signs {phase:?} of {id} without the durable record");
        if phase == Phase::Commit && self.certificate(phase, id).is_some() {
            self.require(!block.conflicts_with(&self.decided), "I4: commit certificates conflict", &block);
            let later = self.openings.iter().filter(|opening| opening.id.term > id.term);
            later.for_each(|opening| self.check_opening(opening, &block));
            raise(&mut self.decided, &block);
            for signer in &self.signers[&(id, phase)] {
                raise(self.promised.entry(*signer).or_insert_with(|| block.clone()), &block);
            }
        }
    }

    /// Checks the lock of a voter that is not recovering.
    pub(super) fn check_lock(&self, voter: Slot, lock: BlockId) {
        if let Some(promised) = self.promised.get(&voter) {
            self.require(self.block(lock).extends(promised), "S4: a signer's lock leaves a decided block", promised);
        }
    }

    pub(super) fn on_commit(&mut self, block: &TestBlock) {
        self.has_forked |= block.conflicts_with(&self.committed);
        self.require(!self.has_forked, "I4: honest nodes commit conflicting blocks", block);
        self.require(self.decided.extends(block), "S5: a block commits without a commit certificate", block);
        raise(&mut self.committed, block);
    }
}

fn is_locked(store: &Store, block: BlockId) -> bool {
    store.lock.as_ref().is_some_and(|lock| rank(lock.block) >= rank(block))
}
