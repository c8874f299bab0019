//! Keeps the way of a client to the network: one connection to each node, any number of calls on it.
//!
//! Invariants: a call is sent again elsewhere until it is answered or its deadline has passed; that is safe because
//! every call may be repeated. Leaves signing and the meaning of answers to its caller.

mod connection;
mod contacts;
mod dial;
mod known_network;
mod paging;
mod remote_node;
mod retry;
mod router;
mod throttle;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use futures_util::future::join_all;
use quipu_crypto::id::{Slot, TimeMs, TransactionId};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_ledger::block::Block;
use quipu_ledger::membership;
use quipu_ledger::transaction::SignedTransaction;
use tokio::time::{Instant, timeout_at};

use self::dial::Dialler;
pub use self::known_network::KnownNetwork;
pub use self::paging::{Listing, ReadError, ReadOptions};
use self::remote_node::Node;
use self::retry::Attempts;
use self::router::{Router, Unanswered, after, come_back};
use crate::Contact;
use crate::protocol::{Answer, AnyCall, Call, CloseCode, Rejection};
use crate::transport::resolve::first_answer;
use crate::transport::tls::Identity;

/// A call tries to follow a change of keys at most once in this time.
const FOLLOW_AGAIN: Duration = Duration::from_secs(1);

/// A node as clients reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Its number in the membership.
    pub slot: Slot,
    /// Its name, for messages.
    pub name: String,
    /// `host:port`, resolved at each connection.
    pub address: String,
    /// The key that it must show.
    pub key: PublicKey,
}

impl From<&membership::Node> for Endpoint {
    fn from(node: &membership::Node) -> Self {
        Self {
            slot: node.slot,
            name: node.name.clone(),
            address: node.address.clone(),
            key: node.key,
        }
    }
}

/// How long a client waits for what.
#[derive(Clone, Debug)]
pub struct ClientSettings {
    /// Longest wait for each step of connecting to one node. DNS look-ups go on beyond it.
    pub connect_timeout: Duration,
    /// A node that has sent no part of any answer for this long, while calls wait, is left for another. A few round
    /// trips are added, and the time doubles when every node has been tried.
    pub request_timeout: Duration,
    /// A node that does not even acknowledge for so long, while calls wait, is dead or cut off: it is left for another.
    pub silence_timeout: Duration,
    /// A connection that is silent for so long is gone.
    pub idle_timeout: Duration,
    /// How often a quiet connection is kept alive.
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

/// Why a call has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// Every node that could be reached closed the connection for a reason that will not pass by itself.
    #[error("{node} refused the connection: {}", code.meaning())]
    Refused {
        /// Who.
        node: String,
        /// Why.
        code: CloseCode,
        /// The key that was shown.
        key: PublicKey,
    },
    /// No node could be reached, or none could answer; nothing came of the call.
    #[error("no node answered in time; tried {}", tried.join("; "))]
    Unreachable {
        /// Each node and what happened last.
        tried: Vec<String>,
    },
    /// The deadline passed after the transaction was sent: it may still be executed.
    #[error("no answer for transaction {id} in time: it may or may not be executed; look with `quipu tx show {id}`")]
    Unresolved {
        /// Which.
        id: TransactionId,
        /// The last refusal by a node that may not have known of an earlier sending.
        rejection: Option<Box<Rejection>>,
        /// Each node and what happened last.
        tried: Vec<String>,
    },
    /// What came was not the protocol.
    #[error("{node} does not speak this protocol: {detail}")]
    Protocol {
        /// Who.
        node: String,
        /// What came.
        detail: String,
    },
    /// The client cannot be made or used like this.
    #[error("{0}")]
    Setup(String),
}

/// Calls to the nodes of one network. Cheap to clone; all clones share their connections.
///
/// Any number of calls may wait at a time: they share one connection to the node that answers.
#[derive(Clone, Debug)]
pub struct Client(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// Replaced when the client learns a later membership.
    router: RwLock<Arc<Router>>,
    /// `None` for a client with fixed endpoints. Locked while a later membership is being learned.
    network: Option<tokio::sync::Mutex<KnownNetwork>>,
    /// Why the last attempt to learn one failed.
    not_followed: Mutex<Option<String>>,
}

/// One call, and where it may go.
struct Request<'a> {
    call: &'a AnyCall,
    /// The only node to ask.
    only: Option<Slot>,
    /// The transaction, if the call submits one.
    transaction: Option<TransactionId>,
    /// Whether *busy* is an answer, and not a reason to try again.
    takes_busy: bool,
}

impl<'a> Request<'a> {
    const fn new(call: &'a AnyCall, only: Option<Slot>) -> Self {
        Self {
            call,
            only,
            transaction: None,
            takes_busy: false,
        }
    }
}

impl Client {
    /// A client that will speak as `identity`. Connects at the first call.
    ///
    /// # Errors
    /// [`ClientError::Setup`] where there is no endpoint or the key does not serve.
    pub fn new(endpoints: Vec<Endpoint>, identity: &SecretKey, settings: ClientSettings) -> Result<Self, ClientError> {
        Self::with_contacts(endpoints, &[], identity, settings)
    }

