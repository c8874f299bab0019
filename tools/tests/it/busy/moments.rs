//! Commands that read two values at different moments. A proxy moves those moments apart.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Once};
use std::thread;
use std::time::Duration;

use quipu_client::protocol::{Consistency, RequestBody, ResponseBody};
use quipu_crypto::id::Height;
use quipu_testkit::wait_for;

use crate::false_node::Request;
use crate::load::keep_busy;
use crate::proxy::Proxy;
use crate::run::network::Network;
use crate::run::{Rows as _, number};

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

#[test]
fn buckets_that_move_between_the_reads_of_two_shards_are_no_fault() {
    let network = Network::sharded(2);
    let removal = Arc::new(Once::new());
    let has_removed = Arc::clone(&removal);
    let command = Mutex::new(network.command(&["shard", "remove", "shard2", "--timeout", "120s"]));
    let late = Proxy::start(&network, "shard1/node1", "client.key", move |request, forward| {
        removal.call_once(|| assert!(command.lock().unwrap().output().unwrap().status.success()));
        forward(request)
    });
    let second = "node1 --genesis shard2/genesis.toml --key client.key --timeout 120s";
    let verified = network.ok(&format!("verify {second} --linked {} genesis.toml", late.contact));
    assert!(has_removed.is_completed());
    assert_eq!(verified["shards"][0]["served"], "4096");
}

#[test]
fn doctor_finds_no_fault_in_buckets_while_they_move() {
    let network = Network::sharded(2);
    thread::scope(|scope| {
        let mover = scope.spawn(|| network.ok("shard remove shard2 --timeout 120s"));
        while !mover.is_finished() {
            let found = network.run("doctor .");
            assert!(found.out.contains("\"shards\"") && !found.out.contains("buckets of default"), "{}", found.out);
        }
    });
}
