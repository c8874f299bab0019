//! I/O errors injected with `strace`: a failed read at startup, and a failed fsync.

use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;

use super::{runtime, write};
use crate::processes::Processes;

/// Whether calls can be made to fail here. In CI they must be.
fn can_refuse() -> bool {
    let traced = Command::new("strace")
        .args(["-qq", "-e", "trace=none", "true"])
        .output();
    let can = traced.is_ok_and(|output| output.status.success());
    if !can {
        quipu_testkit::skip("strace is missing, or may not trace");
    }
    can
}

/// Whoever took that for damage would cut what it had acknowledged.
#[test]
fn a_disk_that_does_not_answer_at_the_start_costs_no_block() {
    if !can_refuse() {
        return;
    }
    let runtime = runtime();
    let mut network = Processes::start(3);
    let client = runtime.block_on(async { network.client() });
    let tip = runtime.block_on(async {
        write(&network, &client, "before", 60).await;
        network.converged(&client).await[2].tip
    });
    (0..3).for_each(|node| network.kill(node));
    let mut refused = 0;
    for first in (20..=200).step_by(12) {
        let starts = |network: &Processes| network.logged(2).matches("node started").count();
        let before = starts(&network);
        network.launch_with_faults(2, &format!("pread64:error=EIO:when={first}+"));
        // Until it has read all that it needs, or gives up.
        while !network.has_ended(2) && starts(&network) == before {
            std::thread::sleep(Duration::from_millis(50));
        }
        if network.has_ended(2) {
            refused += 1;
        } else {
            network.signal(2, Signal::KILL);
        }
        let _refused = network.ends(2);
    }
    assert!(refused > 0, "the node needs what it could not read");
    let log = network.logged(2);
    assert!(!log.contains("truncating the log to fetch it again"), "{log}");
    (0..3).for_each(|node| network.launch(node));
    runtime.block_on(async {
        let status = network
            .status_of(&client, 2, "following", |status| status.role != "waiting")
            .await;
        assert!(
            status.tip.height >= tip.height && status.disk.lost.is_none(),
            "{status:?}, it had {tip}"
        );
        client.close().await;
    });
}

/// Nobody knows what a failed sync has left: no retry, and no word that rests on it.
#[test]
fn a_node_whose_sync_fails_stops_and_takes_part_again_after_a_restart() {
    if !can_refuse() {
        return;
    }
    let runtime = runtime();
    let mut network = Processes::start(3);
    let client = runtime.block_on(async { network.client() });
    runtime.block_on(async {
        write(&network, &client, "before", 5).await;
        network.converged(&client).await;
    });
    network.stop(2);
    network.launch_with_faults(2, "fdatasync:error=EIO:when=8");
    runtime.block_on(async { write(&network, &client, "during", 40).await });
    assert!(!network.ends(2), "it went on:\n{}", network.tail(2));
    // Whose sync it is, is a matter of chance: that of the log, or of a flush of what was executed.
    let log = network.tail(2);
    assert!(log.contains("halting the node") && log.contains("fdatasync"), "{log}");
    network.launch(2);
    runtime.block_on(async {
        network.converged(&client).await;
        client.close().await;
    });
}
