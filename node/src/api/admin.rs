//! The admin HTTP server, configured by `[operations]` in `node.toml`.
//!
//! | Route | Response |
//! | --- | --- |
//! | `GET /livez` | 200, or 503 with the failing check if the node should be restarted |
//! | `GET /readyz` | 200, or 503 with the failing check if clients should use another node |
//! | `GET /version` | The program's version, the store's format and the protocol levels |
//! | `GET /metrics` | The metrics in [`metrics::CATALOGUE`], as OpenMetrics text |
//! | `GET`, `PUT /log` | The log filter. Changing it requires a token or a local connection |
//!
//! The server is not on the path of a transaction. It has the same listener, tokens and error format as [`http`].

pub mod archive_peer;
pub mod health;
pub mod metrics;
#[doc(hidden)] // For `quipu doctor`.
pub mod signers;
pub mod systemd;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use quipu_crypto::id::Height;
use quipu_ledger::governance::Level;
use serde_json::{Value, json};
use tokio::sync::watch;

use self::health::{FailedCheck, Health};
use crate::api::http;
use crate::api::http::auth::AccessControl;
use crate::config::{AdminConfig, Proxy};
use crate::server::client_limits::{ClientAddr, ClientLimits};
use crate::server::credentials::Credentials;
use crate::server::metrics::{CONTENT_TYPE, MAX_CONNECTIONS};
use crate::server::problem::{INTERNAL, Problem, ProblemType};
use crate::server::{HttpError, body, listener};
use crate::telemetry::logging::{LogFilter, MAX_FILTER_BYTES};
use crate::telemetry::version::VERSION;

/// Maximum number of requests per second from one client address.
const MAX_REQUESTS_PER_SECOND: u32 = 100;

const ROUTE_NOT_FOUND: ProblemType = (
    "no_route",
    StatusCode::NOT_FOUND,
    "The route does not exist",
    "this server has /livez, /readyz, /version, /metrics and /log; the ledger API is at the address under \
     [http]",
);
const INVALID_LOG_FILTER: ProblemType = (
    "log_filter",
    StatusCode::BAD_REQUEST,
    "Invalid log filter",
    "use a level, such as info, or levels by module, such as info,quipu_node=debug",
);

/// The running admin server. Dropping it stops the server.
pub struct AdminServer {
    address: SocketAddr,
    _stops_when_dropped: watch::Sender<bool>,
}

/// The state shared by the request handlers.
#[derive(Clone)]
struct AdminState {
    health: Health,
    logs: LogFilter,
    access: Arc<AccessControl>,
    limits: Arc<ClientLimits>,
}

impl AdminServer {
    /// Starts the server, or returns `None` if `config` has no listen address. Relative paths are resolved against the
    /// node directory `dir`.
    ///
    /// # Errors
    /// If the address cannot be bound, or the TLS certificate or key cannot be used.
    pub fn start(config: &AdminConfig, dir: &Path, health: Health, logs: LogFilter) -> Result<Option<Self>, HttpError> {
        Self::start_with(config, dir, health, logs, None)
    }

    /// Like [`Self::start`]. If `credentials` are given, they are used instead of those in `config`.
    pub(crate) fn start_with(
        config: &AdminConfig,
        dir: &Path,
        health: Health,
        logs: LogFilter,
        credentials: Option<Credentials>,
    ) -> Result<Option<Self>, HttpError> {
        let Some(settings) = config.listener() else {
            return Ok(None);
        };
        let credentials = credentials.map_or_else(|| Credentials::load(dir, &settings), Ok)?;
        let (address, listener) = listener::bind_listener(settings.listen)?;
        let state = AdminState {
            health,
            logs,
            access: Arc::new(AccessControl::new(&settings, credentials.clone())),
            limits: Arc::new(ClientLimits::new(MAX_CONNECTIONS, MAX_REQUESTS_PER_SECOND)),
        };
        let (stop, stopped) = watch::channel(false);
        let context = listener::ListenerContext {
            credentials,
            proxy: Proxy::default(),
            limits: Arc::clone(&state.limits),
            access_log: None,
            router: routes(state),
        };
        tokio::spawn(listener::serve(listener, context, stopped));
        tracing::info!(%address, "admin server listening");
        Ok(Some(Self { address, _stops_when_dropped: stop }))
    }

