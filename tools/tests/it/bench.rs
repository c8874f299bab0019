//! End to end: the reports of `quipu bench` on a one-node network, including while the node is paused.

use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use crate::run::network::Network;
use crate::run::text;
use serde_json::Value;

impl Network {
    fn bench(&self, words: &[&str]) -> Value {
        self.quipu(&[&["bench"], words].concat()).expect(0).json()
    }

    /// What it tells people, where `meanwhile` happens as soon as it sends.
    fn bench_while(&self, words: &[&str], meanwhile: impl FnOnce()) -> String {
        let mut bench = self
            .plain(&[&["bench"], words].concat())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut notes = BufReader::new(bench.stderr.take().unwrap()).lines();
        assert!(notes.any(|note| note.unwrap().starts_with("sending for")));
        meanwhile();
        let mut report = String::new();
        bench.stdout.take().unwrap().read_to_string(&mut report).unwrap();
        assert!(bench.wait().unwrap().success(), "{report}");
        report
    }

    /// To the one node, whether it answers or not.
    fn signal(&self, signal: &str) {
        let file = std::fs::read_to_string(self.path("node1/node.pid")).unwrap();
        let pid = file.split_whitespace().next().unwrap();
        assert!(Command::new("kill").args([signal, pid]).status().unwrap().success());
    }
}

fn count(report: &Value, name: &str) -> u64 {
    text(&report[name]).parse().unwrap()
}

#[test]
fn each_workload_counts_what_the_ledger_has() {
    let network = Network::up(1);
    let page = network.path("report.html");
    let html = page.to_str().unwrap();
    let put = network.bench(&[
        "--transactions",
        "500",
        "--clients",
        "16",
        "--keys",
        "zipf",
        "--html",
        html,
    ]);
    let drawn = std::fs::read_to_string(&page).unwrap();
    let saved = network.path("saved.json");
    std::fs::write(&saved, put.to_string()).unwrap();
    std::fs::remove_file(&page).unwrap();
    network
        .quipu(&["bench", "--render", saved.to_str().unwrap(), "--html", html])
        .expect(0);
    assert_eq!(
        std::fs::read_to_string(&page).unwrap(),
        drawn,
        "a saved report has the same page"
    );
    assert_eq!((count(&put, "committed"), count(&put, "failed")), (500, 0), "{put}");
    assert_eq!(put["reads"], Value::Null);
    let [node, client] = put["processes"].as_array().unwrap().as_slice() else {
        panic!("one node and the client: {put}")
    };
    assert_eq!(
        (text(&node["name"]), text(&client["name"])),
        ("node1".to_owned(), "client".to_owned())
    );
    assert!(
        node["written_per_transaction"].as_f64().unwrap() > 200.0,
        "at least the values: {node}"
    );
    assert!(node["resident_mib"].as_f64().unwrap() > 1.0, "{node}");
    for (stage, queue, service) in [
        ("admission", 500, 500),
        ("log", 500, 500),
        ("order", 500, 500),
        ("execution", 500, 500),
        ("answer", 500, 0),
        ("node", 0, 500),
    ] {
        let stage = node["stages"]
            .as_array()
            .unwrap()
            .iter()
            .find(|found| found["name"] == stage)
            .unwrap();
        for (what, expected) in [("queue_us", queue), ("service_us", service)] {
            let found = stage[what]["count"].as_str().map_or(0, |count| count.parse().unwrap());
            assert_eq!(found, expected, "{what} of {stage}");
        }
    }

    // Four accounts and 16 clients: some come too late, and each of them is counted as failed.
    let transfer = network.bench(&[
        "--workload",
        "transfer",
        "--transactions",
        "400",
        "--clients",
        "16",
        "--key-count",
        "4",
        "--value-bytes",
        "30",
    ]);
    let (committed, failed) = (count(&transfer, "committed"), count(&transfer, "failed"));
    assert_eq!(committed + failed, 400, "{transfer}");
    assert!(committed > 0 && failed > 0, "{transfer}");
    assert_eq!(
        transfer["failed_by_reason"]["requirement_failed"],
        failed.to_string().as_str()
    );
    assert_eq!(count(&transfer["reads"], "read"), 800, "two accounts each");

    let mixed = network.bench(&[
        "--workload",
        "mixed",
        "--transactions",
        "400",
        "--clients",
        "8",
        "--key-count",
        "100",
        "--reads",
        "25",
    ]);
    let read = count(&mixed["reads"], "read");
    assert_eq!(count(&mixed, "committed") + read, 400, "{mixed}");
    assert!((60..=140).contains(&read), "a quarter of 400 are reads: {mixed}");
    assert!(mixed["reads"]["latency_us"]["p50"].as_u64().unwrap() > 0, "{mixed}");
}

#[test]
fn runs_of_one_key_space_write_the_same_keys() {
    let network = Network::up(1);
    let words = ["--transactions", "3", "--key-space", "shared"];
    network.bench(&words);
    network.bench(&words);
    let history = network.quipu(&["history", "bench/shared/00000002"]).expect(0).json();
    assert_eq!(history["entries"].as_array().unwrap().len(), 2, "{history}");
    network
        .quipu(&["bench", "--workload", "transfer", "--key-space", "shared"])
        .expect(2);
}

#[test]
fn an_open_loop_shows_that_the_node_stood_still() {
    let network = Network::up(1);
    // Four may be on their way: all others that become due meanwhile cannot even be sent.
    let report = network.bench_while(&["--rate", "100", "--seconds", "3", "--clients", "4"], || {
        sleep(Duration::from_millis(500));
        network.signal("-STOP");
        sleep(Duration::from_millis(800));
        network.signal("-CONT");
    });
    let latency = report.lines().find(|line| line.starts_with("latency")).unwrap();
    let value = |name: &str| -> u64 {
        let rest = latency.split_once(name).unwrap().1;
        rest.split_whitespace().next().unwrap().parse().unwrap()
    };
    assert!(report.contains("committed  300 in"), "{report}");
    // A quarter became due while nothing was answered; each waited for what was left of it.
    assert!(value("p90 ") > 200_000, "{report}");
    assert!(value("max ") > 700_000, "{report}");
}

/// How much it bears is for a quiet machine to measure; here, that it bears it.
#[test]
fn a_network_that_is_offered_far_too_much_says_busy_keeps_its_leader_and_serves_others() {
    let network = Network::up(3);
    let file = network.path("modest.key");
    let file = file.to_str().unwrap();
    let key = network.quipu(&["key", "generate", file]).expect(0).json();
    network
        .quipu(&["member", "add", "modest", &text(&key["public"]), "--role", "writer"])
        .expect(0);
    let leader = network.leader();
    // The quick tier's nodes are not optimised, so less load is already several times what they can take.
    let rate = quipu_testkit::by_tier(20_000, 40_000);
    let flood = format!("--rate {rate} --clients 50000 --connections 8 --seconds 8");
    let report = network.bench_while(&flood.split(' ').collect::<Vec<_>>(), || {
        // An open loop sends nothing again: one *busy* would show.
        let modest = network.bench(&["--rate", "50", "--seconds", "2", "--key", file]);
        assert_eq!(count(&modest, "committed"), 100, "{modest}");
    });
    let line = |name: &str| report.lines().find(|line| line.starts_with(name)).unwrap_or_default();
    assert!(!line("committed").starts_with("committed  0 in"), "{report}");
    assert!(line("committed").contains(" 0 failed"), "{report}");
    assert!(line("rejected").ends_with(" busy"), "{report}");
    assert_eq!(network.leader(), leader);
}
