//! Installation of a snapshot into a data directory that cannot be renamed, and its completion after a kill.

use std::fs;

use quipu_ledger::snapshot::finish_install;

use super::*;

const INCOMING: &str = "arrival.complete";
/// What else a volume may hold.
const FOREIGN: [&str; 3] = ["incarnation.toml", "lost+found", "quipu.log"];

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names = Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
    names.sort();
    names
}

#[test]
fn a_linked_directory_keeps_its_link_and_its_other_files() {
    let newcomer = Newcomer::new();
    let data = newcomer.data();
    let volume = newcomer.dir.path().join("volume");
    fs::rename(&data, &volume).unwrap();
    std::os::unix::fs::symlink(&volume, &data).unwrap();
    fs::create_dir(volume.join("lost+found")).unwrap();
    fs::write(volume.join("quipu.log"), "the operator's").unwrap();
    let own = newcomer.store();
    let download = SnapshotDownload::open(&data.join("arrival"), &own, &small_store()).unwrap();
    assert_eq!(newcomer.complete(own, download, &Honest).tip(), source().store.tip());
    assert!(data.is_symlink() && FOREIGN.iter().all(|name| volume.join(name).exists()));
    assert!(!volume.join("arrival").exists() && !volume.join(INCOMING).exists());
}

#[test]
fn after_a_kill_at_any_step_there_is_a_whole_store() {
    let old = Newcomer::new();
    let new = Newcomer::new();
    with_blocks(&new, 2, &source().filled.blocks[1..=3]);
    let store_files = |node: &Newcomer| {
        let mut names = names(&node.data());
        names.retain(|name| name != "CURRENT" && name != "incarnation.toml");
        names
    };
    let old_files = store_files(&old);
    let new_files = store_files(&new);
    // Whether the old `CURRENT` is gone, how many other files are, how many are linked, and whether `CURRENT` is back.
    let removed = old_files.len();
    let linked = new_files.len();
    for step in [
        (false, 0, 0, false),
        (true, 0, 0, false),
        (true, removed / 2, 0, false),
        (true, removed, linked / 2, false),
        (true, removed, linked, true),
    ] {
        let (is_committed, removed, linked, is_complete) = step;
        let home = raw::copy_of(old.dir.path());
        let scratch = tempfile::tempdir().unwrap();
        let data = home.path().join("data");
        let incoming = data.join(INCOMING);
        fs::rename(raw::copy_of(&new.data()).keep(), &incoming).unwrap();
        fs::write(incoming.join("incarnation.toml"), "a copy").unwrap();
        if is_committed {
            fs::remove_file(data.join("CURRENT")).unwrap();
        }
        for name in &old_files[..removed] {
            fs::remove_file(data.join(name)).unwrap();
        }
        for name in new_files[..linked].iter().map(String::as_str).chain(is_complete.then_some("CURRENT")) {
            fs::hard_link(incoming.join(name), data.join(name)).unwrap();
        }
        let expected = Height(if is_committed { 3 } else { 0 });
        let read = Store::open_read_only(&data, scratch.path()).unwrap().tip();
        assert_eq!(read.height, expected, "{step:?}");
        if !is_complete && linked > 0 {
            assert!(report(home.path()).findings.iter().all(|finding| finding.height().is_some()));
        }

        // A caller that does not know of the interruption gets the whole store too, and cannot replace it by an empty one.
        if is_committed && !is_complete {
            let copy = raw::copy_of(&data);
            let genesis = &source().filled.genesis;
            let network = genesis.header().network;
            let incarnation = Incarnation([9; 16]);
            if removed == 0 {
                assert!(Store::create_with(copy.path(), network, genesis, incarnation, &small_store()).is_err());
            }
            assert_eq!(Store::open_with(copy.path(), &small_store()).unwrap().tip(), read);
        }

        finish_install(&data).unwrap();
        assert_eq!(names(&data), names(&if is_committed { &new } else { &old }.data()), "{step:?}");
        assert_eq!(fs::read_to_string(data.join("incarnation.toml")).unwrap(), "mine");
        assert_eq!(Store::open_with(&data, &small_store()).unwrap().tip(), read);
    }
}
