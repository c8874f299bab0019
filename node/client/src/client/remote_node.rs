//! Keeps one node as a client sees it: its address, and the link to it if there is one.
//!
//! Invariants: at most one link at a time, and one attempt to make one; whoever waited for an attempt that failed
//! takes its failure and does not repeat it, so ten thousand callers cost one connection timeout.

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use quipu_crypto::key::PublicKey;
use tokio::time::Instant;

use super::connection::{Link, LinkError, Turn};
use super::dial::{Dialler, failure};
use super::throttle::Throttle;
use crate::Endpoint;
use crate::protocol::{Answer, AnyCall, CLIENT_ALPN_2, Call, CloseCode, RETRY_AFTER_MS, Rejection};
use crate::transport::tls::protocol;

/// Why a node gave no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    /// It closed the connection and said why.
    #[error("closed the connection: {}", .0.meaning())]
    Closed(CloseCode),
    /// What came was not the protocol.
    #[error("does not speak this protocol: {0}")]
    Protocol(String),
    /// The node at this address showed another key than the expected one.
    #[error("it has another key than expected, {1}")]
    OtherKey(SocketAddr, PublicKey),
    /// It is connected, but has sent no part of an answer for this long.
    #[error("no answer within {0:.1?}")]
    Quiet(Duration),
    /// It could not be reached, or went away, or is silent.
    #[error("{0}")]
    Unreachable(String),
}

/// A call as it is sent, however often.
#[derive(Debug)]
pub(crate) struct Encoded {
    bytes: Vec<u8>,
    /// Whether a long silence is a part of the call.
    patient: bool,
    /// Whether it brings a transaction.
    submits: bool,
    /// Whether only a node that speaks `quipu-client/2` can decode it.
    is_extended: bool,
    /// What it does where too many wait for this node already.
    turn: Turn,
    /// Multiplies the request timeout.
    patience: u32,
}

impl Encoded {
    /// `takes_busy`: whoever calls would rather hear *busy* than wait here.
    pub(crate) fn new(call: &AnyCall, takes_busy: bool) -> Self {
        Self {
            bytes: call.encode(),
            patient: call.waits(),
            submits: matches!(call, AnyCall::Base(Call::Submit { .. })),
            is_extended: matches!(call, AnyCall::Extended(_)),
            turn: match call {
                // Who asks who leads must not wait behind those who would go there.
                AnyCall::Base(Call::Status) => Turn::Passes,
                _ if takes_busy => Turn::Leaves,
                _ => Turn::Waits,
            },
            patience: 1,
        }
    }

    /// Doubles the request timeout. Called when every node has been tried: an answer may simply take longer.
    pub(crate) const fn wait_longer(&mut self) {
        self.patience = self.patience.saturating_mul(2);
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) endpoint: Endpoint,
    /// Every `host:port` to try, the endpoint's first.
    pub(super) names: Vec<String>,
    /// Where the last dial met another key, and that key.
    pub(crate) other_key: Mutex<Option<(SocketAddr, PublicKey)>>,
    link: RwLock<Option<Arc<Link>>>,
    throttle: Throttle,
    connecting: tokio::sync::Mutex<Option<(Instant, Failure)>>,
}

impl Node {
    /// A node that is looked for at `overrides` first, and then at the address of `endpoint`.
    pub(crate) fn new(mut endpoint: Endpoint, overrides: Vec<String>) -> Self {
        let mut names = overrides;
        if !names.contains(&endpoint.address) {
            names.push(endpoint.address.clone());
        }
        endpoint.address = names.first().cloned().unwrap_or_default();
        Self {
            endpoint,
            names,
            other_key: Mutex::new(None),
            link: RwLock::new(None),
            throttle: Throttle::default(),
            connecting: tokio::sync::Mutex::new(None),
        }
    }

