//! The statistics of a run: counts by outcome, latency histograms, and counts over time.
//!
//! Every step that was started is counted once: as committed, failed, rejected or unresolved, or as a read.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use quipu_client::protocol::Rejection;
use serde_json::{Value, json};

use crate::error::CliError;

/// The upper bound of the latency histograms, in microseconds: ten minutes.
const MAX_LATENCY_MICROS: u64 = 600_000_000;
/// The precision of the latency histograms, in significant digits.
const SIGNIFICANT_DIGITS: u8 = 3;
/// The number of time buckets per second.
const BUCKETS_PER_SECOND: u32 = 10;
const BUCKET_MS: u128 = 100;
/// The quantiles of a latency curve, which get denser towards the tail.
const CURVE: [f64; 20] = [
    0.0, 0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.85, 0.9, 0.95, 0.975, 0.99, 0.995, 0.999, 0.9995, 0.9999, 0.99999,
    1.0,
];

/// The outcome of one step.
#[derive(Debug)]
pub(super) enum StepOutcome {
    /// The transaction was executed and took effect.
    Applied,
    /// The transaction is in the chain, but had no effect for this reason.
    Failed(CliError),
    /// The transaction was rejected, and is in no block.
    Rejected(CliError),
    /// The transaction was rejected because the node was busy, with a hint to retry after this many milliseconds.
    Busy(u64),
    /// The outcome of the transaction is unknown.
    Unresolved(CliError),
    /// A read succeeded.
    Read,
    /// A read failed.
    ReadFailed(CliError),
}

/// A histogram of durations in microseconds.
pub(super) type LatencyHistogram = Histogram<u64>;

/// Counts by error code.
type CountsByCode = BTreeMap<Cow<'static, str>, u64>;

/// The counts of one tenth of a second.
#[derive(Clone, Copy, Debug, Default)]
struct TimeBucket {
    applied: u64,
    failed: u64,
    rejected: u64,
    read: u64,
}

/// The counts of a run.
#[derive(Debug)]
pub(super) struct BenchStats {
    pub(super) committed: u64,
    failed: CountsByCode,
    rejected: CountsByCode,
    pub(super) unresolved: u64,
    /// The number of busy responses after which a closed loop waited and retried.
    pub(super) busy: u64,
    /// The shortest and the longest retry delay that busy nodes asked for, in milliseconds.
    pub(super) hints: Option<(u64, u64)>,
    /// The number of transactions that were resent because their outcome was unknown.
    pub(super) resent: u64,
    pub(super) latency: LatencyHistogram,
    pub(super) reads: u64,
    failed_reads: CountsByCode,
    pub(super) read_latency: LatencyHistogram,
    /// In an open loop, how long after its due time each step was started.
    pub(super) lag: LatencyHistogram,
    buckets: Vec<TimeBucket>,
    /// The first error of the run.
    first_error: Option<CliError>,
}

impl BenchStats {
    pub(super) fn new() -> Result<Self, CliError> {
        let histogram = || Histogram::new_with_bounds(1, MAX_LATENCY_MICROS, SIGNIFICANT_DIGITS);
        let failed = |error| CliError::general("internal", error);
        Ok(Self {
            committed: 0,
            failed: BTreeMap::new(),
            rejected: BTreeMap::new(),
            unresolved: 0,
            busy: 0,
            hints: None,
            resent: 0,
            latency: histogram().map_err(failed)?,
            reads: 0,
            failed_reads: BTreeMap::new(),
            read_latency: histogram().map_err(failed)?,
            lag: histogram().map_err(failed)?,
            buckets: Vec::new(),
            first_error: None,
        })
    }

    /// Records the retry delay that a busy node asked for.
    pub(super) fn record_retry_hint(&mut self, ms: u64) {
        let (min, max) = self.hints.unwrap_or((ms, ms));
        self.hints = Some((min.min(ms), max.max(ms)));
    }

