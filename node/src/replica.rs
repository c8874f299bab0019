//! The replica: a state machine that makes the node's ordering decisions and performs no I/O. It contains the
//! consensus engine, the mempool, the pending client requests and the deferred appends.
//!
//! The event loop supplies the clocks, threads, disk and sockets. Everything enters by `Replica::step`, which takes an
//! `Input` and appends `Output`s. In each iteration, the loop:
//!
//! 1. Passes on what has arrived: changed members, events, the peers' frames and levels, and reports of busy links.
//! 2. Passes `Input::Advance`, to build blocks and dispatch the accumulated work.
//! 3. Disconnects the peers below [`Replica::required_level`], and carries out the outputs in order.
//! 4. Passes `Input::Sign`, and carries out its outputs.
//!
//! Invariants: `executed <= min(committed, durable)` and `durable <= appended`, for this node's heights. A block is
//! passed to the engine only after local execution has produced the execution commitment in its header. The BFT engine
//! instead takes every valid block, and asks for that check before it appends one (`bft`).

mod bft;
mod block_requests;
mod certificates;
mod clock_skew;
mod commit_claims;
mod execution;
mod execution_quorum;
mod follower;
mod former_peers;
mod forward_window;
mod forwarding;
mod future_blocks;
mod input;
#[cfg(test)]
mod invariants;
mod levels;
mod output;
mod padding;
mod paxos;
mod pending;
mod proposer;
mod read_index;
mod reconfiguration;
mod result_mismatch;
mod senders;
mod step_down;
mod time;
mod tips;
mod upgrades;
mod waiting_work;

use std::collections::{BTreeMap, VecDeque};
use std::iter;
use std::sync::Arc;

use quipu_consensus::bft_message::QuorumCertificate;
use quipu_consensus::engine::{Engine, EngineKind, EngineStatus, Role};
use quipu_consensus::input::{Entropy, Input as EngineInput, PersistSeq, SessionId, Tick};
use quipu_consensus::message::Message;
use quipu_consensus::output::{BftOutput, Output as EngineOutput, RoleChange};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, NetworkId, Slot, TimeMs, TransactionId};
use quipu_ledger::block::ExecutionCommitment;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::governance::{Governance, Level};
use quipu_ledger::rules::ChainTip;

pub(crate) use self::bft::NodeSigner;
use self::block_requests::BlockRequests;
use self::certificates::CertificateCollector;
use self::clock_skew::ClockTracker;
use self::execution_quorum::ExecutionQuorum;
use self::follower::DeferredAppends;
use self::former_peers::RetiredKeys;
use self::future_blocks::FutureBranch;
pub(crate) use self::input::Input;
pub use self::input::{Event, ExecutedBlock, Origin, Ticket};
use self::levels::LogGovernance;
pub(crate) use self::output::Output;
use self::padding::Padding;
use self::paxos::Download;
use self::pending::PendingTransactions;
use self::proposer::ProposerState;
use self::read_index::LinearizableReads;
use self::result_mismatch::MismatchedBranch;
use self::senders::Senders;
use self::step_down::TransferCause;
use self::tips::ChainTips;
use self::upgrades::HeldUpgrades;
use self::waiting_work::WaitingWork;
#[doc(hidden)]
pub use crate::compat::in_replica::*;
use crate::config::Timing;
use crate::limits::{MAX_PENDING_TRANSACTIONS, MEMPOOL_CAPACITY};
use crate::membership::keyring::Keyring;
use crate::mempool::pool::Mempool;
use crate::protocol::block::{ChainBlock, to_wire};
use crate::protocol::peer::PeerFrame;

/// The consensus engine that a replica drives.
pub type BoxedEngine = Box<dyn Engine<Block = ChainBlock> + Send>;

/// The state that a replica starts from, loaded from the store.
pub struct InitialState {
    /// This node's slot.
    pub slot: Slot,
    /// The keys with which this node signs blocks and votes.
    pub keys: Keyring,
    /// The engine, restored from the same store.
    pub engine: BoxedEngine,
    /// The tip of the committed chain. The engine holds the blocks above it.
    pub base: Arc<ChainTip>,
    /// This node's execution commitments by height, starting with the one in the last committed header. Must not be
    /// empty.
    pub executed: BTreeMap<Height, ExecutionCommitment>,
    /// The time of the last executed block.
    pub executed_time: TimeMs,
    /// The height of the last stored block that contains transactions.
    pub last_transactions: Height,
    /// The newest certificate for a block of this chain.
    pub certificate: Option<Certificate>,
}

