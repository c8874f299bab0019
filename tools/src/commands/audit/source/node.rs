//! A running node as a source. It uses only requests that every released node answers for any member.

use std::time::Duration;

use quipu_client::linked::Backoff;
use quipu_client::protocol::{Consistency, Unavailable};
use quipu_client::{ReadError, Reader};
use quipu_crypto::id::Height;
use quipu_ledger::block::Header;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::recorded::RecordedBlock;
use tokio::runtime::Runtime;

use super::{ChainSource, Origin, SourceBlock, not_whole};
use crate::error::CliError;
use crate::session::runtime;

/// How long a node may take to catch up with the leader. Without a leader, its chain is read as it is.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// The connection to a node, and the end of its chain when it was opened.
pub(super) struct NodeSource {
    runtime: Runtime,
    node: Reader,
    last: Height,
    certificate: Option<Certificate>,
}

impl ChainSource {
    /// The source has every transaction that was acknowledged before this call, and the certificate that covers them,
    /// unless the network cannot make one within the node's timeout.
    pub(super) fn of_node(name: String, node: Reader) -> Result<Self, CliError> {
        let mut source = NodeSource { runtime: runtime()?, node, last: Height::ZERO, certificate: None };
        let (last, certificate) = source.runtime.block_on(find_end(&source.node))?;
        source.last = last.height();
        source.certificate = certificate;
        Ok(Self {
            name,
            network: last.block().header().network,
            last: last.block().id(),
            reader: Origin::Node(Box::new(source)),
        })
    }
}

impl NodeSource {
    pub(super) fn blocks(&self, from: Height) -> impl Iterator<Item = Result<SourceBlock, CliError>> {
        let mut blocks = self.node.blocks(from..=self.last);
        (from.get()..).map_while(move |height| {
            let fetched = self.runtime.block_on(blocks.next())?;
            let certificate = self.certificate.as_ref().filter(|newest| newest.height.get() == height).cloned();
            let fetched = fetched.map_err(|error| fetch_error(error, Height(height)));
            Some(fetched.map(|recorded| SourceBlock { recorded, certificate }))
        })
    }
}

impl Drop for NodeSource {
    fn drop(&mut self) {
        self.runtime.block_on(self.node.client().close());
    }
}

/// Returns the node's last executed block and its newest certificate.
async fn find_end(node: &Reader) -> Result<(RecordedBlock, Option<Certificate>), CliError> {
    node.status().await?;
    // The read is linearizable, so the node answers once it has executed everything that any node has acknowledged.
    let _best_effort = tokio::time::timeout(CATCH_UP_TIMEOUT, node.height(Consistency::Linearizable)).await;
    let target = header(node, node.status().await?.executed.height).await?;
    let certified = await_cover(node, &target).await?;
    let certificate = match certified {
        Height::ZERO => None,
        first => node.headers(first).await?.map(|batch| batch.certificate),
    };
    // A node can have the certificate of a block before it has executed the block.
    if let Some(after) = certificate.as_ref().and_then(|newest| newest.height.previous()) {
        node.await_block(after).await?;
    }
    Ok((node.last_block().await?, certificate))
}

/// Waits until a certified header commits to the outcomes of all transactions up to `target`, or the timeout passes.
/// In a network without certificates, any executed header counts. Returns the node's certified height.
async fn await_cover(node: &Reader, target: &Header) -> Result<Height, CliError> {
    let header_at =
        async |height| if height == target.height { Ok(target.clone()) } else { header(node, height).await };
    let (membership, mut status) =
        tokio::try_join!(fetch(node, target.membership), async { Ok(node.status().await?) })?;
    let membership = membership.block().membership();
    let has_certificates = membership.is_some_and(|membership| membership.parameters.certificates);
    let mut needed = target.height;
    while needed > target.executed.height && !header_at(needed).await?.has_transactions() {
        needed = needed.previous().unwrap_or_default();
    }
    let mut backoff = Backoff::new(node.timeout());
    loop {
        let certified = status.certified;
        let executed = status.executed.height;
        let newest = if has_certificates { certified.min(executed) } else { executed };
        let is_covered = newest >= target.height && header_at(newest).await?.executed.height >= needed;
        // A node that knows no leader cannot expect another certificate.
        if is_covered || status.leader.is_none() || !backoff.wait().await {
            return Ok(certified);
        }
        status = node.status().await?;
    }
}

async fn header(node: &Reader, height: Height) -> Result<Header, CliError> {
    Ok(fetch(node, height).await?.block().header().clone())
}

/// Fetches a block that the node has executed, and waits for a busy node.
async fn fetch(node: &Reader, height: Height) -> Result<RecordedBlock, CliError> {
    let fetched = node.blocks(height..=height).next().await.unwrap_or(Err(ReadError::Mismatch));
    fetched.map_err(|error| fetch_error(error, height))
}

fn fetch_error(error: ReadError, height: Height) -> CliError {
    match error {
        ReadError::Unavailable(Unavailable::NotKnownHere { .. }) => not_whole(height),
        ReadError::NotExecuted { .. } => {
            let text = format!("the node does not serve block {height}, but reports that it has executed it");
            CliError::general("protocol", text).hint("use another node")
        }
        error => error.into(),
    }
}
