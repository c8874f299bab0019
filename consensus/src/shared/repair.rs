//! Repair of corrupt stored blocks with copies from peers (R-18, D-3; "Protocol-Aware Recovery", FAST 2018).
//!
//! A corrupt block is rewritten in place, never truncated. A copy is verified by its hash, so the sender need not be
//! trusted. The node asks its peers in turn, with one outstanding request per block. Nodes serve repair requests in
//! every role. The host detects the corruption, and copes with the unreadable block until it is repaired.
//!
//! Rule numbers such as R-18 refer to `docs/consensus.md`.

use std::collections::BTreeMap;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot};

use super::log::MemoryLog;
use super::persistence::WriteTracker;
use super::safety::Rules;
use super::state::SharedCore;
use crate::block::Block;
use crate::input::{FetchId, Tick};
use crate::message::{Message, RepairRequest, RepairResponse};
use crate::output::{LogOperation, Output, StreamClass};

/// The maximum number of blocks under repair at once. The host reports any others again when it next reads them.
const MAX_PENDING_REPAIRS: usize = 64;

/// The local blocks under repair, and the repair requests from peers.
#[derive(Clone, Debug, Default)]
pub(crate) struct RepairState {
    pending: BTreeMap<Height, PendingRepair>,
    /// Peer requests that wait for the store. Limited to one per peer, to bound the disk reads that a peer can cause.
    peer_requests: BTreeMap<Slot, (FetchId, RepairRequest)>,
}

/// A corrupt local block that is being requested from peers.
#[derive(Clone, Debug)]
struct PendingRepair {
    hash: Hash,
    /// The peer that was asked last.
    last_peer: Option<Slot>,
    /// When to ask the next peer.
    due: Tick,
}

impl RepairState {
    /// Cancels the repair of the truncated blocks, at `from` and above.
    pub(crate) fn on_truncate(&mut self, from: Height) {
        self.pending.retain(|height, _| *height < from);
    }
}

/// The state of an engine that repair uses.
pub(crate) struct RepairParts<'a, B> {
    pub(crate) repairs: &'a mut RepairState,
    pub(crate) log: &'a MemoryLog<B>,
    pub(crate) writes: &'a mut WriteTracker<B>,
    pub(crate) now: Tick,
    /// How long a peer has to respond, in milliseconds.
    pub(crate) timeout_ms: u64,
}

/// Block repair, for an engine that supplies the first four methods.
pub(crate) trait BlockRepair<B: Block> {
    fn repair_parts(&mut self) -> RepairParts<'_, B>;

    /// The connected peers, in slot order.
    fn repair_sources(&self) -> Vec<Slot>;

    fn send_repair_message(&mut self, to: Slot, class: StreamClass, message: Message<B>);

    /// Asks the host for stored blocks.
    fn load(&mut self, first: Height, last: Height) -> FetchId;

    /// Whether `copy` is the block that was requested.
    fn is_wanted(&self, copy: BlockId, height: Height, hash: Hash) -> bool {
        (copy.height, copy.hash) == (height, hash)
    }

    /// Rewrites a corrupt block from memory if possible, and otherwise requests it from peers.
    fn on_corrupt_block(&mut self, height: Height, hash: Hash) {
        let parts = self.repair_parts();
        // The block may have been truncated or replaced since the host read it.
        if height > parts.log.tip().height || parts.log.id(height).is_some_and(|id| id.hash != hash) {
            return;
        }
        if let Some(block) = parts.log.block(height).cloned() {
            parts.writes.stage(LogOperation::Restore(block));
            return;
        }
        let pending = &mut parts.repairs.pending;
        if pending.len() < MAX_PENDING_REPAIRS {
            let last_peer = None;
            let due = parts.now;
            // The host may report a block repeatedly. That must not reset the timeout or the turn of the peers.
            pending.entry(height).or_insert(PendingRepair { hash, last_peer, due });
            self.request_repairs();
        }
    }

