//! Links, intents and shards in the HTTP API and in the metrics, on two real ledgers.

use std::net::SocketAddr;
use std::path::Path;

use quipu_client::linked::{Ledger, Ledgers, Phase};
use quipu_crypto::id::NetworkId;
use quipu_fixtures::generated::names::leg_of;
use quipu_ledger::asset::AssetAction;
use quipu_ledger::governance::{GovernanceAction, Level};
use quipu_ledger::intent::{Intent, Leg, SignedIntent};
use quipu_ledger::link::{Contact, Link};
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::{Owner, Policy};
use quipu_ledger::shard::{Bucket, BucketSet, MoveKind, MoveStep, Ring, ShardRecord, stored_key};
use quipu_ledger::step::Step;
use quipu_node::clock;
use quipu_testkit::{http, reserve_address};
use serde_json::{Value, json};

use super::Served;
use super::access::edit;
use super::bank::{Bank, pay, row, rows, text};
use crate::governed::{WAIT, account, instruct, name, namespace, put};
use crate::operations::wait_for;

const URL: &str = "https://other.example:7400";

/// A ledger of one node that serves the HTTP API and metrics.
struct Site {
    bank: Bank,
    operations: SocketAddr,
}

impl Site {
    fn start() -> Self {
        let operations = reserve_address();
        let serve_metrics = |dir: &Path| edit(dir, |config| config.operations.listen = Some(operations));
        let bank = Bank::on(Served::start_in(1, serve_metrics, |_| {}));
        Self { bank, operations }
    }

    fn id(&self) -> NetworkId {
        self.bank.governor.network
    }

    fn approve(&self, action: GovernanceAction) {
        self.bank.runtime.block_on(self.bank.governor.approve(action));
    }

    /// Upgrades the chain, and links `other` under the name `other`.
    fn link(&self, other: &Self, level: Level) {
        let level = if quipu_testkit::is_bft() { Level::BFT_LINKS } else { level };
        self.bank.apply(vec![self.bank.governor.upgrade(level)]);
        let genesis = &other.bank.served.network.genesis;
        let contact = Contact {
            name: name("other"),
            genesis: String::new(),
            nodes: vec![(genesis.membership().nodes[0].key, "other.example:7400".to_owned())],
            urls: vec![URL.to_owned()],
        };
        self.approve(GovernanceAction::Link(Link::to(&genesis.block()), Box::new(contact)));
    }

    fn ledger(&self) -> Ledger {
        let genesis = self.bank.served.network.genesis.clone();
        let governor = &self.bank.governor;
        Ledger::new(genesis, governor.client.clone(), governor.key.clone(), WAIT)
    }

    fn leg(&self, operations: Vec<Operation>) -> Leg {
        leg_of(self.id(), &self.bank.governor.key, operations)
    }

    fn expect_metrics(&self, lines: &[&str]) {
        for line in lines {
            wait_for(self.operations, "/metrics", 200, &format!("\n{line}\n"));
        }
    }

    /// The `step` of each transaction of an intent, in order, as both the transaction and its block describe it.
    fn steps(&self, id: &str) -> Vec<String> {
        let history = self.bank.read(&format!("/v1/history/quipu.system/step%2F{id}"));
        let describe = |entry: &Value| {
            let transaction = self.bank.read(&format!("/v1/transactions/{}", text(&entry["id"])));
            let block = self.bank.read(&format!("/v1/blocks/{}", text(&transaction["height"])));
            let position: usize = text(&transaction["position"]).parse().unwrap();
            assert_eq!(block["transactions"][position]["step"], transaction["step"]);
            assert_eq!(transaction["step"]["intent"], id);
            row(&transaction["step"], "kind decision refusal")
        };
        history["entries"].as_array().unwrap().iter().map(describe).collect()
    }
}

fn signed(home: &Site, legs: Vec<Leg>) -> SignedIntent {
    let mut signed =
        SignedIntent::new(Intent { nonce: [7; 16], deadline: clock::wall().plus(600_000), home: home.id(), legs });
    assert!(signed.sign(&home.bank.governor.key));
    signed
}

