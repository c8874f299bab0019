//! What a forced recovery leaves behind, and what it can free.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use quipu_genesis::GenesisDocument;
use quipu_ledger::block::BFT_HEADER_VERSION;
use quipu_testkit::{wait_for, wait_until};

use super::{contact, local_value, public_file, value_at};
use crate::load;
use crate::organisations::{BOTH, Network};
use crate::run::assert_has;

fn recover(network: &mut Network, survivor: &str, options: &str, administrators: &str) {
    network.daemon(&format!("recover --dir {survivor} --request recovery{options}")).expect(0);
    network.ok(&format!("request sign recovery {administrators}"));
    network.daemon(&format!("recover --dir {survivor} --signed recovery")).expect(0);
    network.start(survivor);
}

const DISCARDED: &str = "a forced recovery has discarded blocks";

/// Starts the kept `node`, whose value of `key` the recovery has discarded. Returns its log.
fn halts_without_serving(network: &mut Network, node: &str, key: &str) -> String {
    network.start(node);
    let address = public_file(network, node).address;
    wait_until("the kept node halts", || {
        assert_eq!(value_at(&address, key), None);
        network.running[node].exit_status().is_some()
    });
    network.running[node].log()
}

/// The stopped `nodes`, in the order of the heights of their last blocks.
fn by_last_block<'n>(network: &Network, mut nodes: [&'n str; 2]) -> [&'n str; 2] {
    nodes.sort_by_cached_key(|node| {
        let found = network.daemon(&format!("recover --dir {node}"));
        let (_, rest) = found.out.split_once("ends with block ").expect(&found.out);
        rest.split(' ').next().unwrap().parse::<u64>().unwrap()
    });
    nodes
}

#[test]
fn a_kept_node_that_was_ahead_of_the_survivor_serves_none_of_its_blocks_and_halts() {
    let mut network = Network::found(&["acme", "bank", "city", "dune"]);
    network.ok("tx put owner first --wait certified --timeout 60s");
    wait_until("bank has the first value", || local_value(&network, "bank", "owner").is_some());
    network.stop("bank");
    // The discarded blocks include a membership, from which no proof of the recovery can start.
    network.change("namespace add discarded --writers nobody --timeout 60s");
    (0..8).for_each(|_| drop(network.ok("tx put owner discarded --timeout 60s")));
    network.ok("tx put end yes --wait certified --timeout 60s");
    wait_until("acme is ahead", || local_value(&network, "acme", "end").is_some());
    network.stop("acme");
    network.destroy("city");
    network.destroy("dune");
    recover(&mut network, "bank", " --keep acme", BOTH);
    fs::remove_dir_all(network.path(".cache")).ok();
    network.ok("tx put owner current --wait certified --timeout 60s");

    assert_has(&halts_without_serving(&mut network, "acme", "owner"), DISCARDED);
    network.daemon("run --dir acme").complains(1, "quipu node replace");
    assert_has(&network.run("doctor acme").expect(1).out, "quipu node replace");
    assert_eq!(network.ok("get owner")["value"], "current");
    network.ok("export acme --out discarded.export");
}

#[test]
fn a_kept_node_halts_after_a_second_recovery_from_the_same_copy() {
    recover_twice_from_the_same_copy(&[]);
}

/// The survivor is then so far ahead that it shows the kept node no certificate of a conflicting block.
#[test]
fn a_kept_node_halts_after_a_second_recovery_from_the_same_copy_of_a_busy_bft_chain() {
    let _writes = quipu_testkit::beside_writes();
    recover_twice_from_the_same_copy(&["--engine", "bft"]);
}

fn recover_twice_from_the_same_copy(genesis_options: &[&str]) {
    let mut network = Network::found_with(&["acme", "bank", "city", "dune"], genesis_options);
    network.ok("tx put owner first --wait certified --timeout 60s");
    wait_until("bank has the first value", || local_value(&network, "bank", "owner").is_some());
    wait_until("dune has the first value", || local_value(&network, "dune", "owner").is_some());
    ["acme", "city", "dune"].iter().for_each(|name| network.stop(name));
    // Whichever of the two is ahead survives, so that the other one can follow it.
    network.stop("bank");
    let [kept, survivor] = by_last_block(&network, ["acme", "bank"]);
    network.copy(survivor, "copy");
    let keep = format!(" --keep {kept}");
    recover(&mut network, survivor, &keep, BOTH);
    network.start(kept);
    network.ok("tx put lost yes --wait certified --timeout 60s");
    wait_until("the kept node follows", || local_value(&network, kept, "lost").is_some());
    network.stop(kept);

    network.destroy(survivor);
    fs::rename(network.path("copy"), network.path(survivor)).unwrap();
    fs::remove_file(network.path("recovery")).unwrap();
    recover(&mut network, survivor, &keep, BOTH);
    fs::remove_dir_all(network.path(".cache")).ok();
    network.ok("tx put owner current --wait certified --timeout 60s");
    // A former node's own recovery has the highest term. The kept node must not believe that it was removed.
    fs::remove_file(network.path("recovery")).unwrap();
    recover(&mut network, "dune", "", BOTH);
    wait_until("dune continues its chain", || value_at(&public_file(&network, "dune").address, "owner").is_some());
    // The survivor has signed both chains, so its certificate may reach the node before the proof does.
    let log = halts_without_serving(&mut network, kept, "lost");
    assert!(log.contains(DISCARDED) || log.contains("has signed a different block"), "{log}");
}

