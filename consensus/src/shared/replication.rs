//! The leader's side of replication: proposals, batching, heartbeats, responses and commit.
//!
//! Invariants:
//! - The leader sends blocks before its own fsync, but counts itself towards the quorum only afterwards (P3).
//! - Only a block of the leader's own term commits by counting replicas.
//! - An acknowledgement counts only if its block is in the leader's log.
//!
//! Blocks that are no longer in memory are loaded from the host's store (`Output::Fetch`).
//!
//! Rule numbers such as R-1 refer to `docs/consensus.md`.

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::{BlockId, Height, Slot, Term};

use super::log;
use super::progress::{PeerProgress, ReplicationMode};
use super::read_index::PendingReads;
use super::removal::RemovalState;
use super::repair::BlockRepair as _;
use super::safety::Rules;
use super::signing::SignatureRequest;
use super::stall_detector::StallDetector;
use super::state::{LeaderState, RoleState, SharedCore};
use crate::block::Block;
use crate::input::{FetchId, Tick};
use crate::message::{Append, AppendAck, AppendRejection, Message};
use crate::output::{Halt, Output, StreamClass};
use crate::step_down::StepDownReason;

impl LeaderState {
    pub(super) fn new(now: Tick, heartbeat_ms: u64) -> Self {
        Self {
            progress: BTreeMap::new(),
            opened: false,
            read_token: 0,
            reads: PendingReads::default(),
            transfer: None,
            failed_transfers: BTreeSet::new(),
            heartbeat_due: now.plus(heartbeat_ms),
            removal: RemovalState::default(),
            signature_request: SignatureRequest::default(),
            stall_detector: StallDetector::new(now),
        }
    }
}

impl<B: Block, R: Rules> SharedCore<B, R> {
    /// Starts tracking every member or removed node that has no progress entry yet. Probing begins at the leader's tip.
    pub(super) fn refresh_peers(&mut self) {
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        let next = self.log.tip().height.next();
        let members = self.membership.peers(self.slot);
        for peer in members.into_iter().chain(leader.removal.leaving()) {
            leader.progress.entry(peer).or_insert_with(|| PeerProgress::new(next, self.now));
        }
    }

    /// All peers to which the leader replicates.
    fn replication_targets(&self) -> Vec<Slot> {
        match &self.role_state {
            RoleState::Leader(leader) => leader.progress.keys().copied().collect(),
            _ => Vec::new(),
        }
    }

    /// Appends and replicates a block that the host built for [`crate::engine::Engine::proposal`].
    pub(super) fn on_propose(&mut self, block: B, awaited_by: &BTreeSet<Slot>) {
        let Some(proposal) = self.proposal() else {
            return self.halt(Halt::Invariant("a block may be proposed only while the engine offers a proposal"));
        };
        let matches_proposal =
            self.log.can_append(&block) && block.id().term == proposal.term && block.is_opening() == proposal.opening;
        if !matches_proposal {
            return self.halt(Halt::Invariant(
                "a proposed block must extend the tip in the current term, with the opening block first",
            ));
        }
        let next = block.configuration();
        if next.as_ref().is_some_and(|next| !self.membership.is_valid_change(proposal.change, next)) {
            return self.halt(Halt::Invariant("a proposed membership block must be allowed at its position"));
        }
        if let RoleState::Leader(leader) = &mut self.role_state {
            leader.opened = true;
            let awaiting = leader.progress.iter_mut().filter(|(peer, _)| awaited_by.contains(peer));
            awaiting.for_each(|(_, peer)| peer.awaited_height = block.id().height);
        }
        self.append(vec![block]);
        if next.is_some() {
            self.on_membership_appended();
        }
        // Both calls precede `replicate`, so that the block's `Append` carries the height to sign and the read token.
        self.request_signatures();
        self.begin_read_round();
        for peer in self.replication_targets() {
            self.replicate(peer);
        }
    }