/// The time and randomness that the caller supplies for one step of the replica.
pub struct StepContext<'a> {
    /// The monotonic time.
    pub now: Tick,
    /// The wall-clock time.
    pub wall: TimeMs,
    /// The source of randomness.
    pub entropy: &'a mut dyn Entropy,
}

/// The I/O-free state machine at the core of a node. Only the event loop drives it; to run a node, call
/// [`crate::start::run`].
pub struct Replica {
    slot: Slot,
    network: NetworkId,
    keys: Keyring,
    engine: BoxedEngine,
    /// Inputs queued for the engine, including those that the replica generates itself. They are processed in order.
    engine_inputs: VecDeque<EngineInput<ChainBlock>>,
    /// The current session with each connected peer.
    sessions: BTreeMap<Slot, SessionId>,
    /// The highest level that each peer implements, and the latest session on which it reported that.
    peer_levels: BTreeMap<Slot, (SessionId, Level)>,
    role: Role,
    leader: Option<Slot>,
    /// The appended chain. It follows the log writes that the engine requests.
    chain: ChainTips,
    governance: LogGovernance,
    /// The last committed block. Only the engine advances it.
    committed: BlockId,
    /// The last height dispatched for execution. Invariant: `executed <= dispatched <= min(committed, durable)`.
    dispatched: Height,
    /// The executed height when this node last proposed or accepted a block. See [`Self::must_pace`].
    paced_from: Height,
    /// The number of log writes in flight.
    unsynced: usize,
    execution_quorum: ExecutionQuorum,
    /// The time of the last executed block. A pending transaction that expires by then will never be executed.
    executed_time: TimeMs,
    clocks: ClockTracker,
    timing: Timing,
    /// Whether the engine may campaign, as last reported to it.
    may_campaign: bool,
    clock_sent: Tick,
    deferred: DeferredAppends,
    download: Download,
    block_requests: BlockRequests,
    future: FutureBranch,
    /// Recently rejected blocks whose execution commitment differs from the local one, if any.
    mismatched: Option<MismatchedBranch>,
    senders: Senders,
    mempool: Mempool,
    held_upgrades: HeldUpgrades,
    proposer: ProposerState,
    certificates: CertificateCollector,
    /// The hashes of the membership blocks in force at the commit point and at the tip, as last published.
    published_membership: Option<(Hash, Hash)>,
    retired_keys: RetiredKeys,
    waiting: PendingTransactions,
    /// When the link to the leader was last transmitting a backlog.
    leader_link_busy: Option<Tick>,
    /// Forwarded transactions that were dropped for lack of capacity and must be reported to the peers that sent them.
    dropped_forwards: BTreeMap<(Slot, SessionId), Vec<TransactionId>>,
    reads: LinearizableReads,
    work: WaitingWork,
    padding: Padding,
    stopping: bool,
    /// Why a leadership transfer was last asked for.
    transfer_cause: Option<TransferCause>,
    /// Since when each learner has kept up without a break.
    keeping_up_since: BTreeMap<Slot, Tick>,
    /// The membership requests that wait for room in the leader's log, oldest first.
    held_changes: VecDeque<reconfiguration::HeldChange>,
    /// Only `compat` uses this, for the locks that a released `Action` cannot carry.
    pub(crate) released_locks: Vec<(PersistSeq, QuorumCertificate)>,
}

