//! Archives of real networks: creating them from each kind of source, and listing, verifying, repairing and importing them.

use std::fs;
use std::process::Stdio;

use quipu_crypto::id::Height;
use quipu_ledger::store::Store;
use quipu_testkit::files::{copy_dir, edit};
use quipu_testkit::{Relay, S3Server, wait_until};
use serde_json::{Value, json};

use crate::run::daemon::{self, free_address};
use crate::run::network::{Network, listed};
use crate::run::{self, CommandOutput, assert_has, number, said, text};
use crate::site::{replace_file, surroundings};

const MANIFEST: &str = "quipu-archive.txt";
const SECOND_SEGMENT: &str = "000000000004-000000000007.qseg";

#[track_caller]
fn create(network: &Network, source: &str, place: &str) -> Value {
    let line = format!("archive create {source} --to {place} --segment-blocks 4");
    network.ok(&line)
}

fn verify(network: &Network, arguments: &str) -> CommandOutput {
    network.run(&format!("verify {arguments} --genesis genesis.toml"))
}

#[track_caller]
fn list(network: &Network, place: &str) -> Value {
    network.ok(&format!("archive list {place}"))
}

/// The last block and the identity of each segment in a listing.
fn identities(listing: &Value) -> Vec<(u64, String)> {
    let segments = listing["segments"].as_array().unwrap().iter();
    segments.map(|one| (number(&one["last"]), text(&one["identity"]))).collect()
}

/// Writes `count` transactions, each in a block of its own, and returns the status of the last.
fn write(network: &Network, count: usize) -> Value {
    let put = |index| network.ok(&format!("tx put key{index} value"));
    (0..count).map(put).collect::<Vec<_>>().pop().unwrap()
}

/// The block of a transaction's status, as `HEIGHT:HASH`.
fn block_of(status: &Value) -> String {
    format!("{}:{}", text(&status["height"]), text(&status["block"]))
}

fn copy_archive(network: &Network, from: &str, to: &str) {
    copy_dir(&network.path(from), &network.path(to));
}

fn flip_byte(network: &Network, file: &str, position: usize) {
    edit(network.path(file), |bytes| bytes[position] ^= 1);
}

#[test]
fn every_kind_of_source_gives_the_same_segments() {
    quipu_testkit::needs_quiet("it expects copies from different moments to be equal");
    let network = Network::up(1);
    write(&network, 9);
    network.run("tx put --if-absent key0 other").expect(6);
    let first = create(&network, "node1", "running");
    assert_eq!(first["waiting"], "0");
    let listing = list(&network, "running");
    assert_eq!((&listing["transactions"], &listing["blocks"]), (&json!("10"), &first["added_blocks"]));
    let expected = identities(&listing);
    assert!(expected.len() >= 3, "{listing}");

    // Away from the network's folder, a node is found by its name or its address.
    let elsewhere = network.path("elsewhere");
    fs::create_dir(&elsewhere).unwrap();
    let nodes = network.ok("node list");
    let node = &listed(&nodes)[0];
    let contact = format!("{}@{} --key ../client.key", text(&node["key"]), text(&node["address"]));
    let from_elsewhere = |source: &str| {
        let line = format!("archive create {source} --to ../copy --segment-blocks 4");
        run::quipu(&elsewhere, &Vec::from_iter(line.split(' '))).expect(0);
        assert_eq!(identities(&list(&network, "copy")), expected, "{source}");
        fs::remove_dir_all(network.path("copy")).unwrap();
    };
    let by_name = ["node1 --network ..", "node1 --genesis ../genesis.toml"];
    by_name.into_iter().chain([&contact, "..", "../node1/data"]).for_each(from_elsewhere);
    // Without a member's key, the node's own is used.
    fs::rename(network.path("client.key"), network.path("hidden.key")).unwrap();
    from_elsewhere("../node1");
    fs::rename(network.path("hidden.key"), network.path("client.key")).unwrap();

    let backup = text(&network.ok("backup create")["backup"]);
    network.down();
    network.ok("export node1 --out chain");
    let exports = ["../chain", "../chain --genesis ../genesis.toml"];
    exports.into_iter().chain(["../node1", "..", &backup, "../running"]).for_each(from_elsewhere);
}

