//! `relay`: finishes the intents that their clients have left in doubt, and keeps links up to date.

mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::Args;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use quipu_client::linked::{Ledgers, LinkedError, Phase};
use quipu_ledger::intent::{Decision, IntentId, SignedIntent};
use serde_json::json;

use self::search::{Outages, Search};
use crate::args::GlobalArgs;
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::read_duration;
use crate::session::READ_TIMEOUT;
use crate::session::ledgers::LedgerArgs;

/// The pause between two searches for intents in doubt.
const INTERVAL: Duration = Duration::from_secs(1);
/// How often links are advanced.
const LINK_INTERVAL: Duration = Duration::from_secs(30);
/// The number of intents that are relayed at once.
const CONCURRENCY: usize = 32;

/// Finish the intents that are in doubt.
#[derive(Args, Debug)]
pub(crate) struct Relay {
    /// Make one pass and exit, with code 5 if an intent is still in doubt or a given ledger does not respond.
    #[arg(long)]
    once: bool,
    /// Leave an intent to its client for this long after first seeing it. It does not apply with --once.
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = read_duration)]
    after: Duration,
    #[command(flatten)]
    ledgers: LedgerArgs,
}

/// What one pass could not do.
#[derive(Default)]
struct Problems {
    messages: BTreeSet<String>,
    /// The first one that makes `--once` fail.
    failure: Option<CliError>,
}

impl Problems {
    fn add(&mut self, error: LinkedError, is_failure: bool) {
        self.messages.insert(error.to_string());
        if is_failure {
            self.failure.get_or_insert_with(|| error.into());
        }
    }
}

impl Relay {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        self.ledgers.run(global, READ_TIMEOUT, async |ledgers| {
            let (given, mut reported) = (ledgers.known(), BTreeSet::new());
            let (mut first_seen, mut advanced_at) = (BTreeMap::new(), None::<Instant>);
            let mut search = Search::default();
            loop {
                let mut problems = Problems::default();
                let open = search.run(ledgers).await;
                for (network, error) in &search.failures {
                    problems.add(error.clone(), given.iter().any(|given| given.network() == *network));
                }
                first_seen.retain(|id, _| open.contains_key(id));
                let is_due = |(id, _): &(IntentId, SignedIntent)| {
                    first_seen.entry(*id).or_insert_with(Instant::now).elapsed() >= self.after || self.once
                };
                let due = Vec::from_iter(open.into_iter().filter(is_due));
                finish(ledgers, &search.down, &due, &mut problems, output).await?;
                if advanced_at.is_none_or(|at| at.elapsed() >= LINK_INTERVAL) {
                    advance_links(ledgers, &search.down, &mut problems, output).await?;
                    advanced_at = Some(Instant::now());
                }
                for message in problems.messages.difference(&reported) {
                    output.note(format_args!("warning: {message}"));
                }
                if self.once {
                    if due.is_empty() && problems.failure.is_none() {
                        let scope = if search.failures.is_empty() {
                            ""
                        } else {
                            " on the ledgers that responded"
                        };
                        output.note(format_args!("no intent is in doubt{scope}"));
                    }
                    return problems.failure.map_or(Ok(()), Err);
                }
                reported = problems.messages;
                tokio::time::sleep(INTERVAL).await;
            }
        })
    }
}

/// Relays each intent, and prints a line for each one that has ended.
async fn finish(
    ledgers: &Ledgers,
    down: &Outages,
    due: &[(IntentId, SignedIntent)],
    problems: &mut Problems,
    output: Output,
) -> Result<(), CliError> {
    // `--timeout` is that of one request, and a step takes three: a read, a proof and the transaction.
    let timeout = ledgers.first().timeout;
    let timeout = timeout.saturating_mul(3).min(READ_TIMEOUT).max(timeout);
    let relay = async |(id, signed): &(IntentId, SignedIntent)| {
        let mut run = ledgers.relay(signed);
        down.iter()
            .for_each(|(network, cause)| run.skip(*network, cause.clone()));
        run.run(Phase::Finished, timeout).await?;
        Ok((*id, run.progress().decision.map(Decision::name)))
    };
    let mut results = stream::iter(due).map(relay).buffer_unordered(CONCURRENCY);
    while let Some(result) = results.next().await {
        match result {
            Ok((id, decision)) => {
                let json = json!({"id": id.to_string(), "decision": decision});
                output.data(&json, format!("{id}  {}", decision.unwrap_or_default()))?;
            }
            Err(error) => problems.add(error, true),
        }
    }
    if let Some(failure) = problems.failure.as_mut().filter(|failure| failure.code == "in_doubt") {
        *failure = CliError::new(ExitKind::Unavailable, "in_doubt", &failure.message).hint(
            "`quipu intent show` shows where its keys are still locked; run the relay again once all its ledgers respond",
        );
    }
    Ok(())
}

/// Advances every link between two known ledgers, so that none goes on trusting voters that have left.
async fn advance_links(
    ledgers: &Ledgers,
    down: &Outages,
    problems: &mut Problems,
    output: Output,
) -> Result<(), CliError> {
    let mut known = ledgers.known();
    known.retain(|ledger| !down.contains_key(&ledger.network()));
    let pairs = known.iter().flat_map(|from| known.iter().map(move |to| (from, to)));
    let pairs = Vec::from_iter(pairs.filter(|(from, to)| from.network() != to.network()));
    let results = join_all(pairs.iter().map(|(from, to)| from.advance_link(to))).await;
    for ((from, to), result) in pairs.into_iter().zip(results) {
        match result {
            Ok(true) => {
                let json = json!({"ledger": from.name, "advanced": to.name});
                output.data(&json, format!("{}: advanced the link to {}", from.name, to.name))?;
            }
            Ok(false) | Err(LinkedError::NotLinked(..)) => {}
            Err(error) => problems.add(error, false),
        }
    }
    Ok(())
}
