//! A shard that never returns, with buckets that it had received and others that were on their way to it.

use std::collections::BTreeMap;

use quipu_client::linked::{Ledger, Shards};
use quipu_crypto::id::{Height, NetworkId};
use quipu_ledger::shard::{Batch, Bucket, BucketSet, MoveKind, Ring, stored_key};
use quipu_ledger::store::Store;

use super::one_network::{SHORT, id, send, start, step, stop};
use crate::run::network::Network;
use crate::run::{Rows as _, assert_has, said, text, words};
use crate::site::{replace_file, surroundings};

/// The lost shard costs each survey a fifteenth of this timeout.
const WAIT: &str = "--timeout 30s";

fn scan(net: &Network) -> BTreeMap<String, String> {
    let page = net.ok(&format!("scan --limit 1000 {WAIT}"));
    page["entries"].rows().iter().map(|entry| (text(&entry["key"]), text(&entry["value"]))).collect()
}

/// A tag whose bucket is in all `sets`.
fn tag_in(sets: &[BucketSet]) -> String {
    let is_in_all = |tag: &String| sets.iter().all(|set| set.contains(Bucket::of(tag.as_bytes())));
    (0..u32::MAX).map(|number| format!("{{{number}}}")).find(is_in_all).unwrap()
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
    let on_south = tag_in(&[all.buckets_of(south)]);
    let tag = tag_in(&[all.buckets_of(shard2), all.without(shard2).buckets_of(south)]);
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
    for line in ["shard list", "shard move"] {
        net.run_text(&format!("{line} --timeout 10s")).complains(1, "--adopt-lost-buckets");
    }
    assert_has(&net.run_text("doctor .").expect(1).out, "--adopt-lost-buckets");

    // No client finds the new shard before it has the keys.
    start(&net, "new");
    for request in net.ok(&format!("shard add new --adopt-lost-buckets --sign first {WAIT}"))["requests"].rows() {
        send(&net, request);
    }
    net.run(&format!("get {on_south} {SHORT}")).expect(5);
    let copy = net.run_text(&format!("shard add new --adopt-lost-buckets --sign unused {WAIT}")).expect(0);
    assert!(copy.err.contains("copied ") && !copy.err.contains("copied 0 keys"), "{}", copy.err);
    let added = net.run_text(&format!("shard add new --adopt-lost-buckets {WAIT}")).expect(0);
    assert_has(&added.err, "copied 0 keys");
    assert_eq!(scan(&net), expected);
    net.ok(&format!("tx put {} third", moving[2]));
    net.run("tx put another key").expect(6);
    net.run(&format!("network upgrade {WAIT}"));
    net.ok(&format!("doctor . {WAIT}"));

    start(&net, "south");
    assert_eq!(net.ok(&format!("get {on_south}"))["value"], "second");
    net.run_text("shard add south").complains(1, "cannot be a shard again");
}

#[test]
fn keys_that_a_lost_source_has_handed_over_are_kept_and_stay_deleted() {
    let net = Network::ledgers(&["shard1", "shard2", "south", "new"]);
    net.ok("network up --shards 2 --nodes 1 --detach");
    ["south", "new"].iter().for_each(|name| start(&net, name));
    let [shard1, shard2, south, new] = ["shard1", "shard2", "south", "new"].map(|name| id(&net, name));
    // The bucket comes to the lost shard from south. In the end it belongs to the new shard, and not to the target of the
    // unfinished move.
    let two = Ring::new(vec![shard1, shard2]);
    let last = Ring::new(vec![shard1, new]);
    let tag = tag_in(&[two.with(south).buckets_of(south), two.buckets_of(shard2), last.buckets_of(new)]);
    let keys = ["arrived", "in-transit"].map(|name| format!("{tag}{name}"));
    net.ok(&format!("shard add south {WAIT}"));
    net.ok_all(&[&format!("tx put {} first", keys[0]), &format!("shard remove south {WAIT}")]);
    keys.iter().for_each(|key| drop(net.ok(&format!("tx put {key} second"))));
    lose_shard2_while_it_moves(&net, &keys);

    net.run_text(&format!("shard add south --adopt-lost-buckets {WAIT}")).complains(2, "has never been a shard");
    net.ok(&format!("shard add new --adopt-lost-buckets {WAIT}"));
    assert_eq!(scan(&net), [(keys[0].clone(), "second".to_owned())].into());
    net.ok_all(&[&format!("tx delete {}", keys[0]), &format!("shard remove new {WAIT}")]);
    assert_eq!(scan(&net), BTreeMap::new());
}

