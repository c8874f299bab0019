//! Reads the chain of a running node for verification: certified header batches if those are enough, and whole blocks
//! otherwise.
//!
//! Fetching runs concurrently with verification through a bounded channel, so memory use does not grow with the chain.
//! A network failure is reported as an error, not as a finding against the node. The data is untrusted: the verifier
//! checks all of it.

use std::cell::OnceCell;
use std::collections::VecDeque;

use futures_util::future::join_all;
use quipu_client::protocol::Unavailable;
use quipu_client::{Endpoint, ReadError, Reader};
use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::sync::HeaderBatch;
use quipu_ledger::verify::{AuditFinding, BlockSource, FindingLocation, Level, RawBlock};
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{self, Receiver, Sender};

use crate::error::CliError;
use crate::output::Output;
use crate::rpc::chain_end::ChainEnd;
use crate::rpc::queried_node::RemoteAccess;
use crate::session::runtime;

/// Number of concurrent requests for opening blocks.
const OPENINGS_IN_FLIGHT: usize = 16;
/// Maximum number of fetched batches waiting to be verified.
const PREFETCH_BATCHES: usize = 2;

/// Consecutive blocks, or the error that ends the chain.
type Batch = Result<Vec<RawBlock>, CliError>;

/// A running node. Every read of its chain ends at the same block, so that a comparison and a verification concern the
/// same blocks.
pub(super) struct RemoteSource {
    pub(super) endpoint: Endpoint,
    end: OnceCell<ChainEnd>,
    output: Output,
}

impl RemoteSource {
    pub(super) const fn new(endpoint: Endpoint, output: Output) -> Self {
        Self { endpoint, end: OnceCell::new(), output }
    }

    /// Chooses the last block now, instead of at the first read.
    pub(super) fn fix_end(&self, genesis: &Block, access: &RemoteAccess) -> Result<(), CliError> {
        let runtime = runtime()?;
        let node = access.reader(self.endpoint.clone(), Some(genesis))?;
        self.end(&runtime, &node)?;
        runtime.block_on(node.client().close());
        Ok(())
    }

    fn end(&self, runtime: &Runtime, node: &Reader) -> Result<ChainEnd, CliError> {
        if let Some(end) = self.end.get() {
            return Ok(end.clone());
        }
        let end = runtime.block_on(find_end(node, self.output))?;
        Ok(self.end.get_or_init(|| end).clone())
    }
}

/// One read of the chain of a running node.
pub(super) struct RemoteChain {
    runtime: Runtime,
    node: Reader,
    last: Height,
    batches: Receiver<Batch>,
    buffered: VecDeque<RawBlock>,
    error: Option<CliError>,
}

impl RemoteChain {
    /// Starts fetching the data that verification at `level` needs.
    pub(super) fn open(
        source: &RemoteSource,
        genesis: &Block,
        access: &RemoteAccess,
        level: Level,
    ) -> Result<Self, CliError> {
        let runtime = runtime()?;
        let node = access.reader(source.endpoint.clone(), Some(genesis))?;
        let end = source.end(&runtime, &node)?;
        let last = end.height;
        let (sender, batches) = mpsc::channel(PREFETCH_BATCHES);
        let reader = node.clone();
        runtime.spawn(async move {
            if let Err(error) = fetch(&reader, &end, level, &sender).await {
                let _closed = sender.send(Err(error)).await;
            }
        });
        Ok(Self { runtime, node, last, batches, buffered: VecDeque::new(), error: None })
    }

    /// Closes the connection. Fails if a request failed.
    pub(super) fn close(self) -> Result<(), CliError> {
        self.runtime.block_on(self.node.client().close());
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
                    return Err(AuditFinding { place: FindingLocation::Height(height), kind: "unavailable", detail });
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
            detail: format!("the node does not serve this block, but reports that it has executed block {}", self.last),
        });
        finding.into_iter().collect()
    }
}

