//! Asynchronous client for a Quipu network.
//!
//! A [`Client`] holds at most one QUIC connection to each node and multiplexes any number of requests on it. It runs on
//! Tokio. The caller passes it a [`SignedTransaction`], or lets a [`Writer`] sign, and reads through a [`Reader`].
//!
//! # Retries and timeouts
//!
//! Every request is safe to send twice. If a node is unreachable or unavailable, the client tries the next one, with
//! exponential backoff between rounds, until it has a response or the request's deadline has passed. [`ClientSettings`]
//! controls how soon it gives up on one node.
//!
//! On a BFT chain, a client from [`Client::for_network`] prefers the nodes of its own organisation, and never moves to
//! the leader. After each two seconds without a result, it also gives a transaction to the next node. It takes an answer
//! from another organisation's node only with a receipt or the agreement of `f + 1` voters; see "On a BFT chain"
//! in `docs/rust.md`.
//!
//! # Errors
//!
//! A [`ClientError`] means that no node gave a usable response. A rejected or failed transaction is a response, so
//! check the returned [`ResponseBody`] too. After [`ResponseBody::Pending`] or [`ClientError::Unresolved`], a
//! transaction may still be executed. Submit the same signed transaction again or look it up; a newly signed copy is a
//! different transaction, and both could be executed.
//!
//! # What is verified
//!
//! The client authenticates each node by its public key. With [`Client::for_network`], it accepts new node keys only
//! after it has verified a proof of the membership change, and believes no node that reports another network.
//!
//! Otherwise values, blocks and outcomes are as the node reports them. To avoid trusting one node, call [`Client::receipt`], or
//! request a proof with [`RequestBody::ProveState`] and verify it with `quipu_ledger`.

mod agreement;
mod assets;
mod block_reader;
mod claim;
pub(crate) mod claims;
pub(crate) mod concurrent_reads;
mod connection;
mod contacts;
mod copies;
mod dial;
mod expiry;
mod forecast;
mod id_prefix;
mod journal;
mod known_network;
mod links;
mod locks;
mod long_poll;
mod members;
mod membership_cache;
mod node_follower;
mod paging;
mod policies;
mod precheck;
mod read_budget;
mod reader;
mod remote_node;
mod retry;
mod router;
pub mod rules;
mod seed_node;
mod sender_proof;
mod settle;
mod shared_attempt;
mod shortcuts;
mod submit;
#[cfg(feature = "private")]
mod tenure;
mod throttle;
mod values;
mod verified;
mod writer;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::{Mutex, RwLock};
use quipu_crypto::id::{Height, NetworkId, Slot, TimeMs, TransactionId};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_crypto::signer::{KeySigner, SignerError};
use quipu_ledger::membership;
use quipu_ledger::transaction::SignedTransaction;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout_at};

pub(crate) use self::agreement::Checked;
use self::agreement::Routed;
pub use self::assets::{Asset, Assets, Found};
pub use self::block_reader::BlockReader;
pub use self::claims::{ClaimError, Claimed, Claims};
use self::dial::Dialler;
use self::expiry::ExpiryBasis;
pub(crate) use self::journal::record_in;
pub use self::journal::{Journal, SignedWrite};
pub use self::known_network::KnownNetwork;
use self::membership_cache::MembershipCache;
pub use self::paging::{Listing, ReadError, ReadOptions};
pub use self::read_budget::ReadBudget;
use self::read_budget::RequestKind;
pub use self::reader::{Lookup, Reader};
use self::remote_node::RemoteNode;
use self::retry::RetryState;
use self::router::{Affinity, RequestRouter, RouterNodes, RoutingError, instant_after};
pub use self::seed_node::SeedNode;
pub use self::submit::SendError;
#[cfg(feature = "private")]
pub(crate) use self::verified::invalid as invalid_proof;
pub use self::verified::{FailureCheck, ProofError};
pub(crate) use self::writer::draw_on_same_account;
pub use self::writer::{Applied, Delivery, Draft, Ending, Note, WriteError, Writer};
pub(crate) use self::writer::{decision, run_signer, wall_time};
use crate::protocol::{AnyRequestBody, CloseCode, Rejection, RequestBody, ResponseBody};
use crate::transport::resolve::first_answer;
use crate::transport::tls::TlsIdentity;

