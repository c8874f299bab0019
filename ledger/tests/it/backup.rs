//! Backup verification: each kind of corruption is detected and reported with its file, and a valid backup can be
//! copied.

use std::fs;
use std::path::{Path, PathBuf};

use quipu_crypto::hash::{Context, Hash};
use quipu_ledger::backup::{self, BackupError, BackupManifest, FileMismatch, MANIFEST_FILE, STORE_DIR};
use quipu_ledger::store::Store;
use quipu_ledger::transfer;
use quipu_ledger::verify::{self, AuditFinding, FindingLocation, VerifyOptions};

use crate::fixture::export;
use crate::fixture::filled::{CERTIFIED, EXECUTED, Filled, TIP, fill};

struct Backup {
    dir: tempfile::TempDir,
    filled: Filled,
}

impl Backup {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let filled = fill(&dir.path().join("store"));
        let store = Store::open(&dir.path().join("store")).unwrap();
        fs::create_dir(dir.path().join("backup")).unwrap();
        store.checkpoint(&dir.path().join("backup").join(STORE_DIR)).unwrap();
        let backup = Self { dir, filled };
        backup::seal(&backup.path(), "node-1", &mut |_, _| ()).unwrap();
        backup
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("backup")
    }

    fn manifest(&self) -> BackupManifest {
        BackupManifest::read(&self.path()).unwrap()
    }

    /// A file of the store whose name ends so.
    fn file(&self, end: &str) -> (String, PathBuf) {
        let manifest = self.manifest();
        let name = manifest.files.keys().rfind(|name| name.ends_with(end)).unwrap();
        (name.clone(), self.path().join(STORE_DIR).join(name))
    }

    /// Replaces a file, for those of a checkpoint are links to the store's own.
    fn replace(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = fs::read(path).unwrap();
        change(&mut bytes);
        fs::remove_file(path).unwrap();
        fs::write(path, bytes).unwrap();
    }

    fn verify(&self) -> Vec<AuditFinding> {
        let options = VerifyOptions::default();
        let report = verify::run_backup(&self.path(), &self.filled.genesis, options, &mut |_| ()).unwrap();
        report.findings
    }

    /// The kind and the file of each finding.
    fn found(&self) -> Vec<(&'static str, String)> {
        let findings = self.verify();
        let named = findings.iter().map(|finding| match &finding.place {
            FindingLocation::File(name) => (finding.kind, name.clone()),
            other => panic!("{other:?}"),
        });
        named.collect()
    }
}

#[test]
fn a_sound_backup_says_what_it_holds_and_is_not_changed_by_looking() {
    let backup = Backup::new();
    let standing = backup.manifest().standing;
    assert_eq!((standing.tip.height, standing.executed, standing.certified), (TIP, EXECUTED, CERTIFIED));
    for _ in 0..2 {
        assert_eq!(backup.verify(), vec![]);
    }
    // Anyone can check a file with a program of his own.
    let (name, path) = backup.file("CURRENT");
    let hash = Hash::of(Context::BackupFile, &[&fs::read(path).unwrap()]);
    assert_eq!(backup.manifest().files[&name].hash, hash);
}

/// Regression: only the reader limited the manifest, to about 185,000 files.
#[test]
fn a_manifest_of_200_000_files_is_read_and_one_that_would_not_be_is_not_written() {
    let backup = Backup::new();
    let mut manifest = backup.manifest();
    let record = manifest.files["CURRENT"];
    manifest.files.extend((0..200_000).map(|number| (format!("{number:06}.other"), record)));
    let path = backup.path().join(MANIFEST_FILE);
    fs::write(&path, manifest.encode()).unwrap();
    assert!(backup.manifest() == manifest);

    fs::remove_file(&path).unwrap();
    fs::write(backup.path().join(STORE_DIR).join("not a name"), "").unwrap();
    assert!(matches!(backup::seal(&backup.path(), "node-1", &mut |_, _| ()), Err(BackupError::Manifest { .. })));
    assert!(!path.exists());
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: searches a large amount of data"]
    fn a_backup_of_200_000_files_verifies_and_restores() {
        let backup = Backup::new();
        for number in 1_000_000..1_200_000 {
            fs::write(backup.path().join(STORE_DIR).join(format!("{number}.blob")), "").unwrap();
        }
        fs::remove_file(backup.path().join(MANIFEST_FILE)).unwrap();
        let manifest = backup::seal(&backup.path(), "node-1", &mut |_, _| ()).unwrap();
        assert!(manifest.encode().len() > 16 << 20);
        assert_eq!(backup.verify(), vec![]);
        let restored = tempfile::tempdir().unwrap();
        backup.manifest().copy_store(&backup.path(), restored.path(), &mut |_, _| ()).unwrap();
        assert_eq!(Store::open(restored.path()).unwrap().tip().height, TIP);
    }
}

