//! Nodes that reach each other through tunnels, beside a released node that has only UDP.

use quipu_testkit::{reserve_address, wait_until};

use super::network::{
    Version, init_snapshot_learner, make_leader, released, restart_as, start_learner, start_released_network,
};
use crate::run::{Rows as _, daemon, text};

#[test]
#[ignore = "full tier: needs the released programs"]
fn a_node_joins_votes_and_rotates_its_key_through_tunnels_beside_a_released_node() {
    let network = start_released_network(2, &["default"]);
    (0..6).for_each(|_| drop(network.ok("tx put key value --wait certified")));
    init_snapshot_learner(&network, "late");
    network.ok("node add late/node.pub.toml");
    let nodes = network.ok("node list");
    let ports = ["node1", "node2", "late"].map(|name| (name, reserve_address()));
    let routes = ports.map(|(name, port)| format!("{}={port}", text(&nodes["nodes"].row("name", name)["address"])));
    for (name, port) in ports {
        network.configure(name, |config| format!("{config}\n[tcp]\nlisten = '{port}'\nroutes = {routes:?}\n"));
    }
    // The lower slot dials, so the higher one opens its port first.
    for name in ["node2", "node1"] {
        restart_as(&network, name, Version::Current);
    }
    let late = start_learner(&network, "late", Version::Current);
    late.wait_for_log("state sync complete");
    wait_until("both new nodes have a tunnel to it", || late.log().matches("tunnel=\"incoming\"").count() >= 2);
    network.ok("node promote late --timeout 60s");
    daemon::daemon(network.dir(), &["rotate", "--dir", "late"]).expect(0);
    network.ok("node rotate late late/node.next.pub.toml --timeout 60s");

    // Three of the four voters remain, so each block needs a tunnel and the released node.
    make_leader(&network, "late");
    network.ok("network stop node2");
    released(&network, "tx put key value --wait certified --timeout 60s").expect(0);
}
