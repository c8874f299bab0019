//! Eight peers of four organisations, on which all nodes depend for their old blocks.

use std::collections::BTreeSet;

use quipu_testkit::{deleted_below, wait_until};
use serde_json::json;

use super::consortium::{Consortium, ROOMY, column, metric};
use super::forgery::damage_frame;
use crate::run::daemon::free_address;
use crate::run::{number, text};

const ORGANISATIONS: [&str; 4] = ["acme", "bank", "cusco", "delta"];

/// Restarts every node so that it archives to `place` and prunes all that it may. Returns their operations addresses.
fn archive_and_prune(consortium: &mut Consortium, place: &str) -> [String; 4] {
    ORGANISATIONS.map(|node| {
        let file = format!("{node}/node.toml");
        let operations = free_address();
        let config = consortium.read_text(&file);
        let listen = config.lines().find(|line| line.starts_with("listen")).unwrap();
        // A read must outlast the time-outs on killed peers. One that gives up earlier counts as failed, and the
        // client's next attempt finds the block in the cache.
        let archive = format!("archive = {{ place = '{place}', interval_seconds = 1, read_timeout_ms = 60000 }}");
        let config = format!("{listen}\noperations.listen = '{operations}'\nhistory.keep_blocks = 1\n{archive}\n");
        consortium.write(&file, config);
        consortium.network.stop(node);
        consortium.network.start(node);
        operations
    })
}

/// Whether every segment is on the disks of exactly three running peers, of three organisations.
fn is_spread(consortium: &Consortium) -> bool {
    let holders = consortium.holders();
    holders.values().all(|holders| holders.len() == 3 && BTreeSet::from_iter(holders).len() == 3)
}

#[test]
#[ignore = "full tier: no room in CI"]
fn the_history_survives_the_loss_of_an_organisation_and_a_corrupt_peer() {
    let mut consortium = Consortium::found(&ORGANISATIONS);
    let old = Vec::from_iter((0..12).map(|index| consortium.put(&format!("old{index}"))));

    quipu_testkit::needs_quiet("with hundreds of segments, the checks outlast the careless peer's two minutes");

    // Three organisations run peers, but one has no room, so three copies do not exist.
    for (peer, size) in [("acme-0", ROOMY), ("acme-1", ROOMY), ("bank-0", ROOMY), ("cusco-0", "100")] {
        consortium.start(peer, size);
    }
    let place = consortium.place("acme-0");
    let nodes = archive_and_prune(&mut consortium, &place);
    wait_until("every node declines to prune", || {
        consortium.put("time");
        std::thread::sleep(std::time::Duration::from_secs(1));
        let reason = "from 3 peer(s) of 2 organisation(s), and pruning needs 3 of 3";
        ORGANISATIONS.iter().all(|node| consortium.network.running[*node].log().contains(reason))
    });
    assert!(nodes.iter().all(|node| metric(node, "quipu_pruned_height") <= 1));

    consortium.running.remove("cusco-0").unwrap().stop();
    for peer in ["bank-1", "cusco-0", "cusco-1", "delta-0", "delta-1"] {
        consortium.start(peer, ROOMY);
    }
    wait_until("the segments have their third organisation", || is_spread(&consortium));
    // A node pauses for ten times as long as its last check took. That is minutes if the check waited for the stopped peer.
    for node in ORGANISATIONS {
        consortium.network.stop(node);
        consortium.network.start(node);
    }
    let last_old = number(&old[old.len() - 1]["height"]).max(32);
    wait_until("every node has pruned the old blocks", || {
        consortium.put("time");
        std::thread::sleep(std::time::Duration::from_secs(1));
        let logs = ORGANISATIONS.map(|node| consortium.network.running[node].log());
        logs.iter().all(|log| deleted_below(log) > last_old)
    });
    consortium.wait_for_status("bank-0", |status| status["ok"] == true);
    wait_until("the segments are spread", || is_spread(&consortium));

    // The fullest peer of another organisation will serve corrupt data. The nodes know only a peer that is killed.
    let others = consortium.running.keys().filter(|peer| !peer.starts_with("acme"));
    let corrupt = others.max_by_key(|peer| consortium.files(peer).len()).unwrap().clone();
    consortium.running.remove(&corrupt).unwrap().stop();
    consortium.start_careless(&corrupt, "acme-0");
    consortium.wait_for_status("acme-0", |status| status["ok"] == true);
    wait_until("the segments are spread again", || is_spread(&consortium));
    let segments = consortium.holders().len();
    consortium.running.retain(|peer, _| !peer.starts_with("acme"));
    for file in consortium.files(&corrupt) {
        damage_frame(&consortium.segments_dir(&corrupt).join(file));
    }
    for (index, status) in old.iter().enumerate() {
        let id = text(&status["id"]);
        let file = format!("{index}.receipt");
        consortium.ok(&format!("receipt get {id} --out {file} --timeout 60s"));
        consortium.ok(&format!("receipt verify {file} --genesis genesis.toml"));
    }
    let fetched = nodes.iter().map(|node| metric(node, r#"quipu_archive_reads_total{result="fetched"}"#));
    let fetched: u64 = fetched.sum();
    assert!(fetched >= old.len() as u64, "{fetched}");
    let place = consortium.place("delta-0");
    let audited = consortium.run(&format!("audit {place} --genesis genesis.toml")).expect(0);
    assert!(number(&audited.json()["transactions"]) > old.len() as u64);

    let status = consortium.wait_for_status("delta-0", |status| status["under_replicated"] == json!([]));
    let named = column(&status["suspects"], "address");
    assert_eq!(named, [consortium.address(&corrupt).to_owned()].into());
    assert_eq!((&status["missing"], &status["ok"]), (&json!([]), &json!(false)));
    assert!(!status["suspects"][0]["reported_by"].as_array().unwrap().is_empty());

    // The copies exist without the corrupt peer.
    consortium.running.remove(&corrupt);
    let is_restored = |holders: &Vec<&str>| BTreeSet::from_iter(holders).len() == 3;
    wait_until("the copies are restored", || consortium.holders().values().all(is_restored));
    assert!(consortium.holders().len() >= segments);
}

#[test]
#[ignore = "full tier: no room in CI"]
fn a_peer_shows_the_files_that_it_cannot_write_and_writes_them_later() {
    let mut consortium = Consortium::found(&ORGANISATIONS[..2]);
    consortium.start("acme-0", ROOMY);
    let files = ["membership.block", "neighbours"].map(|name| consortium.path(&format!("peers/acme-0/{name}")));
    wait_until("the peer has stored the membership", || files[0].is_file());
    std::fs::remove_file(&files[0]).unwrap();
    files.iter().for_each(|file| std::fs::create_dir(file).unwrap());
    consortium.start("acme-1", ROOMY);
    consortium.change("member revoke clerk-bank");
    let unsaved = || consortium.metric("acme-0", "quipu_ring_unsaved_files");
    wait_until("both writes have failed", || unsaved() == 2);
    files.iter().for_each(|file| std::fs::remove_dir(file).unwrap());
    wait_until("both files are written", || unsaved() == 0);
    assert!(files.iter().all(|file| file.is_file()));
}
