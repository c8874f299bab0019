//! The data commands on a sharded namespace, and on keys that an intent has locked.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader};
use std::ops::Deref;
use std::process::Stdio;
use std::time::Duration;

use quipu_client::Draft;
use quipu_client::linked::{Ledger, Ledgers, Phase};
use quipu_crypto::id::TimeMs;
use quipu_genesis::text::write_time;
use quipu_ledger::asset::RecordKey;
use quipu_ledger::codec;
use quipu_ledger::intent::{Intent, SignedIntent};
use quipu_ledger::operation::Condition;
use quipu_ledger::policy::{Name, Owner};
use quipu_ledger::shard::stored_key;
use serde_json::{Value, json};

use crate::generated::names::{leg_of, put_bytes, require_bytes, with_label};
use crate::load;
use crate::run::Rows as _;
use crate::run::network::Network;
use crate::run::{assert_has, number, text};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A development network of three shards with one node each.
struct Sharded(Network);

impl Deref for Sharded {
    type Target = Network;

    fn deref(&self) -> &Network {
        &self.0
    }
}

impl Sharded {
    /// The code and the message of the error with which `line` exits.
    #[track_caller]
    fn fails(&self, exit: i32, line: &str) -> (String, String) {
        self.run(line).expect(exit).error()
    }

    fn write(&self, name: &str, content: impl std::fmt::Display) {
        self.0.write(name, content.to_string());
    }

    fn write_records(&self, name: &str, records: impl IntoIterator<Item = (String, String)>) {
        let line = |(key, value)| format!("{}\n", json!({"k": key, "v": value}));
        self.write(name, records.into_iter().map(line).collect::<String>());
    }

    /// Imports the keys `k00` to `k39`, each with its own name as the value. Returns the keys of each shard.
    fn fill(&self) -> BTreeMap<String, Vec<String>> {
        let keys = Vec::from_iter((0..40).map(|index| format!("k{index:02}")));
        self.write_records("fill.ndjson", keys.iter().map(|key| (key.clone(), key.clone())));
        let imported = self.ok("tx import fill.ndjson --key k --value v --wait certified");
        assert_eq!(imported["applied"], "40");
        let shards = imported["shards"].as_array().unwrap();
        assert!(shards.len() == 3 && shards.iter().all(|it| it["certified"].is_string()));

        let scan = self.ok("scan k");
        assert_eq!(column(&scan, "key"), keys);
        let mut by_shard: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (shard, key) in column(&scan, "shard").into_iter().zip(keys) {
            by_shard.entry(shard).or_default().push(key);
        }
        assert!(by_shard.keys().eq(["shard1", "shard2", "shard3"]), "{by_shard:?}");
        by_shard
    }

    /// Follows `next` through all pages of a scan or a history, and returns one field of each entry.
    fn pages(&self, line: &str, field: &str) -> Vec<String> {
        let mut page = self.ok(line);
        let mut found = column(&page, field);
        while let Some(next) = page["next"].as_str() {
            page = self.ok(&format!("{line} --after {next}"));
            found.extend(column(&page, field));
        }
        found
    }

    fn ledger(&self, name: &str) -> Ledger {
        load::ledger(&self.path(name), &self.path("client.key"), TIMEOUT)
    }
}

fn column(page: &Value, field: &str) -> Vec<String> {
    page["entries"].column(field)
}

#[test]
fn the_data_commands_work_with_plain_keys_on_any_shard() {
    let net = Sharded(Network::sharded(3));
    let keys = net.fill();
    let near = &keys["shard1"][0];
    let far = &keys["shard2"][0];
    single_writes_and_their_receipts(&net, far);
    scans(&net);
    proofs(&net, far);
    writes_that_span_shards(&net, near, far);
    writes_that_cannot_be_routed(&net);
}

