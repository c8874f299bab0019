//! Links, relays and imports while one of three ledgers is down, and after buckets have moved.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use quipu_client::linked::{Ledgers, LinkedError, Phase};
use quipu_ledger::intent::IntentStatus;
use quipu_testkit::{Process, http, reserve_address, wait_for, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::run::network::{Network, listed, signal};
use crate::run::{Rows as _, number, text, words};

const IMPORT: &str = "--network north tx import records.csv --key id --value value --save journal --resume";

/// The running ledgers `north`, `east` and `south`, which have the same keys and no links.
fn three_ledgers() -> Network {
    let names = ["north", "east", "south"];
    let net = Network::ledgers(&names);
    for name in names {
        net.ok(&format!("--network {name} network up --detach"));
    }
    net
}

fn node(net: &Network, ledger: &str) -> Value {
    listed(&net.ok(&format!("--network {ledger} network status")))[0].clone()
}

fn in_doubt(net: &Network, ledger: &str) -> usize {
    net.ok(&format!("--network {ledger} intent list"))["intents"].rows().len()
}

/// Writes an input that gives each of `keys` keys the values 0, 1 and 2.
fn write_records(net: &Network, keys: usize) {
    let rows = (0..keys * 3).map(|index| format!("k{},{}\n", index / 3, index % 3));
    net.write("records.csv", format!("id,value\n{}", String::from_iter(rows)));
}

fn values(net: &Network, line: &str) -> Vec<String> {
    let listing = net.ok(&format!("--network north {line}"));
    listing["entries"].column("value")
}

#[test]
fn a_ledger_that_is_down_keeps_only_its_own_locks() {
    let net = three_ledgers();
    let north = |line: &str| net.ok(&format!("--network north {line}"));
    north("link add east --both");
    north("link add south --both");
    for name in ["a", "b"] {
        net.write("leg", json!([{"op": "put", "key": name, "value": "1"}]).to_string());
        north(&format!(
            "intent new {name} --leg north client leg --leg east client leg --leg south client leg --deadline 1h"
        ));
        north(&format!("intent sign {name}"));
        north(&format!("intent send {name} --until decided"));
    }
    let south = node(&net, "south");
    // These names make the folder pass for a sharded development network.
    for (target, name) in [("north", "shard1"), ("south", "shard2"), ("north/genesis.toml", "genesis.toml")] {
        std::os::unix::fs::symlink(target, net.path(name)).unwrap();
    }
    assert_eq!(in_doubt(&net, "."), 4);
    signal(&south, Signal::STOP);
    finish_one_with_the_library(&net);
    let metrics = reserve_address();
    let line = format!("--network east relay --timeout 1s --after 1ms --metrics {metrics}");
    let relay = Process::spawn(net.command(&words(&line)), &net.path("relay.log"));
    wait_until("the ledgers that are up have no locks", || in_doubt(&net, "north") + in_doubt(&net, "east") == 0);
    let metric = |name| relay_metric(metrics, name);
    wait_until("the metrics show the outage", || {
        ["ledgers", "unreachable_ledgers", "intents_in_doubt"].map(metric) == [3, 1, 0]
    });
    let errors = metric("errors_total");
    assert!(errors > 0, "the intent cannot end on the third ledger");
    // The metrics below show that the relayer survives this.
    relay.signal(Signal::HUP);
    signal(&south, Signal::CONT);
    wait_until("the third has none", || in_doubt(&net, "south") == 0);
    // A slow commit may take effect after the relayer has counted a timeout.
    wait_until("the metrics show the recovery", || {
        metric("unreachable_ledgers") == 0 && metric("commits_total") + metric("errors_total") >= errors + 2
    });
    assert_eq!(metric("aborts_total"), 0);
    assert_eq!(net.ok("--network south get a")["value"], "1");

    // Only `south` has the locks of this intent, and `east` has no link to it.
    north("intent new c --home north --leg south client leg --deadline 1h");
    assert!(relay.terminate().success(), "SIGTERM ends the relayer cleanly");
    north("intent sign c");
    north("intent send c --until prepared");
    assert_eq!(net.ok("--network east relay --once")["decision"], "commit");
}

/// Scrapes the relayer's metric `quipu_relay_NAME`.
fn relay_metric(address: SocketAddr, name: &str) -> u64 {
    http::get(address, "/metrics").metric(&format!("quipu_relay_{name}"))
}

/// Relays an intent with a timeout that is shorter than that of a request.
fn finish_one_with_the_library(net: &Network) {
    let ledger = crate::load::ledger(&net.path("north"), &net.path("client.key"), Duration::from_secs(120));
    let ledgers = Ledgers::new(ledger);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (signed, _) = runtime.block_on(ledgers.first().open_intents()).unwrap().remove(0);
    wait_for("two ledgers have committed, and the error names the third", || {
        let mut run = ledgers.relay(&signed);
        let error = runtime.block_on(run.run(Phase::Finished, Duration::from_secs(1))).unwrap_err();
        assert!(matches!(error, LinkedError::InDoubt(..)), "{error}");
        let committed = run.progress().statuses.values().filter(|status| **status == Some(IntentStatus::Committed));
        (committed.count() == 2 && error.to_string().contains("south")).then_some(()).ok_or(error)
    });
}

#[test]
fn an_import_fills_the_shards_that_are_up_and_resumes_with_the_rest() {
    let net = three_ledgers();
    net.ok("--network north shard init east south");
    write_records(&net, 60);
    let south = node(&net, "south");
    signal(&south, Signal::STOP);
    let held_back = wait_for("only the records of one shard are left", || {
        let failed = net.run(&format!("{IMPORT} --timeout 1s")).expect(5);
        let left = number(&failed.json()["unresolved"]);
        (failed.json()["submitted"] == "180" && left < 180 && failed.err.contains("south"))
            .then_some(left)
            .ok_or(failed.err)
    });
    signal(&south, Signal::CONT);
    assert!((1..=held_back).contains(&number(&net.ok(IMPORT)["applied"])));
    assert_eq!(values(&net, "scan"), ["2"; 60]);

    // A crash can lose the lines that are not synced, and tear the last one.
    let journal = net.read_text("journal");
    let attempts = journal.split_inclusive('\n').filter(|line| !line.contains("applied"));
    net.write("journal", String::from_iter(attempts) + "17 app");
    assert_eq!(net.ok(IMPORT)["already"], "180");
    assert_eq!(values(&net, "history k5"), ["0", "1", "2"]);
    signal(&south, Signal::STOP);
    assert_eq!(net.ok(IMPORT)["already"], "180");

    let code = |line: &str| net.run(line).expect(1).error().0;
    assert_eq!(code(&IMPORT.replace(" --resume", "")), "exists");
    assert_eq!(code(&IMPORT.replace("--value value", "--value id")), "resume");
    assert_eq!(code(&IMPORT.replace("journal", "records.csv")), "format");
    let held = fs::File::open(net.path("journal")).unwrap();
    held.lock().unwrap();
    assert_eq!(code(IMPORT), "in_use");
}

#[test]
fn a_link_keeps_what_no_option_changes() {
    let net = three_ledgers();
    let north = |line: &str| net.ok(&format!("--network north {line}"));
    let link = |from: &str, name: &str| {
        let links = net.ok(&format!("--network {from} link list"));
        links["links"].row("name", name)["urls"].clone()
    };
    let [one, two, three] = [1, 2, 3].map(|number| format!("https://{number}.example"));
    north(&format!("link add east --name orient --url {one}"));
    net.ok(&format!("--network east link add north --name arctic --url {two}"));
    for repeated in ["east", "east/genesis.toml --both", "east --both --sign requests"] {
        assert_eq!(north(&format!("link add {repeated}"))["requests"], json!([]), "{repeated}");
    }
    north("link add east --both --name levant");
    assert_eq!([link("north", "levant"), link("east", "arctic")], [json!([one]), json!([two])]);
    north(&format!("shard init east south --url east={three}"));
    assert_eq!([link("north", "levant"), link("east", "arctic")], [json!([three]), json!([two])]);
    north("link add east --no-urls");
    assert_eq!(link("north", "levant"), json!([]));
}

mod full_tier {
    use super::*;

    const KEYS: usize = 4000;

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn killed_imports_write_each_record_once_across_moves_and_old_copies_fail_verification() {
        quipu_testkit::needs_quiet("it counts the ledger's transactions");
        let net = three_ledgers();
        net.ok("--network north shard init east");
        write_records(&net, KEYS);
        let mut backups = Vec::new();
        for (change, ledger) in [("add south", "north"), ("remove east", "south")] {
            let length = || fs::metadata(net.path("journal")).map_or(0, |file| file.len());
            let before = length();
            let mut import = net.command(&words(IMPORT)).spawn().unwrap();
            wait_until("the import is under way", || {
                length() > before + 300_000 || import.try_wait().unwrap().is_some()
            });
            import.kill().unwrap();
            import.wait().unwrap();
            backups.push(text(&net.ok(&format!("--network {ledger} backup create --node node1"))["backup"]));
            net.ok(&format!("--network north shard {change}"));
        }
        net.ok(IMPORT);
        let certified = net.run_text(&format!("{IMPORT} --wait certified")).expect(0).out;
        assert!(certified.contains(": 0 applied, 0 failed"), "{certified}");
        assert!(certified.matches("certified up to").count() >= 2, "{certified}");
        assert_eq!(values(&net, "scan --limit 10000"), ["2"; KEYS]);

        let mut applied = BTreeMap::<String, usize>::new();
        for ledger in ["north", "east", "south"] {
            net.ok(&format!("--network {ledger} network down"));
            let store = quipu_ledger::transfer::ExportSource::open(&net.path(ledger).join("node1")).unwrap();
            for (block, _) in store.blocks().map(Result::unwrap) {
                let outcomes = store.outcomes(block.header().height).unwrap().unwrap_or_default();
                for (transaction, outcome) in block.transactions().iter().zip(outcomes) {
                    let first = &transaction.body().operations[0];
                    if outcome == quipu_ledger::result::Outcome::Applied && first.namespace().as_str() == "default" {
                        *applied.entry(hex::encode(first.key())).or_default() += 1;
                    }
                }
            }
        }
        assert_eq!(Vec::from_iter(applied.into_values()), [3; KEYS]);

        let verify = |north: &str, south: &str| {
            let linked = format!("--linked east/node1 east/genesis.toml --linked {south} south/genesis.toml");
            net.run(&format!("verify {north} --genesis north/genesis.toml {linked}"))
        };
        assert_eq!(verify("north/node1", "south/node1").expect(0).json()["shards"][0]["served"], "4096");
        for (failed, expected) in
            [(verify(&backups[0], "south/node1"), "two_owners"), (verify("north/node1", &backups[1]), "no_owner")]
        {
            let (code, message) = failed.expect(3).error();
            assert!(code == expected && message.contains("an old copy"), "{message}");
        }
    }
}
