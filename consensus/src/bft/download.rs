//! Catching up: downloading blocks and certificates from the peers that claim to be ahead.
//!
//! A claim may be false and a peer slow on purpose, so nothing waits for a download, and a slow one is joined by others,
//! up to `f + 1`. Each has its own buffer. Only certificates and checks move its blocks into the log.

use quipu_crypto::id::{BlockId, Slot};

use super::safety::tolerated;
use super::{Bft, BftBlock, BftRules};
use crate::bft_message::{BftMessage, Branch, Fetch, Status};
use crate::input::Tick;

/// The limit of a download's buffer, in bytes. It holds a window of the largest blocks and one more response.
const MAX_BUFFERED_BYTES: u64 = 12 * 1024 * 1024;
/// The wait before a download, and its timeout, double at most this often.
const MAX_DOUBLINGS: u32 = 3;
/// The wait returns to its minimum after this many stall timeouts without a needless download.
const PATIENCE_STALLS: u64 = 10;

/// How long a node waits for what may be under way. On slow links, the wait grows with each needless download.
#[derive(Default)]
pub(super) struct Patience {
    doublings: u32,
    until: Tick,
}

/// The state of downloading from one peer.
pub(super) struct Download<B> {
    /// The peer's oldest status that is still ahead of this node, and since when.
    ahead: Option<(Tick, Status)>,
    /// A block that the peer says it has proposed to this node.
    pub(super) proposed: Option<BlockId>,
    /// When the current or last download began.
    began_at: Tick,
    /// When the unanswered request was sent. A response is welcome however late it is.
    requested_at: Option<Tick>,
    /// How many requests have timed out in this session.
    timeouts: u32,
    /// After a useless response, the peer is not asked before this time.
    resume_at: Tick,
    buffer: Vec<B>,
}

impl<B> Download<B> {
    pub(super) const fn new(now: Tick) -> Self {
        Self {
            ahead: None,
            proposed: None,
            began_at: now,
            requested_at: None,
            timeouts: 0,
            resume_at: now,
            buffer: Vec::new(),
        }
    }
}

impl<B: BftBlock, R: BftRules> Bft<B, R> {
    /// The last block that is in the log or waits for its checks.
    pub(super) fn last_known(&self) -> BlockId {
        self.pending.blocks.last().map_or(self.log.tip(), B::id)
    }

    fn lacks(&self, block: BlockId) -> bool {
        block.height > self.commit.height && !self.has(block) && !self.is_pending(block)
    }

    fn is_ahead(&self, peer: Slot, status: &Status) -> bool {
        status.commit > self.commit.height || self.would_lock(peer, status.lock)
    }

    /// Whether a proposal from the peer was lost.
    fn has_missed(&self, download: &Download<B>) -> bool {
        download
            .proposed
            .is_some_and(|block| block.term >= self.vote.term && self.lacks(block))
    }

    fn patience_ms(&self) -> u64 {
        let doublings = if self.now < self.patience.until {
            self.patience.doublings
        } else {
            0
        };
        (self.timeout_ms(1) / 10).saturating_mul(1 << doublings)
    }

    fn is_running(&self, download: &Download<B>) -> bool {
        let timeout_ms = self.timeout_ms(3 << download.timeouts.min(MAX_DOUBLINGS));
        download.requested_at.is_some_and(|at| self.now.since(at) < timeout_ms)
    }

    /// Starts the downloads that are due, first from the peer that was asked longest ago.
    pub(super) fn start_downloads(&mut self) {
        let mut sources = Vec::new();
        for slot in self.connected() {
            let Some(peer) = self.peers.get(&slot) else { continue };
            let is_ahead = |(_, status): &(Tick, Status)| self.is_ahead(slot, status);
            let ahead = peer.status.map(|status| (self.now, status)).filter(is_ahead);
            let ahead = ahead.map(|newest| peer.download.ahead.filter(is_ahead).unwrap_or(newest));
            if self.is_due(&peer.download, ahead.map(|(since, _)| since)) {
                sources.push((peer.download.began_at, slot));
            }
            self.peers.entry(slot).and_modify(|peer| peer.download.ahead = ahead);
        }
        sources.sort_unstable();
        for (_, slot) in sources {
            if self.has_place_for(slot) {
                self.peers
                    .entry(slot)
                    .and_modify(|peer| peer.download.began_at = self.now);
                self.request_blocks(slot);
            }
        }
    }

