//! Edits on real nodes: every node accepts only the key in force, however it came by its state.

use std::path::Path;

use quipu_client::protocol::{BackupState, CloseCode, Rejection, RequestBody, ResponseBody};
use quipu_client::{Client, ClientError, ClientSettings, Endpoint};
use quipu_consensus::engine::EngineKind;
use quipu_crypto::key::SecretKey;
use quipu_fixtures::fixture;
use quipu_ledger::governance::Level;
use quipu_ledger::operation::Operation;
use quipu_ledger::result::Outcome;
use quipu_node::backup;
use quipu_node::config::GENESIS_FILE;
use quipu_node::config::node_dir::InitOptions;
use quipu_testkit::wait_for_async;

use crate::edits;
use crate::governed::{Governor, WAIT};
use crate::processes::{Processes, SHORT_LIFETIME_MS};
use crate::snapshot::{add, endpoint, grow};

fn client_at(node: &Endpoint, key: &SecretKey) -> Client {
    Client::new(vec![node.clone()], key, ClientSettings::default()).unwrap()
}

/// Submits a transaction of `key` to `node`, over the administrator's connection. `None` if its sender is rejected.
async fn submit(network: &Processes, node: &Endpoint, key: &SecretKey, operations: Vec<Operation>) -> Option<Outcome> {
    let client = client_at(node, &edits::administrator());
    let expires_at = network.now().plus(SHORT_LIFETIME_MS - 1_000);
    let signed = fixture::signed_by(key, network.genesis.network_id(), expires_at, operations);
    let request = RequestBody::Submit { transaction: signed.bytes().to_vec() };
    let outcome =
        wait_for_async("the node decides", async || match client.call_node(node.slot, request.clone(), WAIT).await {
            Ok(ResponseBody::Executed(status)) => Ok(Some(status.outcome)),
            Ok(ResponseBody::Rejected(Rejection::UnknownMember)) => Ok(None),
            other => Err(other),
        })
        .await;
    client.close().await;
    outcome
}

/// Gives the member its key number `before + 1` through `node`. Returns the key that this replaces.
async fn rotate(network: &mut Processes, node: &Endpoint, before: u8) -> SecretKey {
    let new = fixture::key(150 + before);
    let edit = edits::edit(&network.genesis, before.into(), Some(&new));
    assert_eq!(submit(network, node, &edits::administrator(), edit).await, Some(Outcome::Applied));
    std::mem::replace(&mut network.client_key, new)
}

async fn is_refused(client: &Client, node: &Endpoint) -> bool {
    match client.call_node(node.slot, RequestBody::Status, WAIT).await {
        Ok(_) => false,
        Err(ClientError::Refused { code: CloseCode::Stranger, .. }) => true,
        Err(error) => panic!("{}: {error}", node.name),
    }
}

/// Waits until `node` answers a linearizable read. From then on it must accept the current key, and not `old`.
async fn assert_replaced(network: &Processes, node: &Endpoint, old: &SecretKey) {
    let administrator = client_at(node, &edits::administrator());
    wait_for_async("the node is up to date", async || {
        match administrator.call_node(node.slot, RequestBody::Membership, WAIT).await {
            Ok(ResponseBody::Block { .. }) => Ok(()),
            other => Err(other),
        }
    })
    .await;
    administrator.close().await;
    for (key, is_in_force) in [(old, false), (&network.client_key, true)] {
        let client = client_at(node, key);
        assert_eq!(is_refused(&client, node).await, !is_in_force, "{}", node.name);
        client.close().await;
        let outcome = submit(network, node, key, vec![fixture::put("default", "key", "value")]).await;
        assert_eq!(outcome, is_in_force.then_some(Outcome::Applied), "{}", node.name);
    }
}

