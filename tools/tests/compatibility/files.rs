//! Small files written by a release: genesis, keys, configuration, receipts, proofs, signed transactions and requests.

use serde_json::json;

use crate::cluster::{Cluster, NODES};
use crate::fixture::{ADMINISTRATORS, Fixture};
use crate::run::daemon::daemon;
use crate::run::{number, text};

test_fixtures!(
    genesis_keys_and_configuration_are_read,
    quick: [cee339a_format_1, cee339a_format_2],
    full: [f71a5ca_paxos, raft_f633b7d5, raft_b081cb27, raft_45e96403]
);
test_fixtures!(
    receipts_and_proofs_verify,
    quick: [cee339a_format_1, cee339a_format_2],
    full: [f71a5ca_paxos, raft_f633b7d5, raft_b081cb27, raft_45e96403]
);
test_fixtures!(
    recovery_request_is_shown_and_signed,
    quick: [cee339a_format_2],
    full: [cee339a_format_1, f71a5ca_paxos, raft_f633b7d5, raft_b081cb27, raft_45e96403]
);

fn genesis_keys_and_configuration_are_read(fixture: &Fixture) {
    let network = text(&fixture.replay("genesis")[0][0]["network"]);
    fixture.replay("keys");
    for name in NODES {
        let dir = format!("stopped/{name}");
        let checked = daemon(fixture.dir(), &["config", "check", "--dir", &dir]).expect(0);
        assert!(checked.out.contains(&network), "{}", checked.out);
    }
    // The public files that organisations exchange before they found a network.
    fixture.ok("genesis new --name another --out another.toml acme.toml bank.toml");
    fixture
        .ok("genesis organisation city --administrator guest.key --node stopped/node1/node.pub.toml --out city.toml");
}

fn receipts_and_proofs_verify(fixture: &Fixture) {
    fixture.replay("receipts");
    fixture.replay("proofs");
}

/// A transaction is valid for 24 hours at most, so all of these have expired. Executed ones must still return their
/// original result, and the one that was never sent must be rejected because of its expiry.
pub(crate) fn resubmit_transactions(fixture: &Fixture) {
    fixture.replay("signed");
    let rejected = fixture.run("tx submit expired.signed").expect(6).json();
    assert_eq!((&rejected["applied"], &rejected["failed"]), (&json!("0"), &json!("1")));
    let shown = fixture.run("tx show expired.signed").expect(4);
    assert_eq!(shown.json()["status"], "never");
}

/// The release signed the membership request for one organisation. Today's CLI adds the second approval.
pub(crate) fn sign_and_send_request(fixture: &Fixture, cluster: &Cluster<'_>) {
    let shown = &fixture.replay("membership-request")[0][0];
    let signed = fixture.ok("request sign membership.request --administrator bank.key");
    assert_eq!(signed["approvals"], json!(["acme", "bank"]));
    let sent = fixture.ok("request send membership.request");
    assert_eq!(sent["request"], shown["request"]);
    // The node that admits the next transaction may not have executed the membership change yet.
    cluster.wait_until_certified(number(&sent["height"]));
    fixture.ok("tx put by-guest hello --key guest.key");
}

fn recovery_request_is_shown_and_signed(fixture: &Fixture) {
    let shown = &fixture.replay("recovery-request")[0][0];
    let signed = fixture.ok(&format!("request sign recovery.request {ADMINISTRATORS}"));
    assert_eq!(signed["request"], shown["request"]);
    assert_eq!(signed["approvals"], json!(["acme", "bank"]));
}
