//! The client's state for one node: its addresses, its connection and its throttle.
//!
//! Invariant: there is at most one connection and one connection attempt at a time. Callers that waited for a failed
//! attempt share its error instead of repeating it, so any number of callers costs one connect timeout.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use quipu_crypto::id::{NetworkId, Term};
use quipu_crypto::key::PublicKey;
use quipu_crypto::signer::SignerError;
use tokio::time::Instant;

use super::connection::{NodeConnection, NodeConnectionError, OverloadPolicy};
use super::dial::{Dialler, to_attempt_error};
use super::shared_attempt::SharedAttempt;
use super::throttle::Throttle;
use crate::Endpoint;
use crate::protocol::{AnyRequestBody, CloseCode, RETRY_AFTER_MS, Rejection, RequestBody, ResponseBody};
use crate::transport::tls::negotiated_protocol;

/// How often a closing client checks whether it has told a node.
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long, besides two round trips, a closing client reads the last packets of a tunnel.
const TUNNEL_CLOSE_TIME: Duration = Duration::from_millis(20);

/// Why an attempt at one node got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AttemptError {
    /// The node closed the connection with this code.
    #[error("closed the connection: {}", .0.meaning())]
    Closed(CloseCode),
    /// The node and the client disagree about the protocol.
    #[error("does not speak this protocol: {0}")]
    Protocol(String),
    /// The node at this address presented this key instead of the expected one.
    #[error("it has another key than expected, {1}")]
    KeyMismatch(String, PublicKey),
    /// The node belongs to the network with this id.
    #[error("it is a node of another ledger, {0}")]
    OtherNetwork(NetworkId),
    /// The node is connected, but has sent no part of a response for this long.
    #[error("no response within {0:.1?}")]
    TimedOut(Duration),
    /// The node could not be reached, or the connection was lost.
    #[error("{0}")]
    Unreachable(String),
    /// The tunnel to the node could not be opened.
    #[error("{0}")]
    Tunnel(String),
    /// The client's own signer did not sign the handshake.
    #[error(transparent)]
    Signer(SignerError),
}

/// A request that is encoded once for all its attempts.
#[derive(Debug)]
pub(crate) struct EncodedRequest {
    bytes: Vec<u8>,
    /// Whether it is a long poll, to which the request timeout does not apply.
    is_long_poll: bool,
    /// Whether it submits a transaction.
    pub(super) is_submission: bool,
    /// See [`AnyRequestBody::oldest_protocol`].
    oldest_protocol: Option<&'static [u8]>,
    /// What to do if too many requests to the node are in flight.
    overload_policy: OverloadPolicy,
    /// Multiplies the request timeout.
    timeout_multiplier: u32,
}

impl EncodedRequest {
    /// If `returns_busy` is set and too many requests are in flight, the request gets a *busy* response instead of
    /// waiting.
    pub(crate) fn new(body: &AnyRequestBody, returns_busy: bool) -> Self {
        Self {
            bytes: body.encode(),
            is_long_poll: body.is_long_poll(),
            is_submission: matches!(body, AnyRequestBody::Base(RequestBody::Submit { .. })),
            oldest_protocol: body.oldest_protocol(),
            overload_policy: match body {
                // Leader discovery must not queue behind the requests that it would redirect.
                AnyRequestBody::Base(RequestBody::Status) => OverloadPolicy::Bypass,
                _ if returns_busy => OverloadPolicy::Reject,
                _ => OverloadPolicy::Wait,
            },
            timeout_multiplier: 1,
        }
    }

    /// Doubles the request timeout. Called after every node has been tried, because the response may simply be slow.
    pub(crate) const fn double_timeout(&mut self) {
        self.timeout_multiplier = self.timeout_multiplier.saturating_mul(2);
    }
}

/// The network to which a node must belong. Its key does not show that: a contact can have any key, and the same node
/// directory can be listed in two genesis files.
#[derive(Clone, Copy, Debug)]
struct ExpectedNetwork {
    id: NetworkId,
    /// Whether the client's membership has the node. Otherwise only a contact names it.
    is_listed: bool,
}

impl ExpectedNetwork {
    /// `reported` is [`NodeConnection::network`].
    fn is_met_by(self, reported: Option<&Option<NetworkId>>) -> bool {
        reported.is_some_and(|reported| reported.map_or(self.is_listed, |id| id == self.id))
    }

