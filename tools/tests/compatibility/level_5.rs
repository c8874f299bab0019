//! A chain at level 5, as `level-5.sh` describes it: all of it opens, and a node continues from it.

use crate::cluster::Cluster;
use crate::copies::check_files_backup_and_export;
use crate::fixture::Fixture;
use crate::run::web::python_is_there;

test_fixtures!(node_continues, quick: [level_5_5be288a], full: [level_5_format_1, level_5_format_2]);
test_fixtures!(copies_and_files_open, quick: [level_5_5be288a], full: [level_5_format_1, level_5_format_2]);

fn node_continues(fixture: &Fixture) {
    fixture.replay("stopped-verify");
    let cluster = Cluster::start(fixture, "stopped");
    fixture.replay("content");
    let invoice = |amount| format!(r#"{{"amount": {amount}, "date": "2020-02-29", "by": ["bob"]}}"#);
    for (key, value, refusing_rule) in [
        ("invoice/2", invoice("12.50"), Some("four-eyes")),
        ("invoice/3", invoice("12.51"), Some("well-formed")),
        ("invoice/3", invoice("12.50"), None),
    ] {
        let written = fixture.quipu(&["tx", "put", key, &value, "--key", "bob.key"]);
        let result = written.expect(refusing_rule.map_or(0, |_| 6)).json();
        assert_eq!(result["rule"]["name"].as_str(), refusing_rule, "{key} {value}");
    }
    cluster.commit_and_verify();
}

fn copies_and_files_open(fixture: &Fixture) {
    check_files_backup_and_export(fixture);
    if python_is_there() {
        let printed = fixture.verify_py(&["export", "chain.export"]).expect(0).out;
        assert!(printed.contains("default: well-formed, four-eyes\n"), "{printed}");
    }
}
