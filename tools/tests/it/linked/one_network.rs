//! A sharded network behaves as one: in governance, and when a shard is new, down, lost or restored.

use std::fs;

use quipu_client::linked::{Ledger, Shards};
use quipu_crypto::id::NetworkId;
use quipu_ledger::operation::Namespace;
use quipu_ledger::shard::{Batch, Bucket, MoveKind, MoveStep, Ring, ShardRecord};
use quipu_ledger::step::Step;
use serde_json::{Value, json};

use crate::run::Rows as _;
use crate::run::network::Network;
use crate::run::{assert_has, text};

/// A timeout for commands that wait for a stopped shard. A running one responds well within it.
pub(super) const SHORT: &str = "--timeout 4s";

/// Two running shards, and the ledger `south`, which has not been started.
pub(super) fn two_shards(options: &str) -> Network {
    let net = Network::ledgers(&["shard1", "shard2", "south"]);
    net.ok(format!("network up --shards 2 --nodes 1 --detach {options}").trim());
    net
}

pub(super) fn start(net: &Network, ledger: &str) {
    net.ok(&format!("network up --dir {ledger} --detach"));
}

pub(super) fn stop(net: &Network, ledger: &str) {
    net.ok(&format!("network down --dir {ledger}"));
}

pub(super) fn id(net: &Network, ledger: &str) -> NetworkId {
    net.genesis(ledger).network_id()
}

/// A key that is on `before` among the two shards, and on `after` once `south` has been added.
pub(super) fn key(net: &Network, before: &str, after: &str) -> String {
    let ring = Ring::new(vec![id(net, "shard1"), id(net, "shard2")]);
    let sets = [ring.buckets_of(id(net, before)), ring.with(id(net, "south")).buckets_of(id(net, after))];
    (0..u32::MAX)
        .map(|number| format!("k{number}"))
        .find(|key| sets.iter().all(|set| set.contains(Bucket::of(key.as_bytes()))))
        .unwrap()
}

/// Everything that shards should have in common, as one of them lists it.
fn settings(net: &Network, ledger: &str) -> Vec<Value> {
    let list = |noun| net.ok(&format!("{noun} list --network {ledger} --key admin.key"))[format!("{noun}s")].take();
    ["member", "namespace", "parameter"].map(list).into()
}

pub(super) fn send(net: &Network, request: &Value) {
    net.ok(&format!("request send {} --network {}", text(&request["file"]), text(&request["ledger"])));
}

