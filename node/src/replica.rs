//! Decides everything and performs nothing: engine, pool, waiting clients and the gate before the engine, as one pure
//! state machine. `handle` takes an event, `flow` lets what can go on go on, `sign` does what can wait until that is
//! under way; all answer with actions.
//!
//! Invariants: executed <= min(committed, own durable); own durable <= appended. A block enters the engine only when
//! this node has itself found the quadruple that the block names. Leaves clock, threads, disk and sockets to `run`.

mod certificates;
mod clock_skew;
mod event;
mod execution;
mod execution_quorum;
mod follower;
mod forwarding;
mod pending;
mod proposer;
mod read_index;
mod reconfiguration;
mod result_mismatch;
mod time;
mod tips;

use std::collections::{BTreeMap, VecDeque};
use std::iter;
use std::sync::Arc;

use quipu_consensus::engine::{Engine, Role, Status};
use quipu_consensus::input::{Entropy, Input, SessionId, Tick};
use quipu_consensus::message::Message;
use quipu_consensus::output::{Output, RoleChange};
use quipu_crypto::id::{BlockId, Height, NetworkId, Slot, TimeMs, TransactionId};
use quipu_ledger::block::Executed;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::rules::ChainTip;

use self::certificates::Certifying;
use self::clock_skew::Clocks;
pub use self::event::{Action, Event, ExecutedBlock, Origin, Ticket};
use self::execution_quorum::Agreement;
use self::follower::Held;
use self::pending::Waiting;
use self::proposer::Leading;
use self::read_index::Reads;
use self::result_mismatch::Refused;
use self::tips::Chain;
use crate::config::Timing;
use crate::limits::{ENOUGH_TRANSACTIONS, POOL_ROOM};
use crate::membership::keyring::Keys;
use crate::mempool::pool::Pool;
use crate::protocol::block::{ChainBlock, to_wire};
use crate::protocol::peer::PeerFrame;

/// The engine under a replica.
pub type BoxedEngine = Box<dyn Engine<Block = ChainBlock> + Send>;

/// What a replica starts from.
pub struct Beginning {
    /// This node.
    pub slot: Slot,
    /// Its keys: blocks and votes are signed with them.
    pub keys: Keys,
    /// The engine, restored from the same store.
    pub engine: BoxedEngine,
    /// The end of the committed chain; the engine has the blocks above it.
    pub base: Arc<ChainTip>,
    /// Own quadruples from the one that the last committed block names on; at least one.
    pub executed: BTreeMap<Height, Executed>,
    /// Time of the last executed block.
    pub executed_time: TimeMs,
    /// Greatest height of a block with transactions in the stored chain.
    pub last_transactions: Height,
    /// The newest certificate of a block of this chain.
    pub certificate: Option<Certificate>,
}

/// When something happens: the engine's tick, the wall clock and the source of chance.
pub struct Moment<'a> {
    /// Forward only.
    pub now: Tick,
    /// The node's clock.
    pub wall: TimeMs,
    /// Chance.
    pub entropy: &'a mut dyn Entropy,
}

/// The replica.
pub struct Replica {
    slot: Slot,
    network: NetworkId,
    keys: Keys,
    engine: BoxedEngine,
    /// Inputs that the replica itself has for the engine, taken before anything else happens.
    own_inputs: VecDeque<Input<ChainBlock>>,
    /// Sessions that are up.
    sessions: BTreeMap<Slot, SessionId>,
    role: Role,
    leader: Option<Slot>,
    /// The appended chain; moved by what the engine asks to append.
    chain: Chain,
    /// Last committed block; moved by the engine only.
    committed: BlockId,
    /// Asked to be executed up to here. Invariant: executed <= executing <= min(committed, own durable).
    executing: Height,
    /// Synced writes under way.
    unsynced: usize,
    agreement: Agreement,
    /// Time of the last executed block: what expires by then is never executed.
    executed_time: TimeMs,
    clocks: Clocks,
    timing: Timing,
    /// Whether the engine may campaign, as last told to it.
    may_campaign: bool,
    clock_sent: Tick,
    held: Held,
    /// Blocks that name another result of execution than this node has found, if any lately.
    refused: Option<Refused>,
    pool: Pool,
    leading: Leading,
    certifying: Certifying,
    /// Heights of the membership blocks in force at what is committed and at the tip, as last told.
    members_told: Option<(Height, Height)>,
    waiting: Waiting,
    /// When the link to the leader was last transmitting a backlog.
    leader_link_busy: Option<Tick>,
    /// Forwarded transactions for which there was no room, to be told to those who sent them.
    refusals: BTreeMap<(Slot, SessionId), Vec<TransactionId>>,
    reads: Reads,
    stopping: bool,
}

