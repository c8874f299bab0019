//! The leader's replication progress and flow control for one peer.
//!
//! Invariants:
//! - `matched < next`.
//! - `matched` rises only on an acknowledgement of this term, never on a rejection (CCF#5325). It falls only when the
//!   peer restarts.
//! - The bytes in flight stay within the send window, except that a single block is always allowed.

use std::collections::VecDeque;

use quipu_crypto::id::{BlockId, Height};

use crate::input::{FetchId, Tick};
use crate::message::ExecutionReport;

/// How many stall timeouts a busy link can postpone (see [`PeerProgress::on_link_busy`]). By default this is one
/// minute, enough for the largest message to cross a 0.5 Mbit/s link.
const MAX_BUSY_STALLS: u64 = 20;

/// The leader's replication state for one peer.
#[derive(Clone, Debug)]
pub(crate) struct PeerProgress {
    /// The last block known to be durable on the peer, or `None` before its first acknowledgement.
    pub(crate) matched: Option<BlockId>,
    /// The next height to send.
    pub(crate) next: Height,
    /// Whether the leader is probing or streaming.
    pub(crate) mode: ReplicationMode,
    /// The last height and the size in bytes of each unacknowledged message.
    in_flight: VecDeque<(Height, u64)>,
    bytes_in_flight: u64,
    /// When `matched` last advanced or sending began. The retransmission timeout runs from here.
    last_activity: Tick,
    /// When a probe last carried blocks. Cleared when a response shows progress, or that nothing was left to send.
    last_probe: Option<Tick>,
    /// Since when the peer has been caught up.
    pub(crate) caught_up_since: Option<Tick>,
    /// When `matched` last rose.
    last_advance: Tick,
    /// The first and the last time since `last_advance` at which the link was transmitting a backlog.
    busy: Option<(Tick, Tick)>,
    /// When the peer last responded in this term.
    pub(crate) last_response: Tick,
    /// The highest read token that the peer has echoed.
    pub(crate) read_token: u64,
    /// The commit height last sent to the peer, limited to the blocks that the message covered.
    pub(crate) sent_commit: Height,
    /// The highest block whose commit the peer's clients are waiting for.
    pub(crate) awaited_height: Height,
    /// The peer's latest execution report.
    pub(crate) executed: ExecutionReport,
    /// The pending request to load blocks from the store for this peer.
    pub(crate) fetch: Option<FetchId>,
}

/// The mode of replication to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicationMode {
    /// Searching for the last common block, one message at a time.
    Probe {
        /// Whether a probe is outstanding.
        sent: bool,
    },
    /// The logs match, and new blocks are pipelined up to the send window.
    Stream,
}

impl PeerProgress {
    /// The progress of a peer whose log is unknown. Probing starts at `next`.
    pub(crate) fn new(next: Height, now: Tick) -> Self {
        Self {
            matched: None,
            next,
            mode: ReplicationMode::Probe { sent: false },
            in_flight: VecDeque::new(),
            bytes_in_flight: 0,
            last_activity: now,
            last_probe: None,
            caught_up_since: None,
            last_advance: now,
            busy: None,
            last_response: now,
            read_token: 0,
            sent_commit: Height::ZERO,
            awaited_height: Height::ZERO,
            executed: ExecutionReport::default(),
            fetch: None,
        }
    }

    /// Height of `matched`.
    pub(crate) fn matched_height(&self) -> Height {
        self.matched.map_or(Height::ZERO, |id| id.height)
    }

    /// Whether the peer has everything up to `tip`, or has advanced or had a busy link within the last `timeout_ms`.
    pub(crate) fn is_progressing(&self, tip: Height, now: Tick, timeout_ms: u64) -> bool {
        let progressed = self.busy.map_or(self.last_advance, |(_, last)| last);
        self.matched_height() >= tip || now.since(progressed) < timeout_ms
    }

    /// Postpones the retransmission and stall timeouts because the link is still transmitting. A peer that rejects the
    /// blocks also keeps the link busy, so without an acknowledgement this lasts at most [`MAX_BUSY_STALLS`] times
    /// `stall_ms`.
    pub(crate) fn on_link_busy(&mut self, now: Tick, stall_ms: u64) {
        // The host still reports a busy link briefly after the last acknowledgement. Those reports must not start the
        // clock for `MAX_BUSY_STALLS`.
        if self.mode == ReplicationMode::Stream && self.in_flight.is_empty() {
            self.busy = None;
            return;
        }
        let first = self.busy.map_or(now, |(first, _)| first);
        if now.since(first) < stall_ms.saturating_mul(MAX_BUSY_STALLS) {
            self.busy = Some((first, now));
            self.last_activity = now;
            self.last_probe = self.last_probe.map(|_| now);
        }
    }

    /// Updates `caught_up_since`. A peer is caught up if it responded within `timeout_ms` and lags `tip` by at most
    /// `max_lag` blocks.
    pub(crate) fn update_caught_up(&mut self, tip: Height, max_lag: u64, now: Tick, timeout_ms: u64) {
        let lag = tip.since(self.matched_height());
        let caught_up = self.matched.is_some() && lag <= max_lag && now.since(self.last_response) < timeout_ms;
        self.caught_up_since = self.caught_up_since.or(Some(now)).filter(|_| caught_up);
    }