    /// The leader's periodic work: check-quorum, transfer timeout, stall detection, retransmission and heartbeats.
    pub(super) fn tick_leader(&mut self) {
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        let own_slot = self.slot;
        let now = self.now;
        let timeout_ms = self.settings.election_max_ms;
        let progress = &leader.progress;
        let live = |slot| {
            slot == own_slot || progress.get(&slot).is_some_and(|peer| now.since(peer.last_response) < timeout_ms)
        };
        let has_quorum = self.rules.quorum(self.membership.configuration(), &live);
        if !self.rules.keeps_leading(has_quorum) {
            return self.resign(StepDownReason::NoQuorum);
        }
        self.expire_transfer();
        if !self.check_leader_progress() {
            return;
        }
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        let retry_ms = self.settings.election_min_ms;
        let tip = self.log.tip().height;
        let max_lag = self.settings.near_blocks;
        let mut stuck = Vec::new();
        for (slot, peer) in &mut leader.progress {
            peer.update_caught_up(tip, max_lag, now, timeout_ms);
            if self.rules.seems_lost(peer.is_stuck(now, retry_ms)) {
                peer.become_probe(peer.matched_height().next());
                stuck.push(*slot);
            }
        }
        for peer in stuck {
            self.replicate(peer);
        }
        self.drop_unresponsive_removed_peers();
        self.request_tip_signatures_if_due();
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        if self.rules.contacts(now >= leader.heartbeat_due) {
            return self.broadcast_heartbeat();
        }
        for peer in self.replication_targets() {
            self.announce_commit(peer);
        }
    }

    /// Sends a heartbeat to every peer, even if blocks are in flight to it.
    pub(super) fn broadcast_heartbeat(&mut self) {
        let due = self.now.plus(self.settings.heartbeat_ms);
        if let RoleState::Leader(leader) = &mut self.role_state {
            leader.heartbeat_due = due;
        }
        self.begin_read_round();
        for peer in self.replication_targets() {
            self.send_heartbeat(peer);
        }
    }

    /// Sends an `Append` without blocks. Its `previous` is the matched block, so it is not rejected if it overtakes
    /// blocks in flight. For a peer that is being probed, the heartbeat doubles as the probe.
    fn send_heartbeat(&mut self, to: Slot) {
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        let Some(peer) = leader.progress.get_mut(&to) else {
            return;
        };
        let base = self.log.base();
        let retry_ms = self.rules.sends_again_after(self.settings.election_min_ms);
        let mut fetch = false;
        let previous = match peer.mode {
            ReplicationMode::Stream => peer.matched.unwrap_or(base),
            ReplicationMode::Probe { .. } => match peer.next.previous().and_then(|height| self.log.id(height)) {
                Some(id) => {
                    peer.mode = ReplicationMode::Probe { sent: true };
                    id
                }
                None => {
                    // The block to probe is no longer in memory. The heartbeat names the base instead, and `replicate`
                    // loads the real probe from the store.
                    fetch = peer.fetch.is_none() && peer.can_probe_again(self.now, retry_ms);
                    if fetch {
                        peer.mode = ReplicationMode::Probe { sent: false };
                    }
                    base
                }
            },
        };
        // The follower might not commit beyond `previous`, so a higher commit height does not count as sent.
        peer.sent_commit = self.commit.height.min(previous.height);
        self.send_append(to, StreamClass::Control, previous, Vec::new());
        if fetch {
            self.replicate(to);
        }
    }

    fn send_append(&mut self, to: Slot, class: StreamClass, previous: BlockId, blocks: Vec<B>) {
        let RoleState::Leader(leader) = &self.role_state else {
            return;
        };
        let append = Append {
            term: self.vote.term,
            previous,
            blocks,
            commit: self.commit,
            read_token: leader.read_token,
            sign_at: leader.signature_request.height,
        };
        self.send(to, class, Message::Append(append));
    }

