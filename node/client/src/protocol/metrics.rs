//! Performance figures that a node reports: latency histograms of its pipeline stages, and its resource usage.

use std::fmt;

use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// Buckets of a histogram: the last one holds everything from two minutes on.
pub const BUCKETS: usize = 200;

/// Most stages that an answer names.
pub const MAX_STAGES: usize = 32;

/// Each power of two of microseconds is divided into so many buckets, as a power of two: none is wider than an eighth.
const SUB_BITS: u32 = 3;

/// A stage as it is told: counts since the start of the process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageRead {
    /// Which.
    pub name: String,
    /// Waited before it.
    pub queue: TimesRead,
    /// Spent in it.
    pub service: TimesRead,
    /// How often it worked.
    pub batches: u64,
    /// For how long in all.
    pub busy_nanos: u64,
}

/// A histogram as it is told.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimesRead {
    /// How many.
    pub count: u64,
    /// The sum of their times.
    pub nanos: u64,
    /// How many in each bucket of [`bucket`]; empty ones at the end are left out.
    pub buckets: Capped<u64, BUCKETS>,
}

impl TimesRead {
    /// What was added since `before`.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        let earlier = before.buckets.0.iter().copied().chain(std::iter::repeat(0));
        let added = self.buckets.0.iter().zip(earlier);
        Self {
            count: self.count.saturating_sub(before.count),
            nanos: self.nanos.saturating_sub(before.nanos),
            buckets: Capped(added.map(|(now, before)| now.saturating_sub(before)).collect()),
        }
    }

    /// Microseconds that this share of them did not exceed, within an eighth; 0 where there are none.
    #[must_use]
    pub fn quantile(&self, share: f64) -> u64 {
        let all: u64 = self.buckets.0.iter().fold(0, |sum, count| sum.saturating_add(*count));
        #[expect(
            clippy::cast_precision_loss,
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a share of a count is about a count"
        )]
        let wanted = ((all as f64 * share).ceil() as u64).clamp(1, all.max(1));
        let mut seen = 0_u64;
        for (index, count) in self.buckets.0.iter().enumerate() {
            seen = seen.saturating_add(*count);
            if seen >= wanted {
                return highest(index);
            }
        }
        0
    }

    /// Mean in microseconds.
    #[must_use]
    pub fn mean(&self) -> f64 {
        #[expect(clippy::cast_precision_loss, reason = "a measurement")]
        let mean = self.nanos as f64 / self.count.max(1) as f64;
        mean / 1_000.0
    }
}

/// In which bucket so many microseconds are counted.
#[must_use]
pub fn bucket(micros: u64) -> usize {
    let octave = micros.checked_ilog2().unwrap_or(0);
    let Some(shift) = octave.checked_sub(SUB_BITS) else {
        return usize::try_from(micros).unwrap_or(0);
    };
    let within = (micros >> shift) & ((1 << SUB_BITS) - 1);
    let first = u64::from(shift).saturating_add(1) << SUB_BITS;
    usize::try_from(first.saturating_add(within)).map_or(BUCKETS, |index| index.min(BUCKETS.saturating_sub(1)))
}

/// The most microseconds that are counted in a bucket.
#[must_use]
pub fn highest(bucket: usize) -> u64 {
    let bucket = u64::try_from(bucket).unwrap_or(u64::MAX);
    let per_octave = 1_u64 << SUB_BITS;
    let Some(shift) = (bucket >> SUB_BITS).checked_sub(1) else {
        return bucket;
    };
    let next = per_octave
        .saturating_add(bucket & (per_octave.saturating_sub(1)))
        .saturating_add(1);
    next.checked_shl(u32::try_from(shift).unwrap_or(u32::MAX))
        .map_or(u64::MAX, |next| next.saturating_sub(1))
}

/// A list that is refused, while it is read, when it has more than `MAX` entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Capped<T, const MAX: usize>(Vec<T>);

impl<T, const MAX: usize> Default for Capped<T, MAX> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T, const MAX: usize> Capped<T, MAX> {
    /// The first `MAX` of these.
    #[must_use]
    pub fn of(mut items: Vec<T>) -> Self {
        items.truncate(MAX);
        Self(items)
    }

    /// The entries.
    #[must_use]
    pub fn as_slice(&self) -> &[T] {
        &self.0
    }
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for Capped<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Items<T, const MAX: usize>(std::marker::PhantomData<T>);
        impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for Items<T, MAX> {
            type Value = Capped<T, MAX>;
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
                Ok(Capped(items))
            }
        }
        deserializer.deserialize_seq(Items(std::marker::PhantomData))
    }
}

/// Most names of threads that an answer has.
pub const MAX_THREADS: usize = 64;

/// What a process has used since its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Processor time in the program, ms.
    pub user_ms: u64,
    /// Processor time in the system for it, ms.
    pub system_ms: u64,
    /// Bytes that it has caused to be sent to a disk.
    pub written: u64,
    /// Memory that it holds, bytes.
    pub resident: u64,
    /// The most that it ever held.
    pub resident_peak: u64,
    /// Its living threads, those of one name together.
    pub threads: Capped<ThreadUsage, MAX_THREADS>,
}

/// What the threads of one name have used.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThreadUsage {
    /// The name, as the system keeps it: 15 bytes at most.
    pub name: String,
    /// How many.
    pub count: u64,
    /// Processor time, ns.
    pub cpu_nanos: u64,
    /// How long they were ready to run and had no processor, ns.
    pub ready_nanos: u64,
}
