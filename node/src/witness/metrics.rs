//! The metrics of a witness.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use quipu_ledger::block::Header;

use crate::clock;
use crate::server::metrics::{Metric, metric};

/// A metric of a witness.
pub type WitnessMetric = Metric<Metrics>;

/// All metrics of a witness.
pub const CATALOGUE: &[WitnessMetric] = &[
    metric(
        "quipu_witness_height",
        "Height of the last block that the witness has stored",
        |it| it.head.height.get().into(),
    ),
    metric(
        "quipu_witness_head_age_seconds",
        "Age of that block by the witness's clock; it also grows while the ledger is idle",
        |it| (clock::wall().since(it.head.time) / 1000).into(),
    ),
    metric(
        "quipu_witness_feeder_silence_seconds",
        "Time since the witness last answered a listed feeder, or since its start",
        |it| it.last_fed.elapsed().as_secs().into(),
    ),
    metric(
        "quipu_witness_conflicts_total",
        "Requests in which a listed feeder named a block that conflicts with the witness's chain",
        |it| it.conflicts.get().into(),
    ),
    metric(
        "quipu_witness_invalid_batches_total",
        "Batches of listed feeders that failed verification",
        |it| it.invalid_batches.get().into(),
    ),
    metric("quipu_witness_cosignatures_total", "Cosignatures issued", |it| {
        it.cosignatures.get().into()
    }),
    metric(
        "quipu_witness_refused_cosignatures_total",
        "Requests to cosign a conflicting block, which any key can send",
        |it| it.refused_cosignatures.get().into(),
    ),
    metric(
        "quipu_witness_connections",
        "Connections, including those that are opening or closing",
        |it| it.endpoint.open_connections().into(),
    ),
];

/// The values behind the metrics of a witness.
#[derive(Debug)]
pub struct Metrics {
    pub(super) head: Header,
    pub(super) last_fed: Instant,
    pub(super) conflicts: Counter,
    pub(super) invalid_batches: Counter,
    pub(super) cosignatures: Counter,
    pub(super) refused_cosignatures: Counter,
    endpoint: quinn::Endpoint,
}

impl Metrics {
    pub(super) fn new(head: &Header, endpoint: quinn::Endpoint) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self {
            head: head.clone(),
            last_fed: Instant::now(),
            conflicts: Counter::default(),
            invalid_batches: Counter::default(),
            cosignatures: Counter::default(),
            refused_cosignatures: Counter::default(),
            endpoint,
        }))
    }
}