    /// Requests each corrupt block from the next connected peer, once its previous request has timed out.
    fn request_repairs(&mut self) {
        if self.repair_parts().repairs.pending.is_empty() {
            return;
        }
        let peers = self.repair_sources();
        let parts = self.repair_parts();
        let mut requests = Vec::new();
        for (height, repair) in &mut parts.repairs.pending {
            // Round robin in slot order. `None` is less than any `Some`, so a new repair starts with the first peer.
            let after = peers.iter().find(|peer| Some(**peer) > repair.last_peer);
            let Some(next) = after.or(peers.first()).copied().filter(|_| repair.due <= parts.now) else {
                continue;
            };
            repair.last_peer = Some(next);
            repair.due = parts.now.plus(parts.timeout_ms);
            let height = *height;
            let hash = repair.hash;
            requests.push((next, RepairRequest { height, hash }));
        }
        for (peer, request) in requests {
            self.send_repair_message(peer, StreamClass::Control, Message::Want(request));
        }
    }

    /// Serves a peer's repair request from memory, or loads the block from the store.
    fn on_repair_request(&mut self, from: Slot, request: RepairRequest) {
        let RepairParts { repairs, log, .. } = self.repair_parts();
        let cached = log.block(request.height).filter(|block| block.id().hash == request.hash);
        if let Some(block) = cached.cloned() {
            return self.send_repair_response(from, request, Some(block));
        }
        if request.height > log.tip().height {
            return self.send_repair_response(from, request, None);
        }
        if repairs.peer_requests.contains_key(&from) {
            return; // The peer retries after its timeout.
        }
        let fetch = self.load(request.height, request.height);
        self.repair_parts().repairs.peer_requests.insert(from, (fetch, request));
    }

    /// Responds to the repair request that `fetch` was for. Returns `false` if it was not for a repair.
    fn try_serve_repair(&mut self, fetch: FetchId, blocks: &[B]) -> bool {
        let requests = &mut self.repair_parts().repairs.peer_requests;
        let Some((peer, (_, request))) = requests.extract_if(.., |_, (pending, _)| *pending == fetch).next() else {
            return false;
        };
        let block = blocks.first().filter(|block| block.id().hash == request.hash).cloned();
        self.send_repair_response(peer, request, block);
        true
    }

    fn send_repair_response(&mut self, to: Slot, RepairRequest { height, hash }: RepairRequest, block: Option<B>) {
        let response = RepairResponse { height, hash, block };
        self.send_repair_message(to, StreamClass::Bulk, Message::Found(response));
    }

    /// Rewrites the corrupt block if the response has a matching copy. Otherwise the next peer is asked after the
    /// timeout.
    fn on_repair_response(&mut self, response: RepairResponse<B>) {
        let Some(repair) = self.repair_parts().repairs.pending.get(&response.height) else {
            return;
        };
        let height = response.height;
        let hash = repair.hash;
        if let Some(block) = response.block.filter(|block| self.is_wanted(block.id(), height, hash)) {
            let parts = self.repair_parts();
            parts.repairs.pending.remove(&height);
            parts.writes.stage(LogOperation::Restore(block));
        }
    }
}

impl<B: Block, R: Rules> BlockRepair<B> for SharedCore<B, R> {
    fn repair_parts(&mut self) -> RepairParts<'_, B> {
        RepairParts {
            repairs: &mut self.repairs,
            log: &self.log,
            writes: &mut self.writes,
            now: self.now,
            timeout_ms: self.settings.election_min_ms,
        }
    }

    fn repair_sources(&self) -> Vec<Slot> {
        let mut peers = self.membership.peers(self.slot);
        peers.retain(|peer| self.sessions.contains_key(peer));
        peers
    }

    fn send_repair_message(&mut self, to: Slot, class: StreamClass, message: Message<B>) {
        self.send(to, class, message);
    }

    fn load(&mut self, first: Height, last: Height) -> FetchId {
        let fetch = self.next_fetch();
        let max_bytes = self.settings.append_bytes;
        self.effects.push(Output::Fetch { fetch, first, last, max_bytes });
        fetch
    }

    fn is_wanted(&self, copy: BlockId, height: Height, hash: Hash) -> bool {
        self.rules.is_wanted(copy, height, hash)
    }
}
