//! The metrics of a witness.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use quipu_ledger::block::Header;

use crate::api::admin::archive_peer::render_values;
use crate::clock;

/// A metric of a witness. It is a counter if its name ends in `_total`, and otherwise a gauge.
#[derive(Debug)]
pub struct WitnessMetric {
    /// The exported name.
    pub name: &'static str,
    /// The help text.
    pub help: &'static str,
    read: fn(&Metrics) -> u64,
}

/// All metrics of a witness.
pub const CATALOGUE: &[WitnessMetric] = &[
    WitnessMetric {
        name: "quipu_witness_height",
        help: "Height of the last block that the witness has stored",
        read: |metrics| metrics.head.height.get(),
    },
    WitnessMetric {
        name: "quipu_witness_head_age_seconds",
        help: "Age of that block by the witness's clock; it also grows while the ledger is idle",
        read: |metrics| clock::wall().since(metrics.head.time) / 1000,
    },
    WitnessMetric {
        name: "quipu_witness_feeder_silence_seconds",
        help: "Time since the witness last answered a listed feeder, or since its start",
        read: |metrics| metrics.last_fed.elapsed().as_secs(),
    },
    WitnessMetric {
        name: "quipu_witness_conflicts_total",
        help: "Requests in which a listed feeder named a block that conflicts with the witness's chain",
        read: |metrics| metrics.conflicts.get(),
    },
    WitnessMetric {
        name: "quipu_witness_invalid_batches_total",
        help: "Batches of listed feeders that failed verification",
        read: |metrics| metrics.invalid_batches.get(),
    },
    WitnessMetric {
        name: "quipu_witness_cosignatures_total",
        help: "Cosignatures issued",
        read: |metrics| metrics.cosignatures.get(),
    },
    WitnessMetric {
        name: "quipu_witness_refused_cosignatures_total",
        help: "Requests to cosign a conflicting block, which any key can send",
        read: |metrics| metrics.refused_cosignatures.get(),
    },
    WitnessMetric {
        name: "quipu_witness_connections",
        help: "Connections, including those that are opening or closing",
        read: |metrics| metrics.endpoint.open_connections() as u64,
    },
];

pub(super) struct Metrics {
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

    pub(super) fn render(&self) -> Result<String, fmt::Error> {
        let metrics = CATALOGUE.iter();
        render_values(metrics.map(|metric| (metric.name, metric.help, (metric.read)(self))))
    }
}
