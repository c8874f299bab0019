//! The environment of a real node's event loop: the queues of its threads, its connections and the system's clocks.

use std::sync::{Arc, mpsc};
use std::time::Instant;

use quipu_client::protocol::TransactionStatus;
use quipu_consensus::input::{Entropy, SessionId, Tick};
use quipu_crypto::id::{Slot, TimeMs, TransactionId};
use quipu_ledger::governance::Level;
use quipu_ledger::members::Members;
use quipu_ledger::membership::Membership;
use quipu_ledger::store::{Store, StoreError};

use super::environment::{Environment, OutboundFrame};
use super::misbehaviour::{Incident, IncidentReporter};
pub(crate) use super::status::StatusPublisher;
use crate::clock::{self, MonotonicClock, SystemEntropy};
use crate::collections::drop_oldest::DropOldestQueue;
use crate::membership::{MembershipAt, MembershipEffect, MembershipPublisher};
use crate::mempool::admission::find_transaction_status;
use crate::network::Peers;
use crate::network::backlog::SAMPLE_INTERVAL;
use crate::protocol::responder::Responder;
use crate::replica::Replica;
use crate::storage::executor::{ExecuteRequest, FetchRequest};
use crate::storage::log_writer::LogJob;
use crate::validation::TipUpdate;
use crate::validation::quorums::ReachedQuorums;

/// The name under which a missing key is reported to [`Store::tasks`].
const KEY_TASK: &str = "key-rotation";

/// The channels and shared state through which a node's event loop carries out the replica's outputs.
pub(crate) struct NodeEnvironment {
    pub(crate) clock: MonotonicClock,
    pub(crate) entropy: SystemEntropy,
    /// Queues a job for the log writer, and returns `false` if that thread has exited.
    pub(crate) log: Box<dyn Fn(LogJob) -> bool + Send>,
    pub(crate) executor: mpsc::Sender<ExecuteRequest>,
    pub(crate) fetcher: mpsc::Sender<FetchRequest>,
    pub(crate) tip_updates: DropOldestQueue<TipUpdate>,
    pub(crate) quorums: ReachedQuorums,
    pub(crate) peers: Peers,
    /// When the links were last checked for a backlog.
    pub(crate) links_sampled_at: Instant,
    pub(crate) membership: MembershipPublisher,
    pub(crate) store: Store,
    pub(crate) incidents: IncidentReporter,
    pub(crate) status: StatusPublisher,
}

impl Environment for NodeEnvironment {
    fn now(&self) -> Tick {
        self.clock.now()
    }

    fn wall(&self) -> TimeMs {
        clock::wall()
    }

    fn arrival_of(&self, reply: &Responder) -> Tick {
        self.clock.at(reply.since())
    }

    fn entropy(&mut self) -> &mut dyn Entropy {
        &mut self.entropy
    }

    fn write_log(&mut self, job: LogJob) -> bool {
        if let LogJob::Certify(certificate) = &job {
            self.status.shared().set_certified(certificate.height);
        }
        (self.log)(job)
    }

    fn read_log(&mut self, request: FetchRequest) -> bool {
        self.fetcher.send(request).is_ok()
    }

    fn execute(&mut self, request: ExecuteRequest) -> bool {
        self.executor.send(request).is_ok()
    }

    fn find_result(&self, id: TransactionId) -> Result<Option<TransactionStatus>, StoreError> {
        find_transaction_status(&self.store, id)
    }

    fn send(&mut self, outbound: OutboundFrame) -> bool {
        self.peers.send(outbound.to, outbound.session, outbound.class, outbound.frame)
    }

    fn peer_level(&self, peer: Slot, session: SessionId) -> Option<Level> {
        self.peers.level(peer, session)
    }

    fn require_level(&mut self, level: Level) {
        self.peers.require_level(level);
    }

    fn busy_links(&mut self) -> Vec<Slot> {
        let now = Instant::now();
        if now.saturating_duration_since(self.links_sampled_at) < SAMPLE_INTERVAL {
            return Vec::new();
        }
        self.links_sampled_at = now;
        self.peers.busy(now)
    }

    fn reached_quorums(&self) -> &ReachedQuorums {
        &self.quorums
    }

    fn update_validator(&mut self, update: TipUpdate) {
        update.send(&self.tip_updates);
    }

    fn change_membership(&mut self, committed: MembershipAt, next: Option<Arc<Membership>>) -> MembershipEffect {
        let lacked_key = self.membership.missing_key().is_some();
        let effect = self.membership.change(committed, next);
        // A change that waits for this key may never be executed, so no client could learn of it from the chain.
        match self.membership.missing_key().filter(|_| effect == MembershipEffect::Kept) {
            Some(key) => {
                let cause = format_args!(
                    "this node lacks its new key {key}; put that into node.next.key and restart the node, or if it is lost \
                     and too few voters are left, stop the nodes and use `quipu-node recover`"
                );
                self.store.tasks().failed(KEY_TASK, &cause);
            }
            None if lacked_key => self.store.tasks().succeeded(KEY_TASK),
            None => {}
        }
        effect
    }

    fn retire_keys(&mut self) {
        self.peers.disconnect(&self.membership.retire_keys());
    }

    fn take_changed_members(&mut self) -> Option<Members> {
        self.membership.take_changed_members()
    }

    fn report(&mut self, incident: Incident) -> Option<String> {
        self.incidents.report(&self.store, incident)
    }

    fn on_tick(&mut self, replica: &Replica) {
        self.membership.tick();
        self.status.report_suppressed_writes(false);
        self.status.publish(replica, self.clock.now(), &self.peers, &self.membership);
    }
}
