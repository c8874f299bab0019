//! Helpers for clusters that run Paxos: the frames of `quipu-peer/3`, partial topologies and altered pieces.

use quipu_consensus::paxos_message::{PaxosMessage, Suffix};
use quipu_ledger::verify;
use quipu_node::protocol::peer::BlockBytes;
use quipu_node::storage::executor::{self, FetchRequest};
use quipu_node::validation::ValidationError;

use super::*;

/// A change to every piece in transit.
pub(crate) type Tamper = Box<dyn Fn(&mut Suffix<BlockBytes>)>;

/// The engines of a cluster, and what passed between them.
pub(crate) struct Engines {
    /// The engine of the nodes that start from now on.
    pub(crate) kind: EngineKind,
    pub(crate) settings: EngineSettings,
    pub(crate) tamper: Option<Tamper>,
    /// The Paxos messages that arrived, with their senders and receivers.
    pub(crate) delivered: Vec<(usize, usize, PaxosMessage<BlockBytes>)>,
    /// The senders of invalid frames, and the faults.
    pub(crate) faulty: Vec<(usize, ValidationError)>,
}

impl Engines {
    pub(crate) fn new(kind: EngineKind, settings: EngineSettings) -> Self {
        Self { kind, settings, tamper: None, delivered: Vec::new(), faulty: Vec::new() }
    }
}

impl Cluster {
    /// Cuts the links between `node` and each of `others`, in both directions.
    pub(crate) fn separate(&mut self, node: usize, others: &[usize]) {
        for other in others {
            self.cut(node, *other);
            self.cut(*other, node);
        }
    }

    /// Moves all clocks forward at once, as if the machines had been suspended.
    pub(crate) fn skip(&mut self, ms: u64) {
        self.now += ms;
    }

    pub(crate) fn replica(&self, node: usize) -> &Replica {
        &self.members[node].running.as_ref().unwrap().replica
    }

    pub(crate) fn is_answered(&self, node: usize, ticket: Ticket) -> bool {
        self.members[node].receipts.contains_key(&ticket)
    }

    /// Tells `node` that its link to `peer` is still transmitting a backlog.
    pub(crate) fn report_busy_link(&mut self, node: usize, peer: usize) {
        let now = Tick(self.now);
        let peer = self.slot(peer);
        self.members[node].running.as_mut().unwrap().replica.link_is_busy(now, peer);
    }

    /// Stops a node, and verifies its copy with the genesis alone.
    pub(crate) fn stop_and_verify(&mut self, node: usize) {
        self.kill(node);
        let dir = self.members[node].dir.path().join("data");
        let options = verify::VerifyOptions::default();
        let report = verify::run(&dir, &self.genesis.block(), options, &mut |_| ()).unwrap();
        assert!(report.ok(), "{:?}", report.findings);
    }

    pub(super) fn deliver_v3(&mut self, from: usize, to: usize, session: SessionId, mut frame: PeerFrameV3) {
        if let PeerFrameV3::Paxos(message) = &mut frame {
            if let (PaxosMessage::Suffix(suffix), Some(tamper)) = (&mut *message, &self.engines.tamper) {
                tamper(suffix);
            }
            self.engines.delivered.push((from, to, message.clone()));
        }
        let slot = self.slot(from);
        let running = self.members[to].running.as_mut().unwrap();
        let validated = running.inspector.validate_v3_from(&running.stored, slot, frame);
        self.hear_of_lies(to);
        match validated {
            Ok(Some(frame)) => self.step(to, |replica, context, actions| {
                replica.on_frame_v3(context, slot, session, frame, actions);
            }),
            Ok(None) => {}
            Err(error) => {
                assert!(self.lies, "{slot}: {error}");
                self.engines.faulty.push((from, error));
                self.handle(to, Event::Faulty { from: slot });
            }
        }
    }
}

impl Running {
    /// Runs the node's fetcher thread for one request.
    pub(super) fn fetch(&self, request: FetchRequest) -> Event {
        let (requests, queue) = std::sync::mpsc::channel();
        let (events, loaded) = crossbeam_channel::unbounded();
        requests.send(request).unwrap();
        drop(requests);
        executor::run_fetcher(&self.store, &self.stored, &queue, &events);
        match loaded.try_recv().unwrap() {
            quipu_node::inbox::LoopEvent::Replica(event) => event,
            other => panic!("{other:?}"),
        }
    }
}