    /// Counts a step that ended at `elapsed`. `latency` is recorded only for executed transactions and successful
    /// reads.
    pub(super) fn record(&mut self, outcome: StepOutcome, elapsed: Duration, latency: Duration) {
        let bucket = bucket_at(&mut self.buckets, elapsed);
        let error = match outcome {
            StepOutcome::Applied => {
                increment(&mut self.committed);
                increment(&mut bucket.applied);
                self.latency.saturating_record(micros(latency));
                None
            }
            StepOutcome::Failed(error) => {
                increment(self.failed.entry(error.code.clone()).or_default());
                increment(&mut bucket.failed);
                self.latency.saturating_record(micros(latency));
                Some(error)
            }
            StepOutcome::Rejected(error) => {
                increment(self.rejected.entry(error.code.clone()).or_default());
                increment(&mut bucket.rejected);
                Some(error)
            }
            StepOutcome::Busy(retry_after_ms) => {
                let rejection = Rejection::Busy { retry_after_ms };
                increment(self.rejected.entry(rejection.code().into()).or_default());
                increment(&mut bucket.rejected);
                self.record_retry_hint(retry_after_ms);
                // There can be very many of these, so build an error only for the first.
                self.first_error.is_none().then(|| rejection.into())
            }
            StepOutcome::Unresolved(error) => {
                increment(&mut self.unresolved);
                Some(error)
            }
            StepOutcome::Read => {
                increment(&mut self.reads);
                increment(&mut bucket.read);
                self.read_latency.saturating_record(micros(latency));
                None
            }
            StepOutcome::ReadFailed(error) => {
                increment(self.failed_reads.entry(error.code.clone()).or_default());
                Some(error)
            }
        };
        if let Some(error) = error {
            self.first_error.get_or_insert(error);
        }
    }

    /// The number of executed transactions, whether or not they took effect.
    pub(super) fn executed(&self) -> u64 {
        self.committed.saturating_add(sum(&self.failed))
    }

    pub(super) fn rejected(&self) -> u64 {
        sum(&self.rejected)
    }

    /// Returns the counts by error code, as JSON.
    pub(super) fn reasons(&self) -> Value {
        let texts = |counts: &CountsByCode| -> BTreeMap<String, String> {
            let text = |(reason, count): (&Cow<'static, str>, &u64)| (reason.to_string(), count.to_string());
            counts.iter().map(text).collect()
        };
        json!({"failed": texts(&self.failed), "rejected": texts(&self.rejected), "unread": texts(&self.failed_reads)})
    }

    /// Returns the counts of each second, including the last, partial one.
    pub(super) fn seconds(&self) -> Vec<Value> {
        let second = |buckets: &[TimeBucket]| {
            let total = |of: fn(&TimeBucket) -> u64| buckets.iter().map(of).fold(0_u64, u64::saturating_add);
            json!({
                "committed": total(|bucket| bucket.applied),
                "failed": total(|bucket| bucket.failed),
                "rejected": total(|bucket| bucket.rejected),
                "reads": total(|bucket| bucket.read),
            })
        };
        self.buckets.chunks(usize::try_from(BUCKETS_PER_SECOND).unwrap_or(1)).map(second).collect()
    }

    /// Returns the commit rate in each quarter of the run, or `None` if the run was too short.
    pub(super) fn quarters(&self) -> Option<[f64; 4]> {
        // Leave out the last bucket, which is incomplete.
        let buckets = self.buckets.split_last().map_or(&[][..], |(_, whole)| whole);
        let length = buckets.len().checked_div(4).filter(|length| *length >= 2)?;
        let mut rates = [0.0; 4];
        for (rate, quarter) in rates.iter_mut().zip(buckets.chunks_exact(length)) {
            let applied = quarter.iter().fold(0_u64, |sum, bucket| sum.saturating_add(bucket.applied));
            let buckets = u32::try_from(length).map_or(f64::MAX, f64::from);
            *rate = super::to_f64(applied) * f64::from(BUCKETS_PER_SECOND) / buckets;
        }
        Some(rates)
    }

    /// Returns the run's first error if an outcome is unknown or nothing succeeded, because the measurement is then not
    /// valid.
    pub(super) fn check_valid(&self) -> Result<(), CliError> {
        match &self.first_error {
            Some(first) if self.unresolved > 0 || (self.committed == 0 && self.reads == 0) => Err(first.clone()),
            _ => Ok(()),
        }
    }
}

/// Percentiles in microseconds.
pub(super) fn percentiles(histogram: &LatencyHistogram) -> Value {
    let at = |quantile: f64| histogram.value_at_quantile(quantile);
    json!({"p50": at(0.5), "p90": at(0.9), "p99": at(0.99), "p999": at(0.999), "max": histogram.max()})
}

/// Returns the points of a latency curve, as pairs of quantile and microseconds.
pub(super) fn curve(histogram: &LatencyHistogram) -> Vec<Value> {
    let point = |quantile: &f64| json!([quantile, histogram.value_at_quantile(*quantile)]);
    if histogram.is_empty() {
        return Vec::new();
    }
    CURVE.iter().map(point).collect()
}

/// The bucket for the time `elapsed`, which is added if it is missing.
fn bucket_at(buckets: &mut Vec<TimeBucket>, elapsed: Duration) -> &mut TimeBucket {
    let index = usize::try_from(elapsed.as_millis() / BUCKET_MS).unwrap_or(usize::MAX);
    // A timed run lasts at most an hour. Anything later is counted in the last bucket.
    let index = index.min(60 * 60 * 10);
    buckets.resize(buckets.len().max(index.saturating_add(1)), TimeBucket::default());
    buckets.get_mut(index).expect("the buckets reach up to the index")
}

fn sum(counts: &CountsByCode) -> u64 {
    counts.values().copied().fold(0, u64::saturating_add)
}

fn increment(count: &mut u64) {
    *count = count.saturating_add(1);
}

pub(super) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ExitKind;

