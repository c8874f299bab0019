//! Linearizable reads (ReadIndex). The leader confirms its leadership and returns a height, and the read is served once
//! this node has executed that height. On a BFT chain, every node gets the height from its own engine.
//!
//! Invariants: a confirmed read is served only from a state at or above its height. A follower asks for a height only
//! once it has seen that the leader's log has its own committed blocks. Every read is eventually confirmed or times out,
//! unless it fails at once because too many are pending.

use std::collections::BTreeMap;

use quipu_consensus::engine::Role;
use quipu_consensus::input::{Input as EngineInput, ReadTicket, SessionId, Tick};
use quipu_consensus::message::Append;
use quipu_crypto::id::{Height, Slot, Term};

use super::{Output, Replica, StepContext, Ticket, send_control_frame};
use crate::limits::{ENGINE_SETTINGS, MAX_PENDING_READS, READ_WAIT_MS};
use crate::protocol::block::ChainBlock;
use crate::protocol::peer::PeerFrame;

/// How long to wait for the response to a `ReadIndex` request before sending another, in milliseconds.
const READ_INDEX_RETRY_MS: u64 = 200;

/// The client or peer for which the engine is confirming a read.
#[derive(Clone, Copy, Debug)]
enum ReadOrigin {
    Client(Ticket),
    Peer { slot: Slot, session: SessionId, number: u64 },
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
    /// The last leader whose log was seen to have this node's committed blocks, with its session and its term.
    matching_leader: Option<((Slot, SessionId), Term)>,
}

impl LinearizableReads {
    fn next_number(&mut self) -> u64 {
        self.next = self.next.wrapping_add(1);
        self.next
    }

    pub(super) fn len(&self) -> usize {
        let requested = self.requests.values().map(|request| request.readers.len());
        requested
            .fold(self.waiting.len(), usize::saturating_add)
            .saturating_add(self.confirming.len())
            .saturating_add(self.confirmed.len())
    }
}

impl Replica {
    pub(super) fn on_read(&mut self, context: &mut StepContext<'_>, ticket: Ticket, out: &mut Vec<Output>) {
        if self.reads.len() >= MAX_PENDING_READS {
            out.push(Output::ReadNow { ticket, confirmed: false });
            return;
        }
        self.reads.waiting.push((ticket, context.now));
        self.confirm_reads(context, out);
    }

    /// Notes whether `append` names a block of the local chain at or above the commit height. After a forced recovery
    /// or a restore, a leader may lack blocks that this node has committed, and its heights then say nothing about them.
    pub(super) fn compare_with_leader(&mut self, leader: (Slot, SessionId), append: &Append<ChainBlock>) {
        if [append.previous, append.commit].into_iter().any(|block| self.chain.at(block).is_some()) {
            self.reads.matching_leader = Some((leader, append.term));
        }
    }

    /// Starts confirming the waiting reads. A leader uses its own engine. A follower sends one `ReadIndex` request for
    /// all of them, and reads that arrive in the meantime share the next request.
    fn confirm_reads(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Output>) {
        if self.role == Role::Leader || self.is_bft() {
            // A new leader also takes over the reads that it sent to the previous leader as a follower.
            let requested = std::mem::take(&mut self.reads.requests);
            let requested = requested.into_values().flat_map(|request| request.readers);
            let readers: Vec<PendingRead> = requested.chain(std::mem::take(&mut self.reads.waiting)).collect();
            for (ticket, since) in readers {
                self.confirm_with_engine(context, ReadOrigin::Client(ticket), since, out);
            }
            return;
        }
        let Some(leader) = self.leader_session() else { return };
        if self.reads.matching_leader != Some((leader, self.engine.status().term)) {
            return;
        }
        let now = context.now;
        let last = self.reads.requests.last_key_value().map(|(_, request)| request);
        let is_outstanding =
            |request: &ReadIndexRequest| request.leader == leader && now.since(request.sent_at) < READ_INDEX_RETRY_MS;
        // A new read must not join a request that is already sent, because the leader may have chosen the height before
        // the read arrived. A retry may have no reads of its own: its response answers the earlier requests too.
        if last.is_some_and(is_outstanding) || (last.is_none() && self.reads.waiting.is_empty()) {
            return;
        }
        let number = self.reads.next_number();
        let request = ReadIndexRequest { leader, sent_at: now, readers: std::mem::take(&mut self.reads.waiting) };
        self.reads.requests.insert(number, request);
        let (slot, session) = leader;
        out.push(send_control_frame(slot, session, &PeerFrame::ReadIndex { number }));
    }

    fn confirm_with_engine(
        &mut self,
        context: &mut StepContext<'_>,
        origin: ReadOrigin,
        since: Tick,
        out: &mut Vec<Output>,
    ) {
        let number = self.reads.next_number();
        // Record the read first, because the engine may respond within this step.
        self.reads.confirming.insert(number, (origin, since));
        let ticket = ReadTicket(number);
        self.step_engine(context, EngineInput::Read { ticket }, out);
    }

