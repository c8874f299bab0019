//! Request routing: failover from node to node, backoff, and the choice of the node to try first.
//!
//! On a BFT chain the client never moves to the leader. A dishonest leader would get its transactions, and no honest node
//! would see them wait.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quipu_crypto::id::Slot;
use quipu_crypto::key::PublicKey;
use quipu_ledger::quorum::QuorumRule;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::dial::{Dialler, first_hop};
use super::long_poll::linearizable_probe;
use super::remote_node::{AttemptError, EncodedRequest, RemoteNode};
use super::retry::{RetryAction, RetryState};
use crate::ClientError;
use crate::protocol::{AnyRequestBody, Rejection, RequestBody, ResponseBody};
use crate::transport::connect::jittered;
use crate::transport::resolve::pending_error;

/// Initial backoff after a round in which every node failed. It doubles with each round.
const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
/// Number of nodes that are dialled at first if the next node to try is not connected.
const DIAL_CANDIDATES: usize = 3;
/// Delay between the starts of those connection attempts.
const DIAL_STAGGER: Duration = Duration::from_millis(75);
/// How long those have before all further nodes are dialled. A firewall may let a client reach only one of them.
const FURTHER_DIALS_DELAY: Duration = Duration::from_millis(400);
/// Delay between the starts of the further attempts.
const FURTHER_DIAL_STAGGER: Duration = Duration::from_millis(10);
/// On a BFT chain, the further delay before a node of another organisation is dialled.
const OWN_NODE_HEAD_START: Duration = Duration::from_millis(500);
/// Upper limit of the backoff.
const MAX_BACKOFF: Duration = Duration::from_millis(400);
/// Delay before a search for the node that the [`Affinity`] selects, so that an election can end first.
const SEARCH_DELAY: Duration = Duration::from_secs(1);
/// Interval between searches without a failover. A follower accepts submissions too, so no response shows that the
/// preferred node has never led, or has stopped leading.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);
/// Deadline of each request of a search. It allows for overloaded nodes.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// On a BFT chain, how long one node may hold a transaction before the next gets it too. It doubles with each round.
pub(super) const SUBMISSION_TIMEOUT: Duration = Duration::from_secs(2);
/// How many such transactions are passed on at a time. In an overload all are late, and copies of all would multiply it.
pub(super) const MAX_OVERDUE: usize = 32;
/// Replaces a deadline that would overflow `Instant`.
const FAR_FUTURE: Duration = Duration::from_secs(365 * 24 * 3600);

/// The node that a client returns to after a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Affinity {
    /// The leader, with Raft and Paxos.
    Leader,
    /// On a BFT chain, a node of the client's organisation. Those are the first `count` nodes, which may be none.
    OwnNodes { count: usize },
}

/// The nodes of one membership, and the connections to them.
#[derive(Debug)]
pub(super) struct RequestRouter {
    /// Never empty.
    pub(super) nodes: Vec<RemoteNode>,
    pub(super) dialler: Arc<Dialler>,
    /// The client's own key.
    pub(super) key: PublicKey,
    pub(super) affinity: Affinity,
    /// See [`RouterNodes`].
    voters: Vec<PublicKey>,
    pub(super) knows_organisation: bool,
    /// When the client last asked for a later membership than this one.
    pub(super) membership_checked_at: Mutex<Option<Instant>>,
    /// Index of the node to try first: the one that `affinity` selects if it was found, otherwise the target of the last
    /// failover.
    pub(super) preferred: AtomicUsize,
    /// From this time on, a request may start a search for that node. A failover brings it forward.
    next_search: Mutex<Instant>,
    /// A permit for each of [`MAX_OVERDUE`] transactions, held until it has an outcome.
    overdue: Semaphore,
}

/// Why routing ended without a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoutingError {
    /// The deadline has passed, or retrying is pointless.
    GaveUp,
    /// A node presented an unexpected key, and the caller asked to be told.
    KeysChanged,
}

/// The nodes from which a [`RequestRouter`] is built.
pub(super) struct RouterNodes {
    /// The nodes, in the order in which the router tries them.
    pub(super) nodes: Vec<RemoteNode>,
    /// Which of them the router returns to after a failover.
    pub(super) affinity: Affinity,
    /// The voters whose agreement the answer of another organisation's node needs. Empty if any node is believed.
    pub(super) voters: Vec<PublicKey>,
    /// Whether the client knows the organisation of its key.
    pub(super) knows_organisation: bool,
}

