//! Which peers this node reaches, and the exchange of that knowledge with them.
//!
//! A peer is reachable while it acknowledges this node's QUIC packets, because an acknowledgement shows that the link
//! works in both directions. That holds for peers of every release and engine. Each node reports its engine and its
//! reachable peers once a second, and at once when they change. It also relays the reports of the peers that the
//! recipient does not reach, so a node that has a single working link still learns about the nodes behind it.

use std::time::{Duration, Instant};

use quipu_client::protocol::{LinkTable, NodeLinks, OrderingEngine};
use quipu_consensus::input::SessionId;
use quipu_consensus::output::StreamClass;
use quipu_crypto::id::Slot;

use super::Peers;
use crate::protocol::peer_v3::PeerFrameV3;

/// A peer is unreachable, and its report is out of date, after this long without news.
const SILENCE_LIMIT: Duration = Duration::from_secs(3);
/// The time between reports while nothing changes.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The time between checks of the links.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// What is known about the link of one session.
#[derive(Debug)]
pub(super) struct LinkState {
    /// The number of acknowledgements received, and when that number was first seen.
    acknowledgements: (u64, Instant),
    /// The peer's last report, and when it arrived.
    report: Option<(LinkTable, Instant)>,
}

impl LinkState {
    /// The state of a new session, whose handshake has just shown that the link works.
    pub(super) const fn new(now: Instant) -> Self {
        Self { acknowledgements: (0, now), report: None }
    }

    /// Takes the connection's count of received acknowledgements, and returns whether it has grown recently.
    pub(super) fn is_working(&mut self, acknowledgements: u64, now: Instant) -> bool {
        if acknowledgements != self.acknowledgements.0 {
            self.acknowledgements = (acknowledgements, now);
        }
        now.saturating_duration_since(self.acknowledgements.1) < SILENCE_LIMIT
    }

    pub(super) fn set_report(&mut self, table: LinkTable, now: Instant) {
        self.report = Some((table, now));
    }

    /// The peer's last report, which is empty if it is out of date.
    pub(super) fn report(&self, now: Instant) -> LinkTable {
        let report = self.report.as_ref();
        let recent = report.filter(|(_, arrived)| now.saturating_duration_since(*arrived) < SILENCE_LIMIT);
        recent.map(|(table, _)| table.clone()).unwrap_or_default()
    }
}

/// A peer that this node reaches.
#[derive(Debug)]
pub(super) struct ReachablePeer {
    pub(super) slot: Slot,
    pub(super) session: SessionId,
    /// The peer's recent report, or `None` if its protocol version has no link reports.
    pub(super) report: Option<LinkTable>,
}

impl ReachablePeer {
    /// What the peer says about itself. Programs without link reports have only Raft.
    fn entry(&self) -> Option<NodeLinks> {
        match &self.report {
            Some(report) => report.get(self.slot).cloned(),
            None => Some(NodeLinks::unreported(self.slot, OrderingEngine::Raft)),
        }
    }
}

/// Checks this node's links and reports them to its peers.
#[derive(Debug)]
pub(crate) struct LinkMonitor {
    slot: Slot,
    engine: OrderingEngine,
    checked_at: Option<Instant>,
    /// The entries of this node and of its peers that were last reported, and when.
    reported: Option<(LinkTable, Instant)>,
}

impl LinkMonitor {
    pub(crate) const fn new(slot: Slot, engine: OrderingEngine) -> Self {
        Self { slot, engine, checked_at: None, reported: None }
    }

