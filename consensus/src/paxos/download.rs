//! Fetching a chain from a peer, one piece at a time. A candidate does this to adopt the best promised chain. A node
//! that cannot reach the leader does it to catch up with the committed chain, so that its state stays recent and it can
//! take over quickly.
//!
//! Invariants:
//! - The blocks are stored unchanged, with their own terms. After any piece the log is one that a follower could have,
//!   so a download may end at any point.
//! - No stored block has a term above this node's own.

use quipu_crypto::id::{BlockId, Slot};

use super::Paxos;
use super::safety::BallotRules;
use crate::block::Block;
use crate::engine::Role;
use crate::input::Tick;
use crate::output::StreamClass;
use crate::paxos_message::{HeartbeatReply, PaxosMessage, Suffix, SuffixRequest};
use crate::shared::{StoredBlocks, is_chain};

/// A download of the chain that ends with `target`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Download {
    source: Slot,
    target: BlockId,
    /// The last block of that chain that is known to be in the local log.
    matched: BlockId,
    /// When to repeat the request, which may have been lost.
    retry_at: Tick,
    /// When the download began, or last made progress.
    progressed_at: Tick,
    /// How often the request has been repeated since blocks were last stored.
    retries: u64,
}

impl<B: Block, R: BallotRules> Paxos<B, R> {
    /// Starts to fetch the chain that ends with `target`. That chain contains the local committed blocks, and the whole
    /// local log if this ends earlier in the same term.
    pub(super) fn begin_download(&mut self, source: Slot, target: BlockId) {
        let tip = self.core.log.tip();
        let now = self.core.now;
        let extends_tip = tip.term == target.term && tip.height < target.height;
        self.download = Some(Download {
            source,
            target,
            matched: if extends_tip { tip } else { self.core.commit },
            retry_at: now,
            progressed_at: now,
            retries: 0,
        });
        self.request_piece();
    }

    fn request_piece(&mut self) {
        let Some(download) = &mut self.download else { return };
        download.retry_at = self.core.now.plus(self.core.settings.election_min_ms);
        let request = SuffixRequest { target: download.target, after: download.matched };
        let source = download.source;
        self.send(source, StreamClass::Control, PaxosMessage::SuffixRequest(request));
    }

    /// Stores a piece, and then requests the next one or ends the download.
    pub(super) fn on_suffix(&mut self, from: Slot, suffix: Suffix<B>) {
        let Some(download) = self.download else { return };
        let core = &mut self.core;
        if !core.rules.accepts_piece((from, suffix.target), (download.source, download.target)) {
            return;
        }
        let last = suffix.blocks.last().map_or(suffix.previous, Block::id);
        let is_well_formed = is_chain(suffix.previous, &suffix.blocks)
            && last.term <= suffix.target.term
            && (last.height < suffix.target.height || last == suffix.target);
        let Some(end) = suffix.end.filter(|_| is_well_formed) else {
            return self.abandon_download();
        };
        let tip_before = core.log.tip();
        match core.store_fetched_blocks(from, suffix.previous, suffix.blocks, suffix.commit) {
            StoredBlocks::Stored => {}
            StoredBlocks::Disconnected => return,
            StoredBlocks::Conflicting => return self.abandon_download(),
        }
        let ends_adoption = self.ballot.is_some() && last == download.target;
        if ends_adoption && core.log.tip() != last && !core.rules.keeps_blocks_above_adopted_chain() {
            core.truncate(last.height.next());
        }
        if core.log.tip() != tip_before {
            self.on_blocks_adopted();
        }
        if last.height <= download.matched.height {
            return;
        }
        self.postpone_download_timeouts(from);
        let Some(download) = &mut self.download else { return };
        download.matched = last;
        download.retries = 0;
        if last == download.target {
            self.download = None;
            self.send_prepares();
        } else if last.height >= end {
            self.request_piece();
        }
    }

    /// Restarts the timeouts of a download from `source`, because blocks have arrived or are still in transit.
    pub(super) fn postpone_download_timeouts(&mut self, source: Slot) {
        if let Some(download) = self.download.as_mut().filter(|download| download.source == source) {
            download.progressed_at = self.core.now;
            download.retry_at = self.core.now.plus(self.core.settings.election_min_ms);
        }
    }

    /// Repeats a request that got no response. Abandons the download if its source is unreachable or makes no progress.
    pub(super) fn tick_download(&mut self) {
        let Some(download) = self.download else { return };
        let core = &self.core;
        let waited_ms = core.now.since(download.progressed_at);
        let is_unreachable = self.reply_of(download.source).is_none() && waited_ms >= core.settings.election_min_ms;
        // On a slow link, each piece that the host refuses restarts `waited_ms` while it is in transit.
        let retried_ms = download.retries.saturating_mul(core.settings.election_min_ms);
        let is_stalled = waited_ms.max(retried_ms) >= core.settings.stall_ms;
        if core.rules.abandons_download(is_unreachable, is_stalled) {
            self.abandon_download();
        } else if core.now >= download.retry_at {
            let retries = download.retries.saturating_add(1);
            self.download = Some(Download { retries, ..download });
            self.request_piece();
        }
    }

    fn abandon_download(&mut self) {
        if let Some(download) = self.download.take() {
            if self.ballot.is_none() {
                self.heartbeats.record_failed_catch_up(download.source, self.core.now);
            }
            self.on_adoption_failed(download.source);
        }
    }

    /// Whether this node may fetch committed blocks from a peer, because no leader has sent it any for a while, or
    /// because its leader does not answer its heartbeats. Such a leader gets no acknowledgements, and so stops sending
    /// blocks.
    pub(super) fn may_catch_up(&self) -> bool {
        let core = &self.core;
        let is_unreachable = |leader| self.heartbeats.runs_paxos(leader) && self.reply_of(leader).is_none();
        let is_silent = core.now.since(core.last_leader_append) >= core.settings.election_max_ms;
        matches!(core.role(), Role::Follower | Role::PreCandidate)
            && core.rules.takes_blocks(core.may_append)
            && (is_silent || core.live_leader().is_some_and(is_unreachable))
    }

    /// Begins to catch up from a peer that has committed more than this node, and has a live leader. Without a
    /// leader, adoption does the work, unless this node has no quorum in its own membership and the peer has a later
    /// one.
    pub(super) fn try_catch_up(&mut self, from: Slot, reply: &HeartbeatReply) {
        let is_ahead = |reply: &HeartbeatReply| {
            let needs_membership = || reply.membership > self.core.membership.height() && !self.reaches_quorum();
            reply.commit.height > self.core.commit.height && (reply.leader.is_some() || needs_membership())
        };
        if !is_ahead(reply) || self.download.is_some() || !self.may_catch_up() {
            return;
        }
        // Peers that fail take turns. Otherwise one that replies first but has pruned the blocks would hide the others.
        let failed_at = |peer| self.heartbeats.last_failed_catch_up(peer);
        if self.replies().any(|(peer, other)| is_ahead(other) && failed_at(peer) < failed_at(from)) {
            return;
        }
        // This node must not acknowledge anything more to a leader whose blocks the download may truncate.
        if reply.term > self.core.vote.term && self.core.rules.raises_term_to_catch_up() {
            self.core.become_follower(reply.term, None);
        }
        match self.core.log.id(reply.commit.height) {
            Some(local) if self.core.rules.is_committed_block(local, reply.commit) => self.core.commit_to(local),
            _ => self.begin_download(from, reply.commit),
        }
    }
}
