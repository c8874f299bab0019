//! Verification of exports: an export proves as much as its source store, and fails if any byte is changed.

use std::io::{self, Read};
use std::path::Path;
use std::sync::OnceLock;

use proptest::prelude::*;
use proptest::sample::Index;
use quipu_crypto::id::{Height, Incarnation};
use quipu_ledger::backup::{self, MANIFEST_FILE};
use quipu_ledger::block::Block;
use quipu_ledger::export::ExportError;
use quipu_ledger::store::Store;
use quipu_ledger::transfer::ExportSource;
use quipu_ledger::verify::{self, FindingLocation, Level, VerifyError, VerifyOptions, VerifyReport};

use super::fixture::filled::{CERTIFIED, EXECUTED};
use super::fixture::raw::original;
use super::{few, fixture, records, sound, write};
use crate::fixture::raw::at_level;

fn verify_by(genesis: &Block, input: impl Read) -> Result<VerifyReport, VerifyError> {
    quipu_ledger::transfer::verify((input, 0), genesis, VerifyOptions::default(), &mut |_| {})
}

/// The export of the filled store.
fn large() -> &'static [u8] {
    static LARGE: OnceLock<Vec<u8>> = OnceLock::new();
    LARGE.get_or_init(|| export_of(original().0.path()))
}

fn export_of(dir: &Path) -> Vec<u8> {
    let chain = ExportSource::open(dir).unwrap();
    let blocks: Vec<_> = chain.blocks().map(Result::unwrap).collect();
    write(blocks.iter().map(|(block, certificate)| (block, *certificate)))
}

/// The first thing that is wrong, as its code.
fn wrong(genesis: &Block, bytes: &[u8]) -> Option<&'static str> {
    wrong_in(Level::Replay, genesis, bytes)
}

fn wrong_in(level: Level, genesis: &Block, bytes: &[u8]) -> Option<&'static str> {
    let options = at_level(level);
    match quipu_ledger::transfer::verify((bytes, 0), genesis, options, &mut |_| {}) {
        Ok(report) => report.findings.first().map(|finding| finding.kind),
        Err(VerifyError::Export(_)) => Some("no export"),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn an_export_proves_what_its_copy_does() {
    let (dir, filled) = original();
    let copy = verify::run(dir.path(), &filled.genesis, VerifyOptions::default(), &mut |_| {}).unwrap();
    let bytes = large();
    let mut seen = Vec::new();
    let input = (bytes, bytes.len() as u64);
    let report = quipu_ledger::transfer::verify(input, &filled.genesis, VerifyOptions::default(), &mut |progress| {
        seen.push((progress.done, progress.total));
    });
    let report = report.unwrap();
    assert_eq!(report.findings, vec![]);
    assert_eq!(report.certified, copy.certified);
    assert_eq!((report.height, report.executed), (EXECUTED, EXECUTED));
    let last = usize::try_from(EXECUTED.get()).unwrap();
    assert_eq!(report.tip, filled.blocks[last].hash());
    assert_eq!(seen.last(), Some(&(EXECUTED.get() + 1, EXECUTED.get() + 1)));
}

#[test]
fn an_export_becomes_a_backup_of_which_a_node_can_be_made() {
    let genesis = &original().1.genesis;
    let bytes = large();
    let dir = tempfile::tempdir().unwrap();
    let import = |bytes: &[u8], dir| {
        quipu_ledger::transfer::import((bytes, 0), genesis, dir, VerifyOptions::default(), &mut |_| {})
    };
    assert!(import(bytes, dir.path()).unwrap().ok());
    let names = std::fs::read_dir(dir.path()).unwrap().count();
    assert_eq!(names, 2, "the manifest and the data, and nothing more");
    let report = verify::run_backup(dir.path(), genesis, VerifyOptions::default(), &mut |_| {}).unwrap();
    assert_eq!(report.findings, vec![]);
    assert_eq!((report.height, report.certified), (EXECUTED, Some(CERTIFIED)));
    // And it has the same chain to export.
    assert!(export_of(dir.path()) == bytes);

    let manifest = backup::BackupManifest::read(dir.path()).unwrap();
    let data = tempfile::tempdir().unwrap();
    manifest.copy_store(dir.path(), data.path(), &mut |_, _| ()).unwrap();
    Store::reset_incarnation(data.path(), Incarnation([9; 16])).unwrap();
    let node = Store::open(data.path()).unwrap();
    let last = &original().1.blocks[usize::try_from(EXECUTED.get()).unwrap()];
    assert_eq!((node.tip(), node.vote().unwrap().term), (last.id(), last.header().term));

    let dir = tempfile::tempdir().unwrap();
    let report = import(&bytes[..bytes.len() / 2], dir.path()).unwrap();
    assert_eq!(report.findings[0].kind, "truncated");
    assert!(!dir.path().join(MANIFEST_FILE).exists(), "what is wrong never becomes a backup");
}

#[test]
fn an_incomplete_or_foreign_export_is_reported() {
    let (blocks, _) = few();
    let bytes = sound();
    let begins = records(&bytes);
    let cut = verify_by(&blocks[0], &bytes[..begins[4] + 7]).unwrap();
    assert_eq!((cut.findings[0].kind, &cut.findings[0].place), ("truncated", &FindingLocation::Height(Height(3))));
    assert_eq!(cut.height, Height(2), "up to there it is sound");
    let mut other = fixture::membership(3);
    other.parameters.approvals = 1;
    let edited = fixture::genesis(2, other.clone());
    assert_eq!(wrong(&edited, &bytes), Some("wrong_genesis"));
    for (node, number) in other.nodes.iter_mut().zip(50..) {
        node.key = fixture::key(number).public();
    }
    assert_eq!(wrong(&fixture::genesis(3, other), &bytes), Some("other_network"));
    assert!(matches!(verify_by(&blocks[0], &b"genesis"[..]), Err(VerifyError::Export(ExportError::Title))));

    /// Ends with an error of the system.
    struct Broken;
    impl Read for Broken {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::Error::other("the disk has gone"))
        }
    }
    let broken = verify_by(&blocks[0], bytes[..begins[3]].chain(Broken));
    assert!(matches!(broken, Err(VerifyError::Export(ExportError::Input(_)))), "says nothing of the export");
}

/// One bit of each byte, another one in each neighbour. No byte is left out of what is checked. Nothing is executed:
/// all that replaying would find is signed as well.
#[test]
fn a_change_of_any_byte_of_a_small_export_is_found() {
    let genesis = &few().0[0];
    let sound = sound();
    assert_eq!(wrong_in(Level::Bodies, genesis, &sound), None);
    for at in quipu_testkit::sample(0..sound.len(), 5) {
        let mut bytes = sound.clone();
        bytes[at] ^= 1 << (at % 8);
        let found = wrong_in(Level::Bodies, genesis, &bytes);
        assert!(found.is_some(), "byte {at}, records at {:?}", records(&sound));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quipu_testkit::by_tier(15, 50)))]
    #[test]
    fn a_change_of_a_byte_of_a_large_export_is_found(at in any::<Index>(), change in 1..=u8::MAX) {
        let mut bytes = large().to_vec();
        let at = at.index(bytes.len());
        bytes[at] ^= change;
        prop_assert!(wrong(&original().1.genesis, &bytes).is_some(), "byte {} ^ {}", at, change);
    }
}