    /// Whether no streamed message is awaiting an acknowledgement.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// The total size of the unacknowledged blocks.
    pub(crate) fn bytes_in_flight(&self) -> u64 {
        self.bytes_in_flight
    }

    /// How many more bytes may be sent now, or `None` if nothing may be sent.
    pub(crate) fn available_window(&self, window: u64) -> Option<u64> {
        match self.mode {
            ReplicationMode::Probe { sent } => (!sent).then_some(window),
            ReplicationMode::Stream if self.in_flight.is_empty() => Some(window),
            // A single large block can exceed the window, so the subtraction can fail.
            ReplicationMode::Stream => window.checked_sub(self.bytes_in_flight).filter(|free| *free > 0),
        }
    }

    /// Records that blocks up to `last` were sent.
    pub(crate) fn on_sent(&mut self, last: Height, bytes: u64, now: Tick) {
        match &mut self.mode {
            ReplicationMode::Probe { sent } => {
                // `next` stays, because a probe is only a guess at where the logs match.
                *sent = true;
                if bytes > 0 {
                    self.last_probe = Some(now);
                }
            }
            ReplicationMode::Stream => {
                // Only the first message starts the timeout. Otherwise steady proposals would hide a lost one.
                if self.in_flight.is_empty() {
                    self.last_activity = now;
                }
                self.in_flight.push_back((last, bytes));
                self.bytes_in_flight = self.bytes_in_flight.saturating_add(bytes);
                self.next = last.next();
            }
        }
    }

    /// Records that the peer has acknowledged the leader's blocks up to `upto`, where `needed` is the last height that
    /// it needs.
    ///
    /// If a probe's acknowledgement shows no progress and is below `needed`, the peer may be deferring the probe's
    /// blocks or may be out of disk space, so they are not resent for `retry_ms`. After that the whole window is
    /// resent, because the peer might skip the first message again if it were sent alone.
    pub(crate) fn on_ack(&mut self, upto: BlockId, needed: Height, now: Tick, retry_ms: u64) {
        let advanced = self.matched.is_none_or(|matched| upto.height > matched.height);
        let probing = matches!(self.mode, ReplicationMode::Probe { .. });
        if probing && !advanced && self.matched_height() < needed {
            if !self.can_probe_again(now, retry_ms) {
                return;
            }
            self.last_probe = Some(now);
        } else if probing || advanced {
            self.clear_probe_backoff();
        }
        if advanced {
            self.matched = Some(upto);
            self.last_activity = now;
            self.last_advance = now;
            self.busy = None;
        }
        while let Some((_, bytes)) = self.in_flight.front().copied().filter(|(last, _)| *last <= upto.height) {
            self.in_flight.pop_front();
            self.bytes_in_flight =
                self.bytes_in_flight.checked_sub(bytes).expect("the total counts every message in flight");
        }
        let after = self.matched_height().next();
        match self.mode {
            ReplicationMode::Probe { .. } => {
                self.mode = ReplicationMode::Stream;
                self.last_activity = now;
                self.next = after;
            }
            // Later messages may still be in flight, so `next` must not move back.
            ReplicationMode::Stream => self.next = self.next.max(after),
        }
    }

    /// Allows an immediate probe, because a response showed that the last one arrived or that nothing was left to send.
    pub(crate) fn clear_probe_backoff(&mut self) {
        self.last_probe = None;
    }

    /// Returns to probing from `next`, after a rejection or a lost message.
    pub(crate) fn become_probe(&mut self, next: Height) {
        self.mode = ReplicationMode::Probe { sent: false };
        self.in_flight.clear();
        self.bytes_in_flight = 0;
        // A pending load was for the old `next`. `on_loaded` drops its result.
        self.fetch = None;
        self.next = next;
    }

    /// Whether an unsuccessful probe may be resent with its blocks, which may have been lost or rejected for lack of
    /// disk space.
    pub(crate) fn can_probe_again(&self, now: Tick, retry_ms: u64) -> bool {
        self.last_probe.is_none_or(|probed| now.since(probed) >= retry_ms)
    }

    /// Whether the blocks in flight seem lost, because none was acknowledged for `timeout_ms`.
    pub(crate) fn is_stuck(&self, now: Tick, timeout_ms: u64) -> bool {
        self.mode == ReplicationMode::Stream
            && !self.in_flight.is_empty()
            && now.since(self.last_activity) >= timeout_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_link_postpones_timeouts_for_a_minute_and_only_while_blocks_are_in_flight() {
        let mut peer = PeerProgress::new(Height(1), Tick(0));
        peer.mode = ReplicationMode::Stream;
        // Hints go on for a moment after the last acknowledgement. They must not use up the minute.
        peer.on_link_busy(Tick(0), 3_000);
        peer.on_sent(Height(1), 1 << 20, Tick(100_000));
        for (now, is_waited_for) in [(100_100, true), (160_000, true), (170_000, false)] {
            peer.on_link_busy(Tick(now), 3_000);
            assert_eq!(peer.is_progressing(Height(1), Tick(now), 3_000), is_waited_for, "at {now}");
            assert_eq!(peer.is_stuck(Tick(now), 300), !is_waited_for, "at {now}");
        }
    }
}
