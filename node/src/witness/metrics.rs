//! The metrics of a witness.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use quipu_ledger::block::Header;

use crate::clock;
use crate::server::metrics::{Family, encode};

/// A metric of a witness. It is a counter if its name ends in `_total`, and otherwise a gauge.
#[derive(Debug)]
pub struct WitnessMetric {
    /// The exported name.
    pub name: &'static str,
    /// The help text.
    pub help: &'static str,
    read: fn(&Metrics) -> u64,
}

const fn metric(name: &'static str, help: &'static str, read: fn(&Metrics) -> u64) -> WitnessMetric {
    WitnessMetric { name, help, read }
}

/// All metrics of a witness.
pub const CATALOGUE: &[WitnessMetric] = &[
    metric("quipu_witness_height", "Height of the last block that the witness has stored", |it| it.head.height.get()),
    metric(
        "quipu_witness_head_age_seconds",
        "Age of that block by the witness's clock; it also grows while the ledger is idle",
        |it| clock::wall().since(it.head.time) / 1000,
    ),
    metric(
        "quipu_witness_feeder_silence_seconds",
        "Time since the witness last answered a listed feeder, or since its start",
        |it| it.last_fed.elapsed().as_secs(),
    ),
    metric(
        "quipu_witness_conflicts_total",
        "Requests in which a listed feeder named a block that conflicts with the witness's chain",
        |it| it.conflicts.get(),
    ),
    metric("quipu_witness_invalid_batches_total", "Batches of listed feeders that failed verification", |it| {
        it.invalid_batches.get()
    }),
    metric("quipu_witness_cosignatures_total", "Cosignatures issued", |it| it.cosignatures.get()),
    metric(
        "quipu_witness_refused_cosignatures_total",
        "Requests to cosign a conflicting block, which any key can send",
        |it| it.refused_cosignatures.get(),
    ),
    metric("quipu_witness_connections", "Connections, including those that are opening or closing", |it| {
        u64::try_from(it.endpoint.open_connections()).unwrap_or(u64::MAX)
    }),
];

/// The values behind the metrics of a witness.
#[derive(Debug)]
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
        let family = |it: &WitnessMetric| Family::new(it.name, it.help, vec![(Vec::new(), (it.read)(self).into())]);
        encode(CATALOGUE.iter().map(family).collect())
    }
}
