//! A running node as a source. It uses only requests that every released node answers for any member.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use quipu_client::protocol::{RequestBody, ResponseBody, SyncRequest, SyncResponse};
use quipu_crypto::id::Height;
use quipu_ledger::block::{Block, Header};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::recorded::RecordedBlock;
use tokio::runtime::Runtime;

use super::{ChainSource, Reader, SourceBlock, not_whole};
use crate::error::CliError;
use crate::rpc::block::{BlockWithOutcomes, decode_block_response};
use crate::rpc::queried_node::QueriedNode;
use crate::session::{runtime, unexpected_response};

/// The number of blocks that are requested ahead. Each has at most 1 MiB.
const PIPELINE_BLOCKS: usize = 32;
/// How long a node may take to catch up with the leader. Without a leader, its chain is read as it is.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay between polls for a certificate, and before a request to a busy node is repeated.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The connection to a node, and the end of its chain when it was opened.
pub(super) struct NodeSource {
    runtime: Runtime,
    node: QueriedNode,
    last: Height,
    certificate: Option<Certificate>,
}

impl ChainSource {
    /// The source has every transaction that was acknowledged before this call, and the certificate that covers them,
    /// unless the network cannot make one within the node's timeout.
    pub(super) fn of_node(name: String, node: QueriedNode) -> Result<Self, CliError> {
        let mut source = NodeSource {
            runtime: runtime()?,
            node,
            last: Height::ZERO,
            certificate: None,
        };
        let (last, certificate) = source.runtime.block_on(find_end(&source.node))?;
        (source.last, source.certificate) = (last.header().height, certificate);
        Ok(Self {
            name,
            network: last.header().network,
            last: last.id(),
            reader: Reader::Node(Box::new(source)),
        })
    }
}

impl NodeSource {
    pub(super) fn blocks(&self, from: Height) -> impl Iterator<Item = Result<SourceBlock, CliError>> {
        let mut requests = (from.get()..=self.last.get()).map(|height| {
            let node = self.node.clone();
            self.runtime.spawn(async move { fetch(&node, Height(height)).await })
        });
        let mut pending = VecDeque::new();
        std::iter::from_fn(move || {
            pending.extend(requests.by_ref().take(PIPELINE_BLOCKS.saturating_sub(pending.len())));
            let fetched = self.runtime.block_on(pending.pop_front()?);
            let fetched = fetched.unwrap_or_else(|error| Err(CliError::general("system", error)));
            Some(fetched.map(|recorded| {
                let newest = self.certificate.as_ref();
                let certificate = newest.filter(|newest| newest.height == recorded.height()).cloned();
                SourceBlock { recorded, certificate }
            }))
        })
    }
}

impl Drop for NodeSource {
    fn drop(&mut self) {
        self.runtime.block_on(self.node.close());
    }
}

/// Returns the node's last executed block and its newest certificate.
async fn find_end(node: &QueriedNode) -> Result<(Block, Option<Certificate>), CliError> {
    node.status().await?;
    // The read is linearizable, so the node answers once it has executed everything that any node has acknowledged.
    let _best_effort = tokio::time::timeout(CATCH_UP_TIMEOUT, node.call(RequestBody::Membership)).await;
    let target = header(node, node.status().await?.executed.height).await?;
    let certified = await_cover(node, &target).await?;
    let certificate = match certified {
        Height::ZERO => None,
        first => match node.call(RequestBody::Supply(SyncRequest::Headers { first })).await? {
            ResponseBody::Supply(SyncResponse::Headers(batch)) => batch.map(|batch| batch.certificate),
            other => return Err(unexpected_response(&other)),
        },
    };
    // A node can have the certificate of a block before it has executed the block.
    let request = match certificate.as_ref().and_then(|newest| newest.height.previous()) {
        Some(after) => RequestBody::Await { after },
        None => RequestBody::Block { height: None },
    };
    let (last, executed) = decode_block_response(node.call(request).await?)?;
    Ok((last.ok_or_else(|| not_served(executed))?.block, certificate))
}

/// Waits until a certified header commits to the outcomes of all transactions up to `target`, or the timeout passes.
/// In a network without certificates, any executed header counts. Returns the node's certified height.
async fn await_cover(node: &QueriedNode, target: &Header) -> Result<Height, CliError> {
    let membership = fetch(node, target.membership).await?;
    let membership = membership.block().membership();
    let has_certificates = membership.is_some_and(|membership| membership.parameters.certificates);
    let mut needed = target.height;
    while needed > target.executed.height && !header(node, needed).await?.has_transactions() {
        needed = needed.previous().unwrap_or_default();
    }
    let started = Instant::now();
    loop {
        let status = node.status().await?;
        let (certified, executed) = (status.certified, status.executed.height);
        let newest = if has_certificates {
            certified.min(executed)
        } else {
            executed
        };
        let is_covered = newest >= target.height && header(node, newest).await?.executed.height >= needed;
        // A node that knows no leader cannot expect another certificate.
        if is_covered || status.leader.is_none() || started.elapsed() >= node.timeout {
            return Ok(certified);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn header(node: &QueriedNode, height: Height) -> Result<Header, CliError> {
    Ok(fetch(node, height).await?.block().header().clone())
}

/// Fetches a block that the node has executed.
async fn fetch(node: &QueriedNode, height: Height) -> Result<RecordedBlock, CliError> {
    let started = Instant::now();
    let response = loop {
        match node.call(RequestBody::Block { height: Some(height) }).await {
            Err(error) if error.code == "busy" && started.elapsed() < node.timeout => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Err(error) if error.code == "not_known_here" => return Err(not_whole(height)),
            response => break response?,
        }
    };
    let (block, _) = decode_block_response(response)?;
    let BlockWithOutcomes { block, outcomes } = block.ok_or_else(|| not_served(height))?;
    RecordedBlock::new(block, outcomes)
        .map_err(|error| CliError::general("protocol", format!("the node sent block {height}, but {error}")))
}

fn not_served(height: Height) -> CliError {
    let text = format!("the node does not serve block {height}, but reports that it has executed it");
    CliError::general("protocol", text).hint("use another node")
}
