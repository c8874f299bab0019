//! The oracle, which records the history of the whole cluster and checks the safety invariants after every step.
//!
//! The oracle inspects the simulated disks instead of trusting what nodes report. It only observes, so it does not
//! affect the run. The invariant codes are defined in `docs/consensus.md`, "Safety invariants".

mod amnesia;
mod certificate;
mod chain;
mod commit;
mod election;
mod execution;
mod membership;
mod message;
mod progress;
mod read;

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot, Term};

use super::process::ChainLink;
use crate::block::Configuration;
#[doc(hidden)]
pub use crate::compat::in_simulator_checkers::*;
use crate::engine::{EngineStatus, Role};
use crate::output::VoteRecord;

/// A violation of an invariant or of another checked rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The code of the violated invariant, as defined in `docs/consensus.md`, "Codes".
    pub invariant: &'static str,
    /// A description of what the checker observed.
    pub detail: String,
}

/// The result of a check.
pub type InvariantResult = Result<(), Violation>;

/// The state of one node, as the checkers see it.
#[derive(Clone, Copy, Debug)]
pub struct SimNodeView<'a> {
    /// The node's slot.
    pub slot: Slot,
    /// The status of its engine, or `None` while the node is down.
    pub status: Option<&'a EngineStatus>,
    /// Its log, including writes that are still in flight.
    pub chain: &'a [ChainLink],
    /// The log that is certain to survive a crash.
    pub durable: &'a [ChainLink],
    /// Its durable term and vote.
    pub vote: VoteRecord,
    /// Its durable start number.
    pub starts: u64,
}

/// The history of a cluster, as far as the invariant checks need it.
#[derive(Debug, Default)]
pub struct Oracle {
    /// The genesis configuration.
    genesis_configuration: Configuration,
    /// The leader of each term.
    leaders: BTreeMap<Term, Slot>,
    /// The hash of every block that has been in any log.
    blocks: BTreeMap<(Height, Term), Hash>,
    /// The committed chain, with the term in which each block was committed.
    committed: Vec<(ChainLink, Term)>,
    /// The height at which each client request was committed.
    requests: BTreeMap<u64, Height>,
    /// Every vote and promise that was sent, by voter and term.
    votes: BTreeMap<(Slot, Term), Slot>,
    /// The candidate's tips for which a voter signed a vote in a term, which are none if it only promised. There is no
    /// entry if the process does not describe its election messages.
    voted_tips: BTreeMap<(Slot, Term), BTreeSet<BlockId>>,
    /// The log of each term's leader when last observed. It only grows during the term.
    leader_logs: BTreeMap<Term, Vec<BlockId>>,
    /// The greatest height that each node ever acknowledged in a term.
    acknowledged_heights: BTreeMap<(Slot, Term), Height>,
    /// For each pending read, the commit height when it began. It must not be served from a lower height.
    reads: BTreeMap<u64, Height>,
    /// The state digest at each height, from the first node that executed it.
    executed: BTreeMap<Height, Hash>,
    signatures: certificate::SignatureHistory,
    /// Whether any log has ever had a membership block.
    membership_changed: bool,
    /// How many leaders stepped down after they had left the membership or become learners.
    removed_leaders: usize,
    nodes: BTreeMap<Slot, NodeHistory>,
}

/// The oracle's record of one node.
#[derive(Debug, Default)]
struct NodeHistory {
    /// Each block of the node's log, with the term in which the node appended it.
    chain: Vec<(BlockId, Term)>,
    /// The blocks that this process truncated, with the terms in which it appended and truncated each.
    truncated: Vec<(BlockId, Term, Term)>,
    /// The blocks that its disk lost to a fault.
    lost: BTreeSet<BlockId>,
    /// The highest term that it reached before its disk lost writes.
    term_before_loss: Term,
    commit: Height,
    executed: Height,
    vote: VoteRecord,
    /// The term in which the node was last seen as the leader, or `None` if it is not the leader now.
    leader_term: Option<Term>,
    /// How many committed blocks have been checked against its log since it became leader.
    compared: usize,
}

