//! Fixture: a sound archive, and one for each kind of damage or forgery, with the verdict that each must get.

use std::fs;
use std::path::{Path, PathBuf};

use quipu_archive::{Archive, ArchiveWriter, Location, SegmentLength};
use quipu_crypto::id::Height;
use quipu_crypto::id::Incarnation;
use quipu_ledger::asset::AssetAction;
use quipu_ledger::membership::Grant;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::transaction::SignedTransaction;
use quipu_testkit::files::{copy_dir, with_extension};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::fixture::{put, require};
use crate::generated::chain::{ExportedChain, grant, instruct};
use crate::generated::names::{ALICE, BOB, CAROL, account, issued_by, member, payment};
use crate::generated::traffic::Traffic;
use crate::run::quipu_json;

pub(crate) const GENESIS: &str = "genesis.toml";
pub(crate) const SOUND: &str = "sound";
const FORMAT: u8 = 2;
const SEGMENT_BLOCKS: u64 = 4;

/// An archive in the folder `name`, and the kind of its first finding.
pub(crate) struct Case {
    pub(crate) name: &'static str,
    kind: Option<&'static str>,
}

/// A folder with [`GENESIS`] and the archive of each case.
pub(crate) struct Cases {
    dir: TempDir,
    pub(crate) all: Vec<Case>,
}

