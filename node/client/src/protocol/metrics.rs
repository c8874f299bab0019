//! Performance figures that a node reports: latency histograms of its pipeline stages, and its resource usage.

use std::fmt;

use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// The number of buckets in a histogram. The last one holds all durations from about two minutes up.
pub const BUCKETS: usize = 200;

/// The maximum number of stages in a response.
pub const MAX_STAGES: usize = 32;

/// Each power of two of microseconds is split into `2^SUB_BITS` buckets, which limits the relative error to an eighth.
const SUB_BITS: u32 = 3;

/// A sample of one stage's counters, cumulative since the process started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageLatencySample {
    /// The name of the stage.
    pub name: String,
    /// The time spent waiting for the stage.
    pub queue: LatencyHistogramSample,
    /// The time spent in the stage.
    pub service: LatencyHistogramSample,
    /// The number of batches that the stage has processed.
    pub batches: u64,
    /// The total time spent on those batches, in nanoseconds.
    pub busy_nanos: u64,
}

/// A sample of a latency histogram.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LatencyHistogramSample {
    /// The number of observations.
    pub count: u64,
    /// The sum of all observations, in nanoseconds.
    pub nanos: u64,
    /// The count in each bucket, indexed as by [`bucket_index`]. Trailing empty buckets are omitted.
    pub buckets: BoundedVec<u64, BUCKETS>,
}

impl LatencyHistogramSample {
    /// Returns the observations added since the earlier sample `before`.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        let earlier = before.buckets.0.iter().copied().chain(std::iter::repeat(0));
        let added = self.buckets.0.iter().zip(earlier);
        Self {
            count: self.count.saturating_sub(before.count),
            nanos: self.nanos.saturating_sub(before.nanos),
            buckets: BoundedVec(added.map(|(now, before)| now.saturating_sub(before)).collect()),
        }
    }

    /// Returns the quantile `share` (0 to 1) in microseconds, rounded up by at most an eighth. Returns 0 if the
    /// histogram is empty.
    #[must_use]
    pub fn quantile(&self, share: f64) -> u64 {
        let total: u64 = self.buckets.0.iter().fold(0, |sum, count| sum.saturating_add(*count));
        #[expect(
            clippy::cast_precision_loss,
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "the rank of a quantile need not be exact"
        )]
        let rank = ((total as f64 * share).ceil() as u64).clamp(1, total.max(1));
        let mut seen = 0_u64;
        for (index, count) in self.buckets.0.iter().enumerate() {
            seen = seen.saturating_add(*count);
            if seen >= rank {
                return bucket_upper_bound(index);
            }
        }
        0
    }

    /// Returns the mean in microseconds.
    #[must_use]
    pub fn mean(&self) -> f64 {
        #[expect(clippy::cast_precision_loss, reason = "a measurement")]
        let mean = self.nanos as f64 / self.count.max(1) as f64;
        mean / 1_000.0
    }
}

/// Returns the index of the bucket for a duration of `micros` microseconds.
#[must_use]
pub fn bucket_index(micros: u64) -> usize {
    let octave = micros.checked_ilog2().unwrap_or(0);
    let Some(shift) = octave.checked_sub(SUB_BITS) else {
        return usize::try_from(micros).unwrap_or(0);
    };
    let within = (micros >> shift) & ((1 << SUB_BITS) - 1);
    let first = u64::from(shift).saturating_add(1) << SUB_BITS;
    usize::try_from(first.saturating_add(within)).map_or(BUCKETS, |index| index.min(BUCKETS.saturating_sub(1)))
}

/// Returns the inclusive upper bound of a bucket, in microseconds.
#[must_use]
pub fn bucket_upper_bound(bucket: usize) -> u64 {
    let bucket = u64::try_from(bucket).unwrap_or(u64::MAX);
    let per_octave = 1_u64 << SUB_BITS;
    let Some(shift) = (bucket >> SUB_BITS).checked_sub(1) else {
        return bucket;
    };
    let next = per_octave.saturating_add(bucket & (per_octave.saturating_sub(1))).saturating_add(1);
    next.checked_shl(u32::try_from(shift).unwrap_or(u32::MAX)).map_or(u64::MAX, |next| next.saturating_sub(1))
}

/// A list of at most `MAX` entries. Deserialisation fails as soon as it reads more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct BoundedVec<T, const MAX: usize>(Vec<T>);

impl<T, const MAX: usize> Default for BoundedVec<T, MAX> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T, const MAX: usize> BoundedVec<T, MAX> {
    /// Creates a list from the first `MAX` of `items`.
    #[must_use]
    pub fn of(mut items: Vec<T>) -> Self {
        items.truncate(MAX);
        Self(items)
    }

    /// Returns the entries as a slice.
    #[must_use]
    pub fn as_slice(&self) -> &[T] {
        &self.0
    }
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for BoundedVec<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct BoundedVecVisitor<T, const MAX: usize>(std::marker::PhantomData<T>);
        impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for BoundedVecVisitor<T, MAX> {
            type Value = BoundedVec<T, MAX>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "at most {MAX} entries")
            }
            fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
                let mut items = Vec::new();
                while let Some(item) = sequence.next_element()? {
                    if items.len() >= MAX {
                        return Err(serde::de::Error::invalid_length(MAX.saturating_add(1), &self));
                    }
                    items.push(item);
                }
                Ok(BoundedVec(items))
            }
        }
        deserializer.deserialize_seq(BoundedVecVisitor(std::marker::PhantomData))
    }
}

/// The maximum number of thread names in a response.
pub const MAX_THREADS: usize = 64;

/// The resources that a process has used since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessUsage {
    /// CPU time in user mode, in milliseconds.
    pub user_ms: u64,
    /// CPU time in kernel mode, in milliseconds.
    pub system_ms: u64,
    /// The number of bytes that the process has caused to be written to disk.
    pub written: u64,
    /// The resident memory, in bytes.
    pub resident: u64,
    /// The peak resident memory, in bytes.
    pub resident_peak: u64,
    /// The usage of the live threads, grouped by name.
    pub threads: BoundedVec<ThreadUsage, MAX_THREADS>,
}

/// The combined usage of all threads with the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThreadUsage {
    /// The thread name, which the kernel truncates to 15 bytes.
    pub name: String,
    /// The number of threads with this name.
    pub count: u64,
    /// CPU time, in nanoseconds.
    pub cpu_nanos: u64,
    /// The time spent runnable but waiting for a CPU, in nanoseconds.
    pub ready_nanos: u64,
}
