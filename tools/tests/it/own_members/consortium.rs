//! Edits among several organisations: on each engine, with open requests, on shards and with an agent.

use std::fs::File;

use quipu_testkit::{Process, is_bft};
use serde_json::json;

use super::{assert_refused, warnings};
use crate::gateway::two_shards;
use crate::organisations::{BOTH, Network};
use crate::run::agent::{APPROVE, AgentNetwork};
use crate::run::{Rows as _, assert_has, command, text, words};

const BANK_ALONE: &str = "--alone --administrator bank.key";

/// Three organisations, of which `bank` may revoke and rotate, with these further key files.
fn delegated(keys: &[&str]) -> Network {
    let network = Network::found(&["acme", "bank", "city"]);
    for key in keys {
        network.ok(&format!("key generate {key}.key"));
    }
    network.change("organisation delegate bank --rotate");
    network
}

fn assert_one_administrator_locks_a_key_out(mut network: Network) {
    network.run("member revoke clerk-bank --administrator bank.key").complains(6, "--alone");
    network.ok("organisation delegate bank city --administrator acme.key --sign d.request");
    network.ok("organisation delegate bank --rotate --administrator acme.key --sign d.request --append");
    for line in ["request show d.request", "request sign d.request --administrator city.key"] {
        let shown = warnings(&network.ok(line));
        for part in ["clerk-bank", "clerk-city", "'bank' can then act as any", "archive peer"] {
            assert_has(&shown, part);
        }
    }
    network.ok("request send d.request");

    let mut watch = command(network.dir(), &words("--network genesis.toml --output json watch --from 1"));
    watch.env("QUIPU_KEY", "clerk-bank.key").stdout(File::create(network.path("watch.out")).unwrap());
    let watch = Process::adopt(watch.spawn().unwrap());
    let before = text(&network.ok("tx put a 1 --key clerk-bank.key")["id"]);
    watch.wait_until("the watch shows the write", || network.read_text("watch.out").contains(&before));

    assert_eq!(network.ok(&format!("member revoke clerk-bank {BANK_ALONE}"))["unconfirmed_nodes"], json!([]));
    network.run("get a --consistency local --key clerk-bank.key").fails(6, "stranger");
    let after = text(&network.ok("tx put a 2")["id"]);
    assert_eq!(watch.wait_for_exit().code(), Some(6));
    assert!(!network.read_text("watch.out").contains(&after));

    network.ok("key generate new.key");
    network.stop("city");
    let rotated = network.ok(&format!("member rotate clerk-bank new.key {BANK_ALONE}"));
    assert_eq!(rotated["unconfirmed_nodes"], json!(["city"]));
    assert_has(&warnings(&rotated), "no confirmation from city");
    network.ok("tx put a 3 --key new.key");
}

#[test]
fn one_administrator_locks_a_key_out_on_raft() {
    // In a run on BFT, three voters could not lose one.
    if !is_bft() {
        assert_one_administrator_locks_a_key_out(Network::found(&["acme", "bank", "city"]));
    }
}

#[test]
fn one_administrator_locks_a_key_out_on_paxos() {
    if is_bft() {
        return;
    }
    let _writes = quipu_testkit::beside_writes();
    let names = ["acme", "bank", "city"];
    let mut network = Network::prepare(&names, &[]);
    for name in names {
        network.configure(name, |config| format!("engine = 'paxos'\n{config}"));
        network.start(name);
    }
    assert_one_administrator_locks_a_key_out(network);
}

#[test]
fn one_administrator_locks_a_key_out_on_bft() {
    let _writes = quipu_testkit::beside_writes();
    let network = Network::found_with(&["acme", "bank", "city", "dune"], &["--engine", "bft"]);
    assert_one_administrator_locks_a_key_out(network);
}

