//! The nodes of one ledger, and the choice among them.
//!
//! Each node has its own client, because a client's failover would hide which node has pruned a block, is behind, or
//! has sent false data.

use std::ops::RangeInclusive;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::future::{join_all, select_ok};
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quipu_client::linked::Ledger;
use quipu_client::protocol::Consistency;
use quipu_client::{BlockReader, Client, ClientError, Endpoint, ReadError, Reader, SeedNode};
use quipu_crypto::id::Height;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::limits::MAX_NODES;
use quipu_ledger::membership::Membership;
use quipu_ledger::recorded::RecordedBlock;
use tokio::time::timeout;

use super::FollowError;
use crate::verifier::invalid;

/// The time limit of a small request, and the first one for the next block.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The next block may take twice as long as the last wait, up to this, because the link may only be slow.
const MAX_BLOCK_TIMEOUT: Duration = Duration::from_secs(64);
/// How long a survey that need not hear all nodes waits for another, once enough have answered linearizably.
const SURVEY_GRACE: Duration = Duration::from_millis(100);
/// How long other nodes are preferred to one that has failed, and how long a missing majority is not awaited again.
const AVOID_TIME: Duration = Duration::from_secs(30);

pub(super) struct Node {
    endpoint: Endpoint,
    client: Client,
    /// Whether the verified membership has it as a voter. Any node could invent others.
    is_voter: bool,
    /// The height in its first linearizable report.
    first_height: OnceLock<Height>,
    failed_at: Mutex<Option<Instant>>,
    block_timeout: Mutex<Duration>,
}

/// A node's report of its last executed block.
pub(super) struct Head<'n> {
    pub(super) node: &'n Node,
    pub(super) height: Height,
    /// Whether the read was linearizable, so that the node has every acknowledged write.
    pub(super) is_current: bool,
}

impl Head<'_> {
    /// The height to reach. Unless the mirror `follows`, it does not rise, because the ledger may outrun the mirror.
    pub(super) fn goal(&self, follows: bool) -> Height {
        let first = self.node.first_height.get().filter(|_| !follows);
        first.map_or(self.height, |first| self.height.min(*first))
    }
}

/// Whether `condition` holds for at least half of the voters that have answered.
pub(super) fn half_of_voters(heads: &[Head<'_>], condition: impl Fn(&Head<'_>) -> bool) -> bool {
    let voters = || heads.iter().filter(|head| head.node.is_voter);
    voters().filter(|head| condition(head)).count() >= voters().count().div_ceil(2).max(1)
}

#[derive(Default)]
pub(super) struct Nodes {
    nodes: Vec<Node>,
    /// The current nodes according to one of them. They only add to the verified ones, which may be long gone.
    reported: Vec<Endpoint>,
    /// When a survey last waited in vain for a majority. A firewall may let the mirror reach only one node.
    lacked_majority_at: Mutex<Option<Instant>>,
}

impl Nodes {
    pub(super) const fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Asks for the current membership. The ledger's own client also knows seed nodes, and follows key rotations.
    pub(super) async fn discover(&mut self, ledger: &Ledger) {
        let ask = async |client: &Client| {
            let membership = client.membership(REQUEST_TIMEOUT).await?;
            Ok::<_, ReadError>(membership.nodes.iter().take(MAX_NODES).map(Endpoint::from).collect())
        };
        let clients = self.nodes.iter().map(|node| &node.client).chain([&ledger.client]);
        if let Ok((reported, _)) = select_ok(clients.map(|client| Box::pin(ask(client)))).await {
            self.reported = reported;
        }
    }

    /// Replaces the list of nodes, and keeps the connections to those that stay.
    pub(super) fn update(
        &mut self,
        ledger: &Ledger,
        verified: &Membership,
        contacts: &[SeedNode],
    ) -> Result<(), ReadError> {
        let mut endpoints = Vec::from_iter(verified.nodes.iter().map(Endpoint::from));
        endpoints.extend_from_slice(&self.reported);
        for contact in contacts.iter().rev().map(SeedNode::endpoint) {
            let listed = endpoints.iter().find(|node| node.key == contact.key).cloned();
            endpoints.insert(0, listed.unwrap_or(contact));
        }
        let mut earlier = std::mem::take(&mut self.nodes);
        for endpoint in endpoints {
            if let Some(index) = earlier.iter().position(|node| node.endpoint == endpoint) {
                self.nodes.push(earlier.swap_remove(index));
            } else if self.nodes.iter().all(|node| node.endpoint != endpoint) {
                self.nodes.push(Node {
                    client: Client::for_node_of(ledger.network(), endpoint.clone(), contacts, ledger.connection_key())?,
                    endpoint,
                    is_voter: false,
                    first_height: OnceLock::new(),
                    failed_at: Mutex::new(None),
                    block_timeout: Mutex::new(REQUEST_TIMEOUT),
                });
            }
        }
        for node in &mut self.nodes {
            node.is_voter = verified.voters().any(|voter| Endpoint::from(voter) == node.endpoint);
        }
        Ok(())
    }