fn single_writes_and_their_receipts(net: &Sharded, key: &str) {
    let put = net.ok(&format!("tx put {key} one --memo hello --save put.tx --wait certified"));
    let id = text(&put["id"]);
    let height = text(&put["height"]);
    assert!(put["shard"] == "shard2" && put["certified"].is_string(), "{put}");
    let refused = net.fails(6, &format!("tx put {key} two --if-absent"));
    assert_has(&refused.1, &format!("require '{key}' in default to be absent"));
    net.ok(&format!("tx put {key} two --if-version {height}.0"));

    let read = net.ok(&format!("get {key} --network shard3"));
    assert_eq!([&read["key"], &read["value"], &read["shard"]], [key, "two", "shard2"]);
    assert!(read.get("in_doubt").is_none());
    assert_eq!(net.ok(&format!("get {key} --at {height}"))["value"], "one");
    assert_eq!(net.fails(4, &format!("get {key} --at 99999")).0, "not_found");

    for subject in [id.as_str(), &id[..12], "put.tx"] {
        let shown = net.ok(&format!("tx show {subject}"));
        let fields = [&shown["shard"], &shown["memo"], &shown["operations"][0]["key"]];
        assert_eq!(fields, ["shard2", "hello", key]);
    }
    assert_eq!(net.ok("tx submit put.tx")["already"], true);
    let unknown = "7c".repeat(32);
    assert_has(&net.fails(4, &format!("tx show {unknown}")).1, "no other shard");
    assert_has(&net.fails(4, &format!("receipt get {unknown}")).1, "another shard");

    assert_eq!(net.ok(&format!("receipt get {id} --out put.receipt"))["shard"], "shard2");
    let verified = net.run_text("receipt verify put.receipt --applied --genesis shard2/genesis.toml");
    assert_has(&verified.expect(0).out, &format!("set {key} to one"));
    let verified = net.ok("receipt verify put.receipt --genesis .");
    assert_eq!(verified["operations"][0]["plain_key"], key);
    let wrong = net.run_text("receipt verify put.receipt --genesis genesis.toml").expect(3);
    assert_has(&wrong.err, "a directory of shards");
    net.fails(3, "receipt verify put.receipt --genesis shard3");
    let ordinary = net.fails(3, "receipt verify put.receipt --genesis . --committed");
    assert_eq!(ordinary.0, "not_committed");

    net.ok(&format!("tx delete {key}"));
    net.fails(4, &format!("get {key}"));
    net.ok(&format!("tx put {key} {key}"));
    let history = net.ok(&format!("history {key} --limit 3"));
    assert_eq!(column(&history, "value"), [key, "one", "two"]);
    assert_eq!(history["entries"][1]["operations"][0]["key"], key);
    assert_eq!(net.pages(&format!("history {key} --limit 2"), "shard"), ["shard2"; 5]);
    net.fails(4, "history never");
}

fn scans(net: &Sharded) {
    let keys = |range: std::ops::Range<u32>| range.map(|index| format!("k{index:02}"));
    assert_eq!(net.pages("scan k --limit 15", "key"), Vec::from_iter(keys(0..40)));
    let reversed = net.pages("scan k --reverse --end k30 --limit 20", "value");
    assert_eq!(reversed, Vec::from_iter(keys(0..30).rev()));
    let page = net.run_text("scan k --limit 2").expect(0);
    assert_eq!(page.out, "k00\tk00\nk01\tk01\n");
    assert_eq!(page.err, "there is more: --after 'k01'\n");
    assert_has(&net.fails(2, "scan k --at 1").1, "{tag}");

    let puts = ["a", "b", "c"].map(|name| json!({"op": "put", "key": format!("{{t}}/{name}"), "value": "1"}));
    net.write("tagged.json", json!(puts));
    let applied = net.ok("tx apply tagged.json --memo together");
    assert!(applied.get("intent").is_none(), "{applied}");
    net.ok("tx delete {t}/b");
    assert_eq!(net.pages("scan {t}/ --reverse --limit 1", "key"), ["{t}/c", "{t}/a"]);
    let earlier = net.ok(&format!("scan {{t}}/ --end {{t}}/c --at {}", text(&applied["height"])));
    assert_eq!(column(&earlier, "key"), ["{t}/a", "{t}/b"]);
    let written = write_time(TimeMs(number(&net.ok("history {t}/b")["entries"][0]["time"])));
    let paged = net.pages(&format!("scan {{t}}/ --reverse --limit 2 --at {written}"), "key");
    assert_eq!(paged, ["{t}/c", "{t}/b", "{t}/a"]);
    assert_eq!(net.fails(5, "get k00 --at 2001-01-01").0, "wrong_shard");
}

