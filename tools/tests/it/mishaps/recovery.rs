//! What a forced recovery leaves behind, and what it can free.

use std::fs::{self, File};

use quipu_testkit::wait_until;

use super::{local_value, public_file, value_at};
use crate::organisations::{BOTH, Network};
use crate::run::assert_has;

fn recover(network: &mut Network, survivor: &str, options: &str, administrators: &str) {
    network.daemon(&format!("recover --dir {survivor} --request recovery{options}")).expect(0);
    network.ok(&format!("request sign recovery {administrators}"));
    network.daemon(&format!("recover --dir {survivor} --signed recovery")).expect(0);
    network.start(survivor);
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

    network.start("acme");
    let address = public_file(&network, "acme").address;
    wait_until("acme halts", || {
        assert_eq!(value_at(&address, "owner"), None);
        network.running["acme"].exit_status().is_some()
    });
    assert_has(&network.running["acme"].log(), "a forced recovery has discarded blocks");
    network.daemon("run --dir acme").complains(1, "quipu node replace");
    assert_has(&network.run("doctor acme").expect(1).out, "quipu node replace");
    assert_eq!(network.ok("get owner")["value"], "current");
    network.ok("export acme --out discarded.export");
}

#[test]
fn doctor_fails_while_the_old_quorum_continues_its_chain() {
    let mut network = Network::found(&["acme", "bank", "city", "dune"]);
    network.ok("tx put owner first --wait certified --timeout 60s");
    wait_until("dune has the first value", || local_value(&network, "dune", "owner").is_some());
    let old = ["acme", "bank", "city"];
    ["dune"].iter().chain(&old).for_each(|name| network.stop(name));
    recover(&mut network, "dune", "", BOTH);
    network.ok("tx put owner current --wait certified --timeout 60s");
    old.iter().for_each(|name| network.start(name));
    wait_until("doctor names an old node", || {
        let found = network.run("doctor dune");
        found.code == Some(1) && found.out.contains("has discarded are still served by acme")
    });
    old.iter().for_each(|name| network.stop(name));
    wait_until("doctor is content", || network.run("doctor dune").code == Some(0));
}

#[test]
fn a_recovery_frees_a_chain_whose_rotation_cannot_complete() {
    let mut network = Network::found(&["acme"]);
    network.ok("tx put before yes --wait certified");
    network.daemon("rotate --dir acme").expect(0);
    network.ok("node rotate acme acme/node.next.pub.toml --administrator acme.key --sign rotation");
    // The node has checked the key for that command. With the same inode and time, it does not see the file change.
    let next = network.path("acme/node.next.key");
    let modified = next.metadata().unwrap().modified().unwrap();
    network.ok("key generate other.key");
    fs::write(&next, network.read("other.key")).unwrap();
    File::options().write(true).open(&next).unwrap().set_modified(modified).unwrap();
    network.run("request send rotation --timeout 3s").expect(5);

    wait_until("doctor finds the fault", || network.run("doctor acme").code == Some(1));
    if !quipu_testkit::is_bft() {
        wait_until("doctor names the key", || network.run("doctor acme").out.contains("lacks its new key"));
    }
    network.stop("acme");
    recover(&mut network, "acme", "", "--administrator acme.key");
    network.ok("tx put after yes --wait certified --timeout 60s");
    network.ok("namespace add later --writers nobody --administrator acme.key");
    network.ok("doctor acme");
}
