//! A node without threads, for both harnesses: the real event loop and the real validator, in an environment that only
//! queues work. The harness does that work, when and how it likes, and gives the loop the results.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;

use quipu_client::protocol::TransactionStatus;
use quipu_consensus::input::{Entropy, SessionId, Tick};
use quipu_crypto::id::{Slot, TimeMs, TransactionId};
use quipu_crypto::key::SecretKey;
use quipu_ledger::governance::{Governance, Level};
use quipu_ledger::members::Members;
use quipu_ledger::membership::Membership;
use quipu_ledger::rules::Ancestors;
use quipu_ledger::store::StoreError;

use crate::collections::drop_oldest::DropOldestQueue;
use crate::event_loop::ReplicaLoop;
use crate::event_loop::environment::{Environment, OutboundFrame};
use crate::event_loop::misbehaviour::Incident;
use crate::event_loop::peer_inbound::{FrameValidator, Route};
use crate::limits::CACHED_BLOCKS;
use crate::membership::{LocalNodeKeys, MembershipAt, MembershipEffect, MembershipPublisher};
use crate::network::InboundEvent;
use crate::protocol::responder::Responder;
use crate::replica::Replica;
use crate::start::load::StartupState;
use crate::storage::executor::{ExecuteRequest, FetchRequest};
use crate::storage::log_writer::LogJob;
use crate::telemetry::latency::PipelineLatencies;
use crate::telemetry::status::RecordsPublisher as _;
use crate::validation::quorums::ReachedQuorums;
use crate::validation::signature_cache::SignatureCache;
use crate::validation::{MessageValidator, TipUpdate};

/// What the event loop has asked of its environment.
pub(super) enum Work {
    Write(LogJob),
    Read(FetchRequest),
    Execute(ExecuteRequest),
    Send(OutboundFrame),
    /// The committed membership was published.
    Membership(MembershipAt),
    Report(Incident),
    /// The replica has had a tick.
    Tick,
}

/// Looks up the result of an executed transaction.
type TransactionIndex = Box<dyn Fn(TransactionId) -> Option<TransactionStatus>>;

/// What a harness supplies to start a node, besides its stored state.
pub(super) struct NodeOptions {
    pub(super) now: Tick,
    pub(super) entropy: Box<dyn Entropy>,
    pub(super) index: TransactionIndex,
    /// The governance after the last committed block.
    pub(super) governance: Governance,
    /// The number of blocks in the validator's cache.
    pub(super) cached_blocks: usize,
}

pub(super) struct TestEnvironment {
    pub(super) now: Tick,
    pub(super) wall: TimeMs,
    /// The work for the harness, in the order in which the loop asked for it.
    pub(super) work: VecDeque<Work>,
    /// The level that each peer has reported on each of its sessions.
    pub(super) peer_levels: BTreeMap<(Slot, SessionId), Level>,
    /// The links that the next tick finds busy.
    pub(super) busy_links: Vec<Slot>,
    required_level: Level,
    entropy: Box<dyn Entropy>,
    index: TransactionIndex,
    tip_updates: DropOldestQueue<TipUpdate>,
    quorums: ReachedQuorums,
    membership: MembershipPublisher,
}

pub(super) struct TestNode {
    pub(super) event_loop: ReplicaLoop<TestEnvironment>,
    pub(super) validator: FrameValidator,
    /// The cache that validation and admission share.
    pub(super) signatures: Arc<SignatureCache>,
    stages: Arc<PipelineLatencies>,
}

