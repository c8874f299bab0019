//! Corruption of a stored block: the scrubber or a reader detects it, and it is repaired from a peer. The executor
//! waits for the repair, and a corrupt tail is truncated and fetched again.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use quipu_client::Client;
use quipu_client::protocol::{RequestBody, ResponseBody};
use quipu_crypto::id::Height;
use quipu_fixtures::fixture::raw::{change_record, open_db, tables_of};
use quipu_ledger::store::Store;
use quipu_ledger::store::schema::{Family, decode_height_key};
use quipu_testkit::files::edit;
use quipu_testkit::wait_for_async;
use rocksdb::{DB, IteratorMode};

use super::write;
use crate::processes::{Processes, fetch_block, slot};

fn raw(dir: &Path) -> DB {
    open_db(&dir.join("data"))
}

/// Flips a bit in the table of a family, where RocksDB's own checksum finds it.
fn rot_a_table(dir: &Path, family: Family) {
    let table = tables_of(&raw(dir), family).remove(0);
    edit(table, |bytes| bytes[100] ^= 1);
}

/// Changes a stored value below the eyes of RocksDB's checksum.
pub(crate) fn change(dir: &Path, family: Family, height: Height) {
    change_record(&raw(dir), family, height.get(), |value| {
        let middle = value.len() / 2;
        value[middle] ^= 1;
    });
}

/// Like [`change`], for the last block. An earlier status may not show it: an idle leader adds one more, empty block.
pub(crate) fn change_last(dir: &Path, family: Family) {
    let height = {
        let database = raw(dir);
        let headers = database.cf_handle(Family::Headers.name()).unwrap();
        let last = database.iterator_cf(headers, IteratorMode::End).next();
        decode_height_key(&last.unwrap().unwrap().0).unwrap()
    };
    change(dir, family, height);
}

async fn block(client: &Client, node: usize, height: Height) -> ResponseBody {
    let slot = slot(node);
    let call = RequestBody::Block { height: Some(height) };
    client.call_node(slot, call, Duration::from_secs(5)).await.unwrap()
}

/// Every block of the third node, asked for until it answers, is that of the first.
async fn compare(client: &Client, last: Height) -> u64 {
    let refused = Cell::new(0);
    for height in 0..=last.get() {
        let ResponseBody::Block { block: wanted, .. } = block(client, 0, Height(height)).await else {
            panic!("the first node is not damaged")
        };
        let what = format!("block {height} is repaired");
        let repaired = wait_for_async(&what, async || match block(client, 2, Height(height)).await {
            ResponseBody::Block { block, .. } => Ok(block),
            ResponseBody::Unavailable(reason) => {
                refused.set(refused.get() + 1);
                Err(reason)
            }
            other => panic!("{other:?}"),
        });
        assert_eq!(repaired.await, wanted, "{height}");
    }
    refused.get()
}

/// A network whose third node was stopped in good order.
async fn with_third_stopped(scrub: u64) -> (Processes, Client, Height) {
    let mut network = Processes::start_with(3, |config| config.disk.scrub_mib_per_second = scrub);
    let client = network.client();
    write(&network, &client, "key", 80).await;
    let tip = network.converged(&client).await[0].executed.height;
    network.stop(2);
    (network, client, tip)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rotten_table_is_found_by_the_scrubber_and_repaired_from_a_peer() {
    let (mut network, client, tip) = with_third_stopped(4).await;
    rot_a_table(&network.dir(2), Family::Bodies);
    network.launch(2);
    let status = network.status_of(&client, 2, "scrubbed", |status| status.disk.passed.is_some()).await;
    assert!(status.disk.damaged > 0, "{status:?}");
    // The pass may be over before the peers have answered.
    let all = |status: &quipu_client::protocol::NodeStatus| status.disk.repaired >= status.disk.damaged;
    network.status_of(&client, 2, "repaired", all).await;
    assert_eq!(compare(&client, tip).await, 0, "no reader has met the damage");
    client.close().await;
}

/// One block of a table holds many headers: that of block 0 and the one that names it rot together.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotten_headers_of_the_first_blocks_are_repaired_while_the_node_takes_part() {
    let (mut network, client, tip) = with_third_stopped(4).await;
    rot_a_table(&network.dir(2), Family::Headers);
    network.launch(2);
    compare(&client, tip).await;
    client.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_scrubber_a_reader_is_told_and_the_block_is_repaired() {
    let (mut network, client, tip) = with_third_stopped(0).await;
    change(&network.dir(2), Family::Bodies, Height(5));
    change(&network.dir(2), Family::Headers, Height(8));
    change(&network.dir(2), Family::Bodies, Height(0));
    network.launch(2);
    network.in_role(&client, 2, "follower").await;
    assert!(compare(&client, tip).await >= 2, "each damage was met once at least");
    let status = network.status_of(&client, 2, "there", |_| true).await;
    assert_eq!(status.disk.scrubbed, 0);
    client.close().await;
    network.stop(2);
    let scratch = tempfile::tempdir().unwrap();
    let store = Store::open_read_only(&network.dir(2).join("data"), scratch.path()).unwrap();
    let (_, blocks) = store.blocks(Height(0), tip, usize::MAX).unwrap();
    assert_eq!(blocks.len() as u64, tip.get() + 1, "all are sound on the disk");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_old_membership_block_is_reported_at_the_start_and_repaired() {
    let mut network = Processes::start_with(3, |config| config.disk.scrub_mib_per_second = 0);
    let learners = [network.join(|_| {}), network.join(|_| {})];
    let client = network.client();
    crate::snapshot::add(&network, &client, &learners[0]).await;
    let block = fetch_block(&client, RequestBody::Membership, Duration::from_secs(60)).await;
    let old = block.unwrap().header().height;
    crate::snapshot::add(&network, &client, &learners[1]).await;
    write(&network, &client, "key", 80).await;
    network.converged(&client).await;
    network.stop(2);
    change(&network.dir(2), Family::Bodies, old);
    network.launch(2);
    network.status_of(&client, 2, "repaired", |status| status.disk.repaired >= 1).await;
    client.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_executor_waits_for_a_damaged_block_until_it_is_repaired() {
    let mut network = Processes::start_with(3, |config| config.disk.scrub_mib_per_second = 0);
    let client = network.client();
    write(&network, &client, "key", 20).await;
    network.converged(&client).await;
    // What is derived was not flushed: the next start executes the chain again, from the store.
    network.kill(2);
    change(&network.dir(2), Family::Bodies, Height(5));
    network.launch(2);
    write(&network, &client, "more", 2).await;
    network.converged(&client).await;
    let status = network.status_of(&client, 2, "there", |_| true).await;
    assert!(status.disk.repaired >= 1, "{status:?}");
    client.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_end_of_the_chain_is_cut_and_fetched_again() {
    let mut network = Processes::start(3);
    let client = network.client();
    for family in [Family::Headers, Family::Bodies] {
        write(&network, &client, "key", 5).await;
        let tip = network.converged(&client).await[0].tip.height;
        network.kill(2);
        change_last(&network.dir(2), family);
        network.launch(2);
        network.in_role(&client, 2, "follower").await;
        write(&network, &client, "more", 2).await;
        network.converged(&client).await;
        compare(&client, tip).await;
    }
    client.close().await;
}
