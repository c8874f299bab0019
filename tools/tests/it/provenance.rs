//! Who wrote what and when, on the command line and over HTTP.

use quipu_crypto::id::{Height, TimeMs};
use quipu_genesis::development::ORGANISATION;
use quipu_genesis::text::write_time;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::store::Store;
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::clock;
use quipu_testkit::{http, wait_until};
use serde_json::{Value, json};

use crate::fixture;
use crate::generated::names::put_bytes;
use crate::run::network::Network;
use crate::run::{Rows as _, assert_has, number, said, text};
use crate::site::{replace_file, surroundings};

/// A network of one node, and the address of its HTTP API.
struct Node {
    network: Network,
    address: String,
}

impl Node {
    fn up() -> Self {
        let network = Network::up(1);
        let address = text(&network.status()[0]["http"]);
        Self { network, address }
    }

    /// Runs `quipu` with text output.
    #[track_caller]
    fn text(&self, line: &str) -> String {
        self.network.run_text(line).expect(0).out
    }

    #[track_caller]
    fn request(&self, line: &str, body: &[u8], status: u16) -> Value {
        let headers = [("Content-Type", "application/octet-stream")];
        http::request(&self.address, line, &headers, body).unwrap().expect(status)
    }

    #[track_caller]
    fn get(&self, path: &str) -> Value {
        self.request(&format!("GET {path}"), b"", 200)
    }

    /// Returns a function that signs operations as the member `client`.
    fn signer(&self) -> impl Fn(Vec<Operation>) -> SignedTransaction {
        let key = self.network.secret_key("client.key");
        let genesis = self.network.genesis("");
        let network = genesis.network_id();
        let lifetime = genesis.membership().parameters.max_lifetime_ms / 2;
        move |operations| fixture::signed_by(&key, network, clock::wall().plus(lifetime), operations)
    }

    fn submit(&self, transaction: &SignedTransaction) -> Value {
        self.request("POST /v1/transactions", transaction.bytes(), 200)
    }
}

fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Operation {
    put_bytes("default", &key.into(), &value.into())
}

fn origin(object: &Value) -> Value {
    json!(["time", "sender", "member", "organisation"].map(|field| object.get(field).unwrap()))
}

fn columns(line: &str) -> Vec<&str> {
    line.trim_end().split('\t').collect()
}

/// Writes the key `parcel` between changes of the members. Returns each outcome with the origin that it must show.
fn write_under_changing_names(node: &Node) -> Vec<(Value, Value)> {
    let write = |(change, file, name): (&str, &str, &str)| {
        change.split("; ").for_each(|line| drop(node.network.ok(line)));
        let outcome = node.network.ok(&format!("tx put parcel {name} --key {file}"));
        let block = node.get(&format!("/v1/blocks/{}", text(&outcome["height"])));
        let sender = node.network.secret_key(file).public();
        (outcome, json!([block["time"], sender.to_string(), name, ORGANISATION]))
    };
    for file in ["a.key", "b.key", "c.key"] {
        node.network.ok(&format!("key generate {file}"));
    }
    let writes = [
        ("member add alice a.key --role writer", "a.key", "alice"),
        ("member rotate alice b.key", "b.key", "alice"),
        // The same key under another name, and then the old name with another key.
        ("member revoke alice; member add bob b.key --role writer", "b.key", "bob"),
        ("member add alice c.key --role writer", "c.key", "alice"),
    ];
    let writes = writes.map(write).into();
    node.network.ok("member revoke bob");
    writes
}

