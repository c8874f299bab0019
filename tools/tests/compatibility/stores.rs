//! Node directories written by a release: today's nodes open them with all their content and extend the chain.

use crate::cluster::Cluster;
use crate::copies::restore;
use crate::files::{resubmit_transactions, sign_and_send_request};
use crate::fixture::{Fixture, store_format, tip};
use crate::run::number;

test_fixtures!(
    stopped_nodes_open_and_continue,
    quick: [cee339a_format_1],
    full: [cee339a_format_2, f71a5ca_paxos, raft_f633b7d5, raft_b081cb27, raft_45e96403]
);
test_fixtures!(
    killed_nodes_recover_and_continue,
    quick: [f71a5ca_paxos],
    full: [cee339a_format_1, cee339a_format_2, raft_f633b7d5, raft_b081cb27, raft_45e96403]
);
test_fixtures!(
    store_formats_5_and_6_open_and_continue,
    quick: [store_5_6_f633b7d5],
    full: [store_5_6, store_5_6_5be288a, store_5_6_b081cb27, store_5_6_45e96403]
);

fn stopped_nodes_open_and_continue(fixture: &Fixture) {
    fixture.replay("stopped-verify");
    let cluster = Cluster::start(fixture, "stopped");
    fixture.replay("stopped-content");
    // These checks of small files need running nodes, and starting the nodes takes most of the time.
    resubmit_transactions(fixture);
    sign_and_send_request(fixture, &cluster);
    cluster.commit_and_verify();
}

fn killed_nodes_recover_and_continue(fixture: &Fixture) {
    let reports = fixture.replay("killed-verify");
    for report in &reports {
        // Blocks go through the write-ahead log and execution results do not. A gap between the two shows that the
        // store was not flushed, so the node must replay the log and execute the last blocks again.
        assert!(number(&report[0]["not_executed"]) > 0, "{report}");
    }
    let cluster = Cluster::start(fixture, "killed");
    fixture.replay("killed-content");
    cluster.commit_and_verify();
    fixture.verify("killed/node1", &tip(&reports[0][0]));
}

fn store_formats_5_and_6_open_and_continue(fixture: &Fixture) {
    restore(fixture, "backup", &tip(&fixture.replay("backup")[0][0]));
    for (folder, format) in [("stopped", 5), ("killed", 6)] {
        assert_eq!(store_format(&fixture.path(folder).join("node1")), format);
        fixture.replay(&format!("{folder}-verify"));
        let cluster = Cluster::start(fixture, folder);
        fixture.replay(&format!("{folder}-content"));
        cluster.commit_and_verify();
    }
}
