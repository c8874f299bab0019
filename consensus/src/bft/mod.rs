//! The BFT engine, which tolerates `f` dishonest voters of `3f + 1`: PBFT's two phases under a stable leader, pipelined
//! along the hash chain. `docs/bft-protocol.md` defines the terms and the rules S1 to S6 and T1 to T5.
//!
//! Handlers only record what has arrived. At the end of each step, the engine derives from its state what to sign,
//! which term to want and what to download. So there is no mode for catching up, and nothing to replay at a restart.
//!
//! The host has the duties in the crate's documentation, with these differences:
//!
//! 1. **Verify** every block, signature and certificate in a message before [`Engine::receive_bft`].
//! 2. **Carry out** [`Engine::take_bft_outputs`] after every step. No message needs to be held, because the engine
//!    keeps its signatures until their writes are durable.
//! 3. **Check** [`Engine::unchecked_block`] after every step, until it can give a verdict.
//! 4. **Execute** only up to [`EngineStatus::durable`], which a durable lock covers.
//! 5. **Put the newest commit certificate** into every block that it proposes.
//! 6. **Report waiting work** ([`BftInput::Waiting`]) before each [`Input::Tick`], if it has changed.

mod chain;
mod commit_notices;
mod download;
mod invariants;
mod leader;
mod overdue;
mod peers;
mod proposals;
mod reads;
mod safety;
mod serve;
mod signing;
mod startup;
mod step;
mod terms;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use quipu_crypto::id::{BlockId, Height, Incarnation, Slot, Term};

pub use self::leader::candidate;
pub use self::safety::{BftRules, StandardRules};
pub use self::startup::RestoredBft;
use crate::bft_message::{Phase, QuorumCertificate, VoterSignature};
use crate::block::Block;
use crate::engine::{
    BftStatus, Engine, EngineKind, EngineSettings, EngineStatus, PeerStatus, Proposal, Role, UncheckedBlock,
};
use crate::input::{BftInput, Entropy, Input, PersistSeq, Tick};
use crate::message::{ExecutionReport, VoteSignature};
use crate::output::{BftOutput, Halt, Output, VoteRecord};
use crate::shared::{MembershipTracker, MemoryLog, RepairState, WriteTracker};
use crate::step_down::{StepDown, StepDownRecord};

/// A block is at most this far above the commit certificate that it carries, unless it starts a term.
const WINDOW: u64 = 8;

/// What the BFT engine needs to know of a block beyond [`Block`].
pub trait BftBlock: Block {
    /// The leader of the block's term. `None` for block 0 and for a recovery block, whose terms have none.
    fn leader(&self) -> Option<Slot>;

    /// The highest commit certificate that the block carries.
    fn certificate(&self) -> Option<QuorumCertificate>;
}

/// Signs with this node's keys, deterministically and without I/O.
pub trait Signer<B> {
    /// Signs `block` with each key that the membership at that block lists for this node. Returns nothing if the node
    /// lacks one of them.
    fn sign_block(&self, phase: Phase, block: &B) -> Vec<VoterSignature>;

    /// Signs a vote for `candidate` to open `term` on the block `last`.
    fn sign_vote(&self, term: Term, candidate: Slot, last: BlockId) -> VoteSignature;
}

impl<B> fmt::Debug for dyn Signer<B> + Send {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Signer")
    }
}

/// The BFT engine.
#[derive(Debug)]
pub struct Bft<B, R> {
    settings: EngineSettings,
    rules: R,
    signer: Box<dyn Signer<B> + Send>,
    slot: Slot,
    incarnation: Incarnation,
    now: Tick,

    vote: VoteRecord,
    /// The last block that this node prepared. At `Height::MAX`, it signs nothing more in that term (S2).
    signed: BlockId,
    /// Invariant: its block is in the log, at or above `commit`.
    lock: QuorumCertificate,
    /// If the node has lost writes: the last term in which it may have signed something.
    lost_in: Option<Term>,
    /// The term in which this process started (S6).
    first_term: Term,

    log: MemoryLog<B>,
    membership: MembershipTracker,
    commit: BlockId,
    /// The newest commit certificate. It is that of `commit`, unless a crash has lost that one.
    certified: QuorumCertificate,
    /// The certificate with which this node last committed a membership block. A removed peer gets nothing beyond it.
    membership_certified: QuorumCertificate,
    /// The proposer of the current term's blocks, once the log has one.
    leader: Option<Slot>,
    executed: ExecutionReport,
    may_campaign: bool,
    may_append: bool,

    writes: WriteTracker<B>,
    /// The number of synced writes since the store was created. The watermark file repeats it.
    synced_writes: u64,
    last_synced_write: PersistSeq,
    is_lock_staged: bool,
    /// The writes in flight that move the lock, and its height after each.
    lock_writes: VecDeque<(PersistSeq, Height)>,
    durable_lock: Height,
    fetches: u64,

    peers: BTreeMap<Slot, peers::Peer<B>>,
    timers: terms::TermTimers,
    work: overdue::WaitingWork,
    pending: proposals::PendingBlocks<B>,
    signatures: signing::OwnSignatures,
    /// Set while this node leads.
    leadership: Option<leader::Leadership>,
    inflow: download::Inflow,
    reads: reads::Reads,
    repairs: RepairState,

    /// The role, term and leader that the host knows of.
    reported: (Role, Term, Option<Slot>),
    counters: BftStatus,
    effects: Vec<Output<B>>,
    outputs: Vec<BftOutput<B>>,
    step_downs: StepDownRecord,
    halt: Option<Halt>,
}

/// Orders blocks by term, and then by height. "Higher" always means by rank.
const fn rank(block: BlockId) -> (Term, Height) {
    (block.term, block.height)
}

impl<B: BftBlock, R: BftRules> Engine for Bft<B, R> {
    type Block = B;

    fn step(&mut self, now: Tick, _: &mut dyn Entropy, input: Input<B>, out: &mut Vec<Output<B>>) {
        self.run_step(now, out, |engine| engine.on_input(input));
    }

    fn receive_bft(&mut self, now: Tick, input: BftInput<B>, out: &mut Vec<Output<B>>) {
        self.run_step(now, out, |engine| engine.on_bft_input(input));
    }

    fn last_step_down(&self) -> Option<&StepDown> {
        self.step_downs.last.as_ref()
    }

    fn take_bft_outputs(&mut self) -> Vec<BftOutput<B>> {
        std::mem::take(&mut self.outputs)
    }

    fn unchecked_block(&self) -> Option<UncheckedBlock<'_, B>> {
        self.next_unchecked().filter(|_| self.halt.is_none())
    }

    fn status(&self) -> EngineStatus {
        let (role, term, leader) = self.standing();
        EngineStatus {
            slot: self.slot,
            role,
            term,
            leader,
            tip: self.log.tip(),
            durable: self.durable(),
            commit: self.commit,
            membership: self.membership.height(),
            retired: self.membership.retired(),
            peers: if self.leadership.is_some() { self.peers() } else { BTreeMap::new() },
        }
    }

    fn peers(&self) -> BTreeMap<Slot, PeerStatus> {
        self.peer_statuses()
    }

    fn bft_status(&self) -> Option<&BftStatus> {
        Some(&self.counters)
    }

    fn proposal(&self) -> Option<Proposal> {
        self.next_proposal().filter(|_| self.halt.is_none())
    }

    fn block(&self, height: Height) -> Option<&B> {
        self.log.block(height)
    }

    fn kind(&self) -> EngineKind {
        EngineKind::Bft
    }

    /// A term ends only with a quorum.
    fn keeps_leader_without_quorum(&self) -> bool {
        true
    }
}
