//! Peer selection for state sync and backfill: one peer at a time, with rotation and bans.
//!
//! The caller verifies each response before it takes the next one, so invalid data can be attributed to a peer, which is
//! then banned. A peer that is slow or cannot help is tried again after all the others. The methods block, and
//! must not be called from within a Tokio runtime. All I/O goes through [`SyncEnvironment`].

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects, reason = "an overflow is a failed test")]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::{Duration, Instant};

use quipu_client::protocol::{NodeStatus, RequestBody, ResponseBody, SyncRequest, SyncResponse, Unavailable};
use quipu_client::{ClientError, Endpoint, SeedNode};
use quipu_consensus::engine::EngineKind;
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_ledger::block::ExecutionCommitment;
use quipu_ledger::membership::Membership;
use quipu_ledger::quorum::QuorumRule;
use quipu_ledger::snapshot::{CertifiedTip, InvalidSyncData, StateSyncError};
use quipu_ledger::store::Store;
use quipu_ledger::sync::BackfillBlock;

use crate::membership::deny::DenyList;
pub use crate::sync::environment::{NetworkEnvironment, SyncEnvironment};

/// Timeout of a sync request. It is extended while the response keeps arriving.
const SYNC_REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a peer may respond "not ready" before the next peer is tried. A snapshot of a large state takes time to
/// create.
const NOT_READY_TIMEOUT: Duration = Duration::from_secs(180);
/// The amount of waiting over which a peer's throughput is measured.
const THROUGHPUT_WINDOW: Duration = Duration::from_secs(60);
/// A peer that sends fewer bytes than this per `THROUGHPUT_WINDOW` is replaced by the next one. A chunk of typical size
/// that arrives within the request timeout is above this rate.
const MIN_BYTES_PER_WINDOW: usize = 1024 * 1024;
/// Timeout of the status request to all peers.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The peers to sync from, of which one is current.
pub struct SyncPeers<O = NetworkEnvironment> {
    environment: O,
    peers: Vec<Endpoint>,
    /// Where the search for the current peer starts in `peers`. The current peer is the first one from there, wrapping
    /// around, that is not banned.
    cursor: usize,
    /// Since when the current peer has responded only with "not ready".
    not_ready_since: Option<Instant>,
    /// The time spent waiting for the current peer, and the bytes received from it, in this throughput window.
    throughput: (Duration, usize),
    /// The keys of the banned peers, and of those that are skipped without blame.
    banned: BTreeSet<PublicKey>,
    /// Which peer was last banned or refused a request, and why.
    last_problem: Option<String>,
    /// Whether a peer has answered that it does not have a requested block.
    pub(crate) was_block_lacking: bool,
    /// The peers whose refusal has been logged.
    refused_by: BTreeSet<Slot>,
    /// This node's engine, which determines the peers that it can get blocks from.
    engine: EngineKind,
    /// The voters, which may include this node.
    voters: BTreeSet<Slot>,
}

impl SyncPeers {
    /// Creates the set of all nodes in `membership` except `local_slot`. Connections are authenticated with `key`.
    ///
    /// # Errors
    /// If there is no other node, or the runtime cannot be started.
    pub fn new(membership: &Membership, local_slot: Slot, key: &SecretKey) -> Result<Self, ClientError> {
        Self::with_contacts(membership, &[], &DenyList::default(), local_slot, key)
    }

    /// Like [`Self::new`], but also dials the peers' addresses in `contacts`, and treats denied peers as down.
    pub(crate) fn with_contacts(
        membership: &Membership,
        contacts: &[SeedNode],
        deny: &DenyList,
        local_slot: Slot,
        key: &SecretKey,
    ) -> Result<Self, ClientError> {
        let nodes = membership.nodes.iter().filter(|node| node.slot != local_slot);
        let peers: Vec<Endpoint> = nodes.map(Endpoint::from).collect();
        let environment = NetworkEnvironment::new(&peers, contacts, deny.clone(), membership.clone(), key)?;
        Ok(Self {
            voters: membership.voters().map(|voter| voter.slot).collect(),
            ..Self::with_environment(peers, environment)
        })
    }

    /// On a BFT chain, makes a request for the statuses end soon after `f + 1` peers have answered, so that a dead one
    /// does not delay a start. A slow honest peer may go unheard, so a later check must wait for all.
    pub(crate) fn without_waiting_for_all(mut self) -> Self {
        let dishonest = QuorumRule::Byzantine.tolerated(self.voters.len());
        self.environment.enough_statuses = (self.engine == EngineKind::Bft).then_some(dishonest.saturating_add(1));
        self
    }
}

