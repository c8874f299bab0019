//! Linked ledgers, shards, archives and archive peers, as `levels-2-3.sh` describes them: all of it replays to the same
//! result, and nodes and peers continue from it.

use quipu_testkit::{Process, wait_for};
use serde_json::{Value, json};

use crate::cluster::{stop_all, wait_until_certified};
use crate::fixture::Fixture;
use crate::run::daemon::{self, node_command};
use crate::run::network::listed;
use crate::run::{assert_has, number, text, words};

const LEDGERS: [&str; 4] = ["east", "west", "net/shard1", "net/shard2"];

test_fixtures!(every_kind_of_copy_verifies_with_its_intents, quick: [f71a5ca_levels_2_3], full: [levels_2_3]);
test_fixtures!(intent_files_receipts_and_shard_proofs_verify, quick: [levels_2_3, f71a5ca_levels_2_3], full: []);

#[test]
fn nodes_and_peers_continue_with_the_journal_and_tables_of_5be288a() {
    nodes_and_peers_continue("5be288a-journal-settings-tables");
}

fn every_kind_of_copy_verifies_with_its_intents(fixture: &Fixture) {
    let expected =
        [("east", "west", "2", json!(["2", "1", 1])), ("net/shard1", "net/shard2", "3", json!(["1", "0", 0]))];
    for (first, second, level, intents) in expected {
        for copy in ["node1", "chain.export", "archive"] {
            let linked = format!("--linked {second}/{copy} {second}/genesis.toml");
            let report = fixture.ok(&format!("verify {first}/{copy} --genesis {first}/genesis.toml {linked}"));
            let found = &report["intents"];
            let found = json!([found["committed"], found["aborted"], found["open"].as_array().unwrap().len()]);
            assert_eq!((&report["protocol_level"], &found), (&json!(level), &intents), "{first}/{copy}");
        }
        for ledger in [first, second] {
            assert_eq!(fixture.ok(&format!("audit {ledger}/archive --genesis {ledger}/genesis.toml"))["ok"], true);
        }
    }
}

fn intent_files_receipts_and_shard_proofs_verify(fixture: &Fixture) {
    let receipt = fixture.ok("receipt verify paid.receipt --genesis east/genesis.toml --committed");
    let mut show = crate::run::command(fixture.dir(), &["intent", "show", "paid.intent", "--output", "json"]);
    let shown = crate::run::said(&mut show).expect(0).json();
    assert_eq!((&shown["id"], &shown["missing_signatures"]), (&receipt["intent"]["id"], &json!([])));
    assert_has(&fixture.ok("proof verify key.proof --genesis net").to_string(), "again");
}

/// One test covers all of it, because the ledgers and peers of a fixture have fixed addresses.
/// `addition` names an archive that `journal-settings-tables.sh` wrote.
fn nodes_and_peers_continue(addition: &str) {
    let fixture = &crate::fixture::f71a5ca_levels_2_3();
    fixture.add(addition);
    open_tables_and_backup_settings(fixture);
    let _addresses = fixture.lock_addresses();
    let peers = [1, 2, 3].map(|index| start_peer(fixture, index));
    let nodes = LEDGERS.map(|ledger| daemon::start(&fixture.path(ledger), "node1"));
    for (ledger, node) in LEDGERS.iter().zip(&nodes) {
        wait_until_certified(1, || {
            node.assert_running();
            listed(&fixture.ok(&format!("network status --network {ledger}"))).clone()
        });
    }
    // The node would store lost segments again, so check that each peer has found its own.
    for peer in &peers {
        peer.wait_for_log("segments=2");
    }
    fixture.replay("content");
    finish_intent(fixture);
    let resumed = fixture.ok("tx import rows.csv --key id --save rows.journal --resume");
    assert_eq!(resumed["already"], "1");
    assert_eq!(fixture.ok("get key-20 --proof")["value"], "again");
    fixture.ok("tx put key-20 today --if-value again");
    if quipu_testkit::by_tier(false, true) {
        finish_move(fixture);
    }

    let put = fixture.ok("tx put note today --network east --wait certified");
    wait_for_three_copies(fixture, &peers, number(&put["height"]));
    fixture.ok("archive create east --to east/archive --network east");
    let block = format!("{}:{}", text(&put["height"]), text(&put["block"]));
    for place in ["east/archive".to_owned(), format!("ring://{}", peer_address(1))] {
        fixture.ok(&format!("verify {place} --genesis east/genesis.toml --expect {block}"));
    }

    stop_all(&nodes);
    for (first, second) in [("east", "west"), ("net/shard1", "net/shard2")] {
        let linked = format!("--linked {second}/node1 {second}/genesis.toml");
        let report = fixture.ok(&format!("verify {first}/node1 --genesis {first}/genesis.toml {linked}"));
        assert_eq!(report["intents"]["open"], json!([]), "{first}");
    }
}

