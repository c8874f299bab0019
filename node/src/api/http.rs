//! The node's HTTP API and web explorer, for clients that do not use QUIC.
//!
//! Requests go through [`ClientService`], so they get the same admission checks, linearizable reads and quotas as QUIC
//! clients. HTTP has its own threads with a lower priority than consensus and execution, so read load does not slow
//! down writes. The node never signs for a client.
//!
//! Each resource has its own module. `AccessControl` decides who may call, `ClientLimits` enforces the quotas of
//! each address, the listener enforces timeouts, and `Subscriptions` notifies event streams of new blocks.
//!
//! Invariants:
//! - No route takes a lock that consensus waits for.
//! - A large response counts against its client's memory quota until it has been sent.

mod accept;
mod asset_records;
pub(crate) mod auth;
mod block_cache;
mod certificate;
mod changes;
mod cursor;
mod event_filter;
mod explanation;
mod freshness;
mod hash_index;
mod instruction;
mod last_event;
mod link_state;
mod memberships;
mod names;
mod openapi;
mod operation;
mod params;
mod policies;
pub mod routes;
mod rule_lists;
mod senders;
mod spec;
mod stall;
mod step;
mod subscriptions;
mod time;
pub mod view;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, Uri, header};
use axum::middleware::{from_fn_with_state, map_response};
use axum::response::Response;
use axum::routing::{get, post};
use quipu_client::protocol::{ExtendedRequestBody, RequestBody, ResponseBody};
use quipu_crypto::id::NetworkId;
use quipu_crypto::key::SecretKey;
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tower_http::cors::{AllowOrigin, CorsLayer};

use self::auth::AccessControl;
use self::block_cache::BlockCache;
use self::hash_index::BlockHashIndex;
pub use self::instruction::instructions_json;
#[doc(hidden)]
pub use self::openapi::{document as node_document, exact_key_parameter};
pub use self::operation::{operations_json, outlines_json};
#[doc(hidden)]
pub use self::params::Params;
use self::rule_lists::RuleListCache;
use self::subscriptions::Subscriptions;
use super::peer_statuses::PeerStatusCache;
use crate::api::service::ClientService;
use crate::archive::MAX_WAITING_READS;
#[doc(hidden)]
pub use crate::compat::in_http::*;
use crate::config::Proxy;
use crate::config::http::HttpSettings;
use crate::diagnostics::request_ids::{REQUEST_ID, TRACEPARENT};
pub use crate::server::HttpError;
use crate::server::access::note_routes;
use crate::server::client_limits::{ClientAddr, ClientLimits, MemoryReservation};
use crate::server::credentials::Credentials;
use crate::server::listener::{self, bind_listener, connection_limit};
use crate::server::problem::{Problem, WRONG_METHOD};
use crate::threads::panics::guard_task;
use crate::threads::pools::start_http_runtime;

/// Maximum number of blocking threads. With the workers, it bounds the requests that wait for the disk at the same time.
const MAX_BLOCKING_THREADS: usize = 16;
/// How long a request waits for the certificate that its proof needs, and the polling interval. A certificate is
/// normally complete and stored soon after its block.
const PROOF_TIMEOUT: Duration = Duration::from_secs(1);
const PROOF_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a browser may cache a CORS preflight response.
const CORS_MAX_AGE: Duration = Duration::from_secs(600);

/// The response header with the network id, by which a client notices a URL of another ledger.
const NETWORK_HEADER: &str = "quipu-network";

/// The identity of the node and its network, which the API needs in addition to the client service.
pub struct HttpNodeInfo {
    /// The network id.
    pub network: NetworkId,
    /// The name of the network.
    pub name: String,
    /// The node's key, with which it requests the status of the other nodes.
    pub key: SecretKey,
}

/// What a route returns.
type ApiResult = Result<Response, Problem>;

/// A shared handle to the state of all routes.
#[derive(Clone)]
struct Api(Arc<ApiState>);

struct ApiState {
    node_info: HttpNodeInfo,
    access: AccessControl,
    limits: Arc<ClientLimits>,
    service: Arc<ClientService>,
    blocks: BlockCache,
    subscriptions: Arc<Subscriptions>,
    /// Ends the event streams when this node has stopped following the chain.
    stalls: watch::Sender<()>,
    peer_statuses: PeerStatusCache,
    hashes: BlockHashIndex,
    /// A single permit for long scans of the chain, so that they run one at a time.
    scan_permit: Semaphore,
    /// The same for scans of pruned blocks, so that a slow archive does not delay the other scans.
    archive_scan_permit: Semaphore,
    rule_lists: RuleListCache,
    /// Limits how many requests evaluate rules at once.
    trial_permits: Semaphore,
}

impl Deref for Api {
    type Target = ApiState;

    fn deref(&self) -> &ApiState {
        &self.0
    }
}

impl FromRequestParts<Self> for Api {
    type Rejection = Infallible;

    async fn from_request_parts(_: &mut Parts, api: &Self) -> Result<Self, Infallible> {
        Ok(api.clone())
    }
}