impl TestNode {
    pub(super) fn start(startup: StartupState, options: NodeOptions) -> Self {
        let StartupState { beginning: state, base, blocks, .. } = startup;
        let own = LocalNodeKeys {
            slot: state.slot,
            key: state.keys.in_use().public(),
            next_key: state.keys.next().map(SecretKey::public),
            next_key_file: PathBuf::new(),
        };
        let committed = MembershipAt { height: base.membership_height(), membership: Arc::clone(base.membership()) };
        let signatures = Arc::<SignatureCache>::default();
        let validator = MessageValidator::new(state.slot, Arc::clone(&signatures), base, blocks.into_iter())
            .with_engine(state.engine.kind())
            .with_cache_limit(options.cached_blocks);
        let tip_updates = DropOldestQueue::new(CACHED_BLOCKS);
        let environment = TestEnvironment {
            now: options.now,
            wall: TimeMs::ZERO,
            work: VecDeque::new(),
            peer_levels: BTreeMap::new(),
            busy_links: Vec::new(),
            required_level: Level::INITIAL,
            entropy: options.entropy,
            index: options.index,
            tip_updates: tip_updates.clone(),
            quorums: validator.quorums.clone(),
            membership: MembershipPublisher::new(own, committed, None),
        };
        let replica = Replica::new(state).with_governance(options.governance);
        let stages = Arc::<PipelineLatencies>::default();
        Self {
            event_loop: ReplicaLoop::new(replica, environment, Arc::clone(&stages)),
            validator: FrameValidator::new(validator, tip_updates),
            signatures,
            stages,
        }
    }

    pub(super) const fn replica(&self) -> &Replica {
        self.event_loop.replica()
    }

    pub(super) const fn environment(&mut self) -> &mut TestEnvironment {
        &mut self.event_loop.environment
    }

    /// Validates what a session has reported. `stored` is the chain on the node's disk.
    pub(super) fn route(&mut self, stored: &dyn Ancestors, event: InboundEvent) -> Route {
        self.validator.route(stored, &self.stages, event)
    }
}

impl TestEnvironment {
    /// Publishes the records of `members`, as the executor's thread does.
    pub(super) fn publish_records(&self, members: &Members) {
        self.membership.in_force().set_records(members.records());
    }

    fn queue(&mut self, work: Work) -> bool {
        self.work.push_back(work);
        true
    }
}

impl Environment for TestEnvironment {
    fn now(&self) -> Tick {
        self.now
    }

    fn wall(&self) -> TimeMs {
        self.wall
    }

    /// A handle has only the real time of its request, on which no test may depend.
    fn arrival_of(&self, _: &Responder) -> Tick {
        self.now
    }

    fn entropy(&mut self) -> &mut dyn Entropy {
        &mut *self.entropy
    }

    fn write_log(&mut self, job: LogJob) -> bool {
        self.queue(Work::Write(job))
    }

    fn read_log(&mut self, request: FetchRequest) -> bool {
        self.queue(Work::Read(request))
    }

    fn execute(&mut self, request: ExecuteRequest) -> bool {
        self.queue(Work::Execute(request))
    }

    fn find_result(&self, id: TransactionId) -> Result<Option<TransactionStatus>, StoreError> {
        Ok((self.index)(id))
    }

    fn send(&mut self, outbound: OutboundFrame) -> bool {
        let is_fenced = self.peer_level(outbound.to, outbound.session).is_some_and(|level| level < self.required_level);
        !is_fenced && self.queue(Work::Send(outbound))
    }

    fn peer_level(&self, peer: Slot, session: SessionId) -> Option<Level> {
        self.peer_levels.get(&(peer, session)).copied()
    }

    fn require_level(&mut self, level: Level) {
        self.required_level = level;
    }

    fn busy_links(&mut self) -> Vec<Slot> {
        std::mem::take(&mut self.busy_links)
    }

    fn reached_quorums(&self) -> &ReachedQuorums {
        &self.quorums
    }

    fn update_validator(&mut self, update: TipUpdate) {
        self.tip_updates.push(update);
    }

    fn change_membership(&mut self, committed: MembershipAt, next: Option<Arc<Membership>>) -> MembershipEffect {
        self.queue(Work::Membership(committed.clone()));
        self.membership.change(committed, next)
    }

    // These nodes connect without proving a key.
    fn retire_keys(&mut self) {}

    fn take_changed_members(&mut self) -> Option<Members> {
        self.membership.take_changed_members()
    }

    /// The node runs on even after an incident that would halt it, so that the test can inspect it.
    fn report(&mut self, incident: Incident) -> Option<String> {
        self.queue(Work::Report(incident));
        None
    }

    fn on_tick(&mut self, _: &Replica) {
        self.queue(Work::Tick);
    }
}
