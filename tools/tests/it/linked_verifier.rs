//! The independent verifier, `tools/verifiers/verify.py`, on the chains, receipts and proofs of linked and sharded
//! ledgers. Headers commit to outcomes and state, so a replay succeeds only if the verifier has computed the same ones.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quipu_crypto::id::Height;
use quipu_ledger::operation::Namespace;
use quipu_ledger::proof::{StateProof, StateQuery};
use quipu_ledger::shard::{SHARD_PROOF_VERSION, ShardProof, ShardRecord, stored_key};
use quipu_ledger::state::StateKey;
use quipu_ledger::system::system_key;
use quipu_testkit::wait_until;
use serde_json::{Value, json};

use crate::run::network::Network;
use crate::run::web::python_is_there;
use crate::run::{CommandOutput, command, said, text};

/// Development networks of one node each, in subfolders of a temporary folder.
struct Networks {
    folder: Network,
    names: &'static [&'static str],
}

impl Networks {
    fn up(names: &'static [&'static str], options: &str) -> Self {
        let folder = Network::none();
        let networks = Self { folder, names };
        let nodes = if quipu_testkit::is_bft() { "--engine bft" } else { "--nodes 1" };
        for name in names {
            networks.ok(name, &format!("network up {nodes} --detach {options}"));
        }
        networks
    }

    fn run(&self, network: &str, line: &str) -> CommandOutput {
        let line = format!("--network {network} {line}");
        self.folder.quipu(&Vec::from_iter(line.split_whitespace()))
    }

    #[track_caller]
    fn ok(&self, network: &str, line: &str) -> Value {
        self.run(network, line).expect(0).json()
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        self.folder.write(name, content);
    }

    /// Runs a script by its path from this crate. `-P` hides the slow BLAKE3 module of `tests/independent`.
    fn python(&self, script: &str, line: &str) -> CommandOutput {
        let mut python = Command::new("python3");
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join(script);
        python.args(["-B", "-P"]).arg(script).args(line.split(' '));
        said(python.current_dir(self.folder.dir()))
    }

    fn verify_py(&self, ledger: &str, line: &str) -> CommandOutput {
        let line = format!("{line} --genesis {ledger}/genesis.toml");
        self.python("verifiers/verify.py", &line)
    }

    /// Exports a stopped ledger to `LEDGER/export` and replays it with both verifiers. Returns `verify.py`'s output.
    #[track_caller]
    fn replay(&self, ledger: &str) -> String {
        self.ok(ledger, &format!("export {ledger}/node1 --out {ledger}/export"));
        let own = self.ok(ledger, &format!("verify {ledger}/export --genesis {ledger}/genesis.toml"));
        let printed = self.verify_py(ledger, &format!("export {ledger}/export")).expect(0).out;
        let tip = format!("{} {},", text(&own["height"]), text(&own["tip"]));
        assert!(labelled(&printed, "tip")[0].starts_with(&tip), "{own} {printed}");
        assert_eq!(labelled(&printed, "transactions"), [text(&own["transactions"])]);
        assert_eq!(labelled(&printed, "level"), [text(&own["protocol_level"])]);
        printed
    }
}

/// The text of the lines with this label in the output of `verify.py`.
fn labelled<'p>(printed: &'p str, label: &str) -> Vec<&'p str> {
    let label = format!("{label:<14}");
    printed.lines().filter_map(|line| line.strip_prefix(&label)).collect()
}

/// Intents between the ledgers `east`, which is their home, and `west`.
impl Networks {
    /// Links the ledgers. On `east`, `client` issues EUR and owns `plot`, and Bob has an account.
    fn linked() -> Self {
        let networks = Self::up(&["east", "west"], "");
        networks.ok("east", "link add west --both");
        // These change the membership after the link was made, so `west` must advance its link.
        let bob = said(&mut command(networks.folder.dir(), &["key", "generate", "bob.key"]));
        for line in [
            &format!("member add bob {} --role writer", bob.expect(0).out),
            "namespace add cash --policy assets --writers everyone",
            "namespace add deeds --policy owned --writers everyone",
            "asset define EUR --decimals 0 --namespace cash",
            "asset open bob --asset EUR --namespace cash --key bob.key",
            "tx put plot orchard --namespace deeds",
        ] {
            networks.ok("east", line);
        }
        networks
    }

