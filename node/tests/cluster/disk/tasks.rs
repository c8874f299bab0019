//! Background tasks of a real node that fail: what an operator sees of them, and how the node exits.

use std::fs;

use quipu_crypto::id::Height;
use quipu_ledger::store::schema::Family;

use super::damage::change;
use super::write;
use crate::operations::{wait_for, watched};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_node_shows_a_failing_scrubber_and_exits_with_an_error_after_a_failed_checkpoint() {
    let (mut network, addresses) = watched(1);
    network.launch(0);
    let client = network.client();
    write(&network, &client, "key", 80).await;
    network.stop(0);
    change(&network.dir(0), Family::Headers, Height(8));
    network.launch(0);
    wait_for(addresses[0], "/metrics", 200, r#"quipu_task_failing{task="scrubber"} 1"#);
    wait_for(addresses[0], "/readyz", 200, "scrubber: the header of block 8 is corrupt");
    wait_for(addresses[0], "/metrics", 200, r#"quipu_task_failures_total{task="scrubber"} 2"#);

    write(&network, &client, "more", 1).await;
    client.close().await;
    fs::create_dir(network.dir(0).join("data/journal.index.new")).unwrap();
    network.process(0).signal(rustix::process::Signal::TERM);
    assert!(!network.ends(0), "the exit code must not be 0");
    assert!(network.logged(0).contains("writing journal.index"));
}
