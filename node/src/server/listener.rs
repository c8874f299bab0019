//! The HTTP/1 listener. It accepts connections, counts them against their client's quota, terminates TLS, and closes
//! stalled ones.
//!
//! A request head must arrive within the idle time of [`Proxy`] and fit into [`MAX_HEAD_BYTES`]. A response may take any
//! time, as long as the client reads some of it every [`WRITE_TIMEOUT`].

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Extensions, Request};
use axum::response::{IntoResponse as _, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use parking_lot::Mutex;
use rustix::process::Resource;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_io_timeout::TimeoutStream;
use tower::{Service, ServiceExt as _};

use super::access::{self, HttpAccess};
use super::client_limits::{ClientAddr, ClientLimits, ConnectionPermit, MemoryReservation};
use super::credentials::Credentials;
use super::request_log::LoggedRequest;
use super::tls::Certificate;
use super::{HttpError, RequestIds};
use crate::config::Proxy;
use crate::config::http::Tls;
use crate::telemetry::access_log::AccessLog;
use crate::threads::panics::guard_task;

/// The TCP listen backlog.
const BACKLOG: u32 = 1024;
/// How long a TLS handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the certificate and key files are read.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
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
pub(crate) struct ListenerContext<R = Router> {
    pub(crate) credentials: Credentials,
    pub(crate) proxy: Proxy,
    pub(crate) limits: Arc<ClientLimits>,
    pub(crate) access_log: Option<AccessLog>,
    pub(crate) router: R,
}

/// What answers requests: a [`Router`], or a service around one.
pub trait Routes:
    Service<Request<Body>, Response = Response, Error = Infallible, Future: Send> + Clone + Send + Sync + 'static
{
}

impl<S> Routes for S where
    S: Service<Request<Body>, Response = Response, Error = Infallible, Future: Send> + Clone + Send + Sync + 'static
{
}

/// The node's listener for another router: its timeouts, TLS, and quotas of connections and memory for each address.
pub struct Listener {
    address: SocketAddr,
    credentials: Credentials,
    limits: Arc<ClientLimits>,
    access_log: OnceLock<AccessLog>,
}

impl Listener {
    /// Binds `address`, and also returns the socket for [`Self::serve`].
    pub fn bind(address: SocketAddr, max_connections: usize) -> Result<(Self, TcpListener), HttpError> {
        let (address, socket) = bind_listener(address)?;
        let listener = Self {
            address,
            credentials: Credentials::default(),
            limits: Arc::new(ClientLimits::new(connection_limit(max_connections), 0)),
            access_log: OnceLock::new(),
        };
        Ok((listener, socket))
    }

    /// The bound address.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Uses these files for new connections, and follows their changes. After an error, nothing has changed.
    pub fn load_tls(&self, tls: &Tls) -> Result<(), HttpError> {
        self.credentials.replace(Some(Certificate::load(Path::new(""), tls)?), &[]);
        Ok(())
    }

    /// Whether the TLS files have become unusable, so that an earlier certificate is served.
    pub fn has_stale_certificate(&self) -> bool {
        self.credentials.tls().is_some_and(|certificate| certificate.is_stale())
    }

    /// Logs every request to `path`. Call it once, before serving, and pass the router through `note_routes`.
    #[doc(hidden)]
    pub fn open_access_log(&self, path: &Path) -> std::io::Result<()> {
        let log = AccessLog::open(path)?;
        self.access_log.set(log).map_err(|_| std::io::Error::other("an access log is already open"))
    }

    /// The access log, if there is one.
    #[doc(hidden)]
    pub fn access_log(&self) -> Option<&AccessLog> {
        self.access_log.get()
    }

    /// The address that a request with these extensions came from. Of an IPv6 address, it has the first 64 bits.
    pub fn client_address(request: &Extensions) -> Option<IpAddr> {
        request.get().copied().map(ClientAddr::address)
    }

    /// An empty reservation from the quota of the request's client.
    pub fn reserve(&self, request: &Parts) -> MemoryReservation {
        let client = request.extensions.get().copied();
        self.limits.new_reservation(client.unwrap_or_else(|| self.address.ip().into()))
    }

    /// Serves until `stop` changes, and then waits up to `drain` for responses in progress.
    pub async fn serve(&self, socket: TcpListener, router: Router, stop: watch::Receiver<bool>, drain: Duration) {
        self.serve_behind(Proxy::default(), socket, router, stop, drain).await;
    }

    /// Like [`Self::serve`], with the settings for a proxy or load balancer.
    pub async fn serve_behind(
        &self,
        proxy: Proxy,
        socket: TcpListener,
        router: impl Routes,
        stop: watch::Receiver<bool>,
        drain: Duration,
    ) {
        let context = ListenerContext {
            credentials: self.credentials.clone(),
            proxy,
            limits: Arc::clone(&self.limits),
            access_log: self.access_log.get().cloned(),
            router,
        };
        serve_and_drain(socket, context, stop, drain).await;
    }
}

/// Binds a TCP listener. Also returns the bound address, which differs from `address` if its port is 0.
pub(crate) fn bind(address: SocketAddr) -> std::io::Result<(SocketAddr, TcpListener)> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if address.is_ipv6() {
        // `[::]` also accepts IPv4, whatever the system's default is.
        SockRef::from(&socket).set_only_v6(false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    let listener = socket.listen(BACKLOG)?;
    Ok((listener.local_addr()?, listener))
}

/// Like [`bind`], with an error that names the address.
pub(crate) fn bind_listener(address: SocketAddr) -> Result<(SocketAddr, TcpListener), HttpError> {
    bind(address).map_err(|source| HttpError::Listen { address, source })
}

/// Caps the connection limit at half of the open-file limit. If the store cannot open a file, the node halts.
pub(crate) fn connection_limit(configured: usize) -> usize {
    let files = rustix::process::getrlimit(Resource::Nofile).current;
    let half = files.map_or(configured, |files| usize::try_from(files / 2).unwrap_or(configured));
    if half < configured {
        tracing::warn!(
            wanted = configured,
            most = half,
            "http.max_connections exceeds half of the limit of open files; using that half instead"
        );
    }
    configured.min(half)
}

/// Accepts and serves connections until `stop` changes. Each connection holds a clone of `stop` until its task ends.
pub(crate) async fn serve(listener: TcpListener, context: ListenerContext, stop: watch::Receiver<bool>) {
    guard_task("http-accept", serve_and_drain(listener, context, stop, DRAIN_TIMEOUT)).await;
}

/// Like [`serve`], but shutdown waits up to `drain` for responses in progress.
async fn serve_and_drain(
    listener: TcpListener,
    context: ListenerContext<impl Routes>,
    mut stop: watch::Receiver<bool>,
    drain: Duration,
) {
    let context = Arc::new(context);
    let connections = GracefulShutdown::new();
    // Dropping the set aborts the connections that outlast the drain.
    let mut tasks = JoinSet::new();
    tasks.spawn(refresh_certificate(context.credentials.clone()));
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = tasks.join_next() => continue,
            _ = stop.changed() => break,
        };
        match accepted {
            Ok((stream, from)) => {
                let Some(permit) = context.limits.acquire_connection(ClientAddr::from(from.ip())) else {
                    tracing::debug!(%from, "connection limit reached; connection rejected");
                    continue;
                };
                tasks.spawn(on_connection(
                    stream,
                    from,
                    permit,
                    Arc::clone(&context),
                    connections.watcher(),
                    stop.clone(),
                ));
            }
            Err(error) => {
                tracing::warn!(%error, "could not accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
    drop(listener);
    let _timed_out = timeout(drain, connections.shutdown()).await;
}

/// Keeps the certificate up to date with its files, and never returns. A hung file system delays no connection.
async fn refresh_certificate(credentials: Credentials) {
    loop {
        tokio::time::sleep(REFRESH_INTERVAL).await;
        if let Some(certificate) = credentials.tls() {
            let _cancelled = tokio::task::spawn_blocking(move || certificate.refresh()).await;
        }
    }
}

/// Signals `stop`, and shuts `runtime` down once all receivers of `stop` are dropped. It does not wait for that.
///
/// A runtime does not wait for a task that is in `block_in_place`, as a slow read of the store or the archive is. If
/// the runtime were shut down first, that task would panic at its next use of a timer.
pub(crate) fn shut_down(runtime: Runtime, stop: watch::Sender<bool>) {
    stop.send_replace(true);
    let handle = runtime.handle().clone();
    handle.spawn(async move {
        stop.closed().await;
        runtime.shutdown_background();
    });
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
    context: Arc<ListenerContext<impl Routes>>,
    watcher: Watcher,
    _running: watch::Receiver<bool>,
) {
    // Responses are written whole, so Nagle's algorithm would only add latency.
    let _best_effort_nodelay = stream.set_nodelay(true);
    let _best_effort = SockRef::from(&stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES);
    // The timeout wraps the socket below TLS, so that every byte that the socket accepts counts as progress.
    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(WRITE_TIMEOUT));
    let stream = Box::pin(stream);
    let certificate = context.credentials.tls();
    let result = match certificate.map(|it| it.acceptor(context.proxy.allows_tls12())) {
        None => serve_requests(stream, from, permit, context, watcher).await,
        Some(tls) => match timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
            Ok(Ok(stream)) => serve_requests(stream, from, permit, context, watcher).await,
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
    peer: SocketAddr,
    permit: ConnectionPermit,
    context: Arc<ListenerContext<impl Routes>>,
    watcher: Watcher,
) -> Result<(), ConnectionError> {
    let permit = Mutex::new(permit);
    let idle_time = context.proxy.idle_time();
    let access_log = context.access_log.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        let address = context.proxy.client_address(peer.ip(), request.headers());
        let client = ClientAddr::from(address);
        // A trusted proxy's connection counts against the client that is using it.
        let admitted = permit.lock().transfer(client);
        let router = context.router.clone();
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(client);
        let ids = RequestIds::of(request.headers());
        let logged = LoggedRequest::begin(&ids, &request);
        let access = context.access_log.as_ref().map(|log| HttpAccess::begin(log, peer, address, &ids, &request));
        ids.scope(async move {
            let respond = async move {
                match admitted {
                    Ok(()) => router.oneshot(request).await.unwrap_or_else(|never| match never {}),
                    Err(problem) => problem.into_response(),
                }
            };
            let mut response = match access {
                // Boxed, so that a listener without a log does not pay for this future's size.
                Some(access) => Box::pin(access.serve(respond)).await,
                None => respond.await,
            };
            if let Some(logged) = logged {
                logged.finish(&mut response);
            }
            Ok::<_, Infallible>(response)
        })
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        // This timer starts when the previous response has ended.
        .header_read_timeout(idle_time)
        .max_buf_size(MAX_HEAD_BYTES)
        .max_headers(MAX_HEADERS)
        .serve_connection(TokioIo::new(stream), service);
    let result = watcher.watch(connection).await;
    if let Some(log) = access_log.filter(|_| result.as_ref().is_err_and(hyper::Error::is_parse)) {
        access::log_unparsed(&log, peer);
    }
    result.map_err(ConnectionError::Http)
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::unbounded;
    use quipu_testkit::http::Connection;
    use quipu_testkit::wait_until;

    use super::*;

    #[test]
    fn a_request_that_blocks_beyond_the_shutdown_can_still_use_timers() {
        let (report, reports) = unbounded();
        let (release, released) = unbounded::<()>();
        let handler = move || async move {
            tokio::task::block_in_place(|| {
                report.send("blocked").unwrap();
                released.recv().unwrap();
            });
            tokio::select! {
                biased;
                () = tokio::time::sleep(Duration::MAX) => {}
                () = std::future::ready(()) => report.send("polled a timer").unwrap(),
            }
            std::future::pending::<()>().await;
        };
        let context = ListenerContext {
            credentials: Credentials::default(),
            proxy: Proxy::default(),
            limits: Arc::new(ClientLimits::new(64, 100)),
            access_log: None,
            router: Router::new().fallback(handler),
        };
        let runtime = Runtime::new().unwrap();
        let (stop, stopped) = watch::channel(false);
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let mut client = Connection::open(listener.local_addr().unwrap()).unwrap();
        client.send("GET /", &[], b"");
        let serving = runtime.spawn(serve(listener, context, stopped));
        let idle = runtime.spawn(std::future::pending::<()>());
        assert_eq!(reports.recv(), Ok("blocked"));

        shut_down(runtime, stop);
        wait_until("the listener has stopped", || serving.is_finished());
        release.send(()).unwrap();
        assert_eq!(reports.recv(), Ok("polled a timer"));
        wait_until("the runtime is shut down", || idle.is_finished());
    }
}