impl Replica {
    /// Creates a replica from the state loaded at startup.
    #[must_use]
    pub fn new(initial: InitialState) -> Self {
        let InitialState { slot, keys, engine, base, executed, executed_time, last_transactions, certificate } =
            initial;
        let status = engine.status();
        let execution_quorum = ExecutionQuorum::new(executed);
        let network = base.network();
        let governance = Governance::genesis(base.membership());
        let retired_keys = RetiredKeys::new(base.membership());
        let mut chain = ChainTips::new(base);
        let above = iter::successors(Some(chain.tip().id().height.next()), |height| Some(height.next()));
        above.map_while(|height| engine.block(height)?.tip()).for_each(|tip| chain.push(Arc::clone(tip)));
        Self {
            slot,
            network,
            keys,
            role: status.role,
            leader: status.leader,
            committed: status.commit,
            dispatched: execution_quorum.executed_height(),
            engine,
            engine_inputs: VecDeque::new(),
            sessions: BTreeMap::new(),
            peer_levels: BTreeMap::new(),
            chain,
            governance: LogGovernance::new(governance.clone()),
            paced_from: Height::ZERO,
            unsynced: 0,
            execution_quorum,
            executed_time,
            clocks: ClockTracker::default(),
            timing: Timing::default(),
            may_campaign: true,
            clock_sent: Tick(0),
            deferred: DeferredAppends::default(),
            download: Download::default(),
            block_requests: BlockRequests::default(),
            future: FutureBranch::default(),
            mismatched: None,
            senders: Senders::default(),
            mempool: Mempool::new(MEMPOOL_CAPACITY),
            held_upgrades: HeldUpgrades::new(),
            proposer: ProposerState::new(last_transactions),
            certificates: CertificateCollector::new(certificate),
            published_membership: None,
            retired_keys,
            waiting: PendingTransactions::default(),
            leader_link_busy: None,
            dropped_forwards: BTreeMap::new(),
            reads: LinearizableReads::default(),
            work: WaitingWork::default(),
            padding: Padding::default(),
            stopping: false,
            transfer_cause: None,
            keeping_up_since: BTreeMap::new(),
            held_changes: VecDeque::new(),
            released_locks: Vec::new(),
        }
        .with_governance(governance)
    }

    /// Scales the replica's own timeouts to the election timeout that its engine was given.
    #[must_use]
    pub const fn with_timing(mut self, timing: Timing) -> Self {
        self.timing = timing;
        self
    }

    /// Returns the engine's status.
    #[must_use]
    pub fn status(&self) -> EngineStatus {
        self.engine.status()
    }

    /// Returns which engine this node runs.
    #[must_use]
    pub fn engine_kind(&self) -> EngineKind {
        self.engine.kind()
    }

    /// Whether the status goes on naming a leader while this node reaches no quorum.
    pub(crate) fn keeps_leader_without_quorum(&self) -> bool {
        self.engine.keeps_leader_without_quorum()
    }