fn proofs(net: &Sharded, key: &str) {
    let read = net.ok(&format!("get {key} --proof --max-age 1h --out key.proof"));
    assert_eq!([&read["value"], &read["proof"]["shard"]], [key, "shard2"]);
    let verified = net.ok("proof verify key.proof --genesis shard2/genesis.toml");
    assert_eq!(column(&verified, "key"), [key]);
    assert_eq!(verified["network"], read["proof"]["network"]);
    let wrong = net.run_text("proof verify key.proof --genesis genesis.toml").expect(3);
    assert_has(&wrong.err, "a directory of shards");

    net.fails(4, "get never --proof --out absent.proof");
    let verified = net.ok("proof verify absent.proof --genesis .");
    assert_eq!((&verified["asked"]["key"], &verified["entries"]), (&json!("never"), &json!([])));

    // A proof of absence without a shard's record is about one ledger, so it must not pass for a directory of them.
    net.fails(4, "get never --namespace quipu.system --proof --out bare.proof");
    assert_eq!(net.fails(3, "proof verify bare.proof --genesis .").0, "one_ledger");
    net.ok("proof verify bare.proof --genesis genesis.toml");

    let scan = net.ok("scan {t}/ --after {t}/a --proof --out scan.proof");
    assert_eq!(column(&scan, "key"), ["{t}/c"]);
    assert_eq!(column(&net.ok("proof verify scan.proof --genesis ."), "key"), ["{t}/c"]);
    assert_has(&net.fails(2, "scan k --proof").1, "{tag}");

    let mut bytes = std::fs::read(net.path("key.proof")).unwrap();
    bytes.pop();
    std::fs::write(net.path("cut.proof"), bytes).unwrap();
    assert_eq!(net.fails(3, "proof verify cut.proof --genesis .").0, "false_proof");
}

fn writes_that_span_shards(net: &Sharded, near: &str, far: &str) {
    let swap = |value: &str| {
        json!([
            {"op": "put", "key": far, "value": value},
            {"op": "require", "key": near, "value": near},
            {"op": "put", "key": near, "value": value},
        ])
    };
    net.write("first.json", swap("first"));
    for option in ["--memo note", "--save intent.tx", "--expires-in 1min"] {
        assert_has(&net.fails(2, &format!("tx apply first.json {option}")).1, "several shards");
    }
    let applied = net.ok("tx apply first.json --wait certified");
    let id = text(&applied["id"]);
    let intent = text(&applied["intent"]);
    assert_eq!([&applied["status"], &applied["shard"]], ["applied", "shard2"]);

    net.write("second.json", swap("second"));
    let refused = net.run("tx apply second.json").expect(6);
    assert_eq!(refused.error().0, "requirement_failed");
    for key in [near, far] {
        assert_eq!(net.ok(&format!("get {key}"))["value"], "first");
    }
    let written = &net.ok(&format!("history {near}"))["entries"][1];
    assert_eq!([&written["intent"], &written["operations"][1]["key"]], [&intent, near]);

    let receipt = net.ok(&format!("receipt get {id} --out commit.receipt"));
    assert_eq!([&receipt["decision"], &receipt["intent"]["id"]], ["commit", &intent]);
    let verify = format!("receipt verify commit.receipt --genesis . --committed --intent {intent}");
    for shown in [net.run_text(&verify), net.run_text(&format!("tx show {id}"))] {
        let shown = shown.expect(0).out;
        assert_has(&shown, "\ndecision      commit\n");
        assert_has(&shown, &format!("set {near} to first"));
        assert!(!shown.contains("quipu.system"), "{shown}");
    }
    let other = net.fails(3, &format!("receipt verify commit.receipt --genesis . --intent {id}"));
    assert_eq!(other.0, "another_intent");

    // The decision to abort is an applied transaction too.
    let message = refused.error().1;
    let aborted = message.split(' ').find(|word| word.len() == 64).unwrap();
    let decision = net.ok(&format!("history decision/{aborted} --namespace quipu.system --network shard2"));
    net.ok(&format!("receipt get {} --out abort.receipt", column(&decision, "id")[0]));
    let shown = net.run_text("receipt verify abort.receipt --genesis . --applied").expect(0);
    assert_has(&shown.out, "\ndecision      abort\n");
    assert_has(&shown.err, "does not commit the intent");
    assert_has(&net.fails(3, "receipt verify abort.receipt --genesis . --committed").1, "was aborted");
}

