//! The Prometheus metrics of `quipu mirror --follow`.

use std::fmt::{self, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use quipu_mirror::{LedgerStatus, Mirror};
use quipu_node::api::admin::archive_peer::PeerAdminServer;
use quipu_node::api::http::HttpError;

use crate::error::CliError;

/// The name after `quipu_mirror_`, the help text and the value. The names of counters end in `_total`.
type Metric = (&'static str, &'static str, fn(&LedgerStatus) -> String);

const METRICS: [Metric; 9] = [
    ("height", "Last block in the database", |ledger| {
        ledger.height().to_string()
    }),
    ("source_height", "Newest block that a node reported", |ledger| {
        ledger.source_height.unwrap_or_default().to_string()
    }),
    ("lag_blocks", "Reported blocks not in the database", |ledger| {
        ledger.lag_blocks().to_string()
    }),
    ("lag_seconds", "Time since the mirror was current", |ledger| {
        ledger.lag(Instant::now()).as_secs_f64().to_string()
    }),
    ("blocks_total", "Blocks written", |ledger| ledger.blocks.to_string()),
    ("transactions_total", "Transactions written", |ledger| {
        ledger.transactions.to_string()
    }),
    ("conflicts_total", "Batches lost to another mirror", |ledger| {
        ledger.conflicts.to_string()
    }),
    ("source_errors_total", "Times that all sources failed", |ledger| {
        ledger.source_errors.to_string()
    }),
    ("database_errors_total", "Times that the database failed", |ledger| {
        ledger.database_errors.to_string()
    }),
];

pub(super) fn serve(address: SocketAddr, mirror: Arc<Mirror>) -> Result<PeerAdminServer, CliError> {
    PeerAdminServer::start_with(address, move || render(&mirror.statuses()))
        .map_err(|error| listen_error(address, error))
}

/// The error for an address of `--metrics` that cannot be used.
pub(crate) fn listen_error(address: SocketAddr, error: HttpError) -> CliError {
    match error {
        HttpError::Listen { source, .. } => {
            CliError::general("listen", format!("cannot listen on TCP {address}: {source}"))
                .hint("choose another address with --metrics")
        }
        other => CliError::general("listen", other),
    }
}

fn render(ledgers: &[LedgerStatus]) -> Result<String, fmt::Error> {
    let mut text = String::new();
    for (name, help, read) in METRICS {
        let (family, kind) = name
            .strip_suffix("_total")
            .map_or((name, "gauge"), |family| (family, "counter"));
        writeln!(text, "# HELP quipu_mirror_{family} {help}.")?;
        writeln!(text, "# TYPE quipu_mirror_{family} {kind}")?;
        for ledger in ledgers.iter().filter(|ledger| !ledger.is_missing) {
            let label = ledger.name.replace(['"', '\\', '\n'], "_");
            writeln!(text, "quipu_mirror_{name}{{ledger=\"{label}\"}} {}", read(ledger))?;
        }
    }
    writeln!(text, "# EOF")?;
    Ok(text)
}