/// Minimum interval between a request's attempts to follow a key rotation.
const KEY_ROTATION_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The address and identity of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The node's slot, which is its permanent number in the membership.
    pub slot: Slot,
    /// The node's name, used in error messages.
    pub name: String,
    /// The address as `host:port`. It is resolved for each new connection.
    pub address: String,
    /// The public key that the node must present in the TLS handshake.
    pub key: PublicKey,
}

impl From<&membership::Node> for Endpoint {
    fn from(node: &membership::Node) -> Self {
        Self { slot: node.slot, name: node.name.clone(), address: node.address.clone(), key: node.key }
    }
}

/// Timeouts for one node. When one expires, the client retries, on another node if it can. The deadline of the whole
/// request is a parameter of each method.
#[derive(Clone, Debug)]
pub struct ClientSettings {
    /// Timeout for each step of connecting to a node. A slower DNS lookup continues in the background. Default: 1 s.
    pub connect_timeout: Duration,
    /// The client fails over if a node has sent no part of any response for this long while requests are pending.
    ///
    /// A few round trips are added, and the timeout doubles after each round over all nodes in which it expired. It
    /// does not apply to long polls. Default: 1 s.
    pub request_timeout: Duration,
    /// The client closes the connection and fails over if a node does not even acknowledge packets for this long while
    /// requests are pending. Default: 500 ms.
    pub silence_timeout: Duration,
    /// QUIC idle timeout: a connection that receives nothing for this long is closed. Default: 10 s.
    pub idle_timeout: Duration,
    /// Interval between keep-alive packets on an idle connection. Default: 300 ms.
    pub keep_alive: Duration,
}

impl Default for ClientSettings {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(1),
            request_timeout: Duration::from_secs(1),
            silence_timeout: Duration::from_millis(500),
            idle_timeout: Duration::from_secs(10),
            keep_alive: Duration::from_millis(300),
        }
    }
}

/// Why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// A node closed the connection because the client's key is not in its membership, and no other node gave a final
    /// response. Retrying does not help until the key is added.
    #[error("{node} refused the connection: {}", code.meaning())]
    Refused {
        /// The name of the node that refused.
        node: String,
        /// The reason that the node gave.
        code: CloseCode,
        /// The client's public key.
        key: PublicKey,
    },
    /// No node responded before the deadline. For a submission, this means that no node has accepted the transaction
    /// through this request.
    #[error("no node answered in time; tried {}", tried.join("; "))]
    Unreachable {
        /// One line for each node, with the result of its latest attempt.
        tried: Vec<String>,
    },
    /// The transaction was sent, but its outcome is unknown: it may still be executed. Look it up, or submit the same
    /// signed transaction again.
    #[error("transaction {id} got no response in time: it may or may not be executed; check `quipu tx show {id}`")]
    Unresolved {
        /// The id of the transaction.
        id: TransactionId,
        /// A rejection, if there was one. It is not final, because that node may not have known of an earlier attempt.
        rejection: Option<Box<Rejection>>,
        /// One line for each node, with the result of its latest attempt.
        tried: Vec<String>,
    },
    /// A node sent an invalid response, or does not support the request or the client's protocol version.
    #[error("{node} does not speak this protocol: {detail}")]
    Protocol {
        /// The name of the node.
        node: String,
        /// What was wrong.
        detail: String,
    },
    /// The client is misconfigured: it has no endpoints, its key is unusable, or it has no node with the given slot.
    /// [`Self::signer_error`] recognises the failure of a signer, which may be temporary.
    #[error("{0}")]
    Setup(String),
}

impl ClientError {
    /// Marks a signer's error in [`Self::Setup`]. The enum is exhaustive and released, so it cannot get a variant.
    const SIGNER_PREFIX: &str = "cannot connect: ";

    fn of_signer(error: &SignerError) -> Self {
        Self::Setup(format!("{}{error}", Self::SIGNER_PREFIX))
    }

    /// The cause, if the client's signer did not sign a handshake. The client stays usable, and connects once the
    /// signer works again.
    #[must_use]
    pub fn signer_error(&self) -> Option<SignerError> {
        let Self::Setup(message) = self else { return None };
        SignerError::from_message(message.strip_prefix(Self::SIGNER_PREFIX)?)
    }
}

