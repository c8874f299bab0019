//! Linearizable reads (ReadIndex). The leader confirms its leadership and returns a height, and the read is served once
//! this node has executed that height.
//!
//! Invariants: a confirmed read is served only from a state at or above its height. Every read is eventually confirmed
//! or times out.

use std::collections::BTreeMap;

use quipu_consensus::engine::Role;
use quipu_consensus::input::{Input, ReadTicket, SessionId, Tick};
use quipu_crypto::id::{Height, Slot};

use super::{Action, Replica, StepContext, Ticket, send_control_frame};
use crate::limits::{MAX_PENDING_READS, READ_WAIT_MS};
use crate::protocol::peer::PeerFrame;

/// How long to wait for the response to a `ReadIndex` request before sending another, in milliseconds.
const READ_INDEX_RETRY_MS: u64 = 200;

/// The client or peer for which the engine is confirming a read.
#[derive(Clone, Copy, Debug)]
enum ReadOrigin {
    Client(Ticket),
    Peer {
        slot: Slot,
        session: SessionId,
        number: u64,
    },
}

/// A client's read, and its arrival time.
type PendingRead = (Ticket, Tick);

/// A `ReadIndex` request to the leader, on behalf of the reads that arrived before it was sent.
#[derive(Debug)]
struct ReadIndexRequest {
    leader: (Slot, SessionId),
    sent_at: Tick,
    readers: Vec<PendingRead>,
}

/// The linearizable reads in progress.
#[derive(Debug, Default)]
pub(super) struct LinearizableReads {
    next: u64,
    /// Reads that the local engine is confirming, by engine ticket.
    confirming: BTreeMap<u64, (ReadOrigin, Tick)>,
    /// Reads that wait for the next `ReadIndex` request.
    waiting: Vec<PendingRead>,
    /// Outstanding requests by number. A response to one also answers all earlier ones.
    requests: BTreeMap<u64, ReadIndexRequest>,
    /// Confirmed reads that wait for their height to be executed. The number in the key distinguishes reads of the same
    /// height.
    confirmed: BTreeMap<(Height, u64), PendingRead>,
}

impl LinearizableReads {
    fn next_number(&mut self) -> u64 {
        self.next = self.next.wrapping_add(1);
        self.next
    }

    fn len(&self) -> usize {
        let asked = self.requests.values().map(|question| question.readers.len());
        asked
            .fold(self.waiting.len(), usize::saturating_add)
            .saturating_add(self.confirming.len())
            .saturating_add(self.confirmed.len())
    }
}

impl Replica {
    pub(super) fn on_read(&mut self, moment: &mut StepContext<'_>, ticket: Ticket, out: &mut Vec<Action>) {
        if self.reads.len() >= MAX_PENDING_READS {
            out.push(Action::ReadNow {
                ticket,
                confirmed: false,
            });
            return;
        }
        self.reads.waiting.push((ticket, moment.now));
        self.confirm_reads(moment, out);
    }

    /// Starts confirming the waiting reads. A leader uses its own engine. A follower sends one `ReadIndex` request for
    /// all of them, and reads that arrive in the meantime share the next request.
    fn confirm_reads(&mut self, moment: &mut StepContext<'_>, out: &mut Vec<Action>) {
        if self.role == Role::Leader {
            let asked = std::mem::take(&mut self.reads.requests);
            let asked = asked.into_values().flat_map(|question| question.readers);
            let readers: Vec<PendingRead> = asked.chain(std::mem::take(&mut self.reads.waiting)).collect();
            for (ticket, since) in readers {
                self.confirm_with_engine(moment, ReadOrigin::Client(ticket), since, out);
            }
            return;
        }
        let Some(leader) = self.leader_session() else { return };
        let now = moment.now;
        let last = self.reads.requests.last_key_value().map(|(_, question)| question);
        let is_open = |question: &ReadIndexRequest| {
            question.leader == leader && now.0.saturating_sub(question.sent_at.0) < READ_INDEX_RETRY_MS
        };
        if last.is_some_and(is_open) || (last.is_none() && self.reads.waiting.is_empty()) {
            return;
        }
        let number = self.reads.next_number();
        let question = ReadIndexRequest {
            leader,
            sent_at: now,
            readers: std::mem::take(&mut self.reads.waiting),
        };
        self.reads.requests.insert(number, question);
        let (slot, session) = leader;
        out.push(send_control_frame(slot, session, &PeerFrame::ReadIndex { number }));
    }

    fn confirm_with_engine(
        &mut self,
        moment: &mut StepContext<'_>,
        asker: ReadOrigin,
        since: Tick,
        out: &mut Vec<Action>,
    ) {
        let number = self.reads.next_number();
        self.reads.confirming.insert(number, (asker, since));
        let ticket = ReadTicket(number);
        self.step_engine(moment, Input::Read { ticket }, out);
    }

