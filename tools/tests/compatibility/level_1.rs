//! An upgraded chain in store format 4, as `level-1.sh` describes it: all of it opens, and a node continues from it.

use quipu_fixtures::generated::names::name;
use quipu_ledger::asset::AssetAction;
use quipu_ledger::store::{Executor, Store};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::copies::{export_verifies_and_imports, restore};
use crate::fixture::{Fixture, store_format, tip};
use crate::payments::{payment, submit_command};
use crate::run::web::python_is_there;

test_fixtures!(node_continues, quick: [f71a5ca_level_1], full: [level_1_format_1, level_1_format_2]);
test_fixtures!(
    backups_exports_and_small_files_open,
    quick: [level_1_format_1],
    full: [level_1_format_2, f71a5ca_level_1]
);
test_fixtures!(
    independent_verifier_says_what_was_paid,
    quick: [level_1_format_2],
    full: [level_1_format_1, f71a5ca_level_1]
);

fn node_continues(fixture: &Fixture) {
    let run = |code, line: &str| -> Value { fixture.run(line).expect(code).json() };
    let instruct = |code, member, id, action| run(code, &submit_command(fixture.dir(), member, id, action));
    fixture.replay("stopped-verify");
    let cluster = Cluster::start(fixture, "stopped");
    fixture.replay("content");

    let hold = name("open");
    let held = payment("alice", "bob", 500);
    instruct(0, "bob", "last", AssetAction::Post { hold, payment: held });
    let pay = |payer, payee, cents| AssetAction::Transfer(payment(payer, payee, cents));
    assert_eq!(instruct(6, "alice", "invoice-17", pay("alice", "bob", 1))["detail"], "id_used");
    // Bob has received 12.50, and 4 and 5 out of holds.
    assert_eq!(instruct(6, "bob", "all", pay("bob", "alice", 2151))["detail"], "insufficient_funds");
    instruct(0, "bob", "all", pay("bob", "alice", 2150));
    assert_eq!(run(6, "tx put contract other --namespace notary")["detail"], "already_written");
    run(0, "tx put plot sold --namespace deeds --key bob.key");
    run(0, "request sign unsent.request --administrator bank.key");
    run(0, "request send unsent.request");
    run(0, "tx put key first --namespace later");
    assert_eq!(run(6, "tx put key second --namespace later")["detail"], "already_written");
    cluster.commit_and_verify();
}

fn backups_exports_and_small_files_open(fixture: &Fixture) {
    fixture.replay("files");
    let recorded_tip = tip(&fixture.replay("backup")[0][0]);
    restore(fixture, "backup", &recorded_tip);
    assert_eq!(store_format(&fixture.path("restored")), 4);
    let assert_upgraded = || {
        let store = Store::open(&fixture.path("restored/data")).unwrap();
        assert_eq!(store.required_level().map(|required| required.level.0), Some(1));
        Executor::open(&store).unwrap();
        assert_eq!(store.format_version(), Ok(6));
    };
    assert_upgraded();
    fixture.verify("restored", &recorded_tip);
    std::fs::remove_dir_all(fixture.path("restored")).unwrap();
    export_verifies_and_imports(fixture);
    assert_upgraded();
}

fn independent_verifier_says_what_was_paid(fixture: &Fixture) {
    if !python_is_there() {
        return;
    }
    let assert_says = |kind, file, expected: &[&str]| {
        let printed = fixture.verify_py(&[kind, file]).expect(0).out;
        assert!(expected.iter().all(|words| printed.contains(words)), "{printed}");
        assert_eq!(printed.contains("\napplied "), file == "payment.receipt", "{printed}");
    };
    let paid = "\napplied       payment of 12.50 EUR from alice to bob (id invoice-17, namespace cash, issuer client)";
    assert_says("receipt", "payment.receipt", &[paid]);
    let refused = ["no effect there: the rules of the namespace cash refused operation 0", "\nnot applied "];
    assert_says("receipt", "overdraft.receipt", &refused);
    assert_says("receipt", "look-alike.receipt", &["\nnot proven "]);
    let balance = "alice has 7850 available and 500 held, in the smallest unit of EUR, if cash has the assets policy";
    assert_says("proof", "record.proof", &[balance]);
    let balance = "alice had 78.50 EUR available and 5.00 EUR held (namespace cash, issuer client)";
    assert_says("proof", "balance.proof", &[balance]);
    refuses_mismatched_parts(fixture);
    assert_says("export", "chain.export", &["cash: assets", "deeds: owned", "notary: write-once"]);
}

/// Each part of these balance proofs is true, but together they prove no balance.
fn refuses_mismatched_parts(fixture: &Fixture) {
    for (parts, problem) in [
        (["definition", "definition", "record"], "does not show a policy"),
        (["policy", "record", "record"], "does not show the asset's definition"),
        (["policy", "definition", "early"], "does not show a policy at that height"),
        (["policy", "definition", "definition"], "is not about an account"),
    ] {
        let parts = parts.map(|name| fixture.read(&format!("{name}.proof")));
        fixture.write("mixed.proof", [vec![130], parts.concat()].concat());
        fixture.verify_py(&["proof", "mixed.proof"]).complains(3, problem);
        fixture.run("proof verify mixed.proof --genesis genesis.toml").expect(3);
    }
}