#[test]
fn governance_reaches_every_shard_or_says_that_it_has_not() {
    let net = two_shards("");
    net.ok("key generate clerk.key");
    let put = format!("tx put {} 1 --key clerk.key --network shard2", key(&net, "shard2", "shard2"));
    // A script that makes each change on each shard in turn keeps working.
    for (shard, already) in [("shard1", Value::Null), ("shard2", json!(true))] {
        let added = net.ok(&format!("member add clerk clerk.key --role writer --network {shard}"));
        assert_eq!([&added["already"], &added["shards"][1]["already"]], [&already; 2]);
    }
    net.ok(&put);

    net.ok("member revoke clerk --sign revoke");
    let sent = net.ok("request send revoke");
    assert_has(&sent["warnings"].to_string(), "member clerk: absent on shard1");
    assert_has(&net.run_text("member list").expect(0).err, "differ in member clerk");
    assert_has(&net.run("doctor .").expect(1).out, "member clerk: absent on shard1");
    assert_eq!(net.ok("request send revoke.shard2")["warnings"], json!([]));
    net.run(&put).expect(6);
    net.ok("doctor .");
    net.ok("member revoke clerk --network shard2");
    net.run("member revoke clark").expect(2);

    for line in ["watch --once", "block show", "node list", "backup create", "member revoke client --this-shard"] {
        assert_has(&net.run(line).expect(2).error().1, "2 shards");
    }
    for line in ["watch --once", "backup create"] {
        net.run_text(&format!("{line} --network shard2")).complains(0, "only shard 'shard2'");
    }
    // The lines of a stream do not carry warnings.
    let stream = net.run("watch --once --network shard2");
    stream.complains(0, r#"{"warnings":["this stream covers only shard 'shard2'"#);
}

#[test]
fn a_write_during_the_init_waits_and_does_not_block_it() {
    let net = Network::ledgers(&["shard1", "shard2", "south"]);
    start(&net, "shard1");
    start(&net, "shard2");
    let written = net.ok("shard init shard2 --network shard1 --sign requests");
    let (early, late) = written["requests"].rows().split_at(2);
    let first = text(&early[0]["ledger"]);
    let second = text(&late[0]["ledger"]);
    let put = format!("tx put {} 1 --network {first}", key(&net, &second, &second));
    for request in early {
        send(&net, request);
    }
    net.run(&format!("{put} --timeout 1s")).expect(5);
    for request in late {
        send(&net, request);
    }
    assert_eq!(net.ok(&put)["shard"], second);
}

/// Has the shards approve the addition of `south`, and moves nothing.
fn approve_south(net: &Network, dir: &str) {
    start(net, "south");
    for request in net.ok(&format!("shard add south --sign {dir}"))["requests"].rows() {
        send(net, request);
    }
}

/// Sends a step of a move to `ledger`, with a proof of what `peer` has now.
pub(super) async fn step(ledger: &Ledger, kind: MoveKind, peer: &Ledger, record: Option<ShardRecord>, batch: &Batch) {
    let namespace = Namespace::new("default").unwrap();
    let proven = if kind == MoveKind::Freeze { Ring::key(&namespace) } else { ShardRecord::key(&namespace) };
    let query = quipu_ledger::proof::StateQuery::Key(quipu_ledger::system::system_key(&proven));
    let proof = peer.prove(&query, (peer.governance().await.unwrap().height, None), 1).await.unwrap();
    let step =
        MoveStep { namespace, kind, peer: peer.network(), proof: proof.encode().into(), record: record.unwrap() };
    let carried = step.batch_operations(batch);
    let operations = Step::Move(Box::new(step)).operations(ledger.network(), &|_| None);
    ledger.writer().apply(&[operations, carried].concat()).await.unwrap();
}

/// Takes the first step of a move from the first shard to `target`, for the bucket of `key`.
async fn freeze(shards: Shards, target: NetworkId, key: &str) {
    let source = shards.ledgers().first();
    let record = source.shard_record(shards.namespace()).await.unwrap().unwrap();
    let frozen = record.after_freeze(target, &[Bucket::of(key.as_bytes())]);
    step(source, MoveKind::Freeze, &shards.ledger(target).await.unwrap(), frozen, &Batch::default()).await;
}

/// A network whose first shard is a copy from before it handed the returned key's bucket to `south`, where the key has
/// the value "first".
pub(crate) fn with_a_restored_shard() -> (Network, String) {
    let net = two_shards("");
    let key = key(&net, "shard1", "south");
    stop(&net, "shard1");
    net.copy("shard1", "copy");
    start(&net, "shard1");
    start(&net, "south");
    net.ok("shard add south");
    net.ok(&format!("tx put {key} first"));
    stop(&net, "shard1");
    fs::remove_dir_all(net.path("shard1")).unwrap();
    fs::rename(net.path("copy"), net.path("shard1")).unwrap();
    start(&net, "shard1");
    (net, key)
}

#[test]
fn a_new_shard_inherits_what_is_current() {
    let net = two_shards(&format!("--engine {}", quipu_testkit::engine("paxos")));
    start(&net, "south");
    net.ok_all(&[
        "key generate clerk.key",
        "key generate admin.key",
        "member add clerk clerk.key --role writer",
        "namespace add notary --policy write-once --writers member:clerk",
        "shard init --namespace notary",
        "parameter set max_lifetime 7min",
        "organisation rotate development admin.key",
        "member revoke client --administrator admin.key --key clerk.key",
    ]);
    let options = "--namespace notary --key clerk.key --administrator admin.key";
    let added = net.run_text(&format!("shard add {options}")).expect(0).err;
    assert!(!added.contains("differ"), "{added}");
    assert_has(&added, "namespace 'default' has other shards");
    // This ledger was founded before the changes, and its node runs Raft.
    let added = net.run_text(&format!("shard add south {options} --administrator administrator.key")).expect(0).err;
    if !quipu_testkit::is_bft() {
        assert_has(&added, "engine: paxos on shard1, shard2, shard3; raft on south");
    }
    for shard in ["shard3", "south"] {
        assert_eq!(settings(&net, shard), settings(&net, "shard1"));
    }
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn with_the_first_shard_down_the_other_serves_and_a_revocation_is_resumed() {
        let net = two_shards("");
        let near = key(&net, "shard1", "shard1");
        let far = key(&net, "shard2", "shard2");
        net.ok("key generate clerk.key");
        net.ok("member add clerk clerk.key --role writer");
        net.ok("namespace add notes --writers everyone");
        stop(&net, "shard1");

        net.write("put.json", json!([{"op": "put", "key": far, "value": "1"}]).to_string());
        net.ok("tx apply put.json");
        assert_eq!(net.ok(&format!("history {far}"))["entries"][0]["value"], "1");
        // The second shard has a namespace of this name too, but with other keys.
        net.run("get note --namespace notes --timeout 1s").expect(5);
        assert_eq!(net.run(&format!("shard list {SHORT}")).expect(5).json()["missing_shards"], json!(["shard1"]));

        let (code, message) = net.run(&format!("member revoke clerk {SHORT}")).expect(5).error();
        assert_eq!(code, "partial_change");
        assert_has(&message, "only for shard2\n  shard shard1");
        start(&net, "shard1");
        assert_has(&net.run("doctor shard2/node1").expect(1).out, "member clerk: absent on shard2");
        net.ok("member revoke clerk --network shard2");
        net.run(&format!("tx put {near} 1 --key clerk.key")).expect(6);
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn a_revocation_reaches_a_shard_that_was_being_added_and_one_that_was_removed() {
        let net = two_shards("");
        start(&net, "south");
        net.ok("key generate clerk.key");
        net.ok("member add clerk clerk.key --role writer");
        let written = net.ok("shard add south --sign requests");
        net.ok("member revoke clerk");
        for request in written["requests"].rows() {
            send(&net, request);
        }
        assert_has(&net.run("shard move").expect(1).error().1, "but not on shard south");
        net.ok("member revoke clerk");
        net.ok("shard remove south");

        // The command is resumed although the first shard refuses its key.
        net.ok("member revoke client --network shard1 --this-shard");
        net.ok("member revoke client");
        for shard in ["shard2", "south"] {
            net.run(&format!("member list --network {shard}")).expect(6);
        }
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn the_shards_of_another_namespace_are_changed_and_compared_too() {
        let net = two_shards("");
        start(&net, "south");
        net.ok_all(&[
            "namespace add orders --writers organisation:development",
            "namespace add orders --writers organisation:development --network south",
            "shard init south --namespace orders --network shard2",
            "key generate clerk.key",
            "key generate bank.key",
            "genesis organisation bank --administrator bank.key --out bank.toml",
            "organisation add bank.toml",
            "member add clerk clerk.key --organisation bank --network south --this-shard",
        ]);
        net.run("member add clerk clerk.key").fails(1, "partial_change");
        assert_has(&net.run("doctor .").expect(1).out, "clerk to write in orders: absent on south");
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn an_addition_whose_shard_is_lost_is_cancelled_and_its_keys_stay_readable() {
        let net = two_shards("");
        let key = key(&net, "shard1", "south");
        approve_south(&net, "first");
        stop(&net, "south");
        assert_eq!(net.ok(&format!("tx put {key} kept"))["shard"], "shard1");
        let history = net.ok(&format!("history {key} {SHORT}"));
        assert_eq!((&history["entries"][0]["value"], &history["missing_shards"]), (&json!("kept"), &json!(["south"])));
        assert_eq!(net.ok(&format!("shard remove south {SHORT}"))["epoch"], "3");

        // The second time, it is lost in the middle of a move.
        approve_south(&net, "second");
        let runtime = quipu_client::transport::runtime().unwrap();
        runtime.block_on(async { freeze(crate::linked::shards::connect(&net).await, id(&net, "south"), &key).await });
        stop(&net, "south");
        assert_has(&net.run(&format!("shard remove south {SHORT}")).expect(5).error().1, "1 buckets");
        assert_eq!(net.ok(&format!("get {key}"))["value"], "kept");
        start(&net, "south");
        net.ok("shard remove south");
        assert_eq!(net.ok(&format!("tx put {key} back --if-value kept"))["shard"], "shard1");
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn a_restored_shard_gets_no_request_for_the_buckets_that_it_has_handed_over() {
        let (net, key) = with_a_restored_shard();
        let put = format!("tx put {key} second --if-absent");
        assert_eq!(net.run(&put).expect(6).error().0, "requirement_failed");
        assert_eq!(net.ok("scan")["entries"][0]["value"], "first");
        net.write("row.csv", format!("id\n{key}\n"));
        net.ok("tx import row.csv --key id --value id");
        assert_eq!(net.ok(&format!("get {key} --network south"))["value"], key);
        assert_has(&net.run("doctor .").expect(1).out, "served by both shard1 and south");
        stop(&net, "south");
        net.run(&format!("{put} {SHORT}")).expect(5);
        start(&net, "south");
        for line in ["shard add south", "shard remove south", "shard move"] {
            assert_eq!(net.run(line).expect(1).error().0, "rolled_back");
        }
        net.run(&put).expect(6);
    }
}
