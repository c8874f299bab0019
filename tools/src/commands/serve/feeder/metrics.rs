//! The Prometheus metrics of `quipu witness feed`. A witness cannot tell its own lag from an idle ledger.

use std::fmt;
use std::time::Instant;

use parking_lot::Mutex;
use quipu_client::witness::{FeedError, Feeder};
use quipu_node::server::metrics::{Metric, metric, render_each};

pub(crate) const METRICS: &[Metric<WitnessGauges>] = &[
    metric("quipu_feeder_witness_height", "Height that the witness reported last", |it| it.height.into()),
    metric("quipu_feeder_witness_up", "1 if the witness accepts requests", |it| it.is_up.into()),
    metric("quipu_feeder_lag_blocks", "Certified blocks that the witness lacks", |it| it.lag.into()),
    metric("quipu_feeder_lag_seconds", "Time since the witness was seen to be current", |it| {
        it.current_at.elapsed().as_secs().into()
    }),
    metric("quipu_feeder_fork", "1 if the witness has another chain than the node", |it| it.is_forked.into()),
];

/// What the feeder knows about one witness.
#[derive(Clone)]
pub(crate) struct WitnessGauges {
    pub(super) name: String,
    height: u64,
    lag: u64,
    current_at: Instant,
    is_up: bool,
    /// Only a successful round clears it, so that an outage does not end the alert.
    is_forked: bool,
}

impl WitnessGauges {
    pub(super) fn new(name: &str) -> Self {
        Self { name: name.to_owned(), height: 0, lag: 0, current_at: Instant::now(), is_up: false, is_forked: false }
    }

    /// Records the result of a round.
    pub(super) fn record(&mut self, feeder: &Feeder, result: &Result<(), FeedError>) {
        self.height = feeder.height().unwrap_or_default().get();
        self.lag = feeder.lag();
        if result.is_ok() && feeder.has_leader() {
            self.current_at = Instant::now();
        }
        match result {
            Ok(()) => {
                self.is_up = true;
                self.is_forked = false;
            }
            Err(FeedError::Fork { .. }) => {
                self.is_up = true;
                self.is_forked = true;
            }
            Err(FeedError::Node(_)) => {}
            Err(_) => self.is_up = false,
        }
    }
}

pub(super) fn render(witnesses: &[Mutex<WitnessGauges>]) -> Result<String, fmt::Error> {
    let witnesses = Vec::from_iter(witnesses.iter().map(|witness| witness.lock().clone()));
    render_each(METRICS, &witnesses, |witness| ("witness", witness.name.clone()))
}