impl<O: SyncEnvironment> SyncPeers<O> {
    pub(crate) const fn with_environment(peers: Vec<Endpoint>, environment: O) -> Self {
        Self {
            environment,
            peers,
            cursor: 0,
            not_ready_since: None,
            throughput: (Duration::ZERO, 0),
            banned: BTreeSet::new(),
            last_problem: None,
            was_block_lacking: false,
            refused_by: BTreeSet::new(),
            engine: EngineKind::Raft,
            voters: BTreeSet::new(),
        }
    }

    /// Sets the engine that this node runs. The default is Raft.
    pub(crate) const fn with_engine(mut self, engine: EngineKind) -> Self {
        self.engine = engine;
        self
    }

    /// The network, clock and disk that this set uses.
    #[must_use]
    pub const fn environment(&self) -> &O {
        &self.environment
    }

    /// The highest executed height that any peer reports, or on a BFT chain an honest one. It is not verified. `None` if
    /// no peer responds.
    #[must_use]
    pub fn highest_reported_height(&self) -> Option<Height> {
        self.highest_credible(&self.reported_heights())
    }

    /// The highest of the peers' `claims` that this node believes. On a BFT chain, `f + 1` voters must claim at least
    /// that much. If fewer have answered, all of them must: a node that is far behind may know few current voters.
    pub(crate) fn highest_credible<T: Copy + Ord>(&self, claims: &BTreeMap<Slot, T>) -> Option<T> {
        if self.engine != EngineKind::Bft {
            return claims.values().copied().max();
        }
        let mut of_voters = Vec::from_iter(self.voters.iter().filter_map(|voter| claims.get(voter)));
        of_voters.sort_unstable();
        let dishonest = QuorumRule::Byzantine.tolerated(self.voters.len());
        let credible = of_voters.iter().nth_back(dishonest).or(of_voters.first());
        credible.copied().or_else(|| claims.values().min()).copied()
    }

    /// The executed height that each responding peer reports, unverified.
    pub(crate) fn reported_heights(&self) -> BTreeMap<Slot, Height> {
        let statuses = self.statuses().into_iter();
        statuses.map(|(slot, status)| (slot, status.executed.height)).collect()
    }

    /// The latest result that each responding peer reports, by its key, unverified. Only a BFT node has use for them.
    pub(crate) fn reported_results(&self) -> BTreeMap<PublicKey, ExecutionCommitment> {
        if self.engine != EngineKind::Bft {
            return BTreeMap::new();
        }
        let key = |slot| self.peers.iter().find(|peer| peer.slot == slot).map(|peer| peer.key);
        self.statuses().into_iter().filter_map(|(slot, status)| Some((key(slot)?, status.executed))).collect()
    }

    /// Why the peers may not have supplied what was asked for.
    pub(crate) fn last_problem(&self) -> &str {
        self.last_problem.as_deref().unwrap_or("they do not answer, or do not have it")
    }

    fn statuses(&self) -> Vec<(Slot, Box<NodeStatus>)> {
        let slots: Vec<Slot> = self.peers.iter().map(|peer| peer.slot).collect();
        let responses = self.environment.ask(&slots, &RequestBody::Status, STATUS_TIMEOUT);
        let reported = slots.into_iter().zip(responses).filter_map(|(slot, response)| match response {
            Some(ResponseBody::Status(status)) => Some((slot, status)),
            _ => None,
        });
        reported.collect()
    }

