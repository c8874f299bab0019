//! Starts the gateway, serves its routes, and stops it.

use std::fs::DirBuilder;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use axum::Router;
use axum::extract::State;
use axum::http::{Method, Uri};
use axum::middleware::map_response;
use axum::response::Response;
use axum::routing::{get, post, put};
use futures_util::future::join_all;
use quipu_crypto::id::NetworkId;
use quipu_ledger::operation::Namespace;
use quipu_node::config::Proxy;
use quipu_node::config::http::Tls;
use quipu_node::server::{HttpError, Listener, NO_ROUTE, Problem, Shutdown, WRONG_METHOD, note_routes};
use sd_notify::NotifyState;
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tower::service_fn;

use crate::auth::{Authenticator, Caller};
use crate::config::{ConfigError, ConfigFile};
use crate::delivery::{Deliveries, marker};
use crate::metrics::{self, Metrics};
use crate::planner::Connect;
use crate::private::{self, PrivateValues};
use crate::shares::Shares;
use crate::state::{Gateway, GatewayState};
use crate::write::routes;
use crate::{health, openapi, reads};

/// How long a stop waits for requests in progress.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of a gateway, apart from its callers.
pub struct Settings {
    /// The directory for the gateway's state. It is created if necessary.
    pub dir: PathBuf,
    /// The network that the gateway signs for.
    pub network: NetworkId,
    /// Opens the member keys.
    pub connect: Connect,
    /// On a development network, the key that the generated token signs with.
    pub development_key: Option<String>,
    /// The URLs of the nodes' HTTP APIs, for a configuration that has none.
    pub node_urls: Vec<String>,
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The certificate and its key.
    pub tls: Option<Tls>,
    /// Whether to serve other machines without TLS.
    pub allow_plain_http: bool,
    /// How long idempotency keys are kept.
    pub retention: Duration,
    /// The largest request body.
    pub max_body_bytes: usize,
    /// The most connections, and the most writes in progress.
    pub max_connections: u16,
}

/// Why a gateway did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Tokens would cross the network in the clear.
    #[error("{0} is not a loopback address, so the gateway needs TLS")]
    NeedsTls(SocketAddr),
    /// The configuration is invalid, or names no caller.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The section `[reads]` of this file cannot be used.
    #[error("{0}: {1}")]
    Reads(PathBuf, String),
    /// A member key cannot be opened.
    #[error("cannot open a member key: {0}")]
    Key(String),
    /// The address cannot be bound.
    #[error("cannot listen on {0}: {1}")]
    Listen(SocketAddr, io::Error),
    /// The certificate or its key cannot be used.
    #[error(transparent)]
    Tls(HttpError),
    /// The directory or the store in it cannot be used.
    #[error("{0}")]
    Store(String),
    /// The signal handlers cannot be installed.
    #[error("cannot handle signals: {0}")]
    Signals(io::Error),
}

impl From<HttpError> for StartError {
    fn from(error: HttpError) -> Self {
        match error {
            HttpError::Listen { address, source } => Self::Listen(address, source),
            error => Self::Tls(error),
        }
    }
}

/// A gateway that has bound its address.
pub struct Server {
    gateway: Gateway,
    socket: TcpListener,
    stop: watch::Sender<bool>,
    shutdown: Shutdown,
    hangups: Signal,
    metrics: Arc<Metrics>,
    proxy: Proxy,
}