#[test]
fn names_are_those_at_the_height_of_the_block_also_after_pruning() {
    quipu_testkit::needs_quiet("it expects each of its transactions alone in a block");
    let node = Node::up();
    let writes = write_under_changing_names(&node);
    let history = node.network.ok("history parcel");
    assert_eq!(history["entries"], node.get("/v1/history/default/parcel")["entries"]);
    let history_text = node.text("history parcel");
    let watched = node.network.run("watch --from 0 --once").expect(0).out;
    let watched: Vec<Value> = watched.lines().map(|line| line.parse().unwrap()).collect();
    let watched_text = node.text("watch --from 0 --once");
    for (index, (outcome, expected)) in writes.iter().enumerate() {
        let id = text(&outcome["id"]);
        let height = text(&outcome["height"]).parse::<usize>().unwrap();
        let shown = node.network.ok(&format!("tx show {id}"));
        assert_eq!(&origin(&shown), expected);
        assert_eq!(&origin(&history["entries"][index]), expected);
        assert_eq!(&origin(&node.get(&format!("/v1/transactions/{id}"))), expected);
        let block = node.get(&format!("/v1/blocks/{height}"));
        assert_eq!(&origin(&block["transactions"][0]), expected);
        assert_eq!(watched[height]["transaction_details"], json!([shown]));
        let block = node.network.ok(&format!("block show {height}"));
        assert_eq!(block["transaction_details"], json!([shown]));

        let time = write_time(TimeMs(text(&expected[0]).parse().unwrap()));
        let name = text(&expected[2]);
        let operation = "put 'parcel' in default";
        let sender = format!("{name} ({ORGANISATION})");
        let line = columns(history_text.lines().nth(index).unwrap());
        assert_eq!(line, [&format!("{height}.0"), &id, &name, &time, &sender, operation]);
        let line = columns(watched_text.lines().nth(height).unwrap());
        assert_eq!(line[3..], ["1 transactions", &format!("{sender}: {operation}")]);
    }

    let height = |index: usize| text(&writes[index].0["height"]);
    prune_below(&node.network, height(3).parse().unwrap());
    let pruned = node.network.ok(&format!("tx show {} --timeout 1h", text(&writes[0].0["id"])));
    assert_eq!(origin(&pruned), json!([null, null, null, null]));
    assert_eq!((&pruned["status"], &pruned["operations"]), (&json!("applied"), &Value::Null));
    // The membership block that names this sender is below the pruned height.
    let after = format!("{}.0", height(2));
    let kept = json!([history["entries"][3]]);
    assert_eq!(node.network.ok(&format!("history parcel --after {after}"))["entries"], kept);
    let page = node.get(&format!("/v1/history/default/parcel?after={after}"));
    assert_eq!(page["entries"], kept);
}

/// Restarts the node without the blocks below `height`. Only old blocks can be pruned, so its clock jumps ten days.
pub(crate) fn prune_below(network: &Network, height: Height) {
    let variables = surroundings(network.dir());
    replace_file(&network.path("clock"), "864000");
    let later = |words: &[&str]| said(network.command(words).envs(variables.clone())).expect(0);
    network.down();
    later(&["network", "up", "--detach"]);
    later(&["tx", "put", "later", "{}", "--wait", "certified"]);
    network.down();
    let store = Store::open(&network.path("node1/data")).unwrap();
    assert_eq!(store.prune(height).unwrap(), height);
    drop(store);
    later(&["network", "up", "--detach"]);
}

#[test]
fn transactions_are_found_and_described() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    let node = Node::up();
    transactions_are_found_by_prefix_and_blocks_name_their_signers(&node);
    operations_are_listed_and_the_failed_one_is_named(&node);
    an_expensive_history_comes_in_short_pages_without_gaps(&node);
}

fn operations_are_listed_and_the_failed_one_is_named(node: &Node) {
    let sign = node.signer();
    let mut operations = vec![put("a", "secret"), fixture::require("default", "a", Condition::Value("secret".into()))];
    operations.extend((0..23).map(|number| put(format!("\x1b[2J\t{number}"), [0xff])));
    let applied = node.submit(&sign(operations));
    assert_eq!(applied.get("failed_operation"), Some(&Value::Null));
    let failed = node.submit(&sign(vec![put("b", "1"), fixture::require("default", "a", Condition::Absent)]));
    assert_eq!(failed["failed_operation"], "1");

    for (outcome, count) in [(&applied, 25), (&failed, 2)] {
        let id = text(&outcome["id"]);
        let shown = node.network.ok(&format!("tx show {id}"));
        let served = node.get(&format!("/v1/transactions/{id}"));
        let block = node.get(&format!("/v1/blocks/{}", text(&outcome["height"])));
        assert_eq!(shown["operations"], served["operations"]);
        assert_eq!(shown["operations"].as_array().unwrap().len(), count);
        for view in [&shown, &served, &block["transactions"][0]] {
            assert_eq!(view.get("failed_operation"), outcome.get("failed_operation"));
        }
        let keys = block["transactions"][0]["keys"].as_array().unwrap();
        assert_eq!(keys.len(), count.min(3));
        assert_eq!(keys[1], json!({"kind": "require", "namespace": "default", "key": "a"}));
    }

    let receipt = node.network.ok(&format!("receipt get {} --out receipt", text(&applied["id"])));
    let released = json!([
        {"kind": "require", "namespace": "default", "key": "a", "condition": {"value": "secret"}},
        {"kind": "put", "namespace": "default", "key": "\x1b[2J\t0", "value": {"hex": "ff"}},
    ]);
    assert_eq!(json!(receipt["operations"].as_array().unwrap()[1..3]), released);

    let entry = &node.network.ok("history a")["entries"][0];
    assert_eq!(entry, &node.get("/v1/history/default/a")["entries"][0]);
    let outlines = entry["operations"].as_array().unwrap();
    assert_eq!((outlines.len(), &entry["operation_count"]), (20, &json!("25")));
    assert_eq!(outlines[0], json!({"kind": "put", "namespace": "default", "key": "a"}));
    assert_eq!(outlines[1]["condition"], json!({"value": null}));

    check_text(node, &applied, &failed);
    let unknown = node.network.run("history a --namespace none").expect(4);
    assert!(unknown.error().1.contains("no namespace 'none'"), "{}", unknown.err);
}