    pub(super) fn on_read_index_request(
        &mut self,
        context: &mut StepContext<'_>,
        slot: Slot,
        session: SessionId,
        number: u64,
        out: &mut Vec<Output>,
    ) {
        if self.role != Role::Leader || self.reads.len() >= MAX_PENDING_READS {
            out.push(send_control_frame(slot, session, &PeerFrame::ReadHeight { number, height: None }));
            return;
        }
        let origin = ReadOrigin::Peer { slot, session, number };
        self.confirm_with_engine(context, origin, context.now, out);
    }

    /// Handles the engine's result for a read: its height, or `None` if leadership could not be confirmed.
    pub(super) fn on_read_ready(&mut self, ticket: ReadTicket, height: Option<Height>, out: &mut Vec<Output>) {
        // The read may have timed out in the meantime.
        let Some((origin, since)) = self.reads.confirming.remove(&ticket.0) else {
            return;
        };
        match origin {
            ReadOrigin::Peer { slot, session, number } => {
                out.push(send_control_frame(slot, session, &PeerFrame::ReadHeight { number, height }));
            }
            ReadOrigin::Client(ticket) => self.resolve_read((ticket, since), height, out),
        }
    }

    /// Handles the leader's response to a `ReadIndex` request.
    pub(super) fn on_read_index_response(
        &mut self,
        context: &mut StepContext<'_>,
        number: u64,
        height: Option<Height>,
        out: &mut Vec<Output>,
    ) {
        if !self.reads.requests.contains_key(&number) {
            return;
        }
        // The reads of earlier requests also arrived before this request was sent, so the height is valid for them.
        let later = self.reads.requests.split_off(&number.saturating_add(1));
        let answered = std::mem::replace(&mut self.reads.requests, later);
        for reader in answered.into_values().flat_map(|request| request.readers) {
            self.resolve_read(reader, height, out);
        }
        // If the leader could not confirm the reads, retry at the next tick instead of immediately.
        if height.is_some() {
            self.confirm_reads(context, out);
        }
    }

    fn resolve_read(&mut self, reader: PendingRead, height: Option<Height>, out: &mut Vec<Output>) {
        match height {
            Some(height) if height <= self.execution_quorum.executed_height() => {
                out.push(Output::ReadNow { ticket: reader.0, confirmed: true });
            }
            Some(height) => {
                let number = self.reads.next_number();
                self.reads.confirmed.insert((height, number), reader);
            }
            // The read is tried again. It keeps its arrival time, so retries do not extend its timeout.
            None => self.reads.waiting.push(reader),
        }
    }

    /// Releases the confirmed reads that were waiting for `height` to be executed.
    pub(super) fn release_reads(&mut self, height: Height, out: &mut Vec<Output>) {
        let later = self.reads.confirmed.split_off(&(height.next(), 0));
        let due = std::mem::replace(&mut self.reads.confirmed, later);
        out.extend(due.into_values().map(|(ticket, _)| Output::ReadNow { ticket, confirmed: true }));
    }

    /// Fails the reads that have timed out, including confirmed ones that wait for lagging execution or a block repair.
    /// Retries the others if a retry is due.
    pub(super) fn expire_reads(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Output>) {
        let now = context.now;
        let timeout_ms = if self.is_bft() {
            // A leader can delay a read for as long as work may wait, and keep its term.
            self.timing.scaled(ENGINE_SETTINGS.stall_ms)
        } else {
            READ_WAIT_MS.max(self.timing.election_ms.saturating_mul(2))
        };
        let late = move |since: &Tick| now.since(*since) >= timeout_ms;
        let reads = &mut self.reads;
        let mut expired: Vec<Ticket> = Vec::new();
        let mut expire = |readers: &mut Vec<PendingRead>| {
            let late = readers.extract_if(.., |(_, since)| late(since));
            expired.extend(late.map(|(ticket, _)| ticket));
        };
        expire(&mut reads.waiting);
        reads.requests.values_mut().for_each(|request| expire(&mut request.readers));
        // This loses no read. A request's reads arrived before it was sent, so those of a late one have just expired.
        reads.requests.retain(|_, request| !late(&request.sent_at));
        let confirming = reads.confirming.extract_if(.., |_, (_, since)| late(since));
        expired.extend(confirming.filter_map(|(_, (origin, _))| match origin {
            ReadOrigin::Client(ticket) => Some(ticket),
            // The follower applies its own timeout, and needs no response.
            ReadOrigin::Peer { .. } => None,
        }));
        let unexecuted = reads.confirmed.extract_if(.., |_, (_, since)| late(since));
        expired.extend(unexecuted.map(|(_, (ticket, _))| ticket));
        out.extend(expired.into_iter().map(|ticket| Output::ReadNow { ticket, confirmed: false }));
        self.confirm_reads(context, out);
    }
}