/// A client for the nodes of one network. It is cheap to clone, and all clones share their connections.
///
/// Any number of requests may be pending at once. They are multiplexed on one connection to each node.
#[derive(Clone, Debug)]
pub struct Client(Arc<ClientInner>);

#[derive(Debug)]
struct ClientInner {
    connection_key: Arc<dyn KeySigner>,
    /// Replaced when the client learns a later membership.
    router: RwLock<Arc<RequestRouter>>,
    /// `None` for a client with fixed endpoints. Locked while a later membership is being fetched and verified.
    network: Option<tokio::sync::Mutex<KnownNetwork>>,
    /// Those of `network`, which never change.
    contacts: Vec<SeedNode>,
    /// Why the last attempt to follow a membership change failed.
    key_rotation_error: Mutex<Option<String>>,
    /// The task that keeps the list of nodes current, from the first response on.
    node_follower: OnceLock<Option<AbortHandle>>,
    expiry: Mutex<ExpiryBasis>,
    /// Whether the client has warned that it trusts a node.
    has_warned: AtomicBool,
    /// Whether it has warned of an answer that no other voter could confirm.
    has_warned_of_unchecked: AtomicBool,
    failure_checks: tokio::sync::Semaphore,
    /// Limits the copies of waiting transactions that are in flight; see [`copies`].
    copies: tokio::sync::Semaphore,
    rules: rules::RuleCache,
    #[cfg(feature = "private")]
    memberships: tenure::TenureCache,
    last_membership: MembershipCache,
    read_budget: OnceLock<ReadBudget>,
    reads: values::ReadQueue,
}

/// A request and its routing options.
struct RoutedRequest<'a> {
    body: &'a AnyRequestBody,
    /// The only node to send it to, if any.
    only: Option<Slot>,
    /// The transaction's id, if the request is a submission.
    transaction: Option<TransactionId>,
    /// Whether a *busy* response is returned to the caller instead of being retried.
    returns_busy: bool,
    /// Whether *pruned* is returned without waiting for the nodes that are down.
    returns_pruned: bool,
    /// Whether the caller has another way to read data that changes between the voters' responses.
    has_fallback: bool,
}

impl<'a> RoutedRequest<'a> {
    const fn new(body: &'a AnyRequestBody, only: Option<Slot>) -> Self {
        Self { body, only, transaction: None, returns_busy: false, returns_pruned: false, has_fallback: false }
    }
}

impl Client {
    /// Creates a client for fixed endpoints that authenticates as `identity`. It connects on the first request.
    ///
    /// This client does not follow the rotation of node keys; see [`Self::for_network`]. It does not know the chain's
    /// engine either, so it moves to the leader also on a BFT chain, where a dishonest leader can then censor it.
    ///
    /// # Errors
    /// [`ClientError::Setup`] if `endpoints` is empty or the key cannot be used for TLS.
    pub fn new(endpoints: Vec<Endpoint>, identity: &SecretKey, settings: ClientSettings) -> Result<Self, ClientError> {
        Self::with_contacts(endpoints, &[], identity, settings)
    }

    /// Like [`Self::new`], with any signer. It must sign each handshake within the connect timeout. Unless its key is
    /// in memory, each connection has a thread of its own, so a slow signer does not block the caller's runtime.
    ///
    /// # Errors
    /// Like [`Self::new`].
    pub fn new_with(
        endpoints: Vec<Endpoint>,
        identity: Arc<dyn KeySigner>,
        settings: ClientSettings,
    ) -> Result<Self, ClientError> {
        Self::with_contacts_and_signer(endpoints, &[], identity, settings)
    }

    /// Like [`Self::new`], with address overrides: if one of `contacts` has the key of an endpoint, its address is
    /// tried before the endpoint's own.
    ///
    /// # Errors
    /// Like [`Self::new`].
    pub fn with_contacts(
        endpoints: Vec<Endpoint>,
        contacts: &[SeedNode],
        identity: &SecretKey,
        settings: ClientSettings,
    ) -> Result<Self, ClientError> {
        Self::with_contacts_and_signer(endpoints, contacts, Arc::new(identity.clone()), settings)
    }