    /// Sends as many pending blocks to the peer as the send window allows.
    pub(super) fn replicate(&mut self, to: Slot) {
        loop {
            let RoleState::Leader(leader) = &mut self.role_state else {
                return;
            };
            let Some(peer) = leader.progress.get_mut(&to) else {
                return;
            };
            let Some(available_bytes) = peer.available_window(self.rules.window(self.settings.window_bytes)) else {
                return;
            };
            let tip = self.log.tip().height;
            // A probe goes out even without new blocks, because its response shows where the logs match.
            let streamed = peer.mode == ReplicationMode::Stream && peer.next > tip;
            if streamed || peer.fetch.is_some() || !self.sessions.contains_key(&to) {
                return;
            }
            if peer.next <= self.log.base().height {
                return self.fetch_blocks_for(to, available_bytes);
            }
            let Some(previous) = peer.next.previous().and_then(|height| self.log.id(height)) else {
                return;
            };
            let (blocks, bytes) = self.log.batch(peer.next, self.settings.append_bytes.min(available_bytes));
            // `batch` returns one block even if that does not fit. It waits for room, or until it can go alone.
            if peer.mode == ReplicationMode::Stream && !peer.is_idle() && bytes > available_bytes {
                return;
            }
            let last = blocks.last().map_or(previous, Block::id);
            peer.on_sent(last.height, bytes, self.now);
            peer.sent_commit = self.commit.height.min(last.height);
            self.send_append(to, StreamClass::Log, previous, blocks);
        }
    }

    /// Asks the host to load the blocks that a peer needs next, which are no longer in memory.
    fn fetch_blocks_for(&mut self, to: Slot, available_bytes: u64) {
        let fetch = self.next_fetch();
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        let Some(peer) = leader.progress.get_mut(&to) else {
            return;
        };
        peer.fetch = Some(fetch);
        self.effects.push(Output::Fetch {
            fetch,
            first: peer.next,
            last: self.log.base().height,
            max_bytes: self.settings.append_bytes.min(available_bytes),
        });
    }

    /// Handles blocks loaded from the store, for a repair request or for a lagging peer.
    pub(super) fn on_loaded(&mut self, fetch: FetchId, previous: BlockId, blocks: Vec<B>) {
        if self.try_serve_repair(fetch, &blocks) {
            return;
        }
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        let Some((to, peer)) = leader.progress.iter_mut().find(|(_, peer)| peer.fetch == Some(fetch)) else {
            return;
        };
        let to = *to;
        peer.fetch = None;
        let Some(last) = blocks.last().map(Block::id) else {
            return;
        };
        if Some(previous.height) != peer.next.previous() {
            // A response changed `next` while the blocks were being loaded.
            return self.replicate(to);
        }
        // The store may have returned a valid block from the wrong place (D-7).
        if !log::is_chain(previous, &blocks) || !self.log.contains(last) {
            return;
        }
        let bytes = blocks.iter().fold(0_u64, |sum, block| sum.saturating_add(block.size()));
        peer.on_sent(last.height, bytes, self.now);
        peer.sent_commit = self.commit.height.min(last.height);
        self.send_append(to, StreamClass::Bulk, previous, blocks);
        self.replicate(to);
    }

    /// Handles a follower's acknowledgement.
    pub(super) fn on_append_ack(&mut self, from: Slot, ack: &AppendAck) {
        self.record_peer_ack(from, ack);
        let in_log = self.log.contains(ack.upto);
        let needed = self.rules.owed(self.log.tip().height);
        let retry_ms = self.rules.sends_again_after(self.settings.election_min_ms);
        let Some(peer) = self.record_response(from, ack.term, ack.read_token) else {
            return;
        };
        peer.executed = ack.executed;
        if in_log {
            // `record_response` has just set this to the current time.
            let now = peer.last_response;
            peer.on_ack(ack.upto, needed, now, retry_ms);
        }
        self.record_removal_ack(from, ack);
        self.after_response(from);
    }

