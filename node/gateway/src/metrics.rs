//! The gateway's Prometheus metrics.
//!
//! Invariant: no label has text from a request. So callers cannot add series, and the page names no caller or namespace.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use parking_lot::Mutex;
use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use quipu_node::server::metrics::CONTENT_TYPE;
use tower::Service as _;

use crate::auth_log::{self, AuthLog, Origin};
use crate::state::Gateway;

/// The upper bounds of the buckets of durations, in seconds.
const BUCKETS: [f64; 13] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 30.0];

type Label<T> = [(&'static str, T); 1];

/// The counts and durations of answered requests.
pub(crate) struct Metrics {
    requests: Family<(Label<&'static str>, Label<u16>), Counter>,
    durations: Family<Label<&'static str>, Histogram>,
    auth_log: Mutex<AuthLog>,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        Self {
            requests: Family::default(),
            durations: Family::new_with_constructor(|| Histogram::new(BUCKETS)),
            auth_log: Mutex::default(),
        }
    }

    pub(crate) fn render(&self, gateway: &Gateway) -> Result<String, fmt::Error> {
        let mut registry = Registry::with_prefix("quipu_gateway");
        registry.register("requests", "Answered requests", self.requests.clone());
        let help = "Time from the head of a request to the head of its answer";
        registry.register("request_duration_seconds", help, self.durations.clone());
        let max_writes = usize::from(gateway.settings.max_connections);
        for (name, help, value) in [
            (
                "writes_in_progress",
                "Writes and private reads in progress",
                max_writes.saturating_sub(gateway.writes.available_permits()),
            ),
            (
                "store_failing",
                "1 if the store or the namespace of idempotency keys is unusable",
                gateway.deliveries.is_failing().into(),
            ),
            (
                "certificate_stale",
                "1 if the TLS files are unusable, so that an earlier certificate is served",
                gateway.listener.has_stale_certificate().into(),
            ),
        ] {
            registry.register(name, help, ConstGauge::new(value));
        }
        if let Some(log) = gateway.listener.access_log() {
            let help = "1 if the access log cannot be written, so that requests are refused";
            registry.register("access_log_failing", help, ConstGauge::new(usize::from(log.is_failing())));
            let help = "Requests whose lines could not be written to the access log";
            registry.register("access_log_lost_requests", help, ConstCounter::new(log.lost_requests()));
        }
        let mut page = String::new();
        text::encode(&mut page, &registry)?;
        Ok(page)
    }

    /// The answer to `GET /metrics`.
    pub(crate) fn response(&self, gateway: &Gateway) -> Response {
        match self.render(gateway) {
            Ok(page) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], page).into_response(),
            Err(fmt::Error) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        }
    }
}

/// Routes a request, counts and times it, and logs a failed authentication.
pub(crate) async fn record(
    metrics: Arc<Metrics>,
    request: Request,
    mut router: Router,
) -> Result<Response, Infallible> {
    let kind = [("kind", kind_of(request.method(), request.uri().path()))];
    let started = Instant::now();
    let origin = Origin::of(&request);
    let mut response = router.call(request).await?;
    if response.status() == StatusCode::UNAUTHORIZED {
        response = Box::pin(auth_log::record(&metrics.auth_log, origin, response)).await;
    }
    let status = [("status", response.status().as_u16())];
    metrics.requests.get_or_create(&(kind, status)).inc();
    metrics.durations.get_or_create(&kind).observe(started.elapsed().as_secs_f64());
    Ok(response)
}

fn kind_of(method: &Method, path: &str) -> &'static str {
    match (path.strip_prefix("/v1/"), method.is_safe()) {
        (None, _) => "other",
        (Some("events"), true) => "events",
        (Some(route), true) if route.starts_with("private/") => "private_read",
        (Some(route), false) if route.starts_with("private/") => "private_write",
        (Some(_), true) => "read",
        (Some(_), false) => "write",
    }
}