#[test]
fn an_intent_is_in_doubt_with_its_keys_until_it_is_finished() {
    let here = Site::start();
    let there = Site::start();
    let bank = &here.bank;
    assert_eq!(bank.read("/v1/links")["links"], json!([]));
    assert_eq!(bank.read("/v1/intents")["intents"], json!([]));
    here.expect_metrics(&["quipu_intents_in_doubt 0", "quipu_intent_oldest_age_seconds 0.0"]);

    bank.runtime.block_on(bank.governor.open_bank(&["a", "b", "c"], 1000));
    bank.runtime.block_on(bank.governor.add_namespace("land", Policy::Owned));
    let claim = Owner::Member(name("client")).claim(&namespace("land.owner"), b"plot");
    let written = bank.apply([&claim[..], &[put("default", "old", "1"), put("default", "free", "1")]].concat());
    here.link(&there, Level::LINKS);
    there.link(&here, Level::LINKS);
    let links = bank.read("/v1/links");
    let other = there.id().to_string();
    assert_eq!(links["network"], here.id().to_string());
    assert_eq!(rows(&links["links"], "network name membership_height"), [format!("{other} other 0")]);
    assert_eq!(links["links"][0]["urls"], json!([URL]));
    assert_eq!(rows(&links["links"][0]["nodes"], "address"), ["other.example:7400"]);

    let open = instruct("open", AssetAction::Open(account("new")));
    let writes = vec![put("default", "old", "2"), put("land", "plot", "a meadow")];
    let first = here.leg([pay("swap", "a", "b", 250), open, writes].concat());
    let swap = signed(&there, vec![first, there.leg(vec![put("default", "bond", "sold")])]);
    // The home ledger of this one has no leg.
    let small = signed(&there, vec![here.leg(vec![put("default", "new", "1")])]);
    let overdraft = signed(&there, vec![here.leg(pay("overdraft", "c", "mint", 1001))]);
    let [swap_id, small_id, overdraft_id] = [&swap, &small, &overdraft].map(|signed| signed.intent.id().to_string());
    let intent = |site: &Site, id: &str| site.bank.read(&format!("/v1/intents/{id}"));
    bank.get(&format!("/v1/intents/{swap_id}")).refused(404, "not_found");

    let ledgers = Ledgers::new(here.ledger());
    ledgers.add(there.ledger());
    let relay = |signed, phase| bank.runtime.block_on(ledgers.relay(signed).run(phase, WAIT)).unwrap();
    relay(&swap, Phase::Prepared);
    relay(&small, Phase::Decided);
    relay(&overdraft, Phase::Finished);

    let shown = intent(&here, &swap_id);
    assert_eq!(row(&shown, "home status refusal decision"), format!("{other} prepared - -"));
    let open = &shown["open"];
    assert_eq!(open["deadline"], swap.intent.deadline.get().to_string());
    let block = bank.read(&format!("/v1/blocks/{}", text(&open["prepared"]["height"])));
    assert_eq!(open["prepared_at"], block["time"]);
    assert_eq!(rows(&open["legs"], "network member"), [format!("{} client", here.id()), format!("{other} -")]);
    assert_eq!(rows(&open["legs"][0]["instructions"], "kind amount"), ["transfer 2.50", "open -"]);
    assert_eq!(rows(&open["legs"][1]["operations"], "kind key value"), ["put bond sold"]);
    let mut locks = rows(&open["locks"], "namespace account asset");
    locks.sort();
    let accounts = ["a", "b", "new"].map(|label| format!("cash.balance client/{label} EUR"));
    assert_eq!(locks[..2], ["cash - -"; 2]);
    assert_eq!(locks[2..5], accounts);
    assert_eq!(locks[5..], ["default - -", "land - -", "land.owner - -"]);

    let page = bank.read("/v1/intents?limit=1");
    let rest = bank.read(&format!("/v1/intents?limit=1&after={}", text(&page["next"])));
    let mut ids = [swap_id.clone(), small_id.clone()];
    ids.sort();
    assert_eq!([rows(&page["intents"], "id"), rows(&rest["intents"], "id")].concat(), ids);
    assert_eq!(rest["next"], Value::Null);
    assert!([&page, &rest].iter().any(|page| page["intents"][0] == *open));
    here.expect_metrics(&["quipu_intents_in_doubt 2", "quipu_intent_locks 9"]);
    let metrics = crate::operations::metrics(here.operations).unwrap();
    assert!(!metrics.contains("\nquipu_intent_oldest_age_seconds 0.0\n"), "{metrics}");

    let accounts = "/v1/assets/cash/EUR/accounts/client%2F";
    let doubt = |path: &str, status| row(&bank.get(path).expect(status), "in_doubt");
    let locked = ["/v1/state/default/old", "/v1/owners/land/plot", &format!("{accounts}b")];
    for path in locked {
        assert_eq!(doubt(path, 200), swap_id, "{path}");
        assert_eq!(doubt(&format!("{path}?at={}", text(&written["height"])), 200), "-");
    }
    assert_eq!(doubt("/v1/state/default/new", 404), small_id);
    assert_eq!(doubt(&format!("{accounts}new"), 404), swap_id);
    assert_eq!(doubt("/v1/state/default/free", 200), "-");
    assert_eq!(doubt(&format!("{accounts}c"), 200), "-");
    let raw = [("Accept", "application/octet-stream")];
    let raw = http::request(bank.served.address, "GET /v1/state/default/old", &raw, b"").unwrap();
    assert_eq!((&raw.body[..], raw.header("quipu-in-doubt")), (&b"1"[..], Some(&*swap_id)));

    let decided = intent(&there, &small_id);
    assert_eq!(row(&decided, "home status decision open"), format!("{other} - commit -"));
    assert_eq!(decided["ledgers"], json!([here.id().to_string()]));
    assert_eq!(row(&intent(&here, &overdraft_id), "status refusal"), "refused insufficient_funds");

    relay(&swap, Phase::Finished);
    relay(&small, Phase::Finished);
    for path in locked {
        assert_eq!(doubt(path, 200), "-", "{path}");
    }
    assert_eq!(row(&intent(&here, &swap_id), "status decision open"), "committed - -");
    assert_eq!(bank.read("/v1/intents")["intents"], json!([]));
    here.expect_metrics(&["quipu_intents_in_doubt 0", "quipu_intent_locks 0"]);
    assert_eq!(here.steps(&swap_id), ["prepare - -", "commit commit -"]);
    assert_eq!(there.steps(&swap_id), ["prepare - -", "decide commit -", "commit commit -"]);
    assert_eq!(here.steps(&overdraft_id), ["refuse - insufficient_funds"]);
    let ordinary = bank.read(&format!("/v1/transactions/{}", text(&written["id"])));
    assert_eq!(ordinary.get("step"), None);
    for path in ["intents/123", "intents?after=x", "intents?at=1", "links?limit=0"] {
        bank.get(&format!("/v1/{path}")).refused(400, "invalid_request");
    }
}