#[test]
fn a_kept_node_halts_if_the_survivor_had_uncommitted_blocks_in_place_of_its_own() {
    let names = ["acme", "bank", "city", "dune"];
    let mut network = Network::found(&names);
    network.ok("tx put owner first --wait certified --timeout 60s");
    let leads = |name: &&str| {
        let status = quipu_testkit::http::get(public_file(&network, name).address, "/v1/status");
        status.json()["role"] == "leader"
    };
    let leader = wait_for("a node leads", || names.into_iter().find(leads).ok_or("none does"));
    let others = Vec::from_iter(names.into_iter().filter(|name| *name != leader));
    let address = public_file(&network, leader).address;
    quipu_client::transport::runtime().unwrap().block_on(async {
        let (client, writer) = load::connect(&network.path("genesis.toml"), &network.path("clerk-acme.key"));
        others.iter().for_each(|name| network.running[*name].kill());
        // Each put gets a block of its own, until the leader steps down.
        for number in 0..12 {
            let put = writer.sign(vec![load::put("default", &format!("uncommitted/{number}"))]).unwrap();
            let mut stream = TcpStream::connect(&address).unwrap();
            let body = put.bytes();
            let head = "POST /v1/transactions HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/octet-stream";
            stream.write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n", body.len()).as_bytes()).unwrap();
            stream.write_all(body).unwrap();
            tokio::time::sleep(Duration::from_millis(15)).await;
        }
        client.close().await;
    });
    network.stop(leader);
    others.iter().for_each(|name| network.start(name));
    network.ok("tx put lost yes --wait certified --timeout 60s");
    wait_until("the kept node has the value", || local_value(&network, others[0], "lost").is_some());
    others.iter().for_each(|name| network.stop(name));
    recover(&mut network, leader, &format!(" --keep {}", others[0]), BOTH);
    network.ok("tx put owner current --wait certified --timeout 60s");
    assert_has(&halts_without_serving(&mut network, others[0], "lost"), DISCARDED);
}

#[test]
fn the_old_quorum_halts_once_it_reaches_the_survivor_and_doctor_fails_until_then() {
    let mut network = Network::found(&["acme", "bank", "city", "dune"]);
    network.ok("tx put owner first --wait certified --timeout 60s");
    wait_until("dune has the first value", || local_value(&network, "dune", "owner").is_some());
    let old = ["acme", "bank", "city"];
    ["dune"].iter().chain(&old).for_each(|name| network.stop(name));
    recover(&mut network, "dune", "", BOTH);
    network.ok("tx put owner current --wait certified --timeout 60s");
    // A removed node's key gets the proof of the recovery, and no data.
    let as_removed = format!("get owner --key acme/node.key --contact {} --timeout 60s", contact(&network, "dune"));
    network.run(&as_removed).expect(6);
    fs::remove_dir_all(network.path(".cache")).ok();
    network.ok(&format!("get owner --contact {} --timeout 60s", contact(&network, "dune")));
    assert!(network.path(".cache/quipu/networks").exists(), "a short command has not saved the recovery");

    // The old nodes get no answer from the survivor, and continue their chain past a change of the membership.
    let deny = format!("deny = {:?}\n", old.map(|name| public_file(&network, name).key.to_string()));
    network.stop("dune");
    network.configure("dune", |config| format!("{deny}{config}"));
    ["dune"].iter().chain(&old).for_each(|name| network.start(name));
    wait_until("doctor names an old node", || {
        let found = network.run("doctor dune");
        found.code == Some(1) && found.out.contains("has discarded are still served by acme")
    });
    // A client that has met the recovery does not go back to them.
    network.stop("dune");
    network.run("get owner --timeout 4s").complains(5, "recovered from another node");
    fs::remove_dir_all(network.path(".cache")).ok();
    network.change("namespace add discarded --writers nobody --timeout 60s");
    network.ok("tx put owner discarded --wait certified --timeout 60s");

    network.configure("dune", |config| config.replace(&deny, ""));
    network.start("dune");
    for name in old {
        wait_until("an old node halts", || network.running[name].exit_status().is_some());
        assert_has(&network.running[name].log(), "a forced recovery has removed this node");
    }
    network.daemon("run --dir acme").complains(1, "quipu node add");
    fs::remove_dir_all(network.path(".cache")).ok();
    assert_eq!(network.ok("get owner --timeout 60s")["value"], "current");
    wait_until("doctor is content", || network.run("doctor dune").code == Some(0));
}