    /// Downloads and verifies certified headers above the commit height of `store`, until they reach `target` or no
    /// peer has more. Returns the height reached.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn verified_height(&mut self, store: &Store, target: Height) -> Result<Height, StateSyncError> {
        let mut certified = CertifiedTip::new(store)?;
        let mut failures = 0;
        while certified.height() < target && failures < self.usable_count() {
            let first = certified.height().next();
            failures = failures.saturating_add(1);
            match self.ask(SyncRequest::Headers { first }) {
                Some(SyncResponse::Headers(Some(batch))) => match certified.add(*batch) {
                    Ok(()) => failures = 0,
                    // Do not ban the peer: a forced recovery may have left this node on an abandoned branch.
                    Err(StateSyncError::Deceit(deceit)) => {
                        tracing::debug!(%deceit, "peer's headers do not extend the local chain");
                        self.next_peer();
                    }
                    Err(error) => return Err(error),
                },
                Some(_) => self.next_peer(),
                None => {}
            }
        }
        Ok(certified.height())
    }

    /// Whether the peers from which the engine would get the block at `height` report that they lack it. If a peer
    /// claims to be the leader, only that peer counts. Otherwise a Raft node waits for a leader, and a Paxos node can
    /// download from any peer that has executed the block. A BFT node believes only several voters together.
    #[must_use]
    pub fn is_pruned(&self, height: Height) -> bool {
        let statuses = self.statuses();
        let select = |is_source: &dyn Fn(Slot, &NodeStatus) -> bool| -> Vec<Slot> {
            let sources = statuses.iter().filter(|(slot, status)| is_source(*slot, status));
            sources.map(|(slot, _)| *slot).collect()
        };
        let first = height;
        let last = height;
        let request = RequestBody::Supply(SyncRequest::Blocks { first, last });
        let ask = |sources: &[Slot]| self.environment.ask(sources, &request, SYNC_REQUEST_TIMEOUT).into_iter();
        let lacks = |response: Option<ResponseBody>| lacks_block(response.as_ref());
        if self.engine == EngineKind::Bft {
            let all = select(&|_, _| true);
            let claims = all.iter().copied().zip(ask(&all).map(lacks)).collect();
            return self.highest_credible(&claims) == Some(true);
        }
        let leaders = select(&|slot, status| status.leader == Some(slot));
        if self.engine == EngineKind::Raft || !leaders.is_empty() {
            return ask(&leaders).any(lacks);
        }
        let ahead = select(&|_, status| status.executed.height >= height);
        !ahead.is_empty() && ask(&ahead).all(lacks)
    }

    /// Sends a request to the current peer. If the peer fails, is slow or stays unready, later requests go to the next
    /// one.
    pub fn ask(&mut self, request: SyncRequest) -> Option<SyncResponse> {
        let peer = self.current()?.clone();
        let start = self.environment.now();
        let response =
            self.environment.ask(&[peer.slot], &RequestBody::Supply(request), SYNC_REQUEST_TIMEOUT).pop().flatten();
        let now = self.environment.now();
        match response {
            Some(ResponseBody::Supply(SyncResponse::Later)) => {
                let since = *self.not_ready_since.get_or_insert(start);
                if now.saturating_duration_since(since) >= NOT_READY_TIMEOUT {
                    self.next_peer();
                }
                Some(SyncResponse::Later)
            }
            Some(ResponseBody::Supply(data)) => {
                self.not_ready_since = None;
                self.record_response(now.saturating_duration_since(start), data.length());
                Some(data)
            }
            // The peer's claim is unverified, so the node goes on trying.
            Some(ResponseBody::Unavailable(Unavailable::Invalid(reason))) => {
                self.last_problem = Some(format!("{} refuses: {reason:?}", peer.name));
                if self.refused_by.insert(peer.slot) {
                    tracing::warn!(peer = peer.name, ?reason, "peer refuses to supply data; trying the next peer");
                }
                self.next_peer();
                None
            }
            other => {
                self.was_block_lacking |= lacks_block(other.as_ref());
                tracing::debug!(peer = peer.name, ?other, "sync request failed; trying the next peer");
                self.next_peer();
                None
            }
        }
    }

    /// Starts the `requests` that the caller will [`Self::ask`] next at the current peer, and cancels earlier ones.
    pub(crate) fn prefetch(&self, requests: impl Iterator<Item = SyncRequest>) {
        if let Some(peer) = self.current() {
            self.environment.prefetch(
                peer.slot,
                &Vec::from_iter(requests.map(RequestBody::Supply)),
                SYNC_REQUEST_TIMEOUT,
            );
        }
    }

    /// Records a response, and switches peers if the throughput is too low. A trickle could otherwise stall the sync
    /// forever.
    fn record_response(&mut self, elapsed: Duration, bytes: usize) {
        let (waited, received) = self.throughput;
        self.throughput = (waited.saturating_add(elapsed), received.saturating_add(bytes));
        if self.throughput.0 >= THROUGHPUT_WINDOW {
            if self.throughput.1 < MIN_BYTES_PER_WINDOW {
                self.next_peer();
            }
            self.throughput = (Duration::ZERO, 0);
        }
    }

    /// Requests the blocks from `last` down to `first`, with their results. The current peer may return only some. If
    /// it returns none, later requests go to the next peer.
    pub fn blocks(&mut self, first: Height, last: Height) -> Option<Vec<BackfillBlock>> {
        match self.ask(SyncRequest::Blocks { first, last })? {
            SyncResponse::Blocks(blocks) if !blocks.is_empty() => Some(blocks),
            _ => {
                self.next_peer();
                None
            }
        }
    }

    /// Asks every peer for the block at `height`, and returns what they send, unverified.
    pub(crate) fn copies_of_block(&self, height: Height) -> Vec<BackfillBlock> {
        let slots: Vec<Slot> = self.peers.iter().map(|peer| peer.slot).collect();
        let first = height;
        let last = height;
        let request = RequestBody::Supply(SyncRequest::Blocks { first, last });
        let responses = self.environment.ask(&slots, &request, SYNC_REQUEST_TIMEOUT);
        let copy = |response| match response? {
            ResponseBody::Supply(SyncResponse::Blocks(blocks)) => blocks.into_iter().next(),
            _ => None,
        };
        responses.into_iter().filter_map(copy).collect()
    }

    /// The key of the current peer, which receives the next request. `None` if all peers are banned.
    #[must_use]
    pub fn current_key(&self) -> Option<PublicKey> {
        self.current().map(|peer| peer.key)
    }

    /// The current peer, or `None` if all peers are banned.
    fn current(&self) -> Option<&Endpoint> {
        let from_here = self.peers.iter().cycle().skip(self.cursor).take(self.peers.len());
        let mut usable = from_here.filter(|peer| !self.banned.contains(&peer.key));
        usable.next()
    }

    /// Switches to the next peer.
    pub fn next_peer(&mut self) {
        let current = self.current().map(|current| current.slot);
        let at = self.peers.iter().position(|peer| Some(peer.slot) == current);
        self.cursor = at.map_or(0, |at| at.saturating_add(1));
        self.not_ready_since = None;
        self.throughput = (Duration::ZERO, 0);
    }

    /// The number of peers that are not banned.
    #[must_use]
    pub fn usable_count(&self) -> usize {
        let usable = self.peers.iter().filter(|peer| !self.banned.contains(&peer.key));
        usable.count()
    }

    /// Bans the peer with the key `offender`, which has sent or signed invalid data.
    pub fn ban_for_invalid_data(&mut self, deceit: &InvalidSyncData, offender: PublicKey) {
        let node = self.name(&offender);
        tracing::error!(node, key = %offender, %deceit, "peer sent invalid sync data; banned, trying the next peer");
        self.ban(offender, deceit);
    }

    /// Bans `signer` because its snapshot is unusable, which need not be misbehaviour.
    pub fn ban_for_unusable_snapshot(&mut self, signer: PublicKey, reason: &str) {
        let node = self.name(&signer);
        tracing::warn!(node, reason, "peer's snapshot is unusable; banned, trying the next peer");
        self.ban(signer, &reason);
    }

    /// Stops asking `signer` in this sync, because its snapshot claims an upgrade in the block at `height` that this
    /// program can neither execute nor disprove. The peer may well be honest.
    pub(crate) fn skip_for_unverifiable_upgrade(&mut self, signer: PublicKey, height: Height) {
        let node = self.name(&signer);
        tracing::warn!(node, %height, "peer's snapshot is of a later protocol level, and no peer has the block that \
            would prove it; this program may need an upgrade; trying the next peer");
        self.ban(signer, &"its snapshot is of a later protocol level; upgrade this program");
    }

    /// Turns to the next peer, because no header that would verify the snapshot of `signer` follows the block `tip`.
    /// The peer may well be honest.
    pub(crate) fn skip_for_missing_header(&mut self, signer: PublicKey, tip: Height) {
        let node = self.name(&signer);
        let problem = format!(
            "the chain ends at block {tip}, and the snapshot of {node} cannot be verified without a later one; if the \
             chain stands still, start the other voters"
        );
        tracing::warn!(problem, "trying the next peer's snapshot");
        self.last_problem = Some(problem);
        let position = self.peers.iter().position(|peer| peer.key == signer);
        self.cursor = position.unwrap_or(self.cursor);
        self.next_peer();
    }

    fn ban(&mut self, peer: PublicKey, reason: &dyn Display) {
        self.last_problem = Some(format!("{}: {reason}", self.name(&peer)));
        self.banned.insert(peer);
    }

    /// The slot of the peer with this key.
    #[must_use]
    pub fn slot(&self, key: &PublicKey) -> Option<Slot> {
        let found = self.peers.iter().find(|peer| peer.key == *key);
        found.map(|peer| peer.slot)
    }

    fn name(&self, key: &PublicKey) -> &str {
        let found = self.peers.iter().find(|peer| peer.key == *key);
        found.map_or("a former member", |peer| &peer.name)
    }

    /// Closes the connections.
    pub fn close(self) {
        self.environment.close();
    }
}

const fn lacks_block(response: Option<&ResponseBody>) -> bool {
    matches!(response, Some(ResponseBody::Unavailable(Unavailable::NotKnownHere { .. })))
}
