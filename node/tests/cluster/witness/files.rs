//! The witness's directory: its creation, its lock, its stored format, and damage to it.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;

use proptest::prelude::*;
use proptest::sample::{Index, select};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, NetworkId, Slot, Term, TimeMs};
use quipu_genesis::GenesisDocument;
use quipu_ledger::codec;
use quipu_node::witness::{self, KEY_FILE, WitnessError, WitnessServer};
use quipu_testkit::files::edit;

use super::chain::{Chain, fixture};
use super::process::{FEEDERS, NETWORK, RUNTIME, STRANGER, Witness, copy_fixture};

const STATE_FILES: &[&str] = &["head", "headers", "membership-0", "membership-3", "membership-5"];

/// The chain that the witness in the fixture holds.
fn stored_chain() -> Chain {
    Chain::new().rotate().grow(1)
}

fn from_fixture() -> Witness {
    let witness = Witness::planned();
    copy_fixture(&witness.dir);
    witness
}

fn is_damaged(dir: &Path) -> bool {
    matches!(WitnessServer::open(dir, *NETWORK, None), Err(WitnessError::Damaged(..)))
}

#[test]
fn a_directory_of_format_1_opens_and_continues() {
    let mut witness = from_fixture();
    let chain = stored_chain();
    witness.restart();
    assert!((0..=6).all(|height| witness.cosigns(&chain, height)));
    assert_eq!(witness.feed(&chain.recover()), Ok(8));
}

#[test]
fn the_longest_header_fits_into_a_record() {
    let mut header = Chain::new().tip.header().clone();
    [header.height, header.membership, header.executed.height] = [Height::MAX; 3];
    header.term = Term::MAX;
    header.time = TimeMs::MAX;
    header.proposer = Slot::MAX;
    header.item_count = u32::MAX;
    assert_eq!(codec::encode(&header).len(), 318);
}

#[test]
fn a_witness_with_an_encrypted_key_runs_as_a_service() {
    let mut witness = Witness::planned();
    let notify = witness.root.path().join("notify");
    let supervisor = UnixDatagram::bind(&notify).unwrap();
    supervisor.set_nonblocking(true).unwrap();
    let service = || {
        let mut command = Command::new(quipu_testkit::node_program());
        command.env("QUIPU_NODE_PASSPHRASE", "secret").env("NOTIFY_SOCKET", &notify);
        command
    };
    let created = witness.command(service()).arg("--init").output().unwrap();
    assert!(String::from_utf8_lossy(&created.stdout).contains(&witness.key().to_string()));
    witness.assert_refused(&[], 1, "a passphrase is required");
    witness.restart_with(service());
    witness.process().signal(rustix::process::Signal::HUP);
    crate::operations::wait_for(witness.operations, "/livez", 200, "true");

    let is_fed_by = |caller| {
        RUNTIME.block_on(witness.connect(caller).head()).unwrap();
        witness.metric("feeder_silence_seconds") == 0.0
    };
    quipu_testkit::wait_until("the feeders count as silent", || !is_fed_by(STRANGER));
    quipu_testkit::wait_until("a feeder ends the silence", || is_fed_by(FEEDERS[0]));

    witness.process().stop();
    for expected in ["READY=1", "STOPPING=1"] {
        let mut message = [0; 64];
        supervisor.recv(&mut message).unwrap();
        assert!(message.starts_with(expected.as_bytes()));
    }
}

#[test]
fn a_second_process_a_second_init_and_wrong_arguments_are_refused() {
    let witness = Witness::new();
    witness.assert_refused(&[], 1, "is in use by another process");
    witness.assert_refused(&["--init"], 1, "is not empty");
    witness.assert_refused(&["--feeder", "abc"], 2, "64 hex digits");
    witness.assert_refused(&["--feeder", &"0".repeat(64)], 2, "small");
    witness.assert_refused(&["--feeder", witness.dir.join(KEY_FILE).to_str().unwrap()], 2, "a private key");
    assert_eq!(witness.feed(&Chain::new()), Ok(2));

    let mut other = from_fixture();
    other.operations = witness.operations;
    other.assert_refused(&[], 1, "(--operations)");
    other.address = witness.address;
    other.assert_refused(&[], 1, "(--listen)");
    let opened = WitnessServer::open(&other.dir, NetworkId(Hash::ZERO), None);
    assert!(matches!(opened, Err(WitnessError::OtherNetwork(..))));

    let mut genesis = GenesisDocument::read(&fixture().join("genesis.toml")).unwrap();
    genesis.membership.parameters.certificates = false;
    let created = witness::init(&other.dir, &genesis.validate().unwrap().block(), None);
    assert!(matches!(created, Err(WitnessError::NoCertificates)));
}

#[test]
fn a_key_does_not_start_without_its_own_state() {
    for name in STATE_FILES {
        let witness = from_fixture();
        fs::remove_file(witness.dir.join(name)).unwrap();
        witness.assert_refused(&[], 1, &format!("{name} is damaged: the file is missing"));
        witness.assert_refused(&["--init"], 1, "is not empty");
    }
    let old = from_fixture();
    let new = Witness::new();
    new.process().stop();
    fs::copy(old.dir.join(KEY_FILE), new.dir.join(KEY_FILE)).unwrap();
    new.assert_refused(&[], 1, "another witness's key");

    edit(old.dir.join("headers"), |bytes| bytes.resize((7 + 4097) * 320, 0));
    old.assert_refused(&[], 1, "an old copy");
}

#[test]
fn damage_while_a_witness_runs_stops_it_before_it_signs() {
    let chain = stored_chain();
    let mut changed = chain.blocks[1].header().clone();
    changed.body_root = Hash::ZERO;
    for is_read_for_a_batch in [false, true] {
        let mut witness = from_fixture();
        let header = codec::encode(&changed);
        witness.restart();
        edit(witness.dir.join("headers"), |bytes| {
            bytes[322..][..header.len()].copy_from_slice(&header);
        });
        if is_read_for_a_batch {
            witness.feed(&chain.clone().recover()).unwrap_err();
        } else {
            RUNTIME.block_on(witness.connect(STRANGER).cosign(Height(1), changed.hash())).unwrap_err();
        }
        assert_eq!(witness.process().wait_for_exit().code(), Some(1));
        witness.process().wait_for_log("headers is damaged");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quipu_testkit::by_tier(150, 5000)))]

    #[test]
    fn any_change_to_a_file_is_found(name in select(STATE_FILES), at: Index, mask in 1..=u8::MAX, kind in 0..5) {
        let dir = tempfile::tempdir().unwrap();
        copy_fixture(dir.path());
        edit(dir.path().join(name), |bytes| match (kind, at.index(bytes.len())) {
            (0, at) => bytes.truncate(at),
            (1, at) => bytes.insert(at, mask),
            (_, at) => bytes[at] ^= mask,
        });
        prop_assert!(is_damaged(dir.path()));
    }

    #[test]
    fn any_unfinished_append_is_removed(tail in prop::collection::vec(any::<u8>(), 1..700)) {
        let dir = tempfile::tempdir().unwrap();
        copy_fixture(dir.path());
        let [headers, unfinished] = ["headers", "membership-7.new"].map(|name| dir.path().join(name));
        fs::write(&unfinished, &tail).unwrap();
        edit(&headers, |bytes| bytes.extend(tail));
        WitnessServer::open(dir.path(), *NETWORK, None).unwrap();
        prop_assert_eq!(fs::read(headers).unwrap(), fs::read(fixture().join("headers")).unwrap());
        prop_assert!(!unfinished.exists());
    }
}
