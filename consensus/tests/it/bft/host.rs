//! The process around one engine. It has the duties in `quipu_consensus::bft`, and shows the oracle what it does.

use std::collections::{BTreeMap, BTreeSet};

use quipu_consensus::bft::{Bft, BftRules as _, Signer as _};
use quipu_consensus::bft_message::{BftMessage, QuorumCertificate, Signed, Status};
use quipu_consensus::block::Block as _;
use quipu_consensus::engine::{Engine as _, EngineSettings, Role};
use quipu_consensus::input::{BftInput, FetchId, Input, ReadTicket, SessionId, Tick};
use quipu_consensus::message::ExecutionReport;
use quipu_consensus::output::{BftOutput, Output, RoleChange, StreamClass};
use quipu_crypto::id::{BlockId, Height, Slot, Term};

use super::block::{Key, TestBlock};
use super::disk::{Batch, Disk};
use super::network::{Envelope, Event, Network, Packet};
use super::oracle::Oracle;
use super::rules::Rules;
use super::work::{Lie, Work};

/// How often a node forwards its waiting writes again.
const FORWARD_MS: u64 = 200;
/// Further than this above its execution, a node executes two blocks for each that it proposes or accepts.
pub(super) const MAX_BACKLOG_BLOCKS: u64 = 32;

/// What outlasts a process: the disk, the machine's traits, and the measurements.
#[derive(Default)]
pub(super) struct Machine {
    pub(super) disk: Disk,
    /// The most that a write takes beyond one millisecond.
    pub(super) sync_ms: u64,
    /// The time to execute a block with writes.
    pub(super) execution_ms: u64,
    /// How far the monotonic clock has jumped ahead.
    pub(super) clock_jumps_ms: u64,
    pub(super) lie: Option<Lie>,
    pub(super) ignores_vouching: bool,
    /// Whether it says that only its own clients wait for its blocks, so that its peers get commit certificates late.
    pub(super) postpones_commits: bool,
    pub(super) received_bytes: u64,
    pub(super) served_reads: u64,
    /// The longest time that a write has waited.
    pub(super) longest_wait_ms: u64,
}

pub(super) struct Process {
    pub(super) engine: Bft<TestBlock, Rules>,
    pub(super) work: Work,
    pub(super) sessions: BTreeMap<Slot, SessionId>,
    pub(super) commit: TestBlock,
    pub(super) term: Term,
    /// The open reads, each with the block that was decided when it began.
    pub(super) reads: BTreeMap<ReadTicket, TestBlock>,
    leader: Option<Slot>,
    /// The blocks whose children and certificates the host can verify.
    known: BTreeSet<BlockId>,
    waiting_since: Option<Tick>,
    /// The executed height when the node last proposed or accepted a block.
    paced_from: Height,
    tick_ms: u64,
    forwarded_at: u64,
    disk_free_at: u64,
    executor_free_at: u64,
}

impl Process {
    pub(super) fn start(slot: Slot, machine: &mut Machine, settings: EngineSettings, rules: Rules, now: u64) -> Self {
        machine.disk.view = machine.disk.durable.clone();
        let store = &machine.disk.view;
        let clock = Tick(now + machine.clock_jumps_ms);
        let restored = store.restore(slot);
        let base = restored.state.base;
        let known = restored.state.blocks.iter().map(TestBlock::id).chain([base]).collect();
        let mut engine = Bft::new(settings, restored, rules, Box::new(Key(slot)), clock);
        if let Some(certificate) = &store.membership_certificate {
            engine = engine.with_membership_certificate(certificate.clone());
        }
        let status = engine.status();
        Self {
            engine,
            work: Work::default(),
            sessions: BTreeMap::new(),
            commit: store.at(base.height).clone(),
            term: status.term,
            reads: BTreeMap::new(),
            leader: status.leader,
            known,
            waiting_since: None,
            paced_from: Height::ZERO,
            tick_ms: settings.heartbeat_ms,
            forwarded_at: now,
            disk_free_at: now,
            executor_free_at: now,
        }
    }
}

/// A running node, and what it acts on.
pub(super) struct Host<'a> {
    pub(super) node: usize,
    pub(super) slot: Slot,
    pub(super) machine: &'a mut Machine,
    pub(super) process: &'a mut Process,
    pub(super) network: &'a mut Network,
    pub(super) oracle: &'a mut Oracle,
}

