//! Shards that are restored from a copy which is older than their moves, or that have moved to other nodes.

use std::collections::BTreeMap;
use std::fs;

use quipu_crypto::id::Height;
use quipu_ledger::store::Store;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::contact;
use crate::run::network::Network;
use crate::run::{Rows as _, assert_has, daemon, said, text, words};
use crate::site::{replace_file, surroundings};

const LEDGERS: [&str; 3] = ["shard1", "shard2", "south"];
const KEYS: usize = 60;
const WAIT: &str = "--timeout 90s";

/// The shard and the value of each key.
type Placement = BTreeMap<String, (String, String)>;

/// Two shards and the ledger `south`, with what is needed to know each key's right value after a restore.
struct Sharded {
    net: Network,
    /// The state after each write of all keys, and after each change of the ring.
    history: Vec<Placement>,
    /// The ledger of each copy, and the length of the history when it was made.
    copies: Vec<(&'static str, usize)>,
    has_south: bool,
}

impl Sharded {
    fn start() -> Self {
        let net = Network::ledgers(&LEDGERS);
        net.ok_all(&["network up --shards 2 --nodes 1 --detach", "network up --dir south --detach"]);
        Self { net, history: Vec::new(), copies: Vec::new(), has_south: false }
    }

    fn scan(&self) -> Placement {
        let page = self.net.ok(&format!("scan --limit 1000 {WAIT}"));
        let entry = |entry: &serde_json::Value| (text(&entry["key"]), (text(&entry["shard"]), text(&entry["value"])));
        page["entries"].rows().iter().map(entry).collect()
    }

    /// Gives most keys a new value, and deletes the others.
    fn write(&mut self) {
        let round = self.history.len();
        let rows = String::from_iter((0..KEYS).map(|number| format!("k{number},v{round}\n")));
        self.net.write("keys.csv", format!("id,value\n{rows}"));
        self.net.ok(&format!("tx import keys.csv --key id --value value {WAIT}"));
        (round % 10..KEYS).step_by(10).for_each(|number| drop(self.net.ok(&format!("tx delete k{number}"))));
        self.history.push(self.scan());
    }

    fn add_or_remove_south(&mut self) {
        self.net.ok(&format!("shard {} south {WAIT}", if self.has_south { "remove" } else { "add" }));
        self.has_south = !self.has_south;
        self.history.push(self.scan());
    }

    fn back_up(&mut self, ledger: &'static str) {
        self.net.ok(&format!("network down --dir {ledger}"));
        self.net.copy(ledger, &format!("copy{}", self.copies.len()));
        self.net.ok(&format!("network up --dir {ledger} --detach"));
        self.copies.push((ledger, self.history.len()));
    }

    fn restore(&self, copy: usize) {
        let (ledger, _) = self.copies[copy];
        self.net.ok(&format!("network down --dir {ledger}"));
        fs::remove_dir_all(self.net.path(ledger)).unwrap();
        self.net.copy(&format!("copy{copy}"), ledger);
        self.net.ok(&format!("network up --dir {ledger} --detach"));
    }

    /// Follows the hints until `doctor` is content.
    fn repair(&self, ledger: &str) {
        let sound = if ledger == "shard1" { "shard2" } else { "shard1" };
        let run = |line: &str| self.net.run(&format!("{line} --network {sound} {WAIT}"));
        let catch_up = if self.has_south { "shard add south" } else { "shard remove south" };
        for _ in 0..3 {
            let repaired = run(&format!("shard repair {ledger}"));
            if repaired.code == Some(0) || repaired.error().0 == "not_rolled_back" {
                break;
            }
            assert_has(&repaired.err, "quipu shard add FILE");
            run(&format!("shard add {ledger}"));
        }
        run(catch_up).expect(0);
        run("network upgrade");
        self.net.ok("doctor .");
    }