    /// Like [`Self::new`], but a contact with the key of an endpoint gives that endpoint another address to try first.
    ///
    /// # Errors
    /// Like [`Self::new`].
    pub fn with_contacts(
        endpoints: Vec<Endpoint>,
        contacts: &[Contact],
        identity: &SecretKey,
        settings: ClientSettings,
    ) -> Result<Self, ClientError> {
        Self::build(
            contacts::routes(endpoints, contacts).collect(),
            None,
            identity,
            settings,
        )
    }

    /// A client that follows the rotation of node keys by itself; see [`KnownNetwork`].
    ///
    /// # Errors
    /// Like [`Self::new`].
    pub fn for_network(
        network: KnownNetwork,
        identity: &SecretKey,
        settings: ClientSettings,
    ) -> Result<Self, ClientError> {
        Self::build(network.nodes(), Some(network), identity, settings)
    }

    fn build(
        nodes: Vec<Node>,
        network: Option<KnownNetwork>,
        identity: &SecretKey,
        settings: ClientSettings,
    ) -> Result<Self, ClientError> {
        let key = identity.public();
        let identity = Identity::new(identity)
            .map_err(|error| ClientError::Setup(format!("the key cannot be used for TLS: {error}")))?;
        let router = Router::new(nodes, Arc::new(Dialler::new(settings, identity)), key)?;
        Ok(Self(Arc::new(Inner {
            router: RwLock::new(Arc::new(router)),
            network: network.map(tokio::sync::Mutex::new),
            not_followed: Mutex::new(None),
        })))
    }

    /// Calls nodes in turn, the last good one first, until one answers or `deadline` has passed.
    ///
    /// An answer that another node might better ([`Answer::Unavailable`]) is returned only when the deadline has
    /// passed. A submission goes through [`Self::submit`].
    ///
    /// # Errors
    /// [`ClientError`], never `Unresolved`.
    pub async fn call(&self, call: Call, deadline: Duration) -> Result<Answer, ClientError> {
        let answer = self.run(Request::new(&AnyCall::Base(call), None), deadline).await?;
        if let Answer::Status(status) = &answer {
            let router = self.router();
            if let Some(leader) = status.leader.and_then(|slot| router.position(slot)) {
                router.preferred.store(leader, Ordering::Relaxed);
            }
        }
        Ok(answer)
    }

    /// Calls one node, again if its connection breaks, and returns whatever it answers.
    ///
    /// # Errors
    /// [`ClientError`], never `Unresolved`.
    pub async fn call_node(&self, slot: Slot, call: Call, deadline: Duration) -> Result<Answer, ClientError> {
        self.run(Request::new(&AnyCall::Base(call), Some(slot)), deadline).await
    }

    /// The time of the newest certified block, verified from the genesis. On a network without certificates it is the
    /// time of the last executed block, on the node's word. Expiry is judged by this time, so if it is ahead of the
    /// clock, lifetimes must count from it.
    ///
    /// Returns `None` if no node gives it before the deadline, or if the client was not made by [`Self::for_network`].
    pub async fn chain_time(&self, deadline: Duration) -> Option<TimeMs> {
        let network = self.0.network.as_ref()?.lock().await.clone();
        if network.has_certificates() {
            let answer = self.call(network.proof_call(), deadline).await.ok()?;
            return network.verify(&answer).ok().map(|certified| certified.time);
        }
        match self.call(Call::Block { height: None }, deadline).await.ok()? {
            Answer::Block { block, .. } => Some(Block::decode(&block?).ok()?.header().time),
            _ => None,
        }
    }

    /// Waits until DNS has answered for every node's name, or failed, and returns the failures. Call it before asking
    /// with a short deadline whether nodes are up, or a slow resolver makes them all look down.
    pub async fn resolve_names(&self) -> Vec<String> {
        let router = self.router();
        let resolved = join_all(router.nodes.iter().map(|node| first_answer(&node.names))).await;
        resolved
            .into_iter()
            .filter_map(|names| Some(names.err()?.to_string()))
            .collect()
    }

    /// The position, among the client's endpoints, of the node that the next call is sent to first.
    #[doc(hidden)] // For tests with real nodes, which are in `quipu-node`.
    #[must_use]
    pub fn preferred_index(&self) -> usize {
        self.router().preferred.load(Ordering::Relaxed)
    }

    /// Bytes that have arrived on the connection to that node, to tell a slow answer from none.
    #[doc(hidden)] // For the state sync of `quipu-node`.
    pub fn received_bytes(&self, slot: Slot) -> u64 {
        let router = self.router();
        let node = router.position(slot).and_then(|index| router.nodes.get(index));
        node.map_or(0, Node::received_bytes)
    }

    /// Submits a transaction until it is answered: `Executed`, `Rejected`, or at the deadline `Pending`.
    ///
    /// However often it is sent, it is executed at most once, because of its id. A busy network is asked again when
    /// it says; `Rejected(Busy)` is returned at the deadline.
    ///
    /// # Errors
    /// [`ClientError::Unresolved`] where a node may have taken it and the deadline has passed; others where none has.
    pub async fn submit(&self, transaction: &SignedTransaction, deadline: Duration) -> Result<Answer, ClientError> {
        self.send(transaction, deadline, false).await
    }

