//! Chains that a release wrote can be archived, and the archive gives the same chain back.

use serde_json::Value;

use crate::fixture::{Fixture, tip};
use crate::run::number;

test_fixtures!(copies_are_archived, quick: [cee339a_format_1], full: [cee339a_format_2, f71a5ca_paxos]);
test_fixtures!(backup_and_export_agree, quick: [level_1_format_2], full: [level_1_format_1, f71a5ca_level_1]);

/// Archives `source` in `place`, and returns the summary and the identities of the segments.
fn archive(fixture: &Fixture, source: &str, place: &str) -> (Value, Vec<Value>) {
    let summary = fixture.ok(&format!("archive create {source} --to {place} --segment-blocks 8"));
    let listing = fixture.ok(&format!("archive list {place}"));
    let segments = listing["segments"].as_array().unwrap().iter();
    (summary, segments.map(|segment| segment["identity"].clone()).collect())
}

fn backup_and_export_agree(fixture: &Fixture) {
    let export = fixture.ok("verify chain.export --genesis genesis.toml");
    let (_, identities) = archive(fixture, "chain.export", "archive");
    assert_eq!(archive(fixture, "backup", "of-backup").1, identities);
    let audit = fixture.ok("audit archive --genesis genesis.toml");
    assert_eq!(tip(&audit), tip(&export));
    let imported = fixture.ok("import archive --genesis genesis.toml --dir imported");
    assert_eq!(tip(&imported), tip(&export));
    assert_eq!(imported["protocol_level"], export["protocol_level"]);
}

fn copies_are_archived(fixture: &Fixture) {
    backup_and_export_agree(fixture);
    assert_eq!(archive(fixture, "stopped/node1", "archive").0["added_blocks"], "0");
    // The killed node has lost the outcomes of its last blocks.
    let (summary, _) = archive(fixture, "killed/node1", "archive");
    assert!(number(&summary["not_executed"]) > 0, "{summary}");
    let report = fixture.ok("verify archive --genesis genesis.toml --against killed/node1");
    assert_eq!(report["against"]["relation"], "shorter");
}
