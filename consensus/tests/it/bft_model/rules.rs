//! The state of the model, and the rules S1 to S5 as its transitions.

use std::collections::BTreeMap;

use super::block::{Block, Kind, Membership, Nodes};

/// A rule that is removed, to show that the model then finds a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mutant {
    VoteBelowLock,
    VoteBeforeTerm,
    OpenWithoutVotes,
    PrepareConflicting,
    PrepareAfterTerm,
    SignAfterTruncation,
    CommitWithoutCertificate,
    CommitWithoutLock,
    CommitAfterTerm,
    LateCertificateLowersLock,
    SwitchToLowerCertificate,
    OpenTermTwice,
    OpenEarlierTerm,
    PrepareCertificateCommits,
    MajorityQuorum,
    OnlyIncomingVoters,
    OnlyOutgoingVoters,
    FinalWithoutCommit,
    ReadAfterOneHonestAnswer,
    ReadUnderEarlierMembership,
}

/// The voters of a search, and its bounds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Network {
    pub(super) liars: u32,
    /// The honest voters of block 0, and then of the other sets. A joint block may change to any of them.
    pub(super) voter_sets: &'static [Nodes],
    /// For each term, the most blocks that it has on all branches together. At most seven terms.
    pub(super) blocks: &'static [usize],
    /// Whether the leader proposes transactions and rival opening blocks.
    pub(super) transactions: bool,
    pub(super) mutant: Option<Mutant>,
}

/// The durable state of an honest node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Node {
    term: u8,
    tip: Block,
    pub(super) lock: Block,
    /// The node has truncated a block of its current term.
    pub(super) truncated: bool,
}

/// A block's membership, and the honest nodes that have vouched for the block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Record {
    pub(super) membership: Membership,
    /// For each term, the votes with this block as `last`.
    pub(super) votes: [Nodes; 8],
    pub(super) prepares: Nodes,
    pub(super) commits: Nodes,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) nodes: Vec<Node>,
    /// Every block that an honest node has appended.
    pub(super) blocks: BTreeMap<Block, Record>,
}

/// What the liars make an honest node do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Enter this term. A message of a later term takes these steps first.
    Enter(u8),
    /// S2.
    Append(Block),
    /// S3, S4 (a) and S4 (b).
    Lock(Block),
    /// S4 (c), and the truncation by an honest candidate in S1.
    Open(Block),
}

