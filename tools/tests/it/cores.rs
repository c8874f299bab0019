//! Nodes that plan for many cores, under a load that is heavy enough for their pools.

use std::collections::BTreeMap;

use quipu_testkit::{wait_for, wait_until};
use rustix::process::Signal;
use serde_json::Value;

use crate::run::network::{Network, signal};
use crate::run::{Rows as _, number, text};

const LOAD: &str = "bench --senders 20 --keys random --operations 4 --clients 512 --transactions 3000 --timeout 120s";

/// The number of threads with each name, without its digits.
fn threads(node: &Value) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for thread in std::fs::read_dir(format!("/proc/{}/task", node["pid"])).unwrap() {
        let name = std::fs::read_to_string(thread.unwrap().path().join("comm")).unwrap_or_default();
        *counts.entry(name.trim_end_matches(|it: char| !it.is_alphabetic()).to_owned()).or_default() += 1;
    }
    counts
}

#[test]
fn the_pools_follow_the_setting_and_agree_with_a_small_node_through_a_kill_of_the_leader() {
    let network = Network::created(3);
    network.configure("node1", |config| format!("cores = 16\n{config}"));
    network.configure("node2", |config| format!("cores = 16\n{}", config.replace("threads = 0", "threads = 3")));
    network.configure("node3", |config| format!("cores = 2\n{config}"));
    network.ok("network up --detach");
    let status = Value::from(network.status());
    let pools = |name| {
        let threads = threads(status.row("name", name));
        ["verify", "execute", "rocksdb:low", "http"].map(|pool| threads.get(pool).copied().unwrap_or(0))
    };
    wait_for("the threads have their names", || {
        let found = ["node1", "node2", "node3"].map(pools);
        // Blocking tasks add HTTP threads.
        let is_right =
            found.map(|[verify, execute, merge, _]| [verify, execute, merge]) == [[8, 8, 6], [8, 3, 6], [0, 0, 1]];
        if is_right && found[0][3] >= 4 { Ok(()) } else { Err(found) }
    });

    let first = network.ok(LOAD);
    for name in ["node1", "node2"] {
        let groups = &first["processes"].row("name", name)["threads"];
        assert!(groups.as_array().unwrap().iter().any(|group| text(&group["name"]).starts_with("verify")), "{groups}");
    }
    if network.genesis("").is_bft() {
        return;
    }
    let leader = network.leader();
    let height = || number(&Value::from(network.status()).row("name", &leader)["height"]);
    let before = height();
    let second = std::thread::scope(|scope| {
        let load = scope.spawn(|| network.ok(LOAD));
        wait_until("the load has begun", || height() > before + 2);
        signal(status.row("name", &leader), Signal::KILL);
        load.join().unwrap()
    });
    assert_eq!([&first, &second].map(|report| number(&report["committed"])), [3000, 3000]);
    network.ok(&format!("network start {leader}"));
    let last = number(&network.ok("tx put last value --wait certified")["height"]);
    wait_until("all have executed it", || network.status().iter().all(|node| number(&node["executed"]) >= last));
    network.down();
    // A replay on one node's copy must give the results that it has stored, and that the others have signed.
    for name in ["node1", "node2", "node3"] {
        network.ok(&format!("verify {name} --genesis genesis.toml"));
    }
}