impl Cases {
    pub(crate) fn new() -> Self {
        let mut cases = Self { dir: tempfile::tempdir().unwrap(), all: Vec::new() };
        let sound = story(FORMAT, honest);
        fs::write(cases.dir().join(GENESIS), &sound.genesis_file).unwrap();
        write_archive(sound, &cases.dir().join(SOUND));
        cases.all.push(Case { name: SOUND, kind: None });
        cases.add_damage();
        cases.add_forgeries();
        cases
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    fn add_damage(&mut self) {
        self.damage("flipped-byte", "damaged_block", |files| {
            let mut bytes = fs::read(&files[3]).unwrap();
            let inside_a_frame = bytes.len() / 3;
            bytes[inside_a_frame] ^= 1;
            fs::write(&files[3], bytes).unwrap();
        });
        let remove = |file: &PathBuf| fs::remove_file(file).unwrap();
        self.damage("missing-first", "truncated", |files| remove(&files[0]));
        self.damage("missing-middle", "truncated", |files| remove(&files[3]));
        self.damage("missing-last", "truncated", |files| remove(files.last().unwrap()));
        let copy = |from: &Path, to: &Path| fs::copy(from, to).map(drop).unwrap();
        self.damage("second-copy", "extra_file", |files| {
            copy(&files[3], &files[3].with_extension("copy.qseg"));
        });
        self.damage("under-another-name", "changed_file", |files| copy(&files[2], &files[3]));

        let others = tempfile::tempdir().unwrap();
        let network = write_archive(story(1, honest), &others.path().join("network"));
        self.damage("other-network", "other_network", |files| copy(&network[3], &files[3]));
        let fork = story(FORMAT, |chain| drop(chain.send([(ALICE, put("default", "fork", ""))])));
        let fork = write_archive(fork, &others.path().join("fork"));
        self.damage("fork", "fork", |files| copy(&fork[5], &files[5]));
    }

    /// In each of these chains, all hashes, proposers' signatures and certificates are valid.
    fn add_forgeries(&mut self) {
        self.forge("forged-signature", "wrong_transaction_signature", |chain| {
            let mut bytes = chain.sign(BOB, 30_000, vec![pay("forged", "bob", "alice", 1)]).bytes().to_vec();
            let in_the_signature = bytes.len() - 20;
            bytes[in_the_signature] ^= 1;
            assert_eq!(chain.append(vec![SignedTransaction::decode(bytes).unwrap()]), [Outcome::Applied]);
        });
        self.forge("replayed", "wrong_executed", |chain| {
            let transaction = chain.sign(ALICE, 30_000, vec![put("default", "twice", "")]);
            chain.append(vec![transaction.clone()]);
            (0..SEGMENT_BLOCKS).for_each(|_| honest(chain));
            let recent = std::mem::take(&mut chain.maps.recent);
            assert_eq!(chain.append(vec![transaction]), [Outcome::Applied]);
            // The later traffic has duplicates too, and their outcomes must stay true.
            chain.maps.recent = recent;
        });
        // Only the state from an earlier segment shows that these three outcomes are false.
        self.forge("false-success", "wrong_executed", |chain| {
            chain.false_outcome = Some((0, Outcome::Applied));
            chain.send([(ALICE, require("default", "early", Condition::Absent))]);
        });
        self.forge("false-failure", "wrong_executed", |chain| {
            chain.false_outcome = Some((0, Outcome::Failed(Reason::RequirementFailed { operation: 0 })));
            chain.send([(ALICE, require("default", "early", Condition::Value(b"1".to_vec())))]);
        });
        self.forge("overdraft", "wrong_executed", |chain| {
            chain.ignores_policies = true;
            assert_eq!(chain.send([(BOB, pay("overdraft", "bob", "alice", 11))]), [Outcome::Applied]);
        });
    }

    /// Adds a copy of the sound archive, after `change` has had its segments.
    fn damage(&mut self, name: &'static str, kind: &'static str, change: impl FnOnce(&[PathBuf])) {
        let folder = self.dir().join(name);
        copy_dir(&self.dir().join(SOUND), &folder);
        change(&with_extension(&folder, "qseg"));
        self.all.push(Case { name, kind: Some(kind) });
    }

    fn forge(&mut self, name: &'static str, kind: &'static str, twist: impl FnOnce(&mut ExportedChain)) {
        write_archive(story(FORMAT, twist), &self.dir().join(name));
        self.all.push(Case { name, kind: Some(kind) });
    }

    /// The verdict of `quipu verify`, which must be the expected one.
    pub(crate) fn verified(&self, case: &Case) -> Value {
        let output = quipu_json(self.dir(), &["verify", case.name, "--genesis", GENESIS]);
        let report = output.expect(if case.kind.is_some() { 3 } else { 0 }).json();
        assert_eq!(report["findings"][0]["kind"], json!(case.kind), "{}: {report}", case.name);
        verdict(&report)
    }
}

/// The part of a report on which `verify` and `audit` must agree.
pub(crate) fn verdict(report: &Value) -> Value {
    let pick = |object: &Value, fields: &[&str]| fields.iter().map(|name| (*name, object[name].clone())).collect();
    if report["ok"] == true {
        pick(report, &["ok", "height", "tip", "transactions", "certified", "findings"])
    } else {
        pick(&report["findings"][0], &["kind", "height", "key", "file"])
    }
}

/// A chain with membership changes, assets and random traffic. `twist` adds blocks from height 17 on, where Bob has 10
/// GBP and the key `early` has the value 1.
pub(crate) fn story(format: u8, twist: impl FnOnce(&mut ExportedChain)) -> ExportedChain {
    // The fixture's first node has the incarnation zero, which a genesis file must not have.
    let mut chain = ExportedChain::new(format, |genesis| genesis.nodes[0].incarnation = Incarnation([1; 16]));
    chain.send([(CAROL, chain.upgrade(1).to_put())]);
    chain.add_policies();
    let mut traffic = Traffic::new(31);
    chain.certificate_lag = Some(1);
    traffic.is_upgraded = true;
    let pound = issued_by(account("alice"));
    let outcomes = chain.send([
        (ALICE, instruct(member("alice"), "define", "GBP", AssetAction::Define(pound))),
        (BOB, instruct(member("bob"), "open", "GBP", AssetAction::Open(account("bob")))),
        (ALICE, pay("issue", "alice", "bob", 10)),
        (ALICE, put("default", "early", "1")),
    ]);
    assert_eq!(outcomes, [Outcome::Applied; 4]);
    traffic.fill(&mut chain, 5);
    chain.change_membership(|membership| grant(membership, "later", &[Grant::Everyone]));
    let missing = 16 - chain.height();
    traffic.fill(&mut chain, missing);
    chain.commits = true;
    twist(&mut chain);
    if !chain.ignores_policies {
        traffic.fill(&mut chain, 8);
    }
    chain
}

fn honest(chain: &mut ExportedChain) {
    chain.send([(BOB, put("later", "key", "value"))]);
}

/// A transfer of GBP.
pub(crate) fn pay(id: &str, from: &str, to: &str, units: u128) -> Operation {
    instruct(member(from), id, "GBP", AssetAction::Transfer(payment(from, to, units)))
}

pub(crate) fn write_archive(mut chain: ExportedChain, folder: &Path) -> Vec<PathBuf> {
    archive_chain(&mut chain, folder, SegmentLength::new(SEGMENT_BLOCKS).ok());
    with_extension(folder, "qseg")
}

/// Finishes `chain`, and writes it into an archive with segments of this length, or of the default one.
pub(crate) fn archive_chain(chain: &mut ExportedChain, folder: &Path, length: Option<SegmentLength>) {
    let certificate = chain.finish();
    let backend = Location::Directory(folder.to_owned()).connect(|| panic!("a directory needs no settings"));
    let archive = Archive::open_or_create(backend.unwrap(), chain.tip.network(), length).unwrap();
    let mut writer = ArchiveWriter::open(archive, folder).unwrap();
    for recorded in chain.recorded() {
        writer.push(&recorded).unwrap();
    }
    writer.certify(&certificate).unwrap();
    writer.flush().unwrap();
    assert_eq!(writer.stored().map(Height::next), Some(writer.next_height()));
}