fn bitmap(buckets: impl IntoIterator<Item = Bucket>) -> String {
    let mut bytes = [0_u8; 512];
    for number in buckets.into_iter().map(Bucket::number) {
        bytes[usize::from(number / 8)] |= 1 << (number % 8);
    }
    hex::encode(bytes)
}

fn state_path(key: &str) -> String {
    let encoded = stored_key(key.as_bytes()).into_iter().map(|byte| format!("%{byte:02x}"));
    format!("/v1/state/default/{}", encoded.collect::<Vec<_>>().concat())
}

#[test]
fn a_shard_answers_for_the_buckets_that_it_serves_and_for_no_others() {
    quipu_testkit::needs_quiet("it shards the namespace that they use, and a write in the same block prevents that");
    let here = Site::start();
    let there = Site::start();
    let bank = &here.bank;
    let default = namespace("default");
    for path in ["/v1/shards/default", "/v1/shards/default/keys"] {
        bank.get(path).refused(404, "not_sharded");
    }
    assert_eq!(bank.read("/v1/state/default").get("sharded"), None);
    here.link(&there, Level::SHARDS);
    there.link(&here, Level::SHARDS);
    // The ring plans everything for the other ledger, but this one still has every bucket.
    let ring = Ring::new(vec![here.id(), there.id()]).without(here.id());
    let all: BucketSet = Bucket::all().collect();
    here.approve(GovernanceAction::Shard(default.clone(), ring.clone(), all.clone()));
    there.approve(GovernanceAction::Shard(default.clone(), ring, BucketSet::default()));
    let keys = ["a", "b/1", "b/2", "b/3", "c"];
    let stored = keys.map(|key| put("default", stored_key(key.as_bytes()), key));
    bank.apply(stored.into());

    assert_eq!(bank.read("/v1/governance")["sharded"], json!(["default"]));
    assert_eq!(bank.read("/v1/state/default")["sharded"], true);
    let scan = |query: &str| bank.read(&format!("/v1/shards/default/keys?{query}"));
    let listed = |query: &str| rows(&scan(query)["entries"], "key").join(" ");
    assert_eq!(listed(""), "a b/1 b/2 b/3 c");
    assert_eq!(listed("prefix=b/&reverse=true&end=b/3"), "b/2 b/1");
    assert_eq!(scan("limit=2")["next"], hex::encode("b/1"));
    assert_eq!(listed(&format!("limit=2&after={}", hex::encode("b/1"))), "b/2 b/3");
    assert_eq!(bank.read(&state_path("c"))["value"], "c");
    for path in ["/v1/state/default/c", "/v1/state/default?prefix=b/", "/v1/history/default/c"] {
        bank.get(path).refused(400, "not_routed");
    }
    there.bank.get(&state_path("c")).refused(409, "wrong_shard");

    let [served, frozen] = [b"a", b"c"].map(|key| Bucket::of(key));
    let proof = std::iter::repeat_with(|| there.bank.get("/v1/proof/quipu.system/ring%2Fdefault"))
        .take(60)
        .find(|response| response.status != 409);
    let freeze = Step::Move(Box::new(MoveStep {
        namespace: default,
        kind: MoveKind::Freeze,
        peer: there.id(),
        proof: proof.unwrap().body.into(),
        record: ShardRecord::new(all).after_freeze(there.id(), &[frozen]).unwrap(),
    }));
    let applied = bank.apply(freeze.operations(here.id(), &|_| None));
    let step = &bank.read(&format!("/v1/transactions/{}", text(&applied["id"])))["step"];
    let own = here.id().to_string();
    let other = there.id().to_string();
    assert_eq!(*step, json!({"kind": "freeze", "ledger": other, "namespace": "default"}));

    let mut shards = bank.read("/v1/shards/default");
    assert!(shards["height"].take().is_string());
    let serving = bitmap(Bucket::all().filter(|bucket| *bucket != frozen));
    let expected = json!({
        "namespace": "default",
        "network": own,
        "ring": {"epoch": "2", "ledgers": [other], "former": [own]},
        "shards": [{"network": other, "name": "other", "urls": [URL]}, {"network": own, "name": null, "urls": []}],
        "serving": serving,
        "outgoing": {"target": other, "buckets": [frozen.to_string()], "stage": "frozen"},
        "sent": "1",
        "received": {},
        "height": null,
    });
    assert_eq!(shards, expected);
    bank.get(&state_path("c")).refused(409, "wrong_shard");
    assert_eq!((listed(""), &scan("")["buckets"]), ("a b/1 b/2 b/3".to_owned(), &json!(serving)));
    let filter = format!("buckets={}", bitmap([served, frozen]));
    assert_eq!(listed(&filter), "a");
    assert_eq!(scan(&filter)["buckets"], bitmap([served]));
    here.expect_metrics(&[
        r#"quipu_shard_served_buckets{namespace="default"} 4095"#,
        r#"quipu_shard_frozen_buckets{namespace="default"} 1"#,
    ]);
    bank.get("/v1/shards/other").refused(404, "not_sharded");
    for query in ["buckets=ff", "after=6", "at=1"] {
        bank.get(&format!("/v1/shards/default/keys?{query}")).refused(400, "invalid_request");
    }
}
