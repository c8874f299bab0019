//! Adding and removing shards under load, with a mover that is killed.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quipu_client::linked::{Ledgers, Shards};
use quipu_client::protocol::Consistency;
use quipu_crypto::id::NetworkId;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::range::KeyRange;
use quipu_testkit::{by_tier, wait_until};
use serde_json::Value;

use crate::fixture::delete;
use crate::generated::names::put_bytes;
use crate::run::Rows as _;
use crate::run::network::Network;
use crate::run::text;

fn default() -> Namespace {
    Namespace::new("default").unwrap()
}

pub(super) async fn connect(network: &Network) -> Shards {
    let ledgers =
        Ledgers::new(crate::load::ledger(network.dir(), &network.path("client.key"), Duration::from_secs(120)));
    ledgers.shards(&default()).await.unwrap().unwrap()
}

fn put(key: &str, value: impl Into<Vec<u8>>) -> Operation {
    put_bytes("default", key.as_bytes(), &value.into())
}

/// Every key with its ledger and its value.
async fn read_all(shards: &Shards) -> BTreeMap<String, (NetworkId, Vec<u8>)> {
    let range = KeyRange::new(default(), []);
    let items = shards.scan(&range, None, usize::MAX, Consistency::Linearizable).await.unwrap().items;
    assert!(items.is_sorted_by(|(_, left), (_, right)| left.key < right.key));
    let entry = |(ledger, entry): (_, quipu_client::protocol::Entry)| {
        (String::from_utf8(entry.key).unwrap(), (ledger, entry.value))
    };
    items.into_iter().map(entry).collect()
}

/// Until `stop`, overwrites a few keys in turn, alone or in pairs, and deletes some. Returns what was acknowledged last.
async fn write_until(shards: &Shards, writer: usize, stop: &AtomicBool) -> BTreeMap<String, Option<Vec<u8>>> {
    let mut acknowledged = BTreeMap::new();
    for round in (0..).take_while(|round| *round < 20 || !stop.load(Ordering::Relaxed)) {
        let key = |offset| format!("live/{writer}/{}", (round + offset) % 37);
        let value = round.to_string();
        let operations = match round % 5 {
            0 => vec![put(&key(0), value.clone()), put(&key(11), value)],
            1 => vec![delete("default", &key(3))],
            _ => vec![put(&key(0), value)],
        };
        shards.apply(&operations).await.unwrap();
        for operation in operations {
            let key = String::from_utf8(operation.key().to_vec()).unwrap();
            acknowledged.insert(key, if let Operation::Put { value, .. } = operation { Some(value) } else { None });
        }
        tokio::time::sleep(Duration::from_millis(by_tier(100, 10))).await;
    }
    acknowledged
}

fn column(listed: &Value, field: &str) -> Vec<usize> {
    let numbers = listed["shards"].column(field);
    numbers.iter().map(|number| number.parse().unwrap()).collect()
}

/// Starts `line`, and kills it with SIGKILL once buckets are moving.
fn interrupt(network: &Network, line: &str) {
    let mut mover = network.command(&Vec::from_iter(line.split(' ')));
    let mut mover = mover.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    wait_until("buckets are frozen", || {
        assert_eq!(mover.try_wait().unwrap(), None, "the move ended before it was seen");
        let listed = network.run("shard list");
        listed.code == Some(0) && column(&listed.json(), "frozen").iter().any(|frozen| *frozen > 0)
    });
    mover.kill().unwrap();
    mover.wait().unwrap();
}

