//! End to end: real nodes and files, a leader killed during writes, and every node's store verified afterwards.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use quipu_testkit::{by_tier, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::run::Rows as _;
use crate::run::network::{Network, listed, signal, wait_for_leader};
use crate::run::{daemon, number, said, text};

impl Network {
    /// Stops everything and verifies every copy; answers with the report of the first.
    fn down_and_verify(&self) -> Value {
        self.down();
        let verify = |node| self.ok(&format!("verify {node}/data --genesis genesis.toml"));
        let reports = ["node1", "node2", "node3"].map(verify);
        let sound = |report: &Value| report["ok"] == true && report["findings"].rows().is_empty();
        assert!(reports.iter().all(sound), "{reports:?}");
        reports.into_iter().next().unwrap()
    }
}

/// Records of which every key comes `repeats` times, in a file of the network.
fn records(network: &Network, name: &str, keys: usize, repeats: usize) -> String {
    let mut lines = String::new();
    for round in 0..repeats {
        for key in 0..keys {
            lines.push_str(&format!("{{\"id\": \"key-{key:04}\", \"round\": {round}}}\n"));
        }
    }
    network.write(name, lines);
    name.to_owned()
}

fn every_copy_proves_a_write_that_was_reported_as_certified(network: &Network) {
    let put = network.ok("tx put colour red --save red.signed --wait certified");
    assert!(number(&put["certified"]) >= number(&put["height"]), "{put}");
    // Where it was committed long ago, and where many are sent.
    let again = network.ok("tx submit red.signed --wait certified");
    assert!(number(&again["certified"]) >= number(&put["height"]), "{again}");
    let file = records(network, "many.ndjson", 20, 2);
    let many = network.ok(&format!("tx import {file} --key id --wait certified"));
    assert!(number(&many["certified"]) > number(&put["height"]), "{many}");
    let status = network.status();
    let knows = |node: &Value| number(&node["certified"]) >= number(&put["height"]);
    assert!(status.iter().all(knows), "{status:?}");
    let report = network.down_and_verify();
    assert!(number(&report["certified"]) >= number(&many["certified"]), "{report}");
}

fn nodes_that_something_else_runs_are_shown_as_they_stand(network: &Network) {
    assert_eq!(network.status()[0]["role"], "stopped");
    let node = daemon::start(network.dir(), "node1");
    assert_eq!(network.leader(), "node1");
    node.stop();
}