    /// Like [`Self::with_contacts`], with any signer; see [`Self::new_with`].
    ///
    /// # Errors
    /// Like [`Self::new`].
    pub fn with_contacts_and_signer(
        endpoints: Vec<Endpoint>,
        contacts: &[SeedNode],
        identity: Arc<dyn KeySigner>,
        settings: ClientSettings,
    ) -> Result<Self, ClientError> {
        let nodes = contacts::apply_contacts(endpoints, contacts).collect();
        Self::build(RouterNodes::trusted(nodes), None, identity, settings)
    }

    /// Like [`Self::with_contacts_and_signer`], for one node, which the client believes only if it belongs to `network`.
    ///
    /// # Errors
    /// Like [`Self::new`].
    #[doc(hidden)] // For the mirror.
    pub fn for_node_of(
        network: NetworkId,
        endpoint: Endpoint,
        contacts: &[SeedNode],
        identity: Arc<dyn KeySigner>,
    ) -> Result<Self, ClientError> {
        let nodes = contacts::apply_contacts(vec![endpoint], contacts).map(|node| node.of_network(network, true));
        Self::build(RouterNodes::trusted(nodes.collect()), None, identity, ClientSettings::default())
    }

    /// Creates a client that follows the rotation of node keys automatically; see [`KnownNetwork`].
    ///
    /// # Errors
    /// Like [`Self::new`].
    pub fn for_network(
        network: KnownNetwork,
        identity: &SecretKey,
        settings: ClientSettings,
    ) -> Result<Self, ClientError> {
        Self::for_network_with(network, Arc::new(identity.clone()), settings)
    }

    /// Like [`Self::for_network`], with any signer; see [`Self::new_with`].
    ///
    /// # Errors
    /// Like [`Self::new`].
    pub fn for_network_with(
        network: KnownNetwork,
        identity: Arc<dyn KeySigner>,
        settings: ClientSettings,
    ) -> Result<Self, ClientError> {
        Self::build(network.routes(&identity.public()), Some(network), identity, settings)
    }

    /// The key with which the client connects. Transactions may be signed by other keys.
    #[must_use]
    pub fn connection_key(&self) -> Arc<dyn KeySigner> {
        Arc::clone(&self.0.connection_key)
    }

    /// The contacts that were given with [`KnownNetwork::with_contacts`].
    #[doc(hidden)] // For the command line.
    #[must_use]
    pub fn contacts(&self) -> &[SeedNode] {
        &self.0.contacts
    }

    fn build(
        routes: RouterNodes,
        network: Option<KnownNetwork>,
        connection_key: Arc<dyn KeySigner>,
        settings: ClientSettings,
    ) -> Result<Self, ClientError> {
        let key = connection_key.public();
        let identity = TlsIdentity::new_with(Arc::clone(&connection_key))
            .map_err(|error| ClientError::Setup(format!("the key cannot be used for TLS: {error}")))?;
        let router = RequestRouter::new(routes, Arc::new(Dialler::new(settings, identity)), key)?;
        Ok(Self(Arc::new(ClientInner {
            connection_key,
            router: RwLock::new(Arc::new(router)),
            last_membership: network.as_ref().map(MembershipCache::of).unwrap_or_default(),
            contacts: network.as_ref().map(|network| network.contacts().to_vec()).unwrap_or_default(),
            network: network.map(tokio::sync::Mutex::new),
            key_rotation_error: Mutex::new(None),
            node_follower: OnceLock::new(),
            expiry: Mutex::default(),
            has_warned: AtomicBool::new(false),
            has_warned_of_unchecked: AtomicBool::new(false),
            failure_checks: tokio::sync::Semaphore::new(verified::MAX_FAILURE_CHECKS),
            copies: tokio::sync::Semaphore::new(router::MAX_OVERDUE),
            rules: rules::RuleCache::default(),
            #[cfg(feature = "private")]
            memberships: tenure::TenureCache::default(),
            read_budget: OnceLock::new(),
            reads: values::ReadQueue::default(),
        })))
    }