impl RouterNodes {
    /// Nodes that are all believed, of which the client prefers the leader.
    pub(super) const fn trusted(nodes: Vec<RemoteNode>) -> Self {
        Self { nodes, affinity: Affinity::Leader, voters: Vec::new(), knows_organisation: true }
    }
}

impl RequestRouter {
    pub(super) fn new(routes: RouterNodes, dialler: Arc<Dialler>, key: PublicKey) -> Result<Self, ClientError> {
        let RouterNodes { nodes, affinity, voters, knows_organisation } = routes;
        if nodes.is_empty() {
            return Err(ClientError::Setup("the client has no nodes to connect to".to_owned()));
        }
        Ok(Self {
            nodes,
            dialler,
            key,
            affinity,
            voters,
            knows_organisation,
            membership_checked_at: Mutex::new(None),
            preferred: AtomicUsize::new(0),
            overdue: Semaphore::new(MAX_OVERDUE),
            next_search: Mutex::new(instant_after(SEARCH_INTERVAL)),
        })
    }

    /// Sends the request to the node at `index`, and returns its first response.
    pub(super) async fn call_one(
        &self,
        index: usize,
        body: &AnyRequestBody,
        timeout: Duration,
    ) -> Result<ResponseBody, ClientError> {
        let node = self.nodes.get(index);
        let node = node.ok_or_else(|| ClientError::Setup("the client has no nodes to connect to".to_owned()))?;
        let mut attempts = RetryState::new(std::iter::once(&node.endpoint), None);
        let response = self.call_single_node(node, body, &mut attempts, instant_after(timeout), None).await;
        response.or_else(|_| attempts.give_up(self.key))
    }

    /// Whether a request should stop to follow a key rotation: a node has presented an unexpected key, and the time
    /// `from` has been reached.
    fn should_follow_key_rotation(&self, from: Option<Instant>) -> bool {
        let has_unexpected_key = |node: &RemoteNode| node.unexpected_key.lock().is_some();
        from.is_some_and(|from| from <= Instant::now()) && self.nodes.iter().any(has_unexpected_key)
    }

    /// Returns and clears the addresses at which nodes presented an unexpected key, with those keys.
    pub(super) fn take_key_mismatches(&self) -> Vec<(String, PublicKey)> {
        let take = |node: &RemoteNode| node.unexpected_key.lock().take();
        self.nodes.iter().filter_map(take).collect()
    }