    /// Writes and signs `NAME.intent`. Each leg has a ledger, a member and operations.
    fn intent(&self, name: &str, deadline: &str, legs: &[(&str, &str, Value)]) -> Value {
        let mut new = vec![format!("intent new {name}.intent --deadline {deadline}")];
        for (number, (ledger, member, operations)) in legs.iter().enumerate() {
            self.write(&format!("{number}.json"), operations.to_string());
            new.push(format!("--leg {ledger} {member} {number}.json"));
        }
        let intent = self.ok("east", &format!("{} --ledger west", new.join(" ")));
        for (ledger, member, _) in legs {
            let key = match *member {
                "client" => format!("{ledger}/client.key"),
                other => format!("{other}.key"),
            };
            self.ok("east", &format!("intent sign {name}.intent --key {key}"));
        }
        intent
    }

    fn send(&self, name: &str, options: &str) -> CommandOutput {
        self.run("east", &format!("intent send {name}.intent --ledger west {options}"))
    }

    /// Carries an intent to its end, and checks that `verify.py` reads the same decision in its receipt.
    #[track_caller]
    fn decide(&self, name: &str, decision: &str) -> Value {
        let sent = self.send(name, "").json();
        assert_eq!(sent["decision"], decision, "{sent}");
        let printed = self.verify_py("east", &format!("receipt {name}.receipt")).expect(0).out;
        assert_eq!(labelled(&printed, "intent"), [text(&sent["id"])]);
        assert_eq!(labelled(&printed, "decision"), [decision]);
        sent
    }
}

fn put(key: &str) -> Value {
    json!([{"op": "put", "key": key, "value": "written"}])
}

/// Legs that put `key` on both ledgers.
fn puts(key: &str) -> [(&'static str, &'static str, Value); 2] {
    [("east", "client", put(key)), ("west", "client", put(key))]
}

fn payment(id: &str, amount: &str, to: &str) -> Value {
    json!({"op": "transfer", "namespace": "cash", "asset": "EUR", "id": id, "amount": amount, "to": to})
}

/// Commits a sale, and meanwhile writes to its locked keys. Returns the ids of those transactions.
fn commit_a_sale(networks: &Networks) -> [String; 3] {
    let hand_over = json!({"op": "hand-over", "namespace": "deeds", "key": "plot", "to": "bob"});
    let legs = [
        ("east", "client", json!([payment("change", "5", "bob"), hand_over])),
        ("east", "bob", put("sale")),
        ("west", "client", put("sale")),
    ];
    networks.intent("sale", "1h", &legs);
    networks.send("sale", "--until prepared").expect(0);
    let locked = [
        "tx put sale other",
        "owner transfer plot --to bob --namespace deeds",
        "asset issue 1 --to bob --asset EUR --namespace cash --issuer client --decimals 0",
    ]
    .map(|line| {
        // The commands would repeat a locked write until their timeout. A signed file is sent once.
        networks.ok("east", &format!("{line} --offline --save locked.tx"));
        let failed = networks.run("east", "tx submit locked.tx").expect(6).json();
        fs::remove_file(networks.folder.path("locked.tx")).unwrap();
        assert_eq!(failed["detail"], "locked", "{failed}");
        text(&failed["id"])
    });
    networks.intent("rival", "1h", &puts("sale"));
    expect_refused(&networks.decide("rival", "abort"), "locked");
    networks.decide("sale", "commit");
    locked
}

#[track_caller]
fn expect_refused(sent: &Value, detail: &str) {
    let ledgers = sent["ledgers"].as_array().unwrap();
    assert!(ledgers.iter().any(|ledger| ledger["detail"] == detail), "{sent}");
}

fn abort_refused_intents(networks: &Networks) {
    let missing = json!([{"op": "require", "key": "missing", "present": true}]);
    let legs = [("east", "client", put("a")), ("west", "client", missing)];
    networks.intent("unmet", "1h", &legs);
    expect_refused(&networks.decide("unmet", "abort"), "condition_failed");

    // Bob owns the plot now, and has not signed.
    let plot = json!([{"op": "require", "namespace": "deeds", "key": "plot", "present": true}]);
    networks.intent("read", "1h", &[("east", "client", plot), ("west", "client", put("a"))]);
    expect_refused(&networks.decide("read", "abort"), "no_consent");
}