    /// Sends a request to one node after another until one gives a final response or `timeout` has passed. It starts
    /// with the leader, if known, or with the last node that worked. On a BFT chain it prefers its organisation's nodes.
    ///
    /// [`ResponseBody::Unavailable`] makes the client try the next node, and is returned only when the client gives up.
    /// The exceptions are `Invalid` and `NotAllowed`, which are returned at once. Use [`Self::submit`] for
    /// transactions.
    ///
    /// While an `Await` or `AwaitCertified` is quiet, the client runs [`Self::find_current_node`]. A loop over such a
    /// poll therefore leaves a node that is cut off from the majority.
    ///
    /// # Errors
    /// Any [`ClientError`] except `Unresolved`.
    pub async fn call(&self, body: RequestBody, timeout: Duration) -> Result<ResponseBody, ClientError> {
        if matches!(body, RequestBody::Await { .. } | RequestBody::AwaitCertified { .. }) {
            return Box::pin(self.long_poll(body, timeout)).await;
        }
        let response = self.run_request(RoutedRequest::new(&AnyRequestBody::Base(body), None), timeout).await?;
        let router = self.router();
        if let (ResponseBody::Status(status), Affinity::Leader) = (&response, router.affinity)
            && let Some(leader) = status.leader.and_then(|slot| router.position(slot))
        {
            router.preferred.store(leader, Ordering::Relaxed);
        }
        router.search_if_due(false);
        Ok(response)
    }

    /// Sends a request to the node in `slot` and returns its first response, even if that is `Unavailable`. Connection
    /// failures are retried until `timeout` has passed.
    ///
    /// # Errors
    /// Any [`ClientError`] except `Unresolved`.
    pub async fn call_node(
        &self,
        slot: Slot,
        body: RequestBody,
        timeout: Duration,
    ) -> Result<ResponseBody, ClientError> {
        self.run_request(RoutedRequest::new(&AnyRequestBody::Base(body), Some(slot)), timeout).await
    }

    /// Returns the time of the newest certified block, verified from the genesis.
    ///
    /// On a network without certificates, it is the time of the last executed block, which is not verified.
    /// Transactions expire by block time, so if it is ahead of the local clock, compute their expiry from it.
    ///
    /// Returns `None` if no node gives a valid response before the deadline, or if the client was not created by
    /// [`Self::for_network`].
    pub async fn chain_time(&self, timeout: Duration) -> Option<TimeMs> {
        let network = self.0.network.as_ref()?.lock().await.clone();
        if network.has_certificates() {
            let response = self.call(network.proof_request(), timeout).await.ok()?;
            return match (network.verify(&response), response) {
                (Ok(certified), _) => Some(certified.time),
                // The node has just started, or it lies.
                (Err(_), ResponseBody::NotCertified | ResponseBody::Proof { .. }) => {
                    let from_any_node = self.certification(Height::ZERO, timeout.min(Duration::from_secs(1)));
                    Some(Box::pin(from_any_node).await.ok()?.time)
                }
                (Err(_), _) => None,
            };
        }
        Some(self.reader(timeout).last_block().await.ok()?.block().header().time)
    }

    /// Waits until the DNS lookup of every node's name has finished, and returns the errors. For an address with a
    /// [route](crate::TcpRoutes), that is the name of its TCP address or its proxy.
    ///
    /// Call this before a health check with a short deadline. Otherwise a slow resolver makes all nodes appear down.
    pub async fn resolve_names(&self) -> Vec<String> {
        let router = self.router();
        let resolve = async |node: &RemoteNode| {
            first_answer(&Vec::from_iter(node.names.iter().map(|name| dial::first_hop(name)))).await
        };
        let resolved = join_all(router.nodes.iter().map(resolve)).await;
        resolved.into_iter().filter_map(|names| Some(names.err()?.to_string())).collect()
    }

    /// The position, among the client's endpoints, of the node that the next request is sent to first.
    #[doc(hidden)] // For tests with real nodes, which are in `quipu-node`.
    #[must_use]
    pub fn preferred_index(&self) -> usize {
        self.router().preferred.load(Ordering::Relaxed)
    }

    /// Bytes received on the connection to the node in `slot`. Distinguishes a slow response from none.
    #[doc(hidden)] // For the state sync of `quipu-node`.
    pub fn received_bytes(&self, slot: Slot) -> u64 {
        let router = self.router();
        let node = router.position(slot).and_then(|index| router.nodes.get(index));
        node.map_or(0, RemoteNode::received_bytes)
    }