    /// Sends `request` on a connection whose node has not shown this network yet. A node that only a contact names gets
    /// the request once it has. A listed one gets it at once, which saves a round trip, and its response waits.
    async fn check_and_send(
        self,
        connection: &Arc<NodeConnection>,
        dialler: &Arc<Dialler>,
        request: &EncodedRequest,
        sent: &AtomicBool,
    ) -> Result<ResponseBody, AttemptError> {
        let exchange = RemoteNode::exchange(connection, dialler, request, sent);
        // A transaction names its network, so a node of another one rejects it.
        if self.is_listed && request.is_submission {
            return exchange.await;
        }
        let check = async {
            let ask = ask_for_network(Arc::clone(connection), Arc::clone(dialler), request.timeout_multiplier);
            match connection.asking_for_network.join_or_run(Box::pin(ask)).await? {
                reported if self.is_met_by(Some(&reported)) => Ok(()),
                Some(other) => Err(AttemptError::OtherNetwork(other)),
                None => Err(AttemptError::Unreachable("it does not say to which ledger it belongs".to_owned())),
            }
        };
        if self.is_listed {
            return tokio::try_join!(check, exchange).map(|((), response)| response);
        }
        check.await?;
        exchange.await
    }
}

/// Sets and returns [`NodeConnection::network`].
async fn ask_for_network(
    connection: Arc<NodeConnection>,
    dialler: Arc<Dialler>,
    timeout_multiplier: u32,
) -> Result<Option<NetworkId>, AttemptError> {
    if let Some(network) = connection.network.get() {
        return Ok(*network);
    }
    let mut status = EncodedRequest::new(&AnyRequestBody::Base(RequestBody::Status), false);
    status.timeout_multiplier = timeout_multiplier;
    let reported = match RemoteNode::exchange(&connection, &dialler, &status, &AtomicBool::new(false)).await? {
        ResponseBody::Status(status) => {
            connection.term.get_or_init(|| status.term);
            Some(status.network)
        }
        _ => None,
    };
    Ok(*connection.network.get_or_init(|| reported))
}

/// The latest connection to a node.
#[derive(Debug, Default)]
struct Link(RwLock<Option<Arc<NodeConnection>>>);

impl Link {
    fn if_open(&self) -> Option<Arc<NodeConnection>> {
        self.0.read().as_ref().filter(|link| !link.is_closed()).cloned()
    }
}

/// One node as the client sees it. It connects on demand.
#[derive(Debug)]
pub(crate) struct RemoteNode {
    pub(crate) endpoint: Endpoint,
    /// Every `host:port` to try, the endpoint's first.
    pub(super) names: Vec<String>,
    /// The address at which a connection attempt last found an unexpected key, and that key.
    pub(crate) unexpected_key: Mutex<Option<(String, PublicKey)>>,
    /// `None` for a client that knows no genesis.
    expected: Option<ExpectedNetwork>,
    link: Arc<Link>,
    throttle: Throttle,
    connecting: SharedAttempt<Arc<NodeConnection>>,
}

impl RemoteNode {
    /// Creates a node that is dialled at `overrides` first, and then at the address of `endpoint`.
    pub(crate) fn new(mut endpoint: Endpoint, overrides: Vec<String>) -> Self {
        let mut names = overrides;
        if !names.contains(&endpoint.address) {
            names.push(endpoint.address.clone());
        }
        endpoint.address = names.first().cloned().unwrap_or_default();
        Self {
            endpoint,
            names,
            unexpected_key: Mutex::new(None),
            expected: None,
            link: Arc::default(),
            throttle: Throttle::default(),
            connecting: SharedAttempt::default(),
        }
    }

    /// Believes the node only if it belongs to the network `id`. `is_listed` says that a membership of that network has it.
    pub(super) fn of_network(self, id: NetworkId, is_listed: bool) -> Self {
        Self { expected: Some(ExpectedNetwork { id, is_listed }), ..self }
    }

    /// Makes one attempt at this node. Sets `sent` once the node may have received the request.
    ///
    /// While the node is overloaded, the throttle answers some submissions locally with *busy*.
    pub(crate) async fn call(
        &self,
        dialler: &Arc<Dialler>,
        request: &EncodedRequest,
        sent: &AtomicBool,
    ) -> Result<ResponseBody, AttemptError> {
        if !request.is_submission {
            return self.send(dialler, request, sent).await;
        }
        if let Err(busy) = self.throttle.try_acquire(Instant::now().into_std()) {
            return Ok(busy);
        }
        let response = self.send(dialler, request, sent).await?;
        self.throttle.on_response(&response, Instant::now().into_std());
        Ok(response)
    }

    async fn send(
        &self,
        dialler: &Arc<Dialler>,
        request: &EncodedRequest,
        sent: &AtomicBool,
    ) -> Result<ResponseBody, AttemptError> {
        let connection = match self.open_connection() {
            Some(connection) => connection,
            // Boxed, so that the large connect future does not enlarge the future of every request.
            None => Box::pin(self.link(dialler)).await?,
        };
        match self.expected.filter(|expected| !expected.is_met_by(connection.network.get())) {
            None => Self::exchange(&connection, dialler, request, sent).await,
            Some(expected) => Box::pin(expected.check_and_send(&connection, dialler, request, sent)).await,
        }
    }

