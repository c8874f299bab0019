//! The levels that peers report, and the fence against those below the level of the log.

use std::time::Duration;

use quinn::ConnectionError;
use quipu_client::protocol::CloseCode;
use quipu_client::transport::frame::{FrameReader, framed};
use quipu_consensus::output::StreamClass;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Slot, TransactionId};
use quipu_ledger::governance::Level;
use tokio::time::timeout;

use super::{Node, Raw, clock, pair, preamble_to};
use crate::compat::in_event_loop::pass_upgrade_refusals;
use crate::event_loop::port::LoopPort;
use crate::inbox::LoopInput;
use crate::network::fence::UPGRADE_NEEDED;
use crate::protocol::peer::{BULK_ALPN, PEER_ALPN, Preamble, encode_frame};
use crate::protocol::peer_extension::{ExtendedPeerFrame, PEER_ALPN_2, UpgradeBlockers};
use crate::replica::Input;

/// Node 2, which waits for node 1 to dial it.
pub(super) fn acceptor() -> Node {
    let node = Node::start(2);
    node.know(Node::start(1).address());
    node
}

pub(super) fn preamble() -> Vec<u8> {
    framed(&preamble_to(2)).to_vec()
}

pub(super) fn refusal() -> ExtendedPeerFrame {
    let blockers = UpgradeBlockers { level: Level(1), too_old: vec![Slot(3)], disconnected: Vec::new() };
    ExtendedPeerFrame::UpgradeRefused(TransactionId(Hash::ZERO), blockers)
}

async fn assert_fenced(raw: &Raw, required: u32, level: u32) {
    let closed = timeout(Duration::from_secs(20), raw.connection.closed()).await.unwrap();
    let ConnectionError::ApplicationClosed(close) = closed else {
        panic!("{closed}");
    };
    let reason = format!(
        "upgrade needed: the chain is at protocol level {required}, and the node in slot 1 implements only \
         level {level}"
    );
    assert_eq!((close.error_code, close.reason), (UPGRADE_NEEDED, reason.into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn current_nodes_report_their_level_and_exchange_extended_frames() {
    let (one, first, mut two, second) = pair().await;
    let peers = one.network.peers();
    assert_eq!(peers.levels(), [(Slot(2), Level::HIGHEST)]);
    assert_eq!(two.network.peers().level(Slot(1), second), Some(Level::HIGHEST));
    peers.require_level(Level::HIGHEST);
    let (port, inputs) = LoopPort::new();
    two.network.peers().set_released_loop(pass_upgrade_refusals(port));
    for frame in [refusal().encode(), encode_frame(&clock(1))] {
        assert!(peers.send(Slot(2), first, StreamClass::Control, frame));
    }
    assert_eq!(two.frame(second).await, clock(1));
    let Ok((LoopInput::Replica(Input::UpgradeRefused { from, session, id, blockers }), _)) = inputs.try_recv() else {
        panic!("the refusal has not reached the released event loop");
    };
    assert_eq!((from, session, ExtendedPeerFrame::UpgradeRefused(id, blockers)), (Slot(1), second, refusal()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_peer_is_closed_and_refused_until_the_fence_lifts() {
    let mut node = acceptor();
    let peers = node.network.peers();
    let main = Raw::connect(&node, 1, PEER_ALPN).await;
    let _stream = main.say(&preamble()).await;
    let session = node.up().await;
    assert_eq!(peers.level(Slot(1), session), Some(Level::INITIAL));
    assert!(peers.send(Slot(1), session, StreamClass::Control, encode_frame(&clock(7))));
    let mut control = FrameReader::new(main.connection.accept_uni().await.unwrap(), 100);
    control.next_value::<Preamble>().await.unwrap();
    assert_eq!(control.next_value().await.unwrap(), Some(clock(7)), "no level on /1");

    let tag = main.session_tag();
    let greeting = [preamble(), framed(&tag).to_vec(), framed(&clock(1)).to_vec()].concat();
    let bulk = Raw::connect(&node, 1, BULK_ALPN).await;
    let _bulk_stream = bulk.say(&greeting).await;
    assert_eq!(node.frame(session).await, clock(1));

    peers.require_level(Level(1));
    assert!(!peers.send(Slot(1), session, StreamClass::Log, encode_frame(&clock(2))));
    assert_fenced(&main, 1, 0).await;
    assert_fenced(&bulk, 1, 0).await;
    node.down(session).await;
    assert_fenced(&Raw::connect(&node, 1, PEER_ALPN).await, 1, 0).await;
    let bulk = Raw::connect(&node, 1, BULK_ALPN).await;
    let _bulk_stream = bulk.say(&greeting).await;
    assert_eq!(bulk.code().await, Some(CloseCode::Replaced));

    peers.require_level(Level::INITIAL);
    let main = Raw::connect(&node, 1, PEER_ALPN).await;
    let mut stream = main.say(&preamble()).await;
    node.up().await;
    let extended = refusal().encode();
    let length = u32::try_from(extended.len()).unwrap().to_be_bytes();
    stream.write_all(&[&length[..], &extended].concat()).await.unwrap();
    assert_eq!(main.code().await, Some(CloseCode::Protocol), "no extended frames on /1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_reported_level_decides_whether_a_peer_may_connect() {
    let mut node = acceptor();
    node.network.peers().require_level(Level(5));
    let greeting = |level| [preamble(), framed(&Level(level)).to_vec()].concat();
    let lower = Raw::connect(&node, 1, PEER_ALPN_2).await;
    let _stream = lower.say(&greeting(4)).await;
    assert_fenced(&lower, 5, 4).await;

    let garbled = Raw::connect(&node, 1, PEER_ALPN_2).await;
    let _stream = garbled.say(&[preamble(), framed(&u64::MAX).to_vec()].concat()).await;
    assert_eq!(garbled.code().await, Some(CloseCode::Protocol));

    let higher = Raw::connect(&node, 1, PEER_ALPN_2).await;
    let _stream = higher.say(&greeting(6)).await;
    let session = node.up().await;
    assert_eq!(node.network.peers().level(Slot(1), session), Some(Level(6)));
}
