//! The feeder, which copies certified headers from one node to a witness.
//!
//! A witness never leaves the branch that it has been given, and a dishonest voter can obtain a certificate for a block
//! that is later replaced. The feeder therefore reads from one trusted node, without failover, and sends only blocks
//! that this node has executed. It stores nothing: each round starts at the witness's head.

use std::time::Duration;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Height, Slot};
use quipu_ledger::block::Header;
use quipu_ledger::codec;
use quipu_ledger::display::escape_inline;
use quipu_ledger::limits::MAX_HEADER_BYTES;
use quipu_ledger::sync::HeaderBatch;

use super::{CosignOutcome, WitnessCallError, WitnessConnection, WitnessHead};
use crate::backoff::Backoff;
use crate::protocol::{Consistency, NodeStatus};
use crate::{Client, Reader};

/// How many batches of one round may fail to raise the witness to a new height. That happens if another feeder is
/// faster. The limit keeps a lying witness from loading the node.
const MAX_FUTILE_BATCHES: u8 = 4;

/// Why a round has not brought the witness up to date. A later round may succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FeedError {
    /// The node is unreachable, refuses the feeder's key, lacks the headers, or does not follow the network.
    #[error("cannot read from the node: {0}")]
    Node(String),
    /// A request to the witness has failed.
    #[error(transparent)]
    Witness(#[from] WitnessCallError),
    /// The witness has answered several batches without reaching a new height.
    #[error("it does not keep the headers that it is sent")]
    Behind,
    /// The witness's head is not in the node's chain.
    #[error("its block {height} is {witness}, but the node's is {node}")]
    Fork {
        /// A height at which the chains differ. They may diverge earlier.
        height: Height,
        /// The hash of the witness's block.
        witness: Hash,
        /// The hash of the node's block.
        node: Hash,
    },
}

fn node_error(error: impl std::fmt::Display) -> FeedError {
    FeedError::Node(escape_inline(error.to_string().as_bytes()))
}

/// Feeds one witness. Run one for each witness concurrently, so that a slow witness delays no other.
pub struct Feeder {
    client: Client,
    node: Slot,
    witness: WitnessConnection,
    timeout: Duration,
    head: Option<Height>,
    certified: Height,
    has_leader: bool,
    /// The end of the highest batch that the witness has acknowledged.
    acknowledged: Height,
}

impl Feeder {
    /// Creates a feeder that reads from the node in the slot `node`. `timeout` limits each request to that node.
    #[must_use]
    pub const fn new(client: Client, node: Slot, witness: WitnessConnection, timeout: Duration) -> Self {
        Self {
            client,
            node,
            witness,
            timeout,
            head: None,
            certified: Height::ZERO,
            has_leader: false,
            acknowledged: Height::ZERO,
        }
    }

    /// The height that the witness reported last, if it has ever responded.
    #[must_use]
    pub const fn height(&self) -> Option<Height> {
        self.head
    }

    /// How many of the blocks that were certified at the start of the last round are above that height.
    #[must_use]
    pub fn lag(&self) -> u64 {
        self.certified.since(self.head.unwrap_or_default())
    }

    /// Whether the node knew a leader in the last round. If not, it may be cut off, and lack newer blocks itself.
    #[must_use]
    pub const fn has_leader(&self) -> bool {
        self.has_leader
    }

    /// Runs one round: brings the witness to a block that includes every write acknowledged before this call.
    ///
    /// # Errors
    /// [`FeedError`]. If the node cannot show that it follows the network, the witness still gets the node's blocks,
    /// and the round then fails with [`FeedError::Node`].
    pub async fn feed(&mut self) -> Result<(), FeedError> {
        self.send_certified().await?;
        let target = self.confirm_node().await?;
        if self.head < Some(target) {
            self.wait_until_certified(target).await?;
            self.send_certified().await?;
        }
        Ok(())
    }

    /// Tells an idle ledger from a node that is cut off or stuck: only the former can serve a linearizable read.
    /// Returns the height of that read.
    async fn confirm_node(&self) -> Result<Height, FeedError> {
        let mut backoff = Backoff::new(self.timeout);
        loop {
            let error = match self.reader().height(Consistency::Linearizable).await {
                Ok(height) => return Ok(height),
                Err(error) => error,
            };
            if !backoff.wait().await {
                return Err(node_error(format!(
                    "the witness has the node's blocks, but the node may lack newer ones: {error}"
                )));
            }
        }
    }

