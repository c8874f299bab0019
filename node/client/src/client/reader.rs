//! Typed reads of values, transactions, blocks and statuses, from any node or from one.

use std::time::Duration;

use quipu_crypto::id::{Height, Slot, TimeMs, TransactionId};
use quipu_ledger::block::Block;
use quipu_ledger::governance::system_namespace;
use quipu_ledger::operation::Namespace;
use quipu_ledger::recorded::RecordedBlock;
use quipu_ledger::result::Outcome;
use quipu_ledger::sync::{BackfillBlock, HeaderBatch};

use super::RoutedRequest;
use crate::backoff::Backoff;
use crate::protocol::{
    AnyRequestBody, Consistency, Entry, ExtendedRequestBody, ExtendedResponseBody, NodeMetrics, NodeStatus,
    RequestBody, ResponseBody, SyncRequest, SyncResponse, TransactionStatus, Unavailable,
};
use crate::{Client, ReadError};

/// Reads values, transactions, blocks and statuses. Create one with [`Client::reader`]; it is cheap to create and clone.
///
/// A reader fails over between the nodes, unless [`Self::node`] has limited it to one. It checks that each response
/// matches its request, but verifies no proof: the results are as the responding node reports them.
///
/// Every method fails with a [`ReadError`] if no node serves the request in time, or if the response does not match.
#[derive(Clone, Debug)]
pub struct Reader {
    client: Client,
    pub(super) node: Option<Slot>,
    timeout: Duration,
}

/// The result of [`Reader::lookup`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lookup {
    /// The transaction is in the chain. Its outcome may be a failure.
    Executed(TransactionStatus),
    /// The transaction is in no executed block, but has not expired and may still be executed.
    Possible {
        /// The time of the last executed block.
        time: TimeMs,
        /// The height of the last executed block.
        height: Height,
    },
    /// The transaction has expired without being executed.
    Never {
        /// The height of the last executed block.
        height: Height,
    },
    /// The transaction is in no executed block. Without its expiry, the node cannot tell whether that may change.
    NotFound {
        /// The height of the last executed block.
        height: Height,
    },
}

impl Lookup {
    /// The transaction's status, if it is in the chain.
    #[must_use]
    pub const fn executed(self) -> Option<TransactionStatus> {
        match self {
            Self::Executed(status) => Some(status),
            _ => None,
        }
    }
}

/// A block as a node has sent it.
pub(super) struct BlockResponse {
    /// The requested height, or else that of the node's last executed block.
    height: Height,
    pub(super) bytes: Vec<u8>,
    outcomes: Vec<Outcome>,
}

impl BlockResponse {
    fn new(response: ResponseBody, wanted: Option<Height>) -> Result<Self, ReadError> {
        let ResponseBody::Block { block, outcomes, height: executed } = response else {
            return Err(ReadError::Mismatch);
        };
        let wanted = wanted.unwrap_or(executed);
        Ok(Self {
            height: wanted,
            bytes: block.ok_or(ReadError::NotExecuted { wanted, executed })?.into_vec(),
            outcomes,
        })
    }

    pub(super) fn of_range(height: Height, BackfillBlock { block, outcomes }: BackfillBlock) -> Self {
        Self { height, bytes: block, outcomes }
    }

    pub(super) fn decode(self) -> Result<RecordedBlock, ReadError> {
        let height = self.height;
        let invalid = |reason| ReadError::InvalidBlock { height, reason };
        let block = Block::decode(&self.bytes).map_err(|error| invalid(error.to_string()))?;
        if block.header().height != height {
            return Err(invalid(format!("it has the height {}", block.header().height)));
        }
        RecordedBlock::new(block, self.outcomes).map_err(|error| invalid(error.to_string()))
    }
}

impl Client {
    /// Creates a [`Reader`]. `timeout` is the deadline of each of its requests, including retries.
    #[must_use]
    pub fn reader(&self, timeout: Duration) -> Reader {
        Reader { client: self.clone(), node: None, timeout }
    }
}

impl Reader {
    /// Limits the reader to the node in `slot`. That node's first response is final, even if it is *unavailable*.
    #[must_use]
    pub const fn node(mut self, slot: Slot) -> Self {
        self.node = Some(slot);
        self
    }