    /// If a check is due, sends the reports that are due and returns all that this node knows.
    pub(crate) fn poll(&mut self, peers: &Peers, now: Instant) -> Option<LinkTable> {
        let is_within = |then: Instant, interval| now.saturating_duration_since(then) < interval;
        if self.checked_at.is_some_and(|then| is_within(then, CHECK_INTERVAL)) {
            return None;
        }
        self.checked_at = Some(now);
        let reachable = peers.reachable(now);
        let direct = self.direct_entries(&reachable);
        let reported = self.reported.as_ref();
        if !reported.is_some_and(|(table, then)| *table == direct && is_within(*then, REPORT_INTERVAL)) {
            for peer in reachable.iter().filter(|peer| peer.report.is_some()) {
                let frame = PeerFrameV3::Links(self.report_for(peer.slot, &direct)).encode();
                // If this report is dropped, the next one replaces it.
                let _is_queued = peers.send(peer.slot, peer.session, StreamClass::Control, frame);
            }
            self.reported = Some((direct.clone(), now));
        }
        Some(with_relayed_entries(&direct, &reachable))
    }

    /// The entries of this node and of the peers that it reaches.
    fn direct_entries(&self, reachable: &[ReachablePeer]) -> LinkTable {
        let own = NodeLinks::new(self.slot, self.engine, reachable.iter().map(|peer| peer.slot));
        let peers: Vec<NodeLinks> = reachable.iter().filter_map(ReachablePeer::entry).collect();
        std::iter::once(&own).chain(&peers).collect()
    }

    /// This node's entry, and the entries that the recipient cannot get directly. Relayed entries are not relayed
    /// again, so an entry cannot circulate after its node has stopped.
    fn report_for(&self, recipient: Slot, direct: &LinkTable) -> LinkTable {
        let is_missing = |slot| direct.get(recipient).and_then(|entry| entry.reaches(slot)) == Some(false);
        let is_reported = |slot| slot == self.slot || (slot != recipient && is_missing(slot));
        direct.nodes().iter().filter(|entry| is_reported(entry.slot)).collect()
    }
}

/// Adds what peers say about other nodes. That never replaces what a node says about itself.
fn with_relayed_entries(direct: &LinkTable, reachable: &[ReachablePeer]) -> LinkTable {
    let relayed = reachable.iter().flat_map(|peer| &peer.report).flat_map(LinkTable::nodes);
    direct.nodes().iter().chain(relayed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(slot: u32, peers: &[u32]) -> NodeLinks {
        NodeLinks::new(Slot(slot), OrderingEngine::Paxos, peers.iter().copied().map(Slot))
    }

    fn peer(slot: u32, report: Option<&[NodeLinks]>) -> ReachablePeer {
        ReachablePeer { slot: Slot(slot), session: SessionId(1), report: report.map(LinkTable::from_iter) }
    }

    #[test]
    fn a_link_and_its_report_expire_without_news() {
        let start = Instant::now();
        let after = |seconds| start.checked_add(Duration::from_secs(seconds)).unwrap();
        let mut link = LinkState::new(start);
        link.set_report(LinkTable::from_iter([&entry(2, &[1])]), start);
        assert!(link.is_working(5, after(1)) && link.is_working(5, after(3)));
        assert!(!link.is_working(5, after(4)));
        assert!(link.is_working(6, after(9)));
        assert_eq!(link.report(after(2)).nodes(), [entry(2, &[1])]);
        assert_eq!(link.report(after(3)).nodes(), []);
    }

    #[test]
    fn a_node_relays_only_what_it_has_directly_and_the_recipient_lacks() {
        let monitor = LinkMonitor::new(Slot(1), OrderingEngine::Paxos);
        let reachable = [
            peer(2, Some(&[entry(2, &[1, 3, 9]), entry(9, &[2]), entry(3, &[]), entry(1, &[])])),
            peer(3, Some(&[entry(3, &[1, 2])])),
            peer(4, None),
            peer(5, Some(&[])),
        ];
        let direct = monitor.direct_entries(&reachable);
        let own = entry(1, &[2, 3, 4, 5]);
        let released = NodeLinks::unreported(Slot(4), OrderingEngine::Raft);
        assert_eq!(monitor.report_for(Slot(3), &direct).nodes(), [own.clone(), released.clone()]);
        assert_eq!(
            with_relayed_entries(&direct, &reachable).nodes(),
            [own, entry(2, &[1, 3, 9]), entry(3, &[1, 2]), released, entry(9, &[2])]
        );
    }
}
