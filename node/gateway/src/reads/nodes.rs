//! Sends a read to the HTTP API of one ledger, and fails over between its nodes.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use quipu_crypto::id::NetworkId;
use quipu_node::server::{MemoryReservation, Problem, RequestIds};
use reqwest::Client;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::target::Target;

/// How long a node may take for an answer, and for one that waits for a transaction, which takes up to 30 seconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const WAITING_ANSWER_TIMEOUT: Duration = Duration::from_secs(40);
/// For this long, the nodes are tried again while one of them reports that it has no leader.
const ELECTION_WAIT: Duration = Duration::from_secs(10);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);
const RELAYED_HEADERS: [&str; 5] = ["content-type", "retry-after", "quipu-height", "quipu-version", "quipu-in-doubt"];

type Failure = Box<dyn Error + Send + Sync>;

/// The nodes of one ledger.
pub(super) struct Nodes {
    pub(super) network: NetworkId,
    client: Client,
    nodes: Vec<Node>,
    /// The index of the node that is asked first: the last one that gave a final answer.
    preferred: AtomicUsize,
    /// The section of the configuration that names these nodes.
    section: String,
}

struct Node {
    url: String,
    /// Whether it has shown, since its last failure, that it belongs to the right network.
    is_identified: AtomicBool,
}

/// A node's result or problem.
pub(super) struct Answer {
    pub(super) status: StatusCode,
    headers: HeaderMap,
    pub(super) body: Vec<u8>,
    /// In place of the body, if the answer is a stream of events.
    pub(super) stream: Option<OpenStream>,
}

pub(super) struct OpenStream {
    pub(super) response: reqwest::Response,
    node: usize,
}

impl Nodes {
    pub(super) fn new(network: NetworkId, client: &Client, urls: &[String], section: String) -> Arc<Self> {
        let node = |url: &String| Node { url: url.clone(), is_identified: AtomicBool::new(false) };
        Arc::new(Self {
            network,
            client: client.clone(),
            nodes: urls.iter().map(node).collect(),
            preferred: AtomicUsize::new(0),
            section,
        })
    }

    pub(super) fn urls(&self) -> impl Iterator<Item = &String> {
        self.nodes.iter().map(|node| &node.url)
    }

    /// Makes later requests start at the node after that of `stream`.
    pub(super) fn leave(&self, stream: &OpenStream) {
        self.preferred.store(stream.node.saturating_add(1), Ordering::Relaxed);
    }

    /// The first answer that another node would not improve on, or else the last one. The caller's memory quota limits
    /// its size.
    pub(super) async fn fetch(&self, target: &Target, memory: &mut MemoryReservation) -> Result<Answer, Problem> {
        target.check()?;
        let started = Instant::now();
        let patience = if target.has_parameter("wait") { WAITING_ANSWER_TIMEOUT } else { ANSWER_TIMEOUT };
        loop {
            let mut last = None;
            let mut lacks_leader = false;
            let mut causes = Vec::new();
            let order = self.nodes.iter().enumerate().cycle().skip(self.preferred.load(Ordering::Relaxed));
            for (index, node) in order.take(self.nodes.len()) {
                let attempt = timeout(patience, self.ask(index, node, target, memory)).await;
                match attempt.unwrap_or_else(|_| Err("no answer in time".into())) {
                    Ok(answer) if answer.is_final() => {
                        self.preferred.store(index, Ordering::Relaxed);
                        return Ok(answer);
                    }
                    Ok(answer) => {
                        lacks_leader |= answer.field("code") == "no_leader";
                        last = Some(answer);
                    }
                    Err(error) => {
                        node.is_identified.store(false, Ordering::Relaxed);
                        causes.push(format!("{}: {}", node.url, root_cause(&*error)));
                    }
                }
            }
            if !lacks_leader || started.elapsed() >= ELECTION_WAIT {
                return last.ok_or_else(|| self.unreachable(&causes));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn unreachable(&self, causes: &[String]) -> Problem {
        let cause = if causes.is_empty() { "no `urls` are set".to_owned() } else { causes.join("; ") };
        unavailable(format!("{cause}; see [{}] in the gateway's configuration, which is read at start", self.section))
    }

    async fn ask(
        &self,
        index: usize,
        node: &Node,
        target: &Target,
        memory: &mut MemoryReservation,
    ) -> Result<Answer, Failure> {
        if !node.is_identified.load(Ordering::Relaxed) {
            let status = self.send(index, node, &Target::fixed("/v1/status"), memory).await?;
            if !status.is_final() {
                return Ok(status);
            }
            if status.field("network") != self.network.to_string().as_str() {
                return Err(format!("it is not a node of network {}", self.network).into());
            }
            node.is_identified.store(true, Ordering::Relaxed);
        }
        if target.may_lag() {
            // Any linearizable read makes the node catch up.
            let barrier = self.send(index, node, &Target::fixed("/v1/governance"), memory).await?;
            if !barrier.is_final() {
                return Ok(barrier);
            }
        }
        self.send(index, node, target, memory).await
    }

    async fn send(
        &self,
        index: usize,
        node: &Node,
        target: &Target,
        memory: &mut MemoryReservation,
    ) -> Result<Answer, Failure> {
        let mut headers = target.headers.clone();
        RequestIds::current().add_to(&mut headers);
        let request = self.client.get(target.url(&node.url)).headers(headers);
        let mut response = request.send().await?;
        let mut answer = Answer {
            status: response.status(),
            headers: std::mem::take(response.headers_mut()),
            body: Vec::new(),
            stream: None,
        };
        let content_type = answer.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        match (answer.status.as_u16(), content_type.and_then(|value| value.split(';').next())) {
            // These are about the gateway, so the caller must not get them as its own.
            (401 | 403, _) => return Err("it refuses the gateway's `token_file`, or needs one".into()),
            (421, _) => return Err("its `http.hosts` does not list this host name".into()),
            (200, Some("text/event-stream")) if target.is_stream() => {
                answer.stream = Some(OpenStream { response, node: index });
                return Ok(answer);
            }
            (200, Some("application/json" | "application/octet-stream")) if !target.is_stream() => {}
            (400.., Some("application/problem+json")) => {}
            (status, _) => return Err(format!("its answer with status {status} is not a node's").into()),
        }
        while let Some(chunk) = response.chunk().await? {
            let reserved = memory.resize(answer.body.len().saturating_add(chunk.len()));
            reserved.map_err(|_| "its answer exceeds the caller's memory quota")?;
            answer.body.extend_from_slice(&chunk);
        }
        Ok(answer)
    }
}

impl Answer {
    /// A field of the JSON body, or null.
    pub(super) fn field(&self, name: &str) -> Value {
        let mut body: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        body.get_mut(name).map(Value::take).unwrap_or_default()
    }

    fn is_final(&self) -> bool {
        match self.status.as_u16() {
            404 => self.field("code") != "not_known_here",
            status => status != 429 && status < 500,
        }
    }

    pub(super) fn into_response(mut self, memory: MemoryReservation) -> Result<Response, Problem> {
        let mut response = memory.raw(self.body, [])?;
        *response.status_mut() = self.status;
        for name in RELAYED_HEADERS {
            if let Some(value) = self.headers.remove(name) {
                response.headers_mut().insert(name, value);
            }
        }
        Ok(response)
    }
}

pub(super) fn unavailable(detail: impl Into<String>) -> Problem {
    let title = "No node answered the read";
    let hint = "retry after the time in Retry-After";
    Problem::new(("unavailable", StatusCode::SERVICE_UNAVAILABLE, title, hint), detail).with_retry_after(1000)
}

fn root_cause(error: &(dyn Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}
