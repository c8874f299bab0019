//! BFT networks in which a node has lost writes, has a wrong state, or is lied to when it joins.

mod hostile_peer;

use std::fs;
use std::future::ready;

use quipu_client::Client;
use quipu_client::protocol::{CloseCode, ResponseBody};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot};
use quipu_fixtures::fixture::{self, raw};
use quipu_ledger::block::{BFT_HEADER_VERSION, ExecutionCommitment};
use quipu_ledger::codec;
use quipu_ledger::evidence::{HaltProof, VerifiedLocalClaim};
use quipu_ledger::store::schema::Family;
use quipu_ledger::store::schema::meta::EXECUTED;
use quipu_node::storage::watermark::WATERMARK_FILE;
use quipu_testkit::files::copy_dir;

use super::WAIT;
use crate::disk::write;
use crate::false_node::{self, Respond};
use crate::processes::{Processes, copies};
use crate::snapshot;

/// Starts four voters, and waits until all have executed a few writes.
async fn start() -> (Processes, Client) {
    let mut network = Processes::make(4, |_| {}, |_| {});
    network.found_with_bft();
    (0..4).for_each(|node| network.launch(node));
    let client = network.client();
    write(&network, &client, "first", 3).await;
    network.converged(&client).await;
    (network, client)
}

/// Leaves node 3 recovering from an old copy of its store, and node 2 down.
async fn lose_writes(network: &mut Processes, client: &Client) {
    let old = tempfile::tempdir().unwrap();
    let data = network.dir(3).join("data");
    network.stop(3);
    copy_dir(&data, old.path());
    network.launch(3);
    write(network, client, "lost", 5).await;
    network.converged(client).await;
    (2..4).for_each(|node| network.kill(node));
    fs::remove_dir_all(&data).unwrap();
    copy_dir(old.path(), &data);
    network.launch(3);
    network.wait_for_log(3, "the store has lost acknowledged writes");
    network.in_role(client, 3, "recovering").await;
    let answer = client.submit(&network.put("late", "value"), WAIT / 5).await;
    assert!(!matches!(answer, Ok(ResponseBody::Executed(_))), "it has signed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: no room in CI"]
async fn a_voter_that_has_lost_writes_signs_nothing_until_a_later_term_commits() {
    let (mut network, client) = start().await;
    lose_writes(&mut network, &client).await;
    network.kill(3);
    network.launch(3);
    network.in_role(&client, 3, "recovering").await;
    network.launch(2);
    network.in_role(&client, 3, "follower").await;
    network.kill(0);
    write(&network, &client, "with it", 3).await;
    network.stop_all();
    network.assert_no_peer_is_blamed();
    copies::verify(&network);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: no room in CI"]
async fn an_operator_accepts_lost_writes_by_removing_the_watermark() {
    let (mut network, client) = start().await;
    lose_writes(&mut network, &client).await;
    network.stop(3);
    fs::remove_file(network.dir(3).join(WATERMARK_FILE)).unwrap();
    network.launch(3);
    network.wait_for_log(3, "counts as a dishonest voter");
    write(&network, &client, "with it", 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: no room in CI"]
async fn a_node_with_a_wrong_state_halts_while_it_catches_up() {
    let (mut network, client) = start().await;
    network.stop(3);
    let store = raw::open_db(&network.dir(3).join("data"));
    let mut executed: ExecutionCommitment =
        codec::decode(&raw::get_record(&store, Family::Meta, EXECUTED), 200).unwrap();
    executed.results_chain = Hash::ZERO;
    raw::put_record(&store, Family::Meta, EXECUTED, codec::encode(&executed));
    drop(store);
    write(&network, &client, "later", 20).await;
    network.converged_among(&network.founders()[..3], &client).await;

    for _ in 0..2 {
        let log = network.refused(3);
        let file = log.split(' ').find(|word| word.contains("/divergence-")).expect(&log);
        let proof = HaltProof::decode(&fs::read(file).unwrap()).unwrap();
        let verified = proof.verify(&network.genesis.block()).unwrap();
        assert!(matches!(verified.held, VerifiedLocalClaim::Result(_)));
    }
    write(&network, &client, "without it", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: no room in CI"]
async fn a_new_node_joins_by_a_snapshot_although_its_first_peer_reports_a_false_membership() {
    let (mut network, client) = start().await;
    write(&network, &client, "more", 60).await;
    let file = network.join(|config| config.history.snapshot_blocks = 50);
    let slot = snapshot::add(&network, &client, &file).await;
    let mut membership = network.genesis.membership().clone();
    membership.nodes.push(snapshot::learner(&membership, Slot(9), &file));
    membership.next_slot = Slot(10);
    let lie = ResponseBody::Block {
        block: Some(fixture::genesis_in(BFT_HEADER_VERSION, 1, membership).encode().into()),
        outcomes: Default::default(),
        height: Height::ZERO,
    };

    network.stop_all();
    let liar = false_node::start(&network.dir(0), None, &[file.key], Respond(move |_| ready(lie.clone())));
    network.launch(4);
    network.wait_until("the new node has asked", || {
        let log = network.logged(4);
        assert!(!log.contains("node started"), "it has believed the liar");
        log.contains("no reachable peer knows this node")
    });
    (1..4).for_each(|node| network.launch(node));
    let newcomer = snapshot::client_of(&network, slot, &file);
    assert_eq!(network.in_role(&newcomer, 4, "learner").await.slot, slot);
    write(&network, &newcomer, "through it", 3).await;
    assert!(network.logged(4).contains("state sync complete"));
    liar.close(CloseCode::Stopping).await;
}
