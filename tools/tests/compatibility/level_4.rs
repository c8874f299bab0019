//! A chain at level 4, as `level-4.sh` describes it: all of it opens, and a node continues from it.

use crate::cluster::Cluster;
use crate::copies::check_files_backup_and_export;
use crate::fixture::Fixture;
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
    check_files_backup_and_export(fixture);
    if python_is_there() {
        fixture.verify_py(&["export", "chain.export"]).expect(0);
        let printed = fixture.verify_py(&["receipt", "order.receipt"]).expect(0).out;
        let expected = "5.00 EUR from alice to bob, ordered by the issuer (id order, namespace cash, issuer bob)";
        assert!(printed.contains(expected), "{printed}");
    }
}

/// The archive has the `tables` and the `mirror.db` that `export --format parquet` and `mirror` made of this chain:
/// `tables-2` by 5be288a, and `tables-3` by the first commit with Parquet format 3. `mirrored` has the node afterwards.
#[test]
fn parquet_tables_and_a_mirror_continue_and_equal_new_ones() {
    let fixture = &crate::fixture::level_4_5be288a();
    let tables = |dir: &str| {
        fixture.ok(&format!("export stopped/node1 --format parquet --out {dir}"));
        ["_quipu_state", "status_changes/000000000000-000000001023.parquet"]
            .map(|file| fixture.read(&format!("{dir}/{file}")))
    };
    fixture.add("5be288a-level-4/tables");
    let [upgraded, current, new] = ["tables-2/tables", "tables-3/tables", "new"].map(tables);
    assert!(upgraded == new && current[0] == new[0]);
    let _cluster = Cluster::start(fixture, "mirrored");
    let [migrated, current, new] = ["tables-2/mirror.db", "tables-3/mirror.db", "new.db"].map(|file| {
        fixture.ok(&format!("mirror {file}"));
        let database = rusqlite::Connection::open(fixture.path(file)).unwrap();
        let query = "SELECT group_concat(s.account_id || status || original ORDER BY s.account_id)
            FROM account_statuses s, refunded_payments";
        database.query_row(query, [], |row| row.get::<_, String>(0)).unwrap()
    });
    assert_eq!([&migrated, &current], [&new, &new]);
}
