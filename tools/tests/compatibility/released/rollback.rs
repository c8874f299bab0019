//! A release refuses a migrated store. These tests follow the manual's ways back to it, and state sync between versions.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use quipu_ledger::store::Store;
use quipu_ledger::store::schema::Family;
use quipu_testkit::{Process, wait_for};

use super::network::{
    Version, contact, init_snapshot_learner, make_leader, released, restart_as, start_learner, start_released_network,
    status_of, stores_are_migrated,
};
use super::program;
use crate::cluster::NODES;
use crate::fixture::store_format;
use crate::run::daemon::free_address;
use crate::run::network::Network;
use crate::run::{number, said, text};

/// More than a run of the journal and a leaf of the index hold.
const KEYS: usize = 150;
/// What a node logs once it has installed a snapshot, in today's words and in those of `cee339a`.
const SYNCED: [&str; 2] = ["state sync complete", "the snapshot is whole"];

#[test]
#[ignore = "full tier: needs the released programs"]
fn nodes_go_back_by_joining_again_and_from_an_old_backup() {
    let network = start_released_network(2, &["default"]);
    write(&network, "before");
    let old_backup = create_backup(&network, "node2");
    for name in NODES {
        restart_as(&network, name, Version::Current);
    }
    write(&network, "after");
    make_leader(&network, "node3");

    let new_backup = create_backup(&network, "node1");
    network.ok("network stop node1");
    if stores_are_migrated() {
        assert_release_refuses(&network, "node1", 5);
        let refused = released(&network, &format!("backup verify {new_backup} --genesis genesis.toml"));
        assert!(refused.code != Some(0) && (refused.out + &refused.err).contains("format 5"));
    }

    // Every peer runs today's program, so the snapshot comes from a migrated store.
    init_snapshot_learner(&network, "joined");
    network.ok("node replace node1 joined/node.pub.toml");
    let joined = start_and_promote(&network, "joined", Version::Released);
    assert_synced(&joined);

    restore_with_release(&network, &old_backup, "restored");
    network.ok("node replace node2 restored/node.pub.toml");
    network.ok("network stop node2");
    let restored = start_and_promote(&network, "restored", Version::Released);

    for name in ["joined", "restored"] {
        lead_and_read(&network, name, &["before", "after"]);
    }
    stop_and_verify(&network, "joined", &joined, Version::Released);
    stop_and_verify(&network, "restored", &restored, Version::Released);
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn nodes_go_back_in_place() {
    let network = start_released_network(2, &["default"]);
    for name in NODES {
        restart_as(&network, name, Version::Current);
    }
    write(&network, "current");
    for name in NODES {
        restart_as(&network, name, Version::Released);
        lead_and_read(&network, name, &["current"]);
    }
    network.ok("network down");
    for name in NODES {
        released(&network, &format!("verify {name} --genesis genesis.toml")).expect(0);
    }
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn a_sole_voter_goes_back_through_an_export() {
    let network = Network::up(1);
    write(&network, "exported");
    network.ok(&format!("export {} --out chain.export", create_backup(&network, "node1")));
    write(&network, "later");
    released(&network, "import chain.export --genesis genesis.toml --dir imported").expect(0);
    restore_with_release(&network, "imported", "successor");
    network.ok("node add successor/node.pub.toml");
    let successor = start_and_promote(&network, "successor", Version::Released);
    lead_and_read(&network, "successor", &["exported", "later"]);

    let contact = contact(&network, "successor");
    released(&network, &format!("node remove node1 {contact}")).expect(0);
    network.ok("network stop node1");
    released(&network, &format!("tx put alone value --wait certified {contact}")).expect(0);
    stop_and_verify(&network, "successor", &successor, Version::Released);
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn a_current_node_joins_from_a_snapshot_of_released_nodes() {
    let network = start_released_network(2, &["default"]);
    write(&network, "before");
    init_snapshot_learner(&network, "joined");
    network.ok("node add joined/node.pub.toml");
    let joined = start_and_promote(&network, "joined", Version::Current);
    assert_synced(&joined);
    lead_and_read(&network, "joined", &["before"]);
    stop_and_verify(&network, "joined", &joined, Version::Current);
}

/// Writes [`KEYS`] keys with this prefix, and then enough blocks that a new learner asks for a snapshot.
fn write(network: &Network, prefix: &str) {
    let records = Vec::from_iter((0..KEYS).map(|item| format!(r#"{{"id": "{prefix}/{item}"}}"#)));
    network.write("items.ndjson", records.join("\n"));
    network.ok("tx import items.ndjson --key id");
    for item in 0..4 {
        network.ok(&format!("tx put {prefix}/{item} again --wait certified"));
    }
}

fn create_backup(network: &Network, name: &str) -> String {
    text(&network.ok(&format!("backup create --node {name} --key administrator.key"))["backup"])
}

fn restore_with_release(network: &Network, backup: &str, name: &str) {
    let node = format!("--name {name} --address {0} --listen {0}", free_address());
    released(network, &format!("backup restore {backup} {name} --genesis genesis.toml {node}")).expect(0);
    // The restored node's default port for health checks is not reserved for this test.
    let path = network.path(name).join("node.toml");
    let mut settings: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
    settings["operations"]["listen"] = free_address().into();
    fs::write(path, settings.to_string()).unwrap();
}

/// Returns once the node is a voter and has all blocks.
fn start_and_promote(network: &Network, name: &str, version: Version) -> Process {
    let process = start_learner(network, name, version);
    network.ok(&format!("node promote {name} --timeout 120s"));
    wait_for(&format!("{name} has backfilled"), || {
        let node = status_of(network, name);
        (!node["executed"].is_null() && node["arriving"].is_null()).then_some(()).ok_or(node)
    });
    process
}

fn assert_synced(node: &Process) {
    let log = node.log();
    assert!(SYNCED.iter().any(|message| log.contains(message)), "{log}");
}

/// Makes `name` the leader, and has it overwrite a key of each prefix and prove all of them.
fn lead_and_read(network: &Network, name: &str, prefixes: &[&str]) {
    make_leader(network, name);
    let contact = contact(network, name);
    for prefix in prefixes {
        network.ok(&format!("tx put {prefix}/70 {name} --wait certified {contact}"));
        let scan = network.ok(&format!("scan {prefix}/ --proof --limit 1000 {contact}"));
        assert_eq!(scan["entries"].as_array().unwrap().len(), KEYS);
    }
}

fn stop_and_verify(network: &Network, name: &str, node: &Process, version: Version) {
    node.stop();
    assert_eq!(store_format(&network.path(name)), version.store_format());
    let report = version.cli(network, &format!("verify {name} --genesis genesis.toml"));
    assert!(number(&report.expect(0).json()["transactions"]) > KEYS as u64);
}

/// Every record in a node's store, and the bytes of its other files. The released program opens RocksDB before it reads
/// the format, and RocksDB then renews its own manifest and logs, so the database's files cannot be compared.
fn contents(node: &Path) -> BTreeMap<String, Vec<u8>> {
    let data = node.join("data");
    let scratch = tempfile::tempdir().unwrap();
    let paths = fs::read_dir(node).unwrap().map(|entry| entry.unwrap().path());
    let files = paths.filter(|path| *path != data).chain([data.join("incarnation.toml")]);
    let mut contents =
        BTreeMap::from_iter(files.map(|path| (path.display().to_string(), fs::read(path).unwrap_or_default())));
    let store = Store::open_read_only(&data, scratch.path()).unwrap();
    for family in Family::ALL {
        for (key, value) in store.records(family).unwrap().map(Result::unwrap) {
            contents.insert(format!("{}/{}", family.name(), key.escape_ascii()), value.into());
        }
    }
    contents
}

/// Asserts that the released node refuses a store of this format, says why, and changes nothing.
pub(super) fn assert_release_refuses(network: &Network, name: &str, format: u32) {
    let before = contents(&network.path(name));
    let mut node = Command::new("timeout");
    node.arg("60").arg(program("quipu-node")).args(["run", "--dir", name]);
    let refused = said(node.current_dir(network.dir()));
    assert!(
        refused.code != Some(0)
            && refused.err.contains(&format!("has format {format}"))
            && refused.err.contains("later version"),
        "{}",
        refused.err
    );
    let after = contents(&network.path(name));
    let places = before.keys().chain(after.keys());
    let changed = Vec::from_iter(places.filter(|place| before.get(*place) != after.get(*place)));
    assert!(changed.is_empty(), "{changed:?}");
}
