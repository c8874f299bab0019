//! A BFT chain and a linked Raft chain at level 7, as `bft.sh` describes them: all of it opens, and the nodes continue.

use crate::cluster::Cluster;
use crate::copies::check_files_backup_and_export;
use crate::fixture::Fixture;
use crate::run::daemon;
use crate::run::web::python_is_there;

test_fixtures!(nodes_continue_and_finish_the_open_intent, quick: [bft_f633b7d5], full: [bft, bft_b081cb27, bft_45e96403]);
test_fixtures!(copies_and_files_open, quick: [bft_f633b7d5], full: [bft, bft_b081cb27, bft_45e96403]);

fn nodes_continue_and_finish_the_open_intent(fixture: &Fixture) {
    fixture.replay("killed-verify");
    let cluster = Cluster::start(fixture, "killed");
    let raft = daemon::start(&fixture.path("raft"), "node1");
    fixture.replay("content");
    fixture.run("get open --network raft").expect(4);
    assert_eq!(fixture.ok("intent send open.intent")["decision"], "commit");
    for ledger in ["genesis.toml", "raft"] {
        assert_eq!(fixture.ok(&format!("get open --network {ledger}"))["value"], "1");
    }
    raft.stop();
    cluster.commit_and_verify();
}

fn copies_and_files_open(fixture: &Fixture) {
    check_files_backup_and_export(fixture);
    if python_is_there() {
        fixture.verify_py(&["export", "chain.export"]).expect(0);
        fixture.write("genesis.toml", fixture.read("raft/genesis.toml"));
        fixture.verify_py(&["export", "raft/chain.export"]).expect(0);
    }
}
