//! Keeps the HTTP API of a node, and the explorer: what a member needs that does not speak QUIC.
//!
//! It serves through [`ClientService`], as every other client is served: the same admission, the same linearizable
//! reads, the same shares. It has threads of its own that yield to those which order and execute, so whoever reads does
//! not slow down who writes. One file for each resource; `guard` says who may call, `visitors` how much each may take,
//! `listener` how long; `feed` tells subscribers of new blocks. Invariant: no route takes a lock that ordering waits
//! for, and no answer waits for its reader without room for it. Leaves keys of members to them: nothing is signed here.

pub(crate) mod auth;
mod block_cache;
pub(crate) mod body;
mod certificate;
pub(crate) mod credentials;
mod cursor;
mod freshness;
mod hash_index;
mod json;
pub(crate) mod listener;
mod memberships;
mod openapi;
mod operation;
mod params;
pub(crate) mod problem;
pub(crate) mod rate_limit;
pub mod routes;
mod subscriptions;
mod tls;

use std::net::SocketAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::http::{HeaderName, HeaderValue, Method, Uri, header};
use axum::middleware::from_fn_with_state;
use axum::routing::{get, post};
use quipu_client::protocol::{Answer, Call};
use quipu_crypto::id::NetworkId;
use quipu_crypto::key::SecretKey;
use rustix::process::Resource;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tower_http::cors::{AllowOrigin, CorsLayer};

use self::auth::Guard;
use self::block_cache::Chain;
use self::credentials::Credentials;
use self::hash_index::Hashes;
pub use self::operation::{operations_json, outlines_json};
use self::problem::{Problem, WRONG_METHOD};
use self::rate_limit::Visitors;
use self::routes::network::Neighbours;
use self::subscriptions::Feed;
pub(crate) use self::tls::acceptor;
use crate::api::service::ClientService;
use crate::config::Proxy;
use crate::config::http::Settings;

/// Threads for all of HTTP.
const THREADS: usize = 2;
/// Threads that stand in for those that wait for the disk: so many answers are in the making at a time.
const STAND_INS: usize = 16;
/// How much these threads yield to the others, as `nice` counts.
const YIELDING: i32 = 5;
/// Connections that wait to be taken.
const BACKLOG: u32 = 1024;
/// How long a caller waits for a proof that could not be made yet, and how often it is tried meanwhile: the signatures
/// of a majority come soon after a block, and are stored soon after that.
const PROOF_WAIT: Duration = Duration::from_secs(1);
const PROOF_PAUSE: Duration = Duration::from_millis(20);
/// How long a page of another site may remember that it may call.
const CORS_AGE: Duration = Duration::from_secs(600);

/// Why the API did not start.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The address cannot be listened on.
    #[error(
        "cannot listen on TCP {address}: {source}; is another program there? The addresses stand under [http] and \
         [operations] in node.toml"
    )]
    Listen {
        /// The address.
        address: SocketAddr,
        /// What the system said.
        source: std::io::Error,
    },
    /// Certificate or key cannot be used.
    #[error("{path}: {message}")]
    Tls {
        /// Which file.
        path: PathBuf,
        /// Why.
        message: String,
    },
    /// No thread could be started.
    #[error("the threads of the HTTP API could not be started: {0}")]
    Threads(std::io::Error),
}

/// What the API tells of its node that stands in no call.
pub struct About {
    /// The network.
    pub network: NetworkId,
    /// Its name.
    pub name: String,
    /// The node's key: it asks the other nodes where they stand.
    pub key: SecretKey,
}

/// What all routes share.
#[derive(Clone)]
struct Api(Arc<Parts>);

struct Parts {
    about: About,
    guard: Guard,
    visitors: Arc<Visitors>,
    service: Arc<ClientService>,
    chain: Chain,
    feed: Arc<Feed>,
    neighbours: Neighbours,
    hashes: Hashes,
    /// Held by whoever reads much of the chain: one at a time.
    searches: Semaphore,
}

impl Deref for Api {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.0
    }
}

impl Api {
    fn new(settings: &Settings, credentials: Credentials, about: About, service: Arc<ClientService>) -> Self {
        let visitors = Visitors::new(most_connections(settings.max_connections), settings.requests_per_second);
        let executed = *service.status.watch_executed().borrow();
        Self(Arc::new(Parts {
            guard: Guard::new(settings, credentials),
            visitors: Arc::new(visitors),
            chain: Chain::new(Arc::clone(&service)),
            feed: Arc::new(Feed::new(executed)),
            neighbours: Neighbours::new(about.key.clone()),
            hashes: Hashes::default(),
            searches: Semaphore::new(1),
            about,
            service,
        }))
    }

    /// Asks as every client does.
    async fn call(&self, call: Call) -> Result<Answer, Problem> {
        match self.service.answer(call).await {
            Answer::Unavailable(unavailable) => Err(unavailable.into()),
            answer => Ok(answer),
        }
    }

    /// Asks for a proof, and again for a moment where no majority has signed yet what it takes.
    async fn prove(&self, call: Call) -> Result<Answer, Problem> {
        let begun = Instant::now();
        loop {
            match self.call(call.clone()).await? {
                Answer::NotCertified if begun.elapsed() < PROOF_WAIT => tokio::time::sleep(PROOF_PAUSE).await,
                answer => return Ok(answer),
            }
        }
    }
}

/// A running API.
pub struct Http {
    address: SocketAddr,
    feed: Arc<Feed>,
    stop: watch::Sender<bool>,
    serving: JoinHandle<()>,
    runtime: Option<Runtime>,
}

impl Http {
    /// Listens and serves.
    ///
    /// # Errors
    /// [`HttpError`]; nothing runs then.
    pub fn start(
        settings: &Settings,
        dir: &Path,
        about: About,
        service: Arc<ClientService>,
    ) -> Result<Self, HttpError> {
        Self::start_with(settings, dir, about, service, None, Proxy::default())
    }

