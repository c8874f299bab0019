//! Copies and checks of a chain that grows meanwhile. Each includes the writes that were acknowledged before it began.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quipu_client::{Client, ClientSettings, Endpoint};
use quipu_testkit::{BackgroundWriter, wait_for, wait_until};
use serde_json::Value;

use crate::fixture;
use crate::load::{connect, keep_busy, keep_busy_with};
use crate::run::network::Network;
use crate::run::{CommandOutput, Rows as _, assert_has, daemon, number, text, words};
use crate::site::Site;
use crate::site::link::{Links, Quality};
use crate::slow_links::{fill, init_behind};

#[test]
fn a_running_node_is_verified_copied_and_listed_up_to_a_fixed_block() {
    let network = Network::up(3);
    let writer = keep_busy(network.dir(), "default");
    let mark = || number(&network.ok("tx put mark value")["height"]);
    // The nodes' names are also those of their folders.
    let [second, third] = [1, 2].map(|index| {
        let node = network.genesis("").membership().nodes[index].clone();
        format!("{}@{}", node.key, node.address)
    });
    let verify = |source: &str, options: &str| {
        let marked = mark();
        let report = network.ok(&format!("verify {source} --genesis genesis.toml --certified --timeout 60s{options}"));
        assert!(number(&report["certified"]) > marked, "{report}");
        report
    };
    for level in ["headers", "replay"] {
        let report = verify(&second, &format!(" --level {level} --against {third}"));
        // The comparison has read the same blocks as the verification.
        assert_eq!(report["against"]["common"], report["height"], "{report}");
    }

    let marked = mark();
    network.ok(&format!("export {second} --out chain.export --timeout 60s"));
    let report = network.ok("verify chain.export --genesis genesis.toml --certified");
    assert!(number(&report["certified"]) > marked, "{report}");

    let marked = mark();
    network.ok(&format!("archive create {second} --to first --timeout 60s"));
    let verified = network.ok("verify first --genesis genesis.toml --certified --report page.html");
    assert!(number(&verified["certified"]) >= marked);
    assert_has(&network.read_text("page.html"), "Voting nodes\">3<");
    assert_eq!(network.ok("audit first --genesis genesis.toml")["height"], verified["height"]);

    watch_once_ends_although_its_reader_is_slow(&network, &writer, mark());
    writer.wait_for_writes(1);
}

fn watch_once_ends_although_its_reader_is_slow(network: &Network, writer: &BackgroundWriter, marked: u64) {
    // The command has more output than a pipe holds, so it waits for its reader.
    network.write("rows.ndjson", String::from_iter((0..300).map(|id| format!("{{\"id\": \"{id}\"}}\n"))));
    network.ok("tx import rows.ndjson --key id");
    let mut watch = network.command(&words("watch --from 1 --once")).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    lines.next().unwrap().unwrap();
    let later = number(&network.ok("tx put later value")["height"]);
    writer.wait_for_writes(3);
    let last: Value = serde_json::from_str(&lines.last().unwrap().unwrap()).unwrap();
    assert!((marked..later).contains(&number(&last["height"])), "{last}");
    assert!(watch.wait().unwrap().success());
}

/// Three writers leave the last blocks of nearly every checkpoint without a certificate.
#[test]
fn a_backup_ends_at_a_certified_block() {
    let network = Network::up(3);
    let writers = [(); 3].map(|()| keep_busy(network.dir(), "default"));
    let back_up = |node: &str| {
        let marked = number(&network.ok("tx put mark value")["height"]);
        let backup = network.ok(&format!("backup create --node {node} --timeout 60s"));
        assert!(number(&backup["executed"]) > marked, "{backup}");
        (backup["certified"] == backup["height"]).then(|| text(&backup["backup"])).ok_or(backup)
    };
    // On an overloaded machine, a certificate can take longer than the node waits for it.
    let backups = wait_for("three backups in a row are certified", || {
        ["node1", "node2", "node3"].into_iter().map(back_up).collect::<Result<Vec<_>, _>>()
    });
    writers[0].wait_for_writes(1);
    drop(writers);
    for backup in &backups {
        network.ok(&format!("backup verify {backup} --genesis genesis.toml --certified"));
    }
    network.ok(&format!("export {} --out chain.export", backups[0]));
    network.ok("verify chain.export --genesis genesis.toml --certified");

    let address = daemon::free_address();
    network.ok(&format!("backup restore {} spare --genesis genesis.toml --name spare --address {address}", backups[0]));
    network.ok("node add spare/node.pub.toml --timeout 60s");
    let _spare = daemon::start(network.dir(), "spare");
    let last = network.ok("tx put last value");
    wait_until("the restored node has caught up", || {
        let executed = network.ok("network status")["nodes"].row("name", "spare")["executed"].clone();
        executed.is_string() && number(&executed) >= number(&last["height"])
    });
}

