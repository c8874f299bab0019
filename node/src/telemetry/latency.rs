//! Latency histograms for each stage of the transaction pipeline: the time spent queueing for the stage, and the time
//! spent in it.
//!
//! Recording takes a few atomic additions and no lock. A duration is counted once for each transaction that experienced
//! it, so the histograms describe transactions and not batches. Counters never decrease, so two samples can be
//! subtracted.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quipu_client::protocol::metrics::{
    BUCKETS, BoundedVec, LatencyHistogramSample, MAX_STAGES, StageLatencySample, bucket_index,
};

/// A lock-free histogram of durations.
#[derive(Debug)]
pub struct LatencyHistogram {
    count: AtomicU64,
    nanos: AtomicU64,
    buckets: [AtomicU64; BUCKETS],
}

impl Default for LatencyHistogram {
    fn default() -> Self {
        Self { count: AtomicU64::new(0), nanos: AtomicU64::new(0), buckets: std::array::from_fn(|_| AtomicU64::new(0)) }
    }
}

impl LatencyHistogram {
    /// Records `count` observations of the duration `time`.
    pub fn record(&self, time: Duration, count: u64) {
        if count == 0 {
            return;
        }
        let nanos = nanos(time);
        self.count.fetch_add(count, Ordering::Relaxed);
        self.nanos.fetch_add(nanos.saturating_mul(count), Ordering::Relaxed);
        if let Some(bucket) = self.buckets.get(bucket_index(nanos / 1_000)) {
            bucket.fetch_add(count, Ordering::Relaxed);
        }
    }

    fn read(&self) -> LatencyHistogramSample {
        let mut buckets: Vec<u64> = self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).collect();
        while buckets.last() == Some(&0) {
            buckets.pop();
        }
        LatencyHistogramSample {
            count: self.count.load(Ordering::Relaxed),
            nanos: self.nanos.load(Ordering::Relaxed),
            buckets: BoundedVec::of(buckets),
        }
    }
}

/// The latency histograms of one pipeline stage.
#[derive(Debug, Default)]
pub struct StageLatency {
    /// The time spent waiting for the stage.
    pub queue: LatencyHistogram,
    /// The time spent in the stage.
    pub service: LatencyHistogram,
    batches: AtomicU64,
    busy: AtomicU64,
}

impl StageLatency {
    /// Records that the stage processed a batch of `count` transactions, from `started` until now.
    pub fn record_batch(&self, started: Instant, count: u64) {
        let elapsed = started.elapsed();
        self.service.record(elapsed, count);
        self.batches.fetch_add(1, Ordering::Relaxed);
        self.busy.fetch_add(nanos(elapsed), Ordering::Relaxed);
    }
}

/// The latency histograms of all stages, in the order in which a transaction passes them.
#[derive(Debug, Default)]
pub struct PipelineLatencies {
    /// Queue: waiting in the ingress queue. Service: checking one batch, including its signatures.
    pub admission: StageLatency,
    /// Queue: from admission to the event loop. Service: one iteration of the event loop, counted for each input in it.
    pub replica: StageLatency,
    /// Queue: waiting in the leader's mempool until included in a block. Only a sample of the transactions is measured.
    pub pool: StageLatency,
    /// On a follower. Queue: an append waits for the message validator. Service: checking the rules and signatures of
    /// its blocks.
    pub inspection: StageLatency,
    /// On a follower. Queue: from validation until the engine accepts the block, including any wait for local execution
    /// to catch up.
    pub gate: StageLatency,
    /// Queue: a block waits for the log writer. Service: writing and fsyncing one batch.
    pub log: StageLatency,
    /// Queue: from appending a block until it is known to be locally durable. Service: from then until it is committed
    /// and dispatched for execution.
    pub order: StageLatency,
    /// Queue: a committed block waits for the executor. Service: executing it.
    pub execution: StageLatency,
    /// Queue: from the end of execution until the event loop responds.
    pub answer: StageLatency,
    /// Service: from receiving a client's transaction until its response is ready. This includes all of the stages
    /// above.
    pub node: StageLatency,
    /// Queue: confirming a linearizable read. Service: serving a read from the store.
    pub read: StageLatency,
}

impl PipelineLatencies {
    /// Returns a sample of every stage's cumulative histograms.
    #[must_use]
    pub fn read(&self) -> BoundedVec<StageLatencySample, MAX_STAGES> {
        let all = [
            ("admission", &self.admission),
            ("replica", &self.replica),
            ("pool", &self.pool),
            ("inspection", &self.inspection),
            ("gate", &self.gate),
            ("log", &self.log),
            ("order", &self.order),
            ("execution", &self.execution),
            ("answer", &self.answer),
            ("node", &self.node),
            ("read", &self.read),
        ];
        let read = all.map(|(name, stage)| StageLatencySample {
            name: name.to_owned(),
            queue: stage.queue.read(),
            service: stage.service.read(),
            batches: stage.batches.load(Ordering::Relaxed),
            busy_nanos: stage.busy.load(Ordering::Relaxed),
        });
        BoundedVec::of(read.into())
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
#[allow(
    clippy::arithmetic_side_effects,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "small numbers, and an overflow is a failed test"
)]
mod tests {
    use proptest::prelude::*;
    use quipu_client::protocol::metrics::bucket_upper_bound;

    use super::*;

    proptest! {
        #[test]
        fn a_bucket_holds_what_is_at_most_its_highest_and_above_that_of_the_one_before(micros in 0..100_000_000_u64) {
            let bucket = bucket_index(micros);
            prop_assert!(micros <= bucket_upper_bound(bucket));
            prop_assert!(bucket == 0 || micros > bucket_upper_bound(bucket - 1));
            prop_assert!(bucket_upper_bound(bucket) <= micros + micros / 8 + 1);
        }

        #[test]
        fn quantiles_of_a_difference_are_those_of_what_was_added(
            before in prop::collection::vec(0..10_000_u64, 0..20),
            added in prop::collection::vec(0..10_000_000_u64, 1..200),
            share in 0.01..1.0_f64,
        ) {
            let times = LatencyHistogram::default();
            before.iter().for_each(|micros| times.record(Duration::from_micros(*micros), 3));
            let earlier = times.read();
            added.iter().for_each(|micros| times.record(Duration::from_micros(*micros), 1));
            let since = times.read().since(&earlier);
            prop_assert_eq!(since.count, added.len() as u64);
            let mut sorted = added;
            sorted.sort_unstable();
            let exact = sorted[((sorted.len() as f64 * share).ceil() as usize).clamp(1, sorted.len()) - 1];
            prop_assert_eq!(since.quantile(share), bucket_upper_bound(bucket_index(exact)));
            let mean = sorted.iter().sum::<u64>() as f64 / sorted.len() as f64;
            prop_assert!((since.mean() - mean).abs() < 1.0);
        }
    }

    #[test]
    fn a_list_with_more_than_its_cap_is_refused() {
        for (length, good) in [(0, true), (4, true), (5, false), (6, false), (1_000, false)] {
            let bytes = quipu_ledger::codec::encode(&vec![7_u64; length]);
            let read = quipu_ledger::codec::decode::<BoundedVec<u64, 4>>(&bytes, 10_000);
            assert_eq!(read.is_ok(), good, "{length}");
        }
    }

    #[test]
    fn the_longest_duration_falls_in_the_last_bucket() {
        assert_eq!(bucket_index(u64::MAX), BUCKETS - 1);
        assert!(bucket_upper_bound(BUCKETS - 2) > 100_000_000, "the others reach to more than 100 s");
    }
}
