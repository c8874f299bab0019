//! A volume that is not mounted, and disks that are full.

use std::fs;

use quipu_crypto::key::SecretKey;
use quipu_testkit::wait_until;

use crate::organisations::{BOTH, Network};
use crate::run::daemon::free_address;
use crate::run::{assert_has, text};
use crate::site::Site;

#[test]
fn a_node_starts_another_archive_only_when_it_is_told_to() {
    let mut network = Network::prepare(&["acme"], &[]);
    let place = network.path("mount/archive");
    fs::create_dir(network.path("mount")).unwrap();
    network.configure("acme", |config| format!("{config}\n[archive]\nplace = {place:?}\ninterval_seconds = 1\n"));
    network.start("acme");
    network.ok("tx put first yes --wait certified");
    let is_content = |network: &Network| {
        let found = network.run("doctor acme");
        found.code == Some(0) && found.out.contains("has blocks 0 to")
    };
    wait_until("the archive has blocks", || is_content(&network));

    let backup = text(&network.ok("backup create --node acme --key acme.key --timeout 60s")["backup"]);

    // The node also remembers the archive across a restart.
    network.stop("acme");
    fs::rename(network.path("mount"), network.path("volume")).unwrap();
    fs::create_dir(network.path("mount")).unwrap();
    assert_has(&network.run("doctor acme").expect(1).out, "is gone");
    network.start("acme");
    network.running["acme"].wait_for_log("is gone");
    assert_has(&network.run("doctor acme").expect(1).out, "acme/archive.place");
    assert!(!place.exists());

    // So does a node that is rebuilt from its backup, as the manual describes.
    network.stop("acme");
    fs::remove_file(network.path("acme/archive.place")).unwrap();
    let incarnation = network.read("acme/data/incarnation.toml");
    fs::remove_dir_all(network.path("acme/data")).unwrap();
    fs::remove_file(network.path("acme/watermark")).unwrap();
    network.ok(&format!("backup verify {backup} --genesis genesis.toml"));
    network.copy(&format!("{backup}/data"), "acme/data");
    fs::write(network.path("acme/data/incarnation.toml"), incarnation).unwrap();
    network.start("acme");
    network.ok("tx put second yes --wait certified --timeout 60s");
    assert_has(&network.run("doctor acme").expect(1).out, "acme/data/archive.place");
    assert!(!place.exists());

    fs::remove_file(network.path("acme/data/archive.place")).unwrap();
    wait_until("there is a new archive", || is_content(&network));
}

/// The client has no cached membership, and the only node that it knows from the genesis has room.
#[test]
fn a_member_is_revoked_while_the_disk_of_an_added_voter_is_full() {
    let mut site = Site::of(&["a"]);
    site.init("b", &free_address(), &[]);
    site.start_all();
    site.ok("node add b/node.pub.toml --timeout 60s");
    site.ok("node promote b --timeout 60s");
    site.ok(&format!("member add thief {} --timeout 60s", SecretKey::generate().unwrap().public()));
    site.kill("b");
    site.configure("b", |config| without_room(&config));
    site.start("b");
    wait_until("the disk is full", || site.log("b").contains("the disk is nearly full"));
    site.variables.push(("XDG_CACHE_HOME", site.path("empty").display().to_string()));
    site.ok("member revoke thief --timeout 90s");
    assert_has(&site.log("b"), "an administrator has opened the disk's reserve");
}

/// A node's configuration with a reserve that is larger than the disk.
fn without_room(config: &str) -> String {
    let line = config.lines().find(|line| line.starts_with("min_free_mib")).unwrap();
    config.replace(line, "min_free_mib = 1048576")
}

/// Restarts running nodes without room.
fn fill_disks(network: &mut Network, nodes: &[&str]) {
    for node in nodes {
        network.running[*node].wait_for_log("node started");
        network.stop(node);
        network.configure(node, |config| without_room(&config));
    }
    for node in nodes {
        network.start(node);
        network.running[*node].wait_for_log("the disk is nearly full");
    }
}

#[test]
fn a_revocation_opens_the_reserve_although_the_first_node_to_answer_has_old_administrator_keys() {
    let mut network = Network::found(&["acme", "bank", "city"]);
    network.ok("tx put key value --timeout 60s");
    network.running["acme"].wait_for_log("node started");
    network.stop("acme");
    for (name, approver) in [("acme", "bank"), ("bank", "acme-2")] {
        network.ok(&format!("key generate {name}-2.key"));
        let approvers = format!("--administrator {approver}.key --administrator city.key");
        network.ok(&format!("organisation rotate {name} {name}-2.key {approvers} --timeout 60s"));
    }
    network.stop("bank");
    network.stop("city");
    for node in ["acme", "bank", "city"] {
        network.configure(node, |config| without_room(&config));
    }
    for node in ["acme", "bank", "city"] {
        network.start(node);
        network.running[node].wait_for_log("the disk is nearly full");
    }
    network.ok("member revoke clerk-bank --administrator acme-2.key --administrator bank-2.key --timeout 90s");
}

#[test]
fn a_revocation_from_a_file_is_checked_against_the_chain_while_every_disk_is_full() {
    let nodes = ["acme", "bank", "city"];
    let mut network = Network::found(&nodes);
    network.change("member revoke clerk-bank --sign revoke.json --timeout 60s");
    fill_disks(&mut network, &nodes);
    // A member's key does not open the reserve.
    assert_eq!(network.run("request send revoke.json --timeout 45s").expect(5).error().0, "disk_full");
    let sent = network.ok("request send revoke.json --key acme.key --timeout 90s").to_string();
    assert!(!sent.contains("warnings may be missing"), "{sent}");
}

#[test]
fn members_are_revoked_while_every_disk_is_full() {
    let nodes = ["acme", "bank", "city"];
    let mut network = Network::found(&nodes);
    network.change("organisation delegate city --timeout 60s");
    fill_disks(&mut network, &nodes);
    network.ok("member revoke clerk-city --alone --administrator city.key --timeout 90s");
    network.ok(&format!("member revoke clerk-bank {BOTH} --timeout 90s"));
    for revoked in ["city", "bank"] {
        network.run(&format!("get key --key clerk-{revoked}.key --timeout 60s")).expect(6);
    }
    // The reserve is not for other writes.
    assert_eq!(network.run("tx put key value --timeout 2s").expect(5).error().0, "disk_full");
}