    fn is_due(&self, download: &Download<B>, ahead_since: Option<Tick>) -> bool {
        let has_waited = |since| !self.is_term_opened() || self.now.since(since) >= self.patience_ms();
        (self.has_missed(download) || ahead_since.is_some_and(has_waited))
            && download.resume_at <= self.now
            && !self.is_running(download)
            && self.has_room()
    }

    /// Whether a download from `slot` may join the running ones. What only this peer can give never waits. Learners take
    /// no voter's place, so one of `f + 1` voters is honest.
    fn has_place_for(&self, slot: Slot) -> bool {
        let Some(source) = self.peers.get(&slot) else {
            return false;
        };
        let has_earlier_lock = |status: Status| status.lock.term < self.vote.term && self.would_lock(slot, status.lock);
        let has_proposal = self.leader_or_candidate() == Some(slot) && self.has_missed(&source.download);
        let voters = &self.members_at(self.commit).voters;
        let running = self.peers.iter().filter(|(_, peer)| self.is_running(&peer.download));
        let rivals = running
            .clone()
            .filter(|(other, _)| voters.contains(other) == voters.contains(&slot))
            .count();
        let oldest = running.map(|(_, peer)| peer.download.began_at).min();
        let is_slow = oldest.is_none_or(|at| self.now.since(at) >= self.patience_ms().saturating_mul(3) / 2);
        has_proposal || source.status.is_some_and(has_earlier_lock) || (is_slow && rivals <= tolerated(voters.len()))
    }

    fn request_blocks(&mut self, from: Slot) {
        let Some(download) = self.peers.get(&from).map(|peer| &peer.download) else {
            return;
        };
        let fetch = Fetch {
            after: self
                .branch_of(&download.buffer, &[])
                .last()
                .map_or(self.last_known(), B::id),
            commit: self.commit.height,
            to_tip: self.has_missed(download),
        };
        self.send(from, BftMessage::Fetch(fetch));
        self.peers.entry(from).and_modify(|peer| {
            let has_timed_out = peer.download.requested_at.replace(self.now).is_some();
            peer.download.timeouts = peer.download.timeouts.saturating_add(u32::from(has_timed_out));
        });
    }

    /// Takes a response, and continues the download if it brought something new.
    pub(super) fn on_blocks(&mut self, from: Slot, received: &Branch<B>) {
        let requested = self
            .peers
            .get_mut(&from)
            .filter(|peer| peer.download.requested_at.is_some());
        let Some(earlier) = requested.map(|peer| std::mem::take(&mut peer.download.buffer)) else {
            return;
        };
        if received.blocks.first().is_some_and(|first| !self.lacks(first.id())) {
            let doublings = if self.now < self.patience.until {
                self.patience.doublings
            } else {
                0
            };
            self.patience.doublings = doublings.saturating_add(1).min(MAX_DOUBLINGS);
            self.patience.until = self.now.plus(self.timeout_ms(3 * PATIENCE_STALLS));
        }
        let before = (self.commit, self.lock.block, self.last_known());
        let buffer = self.on_branch(from, &earlier, received);
        let height = |blocks: &[B]| blocks.last().map(|last| last.id().height);
        let is_useful = (before != (self.commit, self.lock.block, self.last_known())
            || height(&buffer) > height(&earlier))
            && buffer.iter().map(B::size).sum::<u64>() <= MAX_BUFFERED_BYTES;
        let pause_ms = if self.is_term_opened() {
            self.patience_ms()
        } else {
            self.settings.heartbeat_ms
        };
        let Some(download) = self.peers.get_mut(&from).map(|peer| &mut peer.download) else {
            return;
        };
        download.requested_at = None;
        if !is_useful {
            (download.proposed, download.resume_at) = (None, self.now.plus(pause_ms));
            return;
        }
        download.buffer = buffer;
        // The download keeps its place until it has reached what the peer claimed when it began.
        let (target, has_more) = (download.ahead, !download.buffer.is_empty());
        if self.has_room() && (has_more || target.is_some_and(|(_, status)| self.is_ahead(from, &status))) {
            self.request_blocks(from);
        }
    }

    /// Gives up the download from a peer that has sent something invalid.
    pub(super) fn abandon_download(&mut self, from: Slot) {
        let resume_at = self.now.plus(self.timeout_ms(3));
        self.peers
            .entry(from)
            .and_modify(|peer| peer.download = Download::new(resume_at));
    }
}
