//! C-7r every read is answered once, P9 a failed write is the end, D-8 a full disk gets no blocks, R-1 a term is opened
//! by its first block, L4 what is on its way to a peer is bounded.

use quipu_crypto::id::Term;

use super::{Step, Verdict, broken};
use crate::engine::{Proposal, Role, Status};
use crate::message::Message;
use crate::output::{LogOperation, Output};
use crate::simulator::block::SimulatedBlock;
use crate::simulator::process::Event;

/// What the host asked of its engine.
#[derive(Clone, Debug, Default)]
pub(super) struct Host {
    reads: u64,
    /// Reads that the engine has confirmed or given up.
    answered: u64,
    /// Whether it was told that a write has failed.
    failed: bool,
    /// Whether it was told that its disk has no room.
    pub(super) full: bool,
    /// The last term in which it asked for a block.
    opened: Term,
    /// The size of the largest block that it sent, or was given to send.
    largest: u64,
}

impl Host {
    pub(super) fn told<M>(&mut self, event: &Event<M>) {
        match event {
            Event::Read(_) => self.reads = self.reads.saturating_add(1),
            Event::WriteFailed(_) => self.failed = true,
            Event::DiskFull(full) => self.full = *full,
            _ => {}
        }
    }

    /// The engine asks for a block.
    pub(super) fn asked(&mut self, place: &Proposal) -> Verdict {
        let well = place.opening != (self.opened == place.term);
        self.opened = place.term;
        if well {
            return Ok(());
        }
        let said = if place.opening { "a second" } else { "no" };
        broken("R-1", format!("term {} gets {said} opening block", place.term))
    }

    /// Blocks that it sends, or that it counts as sent where the session has just ended.
    pub(super) fn sends(&mut self, blocks: &[SimulatedBlock]) {
        let sizes = blocks.iter().map(|block| block.size);
        self.largest = sizes.fold(self.largest, u64::max);
    }

    pub(super) fn judge(&mut self, step: &Step<'_>) -> Verdict {
        for output in step.outputs {
            match output {
                Output::ReadReady { .. } | Output::ReadLost { .. } => self.answered = self.answered.saturating_add(1),
                Output::Send {
                    message: Message::Append(append),
                    ..
                } => self.sends(&append.blocks),
                _ => {}
            }
        }
        let mut appended = step.written().filter_map(|operation| match operation {
            LogOperation::Append(blocks) => blocks.first(),
            _ => None,
        });
        match appended.next().filter(|_| self.full) {
            Some(block) => broken("D-8", format!("{} is appended to a full disk", block.id)),
            None => Ok(()),
        }
    }

    /// After everything that an event has brought.
    pub(super) fn rests(&self, status: &Status, window_bytes: u64) -> Verdict {
        let (reads, answered, role) = (self.reads, self.answered, status.role);
        if answered > reads || (answered < reads && role != Role::Leader) {
            let detail = format!("of {reads} reads {answered} are answered, by a {role:?}");
            return broken("C-7r", detail);
        }
        if self.failed {
            return broken("P9", "it goes on after a failed write".to_owned());
        }
        let most = window_bytes.saturating_add(self.largest);
        match status.peers.iter().find(|(_, peer)| peer.in_flight > most) {
            Some((slot, peer)) => {
                let bytes = peer.in_flight;
                broken(
                    "L4",
                    format!("{bytes} bytes are on their way to {slot}, {most} at most"),
                )
            }
            None => Ok(()),
        }
    }
}
