//! Catching up: downloading blocks and certificates from the peers that claim to be ahead.
//!
//! A claim may be false and a peer slow on purpose, so nothing waits for a download, and a slow one is joined by
//! others, up to `f + 1`. Each has its own buffer. Only certificates and checks move its blocks into the log.
//!
//! If this node's own link is the bottleneck, further downloads only repeat the blocks. So a peer that loses the race
//! gets a *handicap* of twice its response time, and is not asked while new blocks arrive faster than that.

use std::mem::take;

use quipu_crypto::id::{BlockId, Height, Slot};

use super::proposals::is_in_window;
use super::safety::tolerated;
use super::terms::Timeout;
use super::{Bft, BftBlock, BftRules};
use crate::bft_message::{BftMessage, Branch, Fetch, MAX_BRANCH_BLOCKS, Status};
use crate::input::Tick;

/// The limit of a download's buffer, in bytes. It holds a window of the largest blocks and one more response.
const MAX_BUFFERED_BYTES: u64 = 12 * 1024 * 1024;
/// The timeout of a request doubles at most this often.
const MAX_DOUBLINGS: u32 = 3;
/// A peer's handicap expires after this many times its length, in case the link has become faster.
const HANDICAP_LIFETIMES: u64 = 50;

/// How fast new blocks arrive, from all peers together. Each height counts once, so a liar cannot feign progress.
#[derive(Debug, Default)]
pub(super) struct Inflow {
    highest: Height,
    /// When the new blocks last added up to half a full response, and their bytes since then.
    filled_at: Tick,
    bytes: u64,
}

/// The state of downloading from one peer.
#[derive(Debug)]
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
    /// The peer's handicap in milliseconds, and when that expires.
    handicap: Option<(u64, Tick)>,
    /// The end of the last response, if this node had those blocks. The two chains fork above it, if they do.
    shared: Height,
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
            handicap: None,
            shared: Height::ZERO,
            buffer: Vec::new(),
        }
    }
}

impl<B: BftBlock> Download<B> {
    pub(super) fn is_within_limit(&self) -> bool {
        fits_buffer(&self.buffer)
    }
}