impl Replica {
    /// Begins where the store ends.
    #[must_use]
    pub fn new(beginning: Beginning) -> Self {
        let Beginning {
            slot,
            keys,
            engine,
            base,
            executed,
            executed_time,
            last_transactions,
            certificate,
        } = beginning;
        let status = engine.status();
        let agreement = Agreement::new(executed);
        let network = base.network();
        let mut chain = Chain::new(base);
        let above = iter::successors(Some(chain.tip().id().height.next()), |height| Some(height.next()));
        above
            .map_while(|height| engine.block(height)?.tip())
            .for_each(|end| chain.appended(Arc::clone(end)));
        Self {
            slot,
            network,
            keys,
            role: status.role,
            leader: status.leader,
            committed: status.commit,
            executing: agreement.executed(),
            engine,
            own_inputs: VecDeque::new(),
            sessions: BTreeMap::new(),
            chain,
            unsynced: 0,
            agreement,
            executed_time,
            clocks: Clocks::default(),
            timing: Timing::default(),
            may_campaign: true,
            clock_sent: Tick(0),
            held: Held::default(),
            refused: None,
            pool: Pool::new(POOL_ROOM),
            leading: Leading::new(last_transactions),
            certifying: Certifying::new(certificate),
            members_told: None,
            waiting: Waiting::default(),
            leader_link_busy: None,
            refusals: BTreeMap::new(),
            reads: Reads::default(),
            stopping: false,
        }
    }

    /// Scales the replica's own timeouts to the election timeout that its engine was given.
    #[must_use]
    pub const fn with_timing(mut self, timing: Timing) -> Self {
        self.timing = timing;
        self
    }

    /// Where the engine stands.
    #[must_use]
    pub fn status(&self) -> Status {
        self.engine.status()
    }

