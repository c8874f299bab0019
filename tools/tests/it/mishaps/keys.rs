//! Slips with a node's key files, and what a former key or node still gets.

use std::fs;

use quipu_testkit::wait_until;

use super::{local_value, public_file};
use crate::organisations::{BOTH, Network};
use crate::run::daemon::node_command;
use crate::run::{assert_has, said};

const ROTATE: &str = "node rotate acme acme/node.next.pub.toml --administrator acme.key --timeout 60s";

fn wait_for_adoption(network: &Network, node: &str) {
    wait_until("the node has adopted its key", || !network.path(&format!("{node}/node.next.key")).exists());
}

#[test]
fn a_rotation_that_would_stop_the_chain_is_refused() {
    let network = Network::found(&["acme", "bank"]);
    network.ok("tx put before yes --wait certified --timeout 60s");
    // One of them is the leader, and the other must be asked.
    for node in ["acme", "bank"] {
        network.daemon(&format!("rotate --dir {node}")).expect(0);
        network.copy(&format!("{node}/node.next.pub.toml"), &format!("{node}.sent"));
        fs::remove_file(network.path(&format!("{node}/node.next.key"))).unwrap();
        network.daemon(&format!("rotate --dir {node}")).expect(0);
        let refused = network.run(&format!("node rotate {node} {node}.sent {BOTH} --timeout 60s")).expect(6);
        assert_has(&refused.error().1, &format!("node '{node}' does not have the key"));
    }
    network.change("node rotate bank bank/node.next.pub.toml --timeout 60s");
    network.ok("tx put after yes --wait certified --timeout 60s");
}

#[test]
fn a_next_key_is_one_that_the_running_node_can_read_and_it_keeps_a_link() {
    let mut network = Network::prepare(&["acme"], &[]);
    fs::create_dir(network.path("vault")).unwrap();
    fs::rename(network.path("acme/node.key"), network.path("vault/key")).unwrap();
    std::os::unix::fs::symlink("../vault/key", network.path("acme/node.key")).unwrap();
    network.start("acme");
    network.ok("tx put before yes --wait certified");

    network.write("passphrase", "not the node's");
    assert_has(&network.daemon("rotate --dir acme --passphrase-file passphrase").expect(0).err, "new passphrase");
    assert_has(&network.run(ROTATE).expect(6).error().1, "must be able to read");
    fs::remove_file(network.path("acme/node.next.key")).unwrap();

    let mut rotate = node_command(network.dir(), &["rotate", "--dir", "acme"]);
    assert_has(&said(rotate.env("QUIPU_NODE_PASSPHRASE", "of another node")).expect(0).err, "not encrypted");
    let next = network.secret_key("acme/node.next.key").public();
    network.ok(ROTATE);
    wait_for_adoption(&network, "acme");
    network.ok("tx put after yes --wait certified --timeout 60s");
    assert!(network.path("acme/node.key").is_symlink());
    assert_eq!(network.secret_key("vault/key").public(), next);
}

/// Runs `node`, which must not get the value of `secret`, until `has_ended` holds.
fn expect_no_secret(network: &mut Network, node: &str, has_ended: impl Fn(&str) -> bool) {
    network.ok("tx put secret later --wait certified --timeout 60s");
    network.start(node);
    wait_until("the node has reached its peers", || {
        assert_eq!(local_value(network, node, "secret"), None);
        has_ended(&network.running[node].log())
    });
    network.stop(node);
    network.ok(&format!("export {node} --format ndjson --out copy"));
    assert!(!network.read_text("copy").contains("secret"));
}

#[test]
fn a_retired_key_is_no_peer() {
    let mut network = Network::found(&["acme", "bank", "city", "dune"]);
    network.ok("tx put before yes --wait certified --timeout 60s");
    wait_until("bank has a block", || local_value(&network, "bank", "before").is_some());
    network.stop("bank");
    network.copy("bank", "stolen");
    fs::remove_file(network.path("stolen/node.log")).unwrap();
    network.daemon("rotate --dir bank").expect(0);
    network.change("node rotate bank bank/node.next.pub.toml --timeout 60s");
    assert_eq!(public_file(&network, "stolen").address, public_file(&network, "bank").address);
    expect_no_secret(&mut network, "stolen", |log| log.contains("Stranger") || log.contains("peer is up"));
    assert!(!network.read_text("stolen/node.log").contains("peer is up"));
}

#[test]
fn a_removed_node_gets_the_block_that_removes_it_and_no_later_write() {
    let mut network = Network::found(&["acme", "bank", "city", "dune"]);
    network.ok("tx put before yes --wait certified --timeout 60s");
    wait_until("dune has a block", || local_value(&network, "dune", "before").is_some());
    network.stop("dune");
    network.change("node remove dune --timeout 60s");
    // On a slow machine the grace period may be over, and the peers then refuse it.
    expect_no_secret(&mut network, "dune", |log| log.contains("was removed") || log.contains("cannot catch up"));
}
