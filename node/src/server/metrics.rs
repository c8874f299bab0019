//! Prometheus metrics: a table type that defines them, their encoding as OpenMetrics text, and a server for them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use axum::Router;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse as _;
use axum::routing::get;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use tokio::sync::watch;

use super::client_limits::ClientLimits;
use super::credentials::Credentials;
use super::listener::{self, ListenerContext};
use crate::config::Proxy;

/// The HTTP content type of the metrics response.
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// Maximum number of concurrent connections. One client address may use half of them.
pub(crate) const MAX_CONNECTIONS: usize = 128;

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that only increases, until the process exits.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// A distribution of durations.
    Histogram,
}

impl MetricKind {
    /// The type's name in lower case, as used in the documentation.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// The value of a metric at one scrape.
#[derive(Debug)]
#[non_exhaustive]
pub enum MetricValue {
    /// A count or a size. A flag is 0 or 1.
    Integer(u64),
    /// A measurement. A duration is in seconds.
    Float(f64),
    /// The sum and the number of the observations, and the upper bound and the non-cumulative count of each bucket.
    Histogram(f64, u64, Vec<(f64, u64)>),
}

impl From<u64> for MetricValue {
    fn from(value: u64) -> Self {
        Self::Integer(value)
    }
}

impl From<usize> for MetricValue {
    fn from(count: usize) -> Self {
        Self::Integer(u64::try_from(count).unwrap_or(u64::MAX))
    }
}

impl From<bool> for MetricValue {
    fn from(flag: bool) -> Self {
        Self::Integer(flag.into())
    }
}

impl From<Duration> for MetricValue {
    fn from(duration: Duration) -> Self {
        Self::Float(duration.as_secs_f64())
    }
}

/// A metric that is read from a `T`. It is a counter if its name ends in `_total`, and otherwise a gauge.
#[derive(Debug)]
pub struct Metric<T> {
    /// The exported name.
    pub name: &'static str,
    /// The help text, without a full stop.
    pub help: &'static str,
    read: fn(&T) -> MetricValue,
}

/// Defines a [`Metric`].
pub const fn metric<T>(name: &'static str, help: &'static str, read: fn(&T) -> MetricValue) -> Metric<T> {
    Metric { name, help, read }
}

/// Encodes the metrics of `source`, without labels.
pub fn render<T>(table: &[Metric<T>], source: &T) -> Result<String, fmt::Error> {
    let family = |it: &Metric<T>| Family::new(it.name, it.help, vec![(Vec::new(), (it.read)(source))]);
    encode(table.iter().map(family).collect())
}

/// Encodes the metrics of several sources. `label` returns the name and the value of the label that tells them apart.
pub fn render_each<T>(table: &[Metric<T>], sources: &[T], label: fn(&T) -> Label) -> Result<String, fmt::Error> {
    let family = |it: &Metric<T>| {
        let samples = sources.iter().map(|source| (vec![label(source)], (it.read)(source)));
        Family::new(it.name, it.help, samples.collect())
    };
    encode(table.iter().map(family).collect())
}

/// The name and the value of a label.
pub type Label = (&'static str, String);

/// One metric at one scrape, with a value for each set of labels.
#[derive(Debug)]
pub(crate) struct Family {
    pub(crate) name: &'static str,
    pub(crate) kind: MetricKind,
    pub(crate) help: String,
    pub(crate) samples: Vec<(Vec<Label>, MetricValue)>,
}

impl Family {
    /// A counter or a gauge, with a name and a help text like those of a [`Metric`].
    pub(crate) fn new(name: &'static str, help: &str, samples: Vec<(Vec<Label>, MetricValue)>) -> Self {
        let kind = name.strip_suffix("_total").map_or(MetricKind::Gauge, |_| MetricKind::Counter);
        let help = format!("{help}.");
        Self { name, kind, help, samples }
    }
}

/// Encodes the families that have samples as OpenMetrics text.
pub(crate) fn encode(families: Vec<Family>) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    let mut page = String::new();
    for family in families.into_iter().filter(|family| !family.samples.is_empty()) {
        registry.register_collector(Box::new(family));
    }
    text::encode(&mut page, &registry)?;
    Ok(page)
}

impl Collector for Family {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        // The encoder appends the suffix to counters itself.
        let name = self.name.strip_suffix("_total").unwrap_or(self.name);
        let kind = match self.kind {
            MetricKind::Counter => MetricType::Counter,
            MetricKind::Gauge => MetricType::Gauge,
            MetricKind::Histogram => MetricType::Histogram,
        };
        let mut family = encoder.encode_descriptor(name, &self.help, None, kind)?;
        for (labels, value) in &self.samples {
            if labels.is_empty() {
                write_value(&mut family, self.kind, value)?;
            } else {
                write_value(&mut family.encode_family(labels)?, self.kind, value)?;
            }
        }
        Ok(())
    }
}

fn write_value(encoder: &mut MetricEncoder<'_>, kind: MetricKind, value: &MetricValue) -> fmt::Result {
    match (kind, value) {
        (MetricKind::Counter, MetricValue::Integer(value)) => encoder.encode_counter::<NoLabelSet, _, u64>(value, None),
        (MetricKind::Counter, MetricValue::Float(value)) => encoder.encode_counter::<NoLabelSet, _, u64>(value, None),
        (_, MetricValue::Integer(value)) => encoder.encode_gauge(value),
        (_, MetricValue::Float(value)) => encoder.encode_gauge(value),
        (_, MetricValue::Histogram(sum, count, buckets)) => {
            encoder.encode_histogram::<NoLabelSet>(*sum, *count, buckets, None)
        }
    }
}

/// A running server of `GET /livez` and `GET /metrics`, without authentication. Dropping it stops the server.
pub struct MetricsServer {
    _stops_when_dropped: watch::Sender<bool>,
}

impl MetricsServer {
    /// Binds `listen`, and serves on the current runtime. `render` is called at each scrape.
    pub fn start(
        listen: SocketAddr,
        render: impl Fn() -> Result<String, fmt::Error> + Clone + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let metrics = move || match render() {
            Ok(text) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
            Err(fmt::Error) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        };
        let alive = ([(header::CONTENT_TYPE, "application/json")], r#"{"alive":true}"#);
        let context = ListenerContext {
            credentials: Credentials::default(),
            proxy: Proxy::default(),
            limits: Arc::new(ClientLimits::new(MAX_CONNECTIONS, 0)),
            access_log: None,
            router: Router::new()
                .route("/livez", get(alive))
                .route("/metrics", get(move || std::future::ready(metrics()))),
        };
        let (address, socket) = listener::bind(listen)?;
        let (stop, stopped) = watch::channel(false);
        tokio::spawn(listener::serve(socket, context, stopped));
        tracing::info!(%address, "admin server listening");
        Ok(Self { _stops_when_dropped: stop })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_decides_the_type_and_labels_are_escaped() {
        let table: [Metric<&str>; 2] =
            [metric("bytes_total", "Bytes", |name| name.len().into()), metric("up", "Flag", |_| true.into())];
        let page = render_each(&table, &["a\"\n"], |name| ("of", (*name).to_owned())).unwrap();
        let expected = r#"# HELP bytes Bytes.
# TYPE bytes counter
bytes_total{of="a\"\n"} 3
# HELP up Flag.
# TYPE up gauge
up{of="a\"\n"} 1
# EOF
"#;
        assert_eq!(page, expected);
    }
}
