//! A rolling upgrade of a network that uses Paxos, assets, a link, shards and archive peers.
//!
//! The linked ledger keeps running the released program, so intents and buckets also pass between the two versions.

use quipu_testkit::wait_for;
use serde_json::{Value, json};

use super::network::{Version, assert_runs, released, restart_as, start_named_network, status_of, stores_are_migrated};
use super::rollback::assert_release_refuses;
use super::upgrade::{stop_and_verify, upgrade_under_load};
use crate::run::network::Network;
use crate::run::{Rows as _, number, text};

/// Keys in the sharded namespace. That all are on one shard has a probability of 2^-39.
const KEYS: usize = 40;
const ASSET: &str = "--asset EUR --namespace cash";

#[test]
#[ignore = "full tier: needs the released programs"]
fn rolling_upgrade_at_level_3_with_paxos_and_archive_peers() {
    let east = start_named_network("east", 2, &["default", "orders"]);
    let west = start_named_network("west", 2, &["orders"]);
    use_every_feature(&east, &west);

    let mut rounds = 0;
    upgrade_under_load(&east, |leader| {
        for cli in [released, Network::run] {
            rounds += 1;
            let put = |key| json!({"op": "put", "namespace": "orders", "key": key, "value": rounds.to_string()});
            let puts = Value::from_iter((0..KEYS).map(|key| put(format!("key-{key}"))));
            east.write("puts.json", puts.to_string());
            cli(&east, "tx apply puts.json --timeout 60s").expect(0);
            cli(&east, &format!("asset issue 1 --to client/alice {ASSET}")).expect(0);
        }
        // Each peer is upgraded along with a node. The buckets move while one node is still a released one.
        match leader {
            "node1" => restart_as(&east, "peer1", Version::Current),
            "node2" => {
                east.ok(&format!("shard remove west --namespace orders --ledger {}", west.dir().display()));
                restart_as(&east, "peer2", Version::Current);
            }
            _ => {}
        }
    });
    restart_as(&east, "peer3", Version::Current);

    let orders = east.ok("scan --namespace orders");
    let values = orders["entries"].rows().iter().map(|entry| number(&entry["value"]));
    assert_eq!(Vec::from_iter(values), [rounds; KEYS]);
    assert_eq!(number(&east.ok(&format!("asset balance client/alice {ASSET}"))["available"]), rounds);

    let last = east.ok("tx put last value --wait certified");
    let height = number(&last["height"]);
    wait_for("the ring has three copies of every block", || {
        let output = east.run("archive status");
        let status: Value = serde_json::from_str(&output.out).map_err(|_| output.err)?;
        (status["ok"] == true && number(&status["last"]) >= height).then_some(()).ok_or(output.out)
    });
    let ring = format!("ring://{}", text(&status_of(&east, "peer1")["address"]));
    let block = format!("{height}:{}", text(&last["block"]));
    for cli in [released, Network::run] {
        cli(&east, &format!("verify {ring} --genesis genesis.toml --expect {block}")).expect(0);
    }

    stop_and_verify(&east, height);
    if stores_are_migrated() {
        assert_release_refuses(&east, "node1", 6);
    }
    west.down();
    let linked = format!("--linked {0}/node1 {0}/genesis.toml", west.dir().display());
    let intents = &east.ok(&format!("verify node1 --genesis genesis.toml {linked}"))["intents"];
    // Until the buckets moved, each round was an intent.
    assert_eq!((number(&intents["committed"]), &intents["open"]), (6, &json!([])));
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn the_released_cli_pays_and_adds_up_statements_at_level_4() {
    let network = start_named_network("bank", 2, &["default"]);
    let old = |line: &str| released(&network, line).expect(0).json();
    old("namespace add cash --policy assets --writers everyone");
    old("asset define EUR --decimals 0 --namespace cash");
    old(&format!("asset open client/alice {ASSET}"));
    network.ok(&format!("asset issue 10 --to client/alice --id first {ASSET}"));
    let statement = format!("asset statement client/alice {ASSET}");
    assert_eq!(network.ok(&statement)["postings"][0]["balance"], "10");
    for node in ["node1", "node2", "node3"] {
        assert!(network.run("network upgrade").err.contains(node));
        restart_as(&network, node, Version::Current);
    }
    wait_for("the leader knows the level of every node", || {
        let output = network.run("namespace allow-controls cash");
        (output.code == Some(0)).then_some(()).ok_or(output.err)
    });
    let order = "force-transfer 3 --from client/alice --to client --memo why";
    for command in ["refund first 2", "freeze client/alice --debits-only", order] {
        network.ok(&format!("asset {command} {ASSET}"));
    }
    old(&format!("asset issue 1 --to client/alice {ASSET}"));
    released(&network, &format!("asset transfer 1 --from client/alice --to client {ASSET}")).expect(6);
    let postings = old(&statement)["postings"].take();
    assert_eq!(postings.column("amount"), ["10", "-2", "-3", "1"]);
    assert_eq!(postings[3]["balance"], "6");
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn the_released_cli_writes_under_rules_at_level_5() {
    let network = start_named_network("trade", 2, &["default", "orders"]);
    let old = |code, line: &str| released(&network, line).expect(code);
    let rules = "[rule.ordered]\ncheck = 'raw(\"orders\", key) != null'\nmessage = 'Order first.'";
    network.write("rules.toml", rules);
    let set = "rules set rules.toml --namespace default";
    assert_eq!(network.ok("rules show")["rules"], json!([]));
    assert_eq!(network.run(set).expect(6).error().0, "nodes_not_ready");
    // It must not approve rules that it cannot show.
    network.ok(&format!("{set} --sign rules.request"));
    old(1, "request sign rules.request");
    for node in ["node1", "node2", "node3"] {
        restart_as(&network, node, Version::Current);
    }
    wait_for("the leader knows the level of every node", || {
        let output = network.run(set);
        (output.code == Some(0)).then_some(()).ok_or(output.err)
    });
    let apply = |code, condition: &str| {
        let read = json!({"op": "require", "namespace": "orders", "key": "a", condition: true});
        let operations = json!([{"op": "put", "key": "a", "value": "1"}, read]);
        network.write("put.json", operations.to_string());
        text(&old(code, "tx apply put.json").json()["id"])
    };
    let refused = apply(6, "absent");
    assert_eq!(network.ok(&format!("tx show {refused}"))["rule"]["name"], "ordered");
    old(0, "tx put a 1 --namespace orders");
    assert_eq!(old(6, "tx put a 1").json()["reason"], "requirement_failed");
    old(0, &format!("receipt get {} --out put.receipt", apply(0, "present")));
    old(0, "receipt verify put.receipt --genesis genesis.toml --applied");
    assert_eq!(old(0, "get a --proof").json()["value"], "1");
    old(0, "watch --from 0 --once");
    old(0, "namespace add later --writers everyone");
    network.down();
    network.ok("export node1 --out chain.export");
    old(7, "verify chain.export --genesis genesis.toml");
}

/// Sets `east` up with the released programs alone.
fn use_every_feature(east: &Network, west: &Network) {
    let run = |line: &str| released(east, line).expect(0).json();
    east.reserve_peer_ports(&[1, 2, 3]);
    run("network up --engine paxos --archive-peers 3 --detach");
    assert!(east.status().iter().all(|node| node["engine"] == "paxos"));
    assert_runs(east, "peer1", Version::Released);
    run("namespace add cash --policy assets --writers everyone");
    run("asset define EUR --decimals 0 --namespace cash");
    run(&format!("asset open client/alice {ASSET}"));
    released(west, &format!("member add east {}", east.path("client.key").display())).expect(0);
    run(&format!("shard init {} --namespace orders", west.dir().display()));
    assert_eq!(run("network status")["level"], "3");
}
