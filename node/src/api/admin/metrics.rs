//! Keeps how the metrics of a node are written: as OpenMetrics text, read at the moment when somebody asks.
//!
//! Invariants: each metric is one entry of [`CATALOGUE`], which has its description and the way to read it, so nothing
//! is exported that is not described there; reading takes what the node counts anyway, and makes it wait for nothing.

mod catalogue;
mod sample;

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use quipu_client::protocol::metrics::{TimesRead, highest};

pub use self::catalogue::CATALOGUE;
use self::sample::Reading;
use super::health::{Failing, Health};

/// The type of the text.
pub(super) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// Upper bounds of the histograms: each twice the one before it, from 128 us on.
const BOUNDS: u32 = 18;
const FIRST_BOUND_MICROS: u64 = 128;

/// How a metric's value behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Grows only, until the process ends.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Counts times by how long they are.
    Histogram,
}

impl Kind {
    /// As documentation has it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// A metric: what it means, and how it is read.
#[derive(Debug)]
pub struct Metric {
    /// As it is asked for; counters end with `_total`.
    pub name: &'static str,
    /// How it behaves.
    pub kind: Kind,
    /// What tells its values apart.
    pub labels: &'static [&'static str],
    /// What it says.
    pub help: &'static str,
    read: fn(&Reading) -> Vec<Sample>,
}

/// One value of a metric, and what tells it from the others, in the order of the metric's labels.
#[derive(Debug)]
struct Sample {
    labels: Vec<String>,
    value: Value,
}

#[derive(Debug)]
enum Value {
    Whole(u64),
    Real(f64),
    Times(TimesRead),
}

/// All metrics of the node as they are now, as text.
pub(super) fn write(health: &Health, ready: &Result<(), Failing>) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Reading::now(health, ready)));
    let mut text = String::new();
    encode(&mut text, &registry)?;
    Ok(text)
}

impl Collector for Reading {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        for metric in CATALOGUE {
            let samples = (metric.read)(self);
            if samples.is_empty() {
                continue;
            }
            // The encoder adds it again.
            let name = metric.name.strip_suffix("_total").unwrap_or(metric.name);
            let kind = match metric.kind {
                Kind::Counter => MetricType::Counter,
                Kind::Gauge => MetricType::Gauge,
                Kind::Histogram => MetricType::Histogram,
            };
            let mut family = encoder.encode_descriptor(name, metric.help, None, kind)?;
            for sample in samples {
                let labels: Vec<(&str, String)> = metric.labels.iter().copied().zip(sample.labels).collect();
                if labels.is_empty() {
                    write_value(&mut family, metric.kind, &sample.value)?;
                } else {
                    write_value(&mut family.encode_family(&labels)?, metric.kind, &sample.value)?;
                }
            }
        }
        Ok(())
    }
}

fn write_value(encoder: &mut MetricEncoder<'_>, kind: Kind, value: &Value) -> Result<(), fmt::Error> {
    match (kind, value) {
        (Kind::Counter, Value::Whole(value)) => encoder.encode_counter::<NoLabelSet, _, u64>(value, None),
        (Kind::Counter, Value::Real(value)) => encoder.encode_counter::<NoLabelSet, _, u64>(value, None),
        (_, Value::Whole(value)) => encoder.encode_gauge(value),
        (_, Value::Real(value)) => encoder.encode_gauge(value),
        (_, Value::Times(times)) => {
            let buckets = buckets(times);
            encoder.encode_histogram::<NoLabelSet>(seconds(times.nanos), times.count, &buckets, None)
        }
    }
}

/// How many are up to each bound, in seconds, and not up to the one before it. The last bound is infinite.
fn buckets(times: &TimesRead) -> Vec<(f64, u64)> {
    let mut counts = times.buckets.as_slice().iter().enumerate().peekable();
    let mut buckets = Vec::new();
    for doubled in 0..BOUNDS {
        let bound = FIRST_BOUND_MICROS << doubled;
        let mut count = 0_u64;
        while let Some((_, more)) = counts.next_if(|(index, _)| highest(*index) < bound) {
            count = count.saturating_add(*more);
        }
        buckets.push((seconds(bound.saturating_mul(1_000)), count));
    }
    let rest = counts.fold(0_u64, |sum, (_, more)| sum.saturating_add(*more));
    buckets.push((f64::INFINITY, rest));
    buckets
}

#[expect(clippy::cast_precision_loss, reason = "a measurement")]
fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::telemetry::latency::Stages;

    #[test]
    fn every_time_is_in_one_bucket_and_below_its_bound() {
        let stages = Stages::default();
        let micros = [0, 1, 127, 128, 129, 255, 256, 1_000, 16_777_215, 16_777_216, 90_000_000];
        for micros in micros {
            stages.log.queue.record(Duration::from_micros(micros), 1);
        }
        let read = stages.read();
        let log = read.as_slice().iter().find(|stage| stage.name == "log").unwrap();
        let buckets = buckets(&log.queue);
        assert_eq!(buckets.len(), 19);
        let mut below = 0.0;
        for (bound, count) in buckets {
            #[expect(clippy::cast_precision_loss, reason = "small numbers")]
            let inside = micros.iter().map(|micros| *micros as f64 / 1e6);
            let inside = inside.filter(|seconds| *seconds >= below && *seconds < bound).count();
            assert_eq!(u64::try_from(inside).unwrap(), count, "up to {bound} s");
            below = bound;
        }
    }

    #[test]
    fn names_and_descriptions_are_as_prometheus_wants_them() {
        let mut names = std::collections::BTreeSet::new();
        for metric in CATALOGUE {
            let name = metric.name;
            assert!(names.insert(name), "{name} is there twice");
            assert!(name.starts_with("quipu_"), "{name}");
            assert_eq!(name.ends_with("_total"), metric.kind == Kind::Counter, "{name}");
            assert!(metric.help.ends_with('.') && !metric.help.contains('\n'), "{name}");
            assert!(metric.kind != Kind::Histogram || name.ends_with("_seconds"), "{name}");
        }
    }
}
