//! The mirror's sources lie, prune, fail, are replaced or recovered, or no longer admit it.

use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quipu_client::protocol::{Consistency, RequestBody, ResponseBody};
use quipu_crypto::id::Height;
use quipu_ledger::export::ExportReader;
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::store::Store;
use quipu_testkit::Process;
use rustix::process::Signal;

use super::database::Database;
use super::{compare, put, put_and_read_back, wait_for_metric};
use crate::false_node::Request;
use crate::lying_node::gateway;
use crate::organisations;
use crate::proxy::Proxy;
use crate::run::network::{Network, signal};
use crate::run::{daemon, number, said, text, words};
use crate::site::{replace_file, surroundings};
use crate::upgrades::later_upgrade;

/// The value in the block that the lying node falsifies.
const MARK: &str = "one-hundred";

fn follow(network: &Network, databases: &[Database], options: &str) -> Vec<Process> {
    Vec::from_iter(databases.iter().map(|database| database.follow(network, options)))
}

/// If `response` has the block with [`MARK`], returns a byte of that value and the outcome of its transaction.
fn marked(response: &mut ResponseBody) -> Option<(&mut u8, &mut Outcome)> {
    let ResponseBody::Block { block, outcomes, .. } = response else {
        return None;
    };
    let block = block.as_mut()?;
    let offset = block.windows(MARK.len()).position(|bytes| bytes == MARK.as_bytes())?;
    Some((&mut block[offset], &mut outcomes[0]))
}

#[test]
fn a_block_with_a_false_outcome_or_a_changed_value_is_not_written() {
    quipu_testkit::needs_quiet(
        "the false node handles only requests for single blocks, and a longer chain is read in ranges",
    );
    let network = Network::created(1);
    let script = Arc::default();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let _node = gateway::start(&network.path("node1"), &script);
    let databases = Database::both(&network, "quipu");
    put(&network, "before");
    for database in &databases {
        database.catch_up(&network, "");
    }
    let height = number(&network.ok(&format!("tx put price {MARK}"))["height"]);
    let false_outcome: fn(&mut ResponseBody) = |response| {
        if let Some((_, outcome)) = marked(response) {
            *outcome = Outcome::Failed(Reason::RequirementFailed { operation: 0 });
        }
    };
    let changed_value: fn(&mut ResponseBody) = |response| {
        if let Some((byte, _)) = marked(response) {
            *byte ^= 1;
        }
    };
    // First the block is the newest with a transaction, and then it is not.
    for options in ["", "--follow"] {
        for lie in [false_outcome, changed_value] {
            script.lock().unwrap().edit = Some(Box::new(lie));
            for database in &databases {
                database.run(&network, options).fails(3, "verification_failed");
                let tables = ["quipu_mirror", "blocks", "transactions", "writes", "state"];
                let rows = tables.map(|table| format!("SELECT '{table}' FROM {table} WHERE height >= {height}"));
                assert_eq!(database.sql(&rows.join(" UNION ")), "");
            }
        }
        script.lock().unwrap().edit = None;
        put(&network, "after");
    }
    for database in &databases {
        database.catch_up(&network, "");
    }
    compare::state(&network, &databases);
}

#[test]
fn pruned_blocks_come_from_another_node_or_an_archive_and_are_never_skipped() {
    let network = Network::created(2);
    let variables = surroundings(network.dir());
    let databases = Database::both(&network, "quipu");
    replace_file(&network.path("clock"), "0");
    let mut nodes = ["node1", "node2"].map(|name| {
        let mut program = daemon::node_command(network.dir(), &[]);
        program.envs(variables.clone());
        daemon::start_with(program, network.dir(), name)
    });
    put(&network, "first");
    network.ok("archive create node1 --to short");
    let pruned = put(&network, "second");
    network.ok("archive create node1 --to whole --segment-blocks 4");
    // Only old blocks can be pruned, so the clock jumps ten days.
    nodes.iter().for_each(Process::stop);
    replace_file(&network.path("clock"), "864000");
    nodes.iter_mut().for_each(Process::restart);
    said(network.command(&words("tx put third value --wait certified")).envs(variables)).expect(0);
    let mut prune = |index: usize| {
        // The export waits until this node has executed the last write.
        network.ok(&format!("export node{} --format parquet --out tables", index + 1));
        nodes[index].stop();
        let store = Store::open(&network.path(&format!("node{}/data", index + 1))).unwrap();
        assert_eq!(store.prune(Height(pruned + 1)).unwrap(), Height(pruned + 1));
        drop(store);
        nodes[index].restart();
    };

    prune(0);
    let from_node = Vec::from_iter(databases.iter().map(|database| database.sibling("from_node")));
    for database in &from_node {
        database.catch_up(&network, "");
    }
    prune(1);
    compare::state(&network, &from_node);
    for database in &databases {
        for options in ["", "--follow", "--archive short"] {
            let stopped = database.run(&network, options).expect(1);
            assert_eq!(stopped.error().0, "not_whole");
            assert!(stopped.err.contains("archive") && database.height() < Some(pruned));
        }
        database.catch_up(&network, "--archive whole");
        assert_eq!(Some(database.count("blocks") - 1), database.height());
    }
    compare::state(&network, &databases);
}

