//! The frames of `quipu-peer/3`: their fixed encoding, their limits, and changed bytes.

use std::sync::Arc;

use crate::event_loop::peer_inbound::{Route, route_frame};
use crate::protocol::any_frame::AnyFrame;
use crate::protocol::peer::{MAX_PEER_FRAME_BYTES, decode_frame};
use crate::protocol::peer_extension::ExtendedPeerFrame;
use crate::protocol::peer_v3::PeerFrameV3;
use crate::storage::corruption::CorruptionReporter;
use crate::validation::MessageValidator;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use quipu_consensus::block::Configuration;
use quipu_consensus::engine::EngineKind;
use quipu_consensus::input::SessionId;
use quipu_consensus::message::{VoteRequest, Watermark, Welcome};
use quipu_consensus::paxos_message::{HeartbeatReply, PaxosMessage, Promise, Suffix, SuffixRequest};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot, Term};
use quipu_ledger::rules::ChainTip;

use crate::tests::cluster::Cluster;

const fn id(n: u8) -> BlockId {
    BlockId { height: Height(n as u64), term: Term(3), hash: Hash::from_bytes([n; 32]) }
}

/// A piece with one block of `length` bytes, which do not decode.
fn piece(length: usize) -> PeerFrameV3 {
    PeerFrameV3::Paxos(PaxosMessage::Suffix(Suffix {
        target: id(9),
        end: Some(Height(8)),
        previous: id(7),
        blocks: vec![vec![0xff; length].into()],
        commit: id(6),
    }))
}

/// A frame of each kind, and its bytes.
fn frames() -> Vec<(PeerFrameV3, Vec<u8>)> {
    let encoded = |n: u8| [&[n, 3][..], &[n; 32]].concat();
    let reply = HeartbeatReply {
        round: 1,
        term: Term(4),
        commit: id(6),
        membership: Height(2),
        leader: Some(Slot(7)),
        leader_reach: None,
        reach: 5,
        is_active: true,
        would_promise: false,
        plans_takeover: true,
        is_link_busy: false,
    };
    let prepare = VoteRequest { term: Term(4), round: 5, last: id(7), membership: Height(2), transfer: true };
    let promise = Promise { ballot: Term(4), accepted_round: Term(3), tip: id(9) };
    let welcome = Welcome {
        nonce: 8,
        term: Term(4),
        tip: id(9),
        takes_part: true,
        remembered: Watermark { start: 2, vote: Term(4), accepted: id(7), accepted_in: Term(3) },
        membership: (Height(2), Configuration { voters: [Slot(1), Slot(5)].into(), ..Configuration::default() }),
    };
    let origin = Slot(1);
    let responder = Slot(5);
    let target = id(9);
    let after = id(7);
    let small = [
        (PaxosMessage::HeartbeatRequest { round: 300 }, vec![vec![0, 0xac, 2]]),
        (PaxosMessage::HeartbeatReply(reply), vec![vec![1, 1, 4], encoded(6), vec![2, 1, 7, 0, 5, 1, 0, 1, 0]]),
        (PaxosMessage::Prepare(prepare), vec![vec![2, 4, 5], encoded(7), vec![2, 1]]),
        (PaxosMessage::Promise(promise), vec![vec![3, 4, 3], encoded(9)]),
        (PaxosMessage::SuffixRequest(SuffixRequest { target, after }), vec![vec![4], encoded(9), encoded(7)]),
        (PaxosMessage::RelayedHello { origin, nonce: 8 }, vec![vec![6, 1, 8]]),
        (
            PaxosMessage::RelayedWelcome { origin, responder, welcome },
            vec![vec![7, 1, 5, 8, 4], encoded(9), vec![1, 2, 4], encoded(7), vec![3, 2, 2, 1, 5, 0, 0]],
        ),
    ];
    let suffix = vec![vec![5], encoded(9), vec![1, 8], encoded(7), vec![1, 0xc8, 1], vec![0xff; 200], encoded(6)];
    let frames = small.map(|(message, parts)| (PeerFrameV3::Paxos(message), parts));
    let frames = frames.into_iter().chain([(piece(200), suffix)]);
    frames.map(|(frame, parts)| (frame, [vec![0x7e, 0], parts.concat()].concat())).collect()
}

#[test]
fn the_encoding_is_fixed_and_is_no_frame_of_an_older_version() {
    for (frame, bytes) in frames() {
        assert_eq!(frame.encode(), bytes, "{frame:?}");
        assert_eq!(PeerFrameV3::decode(&bytes), Some(Ok(frame)));
        assert!(decode_frame(&bytes).is_err() && ExtendedPeerFrame::decode(&bytes).is_none());
    }
}

#[test]
fn a_frame_that_is_too_long_or_has_a_block_that_is_too_short_is_refused() {
    let longest = MAX_PEER_FRAME_BYTES - (piece(3 << 20).encode().len() - (3 << 20));
    for (length, is_valid) in [(199, false), (longest, true), (longest + 1, false)] {
        assert_eq!(PeerFrameV3::decode(&piece(length).encode()).unwrap().is_ok(), is_valid);
    }
}

#[test]
fn a_raft_node_drops_a_piece_without_decoding_its_blocks() {
    let cluster = Cluster::start(1);
    let stored = CorruptionReporter::new(cluster.store(0).clone(), crossbeam_channel::unbounded().0);
    let validate = |engine| {
        let tip: Arc<ChainTip> = Arc::new(cluster.chain_tip(0));
        let validator = MessageValidator::new(Slot(1), Arc::default(), tip, std::iter::empty());
        route_frame(&mut validator.with_engine(engine), &stored, Slot(2), SessionId(1), AnyFrame::V3(piece(200)))
    };
    assert!(matches!(validate(EngineKind::Raft), Route::Ignored));
    assert!(matches!(validate(EngineKind::Paxos), Route::Faulty(_)));
}

proptest! {
    #[test]
    fn changed_bytes_are_refused_or_are_the_only_encoding_of_a_frame(
        (_, mut bytes) in select(frames()),
        changes in prop::collection::vec(any::<(Index, u8)>(), 1..4),
        cut: Option<Index>,
        tail in prop::collection::vec(any::<u8>(), 0..2),
    ) {
        for (index, byte) in changes {
            *index.get_mut(&mut bytes) = byte;
        }
        bytes.truncate(cut.map_or(usize::MAX, |cut| cut.index(bytes.len())));
        bytes.extend(tail);
        if let Some(Ok(frame)) = PeerFrameV3::decode(&bytes) {
            prop_assert_eq!(frame.encode(), bytes);
        }
    }
}
