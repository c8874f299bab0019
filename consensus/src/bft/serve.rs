//! Serving blocks to peers, for their downloads and their repairs.
//!
//! A request has a hundred bytes and its response up to a mebibyte, so each peer is served one at a time, at a limited
//! rate.

use quipu_crypto::id::{BlockId, Height, Slot};

use super::{Bft, BftBlock, BftRules};
use crate::bft_message::{BftMessage, Branch, Fetch, MAX_BRANCH_BLOCKS};
use crate::input::{FetchId, Tick};
use crate::message::Message;
use crate::output::{Output, StreamClass};
use crate::shared::{BlockRepair, RepairParts};

/// The least time between two responses to one peer, in milliseconds.
const SERVE_INTERVAL_MS: u64 = 25;

/// The state of serving one peer.
#[derive(Debug, Default)]
pub(super) struct Upload {
    /// Its latest request, until that is served.
    pub(super) request: Option<Fetch>,
    /// The read from the store that is under way, and its request unless the session has ended.
    loading: Option<(FetchId, Option<Fetch>)>,
    resume_at: Tick,
}

impl Upload {
    pub(super) fn for_next_session(self) -> Self {
        Self { request: None, loading: self.loading.map(|(id, _)| (id, None)), ..self }
    }
}

impl<B: BftBlock, R: BftRules> Bft<B, R> {
    /// Serves the requests that are due.
    pub(super) fn serve_requests(&mut self) {
        let mut due = Vec::new();
        for (slot, peer) in &mut self.peers {
            let upload = &mut peer.upload;
            if let Some(request) = upload.request.take_if(|_| upload.loading.is_none() && upload.resume_at <= self.now)
            {
                upload.resume_at = self.now.plus(SERVE_INTERVAL_MS);
                due.push((*slot, request));
            }
        }
        for (peer, request) in due {
            // Blocks below the log's base are not in memory. For those, `on_loaded` checks that the chains match.
            let may_have = request.after.height < self.log.base().height || self.has(request.after);
            self.serve_after(peer, if may_have { request.after.height } else { request.commit }, request);
        }
    }

    fn serve_after(&mut self, peer: Slot, after: Height, request: Fetch) {
        let end = if !self.is_member(peer) {
            self.membership_certified.block
        } else if request.to_tip {
            self.log.tip()
        } else {
            self.lock.block
        };
        let last = end.height.min(after.plus(u64::try_from(MAX_BRANCH_BLOCKS).unwrap_or(1)));
        // A response comes from the store or from memory, never both. The peer asks again for the rest.
        if after < last.min(self.log.base().height) {
            let id = self.load(after.next(), last.min(self.log.base().height));
            self.peers.entry(peer).and_modify(|peer| peer.upload.loading = Some((id, Some(request))));
        } else {
            let (mut blocks, _) = self.log.batch(after.next(), self.settings.append_bytes);
            blocks.retain(|block| block.id().height <= last);
            self.send_blocks(peer, blocks);
        }
    }

    pub(super) fn on_loaded(&mut self, id: FetchId, previous: BlockId, blocks: Vec<B>) {
        let waiting = self.peers.iter_mut().find_map(|(slot, peer)| {
            let (_, request) = peer.upload.loading.take_if(|(loading, _)| *loading == id)?;
            Some((*slot, request?))
        });
        match waiting {
            // The peer is on a fork, so start again from the height that both share. The second condition keeps that
            // retry from repeating.
            Some((peer, request)) if previous != request.after && previous.height > request.commit => {
                self.serve_after(peer, request.commit, request);
            }
            Some((peer, _)) => self.send_blocks(peer, blocks),
            // The read was for a repair, or for a session that has ended.
            None => {
                self.try_serve_repair(id, &blocks);
            }
        }
    }

    fn send_blocks(&mut self, to: Slot, blocks: Vec<B>) {
        let mut certificates = if self.is_member(to) {
            vec![self.certified.clone(), self.lock.clone()]
        } else {
            vec![self.membership_certified.clone()]
        };
        certificates.retain(|certificate| !certificate.signatures.is_empty());
        // If both name the same block, this keeps the first, which is the commit certificate.
        certificates.dedup_by_key(|certificate| certificate.block);
        self.send(to, BftMessage::Blocks(Branch { blocks, certificates }));
    }
}

impl<B: BftBlock, R: BftRules> BlockRepair<B> for Bft<B, R> {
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
        self.connected()
    }

    fn send_repair_message(&mut self, to: Slot, class: StreamClass, message: Message<B>) {
        if let Some(session) = self.session(to) {
            self.effects.push(Output::Send { to, session, class, message, after: None });
        }
    }

    fn load(&mut self, first: Height, last: Height) -> FetchId {
        self.fetches = self.fetches.saturating_add(1);
        let fetch = FetchId(self.fetches);
        let max_bytes = self.settings.append_bytes;
        self.effects.push(Output::Fetch { fetch, first, last, max_bytes });
        fetch
    }
}
