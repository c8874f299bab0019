//! The topologies that only the full tier tests. These tests also check that the nodes report the cut links.

use std::time::{Duration, Instant};

use quipu_consensus::engine::EngineKind;
use quipu_crypto::id::Term;
use quipu_node::limits::ENGINE_SETTINGS;
use quipu_testkit::wait_until;

use super::assert_writes_resume;
use super::network::{NODES, Network};
use crate::chaos::topology::Topology;

/// Longer than a voter waits before its first takeover, and before its second.
const STABLE_TIME: Duration = Duration::from_millis(5 * ENGINE_SETTINGS.stall_ms / 2);

#[test]
#[ignore = "full tier: no room in CI"]
fn after_a_quorum_loss_the_hub_leads() {
    let network = Network::start(EngineKind::Paxos);
    let (_, hub) = network.settle();
    let star = Topology::star(NODES, hub);
    assert_writes_resume(&network, &star);
    wait_until("the hub leads", || network.lab.leader(&network.looker) == Some(hub));
    (0..NODES).for_each(|node| network.write_at(node));
    network.lab.wait_for_reachability(&star);
    network.heal_and_check();
}

#[test]
#[ignore = "full tier: no room in CI"]
fn in_a_line_an_inner_node_leads_and_keeps_leading() {
    let network = Network::start(EngineKind::Paxos);
    let (old_leader, _) = network.settle();
    let line = Topology::line(NODES, old_leader);
    assert_writes_resume(&network, &line);
    // The old leader can acknowledge no write now, but reports that it leads until its own timeout.
    wait_until("another node leads", || leadership(&network).0 != old_leader);
    let leader = stable_leader(&network);
    let neighbours: Vec<usize> = (0..NODES).filter(|node| line.links(leader, *node)).collect();
    assert_eq!(neighbours.len(), 2, "node {leader} is at an end of the line");
    neighbours.into_iter().for_each(|node| network.write_at(node));
    network.lab.wait_for_reachability(&line);
    network.heal_and_check();
}

#[test]
#[ignore = "full tier: no room in CI"]
fn a_leader_with_a_cut_link_is_replaced_by_a_fully_connected_voter() {
    let network = Network::start(EngineKind::Paxos);
    let (old_leader, starved) = network.settle();
    let topology = Topology::full(NODES).without_link(old_leader, starved);
    network.lab.switch.set_topology(&topology);
    network.write_at(starved);
    let leader = stable_leader(&network);
    assert!(![old_leader, starved].contains(&leader), "node {leader} leads");
    (0..NODES).for_each(|node| network.write_at(node));
    network.lab.wait_for_reachability(&topology);
    network.lab.switch.heal();
    network.lab.wait_for_reachability(&Topology::full(NODES));
    network.heal_and_check();
}

/// The leaves cannot reach a quorum, so after their restart they become active only through the hub.
#[test]
#[ignore = "full tier: no room in CI"]
fn a_raft_star_without_a_leader_recovers_when_its_nodes_change_to_paxos() {
    let mut network = Network::start(EngineKind::Raft);
    let (_, hub) = network.settle();
    let old_leader = network.leave_behind(hub, 1);
    let star = Topology::star(NODES, hub).without(old_leader);
    assert_eq!(network.partition(&star, Duration::from_secs(3)), None, "Raft has elected a leader");
    let leaves: Vec<usize> = (0..NODES).filter(|node| star.links(hub, *node)).collect();
    for node in leaves.iter().copied().chain([hub]) {
        network.lab.change_engine(node, EngineKind::Paxos);
    }
    network.write_at(hub);
    leaves.into_iter().for_each(|node| network.write_at(node));
    network.heal_and_check();
}

/// Returns a leader that has kept its term for [`STABLE_TIME`], while it served writes.
///
/// A loaded machine can stall a node for an election timeout, so two changes of the term are tolerated. Voters that
/// replace each other cause more, because each of them takes over twice before its wait exceeds that time.
fn stable_leader(network: &Network) -> usize {
    let mut seen = Vec::new();
    while seen.len() < 3 {
        let (leader, term) = leadership(network);
        seen.push((leader, term));
        let begin = Instant::now();
        while leadership(network) == (leader, term) {
            if begin.elapsed() > STABLE_TIME {
                return leader;
            }
            network.write_at(leader);
            std::thread::sleep(Duration::from_millis(200));
        }
    }
    panic!("leadership keeps moving: {seen:?}");
}

/// The node that leads in the highest term, and that term. Waits for a response from every node, so that a slow one is
/// not mistaken for a change.
fn leadership(network: &Network) -> (usize, Term) {
    let mut latest = None;
    wait_until("a node leads", || {
        let statuses: Vec<_> = network.lab.statuses(&network.looker).into_iter().flatten().collect();
        let leaders = statuses.iter().enumerate().filter(|(_, status)| status.role == "leader");
        latest = leaders.map(|(node, status)| (node, status.term)).max_by_key(|(_, term)| *term);
        statuses.len() == NODES && latest.is_some()
    });
    latest.unwrap()
}
