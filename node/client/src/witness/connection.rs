//! The connection to one witness, and the checks of its responses.

use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use quinn::Connection;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, NetworkId, TimeMs};
use quipu_crypto::key::PublicKey;
use quipu_crypto::signature::Signature;
use quipu_crypto::signer::SignerError;
use quipu_ledger::display::escape_inline;
use quipu_ledger::sync::HeaderBatch;
use quipu_ledger::witness::WitnessStatement;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::protocol::{ALPN, MAX_SHORT_FRAME_BYTES, Request, Response, WitnessHead};
use crate::transport::connect::first_to_connect;
use crate::transport::connector::{Connector, HandshakeError};
use crate::transport::frame::{FrameReader, framed};
use crate::transport::quic::{self, ConnectionTimeouts};
use crate::transport::resolve::resolve;
use crate::transport::tls::TlsIdentity;

/// The limit for the DNS look-up, and again for the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The limit for a request to a witness that is alive. It allows for a large batch on a slow link.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const TIMEOUTS: ConnectionTimeouts =
    ConnectionTimeouts { idle: Duration::from_secs(5), keep_alive: Some(Duration::from_secs(1)) };

/// A witness's answer to a request for a cosignature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CosignOutcome {
    /// The block is in the witness's chain.
    Cosigned {
        /// The time in the witness's statement.
        time: TimeMs,
        /// The signature, which has been verified.
        signature: Signature,
    },
    /// The witness has not reached the block yet.
    Behind {
        /// The height of its head.
        height: Height,
    },
    /// The witness follows another chain.
    Conflict {
        /// Its block at the requested height.
        hash: Hash,
    },
}

/// Why a request to a witness failed. Control characters in the witness's text are escaped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WitnessCallError {
    /// No response arrived.
    #[error("it is unreachable: {0}")]
    Unreachable(String),
    /// The server at the address presented this key instead of the witness's.
    #[error("it runs with the key {0}; check its key and address in the policy")]
    OtherKey(PublicKey),
    /// The witness follows this network instead of the caller's.
    #[error("it follows another network, {0}")]
    OtherNetwork(NetworkId),
    /// The caller is not one of the witness's feeders.
    #[error("it does not list this key as a feeder; ask its operator to add the key with --feeder")]
    NotAllowed,
    /// The witness refused a batch.
    #[error("it refused the headers: {0}")]
    Invalid(String),
    /// The response was malformed or false.
    #[error("it sent an invalid response: {0}")]
    Protocol(String),
    /// The caller's own signer did not sign the handshake.
    #[error(transparent)]
    Signer(SignerError),
}

/// A connection to a witness whose key is pinned. It connects when first used, and again after a failure.
///
/// Requests run one at a time, and are cancel-safe. Each returns a [`WitnessCallError`] if it gets no usable response.
#[derive(Debug)]
pub struct WitnessConnection {
    connector: Connector,
    network: NetworkId,
    witness: PublicKey,
    address: String,
    /// The connection of the last request, if that was answered.
    open: Mutex<Option<Connection>>,
}

impl WitnessConnection {
    /// Prepares a connection to the witness at `address` (`host:port`). Any `identity` will do, except for
    /// [`Self::extend`].
    #[must_use]
    pub fn new(identity: TlsIdentity, network: NetworkId, witness: PublicKey, address: &str) -> Self {
        Self {
            connector: Connector::new(identity),
            network,
            witness,
            address: address.to_owned(),
            open: Mutex::default(),
        }
    }

    /// Returns the witness's head.
    pub async fn head(&self) -> Result<WitnessHead, WitnessCallError> {
        self.call_for_head(&Request::Head).await
    }

    /// Sends headers, and returns the head once they are durable. The witness ignores a batch that does not start
    /// directly above its head.
    pub async fn extend(&self, batch: HeaderBatch) -> Result<WitnessHead, WitnessCallError> {
        self.call_for_head(&Request::Extend(batch)).await
    }

