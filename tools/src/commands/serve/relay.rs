//! `relay`: finishes the intents that their clients have left in doubt, and keeps links up to date.

pub(super) mod metrics;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use parking_lot::Mutex;
use quipu_client::linked::{Ledgers, RelayEvent, RelayPass, Relayer};
use quipu_ledger::intent::Decision;
use quipu_node::server::Shutdown;
use quipu_node::server::metrics::render;
use serde_json::json;

use self::metrics::{METRICS, RelayStats};
use super::metrics::serve_metrics;
use super::signals::handle_signals;
use crate::args::GlobalArgs;
use crate::error::{CliError, ExitKind};
use crate::output::format::read_duration;
use crate::output::{Output, unoptimised};
use crate::session::READ_TIMEOUT;
use crate::session::keys::until_declined;
use crate::session::ledgers::LedgerArgs;

/// The pause between two passes.
const INTERVAL: Duration = Duration::from_secs(1);
const IN_DOUBT_HINT: &str =
    "`quipu intent show` shows where its keys are still locked; run the relay again once all its ledgers respond";

/// Finish the intents that are in doubt.
#[derive(Args, Debug)]
pub(crate) struct Relay {
    /// Make one pass and exit, with code 5 if an intent is still in doubt or a given ledger does not respond.
    #[arg(long)]
    once: bool,
    /// Leave an intent to its client for this long after first seeing it. It does not apply with --once.
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = read_duration)]
    after: Duration,
    /// Serve Prometheus metrics at /metrics on this TCP address.
    #[arg(long, value_name = "IP:PORT", conflicts_with = "once")]
    metrics: Option<SocketAddr>,
    #[command(flatten)]
    ledgers: LedgerArgs,
}

impl Relay {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        if !self.once {
            output.warn_at_once();
            unoptimised::warn_of_service(output);
            handle_signals(output)?;
        }
        self.ledgers.run(global, READ_TIMEOUT, async |ledgers| {
            if self.once {
                return relay_once(ledgers, output).await;
            }
            // A pass can stop anywhere, because all its progress is in the ledgers.
            let relaying = until_declined(self.keep_relaying(ledgers, output));
            let result = Shutdown::listen()?.run_until(relaying).await;
            result.unwrap_or(Ok(()))
        })
    }

    async fn keep_relaying(&self, ledgers: &Ledgers, output: Output) -> Result<(), CliError> {
        let stats = Arc::new(Mutex::new(RelayStats::default()));
        let scraped = Arc::clone(&stats);
        let _server = serve_metrics(self.metrics, move || render(METRICS, &scraped.lock()))?;
        let mut relayer = Relayer::new(ledgers, self.after);
        let mut warned = BTreeSet::new();
        loop {
            let pass = relayer.pass(|event| {
                stats.lock().record_event(event);
                print(event, output)
            });
            let pass = pass.await?;
            stats.lock().record_pass(&pass, ledgers.known().len());
            warned = warn(&pass, &warned, output);
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

async fn relay_once(ledgers: &Ledgers, output: Output) -> Result<(), CliError> {
    let given = ledgers.known();
    let mut relayer = Relayer::new(ledgers, Duration::ZERO);
    let pass = relayer.pass(|event| print(event, output)).await?;
    warn(&pass, &BTreeSet::new(), output);
    let unreachable = given.iter().filter_map(|given| pass.unreachable.get(&given.network()));
    match unreachable.chain(&pass.intent_errors).next().cloned().map(CliError::from) {
        Some(failure) if failure.code == "in_doubt" => {
            return Err(CliError::new(ExitKind::Unavailable, "in_doubt", failure.message).hint(IN_DOUBT_HINT));
        }
        Some(failure) => return Err(failure),
        None if pass.in_doubt > 0 => {}
        None if pass.unreachable.is_empty() => output.note("no intent is in doubt"),
        None => output.note("no intent is in doubt on the ledgers that responded"),
    }
    Ok(())
}

fn print(event: RelayEvent<'_>, output: Output) -> Result<(), CliError> {
    match event {
        RelayEvent::Finished(id, decision) => {
            let decision = decision.map(Decision::name);
            let json = json!({"id": id.to_string(), "decision": decision});
            output.data(&json, format!("{id}  {}", decision.unwrap_or_default()))
        }
        RelayEvent::LinkAdvanced(from, to) => {
            let json = json!({"ledger": from.name, "advanced": to.name});
            output.data(&json, format!("{}: advanced the link to {}", from.name, to.name))
        }
        _ => Ok(()),
    }
}

/// Prints the errors of `pass` that are not among those of the `previous` pass, and returns them all.
fn warn(pass: &RelayPass, previous: &BTreeSet<String>, output: Output) -> BTreeSet<String> {
    let errors = pass.unreachable.values().chain(&pass.intent_errors).chain(&pass.link_errors);
    let messages = BTreeSet::from_iter(errors.map(ToString::to_string));
    for message in messages.difference(previous) {
        output.warn(message);
    }
    messages
}
