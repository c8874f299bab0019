//! What the command line and the Rust client do differently on a BFT chain. `QUIPU_TEST_ENGINE=bft` runs the other
//! tests on such chains.

mod foreign_nodes;
mod full_tier;
mod quorum;
mod routing;

use std::time::Duration;

use quipu_crypto::id::Slot;

use crate::load;
use crate::run::founding::Founding;
use crate::run::network::{Network, listed};
use crate::run::{Rows as _, assert_has, daemon, text};

/// Describes one organisation for each name, with this many nodes, `NAME1` and so on, and the member in `NAME.key`.
fn describe<'a>(network: &'a Network, organisations: &[(&str, u8)]) -> Founding<'a> {
    let mut founding = Founding::new(network.dir());
    for (name, count) in organisations {
        let nodes = Vec::from_iter((1..=*count).map(|number| format!("{name}{number}")));
        nodes.iter().for_each(|node| daemon::init(network.dir(), node));
        founding.organisation(name, &format!("{name}.administrator"), &format!("{name}-clerk={name}.key"), &nodes);
    }
    founding
}

#[test]
fn a_genesis_needs_four_voters_and_warns_of_a_large_organisation() {
    let network = Network::none();
    describe(&network, &[("a", 2), ("b", 1), ("c", 1)]);
    let new = |rest: &str| network.run(&format!("genesis new --name trade --engine bft a.toml {rest}"));
    assert_has(&new("b.toml").fails(2, "usage"), "at least 4 voters, but the files list 3");
    new("b.toml c.toml --without-certificates").fails(2, "usage");
    assert_has(&new("b.toml c.toml").expect(0).json()["warnings"].to_string(), "fewer than a third");
    assert_eq!(network.ok("genesis show genesis.toml")["engine"], "bft");
}

#[test]
fn a_development_network_keeps_its_engine_and_passes_leadership_to_a_named_voter() {
    Network::created(4)
        .run(&format!("network up --detach --engine {}", if quipu_testkit::is_bft() { "raft" } else { "bft" }))
        .fails(2, "usage");
    let network = Network::none();
    network.run("network up --engine bft --nodes 3 --detach").fails(2, "usage");
    let up = network.ok("network up --engine bft --detach");
    assert_eq!(up["nodes"].column("engine"), ["bft"; 4]);
    assert_has(&network.run("network up --engine paxos --detach").fails(2, "usage"), "founded with the BFT engine");
    assert_eq!(listed(&network.ok("network up --engine bft --detach"))[0]["pid"], listed(&up)[0]["pid"]);

    network.ok("node transfer-leader node4");
    quipu_client::transport::runtime().unwrap().block_on(async {
        let (client, _) = load::connect(&network.path("genesis.toml"), &network.path("client.key"));
        let reader = client.reader(Duration::from_secs(60));
        assert_eq!(reader.clone().node(Slot(4)).status().await.unwrap().role, "leader");
        // With a connection to the first node, the client has no reason to try another.
        reader.clone().node(Slot(1)).status().await.unwrap();
        reader.status().await.unwrap();
        assert_eq!(client.preferred_index(), 0, "the client has followed the leader");
    });

    let removed = network.ok("node remove node4");
    assert_has(&removed["warnings"].to_string(), "falls from 1 to 0");
    network.ok("tx put key value --wait certified");
    let doctor = network.run("doctor node1").json();
    let trust = doctor["checks"].row("check", "trust");
    assert_eq!(trust["verdict"], "doubtful");
    assert_has(&text(&trust["detail"]), "no voter is dishonest, down or denied");
}
