//! The rate limit on a peer's requests for blocks: `SuffixRequest` of Paxos, and `Want` of block repair. Such a request
//! has about a hundred bytes, and makes the event loop encode a mebibyte or more.

use std::collections::BTreeMap;

use quipu_consensus::input::{PaxosInput, Tick};
use quipu_crypto::id::Slot;

use crate::limits::{BLOCK_REQUEST_BURST, BLOCK_REQUEST_INTERVAL_MS};
use crate::protocol::block::ChainBlock;

/// The limit is kept by slot, so a peer gains nothing by reconnecting.
#[derive(Debug, Default)]
pub(super) struct BlockRequests {
    /// When each peer's past requests would have ended at the allowed rate (the generic cell rate algorithm).
    busy_until: BTreeMap<Slot, Tick>,
    /// Each peer's latest `SuffixRequest`, if it was over the limit. Dropping it would stall an honest download until
    /// its timeout.
    delayed: BTreeMap<Slot, PaxosInput<ChainBlock>>,
}

impl BlockRequests {
    /// Counts a request and returns true, unless the peer is over its limit.
    pub(super) fn try_admit(&mut self, peer: Slot, now: Tick) -> bool {
        let busy_until = self.busy_until.entry(peer).or_insert(now);
        // Counting from `now` at the earliest keeps an idle peer from saving up more than one burst.
        let next = now.max(*busy_until).plus(BLOCK_REQUEST_INTERVAL_MS);
        let is_admitted = next.since(now) <= BLOCK_REQUEST_BURST * BLOCK_REQUEST_INTERVAL_MS;
        // A refused request is not charged, because `take_due` tries a delayed one again at every tick.
        if is_admitted {
            *busy_until = next;
        }
        is_admitted
    }

    /// Queues a `SuffixRequest` in place of the peer's previous one.
    pub(super) fn push(&mut self, request: PaxosInput<ChainBlock>) {
        self.delayed.insert(request.from, request);
    }

    /// Removes the queued requests that may be served now.
    pub(super) fn take_due(&mut self, now: Tick) -> Vec<PaxosInput<ChainBlock>> {
        let mut delayed = std::mem::take(&mut self.delayed);
        let due = delayed.extract_if(.., |peer, _| self.try_admit(*peer, now));
        let due = due.map(|(_, request)| request).collect();
        self.delayed = delayed;
        due
    }
}