#[test]
fn a_fourth_shard_takes_a_quarter_of_the_keys_under_load_and_loses_no_write() {
    // The tolerance is seven standard deviations of the number of keys that move.
    let (keys, tolerance) = by_tier((2_500, 150), (10_000, 300));
    let network = Network::none();
    let nodes = by_tier(1, 3);
    crate::run::network::prepare_shards(network.dir(), 3, nodes);
    network.ok(&format!("network up --shards 3 --nodes {nodes} --detach"));
    let runtime = quipu_client::transport::runtime().unwrap();
    let shards = runtime.block_on(connect(&network));
    let mut preload = Vec::from_iter((0..keys).map(|number| put(&format!("key/{number}"), number.to_string())));
    // Values of the largest size, and a bucket with more keys than fit into one batch.
    preload.extend((0..8).map(|number| put(&format!("large/{number}"), vec![number; 128 * 1024])));
    preload.extend((0..2400).map(|number| put(&format!("tagged/{{{}}}/{number}", number % 8), "")));
    runtime.block_on(async {
        for (_, group) in shards.split(&preload).unwrap() {
            let plain = |operation: &Operation| {
                let Operation::Put { key, value, .. } = operation else { unreachable!() };
                put(str::from_utf8(&key[2..]).unwrap(), value.clone())
            };
            let (large, small): (Vec<_>, Vec<_>) =
                group.iter().map(plain).partition(|put| put.key().starts_with(b"large"));
            for chunk in small.chunks(1000).chain(large.chunks(1)) {
                shards.apply(chunk).await.unwrap();
            }
        }
    });
    let before = runtime.block_on(read_all(&shards));
    assert_eq!(before.len(), preload.len());

    let stop = AtomicBool::new(false);
    let (added, acknowledged) = std::thread::scope(|scope| {
        let writers =
            scope.spawn(|| runtime.block_on(join_all((0..4).map(|writer| write_until(&shards, writer, &stop)))));
        let added = scope.spawn(|| {
            interrupt(&network, "shard add");
            network.ok("shard add --timeout 120s")
        });
        let added = added.join();
        stop.store(true, Ordering::Relaxed);
        (added.unwrap(), writers.join().unwrap())
    });
    assert_eq!((column(&added, "buckets").len(), column(&added, "buckets").iter().sum()), (4, 4096));

    let after = runtime.block_on(read_all(&shards));
    let mut expected = BTreeMap::from_iter(before.iter().map(|(key, (_, value))| (key.clone(), value.clone())));
    expected.extend(acknowledged.into_iter().flatten().filter_map(|(key, value)| Some((key, value?))));
    let has_expected = |found: &BTreeMap<String, (NetworkId, Vec<u8>)>| {
        found.iter().map(|(key, (_, value))| (key, value)).eq(&expected)
    };
    assert!(has_expected(&after), "{} keys instead of {}, or other values", after.len(), expected.len());
    let moved = Vec::from_iter(before.iter().filter(|(key, (ledger, _))| after[*key].0 != *ledger).map(|(key, _)| key));
    assert!(moved.iter().all(|key| after[*key].0.to_string() == added["shards"][3]["network"]));
    // The ring follows from the network ids, which are random. Its share has a standard deviation of 1.4 %, so the
    let moved = moved.iter().filter(|key| key.starts_with("key/")).count();
    // ledger's tests check the range of 20 to 30 % on fixed ids.
    let share = column(&added, "buckets")[3] * keys / 4096;
    assert!(
        moved.abs_diff(share) < tolerance && (17..33).contains(&(100 * moved / keys)),
        "{moved} keys moved, {share} were expected"
    );

    // The ledger that commands start from can leave too.
    if by_tier(false, true) {
        interrupt(&network, "shard remove shard1");
        network.run("shard add").expect(6);
        assert_eq!(column(&network.ok("shard move"), "keys").iter().sum::<usize>(), expected.len());
        assert!(has_expected(&runtime.block_on(async { read_all(&connect(&network).await).await })));
    }

    network.ok("network down");
    for node in 1..=nodes {
        let linked = (2..=4).map(|shard| format!(" --linked shard{shard}/node{node} shard{shard}/genesis.toml"));
        let verified =
            network.run(&format!("verify shard1/node{node} --genesis genesis.toml{}", String::from_iter(linked)));
        assert_ne!(verified.expect(0).json()["intents"]["committed"], "0");
    }
}

#[test]
fn separate_ledgers_become_shards_by_request_files_and_one_leaves_again() {
    quipu_testkit::needs_quiet("it shards a namespace, which must not be written meanwhile");
    let [north, south] = [Network::up(1), Network::up(1)];
    let other = south.dir().to_str().unwrap();
    south.ok("tx put taken 1");
    north.run(&format!("shard init {other}")).complains(6, "already has keys");
    south.ok("tx delete taken");
    north.run("shard list").expect(6);

    let written = north.ok(&format!("shard init {other} --sign requests"));
    let requests = written["requests"].rows();
    let send = |request: &Value| {
        let is_north = request["network"] == north.run("network status").json()["network"];
        let file = north.path(&text(&request["file"]));
        let ledger = if is_north { &north } else { &south };
        ledger.run(&format!("request send {}", file.display()))
    };
    assert!(send(&requests[1]).expect(6).err.contains("in order"));
    for request in requests {
        send(request).expect(0);
    }
    let listed = north.ok(&format!("shard list --ledger {other}"));
    assert_eq!(column(&listed, "buckets").iter().sum::<usize>(), 4096);
    let name = south.dir().file_name().unwrap().to_str().unwrap();
    north.run(&format!("link remove {name}")).expect(6);

    let runtime = quipu_client::transport::runtime().unwrap();
    let idle_client = runtime.block_on(connect(&north));
    let left = north.ok(&format!("shard remove {name} --ledger {other}"));
    assert_eq!(column(&left, "buckets"), [4096]);
    north.run(&format!("link remove {name}")).expect(0);
    south.down();
    // The client looks for a newer ring once its own is a second old.
    std::thread::sleep(Duration::from_secs(1));
    runtime.block_on(idle_client.apply(&Vec::from_iter((0..40).map(|key| put(&key.to_string(), ""))))).unwrap();
    assert_eq!(column(&north.ok("shard list"), "keys"), [40]);
}