    /// Calls this node once; `sent` becomes true when the node may have taken the call.
    ///
    /// A busy node is spared some transactions: they are answered as it would.
    pub(crate) async fn call(&self, dialler: &Dialler, call: &Encoded, sent: &AtomicBool) -> Result<Answer, Failure> {
        if !call.submits {
            return self.send(dialler, call, sent).await;
        }
        if let Err(busy) = self.throttle.pass(Instant::now().into_std()) {
            return Ok(busy);
        }
        let answer = self.send(dialler, call, sent).await?;
        self.throttle.answered(&answer, Instant::now().into_std());
        Ok(answer)
    }

    async fn send(&self, dialler: &Dialler, call: &Encoded, sent: &AtomicBool) -> Result<Answer, Failure> {
        let link = match self.live() {
            Some(link) => link,
            // Aside, so that the many calls that need no connection do not carry the room for making one.
            None => Box::pin(self.link(dialler)).await?,
        };
        if call.is_extended && protocol(&link.connection).as_deref() != Some(CLIENT_ALPN_2) {
            let detail = "it runs an older release, and this request needs quipu-client/2";
            return Err(Failure::Protocol(detail.to_owned()));
        }
        let quiet = (!call.patient).then(|| dialler.settings.request_timeout.saturating_mul(call.patience));
        match link.call(&call.bytes, call.turn, quiet, sent).await {
            Ok(answer) => Ok(answer),
            Err(LinkError::Full) => Ok(Answer::Rejected(Rejection::Busy {
                retry_after_ms: RETRY_AFTER_MS,
            })),
            Err(LinkError::Quiet(quiet)) => Err(Failure::Quiet(quiet)),
            Err(LinkError::Gone) => Err(match (link.broken(), link.connection.close_reason()) {
                (Some(detail), _) => Failure::Protocol(detail),
                (None, Some(reason)) => failure(&reason),
                (None, None) => Failure::Unreachable("the connection ended".to_owned()),
            }),
        }
    }

    /// The link in use, or a new one.
    async fn link(&self, dialler: &Dialler) -> Result<Arc<Link>, Failure> {
        if let Some(link) = self.live() {
            return Ok(link);
        }
        let asked = Instant::now();
        let mut last = self.connecting.lock().await;
        if let Some(link) = self.live() {
            return Ok(link);
        }
        if let Some((when, failure)) = &*last
            && *when >= asked
        {
            return Err(failure.clone());
        }
        match dialler.connect(&self.names, self.endpoint.key).await {
            Ok(link) => {
                let link = Arc::new(link);
                *self.link.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(&link));
                *last = None;
                Ok(link)
            }
            Err(failure) => {
                if let Failure::OtherKey(address, key) = failure {
                    *self.other_key.lock().unwrap_or_else(PoisonError::into_inner) = Some((address, key));
                }
                *last = Some((Instant::now(), failure.clone()));
                Err(failure)
            }
        }
    }

    /// After how many ms to come again, where it is to be spared any transaction now.
    pub(crate) fn busy(&self) -> Option<u64> {
        let refuses = self.throttle.refuses(Instant::now().into_std());
        refuses.filter(|_| self.is_connected())
    }

    /// Bytes that have arrived on the link in use.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.live().map_or(0, |link| link.connection.stats().udp_rx.bytes)
    }

    /// Whether there is a link to it.
    pub(crate) fn is_connected(&self) -> bool {
        self.live().is_some()
    }

    /// Makes a link to it where there is none; whether there is one then.
    pub(crate) async fn connect(&self, dialler: &Dialler) -> bool {
        self.link(dialler).await.is_ok()
    }

    fn live(&self) -> Option<Arc<Link>> {
        let link = self.link.read().unwrap_or_else(PoisonError::into_inner);
        link.as_ref().filter(|link| !link.is_gone()).cloned()
    }

    /// Lets go of the link.
    pub(crate) fn forget(&self) {
        *self.link.write().unwrap_or_else(PoisonError::into_inner) = None;
    }
}
