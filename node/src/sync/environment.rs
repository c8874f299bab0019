//! Keeps what whoever needs others' help meets outside of this process: the others, time, and the room on the disk.
//!
//! Tests put a world of their own in its place, in which peers lie and hours pass at once. Decides nothing.

use std::thread;
use std::time::{Duration, Instant};

use quipu_client::protocol::{Answer, Call};
use quipu_client::{Client, ClientError, ClientSettings, Contact, Endpoint};
use quipu_crypto::id::Slot;
use quipu_crypto::key::SecretKey;
use quipu_ledger::snapshot::Arrival;
use quipu_ledger::store::StoreError;
use tokio::runtime::{Builder, Runtime};

/// How long one may be silent: a chunk takes a while on a slow line.
const QUIET: Duration = Duration::from_secs(10);

/// See [`call_while_arriving`]. Far more than keep-alive packets amount to.
const LEAST_PROGRESS_BYTES: u64 = 64 * 1024;
/// The longest answer fits into this many periods at the least progress.
const MAX_PERIODS: u32 = 64;

/// See the module.
pub trait Outside {
    /// Asks these nodes at the same time; none from whoever does not answer within so long.
    fn ask(&self, nodes: &[Slot], call: &Call, within: Duration) -> Vec<Option<Answer>>;

    /// The time.
    fn now(&self) -> Instant {
        Instant::now()
    }

    /// Waits.
    fn rest(&self, pause: Duration) {
        thread::sleep(pause);
    }

    /// Bytes that are free for what arrives.
    ///
    /// # Errors
    /// Where the file system does not answer.
    fn free_space(&self, arrival: &Arrival) -> Result<u64, StoreError> {
        arrival.free_space()
    }

    /// Ends the connections.
    fn close(self);
}

/// The network as it is. It has a runtime of its own, so that it neither holds the node's up nor outlives it.
pub struct Lines {
    client: Client,
    runtime: Runtime,
}

impl Lines {
    /// To these nodes, which know `key`.
    pub(crate) fn new(peers: Vec<Endpoint>, contacts: &[Contact], key: &SecretKey) -> Result<Self, ClientError> {
        let settings = ClientSettings {
            request_timeout: QUIET,
            ..ClientSettings::default()
        };
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.map_err(|error| ClientError::Setup(error.to_string()))?;
        let context = runtime.enter();
        let client = Client::with_contacts(peers, contacts, key, settings)?;
        drop(context);
        Ok(Self { client, runtime })
    }
}

impl Outside for Lines {
    fn ask(&self, nodes: &[Slot], call: &Call, within: Duration) -> Vec<Option<Answer>> {
        let asked = nodes.iter().map(|node| {
            let (client, node, call) = (self.client.clone(), *node, call.clone());
            self.runtime.spawn(call_while_arriving(client, node, call, within))
        });
        let asked: Vec<_> = asked.collect();
        let answers = asked.into_iter().map(|answer| match self.runtime.block_on(answer) {
            Ok(Some(Ok(answer))) => Some(answer),
            other => {
                tracing::debug!(?other, "a node does not answer");
                None
            }
        });
        answers.collect()
    }

    fn close(self) {
        self.runtime.block_on(self.client.close());
        self.runtime.shutdown_background();
    }
}

/// Calls a node, and gives up when less than [`LEAST_PROGRESS_BYTES`] have arrived `within` a period. A chunk of some
/// megabytes takes minutes on a slow link.
async fn call_while_arriving(
    client: Client,
    node: Slot,
    call: Call,
    within: Duration,
) -> Option<Result<Answer, ClientError>> {
    let mut answer = std::pin::pin!(client.call_node(node, call, within.saturating_mul(MAX_PERIODS)));
    loop {
        let before = client.received_bytes(node);
        if let Ok(answer) = tokio::time::timeout(within, &mut answer).await {
            return Some(answer);
        }
        if client.received_bytes(node).saturating_sub(before) < LEAST_PROGRESS_BYTES {
            return None;
        }
    }
}