fn check_text(node: &Node, applied: &Value, failed: &Value) {
    let line = node.text("history a");
    let listed = "put 'a' in default, require 'a' in default to have value 'secret', \
                  put '\\u{1b}[2J\\t0' in default, and 22 more";
    assert_eq!(columns(&line)[5..], [listed]);
    let shown = node.text(&format!("tx show {}", text(&applied["id"])));
    let last = "operation 24  put '\\u{1b}[2J\\t22' in default = 'hex:ff'";
    assert_eq!(shown.lines().last(), Some(last));

    let id = text(&failed["id"]);
    let height = text(&failed["height"]);
    let shown = node.text(&format!("tx show {id}"));
    let ending = "operation 0   put 'b' in default = '1'\noperation 1   require 'a' in default to be absent (failed)\n";
    assert!(shown.ends_with(ending), "{shown}");
    let sender = format!("client ({ORGANISATION})");
    let summary = "failed at operation 1: require 'a' in default to be absent";
    let watch = format!("watch --from {height} --limit 1");
    assert_eq!(columns(&node.text(&watch))[4..], [format!("{sender}: {summary}")]);
    let line = format!("\n  0\t{id}\trequirement_failed\t{sender}\t{summary}\n");
    for command in [format!("{watch} --transactions"), format!("block show {height}")] {
        assert!(node.text(&command).ends_with(&line), "{command}");
    }

    // The failed transaction is the last one so far.
    let details = node.network.ok(&format!("tx show {id}"));
    let time = write_time(TimeMs(text(&details["time"]).parse().unwrap()));
    let since = format!("watch --once --since {time} --signer");
    let listed = node.text(&format!("{since} client.key"));
    let line = format!("{height}.0\t{time}\t{id}\trequirement_failed\t{sender}\t{summary}");
    assert_eq!(listed.lines().last(), Some(line.as_str()));
    assert!(listed.lines().all(|line| columns(line)[1] == time), "{listed}");
    node.network.run_text(&format!("{since} administrator.key")).complains(0, "no transaction of the key");
}

fn transactions_are_found_by_prefix_and_blocks_name_their_signers(node: &Node) {
    let sign = node.signer();
    // Two ids with the same first four digits take a few hundred attempts.
    let mut seen = std::collections::BTreeMap::new();
    let mut candidates = std::iter::repeat_with(|| sign(vec![put("twin", "1")]));
    let pair = candidates.find_map(|new| Some([seen.insert(new.id().to_string()[..4].to_owned(), new.clone())?, new]));
    let outcomes = pair.unwrap().map(|transaction| node.submit(&transaction));
    let mut ids = outcomes.each_ref().map(|outcome| text(&outcome["id"]));
    ids.sort();

    let find = |query: &str| node.get(&format!("/v1/transactions?prefix={query}"));
    let common = &ids[0][..4];
    assert_eq!(find(&format!("{common}&limit=2")), json!({"ids": ids, "more": false}));
    assert_eq!(find(&format!("{common}&limit=1")), json!({"ids": [ids[0]], "more": true}));
    for id in &ids {
        for prefix in [id, &id[..33].to_uppercase()] {
            assert_eq!(find(prefix), json!({"ids": [id], "more": false}));
        }
    }
    assert_eq!(find(&"0".repeat(64)), json!({"ids": [], "more": false}));
    for query in ["", "?prefix=abc", "?prefix=abcg", &format!("?prefix={}0", ids[0])] {
        let problem = node.request(&format!("GET /v1/transactions{query}"), b"", 400);
        assert!(text(&problem["detail"]).contains("'prefix'"), "{problem}");
    }

    let certificate = |height: &Value| node.get(&format!("/v1/blocks/{}", text(height)))["certified_by"].clone();
    let first = &outcomes[0]["height"];
    let second = &outcomes[1]["height"];
    wait_until("the second block is certified", || !certificate(second).is_null());
    let number = |height: &Value| text(height).parse::<u64>().unwrap();
    let signers = json!([{"slot": "1", "node": "node1", "organisation": ORGANISATION}]);
    for height in [&json!("0"), first, second] {
        let covering = certificate(height);
        assert_eq!(covering["signers"], signers);
        assert!(number(&covering["height"]) >= number(height).max(1), "{covering}");
        assert_eq!(certificate(&covering["height"]), covering);
    }
}

