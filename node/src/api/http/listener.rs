//! The HTTP/1 listener. It accepts connections, counts them against their client's quota, terminates TLS, and closes
//! stalled ones.
//!
//! A request head must arrive within [`HEAD_TIMEOUT`] and fit into [`MAX_HEAD_BYTES`]. A response may take any time, as
//! long as the client reads some of it every [`WRITE_TIMEOUT`].

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::Request;
use axum::response::IntoResponse as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_io_timeout::TimeoutStream;
use tower::ServiceExt as _;

use super::credentials::Credentials;
use super::rate_limit::{ClientAddr, ClientLimits, ConnectionPermit};
use crate::config::Proxy;

/// How long a TLS handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the head of a request may take, and how long an idle connection is kept.
const HEAD_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of a request head, in bytes.
const MAX_HEAD_BYTES: usize = 32 * 1024;
/// Maximum number of headers in a request.
const MAX_HEADERS: usize = 64;
/// A client that reads nothing of its response for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum unsent bytes in a socket. Without a limit, Linux reports a socket as writable only after a third of its
/// buffer of several megabytes has drained, and a client that reads slowly would look stalled.
const MAX_UNSENT_BYTES: u32 = 32 * 1024;
/// How long shutdown waits for responses in progress.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay after `accept` fails, for example because the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The routes, credentials and limits of a listener.
pub(crate) struct ListenerContext {
    pub(crate) credentials: Credentials,
    pub(crate) proxy: Proxy,
    pub(crate) limits: Arc<ClientLimits>,
    pub(crate) router: Router,
}

/// Accepts and serves connections until `stop` changes.
pub(crate) async fn serve(listener: TcpListener, context: ListenerContext, mut stop: watch::Receiver<bool>) {
    let context = Arc::new(context);
    let connections = GracefulShutdown::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stop.changed() => break,
        };
        match accepted {
            Ok((stream, from)) => {
                let Some(permit) = context.limits.acquire_connection(ClientAddr::from(from.ip())) else {
                    tracing::debug!(%from, "connection limit reached; connection rejected");
                    continue;
                };
                tokio::spawn(on_connection(
                    stream,
                    from,
                    permit,
                    Arc::clone(&context),
                    connections.watcher(),
                ));
            }
            Err(error) => {
                tracing::warn!(%error, "could not accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
    drop(listener);
    let _timed_out = timeout(DRAIN_TIMEOUT, connections.shutdown()).await;
}

/// Why a connection ended abnormally.
#[derive(Debug, thiserror::Error)]
enum ConnectionError {
    #[error(transparent)]
    Tls(std::io::Error),
    #[error("the TLS handshake timed out")]
    HandshakeTimeout,
    #[error(transparent)]
    Http(hyper::Error),
}

async fn on_connection(
    stream: TcpStream,
    from: SocketAddr,
    permit: ConnectionPermit,
    context: Arc<ListenerContext>,
    watcher: Watcher,
) {
    // Responses are written whole, so Nagle's algorithm would only add latency.
    let _best_effort_nodelay = stream.set_nodelay(true);
    let _best_effort = SockRef::from(&stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES);
    // The timeout wraps the socket below TLS, so that every byte that the socket accepts counts as progress.
    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(WRITE_TIMEOUT));
    let stream = Box::pin(stream);
    let result = match context.credentials.tls() {
        None => serve_requests(stream, from.ip(), permit, context, watcher).await,
        Some(tls) => match timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
            Ok(Ok(stream)) => serve_requests(stream, from.ip(), permit, context, watcher).await,
            Ok(Err(error)) => Err(ConnectionError::Tls(error)),
            Err(_) => Err(ConnectionError::HandshakeTimeout),
        },
    };
    if let Err(error) = result {
        tracing::debug!(%from, error = error.to_string(), "connection closed with an error");
    }
}

async fn serve_requests(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    peer: IpAddr,
    permit: ConnectionPermit,
    context: Arc<ListenerContext>,
    watcher: Watcher,
) -> Result<(), ConnectionError> {
    let permit = Mutex::new(permit);
    let service = service_fn(move |request: Request<Incoming>| {
        let client = ClientAddr::from(context.proxy.client_address(peer, request.headers()));
        // A trusted proxy's connection counts against the client that is using it.
        let admitted = permit.lock().transfer(client);
        let router = context.router.clone();
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(client);
        async move {
            match admitted {
                Ok(()) => router.oneshot(request).await,
                Err(problem) => Ok::<_, Infallible>(problem.into_response()),
            }
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(MAX_HEAD_BYTES)
        .max_headers(MAX_HEADERS)
        .serve_connection(TokioIo::new(stream), service);
    watcher.watch(connection).await.map_err(ConnectionError::Http)
}
