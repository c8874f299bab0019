//! Node key rotation: clients that have only the genesis follow it, and reject a node that cannot prove its key.

use std::fs;

use quipu_testkit::wait_until;

use crate::run::daemon::{daemon, free_address};
use crate::run::quipu;
use crate::site::Site;

/// Rotates a node's key, and waits until the node runs with the new one.
fn rotate(site: &Site, name: &str) {
    daemon(site.dir(), &["rotate", "--dir", name]).expect(0);
    let rotate = format!("node rotate {name} {name}/node.next.pub.toml --timeout 60s");
    site.run(&rotate).expect(0);
    let answers =
        |node: &serde_json::Value| node["name"] == name && (node["role"] == "leader" || node["role"] == "follower");
    wait_until("the node answers with its new key", || site.status().iter().any(answers));
}

fn forget(site: &Site) {
    fs::remove_dir_all(site.path(".cache")).unwrap();
}

#[test]
fn clients_and_new_nodes_follow_the_rotation_of_every_key() {
    let mut site = Site::of(&["a", "b", "c"]);
    site.start_all();
    site.put("before");
    for name in ["a", "b", "c"] {
        rotate(&site, name);
    }
    site.put("after");
    forget(&site);
    site.ok("get before --timeout 60s");
    // From another folder, `a` names the running node and not its directory.
    let verify = ["verify", "a", "--genesis", "../genesis.toml", "--key", "../client.key"];
    quipu(&site.path("b"), &verify).expect(0);

    site.init("d", &free_address(), &[]);
    site.ok("node add d/node.pub.toml --timeout 60s");
    site.start("d");
    let is_learner = |node: &serde_json::Value| node["name"] == "d" && node["role"] == "learner";
    wait_until("the new node has joined", || site.status().iter().any(is_learner));
}

#[test]
fn a_client_remembers_a_rotation_and_no_longer_believes_the_old_key() {
    let mut site = Site::of(&["a"]);
    site.start_all();
    site.put("key");
    site.kill("a");
    site.copy("a", "stolen");
    site.start("a");
    site.put("key");
    rotate(&site, "a");
    site.ok("get key --timeout 60s");

    // The holder of the old key answers at the node's address.
    site.kill("a");
    site.start("stolen");
    wait_until("the client refuses the old key", || {
        let (_, message) = site.run("get key --timeout 1s").expect(5).error();
        message.contains("another key than expected") && message.contains("no proof")
    });
    forget(&site);
    site.ok("get key --timeout 60s");
}

#[test]
fn a_node_of_another_network_is_not_believed() {
    let mut ours = Site::new();
    let mut theirs = Site::new();
    let address = free_address();
    ours.init("a", &address, &[]);
    ours.found();
    theirs.init("a", &address, &[]);
    theirs.found();
    theirs.start_all();
    theirs.put("key");
    // It admits our client, and has a valid proof of a rotation in its own chain.
    let member = format!("member add ours {}", ours.path("client.key").display());
    theirs.run(&member).expect(0);
    rotate(&theirs, "a");
    wait_until("the client refuses the proof", || {
        let (_, message) = ours.run("get key --timeout 1s").expect(5).error();
        message.contains("the node's proof of that key is not valid")
    });
    assert!(!ours.path(".cache").exists());
}