#[test]
fn one_transaction_from_put_to_history() {
    quipu_testkit::needs_quiet("it counts the ledger's transactions");
    let network = Network::up(3);
    let put = network.ok("tx put colour red --memo first");
    assert_eq!((text(&put["status"]), put["reason"].is_null()), ("applied".to_owned(), true));
    let got = network.ok("get colour");
    assert_eq!(
        (text(&got["key"]), text(&got["value"]), text(&got["namespace"])),
        ("colour".into(), "red".into(), "default".into())
    );
    assert_eq!(got["version"]["height"], put["height"]);
    assert_eq!(got["version"]["position"], put["position"]);
    let shown = network.quipu(&["tx", "show", &text(&put["id"])]).expect(0).json();
    assert_eq!((&shown["status"], &shown["height"]), (&put["status"], &put["height"]));

    let refused = network.run("tx put colour blue --if-absent").expect(6);
    assert_eq!(refused.error().0, "requirement_failed");
    assert_eq!(
        (text(&refused.json()["status"]), text(&refused.json()["reason"])),
        ("failed".into(), "requirement_failed".into())
    );
    let version = format!("{}.{}", text(&put["height"]), text(&put["position"]));
    network.ok(&format!("tx put colour blue --if-version {version}"));
    assert_eq!(text(&network.ok(&format!("get colour --at {}", text(&put["height"])))["value"]), "red");
    let history = network.ok("history colour");
    let values: Vec<String> = history["entries"].column("value");
    assert_eq!(values, ["red", "blue"]);
    assert_eq!(history["entries"][0]["deleted"], false);
    assert_eq!(history["entries"][0]["id"], put["id"]);

    network.ok("tx put ff00 00fe --hex");
    let scan = network.ok("scan");
    assert_eq!(scan["entries"][1]["key"]["hex"], "ff00");
    assert_eq!(scan["entries"][1]["value"]["hex"], "00fe");
    assert!(scan["next"].is_null());
    let page = network.ok("scan --limit 1");
    assert_eq!(page["next"], "colour");
    let past = network.quipu(&["scan", "--at", &text(&put["height"])]).expect(0).json();
    assert_eq!((text(&past["entries"][0]["value"]), &past["entries"][1]), ("red".into(), &Value::Null));
    assert_eq!(past["height"], put["height"]);
    network.run("scan --at 999999").expect(4);
    let raw = network.command(&["get", "ff00", "--hex", "--raw", "--consistency", "local"]).output().unwrap();
    assert_eq!(raw.stdout, [0x00, 0xfe]);

    let block = network.ok(&format!("block show {}", text(&put["height"])));
    for field in ["height", "hash", "previous", "term", "time", "kind"] {
        assert!(block[field].is_string(), "{field}: {block}");
    }
    assert_eq!((&block["transactions"][0], &block["kind"]), (&put["id"], &Value::from("transactions")));
    // The first block after a certificate stands carries it: this one, or one before it.
    let carried = block["certificate"].as_str().map(|height| height.parse::<u64>().unwrap());
    let own: u64 = text(&put["height"]).parse().unwrap();
    assert!(carried.is_none_or(|height| height < own), "{block}");
    let watched = network.run(&format!("watch --from {} --limit 2", text(&put["height"]))).expect(0);
    assert_eq!(watched.out.lines().count(), 2);
    let status = network.status();
    for field in ["name", "role", "term", "height", "executed", "tip", "quic", "data"] {
        assert!(status.iter().all(|node| node[field].is_string()), "{field}: {status:?}");
    }
    assert!(
        status
            .iter()
            .all(|node| node["pid"].is_u64() && node["http"].as_str().unwrap().starts_with("http://127.0.0.1:"))
    );

    exit_codes(&network);
    assert_eq!(text(&network.down_and_verify()["transactions"]), "5");
    unavailable(&network);
    every_copy_proves_a_write_that_was_reported_as_certified(&network);
}

/// What is not there, not allowed, or not this network's.
fn exit_codes(network: &Network) {
    for words in
        [&["get", "nope"][..], &["history", "nope"], &["block", "show", "99999"], &["get", "colour", "--at", "99999"]]
    {
        assert_eq!(network.quipu(words).expect(4).error().0, "not_found", "{words:?}");
    }
    let unknown_id = network.quipu(&["tx", "show", &"0".repeat(64)]).expect(4);
    assert_eq!(text(&unknown_id.json()["status"]), "not_found");
    let denied = network.run("tx put k v --namespace elsewhere").expect(6);
    assert_eq!(denied.error().0, "not_permitted");
    network.run("tx put k v --expires-in 24h").fails(6, "expiry_too_far");
    network.ok("key generate stranger.key");
    let stranger = network.run("get colour --key stranger.key --timeout 5s").expect(6);
    assert_eq!(stranger.error().0, "stranger");
    // Expired before it could be executed: the network says that it never will be, even when it is idle.
    let expired = network.run("tx put k v --expires-in 0s --save late.txs").expect(6);
    assert_eq!(expired.error().0, "expired");
    let never = network.run("tx show late.txs").expect(4);
    assert_eq!((text(&never.json()["status"]), never.error().0), ("never".into(), "never".into()));
    let running = network.run("verify node1/data --genesis genesis.toml").expect(1);
    assert_eq!(running.error().0, "in_use");
    assert!(text(&running.error_object()["hint"]).contains("`quipu verify node1`"));
    let unknown = network.run("network stop node9").expect(2);
    assert!(unknown.error().1.contains("node9"));
    // What was done is told, even where the answer cannot be.
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let mut put = network.command(&["tx", "put", "told", "yes"]);
    let put = put.stdout(full).output().unwrap();
    let err = String::from_utf8(put.stderr).unwrap();
    assert_eq!(put.status.code(), Some(1), "{err}");
    assert!(err.contains("was applied at height") && err.contains("standard output cannot be written"), "{err}");
}