impl Oracle {
    /// Whether the genesis configuration is neither joint nor has learners, so that any majority of the nodes is a
    /// quorum.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.genesis_configuration.outgoing.is_empty() && self.genesis_configuration.learners.is_empty()
    }

    /// Creates an oracle for a new cluster with the configuration `members`.
    #[must_use]
    pub fn new(members: Configuration) -> Self {
        Self { genesis_configuration: members, ..Self::default() }
    }

    /// The highest height that any node has committed.
    #[must_use]
    pub fn final_height(&self) -> Height {
        self.committed.last().map_or(Height::ZERO, |(link, _)| link.id.height)
    }

    /// How many terms had a leader.
    #[must_use]
    pub fn elections(&self) -> usize {
        self.leaders.len()
    }

    /// Like [`Self::elections`], without those that a leader caused by losing its vote.
    pub(super) fn unplanned_elections(&self) -> usize {
        self.elections().saturating_sub(self.removed_leaders)
    }

    /// How many client requests are committed.
    pub(super) fn committed_requests(&self) -> usize {
        self.requests.len()
    }

    pub(super) const fn genesis_configuration(&self) -> &Configuration {
        &self.genesis_configuration
    }

    /// Whether any log has ever had a membership block.
    pub(super) const fn has_membership_changed(&self) -> bool {
        self.membership_changed
    }

    /// Resets the record of a node's volatile state after a restart.
    pub fn restarted(&mut self, slot: Slot) {
        let history = self.nodes.entry(slot).or_default();
        history.commit = Height::ZERO;
        history.executed = Height::ZERO;
        history.leader_term = None;
        history.truncated.clear();
    }

    /// Checks the invariants after a step of `node`.
    ///
    /// # Errors
    /// The first violation found.
    pub fn after_step<'a>(
        &mut self,
        node: SimNodeView<'a>,
        view_of: &dyn Fn(Slot) -> Option<SimNodeView<'a>>,
    ) -> InvariantResult {
        self.check_stored_vote(node)?;
        let Some(status) = node.status else { return Ok(()) };
        self.check_commit_position(node, status)?;
        self.check_current_membership(node, status)?;
        let term = status.tip.term;
        let was_candidate = self.votes.get(&(node.slot, term)) == Some(&node.slot);
        if status.role != Role::Leader && was_candidate && !self.leaders.contains_key(&term) {
            // A whole replica can win an election, propose a block and step down in one step.
            self.check_election_safety(node, &EngineStatus { term, ..status.clone() })?;
        }
        if status.role == Role::Leader {
            self.check_election_safety(node, status)?;
            self.check_leader_completeness(node, status)?;
            self.record_leader_log(node, status.term);
            self.check_match_acknowledged(node, status)?;
            self.check_match_durable(node, status, view_of)?;
        } else if let Some(term) = self.nodes.entry(node.slot).or_default().leader_term.take() {
            // A whole replica can propose a block and step down in one step.
            self.record_leader_log(node, term);
            let is_voter = self.configuration_at(node, status.tip.height).is_voter(node.slot);
            self.removed_leaders = self.removed_leaders.saturating_add(usize::from(!is_voter));
        }
        Ok(())
    }
}

fn violation(invariant: &'static str, detail: String) -> InvariantResult {
    Err(new_violation(invariant, detail))
}

const fn new_violation(invariant: &'static str, detail: String) -> Violation {
    Violation { invariant, detail }
}

/// The block of a chain at `height`.
fn link_at(chain: &[ChainLink], height: Height) -> Option<&ChainLink> {
    usize::try_from(height.get()).ok().and_then(|height| chain.get(height))
}

