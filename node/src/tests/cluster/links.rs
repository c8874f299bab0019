//! The way of a frame from one node's event loop, through the other's validator, to that node's loop.

use quipu_consensus::paxos_message::PaxosMessage;

use super::*;
use crate::event_loop::environment::OutboundFrame;
use crate::event_loop::peer_inbound::Route;
use crate::network::InboundEvent;
use crate::protocol::any_frame::{AnyFrame, Versions};
use crate::protocol::peer::TransactionBytes;

impl Cluster {
    /// Validates a frame from `from` at `to`, without passing it to the replica.
    pub(crate) fn shown(&mut self, from: usize, to: usize, frame: PeerFrame) -> Route {
        self.validate(from, to, AnyFrame::V1(frame))
    }

    /// Like [`Self::shown`], and passes a valid frame to the replica.
    pub(crate) fn told(&mut self, from: usize, to: usize, frame: PeerFrame) {
        match self.shown(from, to, frame) {
            Route::Replica(input) => self.handle(to, LoopInput::Replica(input)),
            other => panic!("{other:?}"),
        }
    }

    /// Puts a frame on the wire. An honest node's frame is checked first.
    pub(super) fn send(&mut self, node: usize, outbound: OutboundFrame) {
        let OutboundFrame { to, session, frame, .. } = outbound;
        let to = self.index(to);
        let frame = match self.liar.as_mut().filter(|liar| liar.node == node) {
            Some(liar) => (liar.rewrite)(frame),
            None => {
                self.check_sent(node, to, AnyFrame::decode(&frame, Versions::ALL).unwrap());
                Some(frame)
            }
        };
        self.wires.extend(frame.map(|frame| (node, to, session, frame)));
    }

    /// For a signature, asserts that the block and the signing record are stored, and that the node has never signed a
    /// different block of that term and height (P8, H-5).
    fn check_sent(&mut self, node: usize, to: usize, frame: AnyFrame) {
        match frame {
            AnyFrame::V1(PeerFrame::ReadIndex { .. }) => self.questions += 1,
            AnyFrame::V1(PeerFrame::Signed { block, .. }) => {
                let store = self.store(node);
                assert_eq!(store.block_id(block.height).unwrap(), Some(block), "it is stored");
                assert_eq!(store.signed().unwrap().map(|signed| signed.block), Some(block));
                let first = *self.signed.entry((node, block.term, block.height)).or_insert(block.hash);
                assert_eq!(first, block.hash, "node {node} signs two blocks at {}", block.height);
            }
            AnyFrame::V2(_) => assert_ne!(self.levels.get(&to), Some(&Level::INITIAL), "it cannot decode this"),
            AnyFrame::V3(PeerFrameV3::Bft(message)) => self.record_bft(node, self.slot(to), message),
            AnyFrame::V1(_) | AnyFrame::V3(_) => {}
        }
    }

    pub(super) fn deliver(&mut self) {
        while self.deliver_next() {}
    }

    /// Delivers the oldest message under way; whether there was one.
    pub(super) fn deliver_next(&mut self) -> bool {
        let Some((from, to, session, bytes)) = self.wires.pop_front() else {
            return false;
        };
        // A session that has ended swallows what is sent over it.
        if self.cut.contains(&(from, to)) || self.sessions.get(&(from.min(to), from.max(to))) != Some(&session) {
            return true;
        }
        if let Some(liar) = self.liar.as_mut().filter(|liar| liar.node == to) {
            liar.heard.extend(liar::decode(&bytes).map(|frame| (from, frame)));
        }
        if self.members[to].running.is_none() {
            return true;
        }
        let mut frame = AnyFrame::decode(&bytes, Versions::ALL).unwrap();
        if let AnyFrame::V3(PeerFrameV3::Paxos(message)) = &mut frame {
            if let (PaxosMessage::Suffix(suffix), Some(tamper)) = (&mut *message, &self.engines.tamper) {
                tamper(suffix);
            }
            self.engines.delivered.push((from, to, message.clone()));
        }
        match self.validate(from, to, frame) {
            Route::Replica(input) => self.handle(to, LoopInput::Replica(input)),
            Route::Admission(transactions) => self.forwarded(self.slot(from), to, session, transactions),
            Route::Ignored => {}
            Route::Faulty(error) => {
                let is_liar = self.liar.as_ref().is_some_and(|liar| liar.node == from);
                assert!(is_liar || (self.lies && PeerFrameV3::is_marked(&bytes)), "node {from}: {error}");
                self.engines.faulty.push((from, error));
                self.handle(to, Event::Faulty { from: self.slot(from) });
            }
        }
        true
    }

    /// Validates a frame, and gives the receiver's loop the misbehaviour that it reveals.
    fn validate(&mut self, from: usize, to: usize, frame: AnyFrame) -> Route {
        let event = InboundEvent::frame(self.slot(from), self.sessions[&(from.min(to), from.max(to))], frame);
        let running = self.running(to);
        let route = running.node.route(&running.stored, event);
        running.node.validator.take_misbehaviour().for_each(|input| self.handle(to, input));
        route
    }

    fn forwarded(&mut self, from: Slot, to: usize, session: SessionId, transactions: Vec<TransactionBytes>) {
        let decode = |bytes: TransactionBytes| SignedTransaction::decode(bytes.into_vec()).unwrap();
        let transactions = transactions.into_iter().map(decode);
        match self.doors {
            Doors::Open => {
                for transaction in transactions {
                    self.admit(to, transaction.verify().unwrap(), Submitter::Peer { slot: from, session });
                }
            }
            Doors::Full => {
                let transactions = transactions.map(|transaction| transaction.id()).collect();
                self.handle(to, Event::NoRoom { slot: from, session, transactions });
            }
            Doors::Deaf => {}
        }
    }
}
