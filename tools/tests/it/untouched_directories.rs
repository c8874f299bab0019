//! End to end: commands that inspect a stopped node, or refuse to run, leave its directory as it is.
//!
//! These are steps of the test in `prepared_directories`, which has such a node.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use quipu_fixtures::fixture::raw::Raw;
use quipu_ledger::store::schema::{Family, meta};
use quipu_testkit::files::{copy_dir, paths};

use crate::run::daemon::daemon;
use crate::run::network::Network;

const NOBODY: u32 = 65_534;

/// The owner and the contents of everything below `dir`.
fn contents(dir: &Path) -> BTreeMap<PathBuf, (u32, Option<Vec<u8>>)> {
    let mut found = BTreeMap::new();
    for path in paths(dir) {
        if path.is_dir() {
            found.extend(contents(&path));
        }
        found.insert(path.clone(), (path.metadata().unwrap().uid(), fs::read(&path).ok()));
    }
    found
}

/// Runs `steps` on `node1`, and checks that they change nothing.
fn unchanged(network: &Network, steps: impl FnOnce()) {
    let before = contents(&network.path("node1"));
    steps();
    assert!(contents(&network.path("node1")) == before, "the directory has changed");
}

fn node(network: &Network, line: &str) -> crate::run::CommandOutput {
    daemon(network.dir(), &crate::run::words(line))
}

/// The verdict and the detail of one check.
fn doctor(network: &Network, check: &str) -> String {
    let report = network.run("doctor node1").json();
    let mut checks = report["checks"].as_array().unwrap().iter();
    let found = checks.find(|found| found["check"] == check).unwrap();
    format!("{} {}", found["verdict"], found["detail"])
}

pub(crate) fn inspections_and_refusals_change_nothing(network: &Network) {
    let dir = network.path("node1");
    let saved = network.path("saved");
    fs::rename(&dir, &saved).unwrap();
    copy_dir(&saved, &dir);
    for name in ["LOCK", "watermark", "data/journal.cache", "data/journal.index"] {
        fs::remove_file(dir.join(name)).unwrap();
    }
    let config = network.read_text("node1/node.toml");
    let floor = config.lines().find(|line| line.starts_with("min_free_mib")).unwrap();
    network.write("node1/node.toml", config.replace(floor, "min_free_mib = 1048576"));
    unchanged(network, || {
        node(network, "recover --dir node1").complains(1, "the quorum is not lost");
        node(network, "config check --dir node1").expect(0);
        network.ok("verify node1 --genesis genesis.toml");
        network.ok("export node1 --out inspected");
    });
    // Only a disk with less than that floor of 1 TiB shows the refusal.
    let disk = rustix::fs::statvfs(&dir).unwrap();
    if disk.f_bavail * disk.f_frsize < 1 << 40 {
        network.write("node1/LOCK", "");
        let refuses = || {
            let store = doctor(network, "store");
            assert!(store.contains("wrong") && store.contains("key index"), "{store}");
            node(network, "run --dir node1").complains(1, "not enough space to build the key index");
        };
        unchanged(network, refuses);
        // The same before the one-way migration: formats 3 and 4 precede 5 and 6.
        let data = dir.join("data");
        let format = u32::from_be_bytes(Raw::of(&data).get(Family::Meta, meta::FORMAT).try_into().unwrap());
        let old = Raw::in_format_3(&data);
        old.put(Family::Meta, meta::FORMAT, &(format - 2).to_be_bytes());
        fs::remove_dir_all(&data).unwrap();
        copy_dir(old.into_dir().path(), &data);
        unchanged(network, refuses);
    }
    if rustix::process::geteuid().is_root() {
        root_does_not_write_into_the_directory_of_another_user(network);
    }
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&saved, &dir).unwrap();
}

fn root_does_not_write_into_the_directory_of_another_user(network: &Network) {
    network.tool("chown", &format!("-R {NOBODY} node1")).expect(0);
    unchanged(network, || {
        for line in [
            "run --dir node1",
            "rotate --dir node1",
            "recover --dir node1 --signed request",
            "witness --dir node1 --genesis genesis.toml --listen 127.0.0.1:0 --feeder feeder.pub",
            "archive-peer --dir node1 --genesis genesis.toml --key client.key --address 127.0.0.1:0 --max-size 1M",
        ] {
            let line = line.replace("feeder.pub", &network.secret_key("client.key").public().to_string());
            node(network, &line).complains(1, "belongs to user 65534");
        }
        let (_, message) = network.run("gateway --dir node1 --listen 127.0.0.1:0").expect(1).error();
        assert!(message.contains("belongs to user 65534"), "{message}");
    });
    chown(network.path("node1/data/CURRENT"), Some(0), None).unwrap();
    let owners = doctor(network, "owners");
    assert!(owners.contains("wrong") && owners.contains("CURRENT"), "{owners}");
    // If root has run the node last, it may go on.
    quipu_node::config::owner::check_node(&network.path("node1")).unwrap();
}
