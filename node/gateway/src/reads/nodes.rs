//! Sends a read to the HTTP API of one ledger, and fails over between its nodes.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use parking_lot::Mutex;
use quipu_crypto::id::{Height, NetworkId, Slot};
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
/// How often reads try the first node again, if the others' answers need a check.
const RETURN_INTERVAL: Duration = Duration::from_secs(10);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);
const RELAYED_HEADERS: [&str; 6] =
    ["content-type", "retry-after", "quipu-height", "quipu-version", "quipu-in-doubt", "quipu-discloses"];
/// The header of an answer that rests on the word of a node that may be another organisation's.
const WARNING_HEADER: &str = "quipu-warning";
pub(super) const UNCONFIRMED: &str =
    "unconfirmed: the answer is not from the gateway's own node, and too few others gave the same";

type Failure = Box<dyn Error + Send + Sync>;

/// A node has refused the gateway itself, and has not looked at the request.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct GatewayRefused(&'static str);

/// The nodes of one ledger.
pub(super) struct Nodes {
    pub(super) network: NetworkId,
    client: Client,
    nodes: Vec<Node>,
    /// The index of the node that is asked first: the last one that gave a final answer.
    preferred: AtomicUsize,
    /// The section of the configuration that names these nodes.
    section: String,
    /// Whether the gateway's operator has chosen the URLs, so that the first may be a node of the same organisation.
    is_configured: bool,
    /// When a read last started at the first node although another was preferred.
    returned_at: Mutex<Instant>,
}

struct Node {
    url: String,
    /// The slot that it claims, if it has shown since its last failure that it belongs to the right network.
    slot: Mutex<Option<Slot>>,
    /// Whether its last request has failed.
    has_failed: AtomicBool,
}

/// A node's result or problem.
pub(super) struct Answer {
    pub(super) status: StatusCode,
    headers: HeaderMap,
    pub(super) body: Vec<u8>,
    /// In place of the body, if the answer is a stream of events.
    pub(super) stream: Option<OpenStream>,
    /// The index of the node that gave it.
    pub(super) node: usize,
    pub(super) is_unconfirmed: bool,
}

pub(super) struct OpenStream {
    pub(super) response: reqwest::Response,
    node: usize,
}

impl Nodes {
    pub(super) fn new(
        network: NetworkId,
        client: &Client,
        urls: &[String],
        section: String,
        is_configured: bool,
    ) -> Arc<Self> {
        let node = |url: &String| Node { url: url.clone(), slot: Mutex::new(None), has_failed: AtomicBool::new(false) };
        Arc::new(Self {
            network,
            client: client.clone(),
            nodes: urls.iter().map(node).collect(),
            preferred: AtomicUsize::new(0),
            section,
            is_configured,
            returned_at: Mutex::new(Instant::now()),
        })
    }

    pub(super) fn urls(&self) -> impl Iterator<Item = &String> {
        self.nodes.iter().map(|node| &node.url)
    }

    pub(super) const fn len(&self) -> usize {
        self.nodes.len()
    }

    /// The slot of the node at `index`, if that may be the gateway's own. Any node can claim any slot, so only the
    /// operator's first choice may.
    pub(super) fn own_slot(&self, index: usize) -> Option<Slot> {
        *self.nodes.first().filter(|_| self.is_configured && index == 0)?.slot.lock()
    }

    /// Makes the next read start at the first node again, now and then.
    pub(super) fn return_to_first(&self) {
        let mut returned_at = self.returned_at.lock();
        if returned_at.elapsed() >= RETURN_INTERVAL {
            *returned_at = Instant::now();
            self.preferred.store(0, Ordering::Relaxed);
        }
    }

    /// The final answer of the node at `index`, if it gives one.
    pub(super) async fn fetch_from(
        &self,
        index: usize,
        target: &Target,
        memory: &mut MemoryReservation,
    ) -> Option<Answer> {
        self.attempt(index, self.nodes.get(index)?, target, memory).await.ok().filter(Answer::is_final)
    }