#[test]
fn a_repeated_run_adds_what_is_new_and_an_imported_archive_becomes_a_node() {
    quipu_testkit::needs_quiet("it counts the ledger's transactions");
    let network = Network::up(3);
    write(&network, 5);
    let first = create(&network, "node1", "archive");
    let old_segment = network.path("archive/000000000000-000000000003.qseg");
    let modified = || fs::metadata(&old_segment).unwrap().modified().unwrap();
    let written_at = modified();
    copy_archive(&network, "archive", "old");

    // Whichever node acknowledged a transaction, each of them has it archived straight afterwards.
    let mut blocks = number(&first["added_blocks"]);
    for node in ["node1", "node2", "node3"] {
        let last = write(&network, 1);
        let run = create(&network, node, "archive");
        blocks += number(&run["added_blocks"]);
        assert_eq!(blocks, number(&run["height"]) + 1);
        verify(&network, &format!("archive --certified --expect {}", block_of(&last))).expect(0);
    }
    assert_eq!(modified(), written_at);
    let again = network.run_text("archive create archive --to archive").expect(0).out;
    assert!(again.contains("up to date"), "{again}");
    let shorter = create(&network, "old", "archive");
    assert_eq!(shorter["written_segments"], "0");
    assert_eq!(number(&shorter["source_behind"]), blocks - number(&first["added_blocks"]));
    let relation = |line| verify(&network, line).expect(0).json()["against"]["relation"].clone();
    assert_eq!(relation("old --against archive"), "shorter");

    let import = "import archive --genesis genesis.toml --dir imported";
    assert_eq!(network.ok(import)["transactions"], "8");
    let address = free_address();
    let restore = format!("backup restore imported spare --genesis genesis.toml --name spare --address {address}");
    network.run(&restore).expect(0);
    let _spare = daemon::start(network.dir(), "spare");
    network.ok("node add spare/node.pub.toml");
    // It gets a vote only once it has kept up with the others.
    network.ok("node promote spare");
    let last = write(&network, 1);
    create(&network, "spare", "archive");
    verify(&network, &format!("archive --expect {}", block_of(&last))).expect(0);
}