/// Whether `chain` contains block `id`.
fn contains_block(chain: &[ChainLink], id: BlockId) -> bool {
    link_at(chain, id.height).is_some_and(|link| link.id == id)
}

/// A one-line explanation of a violation code, or an empty string for an unknown code.
#[must_use]
pub fn describe_invariant(invariant: &str) -> &'static str {
    match invariant {
        "I1" => "each term has at most one leader, and a quorum voted for it with the log that it has",
        "I2" => "two blocks with the same height and term have the same hash and ancestors",
        "I3" => "a leader has every block committed in an earlier term",
        "I4" => "all nodes commit the same block at a height",
        "I5" => "a committed block never changes, even across restarts",
        "I6" => "a block commits only when it is durable on a quorum",
        "I7" => "only a block of the leader's own term commits by counting replicas",
        "I8" => "the stored term never decreases, and a node votes at most once per term",
        "I9" => "executed <= commit <= tip and executed <= durable; commit and executed never decrease",
        "I10" => "a peer's match index was acknowledged by that peer and is durable there",
        "I11" => "at most one membership block is uncommitted, and the last one in the log applies",
        "I12" => "quorums of consecutive configurations intersect",
        "I13" => "an acknowledged write is committed at the reported position",
        "I14" => "a request commits at most once",
        "I15" => "every log is a hash chain from block 0",
        "I16" => "a block signed by a quorum in its own term is final",
        "I17" => "no node signs two blocks for the same term and height",
        "I18" => "a read sees everything that was committed when it began",
        "I19" => "nodes that have executed the same height have the same state",
        "I20" => "no message is sent before the writes that it depends on are durable",
        "B1" => "a node begins a ballot only with the recent support of a quorum, unless it takes over",
        "B2" => "a takeover waits for a stall timeout, which doubles with each takeover",
        "B3" => "a candidate adopts only a chain that is better than its own",
        "B4" => "a node stores only pieces that it requested, and no block of a term above its own",
        "B5" => "a served piece belongs to the requested chain",
        "B6" => "a candidate gives up a source that makes no progress",
        "C-2r" => "a rejection confirms a read only if its sender is active in the leader's term",
        "C-7r" => "every read gets a response",
        "D-8" => "no blocks are appended to a full disk",
        "D-9" => "a leader with a persistently slow disk transfers leadership",
        "D-10" => "a node that may have lost writes stays inactive until it has recovered",
        "H-1" => "a peer that presents a conflicting block is neither followed nor voted for",
        "H-5" => "a node repeats its last signature or signs a later block",
        "H-9" => "messages from an ended session have no effect",
        "M-7" => "a leader that has removed itself proposes nothing, and a removed candidate gives up",
        "P-6" => "a leader does not step down while a quorum is making progress",
        "P9" => "the engine halts after a failed write",
        "R-1" => "every term starts with exactly one opening block",
        "R-7" => "new blocks are sent without delay to a follower that has all earlier ones",
        "R-13" => "blocks lost in transit are sent again",
        "R-14" => "the next index stays above the match index",
        "R-16" => "a leader continues from the last common block",
        "R-18" => "a corrupt block is replaced only by an intact copy of itself",
        "V-6" => "no vote is granted to a candidate whose log is behind the voter's",
        "V-10" => "no vote or promise is granted while the leader is alive",
        "V-12" => "only the leader starts a leadership transfer, and every transfer ends",
        "L1" => "a healed network elects a leader within three election timeouts",
        "L2" => "all nodes of a healed network converge on one commit height",
        "L3" => "a healed network acknowledges writes",
        "L4" => "queues, bytes in flight and message exchanges stay bounded",
        "L5" => "a healed network with a leader holds at most one more election",
        "L6" => "while some voter reaches a quorum that can elect it, writes commit within ten election timeouts",
        "L7" => "with Paxos, leadership settles on a best-connected voter, and its followers' neighbours keep up",
        "halt" => "no engine halts on a violated internal invariant",
        _ => "",
    }
}