    /// A key on the restored shard has the value with which it last came there, or else that of the copy. Moves are the
    /// only steps of the history that change a key's shard, and they change no value.
    fn expected_values(&self, copy: usize) -> BTreeMap<String, String> {
        let (ledger, made_at) = self.copies[copy];
        let ring = |has_south: bool| {
            let ids = LEDGERS.iter().take(2 + usize::from(has_south)).map(|it| self.net.genesis(it).network_id());
            quipu_ledger::shard::Ring::new(ids.collect())
        };
        let own = [false, true].map(|has_south| ring(has_south).buckets_of(self.net.genesis(ledger).network_id()));
        let is_there = |key: &str, state: &Placement| {
            let has_south = state.values().any(|(shard, _)| shard == "south");
            own[usize::from(has_south)].contains(quipu_ledger::shard::Bucket::of(key.as_bytes()))
        };
        let value = |key: &String| {
            let mut step = self.history.len() - 1;
            while step >= made_at
                && step > 0
                && is_there(key, &self.history[step])
                && is_there(key, &self.history[step - 1])
            {
                step -= 1;
            }
            Some((key.clone(), self.history[step].get(key)?.1.clone()))
        };
        (0..KEYS).map(|number| format!("k{number}")).filter_map(|key| value(&key)).collect()
    }

