//! The acceptor: which connections are accepted, and the reason given to those that are rejected.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::protocol::{
    CLIENT_ALPN, CloseCode, MAX_REQUEST_BYTES, Rejection, Request, RequestBody, Response, ResponseBody, Unavailable,
};
use quipu_client::transport::frame::{FrameReader, framed};
use quipu_client::transport::tls::SERVER_NAME;
use quipu_consensus::output::StreamClass;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{NetworkId, Slot};
use rustls::client::Resumption;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{Echo, Held, Node, Raw, clock, directory_of, key, loopback, network_id, pair, peer_at, preamble_to};
use crate::network::{ConnectionDirectory, NetworkSettings};
use crate::protocol::peer::{BULK_ALPN, MAX_PEER_FRAME_BYTES, PEER_ALPN, PEER_VERSION, PeerFrame, Preamble};

const MEMBER: u32 = 100;
const STRANGER: u32 = 200;

/// Node 5, which knows peers 1 and 9 (which are not running) and one member.
fn node() -> Node {
    Node::start_at(loopback(), 5, directory(), Arc::new(Echo))
}

fn directory() -> ConnectionDirectory {
    ConnectionDirectory {
        peers: [1, 9].map(|slot| peer_at(slot, "127.0.0.1:9".to_owned())).into(),
        ..directory_of(&[MEMBER])
    }
}

