//! The admin server of an archive peer, with `GET /livez` and `GET /metrics`.

use std::fmt;
use std::net::SocketAddr;

use quipu_ring::PeerMetrics;

use crate::server::HttpError;
use crate::server::metrics::{Family, MetricsServer, encode};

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
    metric("quipu_ring_segments", "Sound copies that the peer holds", |peer| peer.segments),
    metric(
        "quipu_ring_under_replicated_segments",
        "Segments of this peer that lacked a copy or an organisation in its last repair pass",
        |peer| peer.under_replicated_segments,
    ),
    metric("quipu_ring_damaged_segments", "Copies on this peer that are damaged and not yet replaced", |peer| {
        peer.damaged_segments
    }),
    metric("quipu_ring_used_bytes", "Size of the peer's segments", |peer| peer.used_bytes),
    metric("quipu_ring_free_bytes", "Room for further segments, within the size limit and on the disk", |peer| {
        peer.free_bytes
    }),
    metric("quipu_ring_successors", "Peers in the successor list; 0 if the peer is alone", |peer| peer.successors),
    metric("quipu_ring_ledger_reachable", "1 if the last request for the membership succeeded", |peer| {
        u64::from(peer.is_ledger_reachable)
    }),
    metric(
        "quipu_ring_unsaved_files",
        "Files of the membership and of the neighbours whose last write failed",
        |peer| peer.unsaved_files,
    ),
    metric("quipu_ring_sent_segments_total", "Copies made on other peers", |peer| peer.sent_segments),
    metric("quipu_ring_handed_over_segments_total", "Copies deleted after other peers took over", |peer| {
        peer.handed_over_segments
    }),
    metric("quipu_ring_failed_checks_total", "Copies that failed a check by this peer, its own included", |peer| {
        peer.failed_checks
    }),
];

/// The running server. Dropping it stops the server.
pub struct PeerAdminServer {
    _server: MetricsServer,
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
    #[doc(hidden)]
    pub fn start_with(
        address: SocketAddr,
        render: impl Fn() -> Result<String, fmt::Error> + Clone + Send + Sync + 'static,
    ) -> Result<Self, HttpError> {
        let server = MetricsServer::start(address, render).map_err(|source| HttpError::Listen { address, source })?;
        Ok(Self { _server: server })
    }
}

fn render(peer: &PeerMetrics) -> Result<String, fmt::Error> {
    let family = |it: &PeerMetric| Family::new(it.name, it.help, vec![(Vec::new(), (it.read)(peer).into())]);
    encode(PEER_CATALOGUE.iter().map(family).collect())
}
