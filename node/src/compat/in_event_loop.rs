//! The released way to start the event loop.

use std::sync::{Arc, mpsc};
use std::time::Instant;

use crossbeam_channel::Sender;
use quipu_consensus::engine::EngineKind;
use quipu_ledger::store::Store;

use super::in_log_writer::LogTask;
use crate::clock::{MonotonicClock, SystemEntropy};
use crate::collections::drop_oldest::DropOldestQueue;
use crate::event_loop::ReplicaLoop;
use crate::event_loop::misbehaviour::IncidentReporter;
use crate::event_loop::node_environment::{NodeEnvironment, StatusPublisher};
use crate::event_loop::port::LoopPort;
use crate::evidence::equivocation::EvidenceCandidate;
use crate::inbox::{ExitReason, Inbox, LoopInput};
use crate::membership::MembershipPublisher;
use crate::network::{InboundEvent, InboundKind, Peers, QuotaSender};
use crate::protocol::any_frame::AnyFrame;
use crate::protocol::peer_extension::ExtendedPeerFrame;
use crate::replica::{Input, Replica};
use crate::storage::corruption::CorruptionReporter;
use crate::storage::executor::{ExecuteRequest, FetchRequest};
use crate::storage::log_writer::LogJob;
use crate::telemetry::latency::PipelineLatencies;
use crate::telemetry::status::{RecordsPublisher as _, SharedStatus};
use crate::validation::TipUpdate;

/// The parts of a `NodeEnvironment`.
pub struct Handles {
    pub log: mpsc::Sender<LogTask>,
    pub executor: mpsc::Sender<ExecuteRequest>,
    pub fetcher: mpsc::Sender<FetchRequest>,
    pub inspector: DropOldestQueue<TipUpdate>,
    pub peers: Peers,
    pub roll: MembershipPublisher,
    pub store: Store,
    pub damages: CorruptionReporter,
    pub suspicions: Sender<EvidenceCandidate>,
    pub status: Arc<SharedStatus>,
    pub stages: Arc<PipelineLatencies>,
}

/// A `ReplicaLoop` for Raft or Paxos that has not started yet.
pub struct EventLoop {
    replica: Replica,
    clock: MonotonicClock,
    handles: Handles,
}

impl EventLoop {
    #[must_use]
    pub fn new(replica: Replica, ticks: MonotonicClock, handles: Handles) -> Self {
        Self { replica, clock: ticks, handles }
    }

    /// Runs until the node stops. Returns the reason if it halted because of a failure.
    pub fn run(self, inbox: &Inbox) -> Result<ExitReason, String> {
        let Self { replica, clock, handles } = self;
        let engine = replica.engine_kind();
        if engine == EngineKind::Bft {
            return Err("this event loop cannot store the BFT engine's locks; use `start::run`".to_owned());
        }
        let records = handles.store.view().and_then(|view| view.member_records());
        handles.roll.in_force().set_records(&records.map_err(|error| error.to_string())?);
        handles.status.in_force.get_or_init(|| handles.roll.in_force().clone());
        let (port, queue) = LoopPort::new();
        handles.peers.set_released_loop(pass_upgrade_refusals(port.clone()));
        let log = handles.log;
        let environment = NodeEnvironment {
            clock,
            entropy: SystemEntropy,
            log: Box::new(move |job| match job {
                // Only the BFT engine has locks.
                LogJob::Write { request, lock: _ } => log.send(LogTask::Write(request)).is_ok(),
                LogJob::Certify(certificate) => log.send(LogTask::Certify(certificate)).is_ok(),
            }),
            executor: handles.executor,
            fetcher: handles.fetcher,
            tip_updates: handles.inspector,
            quorums: Default::default(),
            peers: handles.peers,
            links_sampled_at: Instant::now(),
            membership: handles.roll,
            store: handles.store,
            incidents: IncidentReporter::new(handles.suspicions),
            status: StatusPublisher::new(handles.status, handles.damages, engine),
        };
        port.run(ReplicaLoop::new(replica, environment, handles.stages), inbox, &queue)
    }
}

/// The released queues to the loop cannot carry a leader's refusal of an upgrade. It needs no validation.
pub(crate) fn pass_upgrade_refusals(port: LoopPort) -> QuotaSender {
    QuotaSender::new(move |InboundEvent { peer: from, session, kind }, permit| {
        let InboundKind::Frame { frame, .. } = kind else { return true };
        let AnyFrame::V2(ExtendedPeerFrame::UpgradeRefused(id, blockers)) = *frame else { return true };
        port.send((LoopInput::Replica(Input::UpgradeRefused { from, session, id, blockers }), Some(permit)))
    })
}
