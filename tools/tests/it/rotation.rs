//! Node key rotation: clients that have only the genesis follow it, and reject a node that cannot prove its key.

use std::fs;
use std::time::Duration;

use quipu_genesis::NodeFile;
use quipu_testkit::http::Connection;
use quipu_testkit::wait_until;

use crate::run::daemon::{self, daemon, free_address};
use crate::run::network::Network;
use crate::run::{Rows as _, number, quipu};
use crate::site::Site;

/// Rotates a node's key, and waits until the node runs with the new one.
fn rotate(site: &Site, name: &str) {
    daemon(site.dir(), &["rotate", "--dir", name]).expect(0);
    let rotate = format!("node rotate {name} {name}/node.next.pub.toml --timeout 60s");
    site.run(&rotate).expect(0);
    let answers =
        |node: &serde_json::Value| node["name"] == name && (node["role"] == "leader" || node["role"] == "follower");
    wait_until("the node answers with its new key", || site.status().iter().any(answers));
}

fn forget(site: &Site) {
    fs::remove_dir_all(site.path(".cache")).unwrap();
}

#[test]
fn clients_and_new_nodes_follow_the_rotation_of_every_key() {
    let mut site = Site::of(&["a", "b", "c"]);
    site.start_all();
    site.put("before");
    for name in ["a", "b", "c"] {
        rotate(&site, name);
        wait_until("the key files are current", || has_adopted(&site, name));
    }
    site.put("after");
    forget(&site);
    site.ok("get before --timeout 60s");
    // From another folder, `a` names the running node and not its directory.
    let verify = ["verify", "a", "--genesis", "../genesis.toml", "--key", "../client.key"];
    quipu(&site.path("b"), &verify).expect(0);

    site.init("d", &free_address(), &[]);
    site.ok("node add d/node.pub.toml --timeout 60s");
    site.start("d");
    let is_learner = |node: &serde_json::Value| node["name"] == "d" && node["role"] == "learner";
    wait_until("the new node has joined", || site.status().iter().any(is_learner));
}

#[test]
fn doctor_reaches_the_peers_of_a_stopped_node_before_and_after_its_next_key_is_registered() {
    let mut site = Site::of(&["a", "b", "c"]);
    site.start_all();
    site.put("key");
    site.kill("c");
    daemon(site.dir(), &["rotate", "--dir", "c"]).expect(0);
    site.run("doctor c --timeout 10s").expect(0);
    site.ok("node rotate c c/node.next.pub.toml --timeout 60s");
    site.run("doctor c --timeout 10s").expect(0);

    // Without a quorum, only a certificate shows that the key is registered.
    site.ok("tx put key value --wait certified --timeout 60s");
    site.kill("b");
    wait_until("a accepts the key of c", || {
        let found = site.run("doctor c --timeout 2s").out;
        found.contains("\"trust\"") && !found.contains("refuses this node")
    });
}

#[test]
fn a_client_remembers_a_rotation_and_no_longer_believes_the_old_key() {
    let mut site = Site::of(&["a"]);
    site.start_all();
    site.put("key");
    site.kill("a");
    site.copy("a", "stolen");
    site.start("a");
    site.put("key");
    rotate(&site, "a");
    site.ok("get key --timeout 60s");

    // The holder of the old key answers at the node's address.
    site.kill("a");
    site.start("stolen");
    wait_until("the client refuses the old key", || {
        let (_, message) = site.run("get key --timeout 1s").expect(5).error();
        message.contains("another key than expected") && message.contains("no proof")
    });
    forget(&site);
    site.ok("get key --timeout 60s");
}

#[test]
fn a_node_of_another_network_is_not_believed() {
    let mut ours = Site::new();
    let mut theirs = Site::new();
    let address = free_address();
    ours.init("a", &address, &[]);
    ours.found();
    theirs.init("a", &address, &[]);
    theirs.found();
    theirs.start_all();
    theirs.put("key");
    // It admits our client, and has a valid proof of a rotation in its own chain.
    let member = format!("member add ours {}", ours.path("client.key").display());
    theirs.run(&member).expect(0);
    rotate(&theirs, "a");
    wait_until("the client refuses the proof", || {
        let (_, message) = ours.run("get key --timeout 1s").expect(5).error();
        message.contains("the node's proof of that key is not valid")
    });
    assert!(!ours.path(".cache").exists());
}