    /// Tries one node after another, the preferred one first. From `follow_from` on, a key mismatch stops it. Returns
    /// the response with the index of its node.
    ///
    /// Only a failover changes the preferred node, not a success: many requests run concurrently, and a late response
    /// says nothing about which node is best now.
    pub(super) async fn call_with_failover(
        &self,
        request: &AnyRequestBody,
        attempts: &mut RetryState<'_>,
        deadline: Instant,
        follow_from: Option<Instant>,
    ) -> Result<(usize, ResponseBody), RoutingError> {
        let is_shortcut = request.is_shortcut();
        let mut request = EncodedRequest::new(request, attempts.returns_busy());
        let mut timed_out = false;
        let may_be_censored = self.affinity != Affinity::Leader && request.is_submission;
        // The request goes only to this many of the first nodes.
        let eligible = || {
            if may_be_censored { self.trusted_with_submissions() } else { self.nodes.len() }
        };
        let mut patience = SUBMISSION_TIMEOUT;
        let mut permit = None;
        let mut backoff = INITIAL_BACKOFF;
        let mut index = self.preferred.load(Ordering::Relaxed);
        let mut nodes_tried = 0_usize;
        // The nodes that a race of this round could not connect to.
        let mut failed_dials = BTreeMap::new();
        loop {
            let count = eligible();
            index = if index < count { index } else { 0 };
            let left_in_round = count.saturating_sub(nodes_tried.checked_rem(count).unwrap_or_default());
            let is_connected = self.nodes.get(index).is_some_and(RemoteNode::is_connected);
            if !is_connected && left_in_round > 1 && !failed_dials.contains_key(&index) {
                let candidates = Vec::from_iter((index..count).chain(0..index).take(left_in_round));
                // A request may begin at any node. Later it passes none, or a distant node would never get its turn.
                let may_pass = nodes_tried == 0;
                // A dishonest node can draw its handshake out.
                let limit = if may_be_censored && !may_pass { deadline.min(instant_after(patience)) } else { deadline };
                let connected = Box::pin(self.connect_any(&candidates, may_pass, limit, &mut failed_dials)).await;
                if connected.is_none() && limit < deadline {
                    failed_dials.entry(index).or_insert(AttemptError::TimedOut(patience));
                }
                if let Some(fastest) = connected.filter(|fastest| may_pass && *fastest != index) {
                    self.fail_over(index, fastest);
                    index = fastest;
                }
                if self.should_follow_key_rotation(follow_from) {
                    return Err(RoutingError::KeysChanged);
                }
            }
            let count = eligible();
            index = if index < count { index } else { 0 };
            let node = self.nodes.get(index).ok_or(RoutingError::GaveUp)?;
            // The request timeout is not enough, because a dishonest node can postpone it with other responses.
            let mut overdue = async || {
                sleep(patience).await;
                if permit.is_none() {
                    permit = self.overdue.acquire().await.ok();
                }
            };
            let sent = AtomicBool::new(false);
            let result = match failed_dials.remove(&index).filter(|_| !node.is_connected()) {
                Some(error) => Some(Err(error)),
                None => tokio::select! {
                    biased;
                    result = timeout_at(deadline, node.call(&self.dialler, &request, &sent)) => result.ok(),
                    () = overdue(), if may_be_censored && count > 1 => Some(Err(AttemptError::TimedOut(patience))),
                },
            };
            let sent = sent.into_inner();
            let Some(result) = result else {
                attempts.on_deadline(index, sent, pending_error(&first_hop(&node.endpoint.address)));
                return Err(RoutingError::GaveUp);
            };
            // An older node serves the requests that a shortcut replaces, so the client stays with it.
            if is_shortcut && let Err(AttemptError::Protocol(detail)) = result {
                attempts.end_with_protocol_error(index, detail);
                return Err(RoutingError::GaveUp);
            }
            timed_out |= matches!(result, Err(AttemptError::TimedOut(_)));
            let count = eligible();
            let other = index.saturating_add(1).checked_rem(count).unwrap_or_default();
            let is_busy = matches!(result, Ok(ResponseBody::Rejected(Rejection::Busy { .. })));
            if is_busy && self.is_foreign(index) {
                self.fail_over(index, other);
            }
            match attempts.on_attempt_result(index, sent, result) {
                RetryAction::Return(response) => return Ok((index, response)),
                RetryAction::TryNextNode if self.should_follow_key_rotation(follow_from) => {
                    return Err(RoutingError::KeysChanged);
                }
                RetryAction::RetryAfter(wait) if self.affinity == Affinity::Leader => {
                    back_off(Duration::from_millis(wait).max(INITIAL_BACKOFF), attempts, deadline).await?;
                }
                RetryAction::TryNextNode | RetryAction::RetryAfter(_) => {
                    // A busy node of the client's organisation still gets its reads.
                    if !is_busy {
                        self.fail_over(index, other);
                    }
                    index = other;
                    nodes_tried = nodes_tried.saturating_add(1);
                    if nodes_tried.is_multiple_of(count) {
                        if attempts.should_give_up(count) {
                            return Err(RoutingError::GaveUp);
                        }
                        failed_dials.clear();
                        if std::mem::take(&mut timed_out) {
                            request.double_timeout();
                            patience = patience.saturating_mul(2);
                        }
                        backoff = back_off(backoff, attempts, deadline).await?;
                    }
                }
            }
        }
    }

