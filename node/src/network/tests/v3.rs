//! Frames of `quipu-peer/3` between current nodes, and towards older ones.

use std::sync::Arc;
use std::time::Duration;

use quipu_client::protocol::CloseCode;
use quipu_client::transport::frame::{FrameReader, framed};
use quipu_consensus::output::StreamClass;
use quipu_consensus::paxos_message::PaxosMessage;
use quipu_crypto::id::Slot;
use quipu_ledger::governance::Level;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::levels::{acceptor, preamble, refusal};
use super::{Echo, Node, Raw, clock, directory_with, key, loopback, network_id, peer_at};
use crate::network::{InboundKind, InboundSender, Network, NetworkSettings, Peers, QuotaSender};
use crate::protocol::any_frame::AnyFrame;
use crate::protocol::peer::{PEER_ALPN, Preamble, encode_frame};
use crate::protocol::peer_extension::PEER_ALPN_2;
use crate::protocol::peer_v3::PeerFrameV3;

const fn heartbeat(round: u64) -> PeerFrameV3 {
    PeerFrameV3::Paxos(PaxosMessage::HeartbeatRequest { round })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_of_all_versions_arrive_in_the_order_of_their_stream() {
    let mut sender = Node::start(1);
    let (_directory, directory) = watch::channel(Arc::new(directory_with(sender.address())));
    let (events, mut inbound) = mpsc::unbounded_channel();
    let peers = Peers::new(Level::INITIAL);
    let events = InboundSender::PerPeer(QuotaSender::new(move |event, _| events.send(event).is_ok()));
    let settings = NetworkSettings::new(loopback(), Slot(2), network_id());
    let receiver =
        Network::start_with(peers, settings, &key(2), directory, events, Arc::new(Echo), Default::default()).unwrap();
    sender.know(peer_at(2, receiver.local_addr().to_string()));
    let session = sender.up().await;
    let frames = || (0..300).flat_map(|n| [heartbeat(n).encode(), refusal().encode(), encode_frame(&clock(n))]);
    for frame in frames() {
        assert!(sender.network.peers().send(Slot(2), session, StreamClass::Log, frame));
    }
    let mut next = async || timeout(Duration::from_secs(20), inbound.recv()).await.unwrap().unwrap();
    assert!(matches!(next().await.kind, InboundKind::Up));
    for expected in frames() {
        let InboundKind::Frame { frame, .. } = next().await.kind else { panic!("the session has ended") };
        let received = match *frame {
            AnyFrame::V1(frame) => encode_frame(&frame),
            AnyFrame::V2(frame) => frame.encode(),
            AnyFrame::V3(frame) => frame.encode(),
        };
        assert_eq!(received, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_peer_gets_no_frame_of_version_3_and_may_send_none() {
    let mut node = acceptor();
    let peers = node.network.peers();
    for (alpn, level) in [(PEER_ALPN, Vec::new()), (PEER_ALPN_2, framed(&Level::HIGHEST).to_vec())] {
        let older = Raw::connect(&node, 1, alpn).await;
        let mut stream = older.say(&[&preamble()[..], &level].concat()).await;
        let session = node.up().await;
        assert!(!peers.send(Slot(1), session, StreamClass::Control, heartbeat(1).encode()));
        assert!(peers.send(Slot(1), session, StreamClass::Control, encode_frame(&clock(7))));
        let mut control = FrameReader::new(older.connection.accept_uni().await.unwrap(), 100);
        control.next_value::<Preamble>().await.unwrap();
        if !level.is_empty() {
            control.next_value::<Level>().await.unwrap();
        }
        assert_eq!(control.next_value().await.unwrap(), Some(clock(7)));

        stream.write_all(&framed(&(0x7e_u8, heartbeat(1)))).await.unwrap();
        assert_eq!(older.code().await, Some(CloseCode::Protocol));
        node.down(session).await;
    }
}
