//! The gateway is killed while a transaction and an intent wait for a key.

use quipu_ledger::shard::{Bucket, Ring};

use super::*;
use crate::gateway::two_shards;
use crate::run::Rows as _;
use crate::run::network::create_ledger;
use crate::run::words;

/// For each shard, a key that is a tag. Its bucket is among the first that the shard would hand over.
fn keys(network: &Network) -> [String; 2] {
    let ids = ["shard1", "shard2"].map(|name| network.genesis(name).network_id());
    ids.map(|id| {
        let buckets = Ring::new(ids.into()).buckets_of(id);
        let bucket = |key: &String| Bucket::of(key.as_bytes());
        let keys = (0..4096).map(|number| format!("{{{number}}}"));
        keys.filter(|key| buckets.contains(bucket(key))).min_by_key(bucket).unwrap()
    })
}

/// Prepares an intent that puts `key` on the second shard, and that `home` decides.
fn lock(network: &Network, key: &str, home: &str) {
    network.write("leg", puts(&[key]).1["operations"].to_string());
    let new = format!("new holder --home {home} --leg shard2 client leg");
    for line in [new.as_str(), "sign holder", "send holder --until prepared"] {
        network.ok(&format!("intent {line} --network shard2"));
    }
}

/// Writes `blocked` alone and together with `free`. Calls `release` when the repeats are waiting too.
fn kill_and_repeat(network: &Network, [free, blocked]: &[String; 2], release: impl Fn()) {
    let (mut gateway, caller) = start(network, "gateway", &[]);
    let requests = [("id", puts(&[blocked])), ("intent", puts(&[free, blocked]))];
    let lines = |gateway: &Gateway| [" id=", " intent="].map(|field| gateway.log().matches(field).count());
    // The transaction waits with reads after its first failure. The intent is signed again for each attempt.
    let wait_for_retries = |gateway: &Gateway, [transactions, intents]: [usize; 2], has_ended: &dyn Fn() -> bool| {
        wait_until("both writes are waiting", || {
            assert!(!has_ended(), "a blocked write has an outcome");
            let [ids, attempts] = lines(gateway);
            ids > transactions && attempts > intents + 2
        });
    };
    thread::scope(|scope| {
        let threads = requests.each_ref().map(|(key, request)| scope.spawn(|| caller.send(key, request).expect(200)));
        let has_ended = || threads.iter().any(thread::ScopedJoinHandle::is_finished);
        wait_for_retries(&gateway, [0, 0], &has_ended);
        gateway.kill();
        let before = lines(&gateway);
        gateway.restart();
        wait_for_retries(&gateway, before, &has_ended);
        release();
    });
    assert_eq!(network.ok("intent list")["intents"], json!([]));
}

#[test]
fn writes_that_wait_for_a_lock_happen_once() {
    let network = two_shards();
    let keys = keys(&network);
    lock(&network, &keys[1], "shard1");
    kill_and_repeat(&network, &keys, || drop(network.ok("intent send holder")));
    assert_eq!(keys.map(|key| versions(&network, &key)), [1, 3]);
}

#[test]
fn writes_that_wait_for_a_moving_bucket_happen_once() {
    let network = two_shards();
    let keys = keys(&network);
    let dir = network.path("home");
    // The move stalls at a lock on another key of the bucket, for as long as that intent's home is paused.
    create_ledger(&dir, "home", 1, &[network.dir(), &dir]);
    let home = daemon::start(&dir, "node1");
    network.ok("link add home --both --network shard2");
    lock(&network, &format!("{}/other", keys[1]), "home");
    home.pause();
    let mover = network.command(&words("shard remove shard2 --timeout 120s"));
    let mover = Process::spawn(mover, &network.path("mover.log"));
    mover.wait_until("the bucket is frozen", || {
        let listed = network.ok("shard list");
        listed["shards"].rows().iter().any(|shard| shard["frozen"] == "64")
    });
    kill_and_repeat(&network, &keys, || home.resume());
    assert!(mover.wait_for_exit().success());
    assert_eq!(keys.map(|key| versions(&network, &key)), [1, 2]);
}