    pub(super) fn has_failed(&self, index: usize) -> bool {
        self.nodes.get(index).is_none_or(|node| node.has_failed.load(Ordering::Relaxed))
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
        loop {
            let mut last = None;
            let mut lacks_leader = false;
            let mut causes = Vec::new();
            let order = self.nodes.iter().enumerate().cycle().skip(self.preferred.load(Ordering::Relaxed));
            for (index, node) in order.take(self.nodes.len()) {
                match self.attempt(index, node, target, memory).await {
                    Ok(answer) if answer.is_final() => {
                        self.preferred.store(index, Ordering::Relaxed);
                        return Ok(answer);
                    }
                    Ok(answer) => {
                        lacks_leader |= answer.field("code") == "no_leader";
                        last = Some(answer);
                    }
                    Err(error) => causes.push(format!("{}: {}", node.url, root_cause(&*error))),
                }
            }
            if !lacks_leader || started.elapsed() >= ELECTION_WAIT {
                return last.ok_or_else(|| self.unreachable(&causes));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Sends a transaction to the nodes in turn. `None` if one may have taken it, and none has given its outcome.
    pub(super) async fn submit(
        &self,
        target: &Target,
        memory: &mut MemoryReservation,
    ) -> Result<Option<Answer>, Problem> {
        let mut last = None;
        // An error after which its node may still execute the transaction.
        let mut uncertain = None;
        let mut causes = Vec::new();
        let mut is_unanswered = false;
        let order = self.nodes.iter().enumerate().cycle().skip(self.preferred.load(Ordering::Relaxed));
        for (index, node) in order.take(self.nodes.len()) {
            // This comes first, so that its failure does not count as one of the submission.
            if node.slot.lock().is_none()
                && let Err(error) = self.attempt(index, node, &Target::fixed("/v1/status"), memory).await
            {
                causes.push(format!("{}: {}", node.url, root_cause(&*error)));
                continue;
            }
            match self.attempt(index, node, target, memory).await {
                Ok(answer)
                    if answer.status.is_success() || answer.is_final() && !is_unanswered && uncertain.is_none() =>
                {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(Some(answer));
                }
                Ok(answer) if answer.leaves_outcome_open() => uncertain = Some(answer),
                Ok(answer) => last = Some(answer),
                Err(error) => {
                    let is_unsent = error.downcast_ref().is_some_and(reqwest::Error::is_connect);
                    is_unanswered |= !is_unsent && !error.is::<GatewayRefused>();
                    causes.push(format!("{}: {}", node.url, root_cause(&*error)));
                }
            }
        }
        if is_unanswered {
            tracing::warn!(causes = causes.join("; "), "the outcome of a relayed transaction is unknown");
            return Ok(None);
        }
        uncertain.or(last).map(Some).ok_or_else(|| self.unreachable(&causes))
    }

    fn unreachable(&self, causes: &[String]) -> Problem {
        let cause = if causes.is_empty() { "no `urls` are set".to_owned() } else { causes.join("; ") };
        unavailable(format!("{cause}; see [{}] in the gateway's configuration, which is read at start", self.section))
    }

    /// Asks one node within the time limit, and remembers whether it has failed.
    async fn attempt(
        &self,
        index: usize,
        node: &Node,
        target: &Target,
        memory: &mut MemoryReservation,
    ) -> Result<Answer, Failure> {
        let waits = target.has_parameter("wait") || target.body.is_some();
        let patience = if waits { WAITING_ANSWER_TIMEOUT } else { ANSWER_TIMEOUT };
        let answer = timeout(patience, self.ask(index, node, target, memory)).await;
        let answer = answer.unwrap_or_else(|_| Err("no answer in time".into()));
        node.has_failed.store(answer.is_err(), Ordering::Relaxed);
        if answer.is_err() {
            *node.slot.lock() = None;
        }
        answer
    }

    async fn ask(
        &self,
        index: usize,
        node: &Node,
        target: &Target,
        memory: &mut MemoryReservation,
    ) -> Result<Answer, Failure> {
        if node.slot.lock().is_none() {
            let status = self.send(index, node, &Target::fixed("/v1/status"), memory).await?;
            if !status.is_final() {
                return Ok(status);
            }
            if status.field("network") != self.network.to_string().as_str() {
                return Err(format!("it is not a node of network {}", self.network).into());
            }
            // No node has slot 0.
            let slot = status.field("slot").as_str().and_then(|slot| slot.parse().ok());
            *node.slot.lock() = Some(slot.map_or(Slot::ZERO, Slot));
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
        let url = target.url(&node.url);
        let request = match target.body.clone() {
            Some(body) => self.client.post(url).body(body),
            None => self.client.get(url),
        };
        let mut response = request.headers(headers).send().await?;
        let mut answer = Answer {
            status: response.status(),
            headers: std::mem::take(response.headers_mut()),
            body: Vec::new(),
            stream: None,
            node: index,
            is_unconfirmed: false,
        };
        let content_type = answer.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        match (answer.status.as_u16(), content_type.and_then(|value| value.split(';').next())) {
            // Without a challenge, it refuses the transaction's sender.
            (403, Some("application/problem+json"))
                if target.body.is_some() && !answer.headers.contains_key(header::WWW_AUTHENTICATE) => {}
            (202, Some("application/json")) if target.body.is_some() => {}
            // These are about the gateway, so the caller must not get them as its own.
            (401 | 403, _) => return Err(GatewayRefused("it refuses the gateway's `token_file`, or needs one").into()),
            (421, _) => return Err(GatewayRefused("its `http.hosts` does not list this host name").into()),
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

    /// The height of the state that a successful read has used.
    pub(super) fn height(&self) -> Option<Height> {
        let text = match self.headers.get("quipu-height") {
            Some(header) => header.to_str().ok()?.to_owned(),
            None => self.field("height").as_str()?.to_owned(),
        };
        text.parse().ok().map(Height).filter(|_| self.status.is_success())
    }

    /// Whether it says that an intent has locked the data.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.headers.contains_key("quipu-in-doubt") || !self.field("in_doubt").is_null()
    }

    pub(super) fn unconfirmed(self) -> Self {
        Self { is_unconfirmed: true, ..self }
    }

    /// The relayed headers that are part of the result.
    pub(super) fn content_headers(&self) -> [Option<&HeaderValue>; 3] {
        ["content-type", "quipu-version", "quipu-in-doubt"].map(|name| self.headers.get(name))
    }

    pub(super) fn is_json(&self) -> bool {
        self.headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/json"))
    }

    /// Whether it is an error that a node can give for a transaction that it has taken.
    fn leaves_outcome_open(&self) -> bool {
        self.status.is_server_error() && !matches!(self.field("code").as_str(), Some("busy" | "disk_full"))
    }

    pub(super) fn is_final(&self) -> bool {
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
        if self.is_unconfirmed {
            warn_of_unconfirmed(&mut response);
        }
        Ok(response)
    }
}

pub(super) fn warn_of_unconfirmed(response: &mut Response) {
    response.headers_mut().insert(WARNING_HEADER, HeaderValue::from_static(UNCONFIRMED));
}

pub(super) fn unavailable(detail: impl Into<String>) -> Problem {
    let title = "No node answered the read";
    let hint = "retry after the time in Retry-After";
    Problem::new(("unavailable", StatusCode::SERVICE_UNAVAILABLE, title, hint), detail).with_retry_after(1000)
}

fn root_cause(error: &(dyn Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}