    /// Like [`Self::start`], behind `proxy`. If `credentials` are given, they are used instead of those in `settings`.
    pub(crate) fn start_with(
        settings: &Settings,
        dir: &Path,
        about: About,
        service: Arc<ClientService>,
        credentials: Option<Credentials>,
        proxy: Proxy,
    ) -> Result<Self, HttpError> {
        let credentials = credentials.map_or_else(|| Credentials::load(dir, settings), Ok)?;
        let runtime = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .max_blocking_threads(STAND_INS)
            .thread_name("http")
            .on_thread_start(yield_to_others)
            .enable_all()
            .build()
            .map_err(HttpError::Threads)?;
        let context = runtime.enter();
        let (address, listener) = match open(settings.listen) {
            Ok(opened) => opened,
            Err(error) => {
                drop(context);
                runtime.shutdown_background();
                return Err(error);
            }
        };
        let api = Api::new(settings, credentials.clone(), about, service);
        let (stop, stopped) = watch::channel(false);
        let feed = Arc::clone(&api.feed);
        runtime.spawn(Feed::run(api.clone()));
        let site = listener::Site {
            credentials,
            proxy,
            visitors: Arc::clone(&api.visitors),
            router: router(settings, &api),
        };
        let serving = runtime.spawn(listener::serve(listener, site, stopped));
        drop(context);
        Ok(Self {
            address,
            feed,
            stop,
            serving,
            runtime: Some(runtime),
        })
    }

    /// Where it listens.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Takes no more requests, and ends what runs.
    pub async fn close(mut self) {
        self.feed.close();
        let _ended_already = self.stop.send(true);
        let _whatever_came_of_it = (&mut self.serving).await;
    }
}

impl Drop for Http {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// At most half of the files that the process may open: without one for itself, the store fails and the node stops.
fn most_connections(wanted: usize) -> usize {
    let files = rustix::process::getrlimit(Resource::Nofile).current;
    let half = files.map_or(wanted, |files| usize::try_from(files / 2).unwrap_or(wanted));
    if half < wanted {
        tracing::warn!(
            wanted,
            most = half,
            "http.max_connections is more than the limit of open files allows"
        );
    }
    wanted.min(half)
}

fn yield_to_others() {
    // Where the system does not let it, it runs as the others do.
    let _niceness = rustix::process::nice(YIELDING);
}

/// Listens at an address; answers with the one that it got, too, for a port 0 lets the system choose.
pub(crate) fn open(address: SocketAddr) -> Result<(SocketAddr, TcpListener), HttpError> {
    let opened = || {
        let socket = if address.is_ipv4() {
            TcpSocket::new_v4()
        } else {
            TcpSocket::new_v6()
        }?;
        if address.is_ipv6() {
            // `[::]` also accepts IPv4, whatever the system's default is.
            SockRef::from(&socket).set_only_v6(false)?;
        }
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let listener = socket.listen(BACKLOG)?;
        Ok((listener.local_addr()?, listener))
    };
    opened().map_err(|source| HttpError::Listen { address, source })
}

fn router(settings: &Settings, api: &Api) -> Router {
    let ledger = Router::new()
        .route(
            "/v1/transactions",
            post(routes::transactions::submit).get(routes::search::by_id_prefix),
        )
        .route("/v1/transactions/{id}", get(routes::transactions::get))
        .route("/v1/transactions/{id}/receipt", get(routes::transactions::receipt))
        .route("/v1/blocks", get(routes::blocks::list))
        .route("/v1/blocks/{block}", get(routes::blocks::get))
        .route("/v1/state/{namespace}", get(routes::state::list))
        .route("/v1/state/{namespace}/{*key}", get(routes::state::get))
        .route("/v1/history/{namespace}/{*key}", get(routes::history::history))
        .route("/v1/proof/{namespace}/{*key}", get(routes::state::proof))
        .route("/v1/network", get(routes::network::network))
        .route("/v1/nodes", get(routes::network::nodes))
        .route("/v1/status", get(routes::network::status))
        .route("/v1/events", get(routes::events::follow))
        .route_layer(from_fn_with_state(api.clone(), auth::members));
    let router = ledger
        .route("/login", post(routes::login::log_in))
        .route("/logout", post(routes::login::log_out))
        .route("/openapi.json", get(openapi::serve))
        .method_not_allowed_fallback(wrong_method)
        .fallback(routes::explorer::serve);
    let router = router.layer(from_fn_with_state(api.clone(), auth::every));
    // Outermost, so that a page that may call also hears why it was refused.
    let router = if settings.origins.is_empty() {
        router
    } else {
        router.layer(cors(settings))
    };
    router.with_state(api.clone())
}

pub(crate) async fn wrong_method(method: Method, uri: Uri) -> Problem {
    Problem::new(WRONG_METHOD, format!("'{}' does not take {method}", uri.path()))
}

/// What browsers ask before pages of the listed sites may call.
fn cors(settings: &Settings) -> CorsLayer {
    let origins = settings
        .origins
        .iter()
        .filter_map(|origin| HeaderValue::from_str(origin).ok());
    let last_event = HeaderName::from_static("last-event-id");
    let notes = ["quipu-height", "quipu-version"].map(HeaderName::from_static);
    CorsLayer::new()
        .allow_origin(AllowOrigin::list(origins))
        .allow_methods([Method::GET, Method::POST])
        .allow_headers([header::AUTHORIZATION, header::CONTENT_TYPE, header::ACCEPT, last_event])
        .expose_headers(notes.into_iter().chain([header::RETRY_AFTER]).collect::<Vec<_>>())
        .max_age(CORS_AGE)
}