#[test]
fn a_former_node_cannot_halt_the_network_with_an_unused_request() {
    let names = ["acme", "bank", "city", "dune"];
    let mut network = Network::found(&names);
    network.ok("tx put owner first --wait certified --timeout 60s");
    wait_until("dune has the first value", || local_value(&network, "dune", "owner").is_some());
    names.iter().rev().for_each(|name| network.stop(name));
    network.daemon("recover --dir dune --request recovery").expect(0);
    network.ok(&format!("request sign recovery {BOTH}"));
    names[..3].iter().for_each(|name| network.start(name));
    network.change("node remove dune --timeout 60s");
    network.ok("tx put owner current --wait certified --timeout 60s");
    network.daemon("recover --dir dune --signed recovery").expect(0);
    network.start("dune");
    wait_until("dune continues its chain", || value_at(&public_file(&network, "dune").address, "owner").is_some());

    // Alone, acme has no leader, and asks its peers. A round takes three seconds for each set of silent ones.
    names[..3].iter().for_each(|name| network.stop(name));
    network.start("acme");
    wait_until("acme runs", || local_value(&network, "acme", "owner").is_some());
    std::thread::sleep(Duration::from_secs(20));
    assert_eq!(value_at(&public_file(&network, "acme").address, "owner"), None);
    network.running["acme"].assert_running();
}

#[test]
fn a_superseded_recovery_does_not_halt_a_node_that_the_later_one_has_kept() {
    let names = ["acme", "bank", "city", "dune"];
    let mut network = Network::found(&names);
    network.ok("tx put owner first --wait certified --timeout 60s");
    wait_until("all have the value", || names.iter().all(|name| local_value(&network, name, "owner").is_some()));
    names.iter().for_each(|name| network.stop(name));
    recover(&mut network, "dune", "", BOTH);
    fs::remove_file(network.path("recovery")).unwrap();
    let [kept, survivor] = by_last_block(&network, ["acme", "bank"]);
    recover(&mut network, survivor, &format!(" --keep {kept}"), BOTH);
    let put = format!("tx put later yes --wait certified --timeout 60s --contact {}", contact(&network, survivor));
    network.ok(&put);
    network.start(kept);
    wait_until("the kept node follows", || local_value(&network, kept, "later").is_some());
    network.ok(&put);
    network.running[kept].assert_running();
    network.running[survivor].assert_running();
}

#[test]
fn a_recovery_frees_a_chain_whose_rotation_cannot_complete() {
    free_a_stuck_rotation(Network::found(&["acme"]));
}

/// The node restarts before it has committed the change, and the command then sends the request again.
#[test]
fn a_recovery_frees_a_bft_chain_whose_rotation_cannot_complete() {
    let mut network = Network::prepare(&["acme"], &[]);
    // `genesis new` would insist on four voters.
    let mut genesis = GenesisDocument::read(&network.path("genesis.toml")).unwrap();
    genesis.format = BFT_HEADER_VERSION;
    genesis.approvals.clear();
    network.write("genesis.toml", genesis.to_toml());
    network.run("genesis sign genesis.toml --key acme.key").expect(0);
    network.start("acme");
    free_a_stuck_rotation(network);
}

/// Rotates the node to a key that it loses in the middle of the change. Returns whether the change has begun.
///
/// The node restarts as soon as it has the change's block. On a BFT chain it drops that block if it has not voted for
/// it by then, and rightly refuses the repeated request. Then this undoes the attempt.
fn rotate_to_a_lost_key(network: &mut Network) -> bool {
    let is_bft = GenesisDocument::read(&network.path("genesis.toml")).unwrap().format == BFT_HEADER_VERSION;
    network.daemon("rotate --dir acme").expect(0);
    network.ok("node rotate acme acme/node.next.pub.toml --administrator acme.key --sign rotation");
    // The node has checked the key for that command. With the same inode and time, it does not see the file change.
    let next = network.path("acme/node.next.key");
    let modified = next.metadata().unwrap().modified().unwrap();
    fs::write(&next, network.read("other.key")).unwrap();
    File::options().write(true).open(&next).unwrap().set_modified(modified).unwrap();
    let sent = network.run("request send rotation --timeout 3s");
    if !is_bft || sent.code != Some(6) {
        sent.expect(5);
        return true;
    }

    assert_has(&sent.error().1, "node 'acme' does not have the key");
    // A refusal is true only if the chain goes on with the old key.
    network.ok("tx put refused yes --wait certified");
    network.ok("doctor acme");
    network.stop("acme");
    for file in ["acme/node.next.key", "acme/node.next.pub.toml", "rotation"] {
        fs::remove_file(network.path(file)).unwrap();
    }
    network.start("acme");
    false
}

fn free_a_stuck_rotation(mut network: Network) {
    network.ok("tx put before yes --wait certified");
    network.ok("key generate other.key");
    wait_until("the rotation begins", || rotate_to_a_lost_key(&mut network));

    wait_until("doctor finds the fault", || network.run("doctor acme").code == Some(1));
    // The node may have restarted before it executed the change, so its own report must not depend on that.
    wait_until("doctor names the key", || network.run("doctor acme").out.contains("this node lacks its new key"));
    network.stop("acme");
    recover(&mut network, "acme", "", "--administrator acme.key");
    network.ok("tx put after yes --wait certified --timeout 60s");
    network.ok("namespace add later --writers nobody --administrator acme.key");
    network.ok("doctor acme");
}
