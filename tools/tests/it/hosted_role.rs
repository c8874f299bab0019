//! The role `quipu.hosted`: nodes refuse its members' keys, and commands guard it. `ring::guards` tests archive peers.

use std::fs::File;

use quipu_genesis::NodeFile;
use quipu_testkit::{Process, wait_until};

use crate::run::founding::Founding;
use crate::run::network::Network;
use crate::run::{Rows as _, assert_has, daemon, text, words};

#[track_caller]
fn assert_refused(network: &Network, options: &str) {
    let message = network.run(&format!("get greeting {options}")).fails(6, "stranger");
    assert_has(&message, "hosted member");
}

#[test]
fn no_node_admits_a_hosted_key_after_a_restart_a_restore_or_a_rotation() {
    let network = Network::up(1);
    network.ok_all(&["tx put greeting hello", "key generate farm.key", "member add farm farm.key"]);
    let mut watch = network.command(&words("watch --from 1 --key farm.key"));
    let watch = Process::adopt(watch.stdout(File::create(network.path("watch.out")).unwrap()).spawn().unwrap());
    watch.wait_until("the watch has begun", || !network.read_text("watch.out").is_empty());

    let given = network.ok("member set-roles farm quipu.hosted");
    assert_has(&given["changes"].to_string(), "quipu.hosted (cannot read the chain)");
    let warnings = given["warnings"].to_string();
    for part in ["both hosted and ordinary members", "keeps what it has read", "upgrade all archive peers"] {
        assert_has(&warnings, part);
    }
    assert!(!warnings.contains("no namespace grants"), "{warnings}");
    assert_eq!(watch.wait_for_exit().code(), Some(6));
    assert_refused(&network, "--key farm.key");
    assert_has(&network.read_text("node1/node.log"), "has got the role quipu.hosted");

    network.ok_all(&["key generate second.key", "member rotate farm second.key"]);
    assert_refused(&network, "--key second.key");
    network.ok_all(&[
        "organisation delegate development --rotate",
        "key generate third.key",
        "member rotate farm third.key --alone",
    ]);
    assert_refused(&network, "--key third.key");

    // The genesis does not have the member. One learner joins by a snapshot, and the other starts from a backup.
    daemon::init(network.dir(), "late");
    network.configure("late", |config| config.replace("snapshot_blocks = 10000", "snapshot_blocks = 2"));
    let backup = text(&network.ok("backup create --node node1")["backup"]);
    network.ok(&format!(
        "backup restore {backup} spare --name spare --genesis genesis.toml --address {}",
        daemon::free_address()
    ));
    for name in ["late", "spare"] {
        let added = network.ok(&format!("node add {name}/node.pub.toml"));
        assert_has(&added["warnings"].to_string(), "neither add such a node");
        let learner = daemon::start(network.dir(), name);
        let NodeFile { key, address, .. } = NodeFile::read(&network.path(name).join("node.pub.toml")).unwrap();
        let alone = format!("--consistency local --contact {key}@{address}");
        assert_refused(&network, &format!("--key third.key {alone}"));
        wait_until("the learner has caught up", || {
            network.status().iter().any(|node| node["name"] == name && node["role"] == "learner")
        });
        network.ok("network stop node1");
        network.ok(&format!("get greeting {alone}"));
        // Without a leader, a node cannot tell that its refusal is final.
        wait_until("the learner refuses the key", || {
            let refused = network.run(&format!("get greeting --key third.key {alone} --timeout 1s"));
            assert_ne!(refused.code, Some(0));
            refused.err.contains("does not know this key")
        });
        network.ok("network start node1");
        network.ok(&format!("node remove {name} --timeout 60s"));
        drop(learner);
    }
    assert_refused(&network, "--key third.key");
    network.ok("member set-roles farm --none --allow-reading");
    network.ok("get greeting --key third.key");
}

#[test]
fn a_change_that_lets_a_hosted_member_read_needs_consent_at_each_step() {
    let network = Network::up(1);
    network.ok_all(&["key generate farm.key", "member add farm farm.key --role quipu.hosted"]);
    let change = "member set-roles farm writer";
    assert_has(&network.run(change).fails(1, "would_allow_reading"), "whole history");
    network.ok(&format!("{change} --sign open.request --allow-reading"));
    assert_has(&network.ok("request show open.request")["warnings"].to_string(), "lets the hosted member farm connect");
    for step in ["request sign open.request", "request send open.request"] {
        network.run(step).fails(1, "would_allow_reading");
        assert_refused(&network, "--key farm.key");
        network.ok(&format!("{step} --allow-reading"));
    }
    network.run("get greeting --key farm.key").expect(4);
}

#[test]
fn the_first_hosted_member_needs_an_answer_from_every_node() {
    let network = Network::up(1);
    daemon::init(network.dir(), "silent");
    network.ok_all(&["node add silent/node.pub.toml", "key generate farm.key", "key generate mill.key"]);
    let add = |name| network.run(&format!("member add {name} {name}.key --role quipu.hosted"));
    assert_has(&add("farm").fails(6, "nodes_not_ready"), "silent does not respond");
    let silent = daemon::start(network.dir(), "silent");
    silent.wait_for_log("node started");
    add("farm").expect(0);
    silent.stop();
    add("mill").expect(0);
}

#[test]
fn an_administrators_key_connects_despite_the_role_and_doctor_warns() {
    let network = Network::up(1);
    let added = network.ok("member add both administrator.key --role quipu.hosted");
    assert_has(&added["warnings"].to_string(), "can still read the chain");
    network.run("get greeting --key administrator.key").expect(4);
    let checks = network.run("doctor node1").json();
    let check = checks["checks"].rows().iter().find(|check| check["check"] == "hosted").unwrap();
    assert_eq!(check["verdict"], "doubtful", "{check}");
}

#[test]
fn a_new_shard_takes_over_the_role_and_cannot_keep_a_namesake_without_it() {
    let network = Network::ledgers(&["shard1", "shard2", "south"]);
    network.ok_all(&[
        "network up --shards 2 --nodes 1 --detach",
        "network up --dir south --detach",
        "key generate farm.key",
        "key generate other.key",
        "member add farm farm.key --role quipu.hosted",
        "member add farm other.key --network south",
    ]);
    network.run("shard add south --timeout 60s").fails(1, "would_allow_reading");
    network.ok_all(&["member revoke farm --network south", "shard add south --timeout 60s"]);
    for shard in ["shard1", "shard2", "south"] {
        assert_refused(&network, &format!("--key farm.key --network {shard}"));
    }
}

#[test]
fn a_genesis_with_hosted_and_ordinary_members_in_one_organisation_gets_a_warning() {
    let network = Network::none();
    daemon::init(network.dir(), "node1");
    Founding::new(network.dir()).organisation("acme", "administrator.key", "client=client.key", &["node1".to_owned()]);
    network.ok("key generate farm.key");
    let key = network.secret_key("farm.key").public();
    let member = format!("\n[[member]]\nname = 'farm'\nkey = '{key}'\nroles = ['quipu.hosted']\n");
    network.write("acme.toml", network.read_text("acme.toml") + &member);
    let made = network.run_text("genesis new --name trial acme.toml").expect(0);
    assert_has(&made.err, "'acme' has both hosted and ordinary members");
}