#[test]
fn an_archive_is_verified_and_its_damage_is_found_and_repaired() {
    quipu_testkit::needs_quiet("it expects copies from different moments to be equal");
    let network = Network::up(1);
    let last = write(&network, 12);
    create(&network, "node1", "sound");
    network.down();
    let copy = verify(&network, "node1").expect(0).json();
    for level in ["headers", "bodies", "replay"] {
        let report = verify(&network, &format!("sound --level {level} --certified"));
        let report = report.expect(0).json();
        assert_eq!((&report["tip"], &report["certified"]), (&copy["tip"], &copy["height"]));
    }
    let resumed = || number(&verify(&network, "sound --scratch scratch").expect(0).json()["resumed"]);
    assert!(resumed() == 0 && resumed() > 0);
    for pair in ["sound --against node1", "node1 --against sound"] {
        assert_eq!(verify(&network, pair).expect(0).json()["against"]["relation"], "same");
    }
    verify(&network, &format!("sound --expect 999:{}", text(&last["block"]))).expect(3);
    let expected = identities(&list(&network, "sound"));
    let table = network.run_text("archive list sound").expect(0).out;
    assert!(expected.iter().all(|(_, identity)| table.contains(identity)), "{table}");

    let file = |place: &str, name: &str| network.path(place).join(name);
    let last_segment = text(&list(&network, "sound")["segments"][expected.len() - 1]["file"]);
    for place in ["flipped", "cut", "gaps", "stray", "manifest", "no-manifest"] {
        copy_archive(&network, "sound", place);
    }
    flip_byte(&network, &format!("flipped/{SECOND_SEGMENT}"), 100);
    fs::write(file("cut", SECOND_SEGMENT), "cut").unwrap();
    fs::remove_file(file("gaps", SECOND_SEGMENT)).unwrap();
    fs::remove_file(file("gaps", &last_segment)).unwrap();
    fs::copy(file("stray", SECOND_SEGMENT), file("stray", "copy.qseg")).unwrap();
    flip_byte(&network, &format!("manifest/{MANIFEST}"), 30);
    fs::remove_file(file("no-manifest", MANIFEST)).unwrap();
    for (place, kind, list_code) in [
        ("flipped", "damaged_block", 0),
        ("cut", "changed_file", 3),
        ("gaps", "truncated", 3),
        ("stray", "extra_file", 3),
        ("manifest", "wrong_manifest", 3),
        ("no-manifest", "missing_file", 3),
    ] {
        let report = verify(&network, place).expect(3).json();
        assert_eq!(report["findings"][0]["kind"], kind, "{report}");
        let audit = network.run(&format!("audit {place} --genesis genesis.toml"));
        assert_eq!(audit.expect(3).json()["findings"], report["findings"]);
        let import = format!("import {place} --genesis genesis.toml --dir imported");
        assert_eq!(network.run(&import).expect(3).json()["findings"], report["findings"]);
        assert!(!network.path("imported").exists(), "{place}");
        network.run(&format!("archive list {place}")).expect(list_code);
    }
    let listing = network.run("archive list gaps").expect(3).json();
    assert_eq!(listing["findings"][0]["height"], "4");
    assert_eq!(identities(&listing).len(), expected.len() - 2);

    // A source that ends before the gap cannot fill it.
    fs::create_dir(network.path("short")).unwrap();
    for name in [MANIFEST, "000000000000-000000000003.qseg"] {
        fs::copy(file("sound", name), file("short", name)).unwrap();
    }
    let unfilled = network.run("archive create short --to gaps").expect(3);
    assert_eq!(unfilled.error().0, "archive_damaged");
    assert_eq!(create(&network, "node1", "gaps")["written_segments"], "2");
    fs::remove_file(file("flipped", SECOND_SEGMENT)).unwrap();
    assert_eq!(create(&network, "sound", "flipped")["added_blocks"], "4");
    network.run("archive create node1 --to manifest").expect(3);
    network.run("archive create node1 --to no-manifest --segment-blocks 8").expect(1);
    network.ok("archive create node1 --to no-manifest");
    let manifest = |place| fs::read(file(place, MANIFEST)).unwrap();
    assert_eq!(manifest("no-manifest"), manifest("sound"));
    for place in ["gaps", "flipped"] {
        assert_eq!(identities(&list(&network, place)), expected);
        verify(&network, place).expect(0);
    }

    // An archive can end with a transaction whose certificate is in a seal. A copy keeps that seal. An export cannot, so
    // an archive of the export has to wait for a block with a certificate.
    network.ok("archive create sound --to single --segment-blocks 1");
    for height in number(&last["height"]) + 1..=number(&copy["height"]) {
        fs::remove_file(file("single", &format!("{height:012}-{height:012}.qseg"))).unwrap();
    }
    fs::remove_file(file("single", MANIFEST)).unwrap();
    network.ok("archive create short --to single");
    assert_eq!(verify(&network, "single --certified").expect(0).json()["certified"], last["height"]);
    assert_eq!(create(&network, "single", "whole")["height"], last["height"]);
    assert_has(&network.ok("export single --out single.export")["warnings"].to_string(), "no place for a seal");
    let partial = create(&network, "single.export", "partial");
    let missing = number(&last["height"]) - number(&partial["height"]);
    assert!(missing > 0 && number(&partial["waiting"]) == missing, "{partial}");
    let again = network.run_text("archive create single.export --to partial").expect(0).out;
    assert!(again.contains("waiting") && !again.contains("up to date"), "{again}");

    // An archive inside a node's directory does not stand in for the node's store.
    network.run("archive create sound --to node1").expect(2);
    copy_archive(&network, "sound", "node1");
    fs::remove_file(network.path("node1/data/CURRENT")).unwrap();
    verify(&network, "node1").expect(3);
}