/// Each node fails in turn, so the mirror's current source does too.
fn nodes_fail(engine: &str) {
    let network = Network::created(3);
    network.ok(&format!("network up --engine {engine} --detach"));
    let databases = Database::both(&network, "quipu");
    let mirrors = follow(&network, &databases, "");
    put_and_read_back(&network, &databases, "healthy");
    for (index, node) in network.status().iter().enumerate() {
        signal(node, Signal::STOP);
        put_and_read_back(&network, &databases, &format!("stalled{index}"));
        signal(node, Signal::CONT);
    }
    for (index, node) in network.status().iter().enumerate() {
        signal(node, Signal::KILL);
        put_and_read_back(&network, &databases, &format!("killed{index}"));
        databases[0].sibling("once").catch_up(&network, "");
        network.ok("network up --detach");
    }

    let metrics = daemon::free_address();
    let watched = databases[0].follow(&network, &format!("--metrics {metrics}"));
    watched.wait_for_log("lag_seconds");
    network.down();
    databases[0].run(&network, "--timeout 2s").expect(5);
    wait_for_metric(&metrics, "source_errors_total", |count| count > 0.0);
    wait_for_metric(&metrics, "lag_seconds", |seconds| seconds > 5.0);
    watched.stop();
    network.ok("network up --detach");
    put_and_read_back(&network, &databases, "restarted");
    mirrors.iter().for_each(Process::stop);
    compare::tables(&network, "node1", &databases);
}

#[test]
fn following_outlasts_stalled_and_killed_raft_nodes() {
    nodes_fail(quipu_testkit::engine("raft"));
}

#[test]
fn following_outlasts_an_upgrade_and_all_founding_nodes_but_not_its_revocation() {
    let network = Network::up(1);
    let databases = Database::both(&network, "quipu");
    network.ok("key generate reader.key");
    network.ok("member add reader reader.key");
    let mirrors = follow(&network, &databases, "--key reader.key");
    put_and_read_back(&network, &databases, "first");
    network.ok("member revoke reader");
    for mirror in &mirrors {
        assert_eq!(mirror.wait_for_exit().code(), Some(6));
    }
    let height = put(&network, "secret");
    for database in &databases {
        database.run(&network, "--key reader.key").expect(6);
        assert!(database.height() < Some(height));
    }

    let mirrors = follow(&network, &databases, "");
    network.ok("network upgrade");
    daemon::init(network.dir(), "spare");
    let _spare = daemon::start(network.dir(), "spare");
    network.ok("node add spare/node.pub.toml");
    network.ok("node promote spare");
    let spare = &network.ok("node list")["nodes"][1];
    let contact = format!("--contact {}@{}", text(&spare["key"]), text(&spare["address"]));
    put_and_read_back(&network, &databases, "joined");
    network.ok("node remove node1");
    network.ok("network down");
    let height = number(&network.ok(&format!("tx put replaced value {contact}"))["height"]);
    for (database, mirror) in databases.iter().zip(mirrors) {
        database.wait_for_height(height);
        mirror.stop();
        // Only a new mirror needs the contact, because the position includes the membership.
        database.catch_up(&network, "");
        let fresh = database.sibling("fresh");
        fresh.catch_up(&network, &contact);
        assert_eq!(fresh.rows("state ORDER BY key"), database.rows("state ORDER BY key"));
    }
}

