//! Reads the chain of a running node for verification: certified header batches if those are enough, and whole blocks
//! otherwise.
//!
//! Fetching runs concurrently with verification through a bounded channel, so memory use does not grow with the chain.
//! A network failure is reported as an error, not as a finding against the node. The data is untrusted: the verifier
//! checks all of it.

use std::collections::VecDeque;

use quipu_client::Endpoint;
use quipu_client::protocol::{RequestBody, ResponseBody, SyncRequest, SyncResponse};
use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::sync::{HeaderBatch, HeaderLink};
use quipu_ledger::verify::{AuditFinding, BlockSource, FindingLocation, Level, RawBlock};
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{self, Receiver, Sender};

use crate::error::CliError;
use crate::rpc::queried_node::{QueriedNode, RemoteAccess};
use crate::session::{runtime, unexpected_response};

/// Number of blocks requested concurrently.
const BLOCK_BATCH_SIZE: u64 = 16;
/// Maximum number of fetched batches waiting to be verified.
const PREFETCH_BATCHES: usize = 2;

/// The chain of a running node, at least up to the last block that it had executed when this was opened.
pub(super) struct RemoteChain {
    runtime: Runtime,
    node: QueriedNode,
    last: Height,
    batches: Receiver<Result<Vec<RawBlock>, CliError>>,
    buffered: VecDeque<RawBlock>,
    error: Option<CliError>,
}

impl RemoteChain {
    /// Starts fetching the data that verification at `level` needs.
    pub(super) fn open(
        endpoint: Endpoint,
        genesis: &Block,
        access: &RemoteAccess,
        level: Level,
    ) -> Result<Self, CliError> {
        let runtime = runtime()?;
        let node = QueriedNode::new(endpoint, Some(genesis), access)?;
        let last = runtime.block_on(node.status())?.executed.height;
        let (sender, batches) = mpsc::channel(PREFETCH_BATCHES);
        runtime.spawn(node.clone().fetch(last, level, sender));
        Ok(Self {
            runtime,
            node,
            last,
            batches,
            buffered: VecDeque::new(),
            error: None,
        })
    }

    /// Closes the connection. Fails if a request failed.
    pub(super) fn close(self) -> Result<(), CliError> {
        self.runtime.block_on(self.node.close());
        self.runtime.shutdown_background();
        self.error.map_or(Ok(()), Err)
    }
}

impl BlockSource for RemoteChain {
    fn read(&mut self, height: Height) -> Result<Option<RawBlock>, AuditFinding> {
        while self.buffered.is_empty() {
            match self.batches.blocking_recv() {
                Some(Ok(blocks)) => self.buffered.extend(blocks),
                Some(Err(failure)) => {
                    let detail = failure.message.clone();
                    self.error = Some(failure);
                    return Err(AuditFinding {
                        place: FindingLocation::Height(height),
                        kind: "unavailable",
                        detail,
                    });
                }
                None => return Ok(None),
            }
        }
        Ok(self.buffered.pop_front())
    }

    fn count(&self) -> u64 {
        self.last.next().get()
    }

    /// A node executes only committed blocks.
    fn committed(&self) -> Height {
        self.last
    }

    fn beyond(&mut self, end: Height) -> Vec<AuditFinding> {
        let is_truncated = end <= self.last && self.error.is_none();
        let finding = is_truncated.then(|| AuditFinding {
            place: FindingLocation::Height(end),
            kind: "truncated",
            detail: format!(
                "the node does not serve this block, but reports that it has executed block {}",
                self.last
            ),
        });
        finding.into_iter().collect()
    }
}

impl QueriedNode {
    /// Sends all blocks up to `last` to the channel, in order. Stops on an error or if the receiver is dropped.
    async fn fetch(self, last: Height, level: Level, sender: Sender<Result<Vec<RawBlock>, CliError>>) {
        let mut next = Height::ZERO;
        let mut use_headers = level == Level::Headers;
        while next <= last {
            let headers = if use_headers {
                self.headers(next).await
            } else {
                Ok(Vec::new())
            };
            let blocks = match headers {
                Ok(headers) if headers.is_empty() => {
                    use_headers = false;
                    self.blocks(next, last).await
                }
                headers => headers,
            };
            let count = blocks.as_ref().map_or(0, Vec::len);
            next = next.plus(u64::try_from(count).unwrap_or(u64::MAX));
            if sender.send(blocks).await.is_err() || count == 0 {
                return;
            }
        }
    }

    /// Fetches a batch of headers from `first` that ends in a certified one. Empty if the node has no certificate for
    /// the next headers.
    async fn headers(&self, first: Height) -> Result<Vec<RawBlock>, CliError> {
        let batch = match self.call(RequestBody::Supply(SyncRequest::Headers { first })).await? {
            ResponseBody::Supply(SyncResponse::Headers(batch)) => batch,
            other => return Err(unexpected_response(&other)),
        };
        let Some(HeaderBatch { links, certificate }) = batch.map(|batch| *batch) else {
            return Ok(Vec::new());
        };
        let mut blocks = Vec::with_capacity(links.len());
        for (height, link) in (first.get()..).map(Height).zip(links) {
            let link = header_only_block(link);
            // The votes in an opening block prove the election. If the block is unavailable, the certificate has to
            // suffice.
            let is_opening = link.body.is_none() && !link.is_of_transactions();
            let with_votes = if is_opening {
                self.block(height).await.ok().flatten()
            } else {
                None
            };
            blocks.push(with_votes.unwrap_or(link));
        }
        if let Some(certified) = blocks.last_mut() {
            certified.certificate = Some(certificate);
        }
        Ok(blocks)
    }

    async fn blocks(&self, first: Height, last: Height) -> Result<Vec<RawBlock>, CliError> {
        let last = last.min(first.plus(BLOCK_BATCH_SIZE.saturating_sub(1)));
        let spawn_request = |height| {
            let node = self.clone();
            tokio::spawn(async move { node.block(Height(height)).await })
        };
        let tasks: Vec<_> = (first.get()..=last.get()).map(spawn_request).collect();
        let mut blocks = Vec::with_capacity(tasks.len());
        for task in tasks {
            let block = task.await.map_err(|error| CliError::general("system", error))?;
            blocks.extend(block?);
        }
        Ok(blocks)
    }

    async fn block(&self, height: Height) -> Result<Option<RawBlock>, CliError> {
        let height = Some(height);
        let bytes = match self.call(RequestBody::Block { height }).await? {
            ResponseBody::Block { block, .. } => block,
            other => return Err(unexpected_response(&other)),
        };
        let block = bytes.map(|bytes| RawBlock::decode(&bytes)).transpose();
        block.map_err(|error| {
            CliError::general(
                "protocol",
                format!("the node sent a block that cannot be decoded: {error}"),
            )
        })
    }
}

fn header_only_block(link: HeaderLink) -> RawBlock {
    RawBlock {
        header: link.header,
        signature: link.signature,
        body: link.body.map(serde_bytes::ByteBuf::into_vec),
        ..RawBlock::default()
    }
}