    /// Asks the witness to sign that a block is in its chain.
    pub async fn cosign(&self, height: Height, hash: Hash) -> Result<CosignOutcome, WitnessCallError> {
        match self.call(&Request::Cosign { height, hash }).await? {
            Response::Cosigned { time, signature } => {
                let statement = WitnessStatement { network: self.network, witness: self.witness, height, hash, time };
                statement
                    .is_signed(&signature)
                    .then_some(CosignOutcome::Cosigned { time, signature })
                    .ok_or_else(|| WitnessCallError::Protocol("the cosignature does not verify".to_owned()))
            }
            Response::Behind { height: head } if head < height => Ok(CosignOutcome::Behind { height: head }),
            // A witness of another network is a mistake in the policy, and no sign of a fork.
            Response::Conflict { hash: own } if own != hash => match self.head().await {
                Err(error @ WitnessCallError::OtherNetwork(_)) => Err(error),
                _ => Ok(CosignOutcome::Conflict { hash: own }),
            },
            _ => Err(unexpected()),
        }
    }

    async fn call_for_head(&self, request: &Request) -> Result<WitnessHead, WitnessCallError> {
        match self.call(request).await? {
            Response::Head(head) if head.network == self.network => Ok(head),
            Response::Head(head) => Err(WitnessCallError::OtherNetwork(head.network)),
            Response::Invalid(reason) => Err(WitnessCallError::Invalid(escape_inline(reason.as_bytes()))),
            Response::NotAllowed => Err(WitnessCallError::NotAllowed),
            _ => Err(unexpected()),
        }
    }

    async fn call(&self, request: &Request) -> Result<Response, WitnessCallError> {
        let mut open = self.open.lock().await;
        let attempts = async {
            // If the old connection fails, the witness may only have restarted, or have evicted this caller.
            if let Some(connection) = open.take()
                && let Ok(response) = exchange(&connection, request).await
            {
                return Ok((response, connection));
            }
            let connection = self.connect().await?;
            Ok((exchange(&connection, request).await?, connection))
        };
        let timed_out = |_| unreachable(format!("no answer within {REQUEST_TIMEOUT:?}"));
        let (response, connection) = timeout(REQUEST_TIMEOUT, attempts).await.map_err(timed_out)??;
        *open = Some(connection);
        Ok(response)
    }

    async fn connect(&self) -> Result<Connection, WitnessCallError> {
        let addresses = resolve(std::slice::from_ref(&self.address), CONNECT_TIMEOUT).await;
        let connected = first_to_connect(addresses.map_err(unreachable)?, |address| self.handshake(address)).await;
        connected.map_err(|errors| {
            let is_vague = |error: &WitnessCallError| matches!(error, WitnessCallError::Unreachable(_));
            let clearest = errors.into_iter().min_by_key(is_vague);
            clearest.unwrap_or_else(|| unreachable("its name has no address"))
        })
    }

    async fn handshake(&self, address: SocketAddr) -> Result<Connection, WitnessCallError> {
        let transport = quic::client_config(TIMEOUTS);
        let connecting = self.connector.connect(address, self.witness, &[ALPN], transport, CONNECT_TIMEOUT);
        connecting.await.map_err(|error| match error {
            HandshakeError::KeyMismatch(key) => WitnessCallError::OtherKey(key),
            HandshakeError::Signer(error) => WitnessCallError::Signer(error),
            other => unreachable(other),
        })
    }
}

async fn exchange(connection: &Connection, request: &Request) -> Result<Response, WitnessCallError> {
    let (mut send, receive) = connection.open_bi().await.map_err(unreachable)?;
    // A witness that refuses a long frame stops reading it, and still responds.
    let _read_fails_too = send.write_chunk(framed(request)).await;
    drop(send);
    match FrameReader::new(receive, MAX_SHORT_FRAME_BYTES).next_value().await {
        Ok(response) => response.ok_or_else(|| unreachable("it ended the stream without a response")),
        Err(error) if error.is_protocol_violation() => Err(WitnessCallError::Protocol(error.to_string())),
        Err(error) => Err(connection.close_reason().map_or_else(|| unreachable(error), unreachable)),
    }
}

fn unreachable(reason: impl Display) -> WitnessCallError {
    WitnessCallError::Unreachable(escape_inline(reason.to_string().as_bytes()))
}

fn unexpected() -> WitnessCallError {
    WitnessCallError::Protocol("it does not match the request".to_owned())
}
