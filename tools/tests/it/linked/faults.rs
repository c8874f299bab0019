//! Swaps while leaders and clients are killed, and while the home ledger is cut off.

use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use super::market::{LEDGERS, Market};
use crate::run::network::{listed, signal, wait_for_leader};
use crate::run::text;

fn nodes(market: &Market, ledger: &str) -> Vec<Value> {
    listed(&market.ok(ledger, "network status")).clone()
}

/// Kills the leader of `ledger` with SIGKILL, and returns its name.
fn kill_leader(market: &Market, ledger: &str) -> String {
    let leader = wait_for_leader(|| nodes(market, ledger));
    signal(&leader, Signal::KILL);
    text(&leader["name"])
}

/// Runs one swap for each entry. It is carried to the phase, if one is given. Then a client continues it while the
/// ledger's leader is killed, and is itself killed after the delay. A relayer finishes what is left.
fn swap_under_kills(rounds: &[(Option<&str>, &str, u64)]) {
    let market = Market::linked(3);
    let mut committed = 0;
    for (round, (phase, ledger, delay_ms)) in rounds.iter().enumerate() {
        let id = market.trade(&format!("t{round}"), 3, "1h");
        let send = format!("intent send t{round}.intent --key bob.key --timeout 60s");
        if let Some(phase) = phase {
            market.ok("cash", &format!("{send} --until {phase}"));
        }
        let mut client = market.command("cash", &send);
        let mut client = client.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let killed = kill_leader(&market, ledger);
        std::thread::sleep(Duration::from_millis(*delay_ms));
        client.kill().unwrap();
        client.wait().unwrap();

        // A step of the killed client can still arrive, so only the intent's end shows that nothing more will.
        market.run("bonds", "relay --once --key alice.key --timeout 60s").expect(0);
        market.ok("bonds", &send);
        committed += 1;
        assert_eq!(market.ok("cash", &format!("intent show {id} --key bob.key"))["decision"], "commit");
        assert_eq!((market.traded(), market.in_doubt()), ((committed, 3 * committed), [0, 0]), "round {round}");
        market.ok(ledger, &format!("network start {killed}"));
    }
    for node in ["node1", "node2", "node3"] {
        assert_eq!(market.verify(node).expect(0).json()["intents"]["conflicts"], serde_json::json!([]));
    }
}

#[test]
fn a_swap_survives_the_loss_of_its_client_and_of_a_leader() {
    swap_under_kills(&[(Some("prepared"), "bonds", 0), (Some("decided"), "cash", 0)]);
}

#[test]
fn locks_wait_for_a_home_ledger_that_is_cut_off_beyond_the_deadline() {
    let market = Market::linked(1);
    market.write("note.json", &serde_json::json!([{"op": "put", "key": "note", "value": "1"}]));
    let begun = std::time::Instant::now();
    let deadline = Duration::from_secs(10);
    market.trade("decided", 7, "10s");
    market.ok("bonds", "intent send decided.intent --key bob.key --until decided");
    market.ok("bonds", "intent new late.intent --leg bonds bob note.json --leg cash bob note.json --deadline 10s");
    market.ok("bonds", "intent sign late.intent --key bob.key");
    market.ok("bonds", "intent send late.intent --key bob.key --until prepared");
    let prepared = begun.elapsed();

    // A stopped process neither responds nor closes its connections, like one behind a partition.
    let home = nodes(&market, "bonds").remove(0);
    signal(&home, Signal::STOP);
    std::thread::sleep((prepared + deadline).saturating_sub(begun.elapsed()));
    let relayed = market.run("cash", "relay --once --key bob.key --timeout 1s");
    let waiting = market.ok("cash", "intent list")["intents"].as_array().map(Vec::len);
    signal(&home, Signal::CONT);
    relayed.expect(5);
    assert_eq!(waiting, Some(2));

    market.run("cash", "relay --once --key bob.key --timeout 60s").expect(0);
    assert_eq!((market.traded(), market.in_doubt()), ((1, 7), [0, 0]));
    for ledger in LEDGERS {
        market.run(ledger, "get note").expect(4);
    }
    let intents = &market.verify("node1").expect(0).json()["intents"];
    assert_eq!([&intents["committed"], &intents["aborted"]], ["1", "1"]);
}

mod full_tier {
    #[test]
    #[ignore = "full tier: searches random faults"]
    fn swaps_survive_kills_in_every_phase() {
        let mut rounds = vec![(None, "bonds", 0), (None, "cash", 0)];
        for ledger in super::LEDGERS {
            rounds.extend([(None, ledger, 400), (None, ledger, 900)]);
            rounds.extend([(Some("prepared"), ledger, 600), (Some("decided"), ledger, 600)]);
        }
        super::swap_under_kills(&rounds);
    }
}