impl Network {
    fn has(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn is_quorum(&self, membership: Membership, signers: Nodes) -> bool {
        let suffices = |set: Nodes| {
            let voters = set.count_ones() + self.liars;
            let size = if self.has(Mutant::MajorityQuorum) { voters / 2 + 1 } else { (2 * voters).div_ceil(3) };
            (set & signers).count_ones() + self.liars >= size
        };
        (suffices(membership.incoming) || self.has(Mutant::OnlyOutgoingVoters))
            && (suffices(membership.outgoing) || self.has(Mutant::OnlyIncomingVoters))
    }

    pub(super) fn is_prepared(&self, record: &Record) -> bool {
        self.is_quorum(record.membership, record.prepares)
    }

    /// S5: whether the block has a commit certificate.
    pub(super) fn is_committed(&self, record: &Record) -> bool {
        self.is_quorum(record.membership, record.commits)
            || self.has(Mutant::PrepareCertificateCommits) && self.is_prepared(record)
    }

    /// Whether a read that begins now could be served at `point`, although a descendant is committed.
    ///
    /// Answers may come at any later time. So every node's answer counts, unless the node has signed the certificate
    /// of such a descendant: `LOST_LOCK` checks that its lock then outranks `point` for ever.
    pub(super) fn serves_stale_read(&self, state: &State, point: Block) -> bool {
        let later = state.blocks.range(point..).skip(1);
        let committed = later.filter(|(block, record)| block.extends(point) && self.is_committed(record));
        let signers = committed.fold(0, |signers, (_, record)| signers | record.commits);
        let membership = state.blocks[&point].membership;
        signers != 0
            && match self.mutant {
                Some(Mutant::ReadAfterOneHonestAnswer) => membership.incoming & !signers != 0,
                Some(Mutant::ReadUnderEarlierMembership) => {
                    self.is_quorum(Membership::of(self.voter_sets[0]), !signers)
                }
                _ => self.is_quorum(membership, !signers),
            }
    }

    pub(super) fn start(&self) -> State {
        let honest = self.voter_sets.iter().fold(0, |all, set| all | set);
        let genesis = Record { membership: Membership::of(self.voter_sets[0]), ..Record::default() };
        let mut state = State {
            nodes: vec![Node::default(); honest.count_ones() as usize],
            blocks: BTreeMap::from([(Block::GENESIS, genesis)]),
        };
        (0..state.nodes.len()).for_each(|index| self.apply(&mut state, index, Step::Enter(1)));
        state
    }

    /// The valid children of `parent` in `term`. Only the chain's validity rules bind the leader, so a joint block
    /// need not wait for any commit.
    fn proposals(&self, state: &State, parent: Block, term: u8) -> Vec<Block> {
        let Record { membership, votes, .. } = state.blocks[&parent];
        let opens = term > parent.term();
        let elected = self.is_quorum(membership, votes[usize::from(term)]) || self.has(Mutant::OpenWithoutVotes);
        let mut children = Vec::new();
        if opens && !elected || parent.height() == Block::MAX_HEIGHT {
            return children;
        }
        let plain = parent.child(term, Kind::Plain);
        if opens || self.transactions {
            children.push(plain);
        }
        if self.transactions && state.blocks.contains_key(&plain) {
            children.push(parent.child(term, Kind::Rival));
        }
        if !opens && membership.is_joint() {
            let records = parent.chain().map(|block| &state.blocks[&block]);
            let mut joint = records.take_while(|record| record.membership.is_joint());
            if joint.any(|record| {
                self.is_committed(record) || self.has(Mutant::FinalWithoutCommit) && self.is_prepared(record)
            }) {
                children.push(parent.child(term, Kind::Final));
            }
        } else if !opens {
            let others = self.voter_sets.iter().filter(|&&set| set != membership.incoming);
            children.extend(others.map(|&set| parent.child(term, Kind::Joint(set))));
        }
        if state.blocks.keys().filter(|block| block.term() == term).count() == self.blocks[usize::from(term) - 1] {
            children.retain(|child| state.blocks.contains_key(child));
        }
        children
    }

    /// The steps that the rules allow a node to take.
    pub(super) fn steps(&self, state: &State, index: usize) -> Vec<Step> {
        let Node { term, tip, lock, .. } = state.nodes[index];
        let is_open = tip.term() == term;
        let mut steps = Vec::new();
        if usize::from(term) < self.blocks.len() {
            steps.push(Step::Enter(term + 1));
        }
        steps.extend(self.proposals(state, tip, term).into_iter().map(Step::Append));
        for (&block, record) in state.blocks.iter().filter(|(block, _)| block.term() <= term) {
            let in_log = tip.extends(block);
            let rises = block.outranks(lock) || self.has(Mutant::LateCertificateLowersLock) && in_log && block != lock;
            let by_commit = self.is_committed(record) && (rises || !in_log);
            let by_prepare = self.is_prepared(record)
                && (rises || self.has(Mutant::SwitchToLowerCertificate) && !in_log)
                && (block.term() == term || !is_open);
            if by_commit || by_prepare {
                steps.push(Step::Lock(block));
            }
            // The parent of a valid opening block was an honest voter's lock, so its certificate exists.
            if block.term() < term && (!is_open || self.has(Mutant::OpenTermTwice)) {
                steps.extend(self.proposals(state, block, term).into_iter().map(Step::Open));
            }
            if self.has(Mutant::PrepareConflicting) && in_log && block.extends(lock) {
                steps.extend(self.proposals(state, block, term).into_iter().map(Step::Append));
            }
            if self.has(Mutant::OpenEarlierTerm) && block.is_opening() && !is_open && !in_log {
                steps.push(Step::Open(block));
            }
        }
        steps
    }

    pub(super) fn apply(&self, state: &mut State, index: usize, step: Step) {
        let node = &mut state.nodes[index];
        match step {
            Step::Enter(term) => {
                node.term = term;
                node.truncated = false;
            }
            Step::Append(block) => node.tip = block,
            Step::Lock(block) => self.switch(node, block, block),
            Step::Open(block) => self.switch(node, block, block.parent()),
        }
        assert!(node.tip.extends(node.lock), "the lock is a block of the log");
        let membership = state.blocks[&node.tip.parent()].membership.after(node.tip.kind());
        state.blocks.entry(node.tip).or_insert(Record { membership, ..Record::default() });
        // The node's signatures may complete a prepare certificate below another node's lock.
        self.sign(state, index);
        (0..state.nodes.len()).filter(|&other| other != index).for_each(|other| self.sign(state, other));
    }

    /// S4: puts `block` into the log, and truncates only what conflicts with it.
    fn switch(&self, node: &mut Node, block: Block, lock: Block) {
        node.truncated |=
            node.tip.conflicts(block) && node.tip.term() == node.term && !self.has(Mutant::SignAfterTruncation);
        if !node.tip.extends(block) {
            node.tip = block;
        }
        node.lock = lock;
    }

    /// Adds every signature that S1, S2 and S3 allow the node.
    fn sign(&self, state: &mut State, index: usize) {
        let Node { term, tip, lock, truncated } = state.nodes[index];
        if truncated {
            return;
        }
        for (&block, record) in state.blocks.iter_mut().filter(|(block, _)| tip.extends(**block)) {
            let signer = (1 << index) & (record.membership.incoming | record.membership.outgoing);
            if tip.term() < term && (block == lock || self.has(Mutant::VoteBelowLock) && lock.extends(block)) {
                record.votes[usize::from(term)] |= signer;
            }
            if self.has(Mutant::VoteBeforeTerm) && block == lock && usize::from(term) < self.blocks.len() {
                record.votes[usize::from(term) + 1] |= signer;
            }
            if block.term() == term || self.has(Mutant::PrepareAfterTerm) {
                record.prepares |= signer;
            }
            let locked = self.is_prepared(record) && (lock.extends(block) || self.has(Mutant::CommitWithoutLock));
            if (block.term() == term || self.has(Mutant::CommitAfterTerm))
                && (locked || self.has(Mutant::CommitWithoutCertificate))
            {
                record.commits |= signer;
            }
        }
    }
}
