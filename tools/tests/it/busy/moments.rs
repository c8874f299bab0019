//! Commands that read two values at different moments. A proxy moves those moments apart.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;
use std::{fs, thread};

use quipu_client::protocol::{Consistency, RequestBody, ResponseBody, SyncResponse};
use quipu_crypto::id::Height;
use quipu_ledger::rule_list::RULES_PREFIX;
use quipu_testkit::wait_for;

use crate::false_node::Request;
use crate::linked::one_network::with_a_restored_shard;
use crate::load::keep_busy;
use crate::proxy::Proxy;
use crate::run::network::Network;
use crate::run::{Rows as _, assert_has, number};

#[test]
fn top_does_not_take_a_late_answer_for_a_lag_of_the_other_nodes() {
    let network = Network::up(3);
    let writer = keep_busy(network.dir(), "default");
    let distant = Proxy::start(&network, "node1", "client.key", |request, forward| {
        thread::sleep(Duration::from_millis(300));
        forward(request)
    });
    let stuck = Proxy::start(&network, "node3", "client.key", |request, forward| {
        let mut response = forward(request);
        if let ResponseBody::Status(status) = &mut response {
            status.executed.height = Height(1);
        }
        response
    });
    let contacts = format!("{},{}", distant.contact, stuck.contact);
    wait_for("only the stuck node is behind", || {
        let nodes = network.ok(&format!("top --once --timeout 60s --contact {contacts}"))["nodes"].take();
        let heights = Vec::from_iter(nodes.rows().iter().map(|node| number(&node["executed"])));
        let is_behind = Vec::from_iter(nodes.column("behind").iter().map(|behind| behind != "0"));
        (heights[0] > heights[1] && is_behind == [false, false, true]).then_some(()).ok_or(nodes)
    });
    writer.wait_for_writes(1);
}

#[test]
fn one_round_of_the_feeder_covers_the_acknowledged_writes() {
    let network = Network::created(1);
    network.ok_all(&["network up --detach --witnesses 1", "network stop feeder --kill"]);
    let writer = keep_busy(network.dir(), "default");
    // The node seems to have no certificate until it has caught up for a linearizable read.
    let has_caught_up = AtomicBool::new(false);
    let lagging = Proxy::start(&network, "node1", "client.key", move |request, forward| {
        if let Request::Call(RequestBody::Get { key, consistency: Consistency::Linearizable, .. }) = &request {
            has_caught_up.fetch_or(key == b"-", Ordering::Relaxed);
        }
        let mut response = forward(request);
        if let ResponseBody::Status(status) = &mut response
            && !has_caught_up.load(Ordering::Relaxed)
        {
            status.certified = Height::ZERO;
        }
        response
    });
    let written = network.ok("tx put key value");
    let fed = network
        .ok(&format!("witness feed --witnesses witnesses.toml --once --timeout 60s --contact {}", lagging.contact));
    assert!(number(&fed["height"]) >= number(&written["height"]), "{fed}");
    writer.wait_for_writes(1);
}

/// A node reports a block as certified before it has stored the certificate.
#[test]
fn an_export_and_the_feeder_wait_until_the_node_has_stored_its_certificate() {
    let network = Network::created(1);
    network.ok_all(&["network up --detach --witnesses 1", "network stop feeder --kill"]);
    let writer = keep_busy(network.dir(), "default");
    let is_stored = AtomicBool::new(false);
    let slow_disk = Proxy::start(&network, "node1", "client.key", move |request, forward| match forward(request) {
        // Of any two requests in a row, the first comes too early.
        ResponseBody::Supply(SyncResponse::Headers(_)) if !is_stored.fetch_not(Ordering::Relaxed) => {
            ResponseBody::Supply(SyncResponse::Headers(None))
        }
        response => response,
    });
    let contact = &slow_disk.contact;
    let written = number(&network.ok("tx put key value")["height"]);
    let fed = network.ok(&format!("witness feed --witnesses witnesses.toml --once --timeout 60s --contact {contact}"));
    assert!(number(&fed["height"]) >= written, "{fed}");
    network.ok(&format!("export {contact} --out chain.export --timeout 60s"));
    let report = network.ok("verify chain.export --genesis genesis.toml --certified");
    assert_eq!(report["certified"], report["height"]);
    writer.wait_for_writes(1);
}

