//! The lines of HTTP requests in the access log.
//!
//! The listener begins and finishes each line, so no route or refusal can escape it. In between, [`note_routes`] adds
//! the route and its parameters, and the handlers add the caller and the keys of a body through [`CurrentAccess`].
//!
//! Invariant: a caller may put a token anywhere, so only the parts of a request that select data are logged: the
//! parameters in the path of a known route, and [`QUERY_PARAMETERS`]. They are not cut, because padding could then hide
//! them. The limit on a request's head bounds them.

use std::net::{IpAddr, SocketAddr};

use axum::Router;
use axum::extract::{MatchedPath, Request};
use axum::http::StatusCode;
use axum::middleware::map_request;
use axum::response::{IntoResponse as _, Response};

use super::problem::{Problem, ProblemType};
use super::{RequestIds, url};
use crate::telemetry::access_log::{Access, AccessLine, AccessLog, CurrentAccess};

/// The query parameters that select what is read.
pub(crate) const QUERY_PARAMETERS: [&str; 21] = [
    "account",
    "after",
    "asset",
    "at",
    "before",
    "buckets",
    "end",
    "from",
    "limit",
    "member",
    "name",
    "namespace",
    "only",
    "owner",
    "prefix",
    "reverse",
    "shard",
    "since",
    "status",
    "time",
    "until",
];
/// These are answered even if their lines are lost. A restart would not free the disk, and the metrics report it.
const MONITORING_PATHS: [&str; 2] = ["/livez", "/metrics"];
/// Any other method is logged as `OTHER`. It is a caller's text, and could pose as an operation such as `gap`.
const METHODS: [&str; 7] = ["DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT"];

const LOG_FAILING: ProblemType = (
    "unavailable",
    StatusCode::SERVICE_UNAVAILABLE,
    "Temporarily unavailable",
    "try another server; the operator of this one finds the cause in its log",
);
const ANSWER_WITHHELD: ProblemType = (
    "outcome_unknown",
    StatusCode::SERVICE_UNAVAILABLE,
    "The outcome is not known yet",
    "the request may have had its effect; repeat it with the same signed transaction or Idempotency-Key",
);

/// An HTTP request on a listener that has an access log.
pub(super) struct HttpAccess {
    access: Access,
    is_monitoring: bool,
    may_have_effect: bool,
}

impl HttpAccess {
    /// `client` is the address that a trusted proxy has forwarded, or else that of `peer`.
    pub(super) fn begin(
        log: &AccessLog,
        peer: SocketAddr,
        client: IpAddr,
        ids: &RequestIds,
        request: &Request,
    ) -> Self {
        let access = log.begin("http", peer);
        let mut line = access.line();
        if client != peer.ip().to_canonical() {
            line.set("forwarded_for", client);
        }
        for (name, id) in [("request_id", ids.request_id()), ("trace_id", ids.trace_id())] {
            if let Some(id) = id {
                line.set(name, id);
            }
        }
        line.set("operation", method(request));
        drop(line);
        Self {
            access,
            is_monitoring: MONITORING_PATHS.contains(&request.uri().path()),
            may_have_effect: !request.method().is_safe(),
        }
    }

    /// Returns the response once its line is written, or else a 503.
    pub(super) async fn serve(self, respond: impl Future<Output = Response>) -> Response {
        let Self { access, is_monitoring, may_have_effect } = self;
        let is_refused = access.is_log_failing() && !is_monitoring;
        let response = if is_refused { unavailable(LOG_FAILING) } else { access.share().scope(respond).await };
        let status = response.status();
        access.line().set_number("status", status.as_u16().into());
        let queued = access.finish(if status.as_u16() < 400 { "ok" } else { "refused" });
        if is_refused || is_monitoring || queued.wait().await {
            return response;
        }
        unavailable(if may_have_effect { ANSWER_WITHHELD } else { LOG_FAILING })
    }
}

/// Logs a request whose head was malformed or too large, and so never reached a route.
pub(super) fn log_unparsed(log: &AccessLog, peer: SocketAddr) {
    let access = log.begin("http", peer);
    access.line().set("operation", "malformed");
    access.finish("refused");
}

/// Makes `router` add the route and its parameters to each line. Apply it last, so that it precedes every refusal.
pub fn note_routes(router: Router) -> Router {
    router.layer(map_request(async |request: Request| {
        if let Some(route) = request.extensions().get::<MatchedPath>() {
            CurrentAccess::note(|line| describe(route.as_str(), &request, line));
        }
        request
    }))
}

fn unavailable(kind: ProblemType) -> Response {
    Problem::new(kind, "the server cannot write its access log").with_retry_after(1000).into_response()
}

fn method(request: &Request) -> &'static str {
    METHODS.into_iter().find(|known| *known == request.method().as_str()).unwrap_or("OTHER")
}

