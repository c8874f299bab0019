//! Node directories written by a release: today's nodes open them with all their content and extend the chain.

use crate::cluster::Cluster;
use crate::fixture::{Fixture, tip};
use crate::json::number;

test_each_fixture!(stopped_nodes_open_and_continue);
test_each_fixture!(killed_nodes_recover_and_continue);

fn stopped_nodes_open_and_continue(fixture: &Fixture) {
    fixture.replay("stopped-verify");
    let cluster = Cluster::start(fixture, "stopped");
    fixture.replay("stopped-content");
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