    /// The client whose connections the reader uses.
    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// The deadline of each request.
    #[must_use]
    pub const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Reads the current value of a key. The read is linearizable.
    pub async fn get(&self, namespace: &Namespace, key: &[u8]) -> Result<Option<Entry>, ReadError> {
        Ok(self.get_at(namespace, key, None, Consistency::Linearizable).await?.0)
    }

    /// Reads a key from the state after the block `at`, or else from the latest state. Also returns the height of
    /// that state.
    pub async fn get_at(
        &self,
        namespace: &Namespace,
        key: &[u8],
        at: Option<Height>,
        consistency: Consistency,
    ) -> Result<(Option<Entry>, Height), ReadError> {
        let request = RequestBody::Get { namespace: namespace.clone(), key: key.to_vec(), at, consistency };
        match self.call(request).await? {
            ResponseBody::Value { entry, height } => Ok((entry, height)),
            _ => Err(ReadError::Mismatch),
        }
    }

    /// Reads the height of the last executed block. A linearizable read gives a height that includes every
    /// acknowledged write.
    pub async fn height(&self, consistency: Consistency) -> Result<Height, ReadError> {
        // Any key will do. This namespace is never sharded, so no node refuses the read.
        Ok(self.get_at(&system_namespace(), b"-", None, consistency).await?.1)
    }

    /// Looks up a transaction. The result can be [`Lookup::Never`] only if its expiry is given.
    pub async fn lookup(&self, id: TransactionId, expires_at: Option<TimeMs>) -> Result<Lookup, ReadError> {
        match self.call(RequestBody::Lookup { id, expires_at }).await? {
            ResponseBody::Executed(status) if status.id == id => Ok(Lookup::Executed(status)),
            ResponseBody::Possible { time, height } => Ok(Lookup::Possible { time, height }),
            ResponseBody::Never { height } => Ok(Lookup::Never { height }),
            ResponseBody::NotFound { height } => Ok(Lookup::NotFound { height }),
            _ => Err(ReadError::Mismatch),
        }
    }

    /// Reads the status of the responding node. Unless the reader is limited to one node, the client sends later
    /// requests to the leader that the status names.
    pub async fn status(&self) -> Result<NodeStatus, ReadError> {
        match self.call(RequestBody::Status).await? {
            ResponseBody::Status(status) => Ok(*status),
            _ => Err(ReadError::Mismatch),
        }
    }

    /// Reads the resource usage and latencies of the responding node.
    pub async fn metrics(&self) -> Result<NodeMetrics, ReadError> {
        match self.call(RequestBody::Measures).await? {
            ResponseBody::Measures(metrics) => Ok(*metrics),
            _ => Err(ReadError::Mismatch),
        }
    }

    /// Reads a block and its outcomes. Fails with [`ReadError::NotExecuted`] if the node has not reached it.
    pub async fn block(&self, height: Height) -> Result<RecordedBlock, ReadError> {
        self.block_response(Some(height)).await?.decode()
    }

    /// Like [`Self::block`], but reports a pruned block once every node that responds has pruned it. While a node is
    /// down, that method would wait for it until the timeout.
    #[doc(hidden)] // For the command line.
    pub async fn block_unless_pruned(&self, height: Height) -> Result<RecordedBlock, ReadError> {
        let body = AnyRequestBody::Base(RequestBody::Block { height: Some(height) });
        let request = RoutedRequest { returns_pruned: true, ..RoutedRequest::new(&body, self.node) };
        match self.client.run_request(request, self.timeout).await? {
            ResponseBody::Unavailable(cause) => Err(cause.into()),
            response => BlockResponse::new(response, Some(height))?.decode(),
        }
    }

    /// Reads the last block that the responding node has executed.
    pub async fn last_block(&self) -> Result<RecordedBlock, ReadError> {
        self.block_response(None).await?.decode()
    }

    /// Finds the last executed block before `time`, or else block 0. Pass the result as `at` to read the state at that
    /// time. To include the blocks of exactly `time`, pass `time.next()`.
    ///
    /// Nodes without `quipu-client/5` need a binary search over the blocks, which fails with
    /// [`Unavailable::NotKnownHere`] if they have pruned that block.
    pub async fn height_before(&self, time: TimeMs) -> Result<Height, ReadError> {
        self.height_before_up_to(time, self.height(Consistency::Linearizable).await?).await
    }