impl FromRequestParts<Api> for MemoryReservation {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, Problem> {
        let client = ClientAddr::from_request_parts(parts, api).await?;
        Ok(api.limits.new_reservation(client))
    }
}

impl Api {
    fn new(
        settings: &HttpSettings,
        credentials: Credentials,
        node_info: HttpNodeInfo,
        service: Arc<ClientService>,
    ) -> Self {
        let limits = ClientLimits::new(connection_limit(settings.max_connections), settings.requests_per_second);
        let executed = *service.status.watch_executed().borrow();
        Self(Arc::new(ApiState {
            access: AccessControl::new(settings, credentials),
            limits: Arc::new(limits),
            blocks: BlockCache::new(Arc::clone(&service)),
            subscriptions: Arc::new(Subscriptions::new(executed)),
            stalls: watch::Sender::new(()),
            peer_statuses: PeerStatusCache::new(node_info.key.clone(), routes::network::STATUS_PERIOD),
            hashes: BlockHashIndex::default(),
            scan_permit: Semaphore::new(1),
            archive_scan_permit: Semaphore::new(1),
            rule_lists: RuleListCache::default(),
            trial_permits: Semaphore::new(routes::rule_trial::MAX_CONCURRENT_TRIALS),
            node_info,
            service,
        }))
    }

    /// Sends a request to the client service, and converts `Unavailable` into a problem.
    async fn call(&self, request: RequestBody) -> Result<ResponseBody, Problem> {
        available(self.service.handle_request(request).await)
    }

    /// Like [`Self::call`], for a request of the later protocol versions.
    async fn call_extended(&self, request: ExtendedRequestBody) -> Result<ResponseBody, Problem> {
        available(self.service.handle_extended_request(request).await)
    }

    /// Requests a proof, and retries for up to [`PROOF_TIMEOUT`] while the certificate that it needs is missing.
    async fn prove(&self, request: RequestBody) -> Result<ResponseBody, Problem> {
        let started = Instant::now();
        loop {
            match self.call(request.clone()).await? {
                ResponseBody::NotCertified if started.elapsed() < PROOF_TIMEOUT => {
                    tokio::time::sleep(PROOF_POLL_INTERVAL).await;
                }
                response => return Ok(response),
            }
        }
    }
}

fn available(response: ResponseBody) -> Result<ResponseBody, Problem> {
    match response {
        ResponseBody::Unavailable(unavailable) => Err(unavailable.into()),
        response => Ok(response),
    }
}

/// A running HTTP API server.
pub struct HttpServer {
    address: SocketAddr,
    subscriptions: Arc<Subscriptions>,
    stop: watch::Sender<bool>,
    listener_task: JoinHandle<()>,
    runtime: Option<Runtime>,
}

impl HttpServer {
    /// Binds the listen address and starts serving on a new runtime, behind `proxy`. TLS files are resolved relative to
    /// `dir`. If `credentials` are given, they are used instead of those in `settings`. After an error, nothing is left
    /// running.
    pub(crate) fn bind(
        settings: &HttpSettings,
        dir: &Path,
        node_info: HttpNodeInfo,
        service: Arc<ClientService>,
        credentials: Option<Credentials>,
        proxy: Proxy,
    ) -> Result<Self, HttpError> {
        let credentials = credentials.map_or_else(|| Credentials::load(dir, settings), Ok)?;
        // Reads that wait for the archive must not use up the threads for local reads.
        let archive_threads = if service.store.has_archive() { MAX_WAITING_READS } else { 0 };
        let runtime =
            start_http_runtime(MAX_BLOCKING_THREADS.saturating_add(archive_threads)).map_err(HttpError::Threads)?;
        let context = runtime.enter();
        let (address, listener) = match bind_listener(settings.listen) {
            Ok(bound) => bound,
            Err(error) => {
                drop(context);
                runtime.shutdown_background();
                return Err(error);
            }
        };
        service.status.http_url.get_or_init(|| settings.browser_url(address));
        let api = Api::new(settings, credentials.clone(), node_info, service);
        let (stop, stopped) = watch::channel(false);
        let subscriptions = Arc::clone(&api.subscriptions);
        runtime.spawn(guard_task("http-stall", stall::detect(api.clone())));
        let announce = Subscriptions::run(api.clone());
        let mut stopping = stopped.clone();
        runtime.spawn(async move {
            tokio::select! {
                () = guard_task("http-events", announce) => {}
                _ = stopping.changed() => {}
            }
        });
        let listener_context = listener::ListenerContext {
            credentials,
            proxy,
            limits: Arc::clone(&api.limits),
            access_log: api.service.status.access_log.clone(),
            router: router(settings, &api),
        };
        let serving = runtime.spawn(listener::serve(listener, listener_context, stopped));
        drop(context);
        Ok(Self { address, subscriptions, stop, listener_task: serving, runtime: Some(runtime) })
    }

    /// The address that the server is bound to.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting connections, ends the event streams, and waits briefly for responses in progress.
    pub async fn close(mut self) {
        self.subscriptions.close();
        let _already_stopped = self.stop.send(true);
        let _join_result = (&mut self.listener_task).await;
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            listener::shut_down(runtime, self.stop.clone());
        }
    }
}

