//! Adds claims to the records of an import into an owned namespace.

use std::collections::{HashSet, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use quipu_client::Client;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Owner;
use tokio::runtime::Handle;

use crate::commands::data::tx::delivery::split_record;
use crate::commands::data::tx::pipeline::{BulkItem, BulkPayload};
use crate::error::CliError;
use crate::rpc::claims::owners_of;

/// The number of records whose owners are read together.
const BATCH_SIZE: usize = 128;

/// Passes on single puts, with a claim before the first put of each key that has no owner. It waits for the network, so
/// it must be iterated on a blocking thread of the runtime.
pub(super) struct Claiming<I> {
    source: I,
    client: Client,
    timeout: Duration,
    namespace: Namespace,
    owner: Owner,
    /// A 128-bit hash of each key so far. An earlier claim may still be on its way, so a read would not show it.
    seen: HashSet<[u64; 2]>,
    hasher: RandomState,
    ready: VecDeque<Result<BulkItem, CliError>>,
}

impl<I: Iterator<Item = Result<BulkItem, CliError>>> Claiming<I> {
    pub(super) fn new(source: I, client: Client, timeout: Duration, namespace: Namespace, owner: Owner) -> Self {
        Self {
            source,
            client,
            timeout,
            namespace,
            owner,
            seen: HashSet::new(),
            hasher: RandomState::new(),
            ready: VecDeque::new(),
        }
    }

    /// Takes the next records from the source, and reads the owners of their keys together.
    fn next_batch(&mut self) -> Result<VecDeque<Result<BulkItem, CliError>>, CliError> {
        let mut batch = VecDeque::from_iter(self.source.by_ref().take(BATCH_SIZE));
        let mut first_puts = Vec::new();
        for item in batch.iter_mut().flatten() {
            let (operations, _) = split_record(item.content.operations());
            let key = operations.last().map(Operation::key).unwrap_or_default().to_vec();
            let is_first = self.seen.insert([0_u8, 1].map(|half| self.hasher.hash_one((half, &key))));
            if let (true, BulkPayload::Unsigned(operations)) = (is_first, &mut item.content) {
                first_puts.push((key, operations));
            }
        }
        let keys = Vec::from_iter(first_puts.iter().map(|(key, _)| key.as_slice()));
        let is_owned = Handle::current().block_on(self.client.have_owners(&self.namespace, &keys, self.timeout))?;
        let owners = owners_of(&self.namespace)?;
        for ((key, operations), _) in first_puts.into_iter().zip(is_owned).filter(|(_, is_owned)| !is_owned) {
            operations.splice(..0, self.owner.claim(&owners, &key));
        }
        Ok(batch)
    }
}

impl<I: Iterator<Item = Result<BulkItem, CliError>>> Iterator for Claiming<I> {
    type Item = Result<BulkItem, CliError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ready.is_empty() {
            self.ready = self.next_batch().unwrap_or_else(|failure| VecDeque::from([Err(failure)]));
        }
        self.ready.pop_front()
    }
}
