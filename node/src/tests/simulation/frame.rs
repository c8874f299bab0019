//! A frame in the simulated network.

use std::fmt;
use std::rc::Rc;

use quipu_consensus::bft_message::BftMessage;
use quipu_consensus::message::Message;
use quipu_consensus::paxos_message::PaxosMessage;
use quipu_consensus::simulator::ballots::ElectionMessage;
use quipu_consensus::simulator::process::DurabilityClaim;

use crate::protocol::any_frame::AnyFrame;
use crate::protocol::peer::PeerFrame;
use crate::protocol::peer_v3::PeerFrameV3;

/// A frame in flight. Its copies share it.
#[derive(Clone)]
pub(super) struct Frame(pub(super) Rc<AnyFrame>);

impl Frame {
    /// The durable state that the frame implies, for the oracle. `signatures.rs` checks the rest of a BFT message's.
    pub(super) fn claim(&self) -> DurabilityClaim {
        match &*self.0 {
            AnyFrame::V1(PeerFrame::Engine(message)) => DurabilityClaim::of(message),
            AnyFrame::V1(PeerFrame::Signed { block, .. }) => DurabilityClaim::Signed(block.term, *block),
            AnyFrame::V3(PeerFrameV3::Paxos(message)) => DurabilityClaim::of_paxos(message),
            AnyFrame::V3(PeerFrameV3::Bft(BftMessage::Vote(vote))) => DurabilityClaim::Vote(vote.term),
            AnyFrame::V3(PeerFrameV3::Bft(BftMessage::Signed(signed))) => DurabilityClaim::Term(signed.block.term),
            _ => DurabilityClaim::Nothing,
        }
    }

    pub(super) fn election_message(&self) -> Option<ElectionMessage> {
        match &*self.0 {
            AnyFrame::V1(PeerFrame::Engine(message)) => ElectionMessage::of(message),
            AnyFrame::V3(PeerFrameV3::Paxos(message)) => ElectionMessage::of_paxos(message),
            _ => None,
        }
    }
}

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.0 {
            AnyFrame::V1(PeerFrame::Engine(Message::Append(append))) => {
                let from = append.previous.height;
                let commit = append.commit.height;
                let count = append.blocks.len();
                write!(f, "Append term {} after {from} {count} blocks commit {commit}", append.term)
            }
            AnyFrame::V1(PeerFrame::Forward(transactions)) => write!(f, "Forward {}", transactions.len()),
            AnyFrame::V1(PeerFrame::Engine(message)) => message.fmt(f),
            AnyFrame::V1(other) => other.fmt(f),
            AnyFrame::V2(frame) => frame.fmt(f),
            AnyFrame::V3(PeerFrameV3::Paxos(PaxosMessage::Suffix(piece))) => {
                let from = piece.previous.height;
                let commit = piece.commit.height;
                let count = piece.blocks.len();
                write!(f, "Suffix of {} after {from} {count} blocks commit {commit}", piece.target)
            }
            AnyFrame::V3(PeerFrameV3::Bft(message)) => match message {
                BftMessage::Propose(_) => write!(f, "Propose"),
                BftMessage::Blocks(branch) => write!(f, "Blocks {}", branch.blocks.len()),
                BftMessage::Vote(vote) => write!(f, "Vote term {} on {}", vote.term, vote.last),
                BftMessage::Signed(signed) => write!(f, "Signed {:?} {}", signed.phase, signed.block),
                BftMessage::Certified(certificate) => {
                    write!(f, "Certified {:?} {}", certificate.phase, certificate.block)
                }
                other => other.fmt(f),
            },
            AnyFrame::V3(other) => other.fmt(f),
        }
    }
}