#[test]
fn an_administrator_reaches_only_its_own_members_and_only_with_unused_keys() {
    let network = delegated(&["new", "bank-2"]);
    for administrator in ["acme", "clerk-bank", "new"] {
        let line = format!("member revoke clerk-bank --alone --administrator {administrator}.key");
        network.run(&line).fails(1, "not_an_administrator");
    }
    assert_refused(network.run("member revoke clerk-acme --alone --administrator acme.key"), "not_approved");
    network.run(&format!("member revoke clerk-bank clerk-acme {BANK_ALONE}")).fails(1, "not_an_administrator");
    network.run(&format!("member revoke clerk-bank nobody {BANK_ALONE}")).fails(2, "usage");
    network.run(&format!("member revoke clerk-bank {BANK_ALONE} --sign r")).expect(2);
    for key in ["clerk-acme", "city"] {
        assert_refused(network.run(&format!("member rotate clerk-bank {key}.key {BANK_ALONE}")), "key_in_use");
    }
    let consent = text(&network.ok("key consent new.key --member clerk-bank --organisation acme")["consent"]);
    assert_refused(network.run(&format!("member rotate clerk-bank {consent} {BANK_ALONE}")), "key_not_proven");
    std::fs::write(network.path("new.consent"), format!("{consent}\r\n")).unwrap();
    assert_refused(network.run(&format!("member rotate clerk-bank new.consent {BANK_ALONE}")), "key_not_proven");
    assert_eq!(network.ok("member list")["revoked_members"], json!([]));

    network.change("member add boss bank.key --organisation bank");
    let revoked = network.ok(&format!("member revoke boss {BANK_ALONE}"));
    assert_has(&warnings(&revoked), "also the key of the administrator of 'bank'");

    network.change("organisation rotate bank bank-2.key");
    network.run(&format!("member revoke clerk-bank {BANK_ALONE}")).fails(1, "not_an_administrator");
    // The consortium may have removed a key because it was stolen.
    network.ok("member revoke clerk-city --administrator acme.key --administrator bank-2.key");
    for key in ["clerk-city", "bank"] {
        let line = format!("member rotate clerk-bank {key}.key --alone --administrator bank-2.key");
        assert_refused(network.run(&line), "key_in_use");
    }
    let listed = network.run("watch --signer bank.key --once").expect(0);
    assert_has(&listed.out, "step/member/bank");
    // The edit ends the key of `--connect-key`.
    let revoked =
        network.ok("member revoke clerk-bank --alone --administrator bank-2.key --connect-key clerk-bank.key");
    assert_eq!(revoked["unconfirmed_nodes"], json!([]));
}

#[test]
fn requests_are_checked_against_edits_made_after_they_were_signed() {
    let network = delegated(&["stolen", "fresh", "given"]);
    network.change("member add other stolen.key --sign add.request");
    network.change("member rotate clerk-bank fresh.key --sign rotate.request");
    network.ok(&format!("member rotate clerk-bank stolen.key {BANK_ALONE}"));
    network.ok(&format!("member revoke clerk-bank {BANK_ALONE}"));

    assert_eq!(network.ok("request show add.request")["status"], "blocked");
    assert_has(&network.run("request send add.request").fails(1, "invalid_change"), "revoked or replaced");
    network.run(&format!("organisation rotate city stolen.key {BOTH}")).fails(1, "invalid_change");
    assert_has(&warnings(&network.ok("request send rotate.request")), "brings back member 'clerk-bank'");
    network.ok("tx put a 1 --key fresh.key");

    // A request that was applied can be sent again, although an edit has ended its key since.
    network.ok(&format!("member rotate clerk-bank given.key {BANK_ALONE}"));
    assert_eq!(network.ok("request send rotate.request")["already"], true);
    network.change("member set-roles clerk-bank writer auditor --key given.key");
    network.ok("tx put a 2 --key given.key");
    assert_has(&warnings(&network.change("member revoke clerk-bank --key given.key")), "ends the key");
    network.run("get a --key given.key").fails(6, "stranger");
}