#[test]
fn another_chain_is_refused_and_a_failed_run_creates_nothing() {
    let network = Network::up(1);
    write(&network, 1);
    network.down();
    // Two chains of one network: the only voter is started twice from the same data.
    network.copy("node1", "before");
    for (place, count) in [("short", 1), ("long", 5)] {
        fs::remove_dir_all(network.path("node1")).unwrap();
        network.copy("before", "node1");
        network.ok("network up --detach");
        write(&network, count);
        create(&network, "node1", place);
        network.down();
    }
    let before = [list(&network, "short"), list(&network, "long")];
    network.ok("export node1 --out chain");
    network.copy("chain", "changed");
    flip_byte(&network, "changed", network.read("chain").len() / 2);
    fs::create_dir(network.path("empty")).unwrap();
    network.copy("long", "no-manifest");
    fs::remove_file(network.path("no-manifest").join(MANIFEST)).unwrap();
    let other = Network::up(1);
    let other_node = other.path("node1");
    let other_genesis = other.path("genesis.toml");
    let other_node = other_node.display();
    let other_genesis = other_genesis.display();
    let unreachable = format!("{}@{}", text(&listed(&other.run("node list").json())[0]["key"]), free_address());

    for (arguments, exit, code) in [
        ("short --to long", 3, "archive_refused"),
        ("long --to short", 3, "archive_refused"),
        (&format!("{other_node} --to long"), 1, "other_network"),
        (&format!("{other_node} --to no-manifest"), 3, "archive_damaged"),
        ("node1 --to long --segment-blocks 8", 1, "segment_blocks"),
        ("node1 --to new --segment-blocks 3", 2, "usage"),
        ("node1 --to ftp://new", 2, "usage"),
        ("node1 --to genesis.toml", 1, "archive_unavailable"),
        ("nothing --to new", 1, "no_store"),
        ("empty --to new", 1, "no_store"),
        ("genesis.toml --to new", 3, "not_an_export"),
        ("changed --to new", 3, "verification_failed"),
        (&format!("chain --to new --genesis {other_genesis}"), 3, "verification_failed"),
        (&format!("node1 --to new --genesis {other_genesis}"), 3, "wrong_network"),
        (&format!("{unreachable} --to new --timeout 200ms"), 5, "unreachable"),
    ] {
        let failed = network.run(&format!("archive create {arguments}"));
        assert_eq!((failed.code, failed.error().0.as_str()), (Some(exit), code), "{arguments}: {}", failed.err);
        assert!(!network.path("new").exists(), "{arguments}");
    }
    assert!(!network.path("no-manifest").join(MANIFEST).exists());
    assert_eq!([list(&network, "short"), list(&network, "long")], before);
    assert_eq!(network.run("archive list empty").expect(1).error().0, "no_archive");
    for copy in ["chain", "node1"] {
        let refused = network.run(&format!("audit {copy} --genesis genesis.toml")).expect(1);
        assert!(refused.error().0 == "no_archive" && refused.err.contains("quipu verify"));
    }
    let refused = network.run("import node1 --genesis genesis.toml --dir new").expect(1);
    assert!(refused.err.contains("not an archive"), "{}", refused.err);
    let foreign = network.run(&format!("verify long --genesis {other_genesis}"));
    assert_eq!(foreign.expect(3).json()["findings"][0]["kind"], "other_network");
    let fork = verify(&network, "long --against short").expect(3).json();
    assert_eq!(fork["against"]["relation"], "fork");
}

#[test]
fn a_pruned_node_continues_an_archive_but_cannot_start_one() {
    let network = Network::up(1);
    let old = Height(number(&write(&network, 5)["height"]));
    create(&network, "node1", "archive");
    copy_archive(&network, "archive", "second");
    network.down();
    // Only old blocks can be pruned, so the node's clock jumps ten days.
    let variables = surroundings(network.dir());
    replace_file(&network.path("clock"), "864000");
    let later = |words: &[&str]| said(network.command(words).envs(variables.clone())).expect(0);
    later(&["network", "up", "--detach"]);
    let last = later(&["tx", "put", "later", "1"]).json();
    // A receipt exists once the outcome is certified too, which an archive needs.
    later(&["receipt", "get", &text(&last["id"]), "--out", "receipt"]);
    network.down();
    let store = Store::open(&network.path("node1/data")).unwrap();
    assert_eq!(store.prune(old).unwrap(), old);
    drop(store);

    let check = |place: &str| {
        network.run("archive create node1 --to new").fails(1, "not_whole");
        assert!(!network.path("new").exists());
        create(&network, "node1", place);
        verify(&network, &format!("{place} --expect {}", block_of(&last))).expect(0);
    };
    check("archive");
    later(&["network", "up", "--detach"]);
    check("second");
}

