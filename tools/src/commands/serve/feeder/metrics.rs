//! The Prometheus metrics of `quipu witness feed`. A witness cannot tell its own lag from an idle ledger.

use std::fmt::{self, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use quipu_client::witness::{FeedError, Feeder};
use quipu_node::api::admin::archive_peer::PeerAdminServer;

use crate::commands::serve::mirror::listen_error;
use crate::error::CliError;

/// The name after `quipu_feeder_`, the help text and the value.
type Gauge = (&'static str, &'static str, fn(&WitnessGauges) -> u64);

const GAUGES: [Gauge; 5] = [
    ("witness_height", "Height that the witness reported last", |it| {
        it.height
    }),
    ("witness_up", "1 if the witness accepts requests", |it| it.is_up.into()),
    ("lag_blocks", "Certified blocks that the witness lacks", |it| it.lag),
    ("lag_seconds", "Time since the witness was seen to be current", |it| {
        it.current_at.elapsed().as_secs()
    }),
    ("fork", "1 if the witness has another chain than the node", |it| {
        it.is_forked.into()
    }),
];

/// What the feeder knows about one witness.
pub(super) struct WitnessGauges {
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
        Self {
            name: name.to_owned(),
            height: 0,
            lag: 0,
            current_at: Instant::now(),
            is_up: false,
            is_forked: false,
        }
    }

    /// Records the result of a round.
    pub(super) fn record(&mut self, feeder: &Feeder, result: &Result<(), FeedError>) {
        (self.height, self.lag) = (feeder.height().unwrap_or_default().get(), feeder.lag());
        if result.is_ok() && feeder.has_leader() {
            self.current_at = Instant::now();
        }
        match result {
            Ok(()) => (self.is_up, self.is_forked) = (true, false),
            Err(FeedError::Fork { .. }) => (self.is_up, self.is_forked) = (true, true),
            Err(FeedError::Node(_)) => {}
            Err(_) => self.is_up = false,
        }
    }
}

pub(super) fn serve(address: SocketAddr, all: Arc<Vec<Mutex<WitnessGauges>>>) -> Result<PeerAdminServer, CliError> {
    PeerAdminServer::start_with(address, move || render(&all)).map_err(|error| listen_error(address, error))
}

fn render(witnesses: &[Mutex<WitnessGauges>]) -> Result<String, fmt::Error> {
    let mut text = String::new();
    for (name, help, read) in GAUGES {
        writeln!(
            text,
            "# HELP quipu_feeder_{name} {help}.\n# TYPE quipu_feeder_{name} gauge"
        )?;
        for witness in witnesses.iter().map(Mutex::lock) {
            let label = witness.name.replace('\\', "\\\\").replace('"', "\\\"");
            writeln!(text, "quipu_feeder_{name}{{witness=\"{label}\"}} {}", read(&witness))?;
        }
    }
    Ok(text + "# EOF\n")
}
