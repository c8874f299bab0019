//! The values for the metrics of intents and shards, which a scrape reads from the state.

use quipu_ledger::governance::Level;
use quipu_ledger::intent::{LOCK_PREFIX, OPEN_PREFIX};
use quipu_ledger::shard::ShardRecord;
use quipu_ledger::store::StoreError;

use crate::api::admin::health::NodeHandles;
use crate::api::service::LinkRecords;

/// The most intents, and the most locks, that a scrape reads.
const MAX_SCANNED_RECORDS: usize = 10_000;
/// The most bytes of intents, and of locks, that a scrape reads.
const MAX_SCANNED_BYTES: usize = 16 << 20;

/// What is in doubt on the ledger, and its part of each sharded namespace.
#[derive(Debug, Default)]
pub(super) struct LinkedScrape {
    pub(super) intents: usize,
    pub(super) locks: usize,
    /// The time since the oldest of those intents was prepared, in milliseconds.
    pub(super) oldest_ms: u64,
    pub(super) shards: Vec<(String, ShardRecord)>,
}

impl LinkedScrape {
    /// Below protocol level 2, this does not touch the store.
    pub(super) fn now(node: &NodeHandles) -> Result<Self, StoreError> {
        if node.chain_level() < Level::LINKS {
            return Ok(Self::default());
        }
        let view = node.store.view()?;
        let records = LinkRecords::new(&node.store, &view);
        let open = records.scan(OPEN_PREFIX, None, MAX_SCANNED_RECORDS, MAX_SCANNED_BYTES)?.items;
        let mut scrape = Self { intents: open.len(), shards: records.shards()?, ..Self::default() };
        if let Some(oldest) = open.iter().map(|entry| entry.version.height).min() {
            scrape.locks = records.scan(LOCK_PREFIX, None, MAX_SCANNED_RECORDS, MAX_SCANNED_BYTES)?.items.len();
            let header = node.store.header(oldest)?;
            scrape.oldest_ms = header.map_or(0, |header| node.status.time().since(header.time));
        }
        Ok(scrape)
    }
}