fn writes_that_cannot_be_routed(net: &Sharded) {
    net.ok("tx put offline 1 --offline --save offline.tx");
    assert_has(&net.run_text("tx submit offline.tx").expect(6).err, "without --offline");
    let long = "k".repeat(1023);
    assert_has(&net.fails(2, &format!("tx put {long} 1")).1, "1022");

    net.write_records("long.ndjson", [("short".to_owned(), String::new()), (long, String::new())]);
    assert_has(&net.run("tx import long.ndjson --key k").error().1, "line 2");
    net.fails(4, "get short");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_locked_key_is_in_doubt_and_a_write_waits_for_it() {
    let net = Sharded(Network::sharded(3));
    net.ok_all(&[
        "namespace add notes --policy owned --writers everyone",
        "namespace add cash --policy assets --writers everyone",
        "asset define EUR --decimals 0 --namespace cash",
        "asset open client/till --asset EUR --namespace cash",
        "tx put n 0 --namespace notes",
    ]);
    let keys = net.fill();
    let far = &keys["shard2"][0];
    let absent = &keys["shard2"][1];
    net.ok(&format!("tx delete {absent}"));

    let home = net.ledger("shard1");
    let other = net.ledger("shard2");
    let put = |namespace: &str, key: Vec<u8>| put_bytes(namespace, &key, b"intent");
    let leg = |ledger: &Ledger, operations| leg_of(ledger.network(), &ledger.key, operations);
    let stored = [far, absent].map(|key| put("default", stored_key(key.as_bytes())));
    let till = with_label(Owner::Member(Name::new("client").unwrap()), "till");
    let record = RecordKey::Account(till, Name::new("EUR").unwrap());
    let balance = require_bytes("cash.balance", &codec::encode(&record), Condition::Present);
    let mut signed = SignedIntent::new(Intent {
        nonce: [0; 16],
        deadline: TimeMs(quipu_node::clock::wall().get() + 600_000),
        home: home.network(),
        legs: vec![leg(&home, vec![put("notes", b"n".to_vec()), balance]), leg(&other, stored.to_vec())],
    });
    signed.sign(&home.key);
    let id = signed.intent.id().to_string();
    let ledgers = Ledgers::new(home);
    let mut relayer = ledgers.relay(&signed);
    relayer.run(Phase::Prepared, TIMEOUT).await.unwrap();

    let read = net.ok(&format!("get {far}"));
    assert_eq!([&read["value"], &read["in_doubt"]], [far, &id]);
    assert_has(&read["warnings"][0].to_string(), "the key is in doubt");
    assert_eq!(net.run(&format!("get {absent}")).expect(4).json()["in_doubt"], id);
    // Without a result, the warning joins the error, and standard error stays one object.
    let failed = net.run(&format!("get {absent} --raw")).expect(4).err;
    let failed: Value = serde_json::from_str(&failed).unwrap();
    assert_eq!(failed["error"]["code"], "not_found");
    assert_eq!(failed["warnings"], read["warnings"]);
    assert_has(&net.run_text("get n --namespace notes").expect(0).err, &format!("in doubt: intent {id}"));

    for read in ["owner show n --namespace notes", "asset balance client/till --asset EUR --namespace cash"] {
        assert_eq!(net.ok(read)["in_doubt"], id);
    }

    net.write("pay.csv", "id,from,to,amount\n1,client,client/till,5\n");
    let pay = "asset import pay.csv --asset EUR --namespace cash";
    let issue = "asset issue 1 --to client/till --asset EUR --namespace cash --id 2";
    let notes = [("n", "1"), ("free", "1"), ("n", "2")];
    net.write_records("notes.ndjson", notes.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let import = "tx import notes.ndjson --key k --value v --namespace notes --save notes.tx --resume";
    std::thread::scope(|scope| {
        for line in [&format!("tx put {far} late"), import, pay, issue] {
            let line = format!("{line} --timeout 4s");
            let net = &net;
            let id = &id;
            scope.spawn(move || {
                let failed = net.run_text(&line).expect(6);
                assert_has(&failed.err, &format!("it is intent {id}"));
                assert_has(&failed.err, "quipu relay");
            });
        }
        // A writer waits with reads, so its first transaction is still its last one at the timeout.
        let writer = other.client.writer(&other.key, other.network(), Duration::from_secs(4));
        let first = writer.sign(stored.to_vec()).unwrap();
        let sending = writer.send(Draft::signed(first.clone(), true).replaceable(stored.len()));
        let last = tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(sending)).unwrap();
        assert_eq!((last.transaction, last.detail), (first, Some(quipu_ledger::policy::Detail::Locked)));
    });

    let mut waiting = net.plain(&["tx", "put", far, "after", "--save", "after.tx"]);
    let mut waiting = waiting.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut notes = BufReader::new(waiting.stderr.take().unwrap()).lines();
    assert_has(&notes.next().unwrap().unwrap(), "waiting for an intent");
    relayer.run(Phase::Finished, TIMEOUT).await.unwrap();
    assert!(waiting.wait().unwrap().success());
    assert_eq!(column(&net.ok(&format!("history {far}")), "value"), [far, "intent", "after"]);
    assert_eq!(net.ok("tx show after.tx")["status"], "applied");

    // The first record is signed again once, however often the import is resumed.
    assert_eq!(net.ok(import)["failed"], "0");
    assert_eq!(net.ok(import)["already"], "3");
    assert_eq!(column(&net.ok("history n --namespace notes"), "value"), ["0", "intent", "1", "2"]);
    ledgers.close().await;
}

#[test]
fn a_scan_at_a_time_reads_the_shards_that_had_the_keys_then() {
    let net = Sharded(Network::sharded(2));
    let keys = Vec::from_iter((0..100).map(|index| format!("k{index:03}")));
    let import = |value: &str| {
        net.write_records("keys.ndjson", keys.iter().map(|key| (key.clone(), value.to_owned())));
        net.ok("tx import keys.ndjson --key k --value v");
    };
    import("old");
    let shards = column(&net.ok("scan"), "shard");
    let written = keys.iter().map(|key| number(&net.ok(&format!("history {key}"))["entries"][0]["time"]));
    let before_move = write_time(TimeMs(written.max().unwrap()));
    net.ok("shard add");
    import("new");
    assert_ne!(column(&net.ok("scan"), "shard"), shards);

    let then = net.ok(&format!("scan --at {before_move}"));
    assert_eq!(column(&then, "key"), keys);
    assert_eq!(column(&then, "value"), ["old"; 100]);
    assert_eq!(column(&then, "shard"), shards);
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn an_import_loses_nothing_while_buckets_move_and_history_follows_the_keys() {
        let net = Sharded(Network::sharded(3));
        let key = |index: usize| format!("k{index:03}");
        let records = (0..3).flat_map(|round| (0..100).map(move |index| (key(index), round.to_string())));
        net.write_records("rounds.ndjson", records);
        let import = || assert_eq!(net.ok("tx import rounds.ndjson --key k --value v")["applied"], "300");
        import();

        let mut imports = 1;
        std::thread::scope(|scope| {
            let adding = scope.spawn(|| net.ok("shard add"));
            while !adding.is_finished() {
                import();
                imports += 1;
            }
        });
        import();
        imports += 1;

        let scan = net.ok("scan");
        assert_eq!(column(&scan, "key"), Vec::from_iter((0..100).map(key)));
        assert_eq!(column(&scan, "value"), ["2"; 100]);
        let moved = column(&scan, "shard").iter().position(|shard| shard == "shard4");
        let moved = key(moved.unwrap());
        let history = net.ok(&format!("history {moved} --limit 10000"));
        assert_eq!(column(&history, "value"), ["0", "1", "2"].repeat(imports));
        let shards = column(&history, "shard");
        assert!(BTreeSet::from_iter(&shards).len() == 2 && shards.is_sorted(), "{shards:?}");
        let paged = net.pages(&format!("history {moved} --limit {}", imports + 1), "id");
        assert_eq!(paged, column(&history, "id"));
        assert_has(&net.fails(2, &format!("history {moved} --at 1")).1, "moved");
        assert_has(&net.fails(4, &format!("get {moved} --at 1")).1, "shard4");

        // A time finds the shard that had the key then.
        let time = |index: usize| write_time(TimeMs(number(&history["entries"][index]["time"])));
        let before_move = time(0);
        for options in ["", " --proof"] {
            let read = net.ok(&format!("get {moved} --at {before_move}{options}"));
            assert_eq!(read["shard"], shards[0]);
        }
        let earlier = net.ok(&format!("history {moved} --at {before_move}"));
        assert_eq!(column(&earlier, "shard").last(), shards.first());
        let later = net.ok(&format!("history {moved} --since {}", time(shards.len() - 1)));
        assert_eq!(column(&later, "shard").first(), shards.last());
    }
}