    /// Dials the `candidates` in their order, without waiting for each other, and returns the first that connects.
    /// Unless it `may_pass` the earlier ones, it waits for them too. It adds the errors until then to `failed`.
    ///
    /// Nodes that are down or behind a firewall then share one connect timeout, instead of costing one each.
    async fn connect_any(
        &self,
        candidates: &[usize],
        may_pass: bool,
        deadline: Instant,
        failed: &mut BTreeMap<usize, AttemptError>,
    ) -> Option<usize> {
        let prefers_own = candidates.first().is_some_and(|first| !self.is_foreign(*first));
        let mut delay = Duration::ZERO;
        let mut dials = FuturesUnordered::new();
        for (position, &index) in candidates.iter().enumerate() {
            let node = self.nodes.get(index)?;
            // Otherwise a nearby node of another organisation would win against a distant one of the client's.
            let head_start = if prefers_own && self.is_foreign(index) { OWN_NODE_HEAD_START } else { Duration::ZERO };
            let is_further = position >= DIAL_CANDIDATES;
            let further_delay = if is_further && !node.is_connected() { FURTHER_DIALS_DELAY } else { Duration::ZERO };
            let wait = delay.saturating_add(head_start).saturating_add(further_delay);
            delay = delay.saturating_add(if is_further { FURTHER_DIAL_STAGGER } else { DIAL_STAGGER });
            if !failed.contains_key(&index) {
                dials.push(async move {
                    sleep(wait).await;
                    // A node has answered, and further handshakes would only queue at the signer before the request.
                    while is_further && self.dialler.connector.is_signing() {
                        sleep(DIAL_STAGGER).await;
                    }
                    (index, node.connect(&self.dialler).await)
                });
            }
        }
        let mut connected = Vec::new();
        loop {
            match timeout_at(deadline, dials.next()).await.ok()?? {
                (index, Ok(())) if may_pass => return Some(index),
                (index, Ok(())) => connected.push(index),
                (index, Err(error)) => drop(failed.insert(index, error)),
            }
            let next = candidates.iter().find(|index| !failed.contains_key(index))?;
            if connected.contains(next) {
                return Some(*next);
            }
        }
    }

    /// Retries one node until it responds.
    pub(super) async fn call_single_node(
        &self,
        node: &RemoteNode,
        request: &AnyRequestBody,
        attempts: &mut RetryState<'_>,
        deadline: Instant,
        follow_from: Option<Instant>,
    ) -> Result<ResponseBody, RoutingError> {
        let mut request = EncodedRequest::new(request, false);
        let mut backoff = INITIAL_BACKOFF;
        loop {
            let (sent, result) = self.attempt(node, &request, deadline).await;
            let failure = match result {
                Some(Ok(response)) => return Ok(response),
                Some(Err(failure)) => failure,
                None => {
                    attempts.on_deadline(0, sent, pending_error(&first_hop(&node.endpoint.address)));
                    return Err(RoutingError::GaveUp);
                }
            };
            match failure {
                AttemptError::KeyMismatch(..) if self.should_follow_key_rotation(follow_from) => {
                    return Err(RoutingError::KeysChanged);
                }
                AttemptError::TimedOut(_) => request.double_timeout(),
                _ => {}
            }
            attempts.on_attempt_result(0, sent, Err(failure));
            if attempts.should_give_up(1) {
                return Err(RoutingError::GaveUp);
            }
            backoff = back_off(backoff, attempts, deadline).await?;
        }
    }

    /// Makes one attempt. Returns whether the request was sent, and the result, which is `None` if the deadline passed.
    pub(super) async fn attempt(
        &self,
        node: &RemoteNode,
        request: &EncodedRequest,
        deadline: Instant,
    ) -> (bool, Option<Result<ResponseBody, AttemptError>>) {
        let sent = AtomicBool::new(false);
        let result = timeout_at(deadline, node.call(&self.dialler, request, &sent)).await.ok();
        (sent.load(Ordering::Relaxed), result)
    }