    /// Like [`Self::height_before`], among the blocks up to the executed block `up_to`. Block times never decrease, so
    /// a result below `up_to` is final. If the result is `up_to`, a later block may still be dated before `time`.
    pub async fn height_before_up_to(&self, time: TimeMs, up_to: Height) -> Result<Height, ReadError> {
        let request = ExtendedRequestBody::HeightBefore { time, up_to };
        match Box::pin(self.client.shortcut(request, self.node, self.timeout)).await? {
            Some(ExtendedResponseBody::HeightBefore(height)) if height <= up_to => Ok(height),
            Some(_) => Err(ReadError::Mismatch),
            None => Box::pin(self.search_blocks(time, up_to)).await,
        }
    }

    /// The same answer by a binary search over the blocks.
    async fn search_blocks(&self, time: TimeMs, up_to: Height) -> Result<Height, ReadError> {
        let mut low = Height::ZERO;
        let mut high = up_to.next();
        let mut found = Ok(low);
        // A pruned block can take a second to find out, so the search then tries both sides of the first block that
        // is left. It does that once, because a lying node could otherwise make it try every height.
        let mut guesses: Option<Vec<Height>> = None;
        while low.next() < high {
            let guess = guesses.as_mut().and_then(Vec::pop).filter(|guess| low < *guess && *guess < high);
            let middle = guess.unwrap_or(Height(low.0.midpoint(high.0)));
            match self.block_unless_pruned(middle).await {
                Ok(block) if block.block().header().time < time => {
                    low = middle;
                    found = Ok(middle);
                }
                Ok(_) => high = middle,
                Err(pruned @ ReadError::Unavailable(Unavailable::NotKnownHere { from })) => {
                    guesses.get_or_insert_with(|| from.previous().into_iter().chain([from]).collect());
                    low = middle;
                    found = Err(pruned);
                }
                Err(error) => return Err(error),
            }
        }
        found
    }

    /// Waits until the node has executed a block above `after`, and returns the height of its last block. The node
    /// responds after five seconds regardless, so compare that height with `after`, and use a longer timeout.
    pub async fn await_block(&self, after: Height) -> Result<Height, ReadError> {
        match self.call(RequestBody::Await { after }).await? {
            ResponseBody::Block { height, .. } => Ok(height),
            _ => Err(ReadError::Mismatch),
        }
    }

    /// Reads the block that holds the current membership. The read is linearizable.
    pub async fn membership_block(&self) -> Result<Block, ReadError> {
        let deadline = Backoff::new(self.timeout);
        let cache = &self.client.0.last_membership;
        if let Some(cached) = cache.get()
            && let Some(summary) = Box::pin(self.client.membership_summary(self.node, self.timeout)).await?
            && summary.block == cached.id()
        {
            cache.confirm();
            return Ok(cached);
        }
        let reader = Self { timeout: deadline.remaining(), ..self.clone() };
        let response = BlockResponse::new(reader.call(RequestBody::Membership).await?, None)?;
        Block::decode(&response.bytes).map_err(|_| ReadError::Mismatch).inspect(|block| cache.set(block))
    }

    /// Reads consecutive headers from `first` up to a certified one. `None` if the node has no certificate for them.
    pub async fn headers(&self, first: Height) -> Result<Option<HeaderBatch>, ReadError> {
        match self.call(RequestBody::Supply(SyncRequest::Headers { first })).await? {
            ResponseBody::Supply(SyncResponse::Headers(batch)) => Ok(batch.map(|batch| *batch)),
            _ => Err(ReadError::Mismatch),
        }
    }

    pub(super) async fn block_response(&self, height: Option<Height>) -> Result<BlockResponse, ReadError> {
        BlockResponse::new(self.call(RequestBody::Block { height }).await?, height)
    }

    /// Sends any other request. An *unavailable* response becomes an error.
    pub async fn call(&self, request: RequestBody) -> Result<ResponseBody, ReadError> {
        let response = match self.node {
            Some(slot) => self.client.call_node(slot, request, self.timeout).await?,
            None => self.client.call(request, self.timeout).await?,
        };
        match response {
            ResponseBody::Unavailable(cause) => Err(cause.into()),
            response => Ok(response),
        }
    }
}