fn fits_buffer<B: BftBlock>(blocks: &[B]) -> bool {
    blocks.iter().map(B::size).sum::<u64>() <= MAX_BUFFERED_BYTES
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
        download.proposed.is_some_and(|block| block.term >= self.vote.term && self.lacks(block))
    }

    fn handicap_ms(&self, download: &Download<B>) -> u64 {
        download.handicap.filter(|(_, until)| self.now < *until).map_or(0, |(ms, _)| ms)
    }

    fn is_outpaced(&self, download: &Download<B>) -> bool {
        self.now.since(self.inflow.filled_at) < self.handicap_ms(download)
    }

    pub(super) fn measure_inflow(&mut self, branch: &[B]) {
        let inflow = &mut self.inflow;
        let full = self.settings.append_bytes;
        // Small blocks fill a response by their number.
        let least = full.div_ceil(u64::try_from(MAX_BRANCH_BLOCKS).unwrap_or(1));
        // No honest voter signs a block outside the window, so such blocks are not progress.
        for block in branch.iter().take_while(|block| is_in_window(*block)) {
            if block.id().height > inflow.highest {
                inflow.highest = block.id().height;
                inflow.bytes = inflow.bytes.saturating_add(block.size().max(least));
            }
        }
        if inflow.bytes >= full / 2 {
            inflow.filled_at = self.now;
            inflow.bytes = 0;
        }
    }

    fn is_running(&self, download: &Download<B>) -> bool {
        let timeout_ms = self.timeout_ms(Timeout::Stall).saturating_mul(1 << download.timeouts.min(MAX_DOUBLINGS));
        download.requested_at.is_some_and(|at| self.now.since(at) < timeout_ms)
    }

    /// Starts the downloads that are due, first from the peer that was asked longest ago.
    pub(super) fn start_downloads(&mut self) {
        let mut sources = Vec::new();
        for slot in self.connected() {
            let Some(peer) = self.peers.get(&slot) else { continue };
            let is_ahead = |(_, status): &(Tick, Status)| self.is_ahead(slot, status);
            let ahead = peer.status.map(|status| (self.now, status)).filter(is_ahead);
            // Time the oldest claim that this node has not reached. Under load a peer is nearly always a little ahead,
            // and that alone must not start a download.
            let ahead = ahead.map(|newest| peer.download.ahead.filter(is_ahead).unwrap_or(newest));
            if self.is_due(&peer.download, ahead.map(|(since, _)| since)) {
                sources.push((peer.download.began_at, slot));
            }
            self.peers.entry(slot).and_modify(|peer| peer.download.ahead = ahead);
        }
        sources.sort_unstable();
        for (_, slot) in sources {
            if self.has_place_for(slot) {
                self.peers.entry(slot).and_modify(|peer| peer.download.began_at = self.now);
                self.request_blocks(slot);
            }
        }
    }

    fn is_due(&self, download: &Download<B>, ahead_since: Option<Tick>) -> bool {
        let wait_ms = self.timeout_ms(Timeout::UnderWay).max(self.handicap_ms(download));
        // There is no wait during an election, because a vote counts only if it names the candidate's lock (S1).
        let has_waited = |since| !self.is_term_opened() || self.now.since(since) >= wait_ms;
        (self.has_missed(download) || ahead_since.is_some_and(has_waited))
            && download.resume_at <= self.now
            && !self.is_running(download)
            && !self.is_outpaced(download)
            && self.has_room()
    }

    /// Whether a download from `slot` may join the running ones. A download of a missed proposal from the leader, or of
    /// an earlier term's lock in an election, never waits. Voters and learners are counted separately, so learners
    /// cannot keep this node from asking `f + 1` voters, of which one is honest.
    fn has_place_for(&self, slot: Slot) -> bool {
        let Some(source) = self.peers.get(&slot) else {
            return false;
        };
        let has_earlier_lock = |status: Status| status.lock.term < self.vote.term && self.would_lock(slot, status.lock);
        let has_proposal = self.leader_or_candidate() == Some(slot) && self.has_missed(&source.download);
        let voters = &self.members_at(self.commit).voters;
        let running = self.peers.iter().filter(|(_, peer)| self.is_running(&peer.download));
        let rivals = running.clone().filter(|(other, _)| voters.contains(other) == voters.contains(&slot)).count();
        let oldest = running.map(|(_, peer)| peer.download.began_at).min();
        let is_slow = oldest.is_none_or(|at| self.now.since(at) >= self.timeout_ms(Timeout::SlowDownload));
        // `rivals` does not include the new download, so `<= f` allows `f + 1` in all.
        has_proposal || source.status.is_some_and(has_earlier_lock) || (is_slow && rivals <= tolerated(voters.len()))
    }

    fn request_blocks(&mut self, from: Slot) {
        let Some(download) = self.peers.get(&from).map(|peer| &peer.download) else {
            return;
        };
        let fetch = Fetch {
            after: self.branch_of(&download.buffer, &[]).last().map_or(self.last_known(), B::id),
            commit: self.commit.height.max(download.shared),
            to_tip: self.has_missed(download),
        };
        self.send(from, BftMessage::Fetch(fetch));
        self.peers.entry(from).and_modify(|peer| {
            // A response clears `requested_at`, so if it is still set, the previous request has timed out.
            let has_timed_out = peer.download.requested_at.replace(self.now).is_some();
            peer.download.timeouts = peer.download.timeouts.saturating_add(u32::from(has_timed_out));
        });
    }

    /// Takes a response, and continues the download if it brought something new.
    pub(super) fn on_blocks(&mut self, from: Slot, received: &Branch<B>) {
        // As long as the longest timeout of a request. With less, a slow link would fill up with repeated blocks.
        let limit_ms = self.timeout_ms(Timeout::Stall).saturating_mul(1 << MAX_DOUBLINGS);
        let last = received.blocks.last().map(B::id);
        let Some(download) = self.peers.get_mut(&from).map(|peer| &mut peer.download) else {
            return;
        };
        let Some(requested_at) = download.requested_at.take() else {
            return;
        };
        let handicap_ms = self.now.since(requested_at).saturating_mul(2).min(limit_ms);
        // The peer has lost the race if its blocks have already arrived. Check that before `on_branch` counts them.
        let has_lost = last.is_some_and(|last| last.height <= self.inflow.highest);
        download.handicap =
            has_lost.then(|| (handicap_ms, self.now.plus(handicap_ms.saturating_mul(HANDICAP_LIFETIMES))));
        let earlier = take(&mut download.buffer);
        let was_shared = take(&mut download.shared);

        let before = (self.commit, self.lock.block, self.last_known());
        let buffer = self.on_branch(from, &earlier, received);
        let shared = last.filter(|last| !self.lacks(*last)).map_or(Height::ZERO, |last| last.height);
        let height = |blocks: &[B]| blocks.last().map(|last| last.id().height);
        // Blocks that this node already has can be progress too. If it is on a fork, the blocks that both chains share
        // may fill several responses before the first new one.
        let is_useful = before != (self.commit, self.lock.block, self.last_known())
            || shared > was_shared.max(self.commit.height)
            || height(&buffer) > height(&earlier);
        let Some(download) = self.peers.get_mut(&from).map(|peer| &mut peer.download) else {
            return;
        };
        if is_useful && fits_buffer(&buffer) {
            download.buffer = buffer;
            download.shared = shared;
            self.continue_download(from);
        } else {
            // Forget the announced proposal, or a single false `Proposed` would make this node ask forever.
            download.proposed = None;
            download.resume_at = self.now.plus(self.settings.heartbeat_ms);
        }
    }

    /// A download keeps its place while the peer has more, so that it can keep up with a fast chain.
    fn continue_download(&mut self, from: Slot) {
        let Some(download) = self.peers.get(&from).map(|peer| &peer.download) else {
            return;
        };
        let has_more =
            !download.buffer.is_empty() || self.status_of(from).is_some_and(|status| self.is_ahead(from, status));
        if has_more && self.has_room() && !self.is_outpaced(download) {
            self.request_blocks(from);
        }
    }

    /// Gives up the download from a peer that has sent something invalid.
    pub(super) fn abandon_download(&mut self, from: Slot) {
        let resume_at = self.now.plus(self.timeout_ms(Timeout::Stall));
        self.peers.entry(from).and_modify(|peer| peer.download = Download::new(resume_at));
    }
}
