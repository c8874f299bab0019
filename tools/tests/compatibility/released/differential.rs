//! The released programs and today's execute the same generated chain, and must store and serve the same bytes.
//!
//! The chain grows in stages. After each, the release imports all of it, while today's node executes the new blocks on
//! the store that it has kept, after a [`Disturbance`]. Then both nodes get the same requests.

mod node;
mod workload;

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use self::node::{IsolatedNode, Observations};
use self::workload::Workload;
use super::network::Version;

const CACHE: &str = "journal.cache";
const INDEX: &str = "journal.index";

/// What happens to today's node before a stage.
#[derive(Clone, Copy, Debug)]
enum Disturbance {
    Restart,
    /// The node executes the stage, and is killed before it has flushed that.
    Kill,
    /// From now on, the index may use this many MiB.
    IndexMemory(u32),
    Deleted(&'static [&'static str]),
    /// The files are put back as they were one stage earlier.
    Stale(&'static [&'static str]),
    Truncated(&'static str),
    /// Bits are flipped throughout the second half of the file.
    Corrupted(&'static str),
}

use Disturbance::{Corrupted, Deleted, IndexMemory, Kill, Restart, Stale, Truncated};

#[test]
#[ignore = "full tier: needs the released programs"]
fn migrated_store_of_chain_format_2_matches() {
    let stages =
        [Restart, Kill, Stale(&[CACHE, INDEX]), IndexMemory(0), Corrupted(CACHE), Deleted(&[CACHE]), Truncated(INDEX)];
    compare(Workload::new(2, true), Version::Released, &stages);
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn new_store_of_chain_format_1_matches() {
    let stages = [IndexMemory(0), Stale(&[INDEX]), Kill, Corrupted(INDEX), Stale(&[CACHE]), Deleted(&[CACHE, INDEX])];
    compare(Workload::new(1, true), Version::Current, &stages);
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn stores_without_state_proofs_match() {
    compare(Workload::new(1, false), Version::Released, &[Restart]);
    compare(Workload::new(2, false), Version::Current, &[Kill]);
}

/// `creator` is the version that creates the store of today's node.
fn compare(mut workload: Workload, creator: Version, stages: &[Disturbance]) {
    let released =
        |workload: &Workload| IsolatedNode::import(workload, Version::Released).observe(workload, Version::Released);
    let node = IsolatedNode::import(&workload, creator);
    let mut expected = released(&workload);
    assert_same(&expected, &node.observe(&workload, Version::Current), "the first start");

    let mut earlier = save_files(&node.data());
    for disturbance in stages {
        let stale = std::mem::replace(&mut earlier, save_files(&node.data()));
        let cache = File::open(node.data().join(CACHE)).ok();
        assert_eq!(cache.is_some(), workload.chain.tip.membership().parameters.state_proofs);
        workload.add_stage();
        node.append(&workload);
        disturbance.apply(&node, &workload, stale.path());
        expected = released(&workload);
        assert_same(&expected, &node.observe(&workload, Version::Current), &format!("{disturbance:?}"));
        // A rebuild replaces the cache. Without this check it would hide a bug in the index.
        if let Some(cache) = cache {
            let is_rebuilt = cache.metadata().unwrap().nlink() == 0;
            assert_eq!(is_rebuilt, disturbance.needs_rebuild(), "rebuild after {disturbance:?}");
        }
    }
    node.verify();
    let imported = IsolatedNode::import(&workload, Version::Current);
    assert_same(&expected, &imported.observe(&workload, Version::Current), "an import");
}

fn save_files(data: &Path) -> tempfile::TempDir {
    let saved = tempfile::tempdir().unwrap();
    for name in [CACHE, INDEX].into_iter().filter(|name| data.join(name).exists()) {
        fs::copy(data.join(name), saved.path().join(name)).unwrap();
    }
    saved
}

impl Disturbance {
    fn needs_rebuild(self) -> bool {
        match self {
            Restart | Kill | IndexMemory(_) => false,
            Stale(names) => !names.contains(&INDEX),
            Deleted(_) | Truncated(_) | Corrupted(_) => true,
        }
    }

    fn apply(self, node: &IsolatedNode, workload: &Workload, stale: &Path) {
        let path = |name: &str| node.data().join(name);
        let edit = |name: &str, change: &dyn Fn(&mut Vec<u8>)| {
            let before = fs::read(path(name)).unwrap();
            let mut bytes = before.clone();
            change(&mut bytes);
            assert!(bytes != before, "{self:?} does not change {name}");
            fs::write(path(name), bytes).unwrap();
        };
        match self {
            Restart => {}
            Kill => node.start(workload, Version::Current).kill(),
            IndexMemory(mib) => node.configure(&format!("[index]\nmemory_mib = {mib}")),
            Deleted(names) => {
                for name in names {
                    fs::remove_file(path(name)).unwrap();
                }
            }
            Stale(names) => {
                for name in names {
                    edit(name, &|bytes| *bytes = fs::read(stale.join(name)).unwrap());
                }
            }
            Truncated(name) => edit(name, &|bytes| bytes.truncate(bytes.len() / 2)),
            Corrupted(name) => edit(name, &|bytes| {
                for at in (bytes.len() / 2..bytes.len()).step_by(499) {
                    bytes[at] ^= 0x10;
                }
            }),
        }
    }
}

fn assert_same(released: &Observations, current: &Observations, after: &str) {
    let mut names = released.keys().chain(current.keys());
    if let Some(name) = names.find(|name| released.get(*name) != current.get(*name)) {
        let [old, new] = [released, current].map(|all| all.get(name).map_or("none".to_owned(), hex::encode));
        panic!("after {after}, the versions differ in {name}:\nreleased {old:.600}\ncurrent  {new:.600}");
    }
}
