//! Fetching of the blocks and memberships needed to build a [`TransactionOrigin`].
//!
//! Every header references the active membership block, and every node has all membership blocks. Other blocks may have
//! been pruned, or not yet backfilled after state sync. Their transactions have no origin.

use std::collections::VecDeque;
use std::time::Duration;

use quipu_client::linked::Backoff;
use quipu_client::protocol::{TransactionStatus, Unavailable, VersionEntry};
use quipu_client::{Client, ReadError};
use quipu_crypto::id::{Height, TransactionId};
use quipu_ledger::block::Block;
use quipu_ledger::operation::{Namespace, Version};

use crate::error::{CliError, ExitKind};
use crate::rpc::origin::TransactionOrigin;
use crate::session::Session;

/// Maximum number of concurrent block requests.
const MAX_IN_FLIGHT: usize = 16;
/// Approximate limit on the bytes of all requested blocks, so that large blocks do not time out on a slow link.
const BYTES_IN_FLIGHT: usize = 1024 * 1024;
/// Timeout of the first attempt. The client retries a pruned block until its deadline, so a short one detects pruning
/// sooner.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Fetches transaction origins from the network. Use it inside [`Session::run`].
pub(crate) struct OriginFetcher<'a> {
    client: &'a Client,
    /// The timeout of each request.
    wait: Duration,
    /// The last membership block used. Callers work in ascending height order, so each one is fetched once.
    membership: Block,
    sharded: Vec<Namespace>,
}

enum FetchedBlock {
    Block(Block),
    /// No responding node has the block. The last node that responded has all blocks from this height on.
    Missing(Height),
}

impl<'a> OriginFetcher<'a> {
    pub(crate) fn new(session: &'a Session, wait: Duration) -> Self {
        Self { client: &session.client, wait, membership: session.genesis.block(), sharded: Vec::new() }
    }

    /// Makes the origins show the keys of these namespaces without their buckets.
    pub(crate) fn sharded(self, sharded: Vec<Namespace>) -> Self {
        Self { sharded, ..self }
    }

    /// The origins of all transactions in a block, in order.
    pub(crate) async fn of_block(&mut self, block: &Block) -> Result<Vec<TransactionOrigin>, CliError> {
        let mut origins = Vec::new();
        for position in 0..block.transactions().len() {
            origins.extend(self.origin_at(block, position).await?);
        }
        Ok(origins)
    }

    /// The origin of one transaction, or `None` if no node has its block.
    pub(crate) async fn of_status(
        &mut self,
        status: &TransactionStatus,
    ) -> Result<Option<TransactionOrigin>, CliError> {
        let request = |timeout| fetch(self.client.clone(), status.version.height, timeout);
        let fetched = match request(PROBE_TIMEOUT.min(self.wait)).await {
            Ok(fetched) => fetched,
            Err(_) => request(self.wait).await?,
        };
        self.find(&fetched, status.version, status.id).await
    }

    /// Calls `render` for each version, in order, and collects the results. `versions` must be in ascending order.
    ///
    /// Each block is fetched once, several at a time, and dropped after its last version.
    pub(crate) async fn map_versions<T>(
        &mut self,
        versions: &[VersionEntry],
        render: impl Fn(&VersionEntry, Option<&TransactionOrigin>) -> T,
    ) -> Result<Vec<T>, CliError> {
        let mut groups = versions.chunk_by(|left, right| left.version.height == right.version.height);
        let mut requests = VecDeque::new();
        let mut rendered = Vec::with_capacity(versions.len());
        let mut window = 1;
        let mut largest = 0;
        let mut available_from = Height::ZERO;
        loop {
            while requests.len() < window
                && let Some(group @ [first, ..]) = groups.next()
            {
                let height = first.version.height;
                let request = (height >= available_from).then(|| fetch(self.client.clone(), height, self.wait));
                requests.push_back((group, request.map(tokio::spawn)));
            }
            let Some((group, request)) = requests.pop_front() else {
                return Ok(rendered);
            };
            let fetched = match request {
                Some(task) => task.await.map_err(|error| CliError::general("system", error))??,
                None => FetchedBlock::Missing(available_from),
            };
            match &fetched {
                FetchedBlock::Block(block) => largest = block.size().max(largest),
                FetchedBlock::Missing(from) => available_from = available_from.max(*from),
            }
            window = BYTES_IN_FLIGHT.checked_div(largest).unwrap_or(1).clamp(1, MAX_IN_FLIGHT);
            for entry in group {
                let origin = self.find(&fetched, entry.version, entry.id).await?;
                rendered.push(render(entry, origin.as_ref()));
            }
        }
    }

    async fn find(
        &mut self,
        fetched: &FetchedBlock,
        version: Version,
        id: TransactionId,
    ) -> Result<Option<TransactionOrigin>, CliError> {
        let FetchedBlock::Block(block) = fetched else {
            return Ok(None);
        };
        let position = usize::try_from(version.position).unwrap_or(usize::MAX);
        match self.origin_at(block, position).await? {
            Some(origin) if origin.transaction.id() == id => Ok(Some(origin)),
            _ => Err(inconsistency_error(&format!("transaction {id} is not at {version}"))),
        }
    }

    async fn origin_at(&mut self, block: &Block, position: usize) -> Result<Option<TransactionOrigin>, CliError> {
        let height = block.header().membership;
        if self.membership.header().height != height {
            self.membership = match fetch(self.client.clone(), height, self.wait).await? {
                FetchedBlock::Block(block) => block,
                FetchedBlock::Missing(from) => return Err(Unavailable::NotKnownHere { from }.into()),
            };
        }
        let membership = self.membership.membership();
        let membership = membership.ok_or_else(|| inconsistency_error(&format!("block {height} has no membership")))?;
        let transaction = block.transactions().get(position);
        Ok(transaction.map(|transaction| TransactionOrigin {
            sharded: self.sharded.clone(),
            ..TransactionOrigin::new(transaction, block, membership)
        }))
    }
}

/// Fetches a block that some node has executed. After a failover, the responding node may have to catch up first.
async fn fetch(client: Client, height: Height, timeout: Duration) -> Result<FetchedBlock, CliError> {
    let reader = client.reader(timeout);
    let mut backoff = Backoff::new(timeout);
    loop {
        match reader.block(height).await {
            Err(ReadError::Unavailable(Unavailable::NotKnownHere { from })) => return Ok(FetchedBlock::Missing(from)),
            Err(ReadError::NotExecuted { .. }) if backoff.wait().await => {}
            Err(ReadError::NotExecuted { executed: last, .. }) => {
                let text = format!("the responding node has executed only up to block {last}, not block {height}");
                let failure = CliError::new(ExitKind::Unavailable, "unavailable", text);
                return Err(failure.hint("try again; `quipu network status` shows which node lags"));
            }
            recorded => return Ok(FetchedBlock::Block(recorded?.block().clone())),
        }
    }
}

fn inconsistency_error(detail: &str) -> CliError {
    let failure = CliError::general("protocol", format!("the nodes' responses contradict each other: {detail}"));
    failure.hint("check their copies of the chain with `quipu verify`")
}