/// Backs `source` up, and starts a new node from that backup.
async fn restore(network: &mut Processes, source: &Endpoint) -> Endpoint {
    let administrator = client_at(source, &edits::administrator());
    let backup_dir = wait_for_async("the backup is made", async || {
        match administrator.call_node(source.slot, RequestBody::Backup { id: [1; 16] }, WAIT).await {
            Ok(ResponseBody::Backup(BackupState::Made { dir, .. })) => Ok(dir),
            other => Err(other),
        }
    })
    .await;
    let node = network.count();
    let file = network.join(|_| {});
    std::fs::remove_dir_all(network.dir(node)).unwrap();
    let options = InitOptions {
        dir: network.dir(node),
        name: file.name,
        listen: file.address.parse().unwrap(),
        address: file.address,
        passphrase: None,
    };
    let genesis = network.dir(0).join(GENESIS_FILE);
    let file = backup::restore(Path::new(&backup_dir), &genesis, &options, &mut |_, _| ()).unwrap().public;
    let slot = add(network, &network.client(), &file).await;
    network.launch(node);
    endpoint(slot, &file)
}

/// With `None`, the nodes run the chain's own engine.
async fn check_edits(engine: Option<EngineKind>) {
    let mut network = Processes::make_forgetful(3, |config| {
        config.history.keep_blocks = 5;
        config.history.snapshot_blocks = 1_000_000;
    });
    for node in 0..3 {
        engine.into_iter().for_each(|engine| network.set_engine(node, engine));
        network.launch(node);
    }
    let nodes = Vec::from_iter(network.genesis.membership().nodes.iter().map(Endpoint::from));
    let slots = network.founders();
    let listed = network.client_key.clone();
    let governor = Governor::new(&network, network.client());
    network.converged(&governor.client).await;
    governor.apply(vec![governor.upgrade(Level::OWN_MEMBERS)]).await;
    let early = edits::edit(&network.genesis, 0, None);
    assert_eq!(submit(&network, &nodes[0], &edits::administrator(), early).await, None);
    governor.approve(edits::delegation()).await;

    // The leader and both followers each take an edit.
    for (before, node) in (0..).zip(&nodes) {
        let connected = client_at(node, &network.client_key);
        assert!(!is_refused(&connected, node).await);
        let old = rotate(&mut network, node, before).await;
        assert!(is_refused(&connected, node).await, "its connection ends before the edit is reported");
        for node in &nodes {
            assert_replaced(&network, node, &old).await;
        }
    }
    network.kill(1);
    network.launch(1);
    assert_replaced(&network, &nodes[1], &listed).await;

    // The last node misses an edit whose block the others then prune, so it learns of it from a snapshot.
    let missed = network.converged(&network.client()).await[0].tip.height;
    network.stop(2);
    let old = rotate(&mut network, &nodes[0], 3).await;
    let client = network.client();
    grow(&network, &client, &slots[..2], 20).await;
    network.stop_and_skip_replay_window();
    (0..2).for_each(|node| network.launch(node));
    grow(&network, &client, &slots[..2], 1).await;
    let has_pruned = |node| network.deleted_below(node) > missed.plus(10);
    network.wait_until("the others have pruned", || (0..2).all(has_pruned));
    network.stop_all();
    (0..3).for_each(|node| network.launch(node));
    wait_for_async("the node takes a snapshot", async || {
        grow(&network, &client, &slots[..2], 1).await;
        network.logged(2).contains("state sync complete").then_some(()).ok_or("it has not")
    })
    .await;
    for node in &nodes {
        assert_replaced(&network, node, &old).await;
    }

    let restored = restore(&mut network, &nodes[0]).await;
    assert_replaced(&network, &restored, &listed).await;
    network.assert_no_peer_is_blamed();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_key_in_force_is_accepted_after_an_edit_a_kill_pruning_a_snapshot_and_a_restore() {
    check_edits(None).await;
    if !quipu_testkit::is_bft() {
        check_edits(Some(EngineKind::Paxos)).await;
    }
}