#[test]
fn neither_a_backup_nor_an_import_has_the_files_of_the_index() {
    let has_index = |dir: PathBuf| ["journal.cache", "journal.index"].iter().any(|name| dir.join(name).exists());
    let backup = Backup::new();
    assert!(has_index(backup.dir.path().join("store")));
    assert!(!has_index(backup.path().join(STORE_DIR)));

    let export = export(&backup.filled.blocks);
    let dir = tempfile::tempdir().unwrap();
    let genesis = &backup.filled.genesis;
    let options = VerifyOptions::default();
    let report = transfer::import((export.as_slice(), 0), genesis, dir.path(), options, &mut |_| ());
    assert_eq!(report.unwrap().findings, []);
    assert!(!has_index(dir.path().join(STORE_DIR)));
}

#[test]
fn an_index_that_was_slipped_into_a_backup_is_not_restored() {
    let backup = Backup::new();
    let target = tempfile::tempdir().unwrap();
    let mut manifest = backup.manifest();
    let (listed, path) = backup.file("CURRENT");
    let names = ["journal.cache", "journal.index"];
    for name in names {
        fs::copy(&path, path.with_file_name(name)).unwrap();
        manifest.files.insert(name.to_owned(), manifest.files[&listed]);
    }
    manifest.copy_store(&backup.path(), target.path(), &mut |_, _| ()).unwrap();
    assert_eq!(names.map(|name| target.path().join(name).exists()), [false; 2]);
}

#[test]
fn each_wrong_file_is_named() {
    let backup = Backup::new();
    let (table, path) = backup.file(".sst");
    Backup::replace(&path, |bytes| bytes[100] ^= 1);
    assert_eq!(backup.found(), [("changed_file", table.clone())]);
    Backup::replace(&path, |bytes| bytes.truncate(bytes.len() / 2));
    assert_eq!(backup.found(), [("changed_file", table.clone())]);
    fs::remove_file(&path).unwrap();
    let stray = backup.path().join(STORE_DIR).join("000999.log");
    fs::write(stray, "more").unwrap();
    let both = [("missing_file", table), ("extra_file", "000999.log".to_owned())];
    let mut found = backup.found();
    found.sort_unstable_by_key(|(kind, _)| std::cmp::Reverse(*kind));
    assert_eq!(found, both);
    fs::remove_dir_all(backup.path().join(STORE_DIR)).unwrap();
    assert_eq!(backup.found().len(), backup.manifest().files.len());
}

#[test]
fn a_manifest_is_believed_in_nothing() {
    let backup = Backup::new();
    let path = backup.path().join(MANIFEST_FILE);
    let sound = fs::read_to_string(&path).unwrap();
    let write = |manifest: &BackupManifest| fs::write(&path, manifest.encode()).unwrap();
    let wrong = [("wrong_manifest", MANIFEST_FILE.to_owned())];

    // Changed by hand, cut, and gone.
    fs::write(&path, sound.replace("executed 40", "executed 39")).unwrap();
    assert_eq!(backup.found(), wrong);
    fs::write(&path, &sound[..sound.len() / 2]).unwrap();
    assert_eq!(backup.found(), wrong);
    fs::remove_file(&path).unwrap();
    assert_eq!(backup.found(), wrong);
    assert!(backup.verify()[0].detail.contains("never finished"));

    // Forged with a hash that fits: of a file, and of what the store is.
    fs::write(&path, &sound).unwrap();
    let manifest = backup.manifest();
    let (table, _) = backup.file(".sst");
    let mut forged = manifest.clone();
    forged.files.get_mut(&table).unwrap().hash = Hash::ZERO;
    write(&forged);
    assert_eq!(backup.found(), [("changed_file", table.clone())]);
    let mut forged = manifest.clone();
    forged.files.remove(&table);
    write(&forged);
    assert_eq!(backup.found(), [("extra_file", table)]);
    let mut forged = manifest;
    forged.standing.tip = backup.filled.blocks[41].id();
    write(&forged);
    assert_eq!(backup.found(), wrong);
    assert!(backup.verify()[0].detail.contains("tip 41"), "{:?}", backup.verify());
}

#[test]
fn only_what_is_sound_is_copied() {
    let backup = Backup::new();
    let target = |name: &str| {
        let target = backup.dir.path().join(name);
        fs::create_dir(&target).unwrap();
        target
    };
    let copy = |target: &Path| backup.manifest().copy_store(&backup.path(), target, &mut |_, _| ());
    let sound = target("sound");
    copy(&sound).unwrap();
    assert_eq!(backup::read_store_summary(&sound).unwrap(), backup.manifest().standing);
    // What is there is never written over.
    assert!(matches!(copy(&sound), Err(BackupError::System { .. })));

    let mut forged = backup.manifest();
    forged.standing.executed = EXECUTED.next();
    let refused = forged.copy_store(&backup.path(), &target("forged"), &mut |_, _| ());
    assert!(matches!(refused, Err(BackupError::WrongStore { .. })));
    let (_, path) = backup.file(".sst");
    Backup::replace(&path, |bytes| bytes[100] ^= 1);
    let fault_of = |name| match copy(&target(name)) {
        Err(BackupError::WrongFile { path: named, fault }) if named == path => fault,
        other => panic!("{other:?}"),
    };
    assert_eq!(fault_of("flipped"), FileMismatch::Content);
    fs::remove_file(&path).unwrap();
    assert_eq!(fault_of("missing"), FileMismatch::Missing);
}
