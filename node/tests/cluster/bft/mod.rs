//! Networks of four voters with the BFT engine. `QUIPU_TEST_ENGINE=bft` runs the other tests on BFT chains.

mod full_tier;

use std::net::SocketAddr;
use std::time::Duration;

use quipu_client::protocol::{RequestBody, ResponseBody};
use quipu_consensus::engine::EngineKind;
use quipu_ledger::store::Store;

use crate::disk::write;
use crate::operations::{metrics, wait_for, watched};
use crate::processes::{Processes, copies, slot};

const WAIT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn four_nodes_keep_their_writes_and_locks_through_kills_and_need_three_to_go_on() {
    let (mut network, operations) = watched(4);
    if !network.genesis.is_bft() {
        network.set_engine(0, EngineKind::Bft);
        assert!(network.refused(0).contains("founded without the BFT engine"));
    }
    network.found_with_bft();
    network.set_engine(1, EngineKind::Paxos);
    assert!(network.refused(1).contains("founded with the BFT engine"));
    network.set_engine(1, EngineKind::Raft);

    (0..4).for_each(|node| network.launch(node));
    let client = network.client();
    let mut receipts = write(&network, &client, "first", 5).await;
    wait_for(operations[3], "/version", 200, r#""engine":"bft""#);
    wait_for(operations[3], "/readyz", 200, "true");
    for node in 0..4 {
        let answer = client.call_node(slot(node), RequestBody::Change { request: Vec::new() }, WAIT);
        assert!(matches!(answer.await, Ok(ResponseBody::Refused(_))), "followers examine a change too");
    }
    (0..4).for_each(|node| network.kill(node));
    assert!((0..4).filter(|node| has_lock(&network, *node)).count() >= 3);

    (0..4).for_each(|node| network.launch(node));
    receipts.extend(write(&network, &client, "after the kill", 5).await);
    network.converged(&client).await;
    (0..2).for_each(|node| network.stop(node));
    wait_for(operations[3], "/readyz", 503, "no leader is known");
    network.launch(0);
    receipts.extend(write(&network, &client, "with three", 15).await);
    assert_metrics([operations[0], operations[2], operations[3]]);
    network.launch(1);
    network.converged(&client).await;
    for receipt in receipts {
        let id = receipt.id;
        let expires_at = None;
        let found = client.call_node(slot(1), RequestBody::Lookup { id, expires_at }, WAIT);
        assert_eq!(found.await, Ok(ResponseBody::Executed(receipt)));
    }
    client.close().await;
    network.stop_all();
    network.assert_no_peer_is_blamed();
    for log in (0..4).map(|node| network.logged(node)) {
        assert!(!log.contains("has lost") && !log.contains("Some(Protocol)"), "{log}");
    }
    copies::verify(&network);
}

/// Checks the metrics of the nodes that have committed without node2.
fn assert_metrics(operations: [SocketAddr; 3]) {
    for name in [
        "quipu_bft_terms_ended_total{reason=",
        r#"quipu_bft_missing_signatures_total{voter="node2"}"#,
        r#"quipu_stage_seconds_count{stage="inspection"}"#,
    ] {
        quipu_testkit::wait_until(&format!("{name} has risen"), || {
            let all = String::from_iter(operations.into_iter().filter_map(metrics));
            all.lines().any(|line| line.starts_with(name) && !line.ends_with(" 0"))
        });
    }
    wait_for(operations[0], "/metrics", 200, "\nquipu_bft_timeout_doublings ");
}

fn has_lock(network: &Processes, node: usize) -> bool {
    let scratch = tempfile::tempdir().unwrap();
    let store = Store::open_read_only(&network.dir(node).join("data"), scratch.path()).unwrap();
    store.lock().unwrap().is_some()
}
