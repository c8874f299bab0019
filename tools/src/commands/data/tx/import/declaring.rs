//! Applies the rules to the records of an import: to declare their reads, or to find the refusals of a dry run.

use std::collections::BTreeMap;

use quipu_client::ReadError;
use quipu_client::linked::{Ledger, Shards};
use quipu_client::rules::RulesError;
use quipu_crypto::id::NetworkId;
use quipu_ledger::rule_list::DryRun;
use tokio::runtime::Handle;

use super::Source;
use crate::commands::data::tx::pipeline::{BulkItem, BulkPayload};
use crate::error::{CliError, ExitKind};
use crate::rpc::rule_forecast::{FORECAST_BATCH, RuleForecast};

/// A dry run lists at most this many refused records.
const MAX_LISTED_REFUSALS: usize = 100;

/// Its methods wait for the network, so they must run on a blocking thread of the runtime.
pub(super) struct Declaring {
    source: Source,
    ledger: Ledger,
    shards: Option<Shards>,
    pub(super) forecast: RuleForecast,
    /// The ledgers that have not responded. They are not asked again, so that they do not delay the others' records.
    down: BTreeMap<NetworkId, CliError>,
}

/// The records that the rules would refuse.
#[derive(Default)]
pub(super) struct Refusals {
    pub(super) count: u64,
    /// The first of them, each with its line in the message.
    pub(super) listed: Vec<CliError>,
}

type Evaluated = (BulkItem, Result<DryRun, CliError>);

impl Declaring {
    pub(super) fn new(source: Source, ledger: Ledger, shards: Option<Shards>) -> Self {
        let forecast = RuleForecast::new(ledger.signer().public(), ledger.timeout);
        Self { source, ledger, shards, forecast, down: BTreeMap::new() }
    }

    /// The records, each unsigned one followed by the requires for its reads, which have stored keys.
    pub(super) fn into_source(mut self) -> Source {
        let is_sharded = self.shards.is_some();
        let declare = move |(mut item, report): Evaluated| {
            match (&mut item.content, report) {
                (BulkPayload::Unsigned(operations), Ok(report)) => operations.extend(report.requires(0)),
                // On shards, the router declares what is missing, and reports a shard that is down.
                (_, Err(error)) if !is_sharded && error.exit != ExitKind::Rejected => return Err(error),
                _ => {}
            }
            Ok(item)
        };
        let batches = std::iter::from_fn(move || match self.next_batch() {
            Ok(batch) => Some(Vec::from_iter(batch?.into_iter().map(declare))),
            Err(error) => Some(vec![Err(error)]),
        });
        Box::new(batches.flatten())
    }

    pub(super) fn refusals(&mut self) -> Result<Refusals, CliError> {
        let mut refusals = Refusals::default();
        while let Some(batch) = self.next_batch()? {
            for (item, report) in batch {
                let mut error = match report.map(|report| report.refusal) {
                    Ok(None) => continue,
                    Ok(Some(refusal)) => CliError::from(&refusal),
                    Err(error) if error.detail.is_some() => error,
                    Err(error) => return Err(error),
                };
                error.message = format!("{}: {}", item.label, error.message);
                refusals.count = refusals.count.saturating_add(1);
                refusals.listed.push(error);
                refusals.listed.truncate(MAX_LISTED_REFUSALS);
            }
        }
        Ok(refusals)
    }

    fn next_batch(&mut self) -> Result<Option<Vec<Evaluated>>, CliError> {
        let items = self.source.by_ref().take(FORECAST_BATCH).collect::<Result<Vec<_>, _>>()?;
        if items.is_empty() {
            return Ok(None);
        }
        let reports = Handle::current().block_on(self.evaluate(&items))?;
        Ok(Some(items.into_iter().zip(reports.into_values()).collect()))
    }

    /// The report for each item, by its index.
    async fn evaluate(&mut self, items: &[BulkItem]) -> Result<BTreeMap<usize, Result<DryRun, CliError>>, CliError> {
        if let Some(shards) = &self.shards {
            shards.refresh().await;
        }
        let mut groups = BTreeMap::<NetworkId, (Vec<_>, Vec<_>)>::new();
        for (index, item) in items.iter().enumerate() {
            let routed = match &self.shards {
                Some(shards) => shards.split(item.content.operations())?,
                None => vec![(self.ledger.network(), item.content.operations().to_vec())],
            };
            for (network, stored) in routed {
                groups.entry(network).or_default().extend([(index, (stored, [].as_slice()))]);
            }
        }
        let mut reports = BTreeMap::new();
        for (network, (indexes, batch)) in groups {
            if let Some(error) = self.down.get(&network) {
                reports.extend(indexes.into_iter().map(|index| (index, Err(error.clone()))));
                continue;
            }
            let client = match &self.shards {
                Some(shards) => shards.ledgers().get(network).await?.client,
                None => self.ledger.client.clone(),
            };
            for (index, report) in indexes.into_iter().zip(self.forecast.run(&client, &batch).await) {
                if let Err(RulesError::Read(error)) = &report
                    && !matches!(error, ReadError::Unavailable(cause) if cause.is_wrong_shard())
                {
                    self.down.insert(network, error.clone().into());
                }
                reports.insert(index, report.map_err(CliError::from));
            }
        }
        Ok(reports)
    }
}