async fn request_status(stream: &mut quinn::SendStream, number: u64) {
    let call = RequestBody::Status;
    stream.write_all(&framed(&Request { number, call })).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_gets_no_stream_and_no_answer_whatever_it_speaks() {
    let node = node();
    for alpn in [CLIENT_ALPN, PEER_ALPN, BULK_ALPN] {
        let raw = Raw::connect(&node, STRANGER, alpn).await;
        assert!(raw.connection.open_bi().await.is_err(), "no stream of its own");
        assert!(raw.connection.open_uni().await.is_err(), "no stream of its own");
        assert!(raw.connection.accept_uni().await.is_err(), "no stream from the node");
        assert_eq!(raw.code().await, Some(CloseCode::Stranger));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_no_peers_and_peers_no_members() {
    let node = node();
    for (who, alpn, code) in [
        (MEMBER, PEER_ALPN, CloseCode::Stranger),
        (MEMBER, BULK_ALPN, CloseCode::Stranger),
        (1, CLIENT_ALPN, CloseCode::Stranger),
        // This node dials peer 9, not the other way round.
        (9, PEER_ALPN, CloseCode::Protocol),
        // A bulk connection of no session.
        (1, BULK_ALPN, CloseCode::Replaced),
    ] {
        let raw = Raw::connect(&node, who, alpn).await;
        if code == CloseCode::Replaced {
            raw.say(&[framed(&preamble_to(5)), framed(&[0_u8; 32])].concat()).await;
        }
        assert_eq!(raw.code().await, Some(code), "{who} over {alpn:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_protocol_or_another_key_ends_in_the_handshake() {
    let node = node();
    for (expected, alpn) in [(5, b"quipu-client/9".as_slice()), (6, CLIENT_ALPN)] {
        let connecting = Raw::dial(node.network.local_addr(), Raw::tls(MEMBER, expected, alpn));
        assert!(connecting.await.is_err());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_preamble_of_another_network_version_or_node_is_refused() {
    let mut node = node();
    let mistakes: [fn(&mut Preamble); 4] = [
        |preamble| preamble.network = NetworkId(Hash::from_bytes([8; 32])),
        |preamble| preamble.version = PEER_VERSION + 1,
        |preamble| preamble.from = Slot(2),
        |preamble| preamble.to = Slot(6),
    ];
    for mistake in mistakes {
        let mut wrong = preamble_to(5);
        mistake(&mut wrong);
        let raw = Raw::connect(&node, 1, PEER_ALPN).await;
        let _stream = raw.say(&framed(&wrong)).await;
        assert_eq!(raw.code().await, Some(CloseCode::Protocol), "{wrong:?}");
    }
    assert!(node.events.try_recv().is_err(), "it was never up");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_frame_closes_the_session() {
    let mut node = node();
    let announced = u32::try_from(MAX_PEER_FRAME_BYTES + 1).unwrap().to_be_bytes();
    let mut trailing = framed(&clock(1)).to_vec();
    trailing.push(0);
    trailing[3] += 1;
    for wrong in [announced.to_vec(), vec![0, 0, 0, 1, 99], vec![0, 0, 0, 0], trailing] {
        let raw = Raw::connect(&node, 1, PEER_ALPN).await;
        let mut stream = raw.say(&framed(&preamble_to(5))).await;
        let session = node.up().await;
        stream.write_all(&framed(&clock(7))).await.unwrap();
        assert_eq!(node.frame(session).await, clock(7));
        stream.write_all(&wrong).await.unwrap();
        assert_eq!(raw.code().await, Some(CloseCode::Protocol), "{wrong:?}");
        node.down(session).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_newer_connection_of_a_peer_replaces_the_older() {
    let mut node = node();
    let old = Raw::connect(&node, 1, PEER_ALPN).await;
    let _stream = old.say(&framed(&preamble_to(5))).await;
    let first = node.up().await;
    let new = Raw::connect(&node, 1, PEER_ALPN).await;
    let _other = new.say(&framed(&preamble_to(5))).await;
    node.down(first).await;
    assert!(node.up().await > first);
    assert_eq!(old.code().await, Some(CloseCode::Replaced));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_leaves_the_directory_is_disconnected() {
    let (mut one, first, mut two, second) = pair().await;
    let mut changed = two.address();
    changed.key = key(77).public();
    one.know(changed);
    one.down(first).await;
    two.down(second).await;

    let node = node();
    let raw = Raw::connect(&node, MEMBER, CLIENT_ALPN).await;
    let (mut stream, _answers) = raw.connection.open_bi().await.unwrap();
    request_status(&mut stream, 1).await;
    node.directory.send_replace(Arc::default());
    assert_eq!(raw.code().await, Some(CloseCode::Stranger));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_early_data_for_a_client_that_tries() {
    let node = node();
    let mut tls = Raw::tls(MEMBER, 5, CLIENT_ALPN);
    tls.resumption = Resumption::in_memory_sessions(16);
    tls.enable_early_data = true;
    let (endpoint, config) = Raw::parts(tls);
    for _ in 0..2 {
        let connecting = endpoint.connect_with(config.clone(), node.network.local_addr(), SERVER_NAME).unwrap();
        let Err(connecting) = connecting.into_0rtt() else {
            panic!("the node gave a ticket for early data");
        };
        let connection = connecting.await.unwrap();
        let (mut sending, receiving) = connection.open_bi().await.unwrap();
        request_status(&mut sending, 1).await;
        let mut answers = FrameReader::new(receiving, 1000);
        assert!(answers.next_value::<Response>().await.unwrap().is_some());
        // Time for a ticket, if there were one.
        sleep(Duration::from_millis(50)).await;
        connection.close(0_u32.into(), b"");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_beyond_the_cap_are_answered_busy() {
    let held = Arc::new(Held::default());
    let node = Node::start_at(loopback(), 5, directory_of(&[MEMBER]), Arc::<Held>::clone(&held));
    let raw = Raw::connect(&node, MEMBER, CLIENT_ALPN).await;
    let (mut sending, receiving) = raw.connection.open_bi().await.unwrap();
    let cap = u64::try_from(quipu_client::protocol::MAX_PENDING_REQUESTS).unwrap();
    for number in 0..cap + 10 {
        let call = if number % 2 == 0 { RequestBody::Status } else { RequestBody::Submit { transaction: vec![1] } };
        sending.write_all(&framed(&Request { number, call })).await.unwrap();
    }
    let mut answers = FrameReader::new(receiving, 1000);
    for _ in 0..10 {
        let response = answers.next_value::<Response>().await.unwrap().unwrap();
        assert!(response.number >= cap);
        match response.answer {
            ResponseBody::Unavailable(Unavailable::Busy) => assert_eq!(response.number % 2, 0),
            ResponseBody::Rejected(Rejection::Busy { retry_after_ms }) => {
                assert!(response.number % 2 == 1 && retry_after_ms > 0, "when to come again");
            }
            other => panic!("{other:?}"),
        }
    }
    held.release();
    let mut answered = BTreeSet::new();
    for _ in 0..cap {
        let response = answers.next_value::<Response>().await.unwrap().unwrap();
        assert_eq!(response.answer, ResponseBody::Pending);
        answered.insert(response.number);
    }
    assert_eq!(answered.len() as u64, cap);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_is_none_or_too_long_closes_the_connection() {
    let node = node();
    let announced = u32::try_from(MAX_REQUEST_BYTES + 1).unwrap().to_be_bytes();
    for wrong in [announced.to_vec(), vec![0, 0, 0, 2, 1, 99]] {
        let raw = Raw::connect(&node, MEMBER, CLIENT_ALPN).await;
        let (mut sending, _receiving) = raw.connection.open_bi().await.unwrap();
        sending.write_all(&wrong).await.unwrap();
        assert_eq!(raw.code().await, Some(CloseCode::Protocol));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_are_counted() {
    let mut settings = NetworkSettings::new(loopback(), Slot(5), network_id());
    settings.max_clients = 2;
    let node = Node::start_with(settings, directory(), Arc::new(Echo));
    let first = Raw::connect(&node, MEMBER, CLIENT_ALPN).await;
    let _one = first.connection.open_bi().await.unwrap();
    let second = Raw::connect(&node, MEMBER, CLIENT_ALPN).await;
    let _two = second.connection.open_bi().await.unwrap();
    let third = Raw::connect(&node, MEMBER, CLIENT_ALPN).await;
    assert_eq!(third.code().await, Some(CloseCode::Full));
    assert_eq!(node.network.clients(), 2);
    first.connection.close(0_u32.into(), b"");
    first.endpoint.wait_idle().await;
    let again = async {
        loop {
            let next = Raw::connect(&node, MEMBER, CLIENT_ALPN).await;
            if next.connection.open_bi().await.is_ok() {
                return;
            }
        }
    };
    timeout(Duration::from_secs(2), again).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_calls_are_answered_while_the_node_stops() {
    let held = Arc::new(Held::default());
    let node = Node::start_at(loopback(), 5, directory_of(&[MEMBER]), Arc::<Held>::clone(&held));
    let raw = Raw::connect(&node, MEMBER, CLIENT_ALPN).await;
    let (mut sending, receiving) = raw.connection.open_bi().await.unwrap();
    request_status(&mut sending, 4).await;
    let mut answers = FrameReader::new(receiving, 1000);
    held.wait_for_call().await;
    let stopping = tokio::spawn(node.stop(CloseCode::Stopping));
    sleep(Duration::from_millis(100)).await;
    held.release();
    assert_eq!(answers.next_value::<Response>().await.unwrap().unwrap().number, 4);
    assert_eq!(raw.code().await, Some(CloseCode::Stopping));
    drop(stopping.await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bulk_connection_joins_the_session_that_it_names_and_may_be_renewed() {
    let mut node = node();
    let main = Raw::connect(&node, 1, PEER_ALPN).await;
    let _stream = main.say(&framed(&preamble_to(5))).await;
    let session = node.up().await;
    let tag = main.session_tag();
    let hello = [framed(&preamble_to(5)), framed(&tag)].concat();
    let mut last = None;
    for number in 0..3 {
        let bulk = Raw::connect(&node, 1, BULK_ALPN).await;
        let mut stream = bulk.say(&hello).await;
        stream.write_all(&framed(&clock(number))).await.unwrap();
        assert_eq!(node.frame(session).await, clock(number));
        let answers = bulk.connection.accept_uni().await.unwrap();
        let mut answers = FrameReader::new(answers, 100_000);
        assert!(answers.next_value::<Preamble>().await.unwrap().is_some());
        assert_eq!(answers.next_value::<[u8; 32]>().await.unwrap(), Some(tag));
        assert!(node.send(1, session, StreamClass::Bulk, &clock(100 + number)));
        assert_eq!(answers.next_value::<PeerFrame>().await.unwrap(), Some(clock(100 + number)));
        // Its streams stay open: a finished one would end it for another reason.
        let old: Option<(Raw, _, _)> = last.replace((bulk, stream, answers));
        if let Some((old, ..)) = old {
            assert_eq!(old.code().await, Some(CloseCode::Replaced));
        }
    }
    main.connection.close(0_u32.into(), b"");
    node.down(session).await;
    assert_eq!(last.unwrap().0.code().await, Some(CloseCode::Replaced), "it ends with its session");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_handshakes_passes() {
    let mut settings = NetworkSettings::new(loopback(), Slot(5), network_id());
    settings.max_handshakes = 2;
    let node = Node::start_with(settings, directory(), Arc::new(Echo));
    let address = node.network.local_addr();
    let stranger = |tls| async move { u32::from(Raw::dial(address, tls).await.is_ok()) };
    let flood = JoinSet::from_iter((0..40).map(|_| stranger(Raw::tls(STRANGER, 5, CLIENT_ALPN))));
    let through: u32 = flood.join_all().await.into_iter().sum();
    println!("{through} of 40 strangers finished a handshake");
    // A client's handshake ends before the node's does, so the strangers may hold both permits until their timeout.
    let admitted = async {
        loop {
            match Raw::dial(address, Raw::tls(MEMBER, 5, CLIENT_ALPN)).await {
                Ok(member) => return member,
                Err(_) => sleep(Duration::from_millis(50)).await,
            }
        }
    };
    let member = timeout(Duration::from_secs(30), admitted).await;
    let member = member.expect("the flood leaked the handshake permits");
    assert!(member.connection.open_bi().await.is_ok());
}