/// Whether `node.key` is the key that the network lists, and no next key is left.
fn has_adopted(site: &Site, name: &str) -> bool {
    let key = site.secret_key(&format!("{name}/node.key")).public().to_string();
    site.ok("node list --timeout 60s")["nodes"].row("name", name)["key"] == key
        && site.key(name) == key
        && !site.path(&format!("{name}/node.next.key")).exists()
}

/// Starts `quipu watch`, which writes to the file `watched` and saves the membership when its nodes change.
fn start_watch(site: &Site) -> quipu_testkit::Process {
    let mut watch = crate::run::command(site.dir(), &["watch", "--network", ".", "--transactions"]);
    watch.stdout(fs::File::create(site.path("watched")).unwrap());
    quipu_testkit::Process::adopt(watch.spawn().unwrap())
}

#[test]
fn a_sole_voter_rotates_twice_and_after_an_abandoned_key() {
    let mut site = Site::of(&["a"]);
    daemon(site.dir(), &["rotate", "--dir", "a"]).expect(0);
    site.start_all();
    site.put("key");
    daemon(site.dir(), &["rotate", "--dir", "a"]).complains(1, "start the node");
    // The running node has loaded the key that is now given up.
    fs::remove_file(site.path("a/node.next.key")).unwrap();
    for _ in 0..2 {
        rotate(&site, "a");
        site.ok("tx put key value --wait certified --timeout 60s");
        assert!(has_adopted(&site, "a"));
    }
}

#[test]
fn a_node_that_is_cut_off_during_its_rotation_and_those_of_its_peers_rejoins() {
    let mut site = Site::of(&["a", "b", "c", "d"]);
    site.start_all();
    site.put("key");
    site.pause("d");
    daemon(site.dir(), &["rotate", "--dir", "d"]).expect(0);
    site.ok("node rotate d d/node.next.pub.toml --timeout 60s");
    ["a", "b", "c"].iter().for_each(|name| rotate(&site, name));
    site.resume("d");
    wait_until("the node has adopted its key", || has_adopted(&site, "d"));
    site.kill("a");
    site.kill("b");
    site.start("a");
    site.put("needs-d");
}

#[test]
fn a_learner_that_misses_its_own_rotation_rejoins_although_it_still_names_a_leader() {
    let mut site = Site::of(&["a"]);
    site.init("b", &free_address(), &[]);
    site.start_all();
    site.ok("node add b/node.pub.toml --timeout 60s");
    wait_until("the learner follows", || site.log("b").contains("leader_name=\"a\""));
    site.pause("b");
    // The first change waits in the learner's socket, and it would restart for its own.
    rotate(&site, "a");
    daemon(site.dir(), &["rotate", "--dir", "b"]).expect(0);
    site.ok("node rotate b b/node.next.pub.toml --timeout 60s");
    site.resume("b");
    wait_until("the learner has adopted its key", || has_adopted(&site, "b"));
}

#[test]
fn sigterm_ends_a_node_at_any_moment_of_its_own_restart() {
    let site = Site::of(&["a"]);
    let mut node = daemon::start(site.dir(), "a");
    for delay in [0, 5, 10, 20, 50, 100, 200] {
        site.put("key");
        // A new BFT term drops the uncommitted change. The command would have sent it again, but has timed out.
        if quipu_testkit::is_bft() && !has_adopted(&site, "a") {
            site.run("node rotate a a/node.next.pub.toml --timeout 60s");
        }
        wait_until("the last rotation is complete", || has_adopted(&site, "a"));
        daemon(site.dir(), &["rotate", "--dir", "a"]).expect(0);
        let count = || node.log().matches("restarting to use it").count();
        let before = count();
        std::thread::scope(|scope| {
            scope.spawn(|| site.run("node rotate a a/node.next.pub.toml --timeout 2s"));
            while count() == before {
                node.assert_running();
            }
            std::thread::sleep(Duration::from_millis(delay));
            node.stop();
        });
        node.restart();
    }
}