#[test]
fn a_mirror_stops_before_an_unknown_level_and_shows_progress_while_a_block_is_withheld() {
    quipu_testkit::needs_quiet(
        "the false node handles only requests for single blocks, and a longer chain is read in ranges",
    );
    let network = Network::up(1);
    let script = Arc::default();
    put(&network, "before");
    let databases = Database::both(&network, "quipu");
    let height = number(&network.ok(&format!("tx put price {MARK}"))["height"]);
    network.down();
    network.ok("export node1 --out chain");
    let export = ExportReader::begin(fs::File::open(network.path("chain")).unwrap()).unwrap();
    let blocks = Vec::from_iter((0..height).zip(export).map(|(_, block)| block.unwrap().open().unwrap()));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let _node = gateway::start(&network.path("node1"), &script);
    let replace_marked = |bytes: Option<Vec<u8>>| {
        script.lock().unwrap().edit = Some(Box::new(move |response| {
            if let (Some(()), ResponseBody::Block { block, .. }) = (marked(response).map(drop), response) {
                *block = bytes.clone().map(Into::into);
            }
        }));
    };

    replace_marked(Some(later_upgrade(&network, &blocks).encode()));
    for database in &databases {
        assert_eq!(database.run(&network, "--follow").expect(7).error().0, "upgrade_needed");
        assert!(database.height() < Some(height));
    }

    replace_marked(None);
    let mut terminal = Command::new("script");
    // The mirror would outlive its terminal, which is killed at the end.
    let line =
        r#"exec setpriv --pdeathsig KILL "$QUIPU" mirror shown.db --follow --network . --key client.key --output text"#;
    terminal.args(["--flush", "--command", line, "screen"]).current_dir(network.dir());
    terminal.env("QUIPU", quipu_testkit::cli_program()).env("TERM", "xterm");
    let terminal = Process::spawn(terminal, &network.path("script.log"));
    let shows = |text| fs::read_to_string(network.path("screen")).is_ok_and(|screen| screen.contains(text));
    terminal.wait_until("the bar has advanced", || shows("blocks [█"));
    script.lock().unwrap().edit = None;
    terminal.wait_until("the mirror has caught up", || shows(" 0 block(s) behind"));
}

#[test]
fn a_forced_recovery_stops_only_the_mirrors_that_have_abandoned_blocks() {
    let network = Network::up(2);
    let ahead = Database::both(&network, "ahead");
    let behind = Vec::from_iter(ahead.iter().map(|database| database.sibling("behind")));
    put(&network, "kept");
    for database in &behind {
        database.catch_up(&network, "");
    }
    network.down();
    network.copy("node1/data", "old");
    network.ok("network up --detach");
    let mirrors = follow(&network, &ahead, "");
    (0..10).for_each(|key| put_and_read_back(&network, &ahead, &format!("abandoned{key}")));
    network.down();
    fs::remove_dir_all(network.path("node1/data")).unwrap();
    fs::rename(network.path("old"), network.path("node1/data")).unwrap();
    daemon::daemon(network.dir(), &words("recover --dir node1 --request recovery")).expect(0);
    network.ok("request sign recovery --administrator administrator.key");
    daemon::daemon(network.dir(), &words("recover --dir node1 --signed recovery")).expect(0);
    let _survivor = daemon::start(network.dir(), "node1");

    // First the new chain is shorter than the abandoned one, and then it is longer.
    for height in [0, ahead[0].height().unwrap() + 5] {
        while put(&network, "new") < height {}
        for (database, mirror) in ahead.iter().zip(&mirrors) {
            assert_eq!(database.run(&network, "").expect(3).error().0, "other_chain");
            mirror.wait_for_log("other_chain");
            assert_eq!(mirror.wait_for_exit().code(), Some(3));
            assert_eq!(database.count("state WHERE namespace = 'default'"), 11);
        }
    }
    // A busy chain can also outgrow the abandoned one while the mirror runs.
    for database in &ahead {
        let is_first = AtomicBool::new(true);
        let growing = Proxy::start(&network, "node1", "client.key", move |request, forward| {
            let is_current =
                matches!(request, Request::Call(RequestBody::Get { consistency: Consistency::Linearizable, .. }));
            match forward(request) {
                ResponseBody::Value { entry, .. } if is_current && is_first.swap(false, Ordering::Relaxed) => {
                    ResponseBody::Value { entry, height: Height(1) }
                }
                response => response,
            }
        });
        database.run(&network, &format!("--contact {}", growing.contact)).fails(3, "other_chain");
    }
    for database in &behind {
        database.catch_up(&network, "");
    }
    compare::state(&network, &behind);
    compare::tables(&network, "node1", &behind);
}

#[test]
fn a_network_without_certificates_is_mirrored_with_a_warning() {
    let founded = organisations::Network::found_with(&["acme"], &["--without-certificates"]);
    founded.ok("tx put only value");
    let elsewhere = Network::none();
    let dir = founded.dir().display();
    let options = format!("--network {dir}/genesis.toml --key {dir}/clerk-acme.key");
    for database in Database::both(&elsewhere, "quipu") {
        assert_eq!(database.catch_up(&elsewhere, &options)[0]["certified"], false);
        assert_eq!(database.sql("SELECT ledger, key_text FROM state"), "andes|only");
        database.follow(&elsewhere, &options).wait_for_log("no certificates");
    }
}

#[test]
fn following_outlasts_stalled_and_killed_paxos_nodes() {
    nodes_fail("paxos");
}