fn run_local_intents(networks: &Networks) {
    let legs = |id, amount| {
        let pay = json!([payment(id, amount, "client")]);
        [("east", "bob", pay), ("east", "client", put("local"))]
    };
    networks.intent("local", "1h", &legs("paid", "2"));
    networks.decide("local", "commit");
    networks.intent("dear", "1h", &legs("unpaid", "4"));
    expect_refused(&networks.decide("dear", "abort"), "insufficient_funds");
}

/// A development network `net` whose default namespace is sharded.
impl Networks {
    /// Starts two shards, and writes `keys` keys, the first 16 of them with an intent across both shards.
    fn sharded(keys: usize) -> Self {
        let networks = Self::up(&["net"], "--shards 2");
        let records = Vec::from_iter((16..keys).map(|number| json!({"id": format!("key{number}")}).to_string()));
        networks.write("records.ndjson", records.join("\n"));
        networks.ok("net", "tx import records.ndjson --key id");
        let puts = (0..16).map(|number| json!({"op": "put", "key": format!("key{number}"), "value": "spanning"}));
        networks.write("puts.json", Value::from_iter(puts).to_string());
        networks.ok("net", "tx apply puts.json");
        networks
    }

    /// Stops and replays all shards. Each must serve the buckets that `shard list` reports, and a former one none.
    fn replay_shards(&self, count: usize) {
        let listed = self.ok("net", "shard list");
        self.ok("net", "network down");
        for name in (1..=count).map(|number| format!("shard{number}")) {
            let mut shards = listed["shards"].as_array().unwrap().iter();
            let shard = shards.find(|shard| shard["name"] == name);
            let buckets = shard.map_or_else(|| "0".to_owned(), |shard| text(&shard["buckets"]));
            let serves = format!("default: this ledger serves {buckets} of 4096 buckets");
            assert_eq!(labelled(&self.replay(&format!("net/{name}")), "sharded"), [serves]);
        }
    }

    /// Runs a read with `--proof`. Returns the shard's folder, and what `verify.py` prints for the proof.
    fn prove(&self, read: &str, file: &str) -> (String, String) {
        let found = self.ok("net", &format!("{read} --proof --out {file}"));
        let ledger = format!("net/{}", text(&found["proof"]["shard"]));
        let printed = self.verify_py(&ledger, &format!("proof {file}")).expect(0).out;
        (ledger, printed)
    }

    /// State proofs of `ledger` for each key, after the block at the given distance from its last one.
    fn state_proofs<const N: usize>(&self, ledger: &str, keys: [(&StateKey, u64); N]) -> [StateProof; N] {
        let status = self.ok(ledger, "network status");
        let last: u64 = text(&status["nodes"][0]["certified"]).parse().unwrap();
        let dir = self.folder.path(ledger);
        let runtime = quipu_client::transport::runtime().unwrap();
        let _entered = runtime.enter();
        let ledger = crate::load::ledger(&dir, &dir.join("client.key"), Duration::from_secs(60));
        keys.map(|(key, distance)| {
            let query = StateQuery::Key(key.clone());
            let height = Height(last - distance);
            runtime.block_on(ledger.prove(&query, (height, None), 1)).unwrap()
        })
    }
}