fn router(settings: &HttpSettings, api: &Api) -> Router {
    let ledger = Router::new()
        .route("/v1/transactions", post(routes::transactions::submit).get(routes::search::by_id_prefix))
        .route("/v1/transactions/{id}", get(routes::transactions::get))
        .route("/v1/transactions/{id}/receipt", get(routes::transactions::receipt))
        .route("/v1/activity", get(routes::activity::list))
        .route("/v1/blocks", get(routes::blocks::list))
        .route("/v1/blocks/{block}", get(routes::blocks::get))
        .route("/v1/state/{namespace}", get(routes::state::list))
        .route("/v1/state/{namespace}/{*key}", get(routes::state::get))
        .route("/v1/history/{namespace}/{*key}", get(routes::history::history))
        .route("/v1/proof/{namespace}/{*key}", get(routes::state::proof))
        .route("/v1/owners/{namespace}/{*key}", get(routes::owners::get))
        .route("/v1/assets", get(routes::assets::find))
        .route("/v1/assets/{namespace}", get(routes::assets::list))
        .route("/v1/assets/{namespace}/{asset}", get(routes::assets::get))
        .route("/v1/assets/{namespace}/{asset}/accounts", get(routes::accounts::list))
        .route("/v1/assets/{namespace}/{asset}/accounts/{account}", get(routes::accounts::get))
        .route("/v1/assets/{namespace}/{asset}/accounts/{account}/statement", get(routes::statement::get))
        .route("/v1/assets/{namespace}/{asset}/allowances", get(routes::allowances::list))
        .route("/v1/assets/{namespace}/{asset}/holds", get(routes::accounts::holds))
        .route("/v1/instructions/{namespace}/{owner}/{id}", get(routes::instructions::get))
        .route("/v1/rules/{namespace}", get(routes::rules::get))
        // `try` is also a valid name of a namespace.
        .route("/v1/rules/try", post(routes::rule_trial::post).get(routes::rules::get))
        .route("/v1/links", get(routes::links::list))
        .route("/v1/intents", get(routes::intents::list))
        .route("/v1/intents/{id}", get(routes::intents::get))
        .route("/v1/shards/{namespace}", get(routes::shards::get))
        .route("/v1/shards/{namespace}/keys", get(routes::shards::keys))
        .route("/v1/governance", get(routes::governance::get))
        .route("/v1/governance/history", get(routes::governance_history::list))
        .route("/v1/network", get(routes::network::network))
        .route("/v1/nodes", get(routes::network::nodes))
        .route("/v1/status", get(routes::network::status))
        .route("/v1/events", get(routes::events::follow))
        .route_layer(from_fn_with_state(api.clone(), auth::require_token));
    let router = ledger
        .route("/login", post(routes::login::log_in))
        .route("/logout", post(routes::login::log_out))
        .route("/openapi.json", get(openapi::serve))
        .method_not_allowed_fallback(wrong_method)
        .fallback(routes::explorer::serve);
    let router = router.layer(from_fn_with_state(api.clone(), auth::check_request));
    let network =
        HeaderValue::try_from(api.node_info.network.to_string()).expect("hex digits are a valid header value");
    let router = router.layer(map_response(move |mut response: Response| {
        response.headers_mut().insert(NETWORK_HEADER, network.clone());
        std::future::ready(response)
    }));
    // CORS is the outermost layer, so that an allowed origin can also read error responses.
    let router = if settings.origins.is_empty() { router } else { router.layer(cors(settings)) };
    let router = router.with_state(api.clone());
    if api.service.status.access_log.is_some() { note_routes(router) } else { router }
}

pub(crate) async fn wrong_method(method: Method, uri: Uri) -> Problem {
    Problem::new(WRONG_METHOD, format!("'{}' does not support {method}", uri.path()))
}

/// The CORS policy for the configured origins.
fn cors(settings: &HttpSettings) -> CorsLayer {
    let origins = settings.origins.iter().filter_map(|origin| HeaderValue::from_str(origin).ok());
    // Tracing libraries send `tracestate` along with `traceparent`.
    let [last_event, trace_state] = ["last-event-id", "tracestate"].map(HeaderName::from_static);
    let exposed = ["quipu-height", "quipu-version", "quipu-in-doubt", "quipu-discloses", NETWORK_HEADER]
        .map(HeaderName::from_static);
    CorsLayer::new()
        .allow_origin(AllowOrigin::list(origins))
        .allow_methods([Method::GET, Method::POST])
        .allow_headers([
            header::AUTHORIZATION,
            header::CONTENT_TYPE,
            header::ACCEPT,
            last_event,
            REQUEST_ID,
            TRACEPARENT,
            trace_state,
        ])
        .expose_headers(exposed.into_iter().chain([header::RETRY_AFTER, REQUEST_ID, TRACEPARENT]).collect::<Vec<_>>())
        .max_age(CORS_MAX_AGE)
}
