//! Five Paxos nodes under lasting partial partitions. The topologies are those of Ng, Haridi and Carbone, "Omni-Paxos:
//! Breaking the Barriers of Partial Connectivity", EuroSys 2023. `measurement` compares both engines in them.

mod full_tier;
mod measurement;
mod network;

use quipu_consensus::engine::EngineKind;
use quipu_node::limits::ENGINE_SETTINGS;
use quipu_testkit::{by_tier, wait_until};

use self::network::{DEADLINE, NODES, Network};
use crate::chaos::topology::Topology;

#[test]
fn in_a_constrained_election_the_outdated_hub_adopts_the_chain_and_leads() {
    let network = Network::start(EngineKind::Paxos);
    let lab = &network.lab;
    let looker = &network.looker;
    let (_, hub) = network.settle();
    // In the full tier, the first pieces have left the holder's cache and are read from its store.
    let cached_pieces = ENGINE_SETTINGS.cache_bytes / ENGINE_SETTINGS.append_bytes;
    let old_leader = network.leave_behind(hub, by_tier(3, cached_pieces + 2));

    // While a peer still has a leader, the hub could catch up from it without an adoption.
    lab.switch.set_topology(&Topology::empty());
    wait_until("no node has a leader", || {
        let mut statuses = lab.statuses(looker).into_iter();
        statuses.all(|status| status.is_some_and(|status| status.leader.is_none()))
    });

    let star = Topology::star(NODES, hub).without(old_leader);
    assert_writes_resume(&network, &star);
    wait_until("the hub leads", || lab.leader(looker) == Some(hub));
    for node in (0..NODES).filter(|node| *node != old_leader) {
        network.write_at(node);
    }
    network.heal_and_check();
}

fn assert_writes_resume(network: &Network, topology: &Topology) {
    assert!(
        network.partition(topology, DEADLINE).is_some(),
        "writes do not resume in {topology:?}: {:#?}",
        network.lab.statuses(&network.looker)
    );
}