fn an_expensive_history_comes_in_short_pages_without_gaps(node: &Node) {
    let sign = node.signer();
    // Each history exceeds one limit of a page: 2 MiB of listed keys, or 32 MiB of blocks read.
    let long_keys = (0..19).map(|number| put(format!("{number:01024}"), "")).collect();
    let cases: [(&str, Vec<Operation>); 2] = [("listed", long_keys), ("read", vec![put("filler", vec![7; 250_000])])];
    for (key, others) in &cases[..quipu_testkit::by_tier(1, 2)] {
        let write = |number: usize| node.submit(&sign([&[put(*key, number.to_string())], &others[..]].concat()));
        let ids: Vec<Value> = (0..160).map(|number| write(number)["id"].clone()).collect();
        let path = format!("/v1/history/default/{key}?limit=1000");
        let first = node.get(&path);
        let second = node.get(&format!("{path}&after={}", text(&first["next"])));
        assert_eq!(second["next"], Value::Null);
        let entries = [&first, &second].map(|page| page["entries"].as_array().unwrap().clone());
        let entries = entries.concat();
        assert!(entries.iter().map(|entry| &entry["id"]).eq(&ids));
        assert!(node.network.ok(&format!("history {key} --limit 1000"))["entries"] == json!(entries));

        // A limit and a height that both fall inside a later batch.
        let limited = node.get(&format!("/v1/history/default/{key}?limit=30"));
        let until = node.get(&format!("{path}&at={}", text(&entries[29]["version"]["height"])));
        assert!(limited["entries"] == json!(entries[..30]) && until["entries"] == limited["entries"]);
        assert!(limited["next"].is_string() && until["next"].is_null());
    }
}

const ALONE: &str = "--alone --administrator administrator.key";

/// What `watch --signer` lists for a key.
fn signed_by(network: &Network, key: &str) -> Value {
    let listed = network.run(&format!("watch --once --since 2000-01-01 --signer {key}")).expect(0).out;
    listed.lines().map(|line| line.parse::<Value>().unwrap()).collect()
}

#[test]
fn edits_are_described_and_the_keys_that_they_gave_are_named_after_their_revocation() {
    quipu_testkit::needs_quiet("it counts the ledger's transactions");
    let node = Node::up();
    let network = &node.network;
    network.ok_all(&[
        "key generate old.key",
        "key generate new.key",
        "member add clerk old.key --role writer",
        "organisation delegate development --rotate",
        "tx put parcel old --key old.key",
        &format!("member rotate clerk new.key {ALONE}"),
    ]);
    let written = network.ok("tx put parcel new --key new.key");
    network.run("tx put parcel again --if-absent --key new.key").expect(6);
    network.ok(&format!("member revoke clerk {ALONE}"));
    network.run("get parcel --key new.key").complains(6, "revoked or replaced");

    let history = network.ok("history parcel")["entries"].take();
    assert_eq!(history.column("member"), ["clerk", "clerk"]);
    assert_eq!(history, node.get("/v1/history/default/parcel")["entries"]);
    let sent = signed_by(network, "new.key");
    assert_eq!(sent.column("status"), ["applied", "failed"]);
    assert_eq!(sent.column("member"), ["clerk", "clerk"]);
    assert_eq!(sent[0], network.ok(&format!("tx show {}", text(&written["id"]))));
    assert_eq!(signed_by(network, "old.key").rows().len(), 1);

    let edits = signed_by(network, "administrator.key");
    assert_eq!(edits.column("step"), ["rotate_member", "revoke_member"]);
    let id = text(&edits[1]["id"]);
    assert_eq!(origin(&edits[1]), origin(&node.get(&format!("/v1/transactions/{id}"))));
    let shown = node.text(&format!("tx show {id}"));
    assert_has(&shown, "signed by     the administrator of development");
    assert_has(&shown, "step          revoke member clerk of development");
    let changes = network.ok("request list");
    let last_two = json!(changes.rows()[changes.rows().len() - 2..]);
    assert_eq!(last_two.column("transaction"), edits.column("id"));

    let kept = network.ok("tx put kept 1");
    network.down();
    network.ok("verify node1 --genesis genesis.toml --report page.html");
    let page = network.read_text("page.html");
    assert_has(&page, "<td data-label=\"Sender\">clerk of development</td>");
    // One voter, and one member in force. The transactions are an upgrade, a request, two edits and four puts.
    for cell in ["Voting nodes\">1<", "Members\">1<", "Transactions\">8<"] {
        assert_has(&page, cell);
    }

    network.ok("network up --detach");
    prune_below(network, Height(number(&kept["height"])));
    network.run_text("request list").complains(0, "edits of members up to block");
    network.run("watch --once --since 2000-01-01").complains(5, "--from");
}
