//! Nodes with an archive: they prune only what it has, serve old reads from it, and keep committing when it fails.

mod network;
mod volumes;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quipu_archive::{Archive, ArchiveReader, ArchiveWriter, Location, MANIFEST_FILE};
use quipu_client::protocol::{Consistency, RequestBody, ResponseBody, TransactionStatus};
use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::operation::Namespace;
use quipu_ledger::proof::StateProof;
use quipu_ledger::receipt::{Receipt, VerifyPolicy};
use quipu_ledger::recorded::RecordedBlock;
use quipu_testkit::files::edit;
use quipu_testkit::http::{self, Connection};
use quipu_testkit::{Relay, S3Server, reserve_address, wait_until};

use self::network::Network;
use crate::processes::Processes;

const FIRST_SEGMENT: &str = "000000000000-000000000007.qseg";
const WRITE_ERRORS: &str = r#"quipu_archive_errors_total{task="write"}"#;
const PRUNING: &str = "[history]\nkeep_blocks = 1\n";

fn archive_in(place: impl AsRef<Path>) -> String {
    let place = place.as_ref().display();
    format!("[archive]\nplace = '{place}'\ninterval_seconds = 1\nsegment_blocks = 8\n")
}

/// The name of the full segment with the block at `height`. Background writes can push any block out of the first.
fn segment_of(height: Height) -> String {
    let first = height.get() / 8 * 8;
    format!("{first:012}-{:012}.qseg", first + 7)
}

/// Flips bits all over a segment.
fn damage(segment: &Path) {
    edit(segment, |bytes| {
        bytes.iter_mut().step_by(50).for_each(|byte| *byte ^= 1);
    });
}

/// Replaces a segment with a well-formed one in which the block at `height` has the previous block's signature.
fn forge_signature(place: &Path, height: Height) {
    let connect = |place: &Path| Location::Directory(place.to_owned()).connect(|| panic!("not in S3")).unwrap();
    let sound = Archive::open(connect(place)).unwrap();
    let scratch = tempfile::tempdir().unwrap();
    let forged = Archive::open_or_create(connect(scratch.path()), sound.network(), Some(sound.segment_length()));
    let mut writer = ArchiveWriter::open(forged.unwrap(), scratch.path()).unwrap();
    let mut reader = ArchiveReader::new(&sound, Height::ZERO).unwrap();
    let mut previous = None;
    while writer.stored() < Some(height) {
        let recorded = reader.next_block().unwrap().unwrap();
        let block = recorded.block();
        let own = recorded.block().signature().copied();
        let signature = if recorded.height() == height { previous } else { own };
        let block = Block::from_parts(block.header_bytes().to_vec(), signature, block.body_bytes().to_vec());
        let recorded = RecordedBlock::new(block.unwrap(), recorded.outcomes().to_vec());
        writer.push(&recorded.unwrap()).unwrap();
        previous = own;
    }
    let segment = segment_of(height);
    fs::copy(scratch.path().join(&segment), place.join(&segment)).unwrap();
}

/// Sets the key `old` twice, so that its first value is only in a block.
fn write_old_key(network: &Network) -> [TransactionStatus; 2] {
    ["one", "two"].map(|value| network.put("old", value))
}

fn receipt_request(written: &TransactionStatus) -> RequestBody {
    RequestBody::Prove { id: written.id, newest: false, since: None }
}

