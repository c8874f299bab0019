//! Copies and checks of a chain that grows meanwhile. Each includes the writes that were acknowledged before it began.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quipu_client::{Client, ClientSettings, Endpoint};
use quipu_testkit::{BackgroundWriter, wait_until};
use serde_json::Value;

use crate::fixture;
use crate::load::{connect, keep_busy, keep_busy_with};
use crate::run::network::Network;
use crate::run::{number, words};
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
    let backup = network.ok("backup create --timeout 60s");
    assert!(number(&backup["executed"]) > marked, "{backup}");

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
