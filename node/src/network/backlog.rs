//! Detection of a slow link that is still transmitting the frames queued for it.
//!
//! QUIC accepts megabytes at once and does not report how much is left, so this module compares the bytes queued with
//! the bytes transmitted. The replica uses the result to distinguish a slow link from a lost message: resending the
//! same blocks would only lengthen the queue, until nothing commits any more.

use std::time::{Duration, Instant};

/// Time between two samples. A link that empties its queue within one is not slow.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes of a datagram that are not payload: short header, authentication tag and frame header.
const DATAGRAM_OVERHEAD: u64 = 30;
/// A link makes progress if it transmits this much between two samples. Heartbeats alone are less.
const PROGRESS_BYTES: u64 = 1_200;
/// The response to the last bytes can take this many round trips if a packet is lost.
const RESPONSE_ROUND_TRIPS: u32 = 3;

/// The cumulative bytes queued and transmitted in a session.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ByteTotals {
    pub(super) queued: u64,
    pub(super) transmitted: u64,
}

/// The payload bytes that a connection has transmitted, excluding lost packets.
pub(super) fn transmitted(connection: &quinn::Connection) -> u64 {
    let stats = connection.stats();
    let overhead = stats.udp_tx.datagrams.saturating_mul(DATAGRAM_OVERHEAD);
    stats.udp_tx.bytes.saturating_sub(overhead).saturating_sub(stats.path.lost_bytes)
}

/// An estimate of the bytes that a session has yet to transmit.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    last: ByteTotals,
    bytes: u64,
    busy_until: Option<Instant>,
}

impl Backlog {
    /// Takes a sample. Returns whether the link is transmitting a backlog, or has just done so.
    pub(super) fn sample(&mut self, totals: ByteTotals, round_trip: Duration, now: Instant) -> bool {
        let queued = totals.queued.saturating_sub(self.last.queued);
        // The total falls when packets are declared lost. Their retransmission then does not count twice.
        let transmitted = totals.transmitted.saturating_sub(self.last.transmitted);
        self.last = ByteTotals { transmitted: totals.transmitted.max(self.last.transmitted), ..totals };
        let had_backlog = self.bytes > 0;
        self.bytes = self.bytes.saturating_add(queued).saturating_sub(transmitted);
        if had_backlog && transmitted >= PROGRESS_BYTES {
            self.busy_until = now.checked_add(round_trip.saturating_mul(RESPONSE_ROUND_TRIPS));
        }
        self.busy_until.is_some_and(|until| now <= until)
    }

    /// Starts again from `totals`, after a connection was replaced and its frames were lost.
    pub(super) fn reset(&mut self, totals: ByteTotals) {
        self.last = totals;
        self.bytes = 0;
    }
}

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects, reason = "an overflow is a failed test")]
mod tests {
    use super::*;

    /// Whether a link is busy at each sample, after 100 kB were queued and these totals were transmitted.
    fn busy(transmitted: &[u64]) -> Vec<bool> {
        let mut backlog = Backlog::default();
        let mut now = Instant::now();
        let queued = 100_000;
        let sample = |&transmitted| {
            now += SAMPLE_INTERVAL;
            backlog.sample(ByteTotals { queued, transmitted }, Duration::from_millis(50), now)
        };
        transmitted.iter().map(sample).collect()
    }

    #[test]
    fn only_a_link_that_drains_a_backlog_is_busy() {
        assert_eq!(busy(&[100_000, 100_100]), [false, false], "a fast link");
        assert_eq!(busy(&[10_000, 10_100, 10_200]), [false; 3], "a blocked link");
        let slow = busy(&[30_000, 60_000, 100_000, 100_100, 100_200]);
        assert_eq!(slow, [false, true, true, true, false]);
    }
}