#[test]
fn a_delegation_does_not_outlast_its_organisation() {
    let network = delegated(&["dune"]);
    network.ok("genesis organisation dune --administrator dune.key --out dune.toml");
    network.change("organisation add dune.toml");
    network.change("organisation delegate dune");
    assert_eq!(network.change("organisation delegate dune")["already"], true);
    network.change("organisation remove dune");
    network.change("organisation add dune.toml");
    let list = network.ok("organisation list");
    assert_eq!(list["organisations"].row("name", "dune")["delegation"], json!(null));
    assert_eq!(list["organisations"].row("name", "bank")["delegation"], "rotate");
}

#[test]
fn simultaneous_edits_of_one_organisation_all_take_effect() {
    let network = delegated(&[]);
    let names = Vec::from_iter((1..=8).map(|number| format!("spare-{number}")));
    let row = |name: &String| format!("{name},{}\n", text(&network.ok(&format!("key generate {name}.key"))["public"]));
    network.write("spare.csv", format!("name,key\n{}", String::from_iter(names.iter().map(row))));
    network.change("member add --file spare.csv --organisation bank");
    let revoke = |name: &String| {
        let line = format!("--network genesis.toml member revoke {name} {BANK_ALONE}");
        Process::adopt(command(network.dir(), &words(&line)).spawn().unwrap())
    };
    // Each edit is also made twice.
    for process in Vec::from_iter(names.iter().chain(&names).map(revoke)) {
        assert!(process.wait_for_exit().success());
    }
    assert_eq!(network.ok("member list")["revoked_members"].column("name"), names);
}

#[test]
fn an_edit_goes_to_every_shard_and_is_resumed() {
    let network = two_shards();
    network.ok_all(&["key generate clerk.key", "key generate new.key", "member add clerk clerk.key"]);
    network.ok("organisation delegate development --rotate");
    let rotated = network.ok("member rotate clerk new.key --alone");
    assert_eq!(rotated["shards"].column("shard"), ["shard1", "shard2"]);

    network.ok("network down --dir shard2");
    let message = network.run("member revoke clerk --alone --timeout 3s").fails(5, "partial_change");
    assert_has(&message, "only for shard1\n  shard shard2");
    network.run("node list --network shard1 --key new.key").fails(6, "stranger");
    network.ok("network up --dir shard2 --detach");
    network.ok("node list --network shard2 --key new.key");

    let resumed = network.ok("member revoke clerk --alone");
    assert_eq!([&resumed["shards"][0]["already"], &resumed["shards"][1]["already"]], [&json!(true), &json!(false)]);
    network.run("node list --network shard2 --key new.key").fails(6, "stranger");
}

#[test]
fn revoking_the_last_member_that_can_erase_private_values_warns() {
    let network = crate::run::network::Network::up(1);
    network.ok_all(&[
        "private init --namespace deals --vault vault --identity our.age",
        "key generate clerk.key",
        "member add clerk clerk.key --role writer",
        "organisation delegate development",
    ]);
    assert_eq!(network.ok("member revoke clerk --alone")["warnings"], json!([]));
    // The revoked member is still listed, but cannot erase.
    assert_has(&warnings(&network.ok("member revoke client --sign r")), "cannot erase");
    assert_has(&warnings(&network.ok("member revoke client --alone")), "cannot erase");
}

#[test]
fn the_administrators_key_and_the_new_key_can_be_in_an_agent() {
    let Some(net) = AgentNetwork::new() else { return };
    let _node = net.found();
    net.agent.add_key(&net.network.path("cy.pub"), "ed25519");
    net.ok(&format!("organisation delegate acme --rotate {APPROVE}"));
    net.ok("member rotate ann agent:cy.pub --alone --administrator agent:acme.pub");
    net.ok("tx put a 1 --key agent:cy.pub");
    net.run("tx put a 2").fails(6, "stranger");
}