    fn check_values(&self, copy: usize) {
        let found = BTreeMap::from_iter(self.scan().into_iter().map(|(key, (_, value))| (key, value)));
        assert_eq!(found, self.expected_values(copy));
    }
}

/// Moves buckets at random, restores a shard from any earlier copy, and repairs it.
pub(crate) fn restore_a_shard_at_random(random: &mut StdRng) {
    let mut sharded = Sharded::start();
    sharded.write();
    let ledger = *LEDGERS.choose(random).unwrap();
    let moves = random.random_range(1..=3);
    let copied_before = random.random_range(0..moves);
    println!("{ledger} is restored to before move {} of {moves}", copied_before + 1);
    for number in 0..moves {
        if number == copied_before {
            sharded.back_up(ledger);
        }
        sharded.write();
        sharded.add_or_remove_south();
    }
    sharded.write();
    sharded.restore(0);
    // A shard that has left the ring has nothing to lose.
    if sharded.has_south || ledger != "south" {
        sharded.net.run("doctor .").expect(1);
    }
    sharded.repair(ledger);
    sharded.check_values(0);
    sharded.add_or_remove_south();
    sharded.write();
}

#[test]
fn a_restored_shard_receives_its_forgotten_buckets_again() {
    let mut sharded = Sharded::start();
    sharded.write();
    sharded.back_up("south");
    sharded.add_or_remove_south();
    sharded.write();
    sharded.restore(0);
    assert_has(&sharded.net.run("doctor .").expect(1).out, "has lost the keys of");
    for line in ["shard move", "shard remove south", "shard add south", "shard list"] {
        sharded.net.run_text(&format!("{line} {WAIT}")).complains(1, "quipu shard repair south");
    }
    let repaired = sharded.net.ok(&format!("shard repair south {WAIT}"));
    assert_has(&repaired["warnings"].to_string(), "later writes to them are lost");
    sharded.net.ok("doctor .");
    sharded.check_values(0);
}

#[test]
fn buckets_that_have_left_a_restored_shard_and_returned_lose_their_stale_keys() {
    let mut sharded = Sharded::start();
    sharded.write();
    sharded.back_up("shard2");
    for _ in 0..2 {
        sharded.add_or_remove_south();
        sharded.write();
    }
    sharded.restore(0);
    sharded.repair("shard2");
    sharded.check_values(0);
}

#[test]
fn a_repair_brings_back_what_is_not_pruned_and_names_the_rest() {
    let mut sharded = Sharded::start();
    sharded.write();
    sharded.back_up("south");
    sharded.add_or_remove_south();
    let net = &sharded.net;
    // Only blocks that are 20 minutes older than a transaction can be pruned.
    net.ok("network down --dir shard1");
    let variables = surroundings(net.dir());
    replace_file(&net.path("clock"), "1300");
    said(net.command(&words("network up --dir shard1 --detach")).envs(variables.clone())).expect(0);
    for key in sharded.history[1].iter().filter(|(_, (shard, _))| shard == "shard1").map(|(key, _)| key).take(2) {
        said(net.command(&words(&format!("tx put {key} v0 --wait certified"))).envs(variables.clone())).expect(0);
    }
    net.ok("network down --dir shard1");
    let store = Store::open(&net.path("shard1/node1/data")).unwrap();
    assert!(store.prune(Height::MAX).unwrap() > Height(10));
    drop(store);
    net.ok("network up --dir shard1 --detach");
    sharded.restore(0);

    net.run_text(&format!("shard repair south {WAIT}")).complains(5, "quipu shard add FILE");
    net.run(&format!("shard add south {WAIT}"));
    net.run_text(&format!("shard repair south {WAIT}")).complains(1, "pruned blocks");
    net.run("doctor .").expect(1);
    let moved = sharded.history[1].iter().filter(|(_, (shard, _))| shard == "south");
    let (lost, repaired): (Vec<_>, Vec<_>) = moved.partition(|(key, _)| sharded.history[0][*key].0 == "shard1");
    for (key, (_, value)) in repaired {
        assert_eq!(net.ok(&format!("get {key} {WAIT}"))["value"], *value);
    }
    // A lost key is an error, and does not pass for an absent one.
    if let Some((key, _)) = lost.first() {
        net.run(&format!("get {key} --timeout 2s")).expect(5);
    }
}

#[test]
fn a_new_shard_adopts_the_buckets_whose_source_is_gone() {
    let net = Network::ledgers(&["north", "east", "gone", "new"]);
    // The shard that is gone costs each survey a fifteenth of this timeout.
    let ok = |line: &str| net.ok(&format!("{line} --network north --timeout 30s"));
    let run = |line: &str| net.run_text(&format!("{line} --network north --timeout 30s"));
    for ledger in ["north", "east", "gone", "new"] {
        net.ok(&format!("network up --dir {ledger} --detach"));
    }
    ok("shard init east gone");
    net.ok("network down --dir east");
    net.copy("east", "copy");
    net.ok("network up --dir east --detach");
    ok("shard remove gone --ledger east --ledger gone");
    ok("link remove gone");
    net.ok_all(&["network down --dir gone", "network down --dir east"]);
    fs::remove_dir_all(net.path("east")).unwrap();
    net.copy("copy", "east");
    net.ok("network up --dir east --detach");
    for line in ["shard list", "shard repair east", "shard add new"] {
        run(line).complains(1, "--adopt-lost-buckets");
    }
    let added = ok("shard add new --adopt-lost-buckets --ledger east");
    assert_has(&added["warnings"].to_string(), "lost buckets start again");
    net.write(
        "keys.csv",
        String::from_iter(["id".to_owned()].into_iter().chain((0..KEYS).map(|it| format!("\nk{it}")))),
    );
    ok("tx import keys.csv --key id");
    assert_eq!(ok("scan --limit 1000")["entries"].rows().len(), KEYS);
    ok("shard list");
}

#[test]
fn a_shard_whose_nodes_were_all_replaced_is_reached_through_a_contact() {
    let net = Network::sharded(2);
    let east = format!("--network shard2 {WAIT}");
    daemon::init(net.dir(), "new");
    net.copy("shard2/genesis.toml", "new/genesis.toml");
    net.ok(&format!("node add new/node.pub.toml {east}"));
    let _new = quipu_testkit::Process::node(daemon::node_command(net.dir(), &[]), &net.path("new"));
    net.ok(&format!("node promote new {east}"));
    assert_has(&net.ok(&format!("node remove node1 {east}"))["warnings"].to_string(), "repeat `quipu link add`");
    net.ok("network down --dir shard2");
    net.ok(&format!("member list {east}"));
    fs::remove_dir_all(net.path(".cache")).ok();

    net.ok("key generate clerk.key");
    let contact = format!("--network shard1 --contact {} {WAIT}", contact(&net, "new"));
    assert_eq!(net.ok(&format!("member add clerk clerk.key {contact}"))["shards"].rows().len(), 2);
    assert_eq!(net.ok(&format!("shard list {contact}"))["shards"].rows().len(), 2);

    fs::remove_dir_all(net.path(".cache")).ok();
    net.ok(&format!("link add shard2 {contact}"));
    fs::remove_dir_all(net.path(".cache")).ok();
    net.ok(&format!("shard list --network shard1 {WAIT}"));
}
