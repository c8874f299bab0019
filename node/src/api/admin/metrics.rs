//! Encoding of the node's metrics as OpenMetrics text, sampled at each scrape.
//!
//! Each metric is an entry of [`CATALOGUE`] with its help text and its read function, so no metric is undocumented. A
//! scrape reads counters that the node maintains anyway, and does not stall it. From protocol level 2 on, it also
//! reads a bounded number of records from the state.

mod catalogue;
mod linked;
mod sample;

use std::fmt;

use quipu_client::protocol::metrics::{LatencyHistogramSample, bucket_upper_bound};

pub use self::catalogue::CATALOGUE;
use self::sample::Scrape;
use super::health::{FailedCheck, Health};
pub use crate::server::metrics::MetricKind;
use crate::server::metrics::{Family, MetricValue, encode};

/// The number of finite histogram buckets. Their upper bounds start at 128 microseconds and double.
const BUCKET_COUNT: u32 = 18;
const FIRST_BOUND_MICROS: u64 = 128;

/// The definition of a metric, with the function that reads its values.
#[derive(Debug)]
pub struct Metric {
    /// The exported name. The names of counters end in `_total`.
    pub name: &'static str,
    /// The metric's type.
    pub kind: MetricKind,
    /// The names of the metric's labels.
    pub labels: &'static [&'static str],
    /// The help text.
    pub help: &'static str,
    read: fn(&Scrape) -> Vec<MetricSample>,
}

/// One value of a metric, with its label values in the order of the metric's label names.
type MetricSample = (Vec<String>, MetricValue);

/// Samples all metrics and encodes them as OpenMetrics text.
pub(super) fn render(health: &Health, ready: &Result<(), FailedCheck>) -> Result<String, fmt::Error> {
    let scrape = Scrape::now(health, ready);
    let family = |metric: &Metric| {
        let name_labels = |(labels, value): MetricSample| (metric.labels.iter().copied().zip(labels).collect(), value);
        Family {
            name: metric.name,
            kind: metric.kind,
            help: metric.help.to_owned(),
            samples: (metric.read)(&scrape).into_iter().map(name_labels).collect(),
        }
    };
    encode(CATALOGUE.iter().map(family).collect())
}

fn histogram_value(histogram: &LatencyHistogramSample) -> MetricValue {
    MetricValue::Histogram(seconds(histogram.nanos), histogram.count, buckets(histogram))
}

/// The upper bound in seconds and the non-cumulative count of each bucket. The last bound is infinite.
fn buckets(histogram: &LatencyHistogramSample) -> Vec<(f64, u64)> {
    let mut counts = histogram.buckets.as_slice().iter().enumerate().peekable();
    let mut buckets = Vec::new();
    for doublings in 0..BUCKET_COUNT {
        let bound = FIRST_BOUND_MICROS << doublings;
        let mut count = 0_u64;
        while let Some((_, more)) = counts.next_if(|(index, _)| bucket_upper_bound(*index) < bound) {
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
    use crate::telemetry::latency::PipelineLatencies;

    #[test]
    fn every_time_is_in_one_bucket_and_below_its_bound() {
        let stages = PipelineLatencies::default();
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
            assert_eq!(name.ends_with("_total"), metric.kind == MetricKind::Counter, "{name}");
            assert!(metric.help.ends_with('.') && !metric.help.contains('\n'), "{name}");
            assert!(metric.kind != MetricKind::Histogram || name.ends_with("_seconds"), "{name}");
        }
    }
}