/// Shard proofs about `key` that consist of valid state proofs. `owner` serves the key, and `other` does not.
fn expect_false_shard_proofs_refused(networks: &Networks, key: &str, owner: &str, other: &str) {
    let check = |ledger, ownership: &StateProof, keys: &StateProof| {
        let proof = ShardProof { version: SHARD_PROOF_VERSION, ownership: ownership.clone(), keys: keys.clone() };
        networks.write("combined.proof", proof.encode());
        networks.verify_py(ledger, "proof combined.proof")
    };
    let expect_refused = |ledger, ownership, keys, reason: &str| {
        check(ledger, ownership, keys).complains(3, reason);
    };
    let default = Namespace::new("default").unwrap();
    let record = system_key(&ShardRecord::key(&default));
    let stored = StateKey::new(&default, &stored_key(key.as_bytes()));
    let plain = StateKey::new(&default, key.as_bytes());

    let [foreign, absent] = networks.state_proofs(other, [(&record, 1), (&stored, 1)]);
    expect_refused(other, &foreign, &absent, "did not serve bucket");
    let [own, earlier, held, unrouted] =
        networks.state_proofs(owner, [(&record, 1), (&record, 2), (&stored, 1), (&plain, 1)]);
    check(owner, &own, &held).expect(0);
    expect_refused(owner, &earlier, &held, "different heights");
    expect_refused(owner, &own, &unrouted, "not about a stored key");
    expect_refused(owner, &held, &held, "does not show the shard record");
}

#[test]
fn the_verifier_replays_shards_and_checks_their_proofs() {
    if !python_is_there() {
        return;
    }
    let networks = Networks::sharded(40);
    for part in ["head", "line"] {
        networks.ok("net", &format!("tx put order/{{17}}/{part} open"));
    }
    let (_, scanned) = networks.prove("scan order/{17}/", "scan.proof");
    let keys = Vec::from_iter(labelled(&scanned, "value").iter().map(|line| line.split(' ').next()));
    assert_eq!(keys, [Some("order/{17}/head"), Some("order/{17}/line")]);

    let (owner, read) = networks.prove("get key3", "get.proof");
    assert!(labelled(&read, "proven")[0].ends_with(", key3 in default held:"), "{read}");
    assert!(labelled(&read, "value")[0].starts_with("key3 spanning, "), "{read}");
    let other = ["net/shard1", "net/shard2"].into_iter().find(|other| *other != owner);
    expect_false_shard_proofs_refused(&networks, "key3", &owner, other.unwrap());
    networks.replay_shards(2);
}

#[test]
fn the_verifier_replays_intents_and_reads_their_receipts() {
    if !python_is_there() {
        return;
    }
    let networks = Networks::linked();
    // On a slow machine the deadline passes before the ledgers have prepared. That aborts it as well.
    let late = networks.intent("late", "2s", &puts("late"));
    networks.send("late", "--until prepared");

    let locked = commit_a_sale(&networks);
    abort_refused_intents(&networks);
    run_local_intents(&networks);

    let deadline: u64 = text(&late["deadline"]).parse().unwrap();
    wait_until("the deadline has passed", || quipu_node::clock::wall().0 > deadline);
    networks.decide("late", "abort");

    // The administrators of `west` end this intent. It stays open on `east`.
    let open = networks.intent("open", "1h", &puts("open"));
    networks.send("open", "--until prepared").expect(0);
    networks.ok("east", "network down");
    networks.ok("west", &format!("intent end {} --commit", text(&open["id"])));
    networks.ok("west", "link remove east");

    for ledger in networks.names {
        networks.ok(ledger, "network down");
    }
    let east = networks.replay("east");
    let west = networks.replay("west");
    let in_doubt = format!("{}, to be decided by {}", text(&open["id"]), text(&open["home"]));
    assert_eq!(labelled(&east, "open intent"), [in_doubt]);
    assert!(labelled(&east, "link")[0].starts_with("west "), "{east}");
    assert!(!west.contains("open intent") && !west.contains("\nlink "), "{west}");

    let script = "../ledger/tests/independent/list_details.py";
    let details = networks.python(script, "east/export east/genesis.toml").expect(0).out;
    for id in locked {
        assert!(details.contains(&format!("{id} locked\n")), "{id}: {details}");
    }
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn the_verifier_replays_the_moves_of_added_and_removed_shards() {
        if !python_is_there() {
            return;
        }
        let networks = Networks::sharded(1000);
        networks.ok("net", "shard add");
        quipu_testkit::needs_quiet("the verifier replays each of them, which takes it too long");
        networks.ok("net", "shard remove shard2");
        let (_, read) = networks.prove("get key3", "get.proof");
        assert!(labelled(&read, "value")[0].starts_with("key3 spanning, "), "{read}");
        networks.replay_shards(3);
    }
}