/// Stands in for the node of `shard1`, and removes `shard2` before it passes on the first request that `is_due`.
fn removing_shard2(network: &Network, is_due: fn(&Request) -> bool) -> (Proxy, Arc<Once>) {
    let removal = Arc::new(Once::new());
    let has_removed = Arc::clone(&removal);
    let command = Mutex::new(network.command(&["shard", "remove", "shard2", "--timeout", "120s"]));
    let proxy = Proxy::start(network, "shard1/node1", "client.key", move |request, forward| {
        if is_due(&request) {
            removal.call_once(|| assert!(command.lock().unwrap().output().unwrap().status.success()));
        }
        forward(request)
    });
    (proxy, has_removed)
}

const VERIFY_SHARD2: &str = "verify node1 --genesis shard2/genesis.toml --key client.key --timeout 120s";

#[test]
fn buckets_that_move_between_the_reads_of_two_shards_are_no_fault() {
    let network = Network::sharded(2);
    let (late, removal) = removing_shard2(&network, |_| true);
    let verified = network.ok(&format!("{VERIFY_SHARD2} --linked {} genesis.toml", late.contact));
    assert!(removal.is_completed());
    assert_eq!(verified["shards"][0]["served"], "4096");
}

/// The other side of the fork could hide it from a second verification.
#[test]
fn a_verification_that_finds_a_fork_is_not_repeated_for_moving_buckets() {
    let network = Network::sharded(2);
    let write_and_stop = || {
        network.ok("network up --dir shard2 --detach");
        (0..100).find(|key| network.ok(&format!("tx put {key} v --wait certified"))["shard"] == "shard2").unwrap();
        network.ok("network down --dir shard2");
    };
    network.ok("network down --dir shard2");
    network.copy("shard2", ".earlier");
    write_and_stop();
    network.ok("export shard2/node1 --out lost.export");
    fs::remove_dir_all(network.path("shard2")).unwrap();
    fs::rename(network.path(".earlier"), network.path("shard2")).unwrap();
    write_and_stop();
    network.ok("network up --dir shard2 --detach");

    let (late, _) = removing_shard2(&network, |_| true);
    let line = format!("{VERIFY_SHARD2} --against lost.export --linked {} genesis.toml", late.contact);
    let first = network.run(&line).expect(3).json();
    assert_eq!(first["shards"][0]["conflicts"].rows().len(), 1, "{first}");
}

#[test]
fn doctor_finds_no_fault_in_buckets_that_move_between_its_reads() {
    let network = Network::sharded(2);
    // The command reads a shard's rules after its buckets, and before the next shard.
    let (late, removal) = removing_shard2(
        &network,
        |request| matches!(request, Request::Call(RequestBody::Scan { prefix, .. }) if prefix == RULES_PREFIX.as_bytes()),
    );
    network.configure("shard1/node1", |config| format!("contacts = [{:?}]\n{config}", late.contact));
    let found = network.run("doctor shard1/node1 --key client.key --timeout 120s").out;
    assert!(removal.is_completed());
    assert!(found.contains("\"shards\"") && !found.contains("buckets of default"), "{found}");
}

#[test]
fn a_restored_shard_is_still_a_fault_when_it_is_read_again() {
    let (network, _) = with_a_restored_shard();
    assert_has(&network.run("doctor .").expect(1).out, "served by both shard1 and south");
    let others = "--linked node1 shard1/genesis.toml --linked node1 south/genesis.toml";
    assert_eq!(network.run(&format!("{VERIFY_SHARD2} {others}")).expect(3).error().0, "two_owners");
}
