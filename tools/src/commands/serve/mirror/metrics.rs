//! The Prometheus metrics of `quipu mirror --follow`.

use std::fmt;
use std::time::Instant;

use quipu_mirror::{LedgerStatus, Mirror};
use quipu_node::server::metrics::{Metric, metric, render_each};

pub(crate) const METRICS: &[Metric<LedgerStatus>] = &[
    metric("quipu_mirror_height", "Last block in the database", |it| it.height().get().into()),
    metric("quipu_mirror_source_height", "Newest block that a node reported", |it| {
        it.source_height.unwrap_or_default().get().into()
    }),
    metric("quipu_mirror_lag_blocks", "Reported blocks not in the database", |it| it.lag_blocks().into()),
    metric("quipu_mirror_lag_seconds", "Time since the mirror was current", |it| it.lag(Instant::now()).into()),
    metric("quipu_mirror_blocks_total", "Blocks written", |it| it.blocks.into()),
    metric("quipu_mirror_transactions_total", "Transactions written", |it| it.transactions.into()),
    metric("quipu_mirror_json_omissions_total", "JSON values without value_json", |it| it.json_omissions.into()),
    metric("quipu_mirror_conflicts_total", "Batches lost to another mirror", |it| it.conflicts.into()),
    metric("quipu_mirror_source_errors_total", "Times that all sources failed", |it| it.source_errors.into()),
    metric("quipu_mirror_database_errors_total", "Times that the database failed", |it| it.database_errors.into()),
];

pub(super) fn render(mirror: &Mirror) -> Result<String, fmt::Error> {
    let mut ledgers = mirror.statuses();
    ledgers.retain(|ledger| !ledger.is_missing);
    render_each(METRICS, &ledgers, |ledger| ("ledger", ledger.name.clone()))
}