/// No node runs: a transaction may be applied later, and its sender can find out.
fn unavailable(network: &Network) {
    network.run("get colour --timeout 500ms").fails(5, "unreachable");
    network.run("tx put later yes --timeout 500ms --save later.txs").expect(5);
    let begun = Instant::now();
    let cut_off = network.run("tx submit later.txs --timeout 2s").expect(5).error();
    assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
    assert!(!cut_off.1.contains("not tried"), "{cut_off:?}");
    let file = records(network, "later.ndjson", 2, 1);
    let import = network.quipu(&["tx", "import", &file, "--key", "id", "--timeout", "500ms"]);
    let import = import.expect(5).error();
    assert!(import.1.contains("no connection before the deadline"), "{import:?}");
    assert_eq!(network.run("network stop node1").expect(1).error().0, "not_running");
    network.ok("network up --detach");
    assert_eq!(network.run("network start node1").expect(1).error().0, "running");
    let possible = network.run("tx show later.txs").expect(4);
    assert_eq!(text(&possible.json()["status"]), "possible");
    let first = network.ok("tx submit later.txs");
    let second = network.ok("tx submit later.txs");
    assert_eq!((first["already"].as_bool(), second["already"].as_bool()), (Some(false), Some(true)));
    assert_eq!((&first["id"], &first["height"]), (&second["id"], &second["height"]));
}

#[test]
fn without_detach_the_nodes_stop_with_the_program() {
    let network = Network::none();
    let mut up = network
        .command(&["network", "up", "--nodes", "1"])
        .stdout(std::process::Stdio::piped())
        .stderr(std::process::Stdio::null())
        .spawn()
        .unwrap();
    let mut shown = String::new();
    std::io::BufRead::read_line(&mut std::io::BufReader::new(up.stdout.take().unwrap()), &mut shown).unwrap();
    let shown: Value = serde_json::from_str(&shown).unwrap();
    assert_eq!(
        (text(&listed(&shown)[0]["role"]), network.status()[0]["pid"].clone()),
        ("leader".into(), listed(&shown)[0]["pid"].clone())
    );
    kill_process(Pid::from_child(&up), Signal::INT).unwrap();
    assert_eq!(up.wait().unwrap().code(), Some(0));
    assert_eq!(text(&network.status()[0]["role"]), "stopped");
}

#[test]
fn an_import_survives_the_death_of_the_leader() {
    quipu_testkit::needs_quiet("it counts the ledger's transactions");
    let network = Network::up(3);
    let keys = by_tier(80, 400);
    let repeats = 20;
    let leader = wait_for_leader(|| network.status());
    let file = records(&network, "many.ndjson", keys, repeats);
    let import = network.command(&["tx", "import", &file, "--key", "id", "--save", "many.txs"]);
    let import = std::thread::spawn(move || {
        let mut import = import;
        said(&mut import)
    });
    // Its first transactions are under way once they are in the file.
    let saved = network.path("many.txs");
    wait_until("the import has begun", || {
        std::fs::metadata(&saved).is_ok_and(|file| file.len() >= 1_000 * keys as u64)
    });
    signal(&leader, Signal::KILL);
    let summary = import.join().unwrap().expect(0).json();
    let total = (keys * repeats).to_string();
    assert_eq!((text(&summary["submitted"]), text(&summary["applied"])), (total.clone(), total.clone()));
    assert_eq!((text(&summary["failed"]), text(&summary["already"])), ("0".to_owned(), "0".to_owned()));
    assert!(summary["seconds"].is_f64());

    // The same signed file once more, with the dead node back: nothing changes.
    network.quipu(&["network", "start", &text(&leader["name"])]).expect(0);
    let again = network.ok("tx submit many.txs");
    assert_eq!((text(&again["already"]), text(&again["applied"])), (total.clone(), "0".to_owned()));
    in_order(&network, &file);
    assert_eq!(text(&network.down_and_verify()["transactions"]), total);
}

