//! Witnesses together with shards, membership changes, pruning, state sync and backups.

use quipu_testkit::{Process, deleted_below, wait_until};
use rustix::process::Signal;

use super::*;
use crate::organisations;
use crate::run::daemon::{self, daemon};

#[test]
#[ignore = "full tier: no room in CI"]
fn each_shard_has_its_own_witnesses() {
    let net = &Network::none();
    crate::run::network::prepare_shards(net.dir(), 2, 1);
    net.ok("network up --detach --shards 2 --nodes 1 --witnesses 1");
    net.ok("shard add --timeout 120s");
    let id = put(net);
    let mut exits = [1, 2, 3].map(|shard| {
        let policy = format!("--witnesses shard{shard}/witnesses.toml");
        net.ok(&format!("witness feed {policy} --once --network shard{shard}"));
        let get = net.run(&format!("receipt get {id} {policy} --out receipt --timeout 60s"));
        assert_eq!(net.run(&format!("receipt verify receipt --genesis . {policy}")).code, get.code);
        get.code.unwrap()
    });
    exits.sort_unstable();
    assert_eq!(exits, [0, 3, 3]);
    net.run("witness feed --witnesses shard1/witnesses.toml").fails(2, "usage");
    for shard in net.ok("network down")["shards"].as_array().unwrap() {
        assert!(shard["witnesses"][0]["pid"].is_null() && shard["feeder"]["pid"].is_null());
    }
}

#[test]
#[ignore = "full tier: no room in CI"]
fn a_feeder_stays_with_its_node_until_its_key_is_revoked() {
    let net = &Network::created(3);
    start_witnesses(net, 1);
    // An idle chain is witnessed up to its end.
    wait_for_gauge(net, "witness_height", "witness1", |height| height > 0);
    // The network's own feeder is restarted when its node is stopped.
    let log = net.read_text("feeder/feeder.log");
    let node = log.lines().find_map(|line| line.strip_prefix("feeding 1 witness(es) from ")).unwrap();
    let feed = format!("witness feed {POLICY} --node {node} --timeout 2s");
    let states = fs::File::create(net.path("states.log")).unwrap();
    let feeder = Process::adopt(net.plain(&words(&feed)).stdout(states).spawn().unwrap());
    let wait_for_line = |text| {
        wait_until(text, || net.read_text("states.log").contains(text));
    };
    wait_for_line("witness1: current");
    feeder.signal(Signal::HUP);
    net.ok(&format!("network stop {node}"));
    receipt(net, &put(net), "receipt");

    net.ok("network stop feeder");
    wait_for_line("witness1: node_failed");
    let id = put(net);
    let get = format!("receipt get {id} {POLICY} --timeout 4s");
    assert!(net.run(&get).fails(5, "not_witnessed").contains("witness1 is behind"));
    net.ok(&format!("network start {node}"));
    receipt(net, &id, "receipt");

    daemon(net.dir(), &["rotate", "--dir", node]).expect(0);
    net.ok(&format!("node rotate {node} {node}/node.next.pub.toml --timeout 60s"));
    receipt(net, &put(net), "receipt");

    net.ok("key generate other.key");
    net.ok("member add other other.key");
    net.ok("member revoke client --key other.key");
    wait_for_line("refused the connection");
    net.run(&feed).fails(6, "stranger");
    assert!(feeder.terminate().success());
}

#[test]
#[ignore = "full tier: no room in CI"]
fn a_feeder_reports_that_its_node_was_removed() {
    let net = &Network::created(2);
    start_witnesses(net, 1);
    let mut feed = net.plain(&words(&format!("witness feed {POLICY} --node node2")));
    let states = fs::File::create(net.path("states.log")).unwrap();
    let _feeder = Process::adopt(feed.stdout(states).spawn().unwrap());
    let wait_for_line = |text| wait_until(text, || net.read_text("states.log").contains(text));
    wait_for_line("witness1: current");
    net.ok("node remove node2 --timeout 60s");
    wait_for_line("witness1: node_failed");
}