    /// Asks all nodes for their last block, and waits for a majority of the voters, so that a quick node with a
    /// false height cannot hold the mirror back. Returns the best node first. Fails if none answers.
    pub(super) async fn survey(&self, waits_for_all: bool) -> Result<Vec<Head<'_>>, ReadError> {
        let mut asked = FuturesUnordered::from_iter(self.nodes.iter().map(Node::head));
        let mut heads = Vec::new();
        let mut tried = Vec::new();
        let mut failure = None;
        let mut limit = Duration::MAX;
        let half = self.nodes.iter().filter(|node| node.is_voter).count() / 2;
        let has_majority =
            |heads: &[Head<'_>]| heads.iter().filter(|head| head.is_current && head.node.is_voter).count() > half;
        let needs_majority = self.lacked_majority_at.lock().is_none_or(|at| at.elapsed() >= AVOID_TIME);
        while let Ok(Some(answer)) = timeout(limit, asked.next()).await {
            match answer {
                Ok(head) => {
                    let suffices = head.is_current && !needs_majority;
                    heads.push(head);
                    if !waits_for_all && (suffices || has_majority(&heads)) {
                        limit = SURVEY_GRACE;
                    }
                }
                Err(ReadError::Client(ClientError::Unreachable { tried: more })) => tried.extend(more),
                Err(error @ ReadError::Client(ClientError::Refused { .. })) => failure = Some(error),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        if heads.is_empty() {
            return Err(failure.unwrap_or(ClientError::Unreachable { tried }.into()));
        }
        if has_majority(&heads) {
            *self.lacked_majority_at.lock() = None;
        } else if needs_majority {
            *self.lacked_majority_at.lock() = Some(Instant::now());
        }
        heads.sort_by_cached_key(|head| {
            let failed_at = head.node.failed_at.lock().filter(|at| at.elapsed() < AVOID_TIME);
            let index = self.nodes.iter().position(|node| node.endpoint == head.node.endpoint);
            (!head.is_current, failed_at, std::cmp::Reverse(head.height), index)
        });
        Ok(heads)
    }

    /// Notes that `source` delivers. The mirror then has no reason to wait longer for a block of another node.
    pub(super) fn on_delivery(&self, source: &Node) {
        for other in self.nodes.iter().filter(|node| node.endpoint != source.endpoint) {
            *other.block_timeout.lock() = REQUEST_TIMEOUT;
        }
    }

    pub(super) async fn close(&self) {
        join_all(self.nodes.iter().map(|node| node.client.close())).await;
    }
}

impl Node {
    pub(super) fn name(&self) -> &str {
        &self.endpoint.name
    }

    pub(super) fn avoid(&self) {
        *self.failed_at.lock() = Some(Instant::now());
    }

    async fn head(&self) -> Result<Head<'_>, ReadError> {
        let (current, local) = tokio::join!(self.height(Consistency::Linearizable), self.height(Consistency::Local));
        if let Ok(height) = current {
            self.first_height.get_or_init(|| height);
        }
        Ok(Head { node: self, is_current: current.is_ok(), height: current.or(local)? })
    }

    /// The height of the last executed block.
    pub(super) async fn height(&self, consistency: Consistency) -> Result<Height, ReadError> {
        self.client.reader(REQUEST_TIMEOUT).height(consistency).await
    }

    /// Waits until the node has executed a block above `after`, for at most `limit`. Returns whether it answered.
    pub(super) async fn await_block(&self, after: Height, limit: Duration) -> bool {
        !matches!(self.reader(limit).await_block(after).await, Err(ReadError::Client(_)))
    }

    /// Starts to fetch blocks that the node has reported. Read them with [`Self::next_block`].
    pub(super) fn blocks(&self, heights: RangeInclusive<Height>) -> BlockReader {
        self.reader(Duration::MAX).blocks(heights)
    }

    /// Waits a limited time for the next block. The requests have no limit, because they also wait for the database.
    pub(super) async fn next_block(&self, blocks: &mut BlockReader) -> Result<Option<RecordedBlock>, FollowError> {
        let limit = *self.block_timeout.lock();
        let started = Instant::now();
        let result = timeout(limit, blocks.next()).await;
        // Most blocks have arrived with an earlier one, and say nothing about the link. So the limit falls slowly.
        let waited = started.elapsed();
        let next_limit = waited.saturating_mul(2).max(limit.saturating_sub(waited.div_f32(4.0)));
        *self.block_timeout.lock() = next_limit.clamp(REQUEST_TIMEOUT, MAX_BLOCK_TIMEOUT);
        let tried = || vec![format!("{}: no block within {limit:.0?}", self.name())];
        let result = result.map_err(|_| ReadError::from(ClientError::Unreachable { tried: tried() }))?;
        result.transpose().map_err(|error| match error {
            ReadError::InvalidBlock { height, reason } => {
                FollowError::Verify(self.name().to_owned(), invalid(height, reason))
            }
            error => error.into(),
        })
    }

    /// The certificate of the block `first` or of a later one, if the node has one.
    pub(super) async fn certificate(&self, first: Height) -> Result<Option<Certificate>, ReadError> {
        let batch = self.reader(REQUEST_TIMEOUT).headers(first).await?;
        Ok(batch.map(|batch| batch.certificate))
    }

    fn reader(&self, limit: Duration) -> Reader {
        self.client.reader(limit).node(self.endpoint.slot)
    }
}
