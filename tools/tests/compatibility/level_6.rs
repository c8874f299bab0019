//! A chain at level 6, as `level-6.sh` describes it: all of it opens, and a node continues from it.

use crate::cluster::Cluster;
use crate::copies::check_files_backup_and_export;
use crate::fixture::Fixture;
use crate::run::web::python_is_there;

test_fixtures!(node_continues, quick: [level_6_f633b7d5], full: [level_6]);
test_fixtures!(copies_and_files_open, quick: [level_6_f633b7d5], full: [level_6]);

fn node_continues(fixture: &Fixture) {
    fixture.replay("stopped-verify");
    let cluster = Cluster::start(fixture, "stopped");
    fixture.replay("content");
    let as_bob = |line: &str| fixture.quipu(&line.split(' ').chain(["--key", "bob.key"]).collect::<Vec<_>>());
    for (amount, exit_code) in [("20.01", 6), ("20", 0), ("0.01", 6)] {
        as_bob(&format!("asset draw {amount} --from alice --to bob --asset EUR --namespace cash")).expect(exit_code);
    }
    for (memo, refusing_rule) in [("lease", "claimed"), ("deed", "fee")] {
        let written = as_bob(&format!("tx put field 1 --namespace deeds --memo {memo}"));
        assert_eq!(written.expect(6).json()["rule"]["name"], refusing_rule);
    }
    cluster.commit_and_verify();
}

fn copies_and_files_open(fixture: &Fixture) {
    check_files_backup_and_export(fixture);
    if python_is_there() {
        let printed = fixture.verify_py(&["export", "chain.export"]).expect(0).out;
        assert!(printed.contains("deeds: claimed, fee\n"), "{printed}");
    }
}