#[test]
fn a_network_without_certificates_is_archived() {
    let network = crate::organisations::Network::found_with(&["acme", "bank"], &["--without-certificates"]);
    let last = network.ok("tx put key value");
    network.ok("archive create bank --to archive --segment-blocks 1");
    assert_eq!(
        network.ok(&format!("verify archive --genesis genesis.toml --expect {}", block_of(&last)))["certified"],
        Value::Null
    );

    let next = number(&last["height"]) + 1;
    fs::remove_file(network.path(&format!("archive/{next:012}-{next:012}.qseg"))).unwrap();
    for command in ["verify", "audit"] {
        let report = network.quipu(&[command, "archive", "--genesis", "genesis.toml"]);
        assert_eq!(report.expect(3).json()["on_trust"], "0", "{command}");
    }
}

#[test]
fn an_archive_in_s3_survives_a_killed_writer() {
    quipu_testkit::needs_quiet("it expects copies from different moments to be equal");
    let Some(server) = S3Server::start() else { return };
    let network = Network::up(1);
    let last = write(&network, 10);
    let local = network.run("archive create node1 --to local --segment-blocks 1");
    local.expect(0);
    let expected = identities(&list(&network, "local"));
    let command = |line: &str| {
        let mut command = network.command(&Vec::from_iter(line.split(' ')));
        command.envs(server.environment());
        command
    };
    let s3 = |line: &str| said(&mut command(line));

    // The relay stops the upload halfway, because the requests are larger than the files that they carry.
    let files = fs::read_dir(network.path("local")).unwrap();
    let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
    let relay = Relay::start(server.port(), bytes.try_into().unwrap()).unwrap();
    let place = format!("s3://{}/chain", S3Server::BUCKET);
    let mut writer = command(&format!("archive create node1 --to {place} --segment-blocks 1"));
    writer.env("AWS_ENDPOINT_URL", relay.endpoint()).stdout(Stdio::null());
    let mut writer = writer.spawn().unwrap();
    wait_until("the upload is cut off", || relay.is_cut());
    writer.kill().unwrap();
    writer.wait().unwrap();
    let stored = identities(&s3(&format!("archive list {place}")).json()).len();
    assert!((2..expected.len() - 1).contains(&stored), "{stored} of {}", expected.len());
    let verify = format!("verify {place} --genesis genesis.toml");
    s3(&verify).expect(0);
    let resumed = s3(&format!("archive create node1 --to {place}")).expect(0).json();
    assert!(number(&resumed["added_blocks"]) < number(&resumed["height"]), "{resumed}");
    assert_eq!(identities(&s3(&format!("archive list {place}")).expect(0).json()), expected);
    s3(&format!("{verify} --expect {}", block_of(&last))).expect(0);
    let import = format!("import {place} --genesis genesis.toml --dir");
    assert_eq!(s3(&format!("{import} imported")).expect(0).json()["transactions"], "10");

    // Storage that refuses or does not answer is an error, and not a finding.
    for line in [verify.clone(), format!("{import} refused")] {
        let refused = said(command(&line).env("AWS_SECRET_ACCESS_KEY", "wrong")).expect(1);
        assert_eq!((refused.error().0.as_str(), refused.out.as_str()), ("archive_unavailable", ""));
    }
    assert!(!network.path("refused").exists());
    server.pause();
    s3(&format!("{verify} --s3-timeout 100ms --s3-retries 1")).fails(1, "archive_unavailable");
}
