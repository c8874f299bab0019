//! The Prometheus metrics of `quipu relay`.

use quipu_client::linked::{RelayEvent, RelayPass};
use quipu_ledger::intent::Decision;
use quipu_node::server::metrics::{Metric, metric};

pub(crate) const METRICS: &[Metric<RelayStats>] = &[
    metric("quipu_relay_ledgers", "Ledgers that the relayer knows", |it| it.ledgers.into()),
    metric("quipu_relay_unreachable_ledgers", "Ledgers whose intents the last pass could not list", |it| {
        it.unreachable.into()
    }),
    metric("quipu_relay_intents_in_doubt", "Intents in doubt that the last pass found", |it| it.in_doubt.into()),
    metric("quipu_relay_commits_total", "Intents carried to a commit", |it| it.commits.into()),
    metric("quipu_relay_aborts_total", "Intents carried to an abort", |it| it.aborts.into()),
    metric("quipu_relay_errors_total", "Failed attempts to finish an intent or to advance a link", |it| {
        it.errors.into()
    }),
];

#[derive(Default)]
pub(crate) struct RelayStats {
    ledgers: usize,
    unreachable: usize,
    in_doubt: usize,
    commits: u64,
    aborts: u64,
    errors: usize,
}

impl RelayStats {
    pub(super) const fn record_event(&mut self, event: RelayEvent<'_>) {
        match event {
            RelayEvent::Finished(_, Some(Decision::Commit)) => self.commits = self.commits.saturating_add(1),
            RelayEvent::Finished(_, Some(Decision::Abort)) => self.aborts = self.aborts.saturating_add(1),
            _ => {}
        }
    }

    pub(super) fn record_pass(&mut self, pass: &RelayPass, ledgers: usize) {
        self.ledgers = ledgers;
        self.unreachable = pass.unreachable.len();
        self.in_doubt = pass.in_doubt;
        let errors = pass.intent_errors.len().saturating_add(pass.link_errors.len());
        self.errors = self.errors.saturating_add(errors);
    }
}