    /// Submits a transaction and waits up to `timeout` for its outcome.
    ///
    /// The client may send the transaction several times and to several nodes. It is executed at most once, because the
    /// ledger deduplicates by id. The response is one of:
    /// - `Executed`: the transaction is committed. Check `outcome`, because it may have failed.
    /// - `Rejected`: this submission was not accepted. A busy node is retried after the delay that it asks for, so
    ///   `Rejected(Busy)` is returned only at the deadline.
    /// - `Pending`: a node accepted the transaction, but had not executed it by the deadline.
    /// - `Unavailable`: no node could accept the transaction before the deadline.
    ///
    /// # Errors
    /// [`ClientError::Unresolved`] if a node may have accepted the transaction and its outcome is unknown. Any other
    /// error means that no node has accepted it through this call.
    pub async fn submit(
        &self,
        transaction: &SignedTransaction,
        timeout: Duration,
    ) -> Result<ResponseBody, ClientError> {
        self.send_transaction(transaction, timeout, false).await
    }

    /// Like [`Self::submit`], but returns a busy node's response at once, for callers that handle backpressure
    /// themselves.
    ///
    /// That response is `Rejected(Busy)` or `Unavailable(Busy)`. It is returned only if no node may have accepted the
    /// transaction.
    ///
    /// # Errors
    /// Like [`Self::submit`].
    pub async fn offer(&self, transaction: &SignedTransaction, timeout: Duration) -> Result<ResponseBody, ClientError> {
        self.send_transaction(transaction, timeout, true).await
    }

    /// Returns the milliseconds to wait if the client is throttling, in which case [`Self::offer`] would return *busy*
    /// without sending anything. The check is local and cheap, so a bulk sender can make it for each transaction.
    #[must_use]
    pub fn busy(&self) -> Option<u64> {
        let router = self.router();
        router.nodes.get(router.preferred.load(Ordering::Relaxed))?.throttle_delay_ms()
    }

    async fn send_transaction(
        &self,
        transaction: &SignedTransaction,
        timeout: Duration,
        returns_busy: bool,
    ) -> Result<ResponseBody, ClientError> {
        if returns_busy && let Some(retry_after_ms) = self.busy() {
            return Ok(ResponseBody::Rejected(Rejection::Busy { retry_after_ms }));
        }
        let body = AnyRequestBody::Base(RequestBody::Submit { transaction: transaction.bytes().to_vec() });
        let request =
            RoutedRequest { transaction: Some(transaction.id()), returns_busy, ..RoutedRequest::new(&body, None) };
        let _charge = self.read_budget().map(|budget| budget.charge(RequestKind::Write, timeout));
        let affinity = self.router().affinity;
        let response = match affinity {
            Affinity::OwnNodes { count: 1.. } => {
                Box::pin(self.submit_with_copies(transaction.id(), request, timeout)).await
            }
            _ => self.run_submission(transaction.id(), request, timeout).await,
        };
        self.router().search_if_due(true);
        response
    }

    /// Closes all connections, and waits briefly until the nodes have been notified. A client with a
    /// [cache](KnownNetwork::cached_in) first saves a forced recovery that it has met.
    pub async fn close(&self) {
        self.stop_following_nodes();
        let router = self.router();
        Box::pin(self.remember_recovery()).await;
        let notified = join_all(router.nodes.iter().map(RemoteNode::disconnect));
        // The sockets would also wait out QUIC's draining period, which is about 90 ms even on loopback.
        tokio::select! {
            biased;
            () = router.dialler.close() => {}
            _ = notified => {}
        }
    }

    fn router(&self) -> Arc<RequestRouter> {
        Arc::clone(&self.0.router.read())
    }

    /// Runs a request other than a submission, and checks the answer if it needs that.
    async fn run_request(&self, request: RoutedRequest<'_>, timeout: Duration) -> Result<ResponseBody, ClientError> {
        match self.run_checked(request, timeout).await? {
            Checked::Accepted(response) => Ok(response),
            Checked::Differing(_) => unreachable!("only a request with a fallback ends without agreement"),
        }
    }