    /// Handles a rejection: steps down if it has a higher term, and otherwise probes for the last common block.
    pub(super) fn on_append_rejection(&mut self, from: Slot, rejection: &AppendRejection) {
        if self.rules.heeds_later_term(rejection.term, self.vote.term) {
            return self.become_follower(rejection.term, None);
        }
        let next = self.next_probe(from, rejection);
        let tip = self.log.tip().height;
        let retry_ms = self.rules.sends_again_after(self.settings.election_min_ms);
        let has_probed_block = rejection.tip.height >= rejection.previous && self.log.contains(rejection.tip);
        let has_probed_block = self.rules.heeds_what_is_shown(has_probed_block);
        let clears_backoff = self.rules.heeds_news();
        let Some(peer) = self.record_response(from, rejection.term, rejection.read_token) else {
            return;
        };
        let matched = peer.matched_height();
        match peer.mode {
            // While probing, act only on the response to the current probe, or on one that shows a later common block.
            // The others answer earlier messages.
            ReplicationMode::Probe { .. }
                if Some(rejection.previous) == peer.next.previous() || (has_probed_block && next > peer.next) =>
            {
                let probe_now =
                    peer.next != next || (next <= tip && peer.can_probe_again(peer.last_response, retry_ms));
                if clears_backoff && next > peer.next {
                    peer.clear_probe_backoff();
                }
                peer.become_probe(next);
                if !probe_now || (next > tip && rejection.tip.height == tip) {
                    // The same probe would get the same rejection, for example from a recovering node that has every
                    // block but may not acknowledge. Leave the retry to the next heartbeat.
                    peer.mode = ReplicationMode::Probe { sent: true };
                }
            }
            // Blocks were lost in transit, which does not affect the match index. Resend them immediately, but
            // rate-limited: a follower that silently defers them would otherwise receive them endlessly.
            ReplicationMode::Stream if rejection.previous > matched => {
                let probe_now = peer.can_probe_again(peer.last_response, retry_ms);
                peer.become_probe(matched.next());
                peer.mode = ReplicationMode::Probe { sent: !probe_now };
            }
            _ => {}
        }
        let upto = rejection.tip;
        self.update_match_on_rejection(from, upto);
        self.after_response(from);
    }

    fn update_match_on_rejection(&mut self, from: Slot, tip: BlockId) {
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        let Some(peer) = leader.progress.get_mut(&from) else {
            return;
        };
        // A rejection never raises the match index. Only a test mutant takes the branch below.
        let matched = self.rules.matched_after_rejection(peer.matched_height(), tip.height);
        if matched > peer.matched_height() {
            peer.matched = self.log.id(matched);
        }
    }

    /// The height from which to probe after a rejection.
    fn next_probe(&self, from: Slot, rejection: &AppendRejection) -> Height {
        let matched = match &self.role_state {
            RoleState::Leader(leader) => leader.progress.get(&from).map_or(Height::ZERO, PeerProgress::matched_height),
            _ => Height::ZERO,
        };
        self.rules.next_after_refusal(self.next_height_from_hint(rejection), matched)
    }

    /// The height after the last block at which the logs can still match, judging by a rejection. Each round trip skips
    /// at least one term of one of the logs.
    fn next_height_from_hint(&self, rejection: &AppendRejection) -> Height {
        if rejection.tip.height >= rejection.previous && self.log.contains(rejection.tip) {
            // The follower has the probed block, and its reported tip says where to continue.
            return rejection.tip.height.next();
        }
        // The logs can match at most up to the block before the rejected one, and up to the follower's tip.
        let limit = rejection.previous.min(rejection.tip.height.next()).previous().unwrap_or(Height::ZERO);
        let last =
            self.log.last_height_up_to_term(rejection.conflict_term, rejection.previous.min(rejection.tip.height));
        // If both logs have blocks of `conflict_term`, they match as far as both have that term. Otherwise none of
        // the follower's blocks of that term can match, so skip them all.
        let same_term = self.log.term(last) == Some(rejection.conflict_term);
        let previous = if same_term { last } else { rejection.conflict_first.previous().unwrap_or(Height::ZERO) };
        let tip_may_fit = rejection.tip.height < rejection.previous && same_term;
        if tip_may_fit { last.next() } else { previous.min(limit).next() }
    }