    /// Whether this node leads.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.role == Role::Leader
    }

    /// Whether this node leads and there is somebody to hand over to.
    #[must_use]
    pub fn hands_over(&self) -> bool {
        self.leads() && !self.sessions.is_empty()
    }

    /// Whether more transactions should come in, or enough are here.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.waiting() < ENOUGH_TRANSACTIONS
    }

    /// Transactions that wait for a block here, or for their result.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.pool.len().max(self.waiting.len())
    }

    /// The last height that this node has executed, and what it found there.
    #[must_use]
    pub fn executed(&self) -> Executed {
        self.agreement
            .at(self.agreement.executed())
            .copied()
            .unwrap_or_default()
    }

    /// Reports that the link to `peer` is still transmitting what was sent to it, so nothing is sent again yet.
    pub fn link_is_busy(&mut self, now: Tick, peer: Slot) {
        self.engine.link_is_busy(now, peer);
        if self.leader == Some(peer) {
            self.leader_link_busy = Some(now);
        }
    }

    /// Takes one event.
    pub fn handle(&mut self, moment: &mut Moment<'_>, event: Event, out: &mut Vec<Action>) {
        self.clocks.observe(moment.now, moment.wall, self.executed_time);
        match event {
            Event::Tick => self.ticked(moment, out),
            Event::PeerUp { peer, session } => self.peer_up(moment, peer, session, out),
            Event::PeerDown { peer, session } => self.peer_down(moment, peer, session, out),
            Event::Engine { from, session, message } => self.message(moment, from, session, message, out),
            Event::Faulty { from } => self.feed(moment, Input::Distrust { leader: from }, out),
            Event::Signed(signed) => self.signature_received(moment, signed, out),
            Event::Certified(certificate) => self.certified_elsewhere(&certificate, out),
            Event::Contradicted(contradiction) => self.contradicted(contradiction, out),
            Event::Submit { origin, transaction } => self.submitted(moment.now, origin, transaction, out),
            Event::NoRoom {
                slot,
                session,
                transactions,
            } => self.refusals.entry((slot, session)).or_default().extend(transactions),
            Event::Busy {
                from,
                session,
                transactions,
                retry_after_ms,
            } => self.refused_by(from, session, &transactions, retry_after_ms, out),
            Event::Change { ticket, request } => {
                let outcome = self.begin_change(moment, *request, out);
                out.push(Action::Changed { ticket, outcome });
            }
            Event::Transfer { to } => self.feed(moment, Input::Transfer { to }, out),
            Event::Read { ticket } => self.read(moment, ticket, out),
            Event::ReadIndex { from, session, number } => self.read_for_peer(moment, from, session, number, out),
            // Late, over an ended session, these answer a question of an earlier process, or tell of an earlier time.
            Event::ReadHeight { from, session, .. } | Event::Clock { from, session, .. }
                if self.sessions.get(&from) != Some(&session) => {}
            Event::ReadHeight { number, height, .. } => self.read_height(moment, number, height, out),
            Event::Clock { from, time, .. } => self.clock_reported(from, time, moment.now),
            Event::Expire { time } => self.ask_for_block_at(time, out),
            Event::Persisted { seq } => {
                self.unsynced = self.unsynced.saturating_sub(1);
                self.certifying.persisted(seq);
                self.feed(moment, Input::Persisted { seq }, out);
            }
            Event::PersistFailed { seq } => self.feed(moment, Input::PersistFailed { seq }, out),
            Event::Loaded {
                fetch,
                previous,
                blocks,
            } => {
                self.feed(
                    moment,
                    Input::Loaded {
                        fetch,
                        previous,
                        blocks,
                    },
                    out,
                );
            }
            Event::Executed(block) => self.executed_block(moment, &block, out),
            Event::Space { enough } => self.feed(moment, Input::MayAppend(enough), out),
            Event::Damaged { height, hash } => self.feed(moment, Input::Damaged { height, hash }, out),
            Event::Stop => {
                self.stopping = true;
                self.hand_over(moment, out);
            }
        }
    }

    fn peer_up(&mut self, moment: &mut Moment<'_>, peer: Slot, session: SessionId, out: &mut Vec<Action>) {
        // Heard of late, an older session must not take the place of the one that lives.
        if self.sessions.get(&peer).is_some_and(|live| *live >= session) {
            return;
        }
        self.sessions.insert(peer, session);
        self.feed(moment, Input::PeerUp { peer, session }, out);
        self.tell_standing(moment, peer, session, out);
    }

    fn peer_down(&mut self, moment: &mut Moment<'_>, peer: Slot, session: SessionId, out: &mut Vec<Action>) {
        if self.sessions.get(&peer) == Some(&session) {
            self.sessions.remove(&peer);
            self.clocks.lost(peer);
        }
        self.held.drop_session(peer, session);
        self.feed(moment, Input::PeerDown { peer, session }, out);
    }

    /// Lets what can go on go on: call it after each batch of events. Cuts a block where one is due (see `lead`), hands
    /// committed blocks to the executor, sends what was gathered.
    pub fn flow(&mut self, moment: &mut Moment<'_>, out: &mut Vec<Action>) {
        self.clocks.observe(moment.now, moment.wall, self.executed_time);
        self.count_own_signature(moment, out);
        self.end_change(moment, out);
        self.cut_blocks(moment, out);
        self.tell_members(out);
        self.dispatch_execution(out);
        self.forward(moment.now, out);
        self.tell_refusals(out);
    }

    /// The leader, where it is known and can be reached.
    fn leader_session(&self) -> Option<(Slot, SessionId)> {
        let leader = self.leader?;
        Some((leader, *self.sessions.get(&leader)?))
    }

    fn ticked(&mut self, moment: &mut Moment<'_>, out: &mut Vec<Action>) {
        self.check_clock(moment, out);
        self.feed(moment, Input::Tick, out);
        self.certify_last(moment, out);
        if self.stopping {
            self.hand_over(moment, out);
        }
        self.expire_waiting(moment, out);
        self.expire_reads(moment, out);
    }

    fn message(
        &mut self,
        moment: &mut Moment<'_>,
        from: Slot,
        session: SessionId,
        message: Message<ChainBlock>,
        out: &mut Vec<Action>,
    ) {
        if let Message::Accepted(accepted) = &message {
            self.agreement.reported(from, accepted.executed);
        }
        match message {
            Message::Append(append) => self.append_received(moment, from, session, append, out),
            message => self.feed(moment, Input::Receive { from, session, message }, out),
        }
    }

    /// One input for the engine, and then whatever the answers make necessary at once.
    fn feed(&mut self, moment: &mut Moment<'_>, input: Input<ChainBlock>, out: &mut Vec<Action>) {
        self.own_inputs.push_back(input);
        self.drain(moment, out);
    }

    fn drain(&mut self, moment: &mut Moment<'_>, out: &mut Vec<Action>) {
        while let Some(input) = self.own_inputs.pop_front() {
            let mut outputs = Vec::new();
            self.engine.step(moment.now, moment.entropy, input, &mut outputs);
            for output in outputs {
                self.perform(moment, output, out);
            }
        }
    }

    fn perform(&mut self, moment: &Moment<'_>, output: Output<ChainBlock>, out: &mut Vec<Action>) {
        match output {
            Output::Persist { seq, operations, sync } => {
                self.unsynced = self.unsynced.saturating_add(1);
                let certificate = self.note_operations(&operations);
                out.push(Action::Persist { seq, operations, sync });
                if let Some(certificate) = certificate {
                    self.certificate_carried(&certificate, out);
                }
            }
            Output::Send {
                to,
                session,
                class,
                message,
                after,
            } => {
                let message = self.sign_vote(to, message);
                let frame = crate::protocol::peer::encode_frame(&PeerFrame::Engine(to_wire(message)));
                out.push(Action::Send {
                    to,
                    session,
                    class,
                    frame,
                    after,
                });
            }
            Output::Commit { upto } => {
                assert!(upto.height >= self.committed.height, "the engine took a commit back");
                self.committed = upto;
                self.chain.settled(upto.height);
            }
            Output::Fetch {
                fetch,
                first,
                last,
                max_bytes,
            } => {
                out.push(Action::Fetch {
                    fetch,
                    first,
                    last,
                    max_bytes,
                });
            }
            Output::ReadReady { ticket, height } => self.read_ready(ticket, Some(height), out),
            Output::ReadLost { ticket } => self.read_ready(ticket, None, out),
            Output::Role(change) => self.role_changed(moment, change, out),
            Output::Sign { block, after, .. } => self.sign_later(block, after),
            // Noted with the write that truncates, before what that write appends.
            Output::Truncated { .. } => {}
            Output::Evidence(evidence) => out.push(Action::Evidence(evidence)),
            Output::Halt(halt) => out.push(Action::Halt(halt.to_string())),
        }
    }

    fn role_changed(&mut self, moment: &Moment<'_>, change: RoleChange, out: &mut Vec<Action>) {
        let before = self.role;
        self.role = self.engine.status().role;
        match change {
            RoleChange::Follower { leader, .. } => {
                self.leader = leader;
                self.held.clear();
            }
            RoleChange::Candidate { .. } => self.leader = None,
            RoleChange::Leader { votes, .. } => {
                self.role = Role::Leader;
                self.leader = Some(self.slot);
                self.held.clear();
                self.begin_to_lead(moment, &votes, out);
            }
        }
        if before == Role::Leader && self.role != Role::Leader {
            self.pool.clear();
            self.leading.stop();
        }
        self.waiting.send_again();
    }

    /// Asks the engine to hand leadership over. Said again and again, it tries one target after the other.
    fn hand_over(&mut self, moment: &mut Moment<'_>, out: &mut Vec<Action>) {
        self.feed(moment, Input::Transfer { to: None }, out);
    }
}

/// A small frame on the control stream that waits for no write.
fn frame(to: Slot, session: SessionId, frame: &PeerFrame) -> Action {
    Action::Send {
        to,
        session,
        class: quipu_consensus::output::Class::Control,
        frame: crate::protocol::peer::encode_frame(frame),
        after: None,
    }
}