/// Follows "Forced recovery" in `docs/witnesses.md`.
#[test]
#[ignore = "full tier: no room in CI"]
fn the_heads_show_which_witnesses_will_follow_a_forced_recovery() {
    quipu_testkit::needs_quiet("the receipt must not be above the forked witness, which would then only be behind");
    let net = &Network::created(2);
    start_witnesses(net, 4);
    put(net);
    net.ok("network stop feeder");
    let feed = format!("witness feed {POLICY} --once --node node2");
    net.run(&feed).expect(0);
    net.ok("network stop node2");
    net.copy("node2", ".survivor");
    net.ok("network start node2");
    // Only witness1 gets the blocks that the survivor lacks.
    let policy = net.read_text("witnesses.toml");
    let only_first = policy.replace("address", "# address").replacen("# address", "address", 1);
    net.write("first.toml", only_first);
    put(net);
    put(net);
    net.ok("witness feed --witnesses first.toml --once --node node2");
    net.ok_all(&["network stop node1", "network stop node2"]);
    fs::remove_dir_all(net.path("node2")).unwrap();
    fs::rename(net.path(".survivor"), net.path("node2")).unwrap();

    let get = format!("witness get {POLICY} --out highest");
    assert_has(&net.run_text(&get).expect(0).err, "witness1 is ahead");
    net.ok(&format!("verify node2 {TRUST} --cosignatures highest"));
    let exits = Vec::from_iter(net.ok(&get)["heads"].rows().iter().map(|head| {
        let height = text(&head["height"]);
        let hash = text(&head["hash"]);
        net.run(&format!("verify node2 --genesis genesis.toml --expect {height}:{hash}")).code.unwrap()
    }));
    assert_eq!(exits, [3, 0, 0, 0]);

    let advice = daemon(net.dir(), &words("recover --dir node2 --request go-on")).expect(0);
    assert_has(&advice.out, "quipu witness get");
    net.ok("request sign go-on");
    daemon(net.dir(), &words("recover --dir node2 --signed go-on")).expect(0);
    net.ok("network start node2");
    let id = put(net);
    assert!(net.run(&feed).fails(3, "fork").starts_with("witness1"));
    assert_eq!(signers(&receipt(net, &id, "receipt")), ["witness2", "witness3", "witness4"]);
    wait_for("both commands report the conflict", || {
        let results = [net.ok(&get), net.ok(&format!("receipt get {id} {POLICY} --out receipt"))];
        let is_reported = |result: &Value| result["conflicts"].to_string().contains("witness1 has another block");
        results.iter().all(is_reported).then_some(()).ok_or_else(|| format!("{results:?}"))
    });
}

#[test]
#[ignore = "full tier: no room in CI"]
fn pruned_synced_and_restored_nodes_feed_a_witness_from_the_genesis() {
    let mut founded =
        organisations::Network::found_with(&["acme"], &["--max-lifetime", "10s", "--namespace", "default=role:writer"]);
    founded.ok("member list");
    founded.stop("acme");
    let net = &Network::none();
    for name in ["acme", "acme.key", "genesis.toml"] {
        fs::rename(founded.path(name), net.path(name)).unwrap();
    }
    fs::rename(founded.path("clerk-acme.key"), net.path("client.key")).unwrap();
    let configure = |node: &str| {
        net.configure(node, |config| config.replace("keep_blocks = 0", "keep_blocks = 1"));
        net.configure(node, |config| config.replace("snapshot_blocks = 10000", "snapshot_blocks = 20"));
    };
    configure("acme");
    start_witnesses(net, 1);
    net.ok("network stop feeder");
    net.ok("key generate other.key");
    net.ok("member add other other.key --administrator acme.key");
    let backup = text(&net.ok("backup create --key acme.key")["backup"]);
    wait_until("the node has pruned", || {
        put(net);
        deleted_below(&net.read_text("acme/node.log")) > 30
    });
    let feed_a_new_witness = |node: &str| {
        net.ok("network stop witness1");
        fs::remove_dir_all(net.path("witness1/data")).unwrap();
        let init = daemon(net.dir(), &words("witness --init --dir witness1/data --genesis genesis.toml")).expect(0);
        let key = init.out.lines().find_map(|line| line.strip_prefix("key")).unwrap().trim();
        let old = quipu_genesis::witness_policy::read(&net.path("witnesses.toml")).unwrap().witnesses()[0].key;
        let policy = net.read_text("witnesses.toml");
        net.write("witnesses.toml", policy.replace(&old.to_string(), key));
        net.ok("network start witness1");
        let feed = net.plain(&words(&format!("witness feed {POLICY} --node {node}")));
        let _feeder = Process::spawn(feed, &net.path("second.log"));
        receipt(net, &put(net), "receipt");
    };
    feed_a_new_witness("acme");

    daemon::init(net.dir(), "synced");
    configure("synced");
    net.ok("node add synced/node.pub.toml --administrator acme.key");
    let synced = daemon::start(net.dir(), "synced");
    synced.wait_for_log("state sync complete");
    feed_a_new_witness("synced");

    net.ok(&format!(
        "backup restore {backup} restored --genesis genesis.toml --name restored --address {0} --listen {0}",
        free_address()
    ));
    net.ok("node add restored/node.pub.toml --administrator acme.key");

    let listen = quipu_node::config::ConfigFile::read(&net.path("restored")).unwrap().listen;
    let config = format!("listen = '{listen}'\noperations.listen = '127.0.0.1:0'\n");
    net.write("restored/node.toml", config);
    let _restored = daemon::start(net.dir(), "restored");
    feed_a_new_witness("restored");

    net.ok("network down");
    let verify = |source: &str| format!("verify {source} {TRUST} --cosignatures receipt.cosignatures --partial");
    assert!(net.ok(&verify("acme"))["witnessed"].is_object());
    net.run(&verify(&backup)).fails(3, "verification_failed");
}

#[test]
#[ignore = "full tier: no room in CI"]
fn a_network_without_certificates_cannot_have_witnesses() {
    let net = organisations::Network::found_with(&["acme"], &["--without-certificates"]);
    for line in [&format!("witness feed {POLICY}"), "network up --dir . --detach --witnesses 1"] {
        assert!(net.run(line).expect(2).error().1.contains("certificates"));
    }
    assert!(!net.path("witness1").exists());
}