    fn failure(code: &'static str) -> CliError {
        CliError::new(ExitKind::Rejected, code, "why")
    }

    #[test]
    fn each_end_is_counted_once_and_only_what_was_executed_has_a_latency() {
        let mut tally = BenchStats::new().unwrap();
        let at = Duration::from_millis;
        tally.record(StepOutcome::Applied, at(50), at(10));
        tally.record(StepOutcome::Failed(failure("requirement_failed")), at(150), at(20));
        tally.record(StepOutcome::Rejected(failure("busy")), at(1_050), at(30));
        tally.record(StepOutcome::Busy(70), at(1_050), at(30));
        tally.record(StepOutcome::Read, at(1_950), at(1));
        assert_eq!((tally.committed, tally.executed(), tally.rejected(), tally.reads), (1, 2, 2, 1));
        assert_eq!((tally.latency.len(), tally.read_latency.len()), (2, 1));
        assert_eq!(tally.hints, Some((70, 70)));
        assert!(tally.check_valid().is_ok());
        let reasons = json!({
            "failed": {"requirement_failed": "1"}, "rejected": {"busy": "2"}, "unread": {},
        });
        assert_eq!(tally.reasons(), reasons);
        let seconds = json!([
            {"committed": 1, "failed": 1, "reads": 0, "rejected": 0},
            {"committed": 0, "failed": 0, "reads": 1, "rejected": 2},
        ]);
        assert_eq!(json!(tally.seconds()), seconds);
        tally.record(StepOutcome::Unresolved(failure("unresolved")), at(2_000), at(1));
        assert_eq!(tally.check_valid().unwrap_err().code, "requirement_failed");
    }

    #[test]
    fn quarters_show_a_run_that_slows_down() {
        let mut tally = BenchStats::new().unwrap();
        // 4 s: 40 slots of one each, but two each in the first second.
        for slot in 0..41 {
            for _ in 0..if slot < 10 { 2 } else { 1 } {
                tally.record(StepOutcome::Applied, Duration::from_millis(slot * 100 + 1), Duration::ZERO);
            }
        }
        assert_eq!(tally.quarters(), Some([20.0, 10.0, 10.0, 10.0]));
    }
}