    async fn exchange(
        connection: &NodeConnection,
        dialler: &Dialler,
        request: &EncodedRequest,
        sent: &AtomicBool,
    ) -> Result<ResponseBody, AttemptError> {
        if let Some(oldest) = request.oldest_protocol
            && negotiated_protocol(&connection.connection).is_none_or(|name| name.as_slice() < oldest)
        {
            let detail = format!("it runs an older release, and this request needs {}", oldest.escape_ascii());
            return Err(AttemptError::Protocol(detail));
        }
        let timeout = (!request.is_long_poll)
            .then(|| dialler.settings.request_timeout.saturating_mul(request.timeout_multiplier));
        match connection.call(&request.bytes, request.overload_policy, timeout, sent).await {
            Ok(response) => Ok(response),
            Err(NodeConnectionError::Full) => {
                Ok(ResponseBody::Rejected(Rejection::Busy { retry_after_ms: RETRY_AFTER_MS }))
            }
            Err(NodeConnectionError::TimedOut(timeout)) => Err(AttemptError::TimedOut(timeout)),
            Err(NodeConnectionError::Closed) => {
                Err(match (connection.protocol_error(), connection.connection.close_reason()) {
                    (Some(detail), _) => AttemptError::Protocol(detail),
                    (None, Some(reason)) => to_attempt_error(&reason),
                    (None, None) => AttemptError::Unreachable("the connection was closed".to_owned()),
                })
            }
        }
    }

    /// Returns the open connection, or makes a new one.
    async fn link(&self, dialler: &Arc<Dialler>) -> Result<Arc<NodeConnection>, AttemptError> {
        if let Some(connection) = self.open_connection() {
            return Ok(connection);
        }
        let link = Arc::clone(&self.link);
        let dialler = Arc::clone(dialler);
        let names = self.names.clone();
        let key = self.endpoint.key;
        let connect = async move {
            // Another attempt may have ended since the check above.
            if let Some(connection) = link.if_open() {
                return Ok(connection);
            }
            let connection = Arc::new(dialler.connect(&names, key).await?);
            *link.0.write() = Some(Arc::clone(&connection));
            Ok(connection)
        };
        let result = self.connecting.join_or_run(Box::pin(connect)).await;
        if let Err(AttemptError::KeyMismatch(address, key)) = &result {
            *self.unexpected_key.lock() = Some((address.clone(), *key));
        }
        result
    }

    /// The milliseconds to wait, if the node is connected and the throttle would reject a submission now.
    pub(crate) fn throttle_delay_ms(&self) -> Option<u64> {
        let delay = self.throttle.delay_ms(Instant::now().into_std());
        delay.filter(|_| self.is_connected())
    }

    /// Bytes received on the open connection, or 0 if there is none.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.open_connection().map_or(0, |link| link.connection.stats().udp_rx.bytes)
    }

    /// The term that the node has reported at the start of the open connection, if it was asked.
    pub(super) fn reported_term(&self) -> Option<Term> {
        self.open_connection()?.term.get().copied()
    }

    /// Whether there is an open connection.
    pub(crate) fn is_connected(&self) -> bool {
        self.open_connection().is_some()
    }

    /// Connects if necessary.
    pub(crate) async fn connect(&self, dialler: &Arc<Dialler>) -> Result<(), AttemptError> {
        self.link(dialler).await.map(drop)
    }

    fn open_connection(&self) -> Option<Arc<NodeConnection>> {
        self.link.if_open()
    }

    /// Closes this node's connection. The future completes once the packet that tells the node has been sent.
    pub(crate) fn disconnect(&self) -> impl Future<Output = ()> + use<> {
        let link = self.link.0.write().take().filter(|link| !link.is_closed());
        // A process that exits with unread data resets TCP, which ends some forwarders.
        let tunnel = link.as_ref().filter(|link| link.is_tunnel);
        let linger = tunnel.map(|link| link.connection.rtt().saturating_mul(2).saturating_add(TUNNEL_CLOSE_TIME));
        let closed = link.map(|link| {
            let sent = link.connection.stats().udp_tx.datagrams;
            link.connection.close(quinn::VarInt::from_u32(0), b"");
            (link.connection.clone(), sent)
        });
        async move {
            if let Some(linger) = linger {
                tokio::time::sleep(linger).await;
            }
            loop {
                tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
                if (closed.as_ref()).is_none_or(|(connection, sent)| connection.stats().udp_tx.datagrams > *sent) {
                    return;
                }
            }
        }
    }
}