    /// The address that the server is bound to.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }
}

fn routes(state: AdminState) -> Router {
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/version", get(version))
        .route("/metrics", get(metrics))
        .route("/log", get(get_filter).put(set_filter))
        .fallback(not_found)
        .method_not_allowed_fallback(http::wrong_method)
        .layer(from_fn_with_state(state.clone(), rate_limit))
        .with_state(state)
}

async fn not_found() -> Problem {
    Problem::new(ROUTE_NOT_FOUND, "this is the admin server, not the ledger API")
}

/// Middleware that applies the per-address rate limit before any handler runs.
async fn rate_limit(State(state): State<AdminState>, client: ClientAddr, request: Request, next: Next) -> Response {
    match state.limits.check_rate(client) {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    }
}

async fn livez(State(state): State<AdminState>) -> Response {
    health_response("alive", state.health.alive(), &[])
}

async fn readyz(State(state): State<AdminState>) -> Response {
    health_response("ready", state.health.ready().await, &state.health.warnings())
}

/// Builds a health response: 200, or 503 with the failing check and its reason in the JSON body.
fn health_response(check_name: &str, result: Result<(), FailedCheck>, warnings: &[FailedCheck]) -> Response {
    let (status, mut body) = match result {
        Ok(()) => (StatusCode::OK, json!({check_name: true})),
        Err(FailedCheck { part, reason }) => {
            let body = json!({check_name: false, "part": part, "reason": reason});
            (StatusCode::SERVICE_UNAVAILABLE, body)
        }
    };
    if let Some(body) = body.as_object_mut().filter(|_| !warnings.is_empty()) {
        let warning = |FailedCheck { part, reason }: &FailedCheck| json!({"part": part, "reason": reason});
        body.insert("warnings".to_owned(), warnings.iter().map(warning).collect());
    }
    json_response(status, &body)
}

fn json_response(status: StatusCode, body: &Value) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}

async fn version(State(state): State<AdminState>) -> Response {
    let running = state.health.running();
    let version = json!({
        "program": "quipu-node",
        "version": VERSION,
        "engine": running.map(|node| node.status.engine().name()),
        "store_format": state.health.store_format(),
        "chain_level": running.map(|node| node.chain_level().0),
        "required_level": running.map(|node| node.store.level_at(Height::MAX).0),
        "highest_level": Level::HIGHEST.0,
    });
    json_response(StatusCode::OK, &version)
}

async fn metrics(State(state): State<AdminState>) -> Result<Response, Problem> {
    let ready = state.health.ready().await;
    // Collecting metrics reads files and queries RocksDB, which must not block the network threads.
    let rendered = tokio::task::spawn_blocking(move || metrics::render(&state.health, &ready)).await;
    let failed = |error: String| Problem::new(INTERNAL, error);
    let text = rendered.map_err(|error| failed(error.to_string()))?;
    let text = text.map_err(|error| failed(error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response())
}

async fn get_filter(State(state): State<AdminState>) -> Response {
    json_response(StatusCode::OK, &json!({"filter": state.logs.current()}))
}

async fn set_filter(
    State(state): State<AdminState>,
    client: ClientAddr,
    request: Request,
) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let caller = state.access.authorise_write(client, &head)?;
    let text = read_filter_body(body).await?;
    let before = state.logs.current();
    let set = state.logs.set(text.trim());
    set.map_err(|error| Problem::new(INVALID_LOG_FILTER, error.to_string()))?;
    tracing::warn!(who = caller, before, now = state.logs.current(), "log filter changed");
    Ok(get_filter(State(state)).await)
}

async fn read_filter_body(body: Body) -> Result<String, Problem> {
    let bytes = body::read_with(body, MAX_FILTER_BYTES, |_| Ok(())).await?;
    String::from_utf8(bytes).map_err(|error| Problem::new(INVALID_LOG_FILTER, error.to_string()))
}
