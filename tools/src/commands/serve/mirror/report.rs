//! The output of `quipu mirror`: progress, lag, warnings and the summary.

use std::convert::Infallible;
use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quipu_ledger::display::escape_inline;
use quipu_mirror::{LedgerStatus, Mirror};
use serde::Serialize;

use crate::error::CliError;
use crate::output::Output;
use crate::output::format::to_json;
use crate::output::progress::Progress;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Serialize)]
struct SummaryView<'a> {
    ledgers: Vec<LedgerView<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing_shards: Vec<&'a str>,
}

#[derive(Serialize)]
struct LedgerView<'a> {
    ledger: &'a str,
    network: String,
    height: Option<String>,
    hash: Option<String>,
    added_blocks: String,
    added_transactions: String,
    certified: bool,
}

#[derive(Serialize)]
#[serde(untagged)]
enum LogView<'a> {
    Lag {
        ledger: &'a str,
        height: String,
        lag_blocks: String,
        lag_seconds: f64,
    },
    Warning {
        /// The same text as in `warnings`, for scripts that read this field.
        warning: &'a str,
        warnings: [&'a str; 1],
    },
}

pub(super) struct Reporter {
    output: Output,
    follows: bool,
    bar: Mutex<Option<Progress>>,
}

impl Reporter {
    pub(super) const fn new(output: Output, follows: bool) -> Self {
        let bar = Mutex::new(None);
        Self { output, follows, bar }
    }

    pub(super) fn warn(&self, warning: &str) {
        if self.output.is_json() && !self.follows {
            return self.output.warn(warning);
        }
        let warnings = [warning];
        self.log(&LogView::Warning { warning, warnings }, &format!("warning: {warning}"));
    }

    pub(super) fn clear_bar(&self) {
        *self.bar.lock() = None;
    }

    /// Draws a bar on a terminal until the mirror has caught up. Otherwise logs the lag of each ledger at intervals.
    pub(super) async fn show_progress(&self, mirror: &Mirror) -> Infallible {
        let mut logged_at = Instant::now();
        let mut first_source = None;
        let mut has_caught_up = false;
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let mut statuses = mirror.statuses();
            statuses.retain(|status| !status.is_missing);
            let sum = |read: fn(&LedgerStatus) -> u64| statuses.iter().map(read).fold(0, u64::saturating_add);
            let height = sum(|status| status.height().get());
            let behind = sum(LedgerStatus::lag_blocks);
            // Under load some blocks are always pending, so the goal is the height that the nodes reported first.
            let is_reported = statuses.iter().all(|status| status.source_height.is_some());
            first_source = first_source.or(Some(height.saturating_add(behind))).filter(|_| is_reported);
            let catches_up = self.follows && !has_caught_up && first_source.is_some_and(|goal| height >= goal);
            has_caught_up |= catches_up;
            if self.output.is_interactive() && !has_caught_up {
                let added = sum(|status| status.blocks);
                let mut bar = self.bar.lock();
                let bar = bar.get_or_insert_with(|| Progress::new(self.output, "blocks", behind));
                bar.set(added, added.saturating_add(behind).max(1));
            } else if catches_up || logged_at.elapsed() >= LOG_INTERVAL {
                logged_at = Instant::now();
                statuses.iter().for_each(|status| self.log_lag(status));
            }
        }
    }

    pub(super) fn summarise(&self, statuses: &[LedgerStatus]) -> Result<(), CliError> {
        let ledgers = statuses.iter().map(|status| LedgerView {
            ledger: &status.name,
            network: status.network.to_string(),
            height: status.block.map(|block| block.height.to_string()),
            hash: status.block.map(|block| block.hash.to_string()),
            added_blocks: status.blocks.to_string(),
            added_transactions: status.transactions.to_string(),
            certified: status.has_certificates,
        });
        let missing = statuses.iter().filter(|status| status.is_missing);
        let view = SummaryView {
            ledgers: ledgers.collect(),
            missing_shards: missing.map(|status| status.name.as_str()).collect(),
        };
        let line = |view: &LedgerView<'_>| match (escape_inline(view.ledger.as_bytes()), &view.height) {
            (name, Some(height)) => format!(
                "{name}: mirrored up to block {height}; added {} block(s), {} transaction(s)",
                view.added_blocks, view.added_transactions
            ),
            (name, None) => format!("{name}: added nothing"),
        };
        self.output.data(&to_json(&view), Vec::from_iter(view.ledgers.iter().map(line)).join("\n"))
    }

    fn log_lag(&self, status: &LedgerStatus) {
        let ledger = &status.name;
        let lag_seconds = status.lag(Instant::now()).as_secs_f64();
        let height = status.height().to_string();
        let lag_blocks = status.lag_blocks().to_string();
        let text = format!("{ledger}: at block {height}, {lag_blocks} block(s) behind, lag {lag_seconds:.1} s");
        self.log(&LogView::Lag { ledger, height, lag_blocks, lag_seconds }, &text);
    }

    /// Writes a line to standard error. Unlike other commands, a service needs its log in JSON mode too.
    fn log(&self, view: &LogView<'_>, text: &str) {
        self.clear_bar();
        self.output.note(escape_inline(text.as_bytes()));
        if self.output.is_json() && self.follows {
            let _ = writeln!(io::stderr().lock(), "{}", to_json(view));
        }
    }
}