/// Adds the route and its parameters. If a parameter is repeated or badly encoded, the route refuses the request.
fn describe(route: &str, request: &Request, line: &mut AccessLine) {
    line.set("operation", format_args!("{} {}", method(request), route.replace('*', "")));
    let mut exact_key = None;
    for (name, value) in url::query_fields(request.uri()) {
        let name = url::decode_query(name);
        if name == url::EXACT_KEY.as_bytes() {
            exact_key = Some(url::decode_query(value));
        } else if let Some(name) = QUERY_PARAMETERS.iter().find(|known| known.as_bytes() == name) {
            line.set_target(name, url::decode_query(value));
        }
    }
    // The path comes second, so that the query cannot replace its namespace. Its last parameter takes all that is left.
    let segments = request.uri().path().splitn(route.split('/').count(), '/');
    for (pattern, segment) in route.split('/').zip(segments) {
        match pattern.strip_prefix('{').map(|name| name.trim_matches(['*', '}'])) {
            Some("key") if segment == "-" => line.set_target("key", exact_key.as_deref().unwrap_or(b"-")),
            // Of the keys, only that of an owner can be written as `=.` or `=..`.
            Some("key") if !route.starts_with("/v1/owners/") => line.set_target("key", url::decode_path(segment)),
            Some(name) => line.set_target(name, url::decode_dotted(segment)),
            None => {}
        }
    }
    if let Some(id) = request.headers().get("last-event-id").filter(|_| route == "/v1/events") {
        line.set_target("last_event_id", id);
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::routing::get;
    use serde_json::{Value, json};
    use tower::ServiceExt as _;

    use super::*;

    async fn send(log: &AccessLog, method: &str, uri: &str, handled: impl FnOnce()) -> Response {
        let request = Request::builder().method(method).uri(uri).body(Body::empty()).unwrap();
        let peer: SocketAddr = "127.0.0.1:1".parse().unwrap();
        let access = HttpAccess::begin(log, peer, peer.ip(), &RequestIds::default(), &request);
        let routes = ["/v1/state/{namespace}", "/v1/state/{namespace}/{*key}", "/v1/owners/{namespace}/{*key}"];
        let routes = routes.into_iter().chain(["/livez"]);
        let router = note_routes(routes.fold(Router::new(), |router, path| router.route(path, get("data"))));
        let respond = async {
            handled();
            router.oneshot(request).await.unwrap()
        };
        access.serve(respond).await
    }

    #[tokio::test]
    async fn a_line_has_what_selects_the_data_and_nothing_else_of_the_url() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = AccessLog::open(file.path()).unwrap();
        let padded = format!("{}7", "0".repeat(5_000));
        for (uri, target) in [
            ("/v1/state/n/a/b%2F+?access_token=secret&secret", json!({"namespace": "n", "key": "a/b/+"})),
            ("/v1/state/n/-?%65xact_key=%ff+", json!({"namespace": "n", "key": {"hex": "ff20"}})),
            ("/v1/state/n/k?exact_key=x&namespace=x&key=x", json!({"namespace": "n", "key": "k"})),
            (&format!("/v1/state/n?prefix=p&at={padded}"), json!({"namespace": "n", "prefix": "p", "at": padded})),
            ("/v1/owners/=./=..", json!({"namespace": ".", "key": ".."})),
            ("/v1/owners/n/%3D.", json!({"namespace": "n", "key": "=."})),
            ("/v1/state/n/=.", json!({"namespace": "n", "key": "=."})),
            ("/v1/secret?prefix=secret", Value::Null),
        ] {
            let status = send(&log, "GET", uri, || {}).await.status();
            let text = std::fs::read_to_string(file.path()).unwrap();
            let line: Value = serde_json::from_str(text.lines().next_back().unwrap()).unwrap();
            assert_eq!(json!([line["target"], line["status"]]), json!([target, status.as_u16()]));
            assert!(!text.contains("secret"), "{text}");
        }
    }

    #[tokio::test]
    async fn a_method_cannot_pose_as_another_operation() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = AccessLog::open(file.path()).unwrap();
        send(&log, "gap", "/unknown", || {}).await;
        let line: Value = serde_json::from_slice(&std::fs::read(file.path()).unwrap()).unwrap();
        assert_eq!(line["operation"], "OTHER");
    }

    #[tokio::test]
    async fn without_its_line_a_response_is_withheld_and_later_requests_are_not_handled() {
        for (method, first_code) in [("GET", "unavailable"), ("PUT", "outcome_unknown")] {
            let dir = tempfile::tempdir().unwrap();
            let log = AccessLog::open(&dir.path().join("log")).unwrap();
            let code = async |response: Response| {
                let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
                serde_json::from_slice::<Value>(&body).unwrap()["code"].clone()
            };
            let first = send(&log, method, "/v1/state/n/k", || dir.close().unwrap()).await;
            assert_eq!(code(first).await, first_code);
            let second = send(&log, method, "/v1/state/n/k", || panic!("it was handled")).await;
            assert_eq!(code(second).await, "unavailable");
            assert_eq!(send(&log, "GET", "/livez", || {}).await.status(), StatusCode::OK);
        }
    }
}
