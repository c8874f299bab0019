//! Helpers for clusters that run Paxos: partial topologies and altered pieces.

use crate::protocol::peer::BlockBytes;
use crate::validation::ValidationError;
use quipu_consensus::paxos_message::{PaxosMessage, Suffix};
use quipu_ledger::verify;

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
        self.members[node].running.as_ref().unwrap().node.replica()
    }

    pub(crate) fn is_answered(&self, node: usize, ticket: Ticket) -> bool {
        self.members[node].receipts.contains_key(&ticket)
    }

    /// At its next tick, `node` finds that its link to `peer` is still transmitting a backlog.
    pub(crate) fn report_busy_link(&mut self, node: usize, peer: usize) {
        let peer = self.slot(peer);
        self.running(node).node.environment().busy_links.push(peer);
    }

    /// Stops a node, and verifies its copy with the genesis alone.
    pub(crate) fn stop_and_verify(&mut self, node: usize) {
        self.kill(node);
        let dir = self.members[node].dir.path().join("data");
        let options = verify::VerifyOptions::default();
        let report = verify::run(&dir, &self.genesis.block(), options, &mut |_| ()).unwrap();
        assert!(report.ok(), "{:?}", report.findings);
    }
}