/// Begins to move `keys` to shard1, and then declares their source lost.
fn lose_shard2_while_it_moves(net: &Network, keys: &[String; 2]) {
    for request in net.ok("shard remove shard2 --sign removal")["requests"].rows() {
        send(net, request);
    }
    let [target, source] = ["shard1", "shard2"].map(|name| id(net, name));
    let runtime = quipu_client::transport::runtime().unwrap();
    runtime.block_on(async { begin_move(super::shards::connect(net).await, source, target, keys).await });
    stop(net, "shard2");
    net.ok("shard remove shard2 --lost --timeout 10s");
}

/// An adoption that has yet to move the buckets on. It has deleted a key of which the next target has a hidden copy.
fn delete_during_adoption() -> (Network, String) {
    let net = Network::ledgers(&["shard1", "shard2", "new"]);
    net.ok("network up --shards 2 --nodes 1 --detach");
    start(&net, "new");
    let [shard1, shard2, new] = ["shard1", "shard2", "new"].map(|name| id(&net, name));
    let two = Ring::new(vec![shard1, shard2]);
    let stays = Ring::new(vec![shard1, new]).buckets_of(shard1);
    let tag = tag_in(&[two.buckets_of(shard2), stays]);
    let keys = ["arrived", "in-transit"].map(|name| format!("{tag}{name}"));
    keys.iter().for_each(|key| drop(net.ok(&format!("tx put {key} second"))));
    net.ok_all(&["key generate viewer.key", "member add viewer viewer.key"]);
    net.write("rules.toml", "[rule.own]\non = ['delete']\ncheck = \"sender.member != 'viewer'\"\nmessage = 'No.'\n");
    net.ok(&format!("rules set rules.toml --namespace default {WAIT}"));
    lose_shard2_while_it_moves(&net, &keys);
    for round in ["first", "second"] {
        let requests = net.ok(&format!("shard add new --adopt-lost-buckets --sign {round} {WAIT}"));
        requests["requests"].rows().iter().for_each(|request| send(&net, request));
    }

    net.ok(&format!("tx delete {} {WAIT}", keys[0]));
    let [deleted, _] = keys;
    (net, deleted)
}

#[test]
fn a_key_that_is_deleted_during_an_adoption_stays_deleted() {
    let (net, key) = delete_during_adoption();
    net.run_text(&format!("shard move --key viewer.key {WAIT}")).complains(1, &key);
    // This mover has not seen the move begin.
    assert_has(&net.ok(&format!("shard add new --adopt-lost-buckets {WAIT}"))["warnings"].to_string(), &key);
    assert_eq!(scan(&net), BTreeMap::new());
}

#[test]
fn a_key_whose_delete_was_pruned_during_an_adoption_is_named() {
    let (net, key) = delete_during_adoption();
    net.ok_all(&["network down --dir shard1", "network down --dir new"]);
    // Only blocks that are 20 minutes older than a transaction can be pruned.
    let variables = surroundings(net.dir());
    replace_file(&net.path("clock"), "1300");
    let later = |line: &str| said(net.command(&words(line)).envs(variables.clone())).expect(0).json();
    later("network up --dir shard1 --detach");
    later("network up --dir new --detach");
    for _ in 0..2 {
        later(&format!("tx put {key}-other 1 --wait certified {WAIT}"));
    }
    later("network down --dir new");
    Store::open(&net.path("new/node1/data")).unwrap().prune(Height::MAX).unwrap();
    later("network up --dir new --detach");
    let warnings = later(&format!("shard move {WAIT}"))["warnings"].to_string();
    assert_has(&warnings, &format!("delete those that should be gone: '{key}'"));
}
