//! What a node keeps for each peer, and the heartbeats that it sends them.
//!
//! Invariant: a peer can make a node keep one status, one vote, one request and one download, whatever it sends.

use std::collections::BTreeMap;

use quipu_crypto::id::{Slot, Term};

use super::download::Download;
use super::serve::Upload;
use super::{Bft, BftBlock, BftRules};
use crate::bft_message::{BftMessage, Status, Vote};
use crate::engine::PeerStatus;
use crate::input::{SessionId, Tick};
use crate::output::{BftOutput, StreamClass};

/// Between two nodes of which neither leads, one in this many heartbeats is sent.
const FOLLOWER_HEARTBEATS: u64 = 5;

/// A peer that is or was connected. Its limits outlast a session, so it gains nothing by reconnecting.
#[derive(Debug)]
pub(super) struct Peer<B> {
    pub(super) session: Option<SessionId>,
    /// Its last status in this session.
    pub(super) status: Option<Status>,
    pub(super) heard_at: Tick,
    /// When it was last sent a status. `None` if one is due at once.
    told_at: Option<Tick>,
    near_since: Option<Tick>,
    pub(super) vote: Option<Vote>,
    /// The last term in which this node took its lock from the peer.
    pub(super) gave_lock_in: Term,
    pub(super) download: Download<B>,
    pub(super) upload: Upload,
}

impl<B: BftBlock, R: BftRules> Bft<B, R> {
    /// Begins a session with a peer, or ends the current one.
    pub(super) fn set_session(&mut self, slot: Slot, session: Option<SessionId>) {
        let earlier = self.peers.remove(&slot);
        let peer = Peer {
            session,
            status: None,
            heard_at: self.now,
            told_at: None,
            near_since: None,
            vote: None,
            gave_lock_in: earlier.as_ref().map(|peer| peer.gave_lock_in).unwrap_or_default(),
            download: Download::new(self.now),
            upload: earlier.map(|peer| peer.upload.for_next_session()).unwrap_or_default(),
        };
        self.peers.insert(slot, peer);
    }

    pub(super) fn session(&self, peer: Slot) -> Option<SessionId> {
        self.peers.get(&peer)?.session
    }

    pub(super) fn status_of(&self, peer: Slot) -> Option<&Status> {
        self.peers.get(&peer)?.status.as_ref()
    }

    pub(super) fn statuses(&self) -> impl Iterator<Item = (Slot, &Status)> {
        self.peers.iter().filter_map(|(slot, peer)| Some((*slot, peer.status.as_ref()?)))
    }

    /// Whether the peer was heard within the election timeout.
    pub(super) fn is_active(&self, peer: Slot) -> bool {
        let is_recent = |peer: &Peer<B>| self.now.since(peer.heard_at) < self.settings.election_max_ms;
        self.peers.get(&peer).is_some_and(|peer| peer.status.is_some() && is_recent(peer))
    }

    pub(super) fn on_status(&mut self, from: Slot, status: Status) {
        let was_active = self.is_active(from);
        let is_near = self.commit.height.since(status.commit) <= self.settings.near_blocks;
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.near_since = is_near.then(|| peer.near_since.filter(|_| was_active).unwrap_or(self.now));
            // A peer that is in a term counts as wanting it, even if its `wanted` is lower.
            peer.status = Some(Status { wanted: status.wanted.max(status.term), ..status });
        }
    }

    /// Each peer's progress, as the peer reports it.
    pub(super) fn peer_statuses(&self) -> BTreeMap<Slot, PeerStatus> {
        let describe = |(slot, peer): (&Slot, &Peer<B>)| {
            let status = peer.status.as_ref()?;
            let active = self.is_active(*slot);
            let progress = PeerStatus {
                matched: status.commit.min(self.commit.height),
                next: self.log.tip().height.next(),
                in_flight: 0,
                active,
                near_since: peer.near_since.filter(|_| active),
                executed: status.executed,
            };
            Some((*slot, progress))
        };
        self.peers.iter().filter_map(describe).collect()
    }

    /// Sends every peer a status at the end of this step.
    pub(super) fn announce(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.told_at = None);
    }

    /// Sends the statuses that are due, each followed by the messages that the peer may have missed.
    pub(super) fn send_heartbeats(&mut self) {
        let leader = self.leader_or_candidate();
        let tip = self.log.tip();
        let mut due = Vec::new();
        for (slot, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.session.is_some()) {
            let beats = if leader == Some(self.slot) || leader == Some(*slot) { 1 } else { FOLLOWER_HEARTBEATS };
            let interval_ms = self.settings.heartbeat_ms.saturating_mul(beats);
            if peer.told_at.is_none_or(|told_at| self.now.since(told_at) >= interval_ms) {
                peer.told_at = Some(self.now);
                due.push(*slot);
            }
        }
        for peer in due {
            let status = Status {
                incarnation: self.incarnation,
                term: self.vote.term,
                wanted: self.wanted_term(),
                complaint: self.timers.complaint,
                tip,
                // Claim only what this node can prove. After a crash, `self.commit` may be higher.
                commit: self.certified.block.height,
                lock: self.lock.block,
                executed: self.executed,
            };
            self.send(peer, BftMessage::Status(status));
            if leader == Some(peer) {
                self.repeat_signatures(peer);
            }
            if self.leadership.is_some() && self.status_of(peer).is_some_and(|status| status.tip != tip) {
                self.send(peer, BftMessage::Proposed(tip));
            }
            self.request_lock(peer);
        }
    }

    /// Sends a message if the peer is connected. Only blocks and what must follow them avoid the control stream.
    pub(super) fn send(&mut self, to: Slot, message: BftMessage<B>) {
        let Some(session) = self.session(to) else { return };
        let class = match message {
            BftMessage::Propose(_) | BftMessage::Proposed(_) | BftMessage::Certified(_) => StreamClass::Log,
            BftMessage::Blocks(_) => StreamClass::Bulk,
            _ => StreamClass::Control,
        };
        self.outputs.push(BftOutput::Send { to, session, class, message });
    }

    /// The peers that get proposals. One that lags by more than the cached blocks needs its link for its download.
    pub(super) fn followers(&self) -> Vec<Slot> {
        let lags = |peer| self.status_of(peer).is_some_and(|status| status.tip.height < self.log.base().height);
        let mut peers = self.connected();
        peers.retain(|peer| self.is_member(*peer) && !lags(*peer));
        peers
    }

    pub(super) fn broadcast(&mut self, peers: Vec<Slot>, message: &BftMessage<B>) {
        for peer in peers {
            self.send(peer, message.clone());
        }
    }

    pub(super) fn connected(&self) -> Vec<Slot> {
        self.peers.keys().copied().filter(|peer| self.session(*peer).is_some()).collect()
    }
}