    /// The same, but a busy node's answer is returned at once: for a caller that has a pace of its own.
    ///
    /// That is `Rejected(Busy)` or `Unavailable(Busy)`, and only while no node may have taken the transaction.
    ///
    /// # Errors
    /// Like [`Self::submit`].
    pub async fn offer(&self, transaction: &SignedTransaction, deadline: Duration) -> Result<Answer, ClientError> {
        self.send(transaction, deadline, true).await
    }

    /// After how many ms to come again, where the network is so busy that [`Self::offer`] would not even send a
    /// transaction now. For who has many to offer: it costs next to nothing.
    #[must_use]
    pub fn busy(&self) -> Option<u64> {
        let router = self.router();
        router.nodes.get(router.preferred.load(Ordering::Relaxed))?.busy()
    }

    async fn send(
        &self,
        transaction: &SignedTransaction,
        deadline: Duration,
        takes_busy: bool,
    ) -> Result<Answer, ClientError> {
        if takes_busy && let Some(retry_after_ms) = self.busy() {
            return Ok(Answer::Rejected(Rejection::Busy { retry_after_ms }));
        }
        let call = AnyCall::Base(Call::Submit {
            transaction: transaction.bytes().to_vec(),
        });
        let request = Request {
            transaction: Some(transaction.id()),
            takes_busy,
            ..Request::new(&call, None)
        };
        let answer = self.run(request, deadline).await;
        let router = self.router();
        if router.strayed.swap(false, Ordering::Relaxed) {
            tokio::spawn(come_back(Arc::downgrade(&router)));
        }
        answer
    }

    /// Tells the nodes that this client is gone and waits shortly until that has been sent.
    pub async fn close(&self) {
        let router = self.router();
        for node in &router.nodes {
            node.forget();
        }
        router.dialler.close().await;
    }

    fn router(&self) -> Arc<Router> {
        Arc::clone(&self.0.router.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Makes the call. If a node shows another key, tries to learn the new membership and goes on with that.
    async fn run(&self, request: Request<'_>, deadline: Duration) -> Result<Answer, ClientError> {
        let until = after(deadline);
        let (mut taken, mut follow_from) = (false, self.0.network.as_ref().map(|_| Instant::now()));
        loop {
            let router = self.router();
            let only = request.only.map(|slot| {
                let node = router.position(slot).and_then(|index| router.nodes.get(index));
                node.ok_or_else(|| ClientError::Setup(format!("no node with slot {slot} is named")))
            });
            let only = only.transpose()?;
            let nodes = only.map_or(router.nodes.as_slice(), std::slice::from_ref);
            let attempts = Attempts::new(nodes.iter().map(|node| &node.endpoint), request.transaction);
            let mut attempts = attempts.taking_busy(request.takes_busy).continuing(taken);
            loop {
                let result = match only {
                    Some(node) => {
                        router
                            .at_one(node, request.call, &mut attempts, until, follow_from)
                            .await
                    }
                    None => router.in_turn(request.call, &mut attempts, until, follow_from).await,
                };
                match result {
                    Ok(answer) => return Ok(answer),
                    Err(Unanswered::GaveUp) => return self.give_up(attempts, router.key),
                    Err(Unanswered::KeysChanged) => {}
                }
                if Box::pin(timeout_at(until, self.follow(&router))).await == Ok(true) {
                    break;
                }
                follow_from = Some(after(FOLLOW_AGAIN));
            }
            taken = attempts.is_taken();
        }
    }

    fn give_up(&self, mut attempts: Attempts<'_>, key: PublicKey) -> Result<Answer, ClientError> {
        if let Some(reason) = &*self.0.not_followed.lock().unwrap_or_else(PoisonError::into_inner) {
            attempts.explain_other_keys(reason);
        }
        attempts.give_up(key)
    }

    /// Asks the nodes that showed another key to prove a later membership. Returns whether `outdated` was replaced.
    async fn follow(&self, outdated: &Arc<Router>) -> bool {
        let Some(network) = &self.0.network else { return false };
        let mut network = network.lock().await;
        if !Arc::ptr_eq(outdated, &self.router()) {
            return true;
        }
        let router = |nodes| Router::new(nodes, Arc::clone(&outdated.dialler), outdated.key);
        for (address, key) in outdated.take_other_keys() {
            let (slot, name, address) = (Slot::ZERO, "the node".to_owned(), address.to_string());
            let stranger = Node::new(
                Endpoint {
                    slot,
                    name,
                    address,
                    key,
                },
                Vec::new(),
            );
            let Ok(stranger) = router(vec![stranger]) else { continue };
            let learned = network.learn(&stranger).await;
            let learned = learned.and_then(|()| router(network.nodes()).map_err(|error| error.to_string()));
            *self.0.not_followed.lock().unwrap_or_else(PoisonError::into_inner) = learned.as_ref().err().cloned();
            if let Ok(learned) = learned {
                *self.0.router.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(learned);
                return true;
            }
        }
        false
    }
}
