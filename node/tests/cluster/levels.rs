//! Upgrades of real nodes: who blocks one, writes during one, and the fences against older programs afterwards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quipu_client::protocol::{
    ChangeRejection, ExtendedRequestBody, Rejection, RequestBody, ResponseBody, SyncRequest, SyncResponse, Unavailable,
};
use quipu_client::transport::tls::{SERVER_NAME, TlsIdentity};
use quipu_client::{Client, ClientSettings, Endpoint, ReadOptions};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::SecretKey;
use quipu_fixtures::generated::names::put_bytes;
use quipu_ledger::asset::AssetAction;
use quipu_ledger::governance::{Level, system_namespace};
use quipu_ledger::policy::Detail;
use quipu_node::config::ConfigFile;
use quipu_node::protocol::peer::PEER_ALPN;
use quipu_testkit::wait_for_async;

use crate::governed::{Governor, WAIT, account, instruct, name, namespace, payment};
use crate::operations::{wait_for, watched};
use crate::processes::Processes;
use crate::snapshot::{add, client_of, endpoint};

/// Waits until the node in `slot` is connected to exactly these peers.
async fn wait_for_peers(client: &Client, slot: Slot, peers: &[Slot]) {
    let expected = Vec::from_iter(peers.iter().map(|peer| (*peer, Level::HIGHEST)));
    wait_for_async("the node is connected to its peers", async || {
        let levels = client.node_levels(slot, WAIT).await.unwrap().unwrap();
        (levels.peers == expected).then_some(()).ok_or(levels)
    })
    .await;
}

/// Submits an upgrade to one node, which must refuse it because the node `absent` is not connected.
async fn assert_blocked(governor: &Governor, slot: Slot, absent: &str) {
    let transaction = governor.sign(vec![governor.upgrade(Level::POLICIES)]).bytes().to_vec();
    let response = governor.client.call_node(slot, RequestBody::Submit { transaction }, WAIT).await;
    let reason = format!(
        "the upgrade to protocol level 1 needs every node to implement it; not connected (start or remove): {absent}"
    );
    assert_eq!(response, Ok(ResponseBody::Refused(ChangeRejection::Invalid(reason))));
}

