//! The log explains slow writes and changes of leader.

use std::collections::BTreeSet;
use std::fs;

use quipu_consensus::engine::EngineKind;
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::config::http::HttpSettings;
use quipu_node::config::{CONFIG_FILE, ConfigFile, LogFormat};
use quipu_testkit::{http, reserve_address, wait_for};
use rustix::process::Signal;
use serde_json::Value;

use crate::processes::Processes;

const STAGES: [&str; 7] = ["admission", "queue", "ordering", "disk", "commit", "execution", "response"];

fn make(count: usize) -> Processes {
    Processes::make(
        count,
        |_| {},
        |config| {
            config.log_format = LogFormat::Json;
            config.http = Some(HttpSettings::local(reserve_address().port()));
        },
    )
}

fn start(engine: EngineKind) -> Processes {
    let mut network = make(3);
    if engine == EngineKind::Bft {
        network.found_with_bft();
    }
    for node in 0..3 {
        if !network.genesis.is_bft() {
            network.set_engine(node, engine);
        }
        network.launch(node);
    }
    network
}

/// Waits until all nodes agree on a leader.
fn leader(network: &Processes) -> usize {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let statuses = network.converged(&network.client()).await;
        statuses[0].leader.unwrap().0 as usize - 1
    })
}

/// The fields of a node's lines whose message starts with `message`.
fn lines(network: &Processes, node: usize, message: &str) -> Vec<Value> {
    let log = network.logged(node);
    let all = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    all.map(|mut line| line["fields"].take())
        .filter(|fields| fields["message"].as_str().unwrap().starts_with(message))
        .collect()
}

fn wait_for_line(network: &Processes, node: usize, message: &str, field: &str, value: &str) -> Value {
    wait_for(message, || {
        let lines = lines(network, node, message);
        lines.iter().find(|line| line[field] == value).cloned().ok_or(lines)
    })
}

/// Submits over HTTP, gives up after `seconds`, and returns the status.
fn submit(network: &Processes, node: usize, transaction: &SignedTransaction, seconds: u32) -> u16 {
    let address = ConfigFile::read(&network.dir(node)).unwrap().http.unwrap().listen;
    let headers = [("Content-Type", "application/octet-stream"), ("X-Request-Id", "r1")];
    let line = format!("POST /v1/transactions?timeout={seconds}");
    http::request(address, &line, &headers, transaction.bytes()).unwrap().status
}

fn slow_line(network: &Processes, node: usize, transaction: &SignedTransaction) -> Value {
    let line = wait_for_line(network, node, "slow write", "id", &transaction.id().to_string());
    let stages = STAGES.map(|stage| line[format!("{stage}_ms")].as_u64().unwrap());
    assert_eq!(line["total_ms"], stages.iter().sum::<u64>());
    assert_eq!([&line["member"], &line["request_id"]], ["client", "r1"]);
    line
}

fn check_outage(engine: EngineKind) {
    let mut network = start(engine);
    let node = leader(&network);
    let others = Vec::from_iter((0..3).filter(|other| *other != node));
    let name = |node: usize| format!("node{}", node + 1);
    let role = wait_for_line(&network, others[0], "role, term", "leader_name", &name(node));
    assert_eq!(role["leader"], (node + 1).to_string());
    wait_for_line(&network, others[0], "peer is up", "peer_name", &name(node));

    let writes = Vec::from_iter((0..60).map(|key| network.put(&key.to_string(), "v")));
    others.iter().for_each(|other| network.process(*other).pause());
    for write in writes.iter().chain(&writes) {
        assert_eq!(submit(&network, node, write, 0), 202);
    }
    let address = ConfigFile::read(&network.dir(node)).unwrap().http.unwrap().listen;
    let read =
        std::thread::spawn(move || http::request(address, "GET /v1/state/default/0", &[("X-Request-Id", "r2")], b""));
    assert_eq!(submit(&network, node, &writes[0], 1), 202);
    read.join().unwrap().unwrap();
    assert_eq!(wait_for_line(&network, node, "slow read", "request_id", "r2")["outcome"], "no_leader");
    let step_down = wait_for_line(&network, node, "stepped down", "reason", "no_quorum");
    assert!(others.iter().any(|other| step_down["silent_peers"].as_str().unwrap().contains(&name(*other))));
    others.iter().for_each(|other| network.process(*other).resume());

    let line = slow_line(&network, node, &writes[0]);
    assert_eq!(line["outcome"], "applied");
    assert!(line["slowest_stage"] == "commit" || line["slowest_stage"] == "ordering", "{line}");
    network.wait_for_log(node, "more writes were slow");
    let last = leader(&network);
    network.stop(last);
    wait_for_line(&network, last, "stepped down", "reason", "shutdown");
    network.stop(node);

    let logged = lines(&network, node, "slow write");
    let summaries = lines(&network, node, "more writes");
    let ids = BTreeSet::from_iter(logged.iter().map(|line| line["id"].as_str()));
    let suppressed: u64 = summaries.iter().map(|line| line["suppressed"].as_u64().unwrap()).sum();
    assert_eq!([ids.len(), logged.len()], [writes.len() - suppressed as usize; 2]);
    assert!(others.iter().all(|other| lines(&network, *other, "slow write").is_empty()));
}

#[test]
fn an_outage_is_explained_and_each_write_is_logged_or_counted_once() {
    check_outage(EngineKind::Raft);
}

#[test]
fn a_slow_disk_is_named_and_a_reload_changes_the_threshold() {
    if !quipu_testkit::can_run("strace", &["true"], "strace cannot trace here") {
        return;
    }
    let mut network = make(1);
    network.launch_with_faults(0, "fdatasync:delay_exit=300000");
    let path = network.dir(0).join(CONFIG_FILE);
    let config = fs::read_to_string(&path).unwrap();
    let writes = [0, 30_000, 100].map(|ms| {
        leader(&network);
        fs::write(&path, format!("{config}\n[timing]\nslow_write_ms = {ms}\n")).unwrap();
        network.process(0).signal(Signal::HUP);
        network.wait_for_log(0, &format!("\"slow_write_ms\":{ms}"));
        let write = network.put("key", &ms.to_string());
        assert_eq!(submit(&network, 0, &write, 30), 200);
        write
    });
    let line = slow_line(&network, 0, &writes[2]);
    assert!(line["disk_ms"].as_u64().unwrap() >= 290, "{line}");
    assert_eq!(lines(&network, 0, "slow write"), [line]);
    assert!(!network.logged(0).contains("other changes"));
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn an_outage_is_explained_with_paxos_and_bft() {
        check_outage(EngineKind::Paxos);
        check_outage(EngineKind::Bft);
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn a_write_without_an_outcome_is_logged_at_its_timeout_or_at_a_stop() {
        let mut network = start(EngineKind::Raft);
        let node = (leader(&network) + 1) % 3;
        [1, 2].iter().for_each(|offset| network.kill((node + offset) % 3));
        for reason in ["timeout", "stopping"] {
            let write = network.put(reason, "v");
            assert_eq!(submit(&network, node, &write, 1), 202);
            if reason == "stopping" {
                network.stop(node);
            }
            let line = slow_line(&network, node, &write);
            assert_eq!([&line["outcome"], &line["reason"], &line["slowest_stage"]], ["unknown", reason, "ordering"]);
        }
    }
}