    async fn run_checked(
        &self,
        request: RoutedRequest<'_>,
        timeout: Duration,
    ) -> Result<Checked<ResponseBody>, ClientError> {
        let charge = self.read_budget().map(|budget| budget.charge(self.kind_of(&request), timeout));
        let deadline = instant_after(charge.as_ref().map_or(timeout, |charge| charge.timeout));
        let body = request.body;
        let has_fallback = request.has_fallback;
        let result = match self.route(request, deadline).await {
            Ok(Routed { response, foreign: None }) => Ok(Checked::Accepted(response)),
            Ok(routed) => Box::pin(self.check_read(body, has_fallback, routed, deadline)).await,
            Err(error) => Err(error),
        };
        match charge {
            Some(charge) => charge.finish(result),
            None => result,
        }
    }

    /// Runs the submission of the transaction `id`, and checks the answer if it needs that.
    async fn run_submission(
        &self,
        id: TransactionId,
        request: RoutedRequest<'_>,
        timeout: Duration,
    ) -> Result<ResponseBody, ClientError> {
        let deadline = instant_after(timeout);
        let body = request.body;
        match self.route(request, deadline).await? {
            Routed { response, foreign: None } => Ok(response),
            routed => Box::pin(self.check_outcome(id, body, routed, deadline)).await,
        }
    }

    /// Gets a response. If a node presents an unexpected key, tries to update the membership and continues with its
    /// nodes.
    async fn route(&self, request: RoutedRequest<'_>, deadline: Instant) -> Result<Routed, ClientError> {
        let mut maybe_accepted = false;
        let mut follow_from = self.0.network.as_ref().map(|_| Instant::now());
        loop {
            let router = self.router();
            let only = request.only.map(|slot| {
                let node = router.position(slot).and_then(|index| router.nodes.get(index));
                node.ok_or_else(|| ClientError::Setup(format!("the client has no node with slot {slot}")))
            });
            let only = only.transpose()?;
            let nodes = only.map_or(router.nodes.as_slice(), std::slice::from_ref);
            let attempts = RetryState::new(nodes.iter().map(|node| &node.endpoint), request.transaction);
            let attempts = attempts.with_return_busy(request.returns_busy).with_return_pruned(request.returns_pruned);
            let mut attempts = attempts.with_maybe_accepted(maybe_accepted);
            loop {
                let result = match only {
                    Some(node) => {
                        let result = router.call_single_node(node, request.body, &mut attempts, deadline, follow_from);
                        result.await.map(|response| Routed { response, foreign: None })
                    }
                    None => {
                        let result = router.call_with_failover(request.body, &mut attempts, deadline, follow_from);
                        result.await.map(|(index, response)| {
                            let needs_check = router.is_foreign(index) && router.agreement() > 0;
                            Routed { response, foreign: needs_check.then(|| (Arc::clone(&router), index)) }
                        })
                    }
                };
                match result {
                    Ok(routed) => {
                        // A caller that names a node relies on the list of nodes that it has given.
                        if only.is_none() {
                            self.follow_nodes();
                        }
                        return Ok(routed);
                    }
                    // If there is a response, it only says that no node could serve the request.
                    Err(RoutingError::GaveUp) => {
                        return self.give_up(attempts, router.key).map(|response| Routed { response, foreign: None });
                    }
                    Err(RoutingError::KeysChanged) => {}
                }
                if Box::pin(timeout_at(deadline, self.follow_key_rotation(&router))).await == Ok(true) {
                    break;
                }
                follow_from = Some(instant_after(KEY_ROTATION_RETRY_INTERVAL));
            }
            maybe_accepted = attempts.is_maybe_accepted();
        }
    }

    fn give_up(&self, mut attempts: RetryState<'_>, key: PublicKey) -> Result<ResponseBody, ClientError> {
        if let Some(reason) = &*self.0.key_rotation_error.lock() {
            attempts.explain_key_mismatches(reason);
        }
        match (attempts.give_up(key), self.router().dialler.connector.slow_signer()) {
            (Err(ClientError::Unreachable { .. }), Some(error)) => Err(ClientError::of_signer(&error)),
            (result, _) => result,
        }
    }
}