impl Server {
    /// Opens the configuration, the store and the keys, and binds the address. It contacts no node.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(settings: Settings, config: ConfigFile) -> Result<Self, StartError> {
        Self::start_with(settings, config, None).await
    }

    /// Like [`Self::start`], and also serves private values if `private` is given.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start_with(
        settings: Settings,
        config: ConfigFile,
        private: Option<PrivateValues>,
    ) -> Result<Self, StartError> {
        if !settings.listen.ip().to_canonical().is_loopback() && settings.tls.is_none() && !settings.allow_plain_http {
            return Err(StartError::NeedsTls(settings.listen));
        }
        // Before the certificate is read, so that no later change to it is missed.
        let hangups = signal(SignalKind::hangup()).map_err(StartError::Signals)?;
        // The listener warns if the limit stays too low.
        let _best_effort = rlimit::increase_nofile_limit(u64::MAX);
        let dir = settings.dir.as_path();
        let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        created
            .map_err(|error| StartError::Store(format!("{}: cannot create the directory: {error}", dir.display())))?;
        let upstreams = reads::Upstreams::open(config.read()?.reads, config.folder(), &settings);
        let upstreams = upstreams.map_err(|cause| StartError::Reads(config.path().into(), cause))?;
        let auth = Authenticator::open(config, settings.development_key.as_deref().map(|key| (dir, key)))?;
        let deliveries = Deliveries::open(dir, settings.network, settings.retention);
        let deliveries = deliveries.map_err(|error| StartError::Store(error.to_string()))?;
        let (listener, socket) = Listener::bind(settings.listen, settings.max_connections.into())?;
        if let Some(tls) = &settings.tls {
            listener.load_tls(tls)?;
        }
        let (stop, stopping) = watch::channel(false);
        let gateway = Gateway(Arc::new(GatewayState {
            writes: Arc::new(Semaphore::new(settings.max_connections.into())),
            shares: Shares::new(settings.max_connections),
            settings,
            listener,
            auth,
            deliveries,
            upstreams,
            private,
            stopping,
            readiness: health::Readiness::default(),
            members: parking_lot::Mutex::default(),
        }));
        for key in gateway.auth.keys() {
            gateway.open_key(&key, Instant::now()).await.map_err(StartError::Key)?;
        }
        Ok(Self {
            gateway,
            socket,
            stop,
            shutdown: Shutdown::listen().map_err(StartError::Signals)?,
            hangups,
            metrics: Arc::new(Metrics::new()),
            proxy: Proxy::default(),
        })
    }

    /// Sets the TLS versions and the idle time that a proxy or load balancer needs.
    #[must_use]
    pub fn behind(self, proxy: Proxy) -> Self {
        Self { proxy, ..self }
    }

    /// Appends a line for every request to the file `path`, or to `/dev/stdout`. SIGHUP reopens the file.
    ///
    /// # Errors
    /// If the file cannot be opened, or an access log is already open.
    pub fn open_access_log(&self, path: &Path) -> io::Result<()> {
        self.gateway.listener.open_access_log(path)
    }

    /// A function that returns the current metrics as OpenMetrics text.
    pub fn metrics(&self) -> impl Fn() -> Result<String, fmt::Error> + Clone + Send + Sync + use<> {
        let metrics = Arc::clone(&self.metrics);
        let gateway = self.gateway.clone();
        move || metrics.render(&gateway)
    }

    /// Also keeps idempotency keys in `namespace` of the ledger, so that several gateways apply a write only once.
    ///
    /// # Errors
    /// A message for the operator, if a node shows that the namespace is unsuitable, or that another member may write it.
    pub async fn keep_markers_in(&self, namespace: Namespace) -> Result<(), String> {
        marker::upkeep::start(&self.gateway, namespace).await
    }

    /// The base URL, with the port that was bound.
    #[must_use]
    pub fn url(&self) -> String {
        let scheme = if self.gateway.settings.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.gateway.listener.address())
    }

    /// Serves until SIGTERM or SIGINT, and then finishes the requests in progress.
    pub async fn run(self) {
        self.gateway.upstreams.warn_if_unset();
        tracing::info!(url = self.url(), "the gateway has started");
        notify(NotifyState::Ready);
        let gateway = self.gateway;
        let router = router(&gateway, Arc::clone(&self.metrics));
        let stop = self.stop.subscribe();
        // A layer of the router would box each request's services and futures several times.
        let router = service_fn(move |request| metrics::record(Arc::clone(&self.metrics), request, router.clone()));
        let serving = (gateway.listener).serve_behind(self.proxy, self.socket, router, stop, DRAIN_TIMEOUT);
        let ((), stopped_at) = tokio::join!(serving, async {
            self.shutdown.run_until(reload_on(self.hangups, &gateway)).await;
            tracing::info!("the gateway is stopping");
            notify(NotifyState::Stopping);
            self.stop.send_replace(true);
            Instant::now()
        });
        let all_writes = gateway.writes.acquire_many(gateway.settings.max_connections.into());
        if timeout(DRAIN_TIMEOUT.saturating_sub(stopped_at.elapsed()), all_writes).await.is_err() {
            tracing::warn!("some writes have no outcome yet; their callers must retry with the same idempotency key");
        }
        join_all(gateway.open_members().iter().map(|member| member.ledgers.close())).await;
        if let Some(log) = gateway.listener.access_log() {
            log.flush().await;
        }
    }
}

/// Reopens the access log and reloads the TLS files at each SIGHUP. It does not return while the runtime is running.
async fn reload_on(mut hangups: Signal, gateway: &Gateway) {
    while hangups.recv().await.is_some() {
        if let Some(log) = gateway.listener.access_log() {
            log.reopen();
        }
        match gateway.settings.tls.as_ref().map(|tls| gateway.listener.load_tls(tls)) {
            Some(Ok(())) => tracing::info!("reloaded the TLS certificate"),
            Some(Err(error)) => tracing::error!(%error, "keeping the previous TLS certificate"),
            None => {}
        }
    }
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

fn router(gateway: &Gateway, metrics: Arc<Metrics>) -> Router {
    let scrape = move |caller: Caller, State(gateway): State<Gateway>| {
        std::future::ready(caller.refuse_confined("read the metrics").map(|()| metrics.response(&gateway)))
    };
    let private = get(private::read::get).put(routes::put_private).delete(routes::erase_private);
    let no_store = map_response(async |response: Response| (reads::RESPONSE_HEADERS, response));
    let router = reads::routes()
        .route("/v1/private/{namespace}/{*key}", private.route_layer(no_store))
        .route("/v1/apply", post(routes::apply))
        .route("/v1/payments", post(routes::pay))
        .route("/v1/state/{namespace}/{*key}", put(routes::put))
        .route("/livez", get(health::live))
        .route("/readyz", get(health::ready))
        .route("/metrics", get(scrape))
        .route("/openapi.json", get(openapi::serve))
        .method_not_allowed_fallback(async |method: Method| {
            Problem::new(WRONG_METHOD, format!("this route does not support {method}"))
        })
        .fallback(async |uri: Uri| Problem::new(NO_ROUTE, format!("the gateway has no route '{}'", uri.path())))
        .with_state(gateway.clone());
    if gateway.listener.access_log().is_some() { note_routes(router) } else { router }
}
