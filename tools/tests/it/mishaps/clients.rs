//! Clients that meet the wrong node, or one that is behind.

use std::fs;

use quipu_testkit::wait_until;

use super::{contact, local_value, public_file};
use crate::organisations::Network;
use crate::run::assert_has;

const ADMIN: &str = "--administrator acme.key --timeout 60s";

#[test]
fn a_node_of_another_ledger_is_not_believed() {
    let mut trade = Network::found(&["acme"]);
    let mut other = Network::prepare(&["acme"], &[]);
    // The other ledger accepts the same key.
    let key = trade.secret_key("clerk-acme.key").public();
    other.start("acme");
    other.ok(&format!("member add visitor {key} {ADMIN}"));
    other.ok("tx put price of-other");
    trade.ok("tx put price of-trade");
    trade.contacts = vec![contact(&other, "acme")];
    assert_eq!(trade.ok("get price")["value"], "of-trade");
    assert_eq!(trade.ok("tx put price again")["status"], "applied");
    trade.stop("acme");
    assert_has(&trade.run("get price --timeout 4s").expect(5).error().1, "a node of another ledger");
    assert_has(&trade.run("mirror trade.db --timeout 8s").expect(5).error().1, "a node of another ledger");

    // A draft of the genesis lists the same node, with its right key.
    other.ok("genesis new --name draft --approvals 1 acme.toml --out draft.toml");
    other.ok("genesis sign draft.toml --key acme.key");
    assert_has(&other.run("get price --network draft.toml").expect(5).error().1, "a node of another ledger");

    let address = public_file(&other, "acme").address;
    let answer = quipu_testkit::http::get(address, "/v1/state/default/absent");
    assert_eq!(answer.header("quipu-network"), Some(other.genesis(".").network_id().to_string().as_str()));
}

#[test]
fn a_node_without_a_leader_does_not_call_a_new_key_unknown() {
    let mut network = Network::found(&["acme"]);
    network.init("learner");
    network.ok(&format!("node add learner/node.pub.toml {ADMIN}"));
    network.start("learner");
    network.ok("tx put first yes");
    wait_until("the learner has caught up", || local_value(&network, "learner", "first").is_some());
    network.stop("learner");
    network.ok("key generate new.key");
    network.ok("key generate stranger.key");
    network.ok(&format!("member add new new.key {ADMIN}"));
    network.stop("acme");
    network.start("learner");
    network.contacts = vec![contact(&network, "learner")];
    wait_until("the learner runs", || local_value(&network, "learner", "first").is_some());
    wait_until("the learner has answered", || {
        network.run("get first --key new.key --timeout 3s").expect(5).error().1.contains("has no leader or is behind")
    });

    network.start("acme");
    network.ok("get first --key new.key --timeout 60s");
    network.run("get first --key stranger.key --timeout 60s").expect(6);
}

#[test]
fn doctor_fails_for_an_only_node_with_its_retired_key() {
    let mut network = Network::found(&["acme"]);
    let retired = network.read("acme/node.key");
    network.daemon("rotate --dir acme").expect(0);
    network.ok(&format!("node rotate acme acme/node.next.pub.toml {ADMIN}"));
    wait_until("the node has adopted its key", || !network.path("acme/node.next.key").exists());
    network.stop("acme");
    network.ok("doctor acme");
    fs::write(network.path("acme/node.key"), retired).unwrap();
    assert_has(&network.run("doctor acme").expect(1).out, "put back the node.key");
}

#[test]
fn after_a_restore_to_before_a_rotation_the_error_names_the_saved_membership() {
    let mut network = Network::found(&["acme"]);
    network.ok("tx put first yes --wait certified");
    network.stop("acme");
    network.copy("acme", "copy");
    network.start("acme");
    network.daemon("rotate --dir acme").expect(0);
    network.ok(&format!("node rotate acme acme/node.next.pub.toml {ADMIN}"));
    wait_until("the node has adopted its key", || !network.path("acme/node.next.key").exists());
    network.ok("tx put second yes --wait certified --timeout 60s");
    network.destroy("acme");
    fs::rename(network.path("copy"), network.path("acme")).unwrap();
    network.start("acme");

    let mut error = String::new();
    wait_until("the node has answered", || {
        error = network.run("get first --timeout 3s").expect(5).error().1;
        error.contains("proof of that key")
    });
    let (_, file) = error.split_once("restored from a backup, delete ").expect(&error);
    fs::remove_file(file.split(')').next().unwrap()).unwrap();
    network.ok("get first");
}

/// Regression: the first read of a membership change gave up after ten seconds, and advised a longer `--timeout`.
#[test]
fn a_membership_change_waits_for_the_nodes_as_long_as_its_timeout_says() {
    let network = Network::prepare(&["acme"], &[]);
    network.init("spare");
    network.ok("key generate bea.key");
    let changes = ["node add spare/node.pub.toml --sign node.request", "member add bea bea.key"];
    std::thread::scope(|scope| {
        let run = |change| network.run(&format!("{change} --administrator acme.key --timeout 2min"));
        let commands = changes.map(|change| scope.spawn(move || run(change)));
        // Nothing shows that a command is still waiting, except that it outlasts the default timeout.
        std::thread::sleep(std::time::Duration::from_secs(13));
        let _node = crate::run::daemon::start(network.dir(), "acme");
        for command in commands {
            command.join().unwrap().expect(0);
        }
    });
}
