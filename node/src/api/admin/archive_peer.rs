//! The admin server of an archive peer, with `GET /livez` and `GET /metrics`.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use axum::Router;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse as _;
use axum::routing::get;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use quipu_ring::PeerMetrics;
use tokio::sync::watch;

use super::metrics::CONTENT_TYPE;
use super::{MAX_CONNECTIONS, MAX_REQUESTS_PER_SECOND, health_response};
use crate::config::Proxy;
use crate::config::http::HttpSettings;
use crate::server::client_limits::ClientLimits;
use crate::server::credentials::Credentials;
use crate::server::{HttpError, listener};

/// A metric of an archive peer. It is a counter if its name ends in `_total`, and otherwise a gauge.
#[derive(Debug)]
pub struct PeerMetric {
    /// The exported name.
    pub name: &'static str,
    /// The help text.
    pub help: &'static str,
    read: fn(&PeerMetrics) -> u64,
}

const fn metric(name: &'static str, help: &'static str, read: fn(&PeerMetrics) -> u64) -> PeerMetric {
    PeerMetric { name, help, read }
}

/// All metrics of an archive peer.
pub const PEER_CATALOGUE: &[PeerMetric] = &[
    metric("quipu_ring_segments", "Sound copies that the peer holds", |peer| {
        peer.segments
    }),
    metric(
        "quipu_ring_under_replicated_segments",
        "Segments of this peer that lacked a copy or an organisation in its last repair pass",
        |peer| peer.under_replicated_segments,
    ),
    metric(
        "quipu_ring_damaged_segments",
        "Copies on this peer that are damaged and not yet replaced",
        |peer| peer.damaged_segments,
    ),
    metric("quipu_ring_used_bytes", "Size of the peer's segments", |peer| {
        peer.used_bytes
    }),
    metric(
        "quipu_ring_free_bytes",
        "Room for further segments, within the size limit and on the disk",
        |peer| peer.free_bytes,
    ),
    metric(
        "quipu_ring_successors",
        "Peers in the successor list; 0 if the peer is alone",
        |peer| peer.successors,
    ),
    metric(
        "quipu_ring_ledger_reachable",
        "1 if the last request for the membership succeeded",
        |peer| u64::from(peer.is_ledger_reachable),
    ),
    metric("quipu_ring_sent_segments_total", "Copies made on other peers", |peer| {
        peer.sent_segments
    }),
    metric(
        "quipu_ring_handed_over_segments_total",
        "Copies deleted after other peers took over",
        |peer| peer.handed_over_segments,
    ),
    metric(
        "quipu_ring_failed_checks_total",
        "Copies that failed a check by this peer, its own included",
        |peer| peer.failed_checks,
    ),
];

/// The running server. Dropping it stops the server.
pub struct PeerAdminServer {
    _stops_when_dropped: watch::Sender<bool>,
}

impl PeerAdminServer {
    /// Starts the server on the current runtime. `read` is called at each scrape.
    ///
    /// # Errors
    /// If the address cannot be bound.
    pub fn start(
        listen: SocketAddr,
        read: impl Fn() -> PeerMetrics + Clone + Send + Sync + 'static,
    ) -> Result<Self, HttpError> {
        Self::start_with(listen, move || render(&read()))
    }

    /// Like [`Self::start`], for any metrics. `render` returns them as OpenMetrics text.
    ///
    /// # Errors
    /// If the address cannot be bound.
    #[doc(hidden)] // For `quipu mirror`.
    pub fn start_with(
        listen: SocketAddr,
        render: impl Fn() -> Result<String, fmt::Error> + Clone + Send + Sync + 'static,
    ) -> Result<Self, HttpError> {
        let metrics = move || match render() {
            Ok(text) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
            Err(fmt::Error) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        };
        let router = Router::new()
            .route("/livez", get(async || health_response("alive", Ok(()), &[])))
            .route("/metrics", get(move || std::future::ready(metrics())));
        let (address, listener) = listener::bind_listener(listen)?;
        let context = listener::ListenerContext {
            credentials: Credentials::load(Path::new(""), &HttpSettings::local(0))?,
            proxy: Proxy::default(),
            limits: Arc::new(ClientLimits::new(MAX_CONNECTIONS, MAX_REQUESTS_PER_SECOND)),
            router,
        };
        let (stop, stopped) = watch::channel(false);
        tokio::spawn(listener::serve(listener, context, stopped));
        tracing::info!(%address, "admin server listening");
        Ok(Self {
            _stops_when_dropped: stop,
        })
    }
}

fn render(peer: &PeerMetrics) -> Result<String, fmt::Error> {
    let metrics = PEER_CATALOGUE.iter();
    render_values(metrics.map(|metric| (metric.name, metric.help, (metric.read)(peer))))
}

/// Encodes metrics without labels, given as name, help text and value.
pub(crate) fn render_values<'a>(metrics: impl Iterator<Item = (&'a str, &'a str, u64)>) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    for (name, help, value) in metrics {
        // The encoder appends the suffix to counters itself.
        match name.strip_suffix("_total") {
            Some(name) => registry.register(name, help, ConstCounter::new(value)),
            None => registry.register(name, help, ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX))),
        }
    }
    let mut text = String::new();
    encode(&mut text, &registry)?;
    Ok(text)
}
