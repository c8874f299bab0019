//! Delegations, and the commands with which one administrator revokes its own members or gives them new keys.

mod consortium;

use serde_json::{Value, json};

use crate::run::network::Network;
use crate::run::{CommandOutput, Rows as _, assert_has, text};

fn warnings(output: &Value) -> String {
    output["warnings"].to_string()
}

/// Checks that the command refuses what the ledger would refuse with `detail`.
#[track_caller]
fn assert_refused(output: CommandOutput, detail: &str) {
    let error = output.expect(6).error_object();
    assert_eq!(error["detail"], detail, "{error}");
}

#[test]
fn with_a_delegation_an_administrator_revokes_and_rotates_without_a_members_key() {
    let network = Network::up(1);
    let [listed, second, third] =
        ["clerk", "second", "third"].map(|name| text(&network.ok(&format!("key generate {name}.key"))["public"]));
    network.ok("member add clerk clerk.key --role writer");
    assert_refused(network.run("member revoke clerk --alone"), "not_approved");
    assert_has(&warnings(&network.ok("organisation delegate development")), "clerk, client");
    assert_eq!(network.ok("organisation list")["organisations"][0]["delegation"], "revoke");
    assert_refused(network.run("member rotate clerk second.key --alone"), "not_delegated");

    // `client` has the network's default key.
    let revoked = network.ok("member revoke client --alone");
    assert_eq!((&revoked["already"], &revoked["unconfirmed_nodes"]), (&json!(false), &json!([])));
    network.run("tx put a 1").fails(6, "stranger");
    assert_eq!(network.ok("member revoke client --alone --key missing.key")["already"], true);

    network.ok("organisation delegate development --rotate --key clerk.key");
    let bare = network.run(&format!("member rotate clerk {second} --alone"));
    bare.complains(2, "quipu key consent FILE --member clerk --organisation development");
    let consent = text(&network.ok("key consent second.key --member clerk --organisation development")["consent"]);
    assert_refused(network.run(&format!("member rotate client {consent} --alone")), "key_not_proven");
    network.ok(&format!("member rotate clerk {consent} --alone"));
    network.ok("member rotate clerk third.key --alone");
    assert_refused(network.run("member rotate client second.key --alone"), "key_in_use");

    let list = network.ok("member list --administrator administrator.key");
    assert_eq!(list["members"].column("key"), [third]);
    assert_eq!(list["members"].column("listed_key"), [listed]);
    assert_eq!(list["revoked_members"].column("name"), ["client"]);

    // The consortium's commands, sent with the new key.
    for (line, part) in [
        ("member rotate clerk clerk.key", "revoked or replaced"),
        ("member add other second.key", "revoked or replaced"),
        ("member add other third.key", "belongs to member 'clerk'"),
    ] {
        assert_has(&network.run(&format!("{line} --key third.key")).fails(1, "invalid_change"), part);
    }
    network.ok("organisation delegate development --withdraw --key third.key");
    assert_refused(network.run("member revoke clerk --alone"), "not_approved");
    let history = network.ok("request list --key third.key");
    assert_eq!(history.column("kind").iter().filter(|kind| *kind == "member_edit").count(), 3);
}
