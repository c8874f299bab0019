//! Backups and exports written by a release: they verify, and a node restored from them joins the network.

use crate::cluster::Cluster;
use crate::fixture::{ADMINISTRATORS, Fixture, store_format, tip};

test_fixtures!(backup_restores_and_rejoins, quick: [cee339a_format_2], full: [cee339a_format_1, f71a5ca_paxos]);
test_fixtures!(
    export_verifies_and_imports,
    quick: [cee339a_format_1],
    full: [cee339a_format_2, f71a5ca_paxos, raft_f633b7d5, raft_b081cb27, raft_45e96403]
);

fn backup_restores_and_rejoins(fixture: &Fixture) {
    let recorded_tip = tip(&fixture.replay("backup")[0][0]);
    restore(fixture, "backup", &recorded_tip);
    assert_eq!(store_format(&fixture.path("restored")), 3);

    let mut cluster = Cluster::start(fixture, "stopped");
    fixture.ok(&format!("node replace node1 restored/node.pub.toml {ADMINISTRATORS}"));
    cluster.kill_node("stopped/node1");
    cluster.start_node("restored");
    cluster.commit_and_verify();
}

/// Checks that today's `quipu` reads a fixture's small files, restores its backup and imports its export.
///
/// Replays the recorded command groups `files`, `backup` and `export`. The node directories restored from the backup
/// and from the imported export must each end at the recorded tip. No node needs to run.
///
/// Call this once per fixture: it leaves the directories `imported` and `restored` behind.
pub(crate) fn check_files_backup_and_export(fixture: &Fixture) {
    fixture.replay("files");
    let recorded_tip = tip(&fixture.replay("backup")[0][0]);
    restore(fixture, "backup", &recorded_tip);
    // The export check restores into the same directory.
    std::fs::remove_dir_all(fixture.path("restored")).unwrap();
    export_verifies_and_imports(fixture);
}

pub(crate) fn export_verifies_and_imports(fixture: &Fixture) {
    let recorded_tip = tip(&fixture.replay("export")[0][0]);
    let imported = fixture.ok("import chain.export --genesis genesis.toml --dir imported");
    assert_eq!(tip(&imported), recorded_tip);
    let verified = fixture.ok("backup verify imported --genesis genesis.toml");
    assert_eq!(tip(&verified), recorded_tip);
    restore(fixture, "imported", &recorded_tip);
}

/// Restores `backup` as the node directory `restored`, and checks that its chain ends at `expected_tip`.
pub(crate) fn restore(fixture: &Fixture, backup: &str, expected_tip: &str) {
    let address = quipu_testkit::reserve_address();
    let restore = format!("backup restore {backup} restored --genesis genesis.toml --name node1");
    fixture.ok(&format!("{restore} --address {address} --listen {address}"));
    assert_eq!(tip(&fixture.verify("restored", expected_tip)), expected_tip);
    // Only the node's first start migrates the store.
    assert_eq!(store_format(&fixture.path("restored")), store_format(&fixture.path(backup)));
}