/// Uses those files of `journal-settings-tables.sh` that need no running node.
fn open_tables_and_backup_settings(fixture: &Fixture) {
    let continued = fixture.ok("export net/shard1/node1 --format parquet --out tables");
    assert_eq!([&continued["added_blocks"], &continued["restored_files"]], ["0", "0"]);
    fixture.ok("backup restore backup spare --genesis west/genesis.toml --address 127.0.0.1:4700");
    let config = fixture.read_text("spare/node.toml");
    assert!(config.contains("engine = \"paxos\""), "{config}");
}

/// The address that `levels-2-3.sh` gave the peer, and that its neighbours have stored.
fn peer_address(index: u8) -> String {
    format!("127.248.22.1{index}:4700")
}

/// Starts a peer without `--join`, so it needs the neighbours that it has stored.
fn start_peer(fixture: &Fixture, index: u8) -> Process {
    let address = peer_address(index);
    let line = format!(
        "archive-peer --dir peer{index} --genesis east/genesis.toml --key client.key --index {index} \
         --address {address} --listen {address} --max-size 1GiB --interval-ms 100"
    );
    let peer = node_command(fixture.dir(), &words(&line));
    Process::spawn(peer, &fixture.path(&format!("peer{index}.log")))
}

/// Waits until the peers form one ring, and each has every block up to `height`.
fn wait_for_three_copies(fixture: &Fixture, peers: &[Process], height: u64) {
    let ring = format!("ring://{}", peer_address(1));
    wait_for(&format!("three peers have block {height}"), || {
        peers.iter().for_each(Process::assert_running);
        let output = fixture.quipu(&["archive", "status", &ring, "--genesis", "east/genesis.toml"]);
        let status: Value = serde_json::from_str(&output.out).map_err(|_| output.err)?;
        let is_complete = status["ok"] == true && status["peers"].as_array().unwrap().len() == peers.len();
        (is_complete && number(&status["last"]) >= height).then_some(()).ok_or(output.out)
    });
}

/// Commits the intent that the release left in doubt, and pays with the asset that it defined.
fn finish_intent(fixture: &Fixture) {
    fixture.ok("relay --once --network east");
    for ledger in ["east", "west"] {
        assert_eq!(fixture.ok(&format!("get note --network {ledger}"))["value"], "1");
    }
    for action in ["open client/savings", "transfer 5 --to client/savings"] {
        fixture.ok(&format!("asset {action} --asset EUR --namespace cash --network east"));
    }
}

/// Moves the buckets that the release had not moved yet. That takes 28 rounds, so only the full tier does it.
fn finish_move(fixture: &Fixture) {
    let moved = fixture.ok("shard move");
    let shards = moved["shards"].as_array().unwrap();
    let remaining = shards.iter().find(|shard| shard["name"] == "shard1").unwrap();
    assert_eq!((number(&remaining["buckets"]), number(&remaining["keys"])), (4096, 200));
    assert_eq!(fixture.ok("get key-20 --proof")["value"], "today");
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: searches the fixtures of all releases"]
    fn nodes_and_peers_continue_with_the_journal_and_tables_of_d6c0343() {
        nodes_and_peers_continue("journal-settings-tables");
    }

    #[test]
    #[ignore = "full tier: searches the fixtures of all releases"]
    fn nodes_and_peers_continue_with_the_journal_and_tables_of_f633b7d5() {
        nodes_and_peers_continue("f633b7d5-journal-settings-tables");
    }

    #[test]
    #[ignore = "full tier: searches the fixtures of all releases"]
    fn nodes_and_peers_continue_with_the_journal_and_tables_of_62dbbd21() {
        nodes_and_peers_continue("62dbbd21-journal-settings-tables");
    }

    #[test]
    #[ignore = "full tier: searches the fixtures of all releases"]
    fn nodes_and_peers_continue_with_the_journal_and_tables_of_45e96403() {
        nodes_and_peers_continue("45e96403-journal-settings-tables");
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn peers_serve_their_segments_with_the_stored_membership() {
        let fixture = crate::fixture::f71a5ca_levels_2_3();
        let _addresses = fixture.lock_addresses();
        let peers = [1, 2, 3].map(|index| start_peer(&fixture, index));
        wait_for_three_copies(&fixture, &peers, 0);
        fixture.replay("ring");
    }
}
