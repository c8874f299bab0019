//! A chain at level 4, as `level-4.sh` describes it: all of it opens, and a node continues from it.

use crate::cluster::Cluster;
use crate::copies::{export_verifies_and_imports, restore};
use crate::fixture::{Fixture, tip};
use crate::run::web::python_is_there;

test_fixtures!(node_continues, quick: [level_4_5be288a], full: [level_4_format_1, level_4_format_2]);
test_fixtures!(backups_exports_and_receipts_open, quick: [level_4_format_1], full: [level_4_format_2, level_4_5be288a]);

fn node_continues(fixture: &Fixture) {
    fixture.replay("stopped-verify");
    let cluster = Cluster::start(fixture, "stopped");
    fixture.replay("content");
    for (member, command, refusal) in [
        ("alice", "transfer 1 --to bob", Some("account_frozen")),
        ("bob", "issue 1 --to client", Some("account_closed")),
        ("bob", "refund invoice-17 10.01", Some("exceeds_payment")),
        ("bob", "refund invoice-17 10", None),
        ("bob", "unfreeze alice", None),
        ("alice", "accept-issuer", None),
    ] {
        let line = format!("asset {command} --asset EUR --namespace cash --key {member}.key");
        let result = fixture.run(&line).expect(refusal.map_or(0, |_| 6)).json();
        assert_eq!(result["detail"].as_str(), refusal, "{line}");
    }
    cluster.commit_and_verify();
}

fn backups_exports_and_receipts_open(fixture: &Fixture) {
    fixture.replay("files");
    restore(fixture, "backup", &tip(&fixture.replay("backup")[0][0]));
    std::fs::remove_dir_all(fixture.path("restored")).unwrap();
    export_verifies_and_imports(fixture);
    if python_is_there() {
        fixture.verify_py(&["export", "chain.export"]).expect(0);
        let printed = fixture.verify_py(&["receipt", "order.receipt"]).expect(0).out;
        let expected = "5.00 EUR from alice to bob, ordered by the issuer (id order, namespace cash, issuer bob)";
        assert!(printed.contains(expected), "{printed}");
    }
}