    /// Makes `to` the preferred node if `from` still is. Of many concurrent failovers, only the first has an effect.
    fn fail_over(&self, from: usize, to: usize) {
        let moved = self.preferred.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed);
        if moved.is_ok() {
            *self.next_search.lock() = Instant::now();
        }
    }

    pub(super) fn position(&self, slot: Slot) -> Option<usize> {
        self.nodes.iter().position(|node| node.endpoint.slot == slot)
    }

    /// Whether this is a BFT chain, and the node at `index` is not known to belong to the client's organisation.
    pub(super) const fn is_foreign(&self, index: usize) -> bool {
        matches!(self.affinity, Affinity::OwnNodes { count } if index >= count)
    }

    /// How many voters must support the answer of another organisation's node: `f + 1`, or 0 if any node is believed.
    pub(super) fn agreement(&self) -> usize {
        QuorumRule::Byzantine.tolerated(self.voters.len()).saturating_add(1).min(self.voters.len())
    }

    pub(super) fn is_voter(&self, index: usize) -> bool {
        self.nodes.get(index).is_some_and(|node| self.voters.contains(&node.endpoint.key))
    }

    pub(super) fn voter_indices(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|index| self.is_voter(*index))
    }

    /// The order in which voters are asked to check an answer: connected ones first. The client's own come last, because
    /// they have just failed.
    pub(super) fn rank_for_check(&self, index: usize) -> (bool, bool) {
        (!self.is_foreign(index), !self.nodes.get(index).is_some_and(RemoteNode::is_connected))
    }

    /// How many of the first nodes get a transaction by failover: on a BFT chain those of the client's organisation,
    /// while one of them is connected, and otherwise all.
    pub(super) fn trusted_with_submissions(&self) -> usize {
        match self.affinity {
            Affinity::OwnNodes { count } if self.nodes.iter().take(count).any(RemoteNode::is_connected) => count,
            _ => self.nodes.len(),
        }
    }

    /// After a request, starts a search in the background for the node that the affinity selects, if one is due.
    pub(super) fn search_if_due(self: &Arc<Self>, was_submission: bool) {
        let is_wanted = match self.affinity {
            Affinity::Leader => was_submission,
            Affinity::OwnNodes { count } => count > 0 && self.is_foreign(self.preferred.load(Ordering::Relaxed)),
        };
        if !is_wanted {
            return;
        }
        let mut next = self.next_search.lock();
        if self.nodes.len() > 1 && *next <= Instant::now() {
            *next = instant_after(SEARCH_INTERVAL);
            tokio::spawn(search_later(Arc::downgrade(self)));
        }
    }

    /// Prefers the first of the organisation's `count` nodes that serves a linearizable read, and so is not cut off.
    async fn return_to_own_node(&self, count: usize) -> Option<()> {
        let read = EncodedRequest::new(&linearizable_probe(), false);
        for (index, node) in self.nodes.iter().enumerate().take(count) {
            let (_, result) = self.attempt(node, &read, instant_after(SEARCH_TIMEOUT)).await;
            if matches!(result, Some(Ok(ResponseBody::Value { .. }))) {
                self.preferred.store(index, Ordering::Relaxed);
                return Some(());
            }
        }
        None
    }

    /// Finds the leader, connects to it and makes it the preferred node. Other requests do not wait for this. Returns
    /// `None` if it must be retried.
    ///
    /// Any node accepts transactions, but a follower validates each one only to forward it. If the clients of a busy or
    /// distant leader stayed on followers, the network would do that work twice.
    async fn return_to_leader(&self) -> Option<()> {
        let mut attempts = RetryState::new(self.nodes.iter().map(|node| &node.endpoint), None);
        let (_, response) = self
            .call_with_failover(
                &AnyRequestBody::Base(RequestBody::Status),
                &mut attempts,
                instant_after(SEARCH_TIMEOUT),
                None,
            )
            .await
            .ok()?;
        let ResponseBody::Status(status) = response else {
            return None;
        };
        // The leader may not be among this client's nodes.
        if let Some(leader) = self.position(status.leader?) {
            self.nodes.get(leader)?.connect(&self.dialler).await.ok()?;
            self.preferred.store(leader, Ordering::Relaxed);
        }
        Some(())
    }
}

/// Switches to the node that the affinity selects, after a delay.
async fn search_later(router: Weak<RequestRouter>) {
    sleep(SEARCH_DELAY).await;
    let Some(router) = router.upgrade() else { return };
    let found = match router.affinity {
        Affinity::Leader => router.return_to_leader().await,
        Affinity::OwnNodes { count } => router.return_to_own_node(count).await,
    };
    if found.is_none() {
        *router.next_search.lock() = Instant::now();
    }
}

/// The instant at which `timeout` from now expires.
pub(super) fn instant_after(timeout: Duration) -> Instant {
    let now = Instant::now();
    now.checked_add(timeout).or_else(|| now.checked_add(FAR_FUTURE)).unwrap_or(now)
}

/// Sleeps for `backoff` with jitter, and returns the backoff for the next round. Fails at the deadline if the sleep
/// leaves no time for a retry.
async fn back_off(backoff: Duration, attempts: &RetryState<'_>, deadline: Instant) -> Result<Duration, RoutingError> {
    let pause = timeout_at(deadline, sleep(jittered(backoff))).await;
    let remaining = deadline.saturating_duration_since(Instant::now());
    if pause.is_ok() && attempts.has_time_to_retry(remaining, backoff.min(MAX_BACKOFF)) {
        return Ok(backoff.saturating_mul(2).min(MAX_BACKOFF));
    }
    sleep_until(deadline).await;
    Err(RoutingError::GaveUp)
}