/// Every key was written as often as the file says, in the order of the file.
fn in_order(network: &Network, file: &str) {
    let mut expected: HashMap<String, Vec<String>> = HashMap::new();
    for line in network.read_text(file).lines() {
        let record: Value = serde_json::from_str(line).unwrap();
        expected.entry(text(&record["id"])).or_default().push(line.to_owned());
    }
    for key in ["key-0000", "key-0007", &format!("key-{:04}", expected.len() - 1)] {
        let history = network.quipu(&["history", key]).expect(0).json();
        let values: Vec<String> = history["entries"].column("value");
        assert_eq!(values, expected[key], "{key}");
    }
}

#[test]
fn an_import_that_broke_off_goes_on() {
    let network = Network::up(1);
    let file = records(&network, "some.ndjson", 100, 10);
    let words = ["tx", "import", &file, "--key", "id", "--save", "some.txs"];
    network.quipu(&words).expect(0);
    // As if the import had been killed: half of it kept, the last line cut off, none of the rest sent.
    let saved = network.path("some.txs");
    let bytes = std::fs::read(&saved).unwrap();
    std::fs::write(&saved, &bytes[..bytes.len() / 2]).unwrap();
    assert_eq!(network.quipu(&words).expect(1).error().0, "exists");
    let summary = network.quipu(&[&words[..], &["--resume"]].concat()).expect(0).json();
    assert_eq!(text(&summary["submitted"]), "1000");
    let already: u64 = text(&summary["already"]).parse().unwrap();
    assert!((400..600).contains(&already), "{summary}");
    assert_eq!(std::fs::read_to_string(&saved).unwrap().lines().count(), 1001);

    let wrong = |text: &str| {
        network.write("wrong.ndjson", text);
        network.run("tx import wrong.ndjson --key id").expect(2).error().1
    };
    assert!(wrong("{\"id\":\"a\"}\nnonsense\n").contains("line 2 is not JSON"));
    assert!(wrong("{\"id\":\"a\"}\n{\"ix\":\"b\"}\n").contains("line 2 has no field 'id'"));
    assert!(wrong("\n\n").contains("holds no records"));
    network.run("get a").expect(4);
    let csv = network.path("some.csv");
    std::fs::write(&csv, "id,price\npear,3\nplum,4\n").unwrap();
    network.ok("tx import some.csv --key id");
    assert_eq!(text(&network.ok("get plum")["value"]), "{\"id\":\"plum\",\"price\":\"4\"}");

    network.down();
    tampered(&network);
    nodes_that_something_else_runs_are_shown_as_they_stand(&network);
}

/// A copy with one byte changed, and a copy of another network.
fn tampered(network: &Network) {
    let report = network.ok("verify node1 --genesis genesis.toml");
    let height = text(&report["height"]);
    let tip = text(&report["tip"]);
    let expect = |block: &str| network.quipu(&["verify", "node1", "--genesis", "genesis.toml", "--expect", block]);
    expect(&format!("{height}:{tip}")).expect(0);
    let cut = expect(&format!("99999:{tip}")).expect(3);
    assert_eq!(text(&cut.json()["findings"][0]["kind"]), "cut");
    assert_eq!(cut.error().0, "verification_failed");
    let other = expect(&format!("{height}:{}", "0".repeat(64))).expect(3);
    assert_eq!(text(&other.json()["findings"][0]["kind"]), "unexpected_block");
    let foreign = Network::created(1);
    let genesis = foreign.path("genesis.toml").display().to_string();
    let said = network.quipu(&["verify", "node1", "--genesis", &genesis]).expect(3);
    assert_eq!(text(&said.json()["findings"][0]["kind"]), "other_network");
}