    /// Returns whether this node is the leader.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.role == Role::Leader
    }

    /// Returns whether this node is the leader and has a connected peer to transfer leadership to.
    #[must_use]
    pub fn can_transfer_leadership(&self) -> bool {
        self.leads() && !self.sessions.is_empty()
    }

    /// Returns whether the replica is below its limit of pending transactions.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.waiting() < MAX_PENDING_TRANSACTIONS
    }

    /// Returns the number of transactions in the mempool or the number awaiting a result, whichever is larger.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.mempool.len().max(self.waiting.len())
    }

    /// Returns the execution commitment of the last block that this node executed.
    #[must_use]
    pub fn executed(&self) -> ExecutionCommitment {
        self.execution_quorum.commitment_at(self.execution_quorum.executed_height()).copied().unwrap_or_default()
    }

    pub(crate) const fn committed_height(&self) -> Height {
        self.committed.height
    }

    /// Searches the unexecuted blocks in memory for a transaction, and returns the height of the first that has it.
    pub(crate) fn find_unexecuted(&self, id: TransactionId) -> Option<Height> {
        // The search runs downwards from the tip, so the last match is the transaction's first occurrence.
        iter::successors(Some(self.chain.tip().id().height), |height| height.previous())
            .take_while(|height| *height > self.execution_quorum.executed_height())
            .map_while(|height| self.engine.block(height).map(ChainBlock::block))
            .filter(|block| block.transactions().iter().any(|transaction| transaction.id() == id))
            .map(|block| block.header().height)
            .last()
    }

    /// Processes one input, and appends the resulting outputs to `out`.
    pub(crate) fn step(&mut self, context: &mut StepContext<'_>, input: Input, out: &mut Vec<Output>) {
        if input.needs_wall_clock() {
            self.clocks.observe(context.now, context.wall, self.executed_time);
        }
        match input {
            Input::Event(event) => self.on_event(context, event, out),
            Input::Paxos { from, session, message } => self.on_paxos_message(context, from, session, message, out),
            Input::Bft { from, session, message } => self.on_bft_message(context, from, session, message, out),
            Input::UpgradeRefused { from, session, id, blockers } => {
                self.on_upgrade_refused(from, session, id, &blockers, out);
            }
            Input::PeerLevel { peer, session, level } => self.on_peer_level(peer, session, level),
            Input::LinkBusy { peer } => self.on_link_busy(context.now, peer),
            Input::Members(members) => self.on_members(members),
            Input::Advance => self.on_advance(context, out),
            Input::Sign => self.sign_scheduled_block(out),
        }
        #[cfg(test)]
        self.check_invariants();
    }

    fn on_event(&mut self, context: &mut StepContext<'_>, event: Event, out: &mut Vec<Output>) {
        match event {
            Event::Tick => self.on_tick(context, out),
            Event::PeerUp { peer, session } => self.on_peer_up(context, peer, session, out),
            Event::PeerDown { peer, session } => self.on_peer_down(context, peer, session, out),
            Event::Engine { from, session, message } => self.on_message(context, from, session, message, out),
            Event::Faulty { from } => {
                // `from` may be any peer. The engine checks whether that peer is the leader.
                self.step_engine(context, EngineInput::Distrust { leader: from }, out);
                self.refuse_download_from(context, from, out);
            }
            Event::Signed(signed) => self.on_commit_signature(context, signed, out),
            // On a BFT chain, these frames only let the message validator detect forks. The engine receives its
            // certificates in BFT messages.
            Event::Certified(_) if self.is_bft() => {}
            Event::Certified(certificate) => self.on_peer_certificate(&certificate, out),
            Event::Contradicted(fork) => self.on_certified_fork(fork, out),
            Event::Submit { origin, transaction } => self.on_submit(context.now, origin, transaction, out),
            Event::NoRoom { slot, session, transactions } => {
                self.dropped_forwards.entry((slot, session)).or_default().extend(transactions);
            }
            Event::Busy { from, session, transactions, retry_after_ms } => {
                self.on_leader_busy(from, session, &transactions, retry_after_ms, out);
            }
            Event::Change { ticket, request } => self.on_change_request(context, ticket, *request, out),
            Event::Transfer { to } => self.transfer_leadership(context, TransferCause::Requested(to), out),
            Event::Read { ticket } => self.on_read(context, ticket, out),
            Event::ReadIndex { from, session, number } => {
                self.on_read_index_request(context, from, session, number, out);
            }
            // Ignore these if their session has ended: they may respond to a request from before a restart, or report a
            // stale time.
            Event::ReadHeight { from, session, .. } | Event::Clock { from, session, .. }
                if self.sessions.get(&from) != Some(&session) => {}
            Event::ReadHeight { number, height, .. } => self.on_read_index_response(context, number, height, out),
            Event::Clock { from, time, .. } => self.on_peer_clock(from, time, context.now),
            Event::Expire { time } => self.request_block_at(time, out),
            Event::Persisted { seq } => self.on_persisted(context, seq, out),
            Event::PersistFailed { seq } => self.step_engine(context, EngineInput::PersistFailed { seq }, out),
            Event::Loaded { fetch, previous, blocks } => {
                self.step_engine(context, EngineInput::Loaded { fetch, previous, blocks }, out);
            }
            Event::Executed(block) => self.on_block_executed(context, &block, out),
            Event::Space { enough } => self.step_engine(context, EngineInput::MayAppend(enough), out),
            Event::Damaged { height, hash } => self.step_engine(context, EngineInput::Damaged { height, hash }, out),
            Event::Stop => {
                self.stopping = true;
                self.transfer_leadership(context, TransferCause::Shutdown, out);
            }
        }
    }

    fn on_peer_up(&mut self, context: &mut StepContext<'_>, peer: Slot, session: SessionId, out: &mut Vec<Output>) {
        // A delayed event for an older session must not replace the current session.
        if self.sessions.get(&peer).is_some_and(|live| *live >= session) {
            return;
        }
        self.sessions.insert(peer, session);
        self.step_engine(context, EngineInput::PeerUp { peer, session }, out);
        self.send_clock_and_certificate(context, peer, session, out);
    }

    fn on_peer_down(&mut self, context: &mut StepContext<'_>, peer: Slot, session: SessionId, out: &mut Vec<Output>) {
        if self.sessions.get(&peer) == Some(&session) {
            self.sessions.remove(&peer);
            self.clocks.remove_peer(peer);
        }
        self.deferred.drop_session(peer, session);
        self.step_engine(context, EngineInput::PeerDown { peer, session }, out);
    }

    fn on_link_busy(&mut self, now: Tick, peer: Slot) {
        self.engine.link_is_busy(now, peer);
        if self.leader == Some(peer) {
            self.leader_link_busy = Some(now);
        }
    }

    fn on_persisted(&mut self, context: &mut StepContext<'_>, seq: PersistSeq, out: &mut Vec<Output>) {
        // The log writer reports every write separately, even if one fsync covered several.
        let unsynced = self.unsynced.checked_sub(1);
        self.unsynced = unsynced.unwrap_or(0);
        self.certificates.on_persisted(seq);
        self.step_engine(context, EngineInput::Persisted { seq }, out);
        if unsynced.is_none() {
            out.push(Output::Halt(format!("write {} was reported as complete, but none is in flight", seq.0)));
        }
    }

    fn on_advance(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Output>) {
        self.check_proposals(context, out);
        // The leader's own signature may complete the certificate that `finish_change` is waiting for.
        self.count_own_signature(context, out);
        self.finish_change(context, out);
        // This must precede `propose_due_blocks`, which leaves no room for another block on a busy chain.
        self.answer_held_changes(context, out);
        // This may return an upgrade to the mempool, in time for the blocks that are built next.
        self.review_held_upgrades(context.now, out);
        if self.is_bft() && self.leads() {
            // Its own clients' transactions reach the mempool through the window, in time for the next block.
            self.forward_pending(context.now, out);
        }
        // The sessions of retired keys must end before the next block is sent.
        self.publish_membership(out);
        self.retire_keys(context.now, out);
        self.propose_due_blocks(context, out);
        self.dispatch_execution(out);
        self.forward_pending(context.now, out);
        self.send_busy_reports(out);
    }

    /// Returns the leader and the session with it, if the leader is known and connected.
    fn leader_session(&self) -> Option<(Slot, SessionId)> {
        let leader = self.leader?;
        Some((leader, *self.sessions.get(&leader)?))
    }

    fn on_tick(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Output>) {
        // The engine may start an election on this tick, so it must first learn whether it may campaign.
        self.check_clock(context, out);
        if self.is_bft() {
            self.report_waiting_work(context, out);
            self.shun_padding_leader(context, out);
        }
        self.step_engine(context, EngineInput::Tick, out);
        self.track_learners(context);
        self.serve_suffix_requests(context, out);
        self.certify_tip(context, out);
        // The engine abandons a transfer that times out, so a node that is shutting down keeps asking.
        if self.stopping {
            self.transfer_leadership(context, TransferCause::Shutdown, out);
        }
        self.sweep_pending(context, out);
        self.expire_reads(context, out);
    }

    fn on_message(
        &mut self,
        context: &mut StepContext<'_>,
        from: Slot,
        session: SessionId,
        message: Message<ChainBlock>,
        out: &mut Vec<Output>,
    ) {
        // The term does not matter here: an execution report is about a committed block, so it holds in every term.
        if let Message::Accepted(accepted) = &message {
            self.execution_quorum.record_report(from, accepted.executed);
        }
        match message {
            Message::Append(append) => self.on_append(context, from, session, append, out),
            // Drop a repair request that is over the rate limit. The peer asks again after its timeout.
            Message::Want(_) if !self.block_requests.try_admit(from, context.now) => {}
            // The block in a `Found` replaces a corrupt copy, so it needs none of an append's checks. The engine
            // accepted that block earlier, and compares the hash.
            Message::Found(_)
            | Message::Want(_)
            | Message::Accepted(_)
            | Message::Rejected(_)
            | Message::PreVote(_)
            | Message::PreVoteAnswer(_)
            | Message::RequestVote(_)
            | Message::VoteAnswer(_)
            | Message::Hello(_)
            | Message::Welcome(_)
            | Message::TimeoutNow(_) => self.step_engine(context, EngineInput::Receive { from, session, message }, out),
        }
    }

    /// Queues an input for the engine, and processes it along with any inputs that its outputs trigger.
    fn step_engine(&mut self, context: &mut StepContext<'_>, input: EngineInput<ChainBlock>, out: &mut Vec<Output>) {
        self.engine_inputs.push_back(input);
        self.drain_engine_inputs(context, out);
    }

    fn drain_engine_inputs(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Output>) {
        // Handling an output can queue further inputs: a new leader, for example, proposes its opening block.
        while let Some(input) = self.engine_inputs.pop_front() {
            let mut outputs = Vec::new();
            self.engine.step(context.now, context.entropy, input, &mut outputs);
            self.on_engine_outputs(context, outputs, out);
        }
    }

    /// Carries out the outputs of one step of the engine.
    fn on_engine_outputs(
        &mut self,
        context: &StepContext<'_>,
        outputs: Vec<EngineOutput<ChainBlock>>,
        out: &mut Vec<Output>,
    ) {
        // The BFT engine reports a lock beside the step's write, because the engines' common output has no place for it.
        let bft_outputs = self.engine.take_bft_outputs();
        for output in outputs {
            self.on_engine_output(context, output, &bft_outputs, out);
        }
        self.send_paxos_outputs(out);
        self.on_bft_outputs(bft_outputs, out);
    }

    fn on_engine_output(
        &mut self,
        context: &StepContext<'_>,
        output: EngineOutput<ChainBlock>,
        bft_outputs: &[BftOutput<ChainBlock>],
        out: &mut Vec<Output>,
    ) {
        match output {
            EngineOutput::Persist { seq, operations, sync } => {
                self.unsynced = self.unsynced.saturating_add(1);
                let certificate = self.track_log_operations(&operations);
                out.push(Output::Persist { seq, operations, lock: bft::lock_of(seq, bft_outputs), sync });
                // The certified block may be in this same write, so the certificate must be stored after it.
                if let Some(certificate) = certificate {
                    self.on_carried_certificate(&certificate, out);
                }
            }
            EngineOutput::Send { to, session, class, mut message, after } => {
                match &mut message {
                    Message::Append(append) => self.withhold_from_removed(to, &mut append.blocks),
                    Message::Found(_) if self.is_removed(to) => return,
                    _ => {}
                }
                let message = self.sign_vote(to, message);
                let frame = crate::protocol::peer::encode_frame(&PeerFrame::Engine(to_wire(message)));
                out.push(Output::Send { to, session, class, frame, after });
            }
            EngineOutput::Commit { upto } => {
                if self.is_bft() && !self.waiting.is_empty() {
                    self.on_work_committed(context.now, self.committed.height, upto.height);
                }
                assert!(upto.height >= self.committed.height, "the engine's commit height decreased");
                self.chain.discard_below(upto.height);
                if self.is_bft() && upto.term > self.committed.term {
                    // The validator can now skip the blocks of earlier terms.
                    out.push(Output::Recall(Arc::clone(self.chain.committed_tip())));
                }
                self.committed = upto;
            }
            EngineOutput::Fetch { fetch, first, last, max_bytes } => {
                out.push(Output::Fetch { fetch, first, last, max_bytes });
            }
            EngineOutput::ReadReady { ticket, height } => self.on_read_ready(ticket, Some(height), out),
            EngineOutput::ReadLost { ticket } => self.on_read_ready(ticket, None, out),
            EngineOutput::Role(change) => self.on_role_change(context, change, out),
            EngineOutput::Sign { block, after, .. } => self.schedule_signature(block, after),
            // Truncation is tracked through the log write, which orders it before that write's appends.
            EngineOutput::Truncated { .. } => {}
            EngineOutput::Evidence(evidence) => out.push(Output::Evidence(evidence)),
            EngineOutput::Halt(halt) => out.push(Output::Halt(halt.to_string())),
        }
    }

    fn on_role_change(&mut self, context: &StepContext<'_>, change: RoleChange, out: &mut Vec<Output>) {
        let previous_role = self.role;
        // `RoleChange::Follower` also stands for roles such as `Recovering`, so ask the engine for the exact one.
        self.role = self.engine.status().role;
        match change {
            RoleChange::Follower { leader, .. } => {
                self.leader = leader;
                self.deferred.clear();
            }
            RoleChange::Candidate { .. } => self.leader = None,
            RoleChange::Leader { votes, .. } => {
                self.role = Role::Leader;
                self.leader = Some(self.slot);
                self.deferred.clear();
                self.on_elected(context, &votes, out);
            }
        }
        if previous_role == Role::Leader && self.role != Role::Leader {
            self.log_step_down();
            self.mempool.clear();
            self.held_upgrades.clear();
            self.proposer.stop();
        }
        // A leader discards its mempool when it steps down, and its uncommitted blocks may be truncated. Each node
        // therefore submits its own clients' transactions again.
        self.waiting.resend_all();
    }
}

/// Returns an output that sends a small frame on the control stream without waiting for a log write.
fn send_control_frame(to: Slot, session: SessionId, frame: &PeerFrame) -> Output {
    Output::Send {
        to,
        session,
        class: quipu_consensus::output::StreamClass::Control,
        frame: crate::protocol::peer::encode_frame(frame),
        after: None,
    }
}