async fn find_end(node: &Reader, output: Output) -> Result<ChainEnd, ReadError> {
    let error = match ChainEnd::find(node, output).await {
        Ok(end) => return Ok(end),
        Err(failure) => failure.error,
    };
    match error {
        ReadError::Client(_) | ReadError::Unavailable(Unavailable::Busy | Unavailable::Stopping) => Err(error),
        // The node does not serve a block, or serves a wrong one. The verification will say which.
        _ => Ok(ChainEnd { height: node.status().await?.executed.height, certificate: None }),
    }
}

/// Sends the blocks up to `end` to the channel, in order. Stops early at a block that the node does not serve, or if
/// the receiver is dropped.
async fn fetch(node: &Reader, end: &ChainEnd, level: Level, sender: &Sender<Batch>) -> Result<(), CliError> {
    let last = end.height;
    let mut next = Height::ZERO;
    let mut fetched = if level == Level::Headers { node.headers(next).await? } else { None };
    while let Some(batch) = fetched.and_then(|batch| cut_batch(batch, next, end)) {
        let first = next;
        next = first.plus(u64::try_from(batch.links.len()).unwrap_or(u64::MAX));
        // The node chooses where a batch ends, so only the next one can be requested ahead.
        let read_ahead = async { if next <= last { node.headers(next).await } else { Ok(None) } };
        let send = async {
            let blocks = header_blocks(node, first, batch).await;
            sender.send(Ok(blocks)).await.is_ok()
        };
        let (following, is_sent) = tokio::join!(read_ahead, send);
        if !is_sent {
            return Ok(());
        }
        fetched = following?;
    }
    let mut blocks = node.encoded_blocks(next..=last);
    while let Some(bytes) = blocks.next().await
        && !matches!(bytes, Err(ReadError::NotExecuted { .. }))
    {
        let invalid = |error| CliError::general("protocol", format!("the node sent an invalid block: {error}"));
        let mut block = RawBlock::decode(&bytes?).map_err(invalid)?;
        block.certificate = end.certificate_of(next);
        next = next.next();
        if sender.send(Ok(vec![block])).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Removes the headers after `end` from a batch that starts at `first`. Returns `None` if no certified header remains.
fn cut_batch(mut batch: HeaderBatch, first: Height, end: &ChainEnd) -> Option<HeaderBatch> {
    let count_up_to = |last: Height| usize::try_from(last.next().since(first)).unwrap_or(usize::MAX);
    if batch.links.len() > count_up_to(end.height) {
        batch.certificate = end.certificate.clone()?;
        batch.links.truncate(count_up_to(batch.certificate.height));
    }
    (!batch.links.is_empty()).then_some(batch)
}

/// Converts a batch of headers that starts at `first`. The last block gets its certificate.
async fn header_blocks(node: &Reader, first: Height, HeaderBatch { links, certificate }: HeaderBatch) -> Vec<RawBlock> {
    let mut blocks = Vec::with_capacity(links.len());
    for link in links {
        blocks.push(RawBlock {
            header: link.header,
            signature: link.signature,
            body: link.body.map(serde_bytes::ByteBuf::into_vec),
            ..RawBlock::default()
        });
    }
    let numbered = (first.get()..).map(Height).zip(&mut blocks);
    let mut openings =
        Vec::from_iter(numbered.filter(|(_, block)| block.body.is_none() && !block.is_of_transactions()));
    for batch in openings.chunks_mut(OPENINGS_IN_FLIGHT) {
        let mut reads = Vec::new();
        for (height, block) in batch {
            reads.push(complete_opening(node, *height, block));
        }
        join_all(reads).await;
    }
    if let Some(certified) = blocks.last_mut() {
        certified.certificate = Some(certificate);
    }
    blocks
}

/// Replaces the header of an opening block with the whole block, whose votes prove the election. If the block is
/// unavailable, the certificate has to suffice.
async fn complete_opening(node: &Reader, height: Height, block: &mut RawBlock) {
    if let Some(Ok(bytes)) = node.encoded_blocks(height..=height).next().await
        && let Ok(whole) = RawBlock::decode(&bytes)
    {
        *block = whole;
    }
}
