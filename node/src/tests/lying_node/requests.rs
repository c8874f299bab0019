//! A peer that asks for blocks as fast as it can.

use crate::limits::ENGINE_SETTINGS;
use crate::protocol::peer::{PeerFrame, encode_frame};
use crate::protocol::peer_v3::PeerFrameV3;
use quipu_consensus::engine::EngineKind;
use quipu_consensus::message::{Message, RepairRequest};
use quipu_consensus::paxos_message::{PaxosMessage, SuffixRequest};
use quipu_crypto::id::Height;

use crate::tests::cluster::{Cluster, Engines};
use crate::tests::genesis::Founding;

#[test]
fn requests_for_blocks_are_served_at_a_limited_rate() {
    let mut cluster = Cluster::with_engines(Founding::new(3), Engines::new(EngineKind::Paxos, ENGINE_SETTINGS));
    let leader = cluster.run_until_leader();
    cluster.run(200);
    cluster.take_over((leader + 1) % 3);
    let target = cluster.store(leader).tip();
    let after = cluster.store(leader).block_id(Height::ZERO).unwrap().unwrap();
    let request = PeerFrameV3::Paxos(PaxosMessage::SuffixRequest(SuffixRequest { target, after })).encode();
    let pieces = |cluster: &Cluster| {
        let delivered = cluster.engines.delivered.iter();
        delivered.filter(|(.., message)| matches!(message, PaxosMessage::Suffix(_))).count()
    };
    (0..200).for_each(|_| cluster.lie(&[leader], &request));
    assert_eq!(pieces(&cluster), 64);
    cluster.run(1_000);
    assert_eq!(pieces(&cluster), 65, "the last request is delayed, and not dropped");

    let height = target.height;
    let hash = target.hash;
    let want = encode_frame(&PeerFrame::Engine(Message::Want(RepairRequest { height, hash })));
    (0..200).for_each(|_| cluster.lie(&[leader], &want));
    let heard = cluster.liar().heard.iter();
    let found = heard.filter(|(_, frame)| matches!(frame, PeerFrame::Engine(Message::Found(_))));
    assert_eq!(found.count(), 39, "the rest of one second's requests");
}