#[test]
fn after_a_restore_the_errors_name_the_saved_membership() {
    quipu_testkit::needs_quiet("it needs the restored chain to stay shorter than the lost one");
    let mut site = Site::of(&["a"]);
    site.start_all();
    site.put("key");
    site.kill("a");
    site.copy("a", "restored");
    site.start("a");
    (0..15).for_each(|_| site.put("lost"));
    let watch = start_watch(&site);
    site.init("b", &free_address(), &[]);
    site.ok("node add b/node.pub.toml --timeout 60s");
    let saved = site.path(&format!(".cache/quipu/networks/{}.membership", site.genesis("").network_id()));
    wait_until("the watch saves the membership", || saved.exists());
    drop(watch);
    let put_height = |site: &Site| number(&site.ok("tx put key value --timeout 60s")["height"]);
    let lost_height = put_height(&site);
    site.kill("a");
    site.start("restored");
    site.put("key");

    // The chain first ends below the saved membership, and later has another block at its height.
    let put = |seconds: u8| site.run(&format!("tx put key value --wait certified --timeout {seconds}s"));
    let remedy = format!("restored from a backup, delete {}", saved.display());
    put(10).complains(5, &remedy);
    while put_height(&site) < lost_height {}
    put(10).complains(3, &remedy);
    fs::remove_file(saved).unwrap();
    put(60).expect(0);
}

#[test]
fn one_of_two_voters_can_move_and_cannot_get_a_retired_key_back() {
    let mut site = Site::of(&["a", "b"]);
    site.start_all();
    site.put("before");
    let retired = site.read_text("b/node.pub.toml");
    let old = NodeFile::read(&site.path("b/node.pub.toml")).unwrap().address;
    let new = free_address();
    site.configure("b", |config| config.replace(&old, &new));
    daemon(site.dir(), &["rotate", "--dir", "b", "--address", &new]).expect(0);
    site.ok("node rotate b b/node.next.pub.toml --timeout 60s");
    site.put("after");
    // The first restart only loads the key. If `b` leads, `a` may not have the block with the new address by then.
    let listened = || {
        let log = site.log("b");
        let starts = log.lines().filter(|line| line.contains("node started"));
        Vec::from_iter(starts.map(|line| line.contains(&format!("listen={new}"))))
    };
    wait_until("the node has moved", || listened().last() == Some(&true));
    assert_eq!(listened()[..2], [false, false]);
    site.write("retired.pub.toml", retired);
    site.run("node rotate b retired.pub.toml").fails(1, "retired_key");
}

#[test]
fn a_running_client_follows_the_replacement_of_all_its_nodes() {
    let mut site = Site::of(&["a"]);
    site.start_all();
    site.put("before");
    let _watch = start_watch(&site);
    site.init("b", &free_address(), &[]);
    site.ok("node add b/node.pub.toml --timeout 60s");
    site.start("b");
    site.ok("node promote b --timeout 60s");
    // No other command here has a reason to save a membership.
    wait_until("the watch knows the new node", || site.path(".cache/quipu/networks").exists());
    site.ok("node remove a --timeout 60s");
    site.kill("a");
    site.put("after-replacement");
    wait_until("the watch goes on", || site.read_text("watched").contains("after-replacement"));
}

#[test]
fn events_follow_a_members_name_through_rotations_and_rules_protect_the_name() {
    let network = Network::up(1);
    let address = NodeFile::read(&network.path("node1/node.pub.toml")).unwrap().address;
    let subscribe = |query| Connection::open(&address).unwrap().subscribe(&format!("/v1/events?{query}"), &[]);
    let ids = |mut stream: Connection| {
        let events = std::iter::repeat_with(|| stream.event().unwrap()).filter(|event| event.name == "transaction");
        Vec::from_iter(events.take(3).map(|event| event.data["id"].clone()))
    };
    network.ok_all(&["key generate 0.key", "key generate 1.key", "key generate 2.key"]);
    network.ok("member add ann 0.key --role writer");
    let live = subscribe("member=ann&namespace=default");
    let mut written = vec![network.ok("tx put a 0 --key 0.key")["id"].take()];
    for key in ["1.key", "2.key"] {
        network.ok_all(&[&format!("member rotate ann {key}"), "tx put by-another 1"]);
        written.push(network.ok(&format!("tx put a 1 --key {key}"))["id"].take());
    }
    assert_eq!(ids(live), written);
    network.ok("member revoke ann");
    assert_eq!(ids(subscribe("member=ann&from=1")), written);

    network.write("rules.toml", "[rule.owner]\ncheck = 'new.owner == sender.member'\nmessage = 'Not yours.'\n");
    network.ok_all(&["namespace add coins --writers everyone", "rules set rules.toml --namespace coins"]);
    network.run("member add ann 0.key").fails(1, "name_reused");
}
