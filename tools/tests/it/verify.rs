//! End to end: `quipu verify` on running nodes and on copies, at each level, and comparisons between them.

use std::path::Path;

use quipu_crypto::id::{Height, Incarnation};
use quipu_crypto::key_file;
use quipu_ledger::block::Block;
use quipu_ledger::evidence::Evidence;
use quipu_ledger::store::{LogChange, Store};
use serde_json::Value;

use crate::run::{self, CommandOutput, said, text, words};

/// A network of three in the subfolder `net`, so that `node1` names a running node and `net/node1` its folder.
struct Network(run::network::Network);

impl Network {
    fn up() -> Self {
        let network = Self(run::network::Network::none());
        run::network::create(&network.0.path("net"), 3);
        network.run("network up --dir net --detach").expect(0);
        network
    }

    fn run(&self, line: &str) -> CommandOutput {
        said(self.0.command(&words(line)).env("QUIPU_NETWORK", "net"))
    }

    /// `verify`, with the genesis.
    fn verify(&self, arguments: &str) -> CommandOutput {
        self.run(&format!("verify --genesis net/genesis.toml {arguments}"))
    }

    fn put(&self, value: &str) {
        self.run(&format!("tx put key {value} --wait certified")).expect(0);
    }
}

fn height(report: &Value) -> u64 {
    text(&report["height"]).parse().unwrap()
}

#[test]
fn running_nodes_and_copies_are_verified_and_compared() {
    quipu_testkit::needs_quiet("it counts the ledger's transactions");
    let network = Network::up();
    (0..3).for_each(|value| network.put(&value.to_string()));
    the_chain_of_a_running_node_is_verified_by_its_headers_or_by_all_of_it(&network);
    every_source_is_exported_in_every_format(&network);
    a_leader_who_wrote_two_histories_is_named_in_a_file_that_convinces_others(&network);
}

fn the_chain_of_a_running_node_is_verified_by_its_headers_or_by_all_of_it(network: &Network) {
    let headers = network.verify("node2 --level headers").expect(0).json();
    assert_eq!((&headers["level"], &headers["transactions"]), (&"headers".into(), &"0".into()));
    assert!(height(&headers) >= 3 && !headers["certified"].is_null(), "{headers}");
    let replay = network.verify("node2").expect(0).json();
    assert_eq!((&replay["transactions"], &replay["findings"]), (&"3".into(), &Value::Array(vec![])));

    // A copy of one of them, taken earlier than what the others have by now.
    network.run("network stop node1").expect(0);
    network.put("later");
    let behind = network.verify("net/node1 --against node2").expect(0).json();
    assert_eq!((&behind["ok"], &behind["against"]["relation"]), (&true.into(), &"shorter".into()));
    assert!(height(&behind["against"]) > height(&behind), "{behind}");
    let stopped = network.verify("net/node1 --against node1").expect(5);
    assert_eq!(stopped.out, "", "the node is stopped: nothing was compared");
}

fn every_source_is_exported_in_every_format(network: &Network) {
    for (source, out) in [("node2", "first"), ("first.blocks", "second")] {
        for format in ["blocks", "ndjson", "parquet"] {
            network.run(&format!("export {source} --format {format} --out {out}.{format}")).expect(0);
        }
        let lines = network.0.read_text(&format!("{out}.ndjson"));
        assert_eq!(lines.matches(r#""status":"applied""#).count(), 4);
    }
    assert_eq!(network.0.read("first.blocks"), network.0.read("second.blocks"));
    assert_eq!(network.verify("second.blocks --certified").expect(0).json()["transactions"], "4");
    network.run("export node9 --out none").fails(1, "no_store");
}

/// Makes a copy of the chain in `from` whose last block with transactions is another one, signed by the same leader.
fn rewrite(net: &Path, from: &Path, into: &Path) -> Height {
    let scratch = tempfile::tempdir().unwrap();
    let store = Store::open_read_only(from, scratch.path()).unwrap();
    let block = |height| store.block(Height(height)).unwrap().unwrap();
    let mut blocks: Vec<Block> = (0..=store.tip().height.get()).map(block).collect();
    while blocks.last().unwrap().transactions().is_empty() {
        blocks.pop();
    }
    let last = blocks.pop().unwrap();
    let mut nodes = blocks[0].membership().unwrap().nodes.iter();
    let leader = nodes.find(|node| node.slot == last.header().proposer).unwrap();
    let key = key_file::read(&net.join(&leader.name).join("node.key"), None).unwrap();
    let mut header = last.header().clone();
    header.time = header.time.plus(1);
    let signature = key.sign(&header.hash());
    blocks.push(Block::new(header, Some(signature), last.body().clone()).unwrap());

    let copy = Store::create(into, store.network(), &blocks[0], Incarnation::default()).unwrap();
    let height = last.header().height;
    let append = blocks.into_iter().skip(1).map(LogChange::Append);
    let changes: Vec<LogChange> = append.chain([LogChange::CommitHint(height)]).collect();
    copy.write_log(&changes, true).unwrap();
    height
}

fn a_leader_who_wrote_two_histories_is_named_in_a_file_that_convinces_others(network: &Network) {
    network.run("network down").expect(0);
    let same = network.verify("net/node1 --against net/node2").expect(0).json();
    assert_eq!(
        (&same["against"]["findings"], &same["against"]["liars"]),
        (&Value::Array(vec![]), &Value::Array(vec![]))
    );

    network.run("export net/node2 --out chain").expect(0);
    let exported = network.verify("chain --against net/node3").expect(0).json();
    assert_eq!(exported["against"]["findings"], Value::Array(vec![]));

    let dir = network.0.dir();
    let data = dir.join("net/node1/data");
    let store = if data.join("CURRENT").exists() { data } else { data.join("store") };
    let height = rewrite(&dir.join("net"), &store, &dir.join("forged"));
    let alone = network.verify("forged").expect(0).json(); // sound by itself
    assert_eq!(text(&alone["on_trust"]), "1");
    network.verify("forged --certified").expect(3);
    network.run("export forged --out false").expect(0);
    for forged in ["forged", "false"] {
        let said = network.verify(&format!("{forged} --against net/node1")).expect(3);
        assert_eq!(said.json()["against"]["findings"][0]["kind"], "fork", "{forged}");
    }
    let said = network.verify("net/node1 --against forged --evidence proofs").expect(3);
    let against = &said.json()["against"];
    assert_eq!((&against["relation"], &against["findings"][0]["kind"]), (&"fork".into(), &"fork".into()));
    assert_eq!(text(&against["there"]["height"]), height.to_string());
    let liar = &against["liars"][0];
    assert_eq!((&liar["slot"], &liar["lie"]), (&against["there"]["proposer"], &"two_blocks".into()));
    let evidence = std::fs::read(dir.join(text(&liar["evidence"]))).unwrap();
    let genesis = network.0.genesis("net");
    let guilty = Evidence::decode(&evidence).unwrap().verify(&genesis.block()).unwrap();
    assert_eq!(guilty.slot.to_string(), text(&liar["slot"]));
}
