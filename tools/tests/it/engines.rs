//! The engine and the links of each node, as the command line, the HTTP API and the metrics show them.

use quipu_testkit::{http, wait_for};
use serde_json::{Value, json};

use crate::run::Rows as _;
use crate::run::network::{Network, listed};
use crate::run::{daemon, text};

/// One field of every node.
fn column(status: &Value, field: &str) -> Value {
    listed(status).iter().map(|node| node[field].clone()).collect()
}

/// Polls until each node's `reaches` is as expected, and returns that status.
fn wait_for_links(expected: &Value, read: impl Fn() -> Value) -> Value {
    wait_for("the links are as expected", || match read() {
        status if column(&status, "reaches") == *expected => Ok(status),
        status => Err(status),
    })
}

#[test]
fn up_sets_keeps_and_changes_the_engine() {
    let network = Network::created(1);
    let up = |options: &[&str]| network.quipu(&[&["network", "up", "--nodes", "1", "--detach"], options].concat());
    let first = up(&["--engine", "paxos"]).expect(0).json();
    assert_eq!(column(&first, "engine"), json!(["paxos"]));
    network.ok("tx put colour red");
    for options in [&[][..], &["--engine", "paxos"]] {
        let same = up(options).expect(0).json();
        assert_eq!(column(&same, "engine"), json!(["paxos"]));
        assert_eq!(column(&same, "pid"), column(&first, "pid"));
    }
    up(&["--engine", "pbft"]).expect(2);
    assert_eq!(column(&up(&["--engine", "raft"]).expect(0).json(), "engine"), json!(["raft"]));
    assert_eq!(network.ok("get colour")["value"], "red");
}

#[test]
fn a_cut_link_and_mixed_engines_are_shown_everywhere() {
    let network = Network::up(3);
    let status = || network.ok("network status --timeout 1s");
    let all = json!([["node2", "node3"], ["node1", "node3"], ["node1", "node2"]]);
    let healthy = wait_for_links(&all, status);
    assert_eq!(column(&healthy, "engine"), json!(["raft", "raft", "raft"]));
    assert_eq!(healthy["cut_links"], json!([]));

    // node3 moves to an address that only node2 knows. node1 and the clients learn about it through node2.
    let node3 = network.ok("node list")["nodes"][2].clone();
    let key = text(&node3["key"]);
    let address = text(&node3["address"]);
    let moved = address.replace("127.0.0.1", "127.0.0.2");
    network.down();
    network.configure("node3", |config| format!("engine = 'paxos'\n{}", config.replacen(&address, &moved, 1)));
    network
        .configure("node2", |config| format!("contacts = ['{key}@{moved}']\n{}", config.replace("contacts = []", "")));
    let _daemons = ["node1", "node2", "node3"].map(|node| daemon::start(network.dir(), node));
    let line = json!([["node2"], ["node1", "node3"], ["node2"]]);
    // With the genesis file, the command does not take the unreachable node for a stopped one.
    let cut =
        wait_for_links(&line, || network.ok("--network genesis.toml network status --key client.key --timeout 500ms"));
    assert_eq!(column(&cut, "engine"), json!(["raft", "raft", "paxos"]));
    assert_eq!(cut["cut_links"], json!([["node1", "node3"]]));

    std::thread::scope(|scope| {
        scope.spawn(|| {
            let doctor = network.run("doctor node2").json();
            let check = |name: &str| {
                let check = doctor["checks"].row("check", name);
                (text(&check["verdict"]), text(&check["detail"]))
            };
            let warning = |detail: &str| ("doubtful".to_owned(), detail.to_owned());
            assert_eq!(check("links"), warning("1 of 3 cut; node1: cut off from node3; node3: cut off from node1"));
            assert_eq!(check("engine"), warning("raft on node1, node2; paxos on node3"));
        });
        let api = text(&listed(&healthy)[0]["http"]);
        let nodes = wait_for_links(&line, || http::get(&api, "/v1/nodes").json());
        assert_eq!(column(&nodes, "engine"), json!(["raft", "raft", "paxos"]));
        let config = quipu_node::config::ConfigFile::read(&network.path("node1")).unwrap();
        let metrics = http::get(config.operations.listen.unwrap(), "/metrics").text();
        for sample in [
            r#"quipu_engine_info{engine="raft"} 1"#,
            r#"quipu_peer_reachable{peer="node2"} 1"#,
            r#"quipu_peer_reachable{peer="node3"} 0"#,
            r#"quipu_peer_link_cut{peer="node2"} 0"#,
            r#"quipu_peer_link_cut{peer="node3"} 1"#,
        ] {
            assert!(metrics.lines().any(|line| line == sample), "{sample}: {metrics}");
        }
        let api = text(&listed(&healthy)[2]["http"]);
        let own = http::get(&api, "/v1/status").json();
        assert_eq!((&own["engine"], &own["reaches"]), (&json!("paxos"), &json!(["node2"])));
    });
}
