//! A shard that never returns, with buckets that it had received and others that were on their way to it.

use std::collections::BTreeMap;

use quipu_client::linked::{Ledger, Shards};
use quipu_crypto::id::NetworkId;
use quipu_ledger::shard::{Batch, Bucket, MoveKind, Ring, stored_key};

use super::one_network::{SHORT, id, send, start, step, stop};
use crate::run::network::Network;
use crate::run::{Rows as _, assert_has, text};

const WAIT: &str = "--timeout 90s";

fn scan(net: &Network) -> BTreeMap<String, String> {
    let page = net.ok(&format!("scan --limit 1000 {WAIT}"));
    page["entries"].rows().iter().map(|entry| (text(&entry["key"]), text(&entry["value"]))).collect()
}

/// Freezes the bucket of `keys`. The first arrives on the target, and the second only leaves the source.
async fn begin_move(shards: Shards, from: NetworkId, to: NetworkId, keys: &[String]) {
    let source = shards.ledger(from).await.unwrap();
    let target = shards.ledger(to).await.unwrap();
    let record = async |ledger: &Ledger| ledger.shard_record(shards.namespace()).await.unwrap().unwrap();
    let mut batch = Batch::default();
    let frozen = record(&source).await.after_freeze(to, &[Bucket::of(keys[0].as_bytes())]);
    step(&source, MoveKind::Freeze, &target, frozen, &batch).await;
    for key in &keys[..2] {
        let received = record(&target).await.after_receive(to, from, &record(&source).await, &batch);
        step(&target, MoveKind::Receive, &source, received, &batch).await;
        batch = Batch(vec![(stored_key(key.as_bytes()).into(), b"second".to_vec().into())]);
        step(&source, MoveKind::Ship, &target, record(&source).await.after_ship(&batch), &batch).await;
    }
}

#[test]
fn a_new_shard_takes_over_what_the_others_have_of_a_lost_one() {
    let net = Network::ledgers(&["shard1", "shard2", "south", "new"]);
    net.ok("network up --shards 2 --nodes 1 --detach");
    start(&net, "south");
    let [shard1, shard2, south] = ["shard1", "shard2", "south"].map(|name| id(&net, name));
    let all = Ring::new(vec![shard1, shard2, south]);
    let find_key = |sets: &[quipu_ledger::shard::BucketSet]| {
        let is_in_all = |key: &String| sets.iter().all(|set| set.contains(Bucket::of(key.as_bytes())));
        (0..u32::MAX).map(|number| format!("{{{number}}}")).find(is_in_all).unwrap()
    };
    let on_south = find_key(&[all.buckets_of(south)]);
    let tag = find_key(&[all.buckets_of(shard2), all.without(shard2).buckets_of(south)]);
    let moving = ["arrived", "in-transit", "frozen"].map(|name| format!("{tag}{name}"));
    let keys =
        Vec::from_iter((0..60).map(|number| format!("k{number}")).chain(moving.clone()).chain([on_south.clone()]));
    let write = |value: &str| {
        net.write(
            "keys.csv",
            format!("id,value\n{}", String::from_iter(keys.iter().map(|key| format!("{key},{value}\n")))),
        );
        net.ok(&format!("tx import keys.csv --key id --value value {WAIT}"));
    };

    // Only the last of two moves to the shard has the right values, and lacks the deleted key.
    write("first");
    net.ok_all(&[&format!("tx put {on_south}deleted first"), &format!("shard add south {WAIT}")]);
    net.ok_all(&[&format!("shard remove south {WAIT}"), &format!("tx delete {on_south}deleted")]);
    write("second");
    net.ok(&format!("shard add south {WAIT}"));
    let expected = scan(&net);
    assert_eq!(expected.len(), keys.len());
    net.ok(&format!("tx put {on_south} lost"));
    // This rule would refuse the copies.
    net.write("rules.toml", "[rule.closed]\ncheck = \"op != 'create'\"\nmessage = \"No new keys.\"\n");
    net.ok("rules set rules.toml --namespace default");
    net.run_text("shard remove south --lost").complains(2, "is not lost");

    for request in net.ok("shard remove shard2 --sign removal")["requests"].rows() {
        send(&net, request);
    }
    let runtime = quipu_client::transport::runtime().unwrap();
    runtime.block_on(async { begin_move(super::shards::connect(&net).await, shard2, south, &moving).await });
    stop(&net, "south");
    net.run_text(&format!("shard remove south {SHORT}")).complains(5, "--lost");
    let removed = net.ok("shard remove south --lost --timeout 10s");
    assert_has(&removed["warnings"].to_string(), "--adopt-lost-buckets");
    net.run_text("shard list --timeout 10s").complains(1, "--adopt-lost-buckets");

    // No client finds the new shard before it has the keys.
    start(&net, "new");
    for request in net.ok(&format!("shard add new --adopt-lost-buckets --sign first {WAIT}"))["requests"].rows() {
        send(&net, request);
    }
    net.run(&format!("get {on_south} {SHORT}")).expect(5);
    let copy = net.run_text(&format!("shard add new --adopt-lost-buckets --sign unused {WAIT}")).expect(0);
    assert_has(&copy.err, "keys of the lost buckets to");
    let added = net.run_text(&format!("shard add new --adopt-lost-buckets {WAIT}")).expect(0);
    assert!(!added.err.contains("keys of the lost buckets to"), "{}", added.err);
    assert_eq!(scan(&net), expected);
    net.ok(&format!("tx put {} third", moving[2]));
    net.run("tx put another key").expect(6);
    net.run(&format!("network upgrade {WAIT}"));
    net.ok(&format!("doctor . {WAIT}"));

    start(&net, "south");
    assert_eq!(net.ok(&format!("get {on_south}"))["value"], "second");
    net.run_text("shard add south").complains(1, "cannot be a shard again");
}