    /// Records a response and the ReadIndex token that it echoes, and returns the sender's progress. Returns `None`
    /// unless this node leads the response's term.
    fn record_response(&mut self, from: Slot, term: Term, token: u64) -> Option<&mut PeerProgress> {
        let RoleState::Leader(leader) = &mut self.role_state else {
            return None;
        };
        if !self.rules.answers_leadership(term, self.vote.term) {
            return None;
        }
        let peer = leader.progress.get_mut(&from)?;
        peer.last_response = self.now;
        // Cap the echo, so that a false token cannot confirm rounds that have not begun yet.
        peer.read_token = peer.read_token.max(token.min(leader.read_token));
        Some(peer)
    }

    /// Does the work that any response can unblock.
    fn after_response(&mut self, from: Slot) {
        self.try_commit();
        self.confirm_reads();
        self.replicate(from);
        self.announce_awaited_commit(from);
        self.try_send_timeout_now();
        self.step_down_if_removed();
    }

    /// Commits the highest block that is durable on a quorum, if it is of the leader's term.
    pub(super) fn try_commit(&mut self) {
        let RoleState::Leader(leader) = &self.role_state else {
            return;
        };
        let own_height = self.rules.own_height(self.writes.durable().height, self.log.tip().height);
        let match_index = |slot| match leader.progress.get(&slot) {
            _ if slot == self.slot => own_height,
            Some(peer) => peer.matched_height(),
            None => Height::ZERO,
        };
        let height = self.rules.quorum_height(self.membership.configuration(), &match_index);
        let Some(id) = self.log.id(height).filter(|id| id.height > self.commit.height) else {
            return;
        };
        if !self.rules.commits_by_counting(id.term, self.vote.term) {
            return;
        }
        self.commit_to(id);
        self.announce_removal();
        // Reads go first, because any heartbeats that they trigger also announce the commit.
        self.confirm_reads();
        for peer in self.replication_targets() {
            self.announce_awaited_commit(peer);
        }
    }

    /// Announces the commit height immediately if the follower's clients may be waiting for it.
    fn announce_awaited_commit(&mut self, to: Slot) {
        let RoleState::Leader(leader) = &self.role_state else {
            return;
        };
        if leader.progress.get(&to).is_some_and(|peer| peer.sent_commit < peer.awaited_height) {
            self.announce_commit(to);
        }
    }

    /// Announces a new commit height to an idle follower. A busy follower learns it with the next blocks.
    fn announce_commit(&mut self, to: Slot) {
        let RoleState::Leader(leader) = &self.role_state else {
            return;
        };
        let Some(peer) = leader.progress.get(&to) else { return };
        // A heartbeat ends at the matched block, so it cannot be relied on to commit anything higher.
        let committable = self.commit.height.min(peer.matched_height());
        if peer.mode == ReplicationMode::Stream && peer.is_idle() && peer.sent_commit < committable {
            self.send_heartbeat(to);
        }
    }

    /// Restarts replication on a new session, because everything in flight on the old one is lost.
    pub(super) fn restart_replication(&mut self, to: Slot) {
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        let Some(peer) = leader.progress.get_mut(&to) else {
            return;
        };
        // If nothing is known of the peer's log, probe from the tip. Starting at 0 would resend the whole chain.
        let next = if peer.matched.is_some() { peer.matched_height() } else { self.log.tip().height };
        peer.become_probe(next.next());
        self.replicate(to);
    }

    /// Resets the progress of a peer that has restarted, since it may have lost blocks that it acknowledged.
    pub(crate) fn reset_progress(&mut self, slot: Slot) {
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        if let Some(peer) = leader.progress.get_mut(&slot).filter(|_| self.rules.asks_again_after_restart()) {
            // Keep `last_response`: a restart is not a response, and must not count for check-quorum.
            let fresh = PeerProgress::new(self.log.tip().height.next(), peer.last_response);
            *peer = fresh;
        }
    }
}