/// The seal of the last segment then has headers that no block of the archive has.
#[test]
fn a_copy_of_an_archive_has_all_its_blocks() {
    let network = Network::up(1);
    let writer = keep_busy(network.dir(), "default");
    let node = network.genesis("").membership().nodes[0].clone();
    let first = wait_for("the archive ends before its certificate", || {
        let made = network.ok(&format!("archive create {}@{} --to first --timeout 60s", node.key, node.address));
        (made["waiting"] != "0").then(|| made.clone()).ok_or(made)
    });
    drop(writer);
    // The seal must also serve for a full segment, and for one before the last.
    for (copy, blocks) in [("long", 1024), ("single", 1), ("pairs", 2)] {
        let made = network.ok(&format!("archive create first --to {copy} --segment-blocks {blocks}"));
        assert!(made["height"] == first["height"] && made["waiting"] == "0", "{made}");
        network.ok(&format!("verify {copy} --genesis genesis.toml --certified"));
    }
}

/// The first ledger is an export in a pipe, so the test decides how long its replay takes.
#[test]
fn linked_ledgers_end_at_the_start_of_their_verification() {
    let network = Network::ledgers(&["east", "west"]);
    network.ok("--network west network up --detach");
    network.ok_all(&["--network east network up --detach", "--network east network down"]);
    network.ok("export east/node1 --out east.export");
    network.tool("mkfifo", "pipe").expect(0);
    let node = network.genesis("west").membership().nodes[0].clone();
    let line =
        format!("verify pipe --genesis east/genesis.toml --linked {}@{} west/genesis.toml", node.key, node.address);
    let verify = network.command(&words(&line)).stdout(Stdio::piped()).spawn().unwrap();
    let mut pipe = File::options().write(true).open(network.path("pipe")).unwrap();
    let later = network.ok("--network west tx put later value");
    pipe.write_all(&network.read("east.export")).unwrap();
    drop(pipe);
    let report = CommandOutput::from(verify.wait_with_output().unwrap()).expect(0).json();
    assert!(number(&report["linked"][0]["height"]) < number(&later["height"]), "{report}");
}

/// More blocks arrive during the download than `snapshot_blocks`, and their replication outlasts the lag monitor's first
/// check, which comes after five seconds.
#[test]
fn a_joining_node_replicates_the_blocks_that_arrived_during_its_snapshot() {
    const BEGUN: &str = "downloading a state snapshot";
    let mut site = Site::new();
    let links = Links::new();
    let quality = Quality::lossless(10, 2_000_000);
    let direct = init_behind(&mut site, &links, "a", quality);
    site.found();
    site.start_all();
    let joining = init_behind(&mut site, &links, "b", quality);
    site.configure("b", |config| config.replace("snapshot_blocks = 10000", "snapshot_blocks = 10"));
    let contact = format!("{}@{direct}", site.key("a"));
    fill(&site, &contact, 400);
    site.ok(&format!("node add b/node.pub.toml --timeout 60s --contact {contact}"));

    let bypass_link = || {
        let node = Endpoint { address: direct.clone(), ..Endpoint::from(&site.genesis("").membership().nodes[0]) };
        let client = Client::new(vec![node], &site.secret_key("client.key"), ClientSettings::default()).unwrap();
        (client, connect(&site.path("genesis.toml"), &site.path("client.key")).1)
    };
    // Their number is limited, or a slow machine would build up a backlog of minutes.
    let large_writes = Arc::new(AtomicUsize::new(0));
    let left = Arc::clone(&large_writes);
    let writer = keep_busy_with(bypass_link, move |_| {
        let is_large = left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok();
        vec![fixture::put("default", "key", &"v".repeat(if is_large { 60_000 } else { 1 }))]
    });
    writer.wait_for_writes(20);
    site.start("b");
    // The last step fetches the blocks up to a tip that is fixed by then.
    let is_installed = || site.log("b").contains("state sync complete");
    let contacts = format!("{contact},{}@{joining}", site.key("b"));
    let status = || site.run(&format!("network status --contact {contacts}")).json()["nodes"].take();
    wait_until("the download's last step begins", || status()[1]["arriving"]["step"] == "blocks" || is_installed());
    large_writes.store(40, Ordering::Relaxed);
    writer.wait_for_writes(60);
    wait_until("the snapshot is installed", is_installed);
    drop(writer);

    wait_until("the node has caught up", || {
        assert_eq!(site.log("b").matches(BEGUN).count(), 1);
        let nodes = status();
        nodes[1]["executed"] == nodes[0]["executed"]
    });
}