impl Host<'_> {
    pub(super) fn clock(&self) -> Tick {
        Tick(self.network.now + self.machine.clock_jumps_ms)
    }

    fn is_honest(&self) -> bool {
        !self.oracle.liars.contains(&self.slot)
    }

    pub(super) fn handle(&mut self, event: Event) {
        match event {
            Event::Tick => self.tick(),
            Event::Arrived(envelope) => self.receive(envelope),
            Event::Written { seq, sync } => {
                if sync {
                    self.machine.disk.sync(seq);
                }
                self.step(Input::Persisted { seq });
            }
            Event::Input(input) => self.step(input),
        }
        while let Some(verdict) = self.verdict() {
            self.process.paced_from = self.machine.disk.view.executed;
            self.step_bft(verdict);
        }
        self.propose();
    }

    fn tick(&mut self) {
        self.network.schedule(self.network.now + self.process.tick_ms, self.node, Event::Tick);
        let clock = self.clock();
        let process = &mut *self.process;
        if let Some(oldest) = process.work.writes.values().next() {
            self.machine.longest_wait_ms = self.machine.longest_wait_ms.max(clock.since(*oldest));
        }
        let since = process.work.waiting_since(&process.commit, self.machine.disk.view.executed, clock);
        if std::mem::replace(&mut process.waiting_since, since) != since {
            self.step_bft(BftInput::Waiting { since });
        }
        self.step(Input::Tick);
        self.execute();
        if self.network.now >= self.process.forwarded_at + FORWARD_MS {
            self.forward();
        }
    }

    fn execute(&mut self) {
        let status = self.process.engine.status();
        let Disk { view, durable, .. } = &mut self.machine.disk;
        assert_eq!(
            (status.tip, status.commit),
            (view.tip().id, self.process.commit.id),
            "I9: status and outputs differ"
        );
        if let Some(lock) = view.lock.as_ref().filter(|_| status.role != Role::Recovering) {
            self.oracle.check_lock(self.slot, lock.block);
        }
        let limit = status.commit.height.min(status.durable.height);
        let free_at = &mut self.process.executor_free_at;
        assert!(view.executed <= limit, "I9: executed blocks are no longer committed and durable");
        while view.executed < limit && *free_at <= self.network.now {
            view.executed = view.executed.next();
            let block = view.at(view.executed);
            assert_eq!(durable.at(view.executed).id, block.id, "I9: an executed block is not durable");
            self.oracle.require(!block.has_wrong_results, "I19: wrong results are committed", block);
            *free_at += self.machine.execution_ms * u64::from(!block.writes.is_empty());
        }
        *free_at = self.network.now.max(*free_at);
        durable.executed = view.executed;
        let height = view.executed;
        let digest = view.at(view.executed).id.hash;
        if self.process.work.executed.insert(self.slot, height) != Some(height) {
            self.step(Input::Executed { report: ExecutionReport { height, digest } });
        }
    }

    pub(super) fn forward(&mut self) {
        self.process.forwarded_at = self.network.now;
        let writes: Vec<_> = self.process.work.writes.keys().copied().collect();
        let Some(leader) = self.process.leader.filter(|_| !writes.is_empty()) else {
            return;
        };
        if leader == self.slot {
            self.process.work.admit(writes);
        } else if let Some(session) = self.process.sessions.get(&leader) {
            self.network.send(self.node, leader, *session, StreamClass::Control, &Packet::Forward(writes));
        }
    }

    fn receive(&mut self, envelope: Envelope) {
        let from = self.network.slots[envelope.from];
        let session = envelope.session;
        self.machine.received_bytes += envelope.packet.blocks().iter().map(TestBlock::size).sum::<u64>();
        match envelope.packet {
            Packet::Forward(writes) => self.process.work.admit(writes),
            Packet::Repair(message) => self.step(Input::Receive { from, session, message }),
            Packet::Bft(mut message) => {
                if let BftMessage::Status(Status { executed, .. }) | BftMessage::Signed(Signed { executed, .. }) =
                    &message
                {
                    self.process.work.executed.insert(from, executed.height);
                }
                if self.verify(&mut message) {
                    self.step_bft(BftInput::Receive { from, session, message });
                }
            }
        }
    }

    /// Leaves out what a real host could not verify. Returns whether the message counts.
    fn verify(&mut self, message: &mut BftMessage<TestBlock>) -> bool {
        let known = &mut self.process.known;
        match message {
            BftMessage::Vote(vote) => known.contains(&vote.last),
            BftMessage::Signed(Signed { block, .. }) | BftMessage::Certified(QuorumCertificate { block, .. }) => {
                known.contains(block)
            }
            BftMessage::Propose(branch) | BftMessage::Blocks(branch) => {
                branch.blocks.retain(|block| {
                    let has_parent = block.parent.as_ref().is_some_and(|parent| known.contains(&parent.id));
                    known.extend(has_parent.then_some(block.id));
                    has_parent
                });
                branch.certificates.retain(|certificate| known.contains(&certificate.block));
                true
            }
            _ => true,
        }
    }

    fn verdict(&self) -> Option<BftInput<TestBlock>> {
        let unchecked = self.process.engine.unchecked_block()?;
        let block = unchecked.block;
        let has_passed = if !self.is_honest() || block.executed == block.parent.as_ref()?.executed {
            true
        } else if block.executed <= self.machine.disk.view.executed {
            !block.has_wrong_results
        } else {
            (unchecked.is_vouched_for && !self.machine.ignores_vouching).then_some(true)?
        };
        (block.is_opening() || !self.must_pace(block.id.height))
            .then_some(BftInput::Checked { block: block.id, has_passed })
    }

    fn must_pace(&self, height: Height) -> bool {
        let executed = self.machine.disk.view.executed;
        height.since(executed) > MAX_BACKLOG_BLOCKS
            && executed.since(self.process.paced_from) < 2
            && executed < self.process.commit.id.height
            && self.is_honest()
    }

    fn propose(&mut self) {
        while let Some(at) = self.process.engine.proposal()
            && (at.opening || !self.must_pace(at.parent.height.next()))
        {
            let store = &self.machine.disk.view;
            let lie = self.machine.lie;
            let Some(contents) = self.process.work.build(at, self.slot, store, self.network.now, lie) else {
                return;
            };
            let block = self.oracle.seal(contents);
            self.process.known.insert(block.id);
            self.process.paced_from = store.executed;
            let awaited_by = BTreeSet::from_iter(self.machine.postpones_commits.then_some(self.slot));
            self.step(Input::Propose { block, awaited_by });
        }
    }

    fn step(&mut self, input: Input<TestBlock>) {
        let mut outputs = Vec::new();
        self.process.engine.step(self.clock(), &mut self.network.random, input, &mut outputs);
        self.perform(outputs);
    }

    fn step_bft(&mut self, input: BftInput<TestBlock>) {
        let mut outputs = Vec::new();
        self.process.engine.receive_bft(self.clock(), input, &mut outputs);
        self.perform(outputs);
    }

    fn perform(&mut self, outputs: Vec<Output<TestBlock>>) {
        let mut new_lock = None;
        let mut certificate = None;
        for output in self.process.engine.take_bft_outputs() {
            self.show_signatures(&output);
            match output {
                BftOutput::Send { to, session, class, message } => {
                    self.network.send(self.node, to, session, class, &Packet::Bft(message));
                }
                BftOutput::Lock { seq, lock } => new_lock = Some((seq, lock)),
                BftOutput::Certified(newest) => certificate = Some(newest),
                BftOutput::TermEnded { .. } => {}
                other => unreachable!("the host does not know {other:?}"),
            }
        }
        for output in outputs {
            match output {
                Output::Persist { seq, operations, sync } => {
                    let lock = new_lock.take_if(|(write, _)| *write == seq && sync).map(|(_, lock)| lock);
                    self.machine.disk.submit(Batch { seq: Some(seq), operations, lock, certificate: None });
                    let done_at = self.network.now + 1 + self.network.random.between(0, self.machine.sync_ms);
                    self.process.disk_free_at = self.process.disk_free_at.max(done_at);
                    self.network.schedule(self.process.disk_free_at, self.node, Event::Written { seq, sync });
                }
                Output::Send { to, session, class, message, .. } => {
                    self.network.send(self.node, to, session, class, &Packet::Repair(message));
                }
                Output::Commit { upto } => self.on_commit(upto),
                Output::Fetch { fetch, first, last, max_bytes } => self.load(fetch, first, last, max_bytes),
                Output::ReadReady { ticket, height } => {
                    let decided = self.process.reads.remove(&ticket).unwrap();
                    self.oracle.require(height >= decided.id.height, "I18: a read misses a block", &decided);
                    self.machine.served_reads += 1;
                }
                Output::ReadLost { ticket } => drop(self.process.reads.remove(&ticket).unwrap()),
                Output::Role(role) => self.on_role(role),
                Output::Truncated { from } => {
                    assert!(from > self.process.commit.id.height, "I5: a committed block is truncated");
                }
                Output::Sign { .. } | Output::Evidence(_) | Output::Halt(_) => panic!("node {}: {output:?}", self.node),
            }
        }
        assert_eq!(new_lock, None, "a lock has no synced write");
        if certificate.is_some() {
            self.machine.disk.submit(Batch { certificate, ..Batch::default() });
        }
        if self.process.engine.proposal().is_some_and(|at| at.opening) {
            self.propose();
        }
    }

    /// A leader's own signatures appear only in its certificates.
    fn show_signatures(&mut self, output: &BftOutput<TestBlock>) {
        let slot = self.slot;
        let durable = &self.machine.disk.durable;
        match output {
            _ if !self.is_honest() => {}
            BftOutput::Send { to, message: BftMessage::Vote(vote), .. } => {
                self.oracle.on_vote(slot, *to, vote, durable);
            }
            BftOutput::Send { message: BftMessage::Signed(signed), .. } => {
                self.oracle.on_signature(slot, signed.phase, signed.block, durable);
            }
            BftOutput::Lock { lock: certificate, .. } | BftOutput::Certified(certificate)
                if certificate.signatures.iter().any(|each| each.slot == slot) =>
            {
                self.oracle.on_signature(slot, certificate.phase, certificate.block, durable);
            }
            _ => {}
        }
    }

    fn on_commit(&mut self, upto: BlockId) {
        let block = self.machine.disk.view.at(upto.height).clone();
        let earlier = std::mem::replace(&mut self.process.commit, block.clone());
        assert!(block.id == upto && block.extends(&earlier), "I5: the commit point leaves {earlier:?}");
        block.chain().take_while(|each| each.id != earlier.id).for_each(|each| self.process.work.on_commit(each));
        if self.is_honest() {
            self.oracle.on_commit(&block);
        }
    }

    fn on_role(&mut self, role: RoleChange) {
        (self.process.term, self.process.leader) = match role {
            RoleChange::Follower { term, leader } => (term, leader),
            RoleChange::Candidate { term } => (term, None),
            RoleChange::Leader { term, votes } => {
                let parent = self.machine.disk.view.tip();
                let has_voted = |voter| {
                    voter == self.slot || votes.contains(&(voter, Key(voter).sign_vote(term, self.slot, parent.id)))
                };
                assert!(self.oracle.rules.is_quorum(&parent.members, &has_voted), "S1: an opening block lacks votes");
                self.process.work.on_elected(&self.machine.disk.view);
                (term, Some(self.slot))
            }
        };
        self.forward();
    }

    /// Reads blocks up to the first corrupt one, which it reports.
    fn load(&mut self, fetch: FetchId, first: Height, last: Height, max_bytes: u64) {
        let store = &self.machine.disk.view;
        let done_at = self.network.now + 1;
        let mut blocks = Vec::new();
        let mut bytes = 0;
        for block in (first.0..=last.0).map(|height| store.at(Height(height))) {
            let BlockId { height, hash, .. } = block.id;
            if store.corrupt.contains(&height) {
                self.network.schedule(done_at, self.node, Event::Input(Input::Damaged { height, hash }));
                break;
            }
            bytes += block.size();
            if bytes > max_bytes && height > first {
                break;
            }
            blocks.push(block.clone());
        }
        let previous = store.at(first.previous().unwrap_or_default()).id;
        self.network.schedule(done_at, self.node, Event::Input(Input::Loaded { fetch, previous, blocks }));
    }
}
