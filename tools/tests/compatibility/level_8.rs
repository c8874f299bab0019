//! A chain at level 8, as `level-8.sh` describes it: all of it opens, and a node and an archive peer continue with the
//! same members in force.

use quipu_testkit::Process;

use crate::cluster::Cluster;
use crate::copies::check_files_backup_and_export;
use crate::fixture;
use crate::run::daemon::{free_address, node_command};
use crate::run::web::python_is_there;
use crate::run::{assert_has, words};

#[test]
fn node_continues() {
    let fixture = &fixture::level_8();
    fixture.replay("stopped-verify");
    let cluster = Cluster::start(fixture, "stopped");
    fixture.replay("content");
    let pay = |to: &str, key: &str| {
        fixture.run(&format!("asset transfer 1 --to {to} --asset EUR --namespace cash --key {key}"))
    };
    for ended in ["alice.key", "alice-2.key", "bob.key"] {
        pay("client", ended).fails(6, "stranger");
    }

    fixture.ok("key generate bob-2.key");
    let rotate = |key: &str| fixture.run(&format!("member rotate bob {key} --alone --administrator bank.key"));
    assert_eq!(rotate("bob-2.key").expect(6).error_object()["detail"], "not_delegated");
    fixture.ok("request sign unsent.request --administrator bank.key");
    fixture.ok("request send unsent.request");
    assert_eq!(rotate("alice-2.key").expect(6).error_object()["detail"], "key_in_use");
    rotate("bob-2.key").expect(0);
    pay("alice", "bob-2.key").expect(0);
    pay("bob", "alice-3.key").expect(0);
    cluster.commit_and_verify();
}

#[test]
fn copies_and_files_open() {
    let fixture = &fixture::level_8();
    check_files_backup_and_export(fixture);
    if python_is_there() {
        for file in ["export chain.export", "receipt edit.receipt", "receipt payment.receipt"] {
            fixture.verify_py(&words(file)).expect(0);
        }
    }
}

#[test]
fn an_archive_peer_knows_the_members_in_force_without_a_node() {
    let fixture = &fixture::level_8();
    // No node of another test may answer.
    let _addresses = fixture.lock_addresses();
    let start = |member: &str| {
        let address = free_address();
        let line = format!(
            "archive-peer --dir peer --genesis genesis.toml --key {member}.key --address {address} \
             --listen {address} --max-size 1GiB"
        );
        Process::spawn(node_command(fixture.dir(), &words(&line)), &fixture.path(&format!("{member}.log")))
    };
    let revoked = start("bob");
    assert!(!revoked.wait_for_exit().success());
    assert_has(&revoked.log(), "is not that of a current member");
    start("alice-3").wait_for_log("archive peer started");
}
