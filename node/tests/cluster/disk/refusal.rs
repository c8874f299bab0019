//! I/O errors injected with `strace`: a failed read at startup, and a failed fsync.

use quipu_testkit::{can_run, wait_until};
use rustix::process::Signal;

use super::{start_written, write};

/// Whether calls can be made to fail here. In CI they must be.
pub(crate) fn can_refuse() -> bool {
    can_run("strace", &["-qq", "-e", "trace=none", "true"], "strace is missing, or may not trace")
}

/// A node that took a failed read for corruption would truncate blocks that it has acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_does_not_answer_at_the_start_costs_no_block() {
    if !can_refuse() {
        return;
    }
    let (mut network, client, _) = start_written(3, 60).await;
    let tip = network.converged(&client).await[2].tip;
    (0..3).for_each(|node| network.kill(node));
    let mut refused = 0;
    for first in (20..=200).step_by(quipu_testkit::by_tier(36, 12)) {
        network.launch_with_faults(2, &format!("pread64:error=EIO:when={first}+"));
        // Until it has read all that it needs, or gives up.
        wait_until("the node starts or gives up", || {
            network.has_ended(2) || network.logged_since_launch(2).contains("node started")
        });
        if network.has_ended(2) {
            refused += 1;
        } else {
            network.process(2).signal(Signal::KILL);
        }
        let _refused = network.ends(2);
    }
    assert!(refused > 0, "the node needs what it could not read");
    let log = network.logged(2);
    assert!(!log.contains("truncating the log to fetch it again"), "{log}");
    (0..3).for_each(|node| network.launch(node));
    let status = network.status_of(&client, 2, "following", |status| status.role != "waiting").await;
    assert!(status.tip.height >= tip.height && status.disk.lost.is_none(), "{status:?}, it had {tip}");
    client.close().await;
}

/// The state of a file is unknown after a failed fsync, so the node must neither retry nor acknowledge the write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_sync_fails_stops_and_takes_part_again_after_a_restart() {
    if !can_refuse() {
        return;
    }
    let (mut network, client, _) = start_written(3, 5).await;
    network.converged(&client).await;
    network.stop(2);
    network.launch_with_faults(2, "fdatasync:error=EIO:when=8");
    // A node that starts late stores many blocks with one fsync, so no fixed number of writes is sure to cause eight.
    let mut rounds = 0..1000;
    while !network.has_ended(2) {
        let round = rounds.next().expect("the node goes on after a failed fsync");
        write(&network, &client, &format!("during{round}-"), 40).await;
    }
    assert!(!network.ends(2), "it must not call that a success");
    // Whose sync it is, is a matter of chance: that of the log, or of a flush of what was executed.
    let log = network.logged_since_launch(2);
    assert!(log.contains("halting the node") && log.contains("fdatasync"), "{log}");
    network.launch(2);
    network.converged(&client).await;
    client.close().await;
}