/// Checks every kind of read that needs the blocks of [`write_old_key`].
fn assert_serves_old_reads(network: &Network, node: usize, [first, second]: &[TransactionStatus; 2]) {
    assert!(network.pruned(node) > second.version.height);
    let genesis = network.processes.genesis.block();
    let policy = VerifyPolicy::default();
    let ResponseBody::Proof { receipt } = network.call(node, &receipt_request(first)) else { panic!("no receipt") };
    let verified = Receipt::decode(&receipt).unwrap().verify(&genesis, &policy).unwrap();
    assert_eq!(verified.version, first.version);
    let history = RequestBody::History {
        namespace: Namespace::new("default").unwrap(),
        key: "old".into(),
        after: None,
        limit: 1,
        consistency: Consistency::Local,
    };
    let ResponseBody::Versions { versions, .. } = network.call(node, &history) else { panic!("no history") };
    assert_eq!(versions[0].value.as_ref().unwrap().as_slice(), b"one");

    let address = network.http(node);
    let height = first.version.height;
    let get = |path: String| http::get(address, &path);
    let history = get("/v1/history/default/old?consistency=local".to_owned()).expect(200);
    assert!(history["entries"].as_array().unwrap().len() == 2 || history["next"].is_string());
    assert_eq!(history["entries"][0]["member"], "client");
    let transaction = get(format!("/v1/transactions/{}", first.id)).expect(200);
    assert_eq!(transaction["status"], "applied");
    let proof = get(format!("/v1/proof/default/old?at={height}"));
    assert_eq!(proof.status, 200, "{}", proof.text());
    let proven = StateProof::decode(&proof.body).unwrap().verify(&genesis, &policy);
    assert_eq!(proven.unwrap().entries[0].value, b"one");

    let mut stream = Connection::open(address).unwrap().subscribe("/v1/events?from=0&only=blocks", &[]);
    let events = stream.events("block");
    let count = network.pruned(node).get() + 1;
    let heights: Vec<u64> = events.take(count as usize).map(|event| event.id.parse().unwrap()).collect();
    assert_eq!(heights, Vec::from_iter(0..count));
    assert!(network.metric(node, r#"quipu_archive_reads_total{result="fetched"}"#) > 0);
    assert!(network.metric(node, r#"quipu_archive_reads_total{result="cached"}"#) > 0);
}

/// Checks that reads of a pruned block blame the archive, and that the node still commits and repairs nothing.
fn assert_old_reads_fail(network: &Network, node: usize, first: &TransactionStatus, reason: &str) {
    let response = network.call(node, &receipt_request(first));
    let ResponseBody::Unavailable(unavailable) = response else { panic!("not refused: {response:?}") };
    let message = unavailable.to_string();
    assert!(message.contains("archive read failed") && message.contains(reason), "{message}");
    let problem = http::get(network.http(node), &format!("/v1/blocks/{}", first.version.height)).expect(500);
    assert!(problem["detail"].as_str().unwrap().contains(reason), "{problem}");
    assert!(network.metric(node, r#"quipu_archive_reads_total{result="failed"}"#) >= 2);
    assert!(network.processes.logged(node).contains("cannot read a pruned block"));
    network.put("new", "value");
    assert_eq!(network.metric(node, "quipu_blocks_damaged_total"), 0);
}

#[test]
fn a_node_prunes_only_after_reading_back_and_a_new_node_backfills_from_the_archive() {
    quipu_testkit::needs_quiet("it waits until the archive has the last block");
    let mut network = Network::start(1, &archive_in("old"));
    let place = network.processes.dir(0).join("old");
    let written = write_old_key(&network);
    // This fills two segments.
    network.write_beyond(Height(16));
    let last = network.put("last", "value").version.height;
    network.write_beyond(last.plus(4));
    let is_archived = || {
        let height = Height(network.metric(0, "quipu_archive_height"));
        height >= last && network.metric(0, "quipu_archive_lag_blocks") == 0
    };
    wait_until("the quiet chain is archived", is_archived);
    assert_eq!(network.metric(0, "quipu_archive_lag_seconds"), 0);
    assert!(network.metric(0, "quipu_archive_written_bytes_total") > 0);

    let errors = network.metric(0, WRITE_ERRORS);
    fs::rename(&place, place.with_file_name("lost")).unwrap();
    wait_until("the node has tried again", || network.metric(0, WRITE_ERRORS) > errors + 1);
    assert!(!place.exists());
    fs::remove_file(network.processes.dir(0).join("archive.place")).unwrap();
    wait_until("the archive is written again", || place.join(FIRST_SEGMENT).exists() && is_archived());

    network.processes.stop_and_skip_replay_window();
    forge_signature(&place, written[0].version.height);
    network.restart(0, &(archive_in("old") + PRUNING));
    let failed_checks = || {
        assert_eq!(network.pruned(0), Height::ZERO);
        network.metric(0, r#"quipu_archive_errors_total{task="check"}"#)
    };
    network.write_and_wait("the forgery is found", || failed_checks() > 0);
    assert!(network.processes.logged(0).contains("differs from this node's"));
    damage(&place.join(FIRST_SEGMENT));
    let before = failed_checks();
    network.write_and_wait("the damage is found", || failed_checks() > before + 1);
    let logged = network.processes.logged(0).matches("pruning is delayed").count() as u64;
    assert!((1..failed_checks()).contains(&logged), "not every failure is logged");
    fs::remove_file(place.join(FIRST_SEGMENT)).unwrap();
    network.write_and_wait("it has pruned", || network.processes.deleted_below(0) > last);

    // The founder no longer supplies the old blocks.
    network.restart(0, "");
    let new = network.join(&(archive_in(&place) + PRUNING));
    network.wait_for_backfill(new);
    network.write_and_wait("the new node has pruned", || network.processes.deleted_below(new) > last);
    assert_serves_old_reads(&network, new, &written);

    // The node has the archive open when it vanishes.
    network.restart(new, &archive_in(&place));
    // A write that is under way would create the place again. A lag of zero does not rule that out: the node may have
    // more blocks to execute, or still have to raise the count in the manifest.
    wait_until("the archiver has nothing left to write", || {
        let blocks = network.metric(0, "quipu_tip_height") + 1;
        let manifest = fs::read_to_string(place.join(MANIFEST_FILE)).unwrap();
        manifest.contains(&format!("\nblocks {blocks}\n")) && network.metric(new, "quipu_archive_lag_blocks") == 0
    });
    http::get(network.http(new), "/v1/blocks/9").expect(200);
    fs::rename(&place, place.with_file_name("unmounted")).unwrap();
    let problem = http::get(network.http(new), "/v1/blocks/1").expect(500);
    assert!(problem["detail"].as_str().unwrap().contains("there is no archive"), "{problem}");
}

#[test]
fn a_frozen_s3_server_delays_only_archiving_and_old_reads() {
    let Some(server) = S3Server::start() else { return };
    let keys = tempfile::NamedTempFile::new().unwrap();
    let id = S3Server::KEY_ID;
    let secret = S3Server::SECRET;
    fs::write(&keys, format!("AWS_ACCESS_KEY_ID={id}\nAWS_SECRET_ACCESS_KEY={secret}\n")).unwrap();
    let sections = format!(
        "{}s3_endpoint = '{}'\ns3_credentials_file = '{}'\n{PRUNING}",
        archive_in(format!("s3://{}/chain", S3Server::BUCKET)),
        server.endpoint(),
        keys.path().display(),
    );
    let mut network = Network::start(1, &sections);
    let written = write_old_key(&network);
    network.write_beyond(Height(16));
    network.processes.stop_and_skip_replay_window();
    network.restart(0, &sections);
    network.write_and_wait("it has pruned", || {
        network.processes.deleted_below(0) > written[1].version.height.max(Height(8))
    });
    // These blocks become prunable only when the server is frozen.
    network.write_beyond(Height(48));

    server.pause();
    network.put("unarchived", "value");
    network.processes.stop_and_skip_replay_window();
    network.restart(0, &sections);
    let pruned = network.pruned(0);
    assert_old_reads_fail(&network, 0, &written[0], "did not answer within");
    // More reads wait than the HTTP server has threads for local reads.
    let mut waiting: Vec<Connection> = (0..24).map(|_| Connection::open(network.http(0)).unwrap()).collect();
    for line in &mut waiting {
        line.send(&format!("GET /v1/blocks/{}", written[0].version.height), &[], b"");
    }
    http::get(network.http(0), "/v1/state/default/old").expect(200);
    for line in &mut waiting {
        line.response().unwrap().refused(500, "store");
    }
    assert_eq!(network.pruned(0), pruned);

    server.resume();
    network.write_and_wait("pruning has resumed", || network.processes.deleted_below(0) > pruned);
    wait_until("reads have resumed", || {
        http::get(network.http(0), "/v1/blocks?before=8").json()["blocks"].as_array().is_some_and(|all| all.len() == 8)
    });
    assert_serves_old_reads(&network, 0, &written);
    assert!(!network.processes.logged(0).contains(secret));

    network.write_and_wait("many versions are pruned", || network.processes.deleted_below(0) > Height(40));
    let relay = Relay::delayed(server.port(), Duration::from_millis(150)).unwrap();
    let slow = sections.replace(&server.endpoint(), &relay.endpoint());
    network.restart(0, &slow.replace(PRUNING, "read_timeout_ms = 60000"));
    for (path, list) in [("blocks?before=40", "blocks"), ("history/default/filler?consistency=local", "entries")] {
        let page = http::get(network.http(0), &format!("/v1/{path}")).expect(200);
        let count = page[list].as_array().unwrap().len();
        assert!((1..10).contains(&count) && page["next"].is_string(), "{page}");
    }
}

#[test]
fn config_check_reads_the_credentials_without_contacting_the_archive() {
    let network = Processes::make(1, |_| {}, |_| {});
    let dir = network.dir(0);
    let unused = reserve_address();
    let section =
        format!("[archive]\nplace = 's3://old'\ns3_endpoint = 'http://{unused}'\ns3_credentials_file = 's3.key'");
    fs::write(dir.join("node.toml"), format!("listen = '{unused}'\n{section}")).unwrap();
    let check = |keys: &str| {
        fs::write(dir.join("s3.key"), keys).unwrap();
        let mut command = Command::new(quipu_testkit::node_program());
        command.args(["config", "check", "--dir"]).arg(&dir).output().unwrap()
    };
    let refused = check("AWS_SECRET_ACCESS_KEY=hunter2");
    let message = String::from_utf8(refused.stderr).unwrap();
    assert!(!refused.status.success() && !message.contains("hunter2"), "{message}");
    assert!(message.contains("s3.key") && message.contains("AWS_ACCESS_KEY_ID"), "{message}");
    assert!(check("AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=hunter2").status.success());
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn nodes_that_have_all_pruned_serve_the_whole_chain_and_take_in_a_new_node() {
        let root = tempfile::tempdir().unwrap();
        let place = root.path().join("archive");
        let away = root.path().join("away");
        let sections = archive_in(&place) + PRUNING;
        let mut network = Network::start(3, &sections);
        let written = write_old_key(&network);
        let beyond = written[1].version.height.plus(8);
        network.write_beyond(beyond.plus(4));
        network.processes.stop_and_skip_replay_window();
        (0..3).for_each(|node| network.restart(node, &sections));
        network.write_and_wait("all have pruned", || (0..3).all(|node| network.processes.deleted_below(node) > beyond));
        // These blocks become prunable only when the archive is gone.
        network.write_beyond(beyond.plus(24));
        (0..3).for_each(|node| assert_serves_old_reads(&network, node, &written));

        // A leader may still have the first blocks in memory.
        (0..3).for_each(|node| network.restart(node, &sections));
        let without_archive = network.join("");
        network.wait_for_backfill(without_archive);
        let response = network.call(without_archive, &receipt_request(&written[0]));
        assert!(matches!(response, ResponseBody::Proof { .. }), "{response:?}");

        let segment = place.join(segment_of(written[0].version.height));
        let sound = fs::read(&segment).unwrap();
        damage(&segment);
        network.restart(0, &sections);
        assert_old_reads_fail(&network, 0, &written[0], "the archive is damaged");
        fs::write(&segment, &sound).unwrap();
        forge_signature(&place, written[0].version.height);
        assert_old_reads_fail(&network, 0, &written[0], "does not match this node's header and signature");
        fs::write(&segment, sound).unwrap();

        // All are stopped, so that no upload is under way when the place vanishes.
        network.processes.stop_and_skip_replay_window();
        fs::rename(&place, &away).unwrap();
        (0..3).for_each(|node| network.restart(node, &sections));
        let pruned = network.pruned(0);
        assert_old_reads_fail(&network, 0, &written[0], "there is no archive");
        network.write_and_wait("archiving has failed repeatedly", || network.metric(0, WRITE_ERRORS) >= 3);
        assert_eq!((network.pruned(0), place.exists()), (pruned, false));
        assert_eq!(network.metric(0, "quipu_archive_failing"), 1);
        assert!(network.metric(0, "quipu_archive_lag_seconds") > 0);
        assert!(network.processes.logged(0).contains("mount or restore the archive"));

        fs::rename(&away, &place).unwrap();
        network.write_and_wait("pruning has resumed", || network.processes.deleted_below(0) > pruned);
        assert_serves_old_reads(&network, 0, &written);
    }
}