/// Dials `node` as a released node with `key` does, and checks that it is told to upgrade.
async fn assert_fences(node: &Endpoint, key: &SecretKey) {
    let (tls, _) = TlsIdentity::new(key).unwrap().client(node.key, PEER_ALPN).unwrap();
    let endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
    let config = quinn::ClientConfig::new(Arc::new(tls));
    let connecting = endpoint.connect_with(config, node.address.parse().unwrap(), SERVER_NAME);
    let reason = match connecting.unwrap().await {
        Ok(connection) => connection.closed().await,
        Err(error) => error,
    };
    let expected = "upgrade needed: the chain is at protocol level 1";
    assert!(reason.to_string().contains(expected), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_voter_blocks_an_upgrade_which_then_interrupts_no_writes_and_fences_released_nodes() {
    let (mut network, admin) = watched(3);
    (0..2).for_each(|node| network.launch(node));
    let governor = Governor::new(&network, network.client());
    let client = &governor.client;
    let slots = [1, 2, 3].map(Slot);
    for slot in &slots[..2] {
        assert_blocked(&governor, *slot, "node3").await;
    }
    wait_for(admin[0], "/version", 200, r#""required_level":0,"store_format":5"#);

    let junk = vec![put_bytes(system_namespace().as_str(), b"level/1", b"junk")];
    let rejection = Rejection::NotPermitted { operation: 0, namespace: system_namespace() };
    let response = client.submit(&governor.sign(junk.clone()), WAIT).await;
    assert_eq!(response, Ok(ResponseBody::Rejected(rejection)));

    let endpoints = Vec::from_iter(network.genesis.membership().nodes.iter().map(Endpoint::from));
    let peer = Client::new(endpoints.clone(), &network.node_key(0), ClientSettings::default()).unwrap();
    let supply = async |request| peer.call_node(slots[1], RequestBody::Supply(request), WAIT).await.unwrap();
    let first = Height(1);
    let last = Height(1);
    let blocks = SyncRequest::Blocks { first, last };
    assert!(matches!(supply(blocks.clone()).await, ResponseBody::Supply(_)));

    network.launch(2);
    for slot in slots {
        let peers = Vec::from_iter(slots.into_iter().filter(|peer| *peer != slot));
        wait_for_peers(client, slot, &peers).await;
    }
    let is_upgraded = AtomicBool::new(false);
    let writes = async {
        let mut after_upgrade = 0;
        while after_upgrade < 5 {
            let response = client.submit(&network.put("key", "value"), WAIT).await;
            assert!(matches!(response, Ok(ResponseBody::Executed(_))), "{response:?}");
            after_upgrade += usize::from(is_upgraded.load(Ordering::Relaxed));
        }
    };
    let upgrade = async {
        governor.apply(vec![governor.upgrade(Level::POLICIES)]).await;
        is_upgraded.store(true, Ordering::Relaxed);
    };
    tokio::join!(writes, upgrade);
    network.converged(client).await;
    assert!((0..3).all(|node| !network.logged(node).contains("refusing a peer")));
    let refused = governor.send(junk).await;
    assert_eq!(client.detail(&refused, WAIT).await, Ok(Some(Detail::Malformed)));
    let highest = Level::HIGHEST.0;
    let engine = quipu_testkit::engine("raft");
    let version = &format!(
        r#""chain_level":1,"engine":"{engine}","highest_level":{highest},"program":"quipu-node","required_level":1,"store_format":6"#
    );
    wait_for(admin[2], "/version", 200, version);
    wait_for(admin[2], "/metrics", 200, "\nquipu_chain_level 1\n");
    wait_for(admin[2], "/metrics", 200, &format!("\nquipu_highest_level {highest}\n"));

    for request in [SyncRequest::Image, SyncRequest::Chunk { hash: Hash::ZERO }, blocks] {
        let response = supply(request.clone()).await;
        let reason =
            "upgrade needed: the chain is at protocol level 1, and the requesting node implements only level 0";
        assert_eq!(response, ResponseBody::Unavailable(Unavailable::Invalid(reason.to_owned())));
        let level = Level::POLICIES;
        let call = ExtendedRequestBody::Supply { level, request };
        let response = peer.call_extended(call, Some(slots[1]), WAIT).await;
        assert!(matches!(response, Ok(ResponseBody::Supply(_))), "{response:?}");
    }
    let headers = supply(SyncRequest::Headers { first }).await;
    assert!(matches!(headers, ResponseBody::Supply(SyncResponse::Headers(_))));

    assert_fences(&endpoints[1], &network.node_key(0)).await;
    network.kill(2);
    network.launch(2);
    wait_for_peers(client, slots[2], &slots[..2]).await;
    assert_fences(&endpoints[2], &network.node_key(0)).await;
    wait_for(admin[2], "/version", 200, version);

    // With this directory the node begins a state sync, and stays in it while it waits for a peer.
    network.stop_all();
    std::fs::create_dir(network.dir(2).join("arrival")).unwrap();
    network.launch(2);
    let joining = network.in_role(client, 2, "joining").await;
    assert!(joining.arriving.is_some() && joining.disk.free > 0, "{joining:?}");
    let levels = client.node_levels(slots[2], WAIT).await.unwrap().unwrap();
    assert_eq!((levels.chain, levels.highest), (Level::POLICIES, Level::HIGHEST));
    assert_fences(&endpoints[2], &network.node_key(0)).await;
    wait_for(admin[2], "/version", 200, r#""store_format":6"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_learner_blocks_an_upgrade_and_a_later_one_joins_by_snapshot() {
    let eager = |config: &mut ConfigFile| config.history.snapshot_blocks = 5;
    let mut network = Processes::start(1);
    let governor = Governor::new(&network, network.client());
    let file = network.join(eager);
    let absent = add(&network, &governor.client, &file).await;
    assert_blocked(&governor, Slot(1), "node2").await;
    governor.change_membership(|membership| membership.nodes.retain(|node| node.slot != absent)).await;
    governor.open_bank(&["a", "b"], 100).await;
    let overdraft = instruct("1", AssetAction::Transfer(payment("a", "b", 101)));
    let refused = governor.send(overdraft).await;

    let file = network.join(eager);
    let slot = add(&network, &governor.client, &file).await;
    network.launch(2);
    let newcomer = client_of(&network, slot, &file);
    network.in_role(&newcomer, 2, "learner").await;
    assert!(network.logged(2).contains("state sync complete"));
    assert_eq!(newcomer.node_levels(slot, WAIT).await.unwrap().unwrap().chain, Level::POLICIES);
    let endpoint = endpoint(slot, &file);
    assert_fences(&endpoint, &network.node_key(0)).await;

    // The newcomer has not executed these blocks, so a client that knows both nodes reads from the founder.
    let detail = ExtendedRequestBody::Detail { version: refused.version };
    let unknown = newcomer.call_extended(detail, Some(slot), Duration::from_secs(1)).await;
    assert!(!matches!(unknown, Ok(ResponseBody::Proof { .. })), "{unknown:?}");
    let endpoints = vec![endpoint, Endpoint::from(&network.genesis.membership().nodes[0])];
    let both = Client::new(endpoints, &governor.key, ClientSettings::default()).unwrap();
    assert_eq!(both.detail(&refused, WAIT).await, Ok(Some(Detail::InsufficientFunds)));
    let assets = both.assets(&namespace("cash"), WAIT).await.unwrap().unwrap();
    let statement = assets.statement(&account("a"), &name("EUR"), &ReadOptions::default()).await;
    assert_eq!(statement.unwrap().unwrap().items.len(), 1);
}