    pub(super) fn on_read_index_request(
        &mut self,
        moment: &mut StepContext<'_>,
        slot: Slot,
        session: SessionId,
        number: u64,
        out: &mut Vec<Action>,
    ) {
        if self.role != Role::Leader || self.reads.len() >= MAX_PENDING_READS {
            out.push(send_control_frame(
                slot,
                session,
                &PeerFrame::ReadHeight { number, height: None },
            ));
            return;
        }
        let asker = ReadOrigin::Peer { slot, session, number };
        self.confirm_with_engine(moment, asker, moment.now, out);
    }

    /// Handles the engine's result for a read: its height, or `None` if leadership could not be confirmed.
    pub(super) fn on_read_ready(&mut self, ticket: ReadTicket, height: Option<Height>, out: &mut Vec<Action>) {
        let Some((asker, since)) = self.reads.confirming.remove(&ticket.0) else {
            return;
        };
        match asker {
            ReadOrigin::Peer { slot, session, number } => {
                out.push(send_control_frame(
                    slot,
                    session,
                    &PeerFrame::ReadHeight { number, height },
                ));
            }
            ReadOrigin::Client(ticket) => self.resolve_read((ticket, since), height, out),
        }
    }

    /// Handles the leader's response to a `ReadIndex` request.
    pub(super) fn on_read_index_response(
        &mut self,
        moment: &mut StepContext<'_>,
        number: u64,
        height: Option<Height>,
        out: &mut Vec<Action>,
    ) {
        if !self.reads.requests.contains_key(&number) {
            return;
        }
        let later = self.reads.requests.split_off(&number.saturating_add(1));
        let answered = std::mem::replace(&mut self.reads.requests, later);
        for reader in answered.into_values().flat_map(|question| question.readers) {
            self.resolve_read(reader, height, out);
        }
        // If the leader could not confirm the reads, retry at the next tick instead of immediately.
        if height.is_some() {
            self.confirm_reads(moment, out);
        }
    }

    fn resolve_read(&mut self, reader: PendingRead, height: Option<Height>, out: &mut Vec<Action>) {
        match height {
            Some(height) if height <= self.execution_quorum.executed_height() => out.push(Action::ReadNow {
                ticket: reader.0,
                confirmed: true,
            }),
            Some(height) => {
                let number = self.reads.next_number();
                self.reads.confirmed.insert((height, number), reader);
            }
            None => self.reads.waiting.push(reader),
        }
    }

    /// Releases the confirmed reads that were waiting for `height` to be executed.
    pub(super) fn release_reads(&mut self, height: Height, out: &mut Vec<Action>) {
        let later = self.reads.confirmed.split_off(&(height.next(), 0));
        let due = std::mem::replace(&mut self.reads.confirmed, later);
        out.extend(due.into_values().map(|(ticket, _)| Action::ReadNow {
            ticket,
            confirmed: true,
        }));
    }

    /// Fails the reads that have timed out, including confirmed ones that wait for lagging execution or a block repair.
    /// Retries the others if a retry is due.
    pub(super) fn expire_reads(&mut self, moment: &mut StepContext<'_>, out: &mut Vec<Action>) {
        let now = moment.now.0;
        let patience = READ_WAIT_MS.max(self.timing.election_ms.saturating_mul(2));
        let late = move |since: &Tick| now.saturating_sub(since.0) >= patience;
        let reads = &mut self.reads;
        let mut given_up: Vec<Ticket> = Vec::new();
        let mut give_up = |readers: &mut Vec<PendingRead>| {
            let late = readers.extract_if(.., |(_, since)| late(since));
            given_up.extend(late.map(|(ticket, _)| ticket));
        };
        give_up(&mut reads.waiting);
        reads
            .requests
            .values_mut()
            .for_each(|question| give_up(&mut question.readers));
        reads.requests.retain(|_, question| !late(&question.sent_at));
        let confirming = reads.confirming.extract_if(.., |_, (_, since)| late(since));
        given_up.extend(confirming.filter_map(|(_, (asker, _))| match asker {
            ReadOrigin::Client(ticket) => Some(ticket),
            ReadOrigin::Peer { .. } => None,
        }));
        let behind = reads.confirmed.extract_if(.., |_, (_, since)| late(since));
        given_up.extend(behind.map(|(_, (ticket, _))| ticket));
        out.extend(given_up.into_iter().map(|ticket| Action::ReadNow {
            ticket,
            confirmed: false,
        }));
        self.confirm_reads(moment, out);
    }
}