    async fn wait_until_certified(&self, height: Height) -> Result<(), FeedError> {
        let mut backoff = Backoff::new(self.timeout);
        while self.status().await?.certified < height {
            if !backoff.wait().await {
                return Err(node_error(format!("it has no certificate for block {height}")));
            }
        }
        Ok(())
    }

    async fn send_certified(&mut self) -> Result<(), FeedError> {
        // The node is asked first, so that a witness sees a feeder without a node as silent.
        let status = self.status().await?;
        self.certified = status.certified;
        self.has_leader = status.leader.is_some();
        let mut head = self.witness.head().await?;
        let mut futile = 0_u8;
        self.head = Some(head.height);
        while head.height < status.certified {
            if futile == MAX_FUTILE_BATCHES {
                return Err(FeedError::Behind);
            }
            let batch = self.headers(head.height.next()).await?;
            let last = batch.certificate.height;
            let hash = batch.certificate.hash;
            if last > status.executed.height {
                self.wait_until_executed(last, hash).await?;
            }
            let first: Header = codec::decode(first_header(&batch)?, MAX_HEADER_BYTES).map_err(node_error)?;
            self.compare(head, head.height, first.previous).await?;
            head = self.witness.extend(batch).await?;
            self.head = Some(head.height);
            if head.height >= last && last > self.acknowledged {
                self.acknowledged = last;
            } else {
                futile = futile.saturating_add(1);
            }
        }
        // The witness may be ahead of the node, on the same chain or on another.
        let height = status.certified.min(status.executed.height);
        if height == Height::ZERO {
            return Ok(());
        }
        let mut held = self.headers(height).await?;
        self.compare(head, height, first_hash(&held)?).await?;
        // The witness ignores a header that it holds, but refuses an unlisted key. Without this request, that mistake
        // would stay hidden for as long as another feeder is faster.
        held.links.truncate(1);
        self.witness.extend(held).await?;
        Ok(())
    }

    /// Checks that the witness, whose `head` is at `height` or above, has the node's block at that height.
    async fn compare(&self, head: WitnessHead, height: Height, node: Hash) -> Result<(), FeedError> {
        if (head.height, head.hash) == (height, node) {
            return Ok(());
        }
        // The request is sent even if the head shows a fork, so that the witness's operator is alerted too.
        let witness = match self.witness.cosign(height, node).await {
            _ if head.height == height => head.hash,
            Ok(CosignOutcome::Conflict { hash }) => hash,
            Ok(CosignOutcome::Cosigned { .. }) => return Ok(()),
            Ok(CosignOutcome::Behind { .. }) => return Err(FeedError::Behind),
            Err(error) => return Err(error.into()),
        };
        Err(FeedError::Fork { height, witness, node })
    }

    async fn wait_until_executed(&self, height: Height, hash: Hash) -> Result<(), FeedError> {
        let mut backoff = Backoff::new(self.timeout);
        while self.status().await?.executed.height < height {
            if !backoff.wait().await {
                return Err(node_error(format!("it has not executed block {height}")));
            }
        }
        if first_hash(&self.headers(height).await?)? == hash {
            return Ok(());
        }
        Err(node_error(format!("it has replaced block {height}")))
    }

    /// Waits for the headers, because a node reports a block as certified before it has stored the certificate.
    async fn headers(&self, first: Height) -> Result<HeaderBatch, FeedError> {
        let mut backoff = Backoff::new(self.timeout);
        loop {
            if let Some(batch) = self.reader().headers(first).await.map_err(node_error)? {
                return Ok(batch);
            }
            if !backoff.wait().await {
                return Err(node_error(format!("it has no certified headers from block {first}")));
            }
        }
    }

    async fn status(&self) -> Result<NodeStatus, FeedError> {
        match self.reader().status().await.map_err(node_error)? {
            status if status.role == "joining" => Err(node_error("it is still in state sync")),
            status if status.role == "retired" => {
                Err(node_error("it was removed from the network; restart the feeder with another node"))
            }
            status => Ok(status),
        }
    }

    fn reader(&self) -> Reader {
        self.client.reader(self.timeout).node(self.node)
    }
}

fn first_header(batch: &HeaderBatch) -> Result<&[u8], FeedError> {
    let first = batch.links.first();
    Ok(&first.ok_or_else(|| node_error("it has sent an empty batch"))?.header)
}

fn first_hash(batch: &HeaderBatch) -> Result<Hash, FeedError> {
    Ok(Hash::of(Context::Header, &[first_header(batch)?]))
}
