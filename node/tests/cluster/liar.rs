//! Equivocation on a real network: the test uses one node's key to show the others a second history. They identify the
//! node, store verifiable evidence, and continue.

use std::collections::BTreeSet;
use std::future::{Future, ready};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::Client;
use quipu_client::protocol::{CloseCode, RequestBody, ResponseBody, Unavailable};
use quipu_consensus::output::StreamClass;
use quipu_crypto::id::Slot;
use quipu_crypto::key::SecretKey;
use quipu_ledger::block::Block;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::evidence::{Evidence, SignedHeader};
use quipu_ledger::vote::EngineId;
use quipu_node::network::{ConnectionDirectory, Network, NetworkSettings, PeerAddress, PeerEvent};
use quipu_node::protocol::peer::{PeerFrame, encode_frame};
use tokio::sync::{mpsc, watch};

use crate::false_node::Respond;
use crate::processes::{Processes, fetch_block};

const WAIT: Duration = Duration::from_secs(10);

/// A block that `proposer` made, as any member can read it.
async fn block_by(client: &Client, proposer: Slot) -> Block {
    let mut height = None;
    loop {
        let block = fetch_block(client, RequestBody::Block { height }, WAIT).await.unwrap();
        if block.header().proposer == proposer {
            return block;
        }
        height = block.header().height.previous();
    }
}

/// The same place in another history, signed with the node's own key.
fn another(block: &Block, key: &SecretKey) -> PeerFrame {
    let mut header = block.header().clone();
    header.time = header.time.next();
    let hash = header.hash();
    let certificate = Certificate {
        engine: EngineId::Raft,
        view: header.term,
        height: header.height,
        hash,
        membership: header.membership,
        signatures: Vec::new(),
    };
    let signature = key.sign(&hash);
    PeerFrame::Certified {
        certificate: Box::new(certificate),
        header: Some(Box::new(SignedHeader { header, signature })),
    }
}

/// Connects to the peers of `node` with its key, from the address `listen`.
pub(crate) fn impersonate(
    network: &Processes,
    node: usize,
    listen: SocketAddr,
) -> (Network, mpsc::Receiver<PeerEvent>) {
    let membership = network.genesis.membership();
    let own = &membership.nodes[node];
    let key = network.node_key(node);
    let peers = membership.nodes.iter().filter(|peer| peer.slot != own.slot);
    let directory = ConnectionDirectory {
        peers: peers
            .map(|peer| PeerAddress { slot: peer.slot, key: peer.key, address: peer.address.clone() })
            .collect(),
        members: BTreeSet::new(),
    };
    let settings = NetworkSettings::new(listen, own.slot, network.genesis.network_id());
    let (events, heard) = mpsc::channel(64);
    let (_, directory) = watch::channel(Arc::new(directory));
    // The adversary serves no clients.
    let silent = Respond(|_| ready(ResponseBody::Unavailable(Unavailable::Busy)));
    let listens = Network::start(settings, &key, directory, events, Arc::new(silent)).unwrap();
    (listens, heard)
}

/// Takes the place of a node that does not run, and sends `frame` to every peer that connects, until `done`.
async fn speak_as(network: &Processes, node: usize, frame: &PeerFrame, done: impl Future<Output = ()>) {
    let address = &network.genesis.membership().nodes[node].address;
    let (listens, mut heard) = impersonate(network, node, address.parse().unwrap());
    let peers = listens.peers();
    let frame = encode_frame(frame);
    let speaks = async {
        while let Some(event) = heard.recv().await {
            if let PeerEvent::Up { slot, session } = event {
                assert!(peers.send(slot, session, StreamClass::Control, frame.clone()));
            }
        }
    };
    tokio::select! {
        () = speaks => panic!("the adversary hears nothing any more"),
        () = done => {}
    }
    listens.close(CloseCode::Stopping).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_signs_a_second_history_is_named_by_all_others_and_they_go_on() {
    let mut network = Processes::start(3);
    network.lies = true;
    let client = network.client();
    let leader = network.converged(&client).await[0].leader.unwrap();
    let first = network.put("key", "first history");
    client.submit(&first, WAIT).await.unwrap();
    let own = block_by(&client, leader).await;
    let nodes = &network.genesis.membership().nodes;
    let liar = nodes.iter().position(|node| node.slot == leader).unwrap();
    let name = nodes[liar].name.clone();
    network.kill(liar);
    let key = network.node_key(liar);

    let others: Vec<usize> = (0..3).filter(|node| *node != liar).collect();
    let named = async {
        for node in &others {
            let status = network.status_of(&client, *node, "accusing", |status| !status.accused.is_empty());
            let accused = status.await.accused.remove(0);
            assert_eq!(accused.slot, leader);
            let evidence = Evidence::decode(&std::fs::read(&accused.file).unwrap()).unwrap();
            let guilty = evidence.verify(&network.genesis.block()).unwrap();
            assert_eq!((guilty.node.node.as_str(), guilty.to_string()), (name.as_str(), accused.lie));
        }
    };
    speak_as(&network, liar, &another(&own, &key), named).await;
    let second = network.put("key", "the only history");
    let answer = client.submit(&second, WAIT).await.unwrap();
    assert!(matches!(answer, ResponseBody::Executed(_)), "{answer:?}");

    // A node that starts again knows still what it can prove.
    network.stop(others[0]);
    network.launch(others[0]);
    let status = network.status_of(&client, others[0], "accusing still", |status| !status.accused.is_empty());
    assert_eq!(status.await.accused[0].slot, leader);
    client.close().await;
}
