//! The network, clock and disk that state sync uses, behind a trait.
//!
//! Tests substitute an environment with Byzantine peers and virtual time.

use std::collections::{BTreeMap, VecDeque};
use std::thread;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use quipu_client::protocol::{ExtendedRequestBody, RequestBody, ResponseBody, SyncRequest};
use quipu_client::{Client, ClientError, ClientSettings, Endpoint, SeedNode};
use quipu_crypto::id::Slot;
use quipu_crypto::key::SecretKey;
use quipu_ledger::governance::Level;
use quipu_ledger::membership::Membership;
use quipu_ledger::snapshot::SnapshotDownload;
use quipu_ledger::store::StoreError;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use super::answers::gather;
use crate::membership::deny::DenyList;

/// The sync client's request timeout. It is long because a chunk takes a while on a slow link.
const CLIENT_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The bytes that must arrive in each period of [`call_with_progress_timeout`]. Keep-alive packets amount to far less.
const MIN_PROGRESS_BYTES: u64 = 64 * 1024;
/// The number of periods after which a request times out regardless. It allows for the largest response at the minimum
/// rate.
const MAX_PERIODS: u32 = 64;

/// The number of connections that share the chunks of a snapshot. Every lost packet slows its connection down, so on a long
/// link with some loss, the rate is proportional to this number. So is the share that a snapshot takes of a busy link.
const CONNECTIONS: usize = 4;

/// The I/O that state sync and backfill perform.
pub trait SyncEnvironment {
    /// Sends `request` to all `nodes` concurrently. Returns their responses in the same order, with `None` for a node
    /// that fails or makes no progress for `period`.
    fn ask(&self, nodes: &[Slot], request: &RequestBody, period: Duration) -> Vec<Option<ResponseBody>>;

    /// Starts `requests` at `node`, so that [`Self::ask`] later finds their responses on the way. Cancels the requests
    /// of an earlier call that are not among them.
    fn prefetch(&self, _node: Slot, _requests: &[RequestBody], _period: Duration) {}

    /// The current monotonic time.
    fn now(&self) -> Instant {
        Instant::now()
    }

    /// Sleeps for `duration`.
    fn rest(&self, duration: Duration) {
        thread::sleep(duration);
    }

    /// The free disk space available to the download, in bytes.
    ///
    /// # Errors
    /// If the file system cannot be queried.
    fn free_space(&self, download: &SnapshotDownload) -> Result<u64, StoreError> {
        download.free_space()
    }

    /// Closes the connections.
    fn close(self);
}

/// The production environment. It has its own Tokio runtime, so that it neither blocks the node's runtime nor depends
/// on its lifetime.
pub struct NetworkEnvironment {
    /// Each has its own connections, which it makes at its first request. Chunks take turns, and add clients up to
    /// [`CONNECTIONS`]. Any other request uses the client at the back.
    clients: Mutex<VecDeque<Client>>,
    peers: Vec<Endpoint>,
    contacts: Vec<SeedNode>,
    key: SecretKey,
    runtime: Runtime,
    /// Checked at each request, because a download can take hours.
    deny: DenyList,
    membership: Membership,
    /// The number of answers after which a request for the statuses may end, if it need not wait for all.
    pub(super) enough_statuses: Option<usize>,
    prefetched: Mutex<Vec<StartedRequest>>,
}

/// A request in flight.
struct StartedRequest {
    node: Slot,
    request: RequestBody,
    task: JoinHandle<Option<Result<ResponseBody, ClientError>>>,
}

impl NetworkEnvironment {
    /// Creates a client for `peers` that authenticates with `key`.
    pub(crate) fn new(
        peers: &[Endpoint],
        contacts: &[SeedNode],
        deny: DenyList,
        membership: Membership,
        key: &SecretKey,
    ) -> Result<Self, ClientError> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.map_err(|error| ClientError::Setup(error.to_string()))?;
        Ok(Self {
            clients: Mutex::new(VecDeque::from([new_client(&runtime, peers, contacts, key)?])),
            peers: peers.to_vec(),
            contacts: contacts.to_vec(),
            key: key.clone(),
            runtime,
            deny,
            membership,
            enough_statuses: None,
            prefetched: Mutex::default(),
        })
    }

    /// Sends a request, unless it has been prefetched or the node is denied.
    fn start(&self, node: Slot, request: &RequestBody, period: Duration) -> StartedRequest {
        let mut prefetched = self.prefetched.lock();
        let request = request.clone();
        let task = if self.deny.slots(&self.membership).contains(&node) {
            self.runtime.spawn(async { None })
        } else if let Some(index) = prefetched.iter().position(|it| it.node == node && it.request == request) {
            return prefetched.remove(index);
        } else {
            self.runtime.spawn(call_with_progress_timeout(self.client_for(&request), node, request.clone(), period))
        };
        StartedRequest { node, request, task }
    }

    fn client_for(&self, request: &RequestBody) -> Client {
        let mut clients = self.clients.lock();
        if matches!(request, RequestBody::Supply(SyncRequest::Chunk { .. })) {
            if clients.len() < CONNECTIONS
                && let Ok(client) = new_client(&self.runtime, &self.peers, &self.contacts, &self.key)
            {
                clients.push_front(client);
            }
            clients.rotate_left(1);
        }
        clients.back().expect("there is at least one client").clone()
    }
}

impl SyncEnvironment for NetworkEnvironment {
    fn ask(&self, nodes: &[Slot], request: &RequestBody, period: Duration) -> Vec<Option<ResponseBody>> {
        let tasks = nodes.iter().map(|node| self.start(*node, request, period).task);
        let requests = tasks.enumerate().map(async |(index, task)| match task.await {
            Ok(Some(Ok(response))) => Some((index, response)),
            other => {
                tracing::debug!(?other, "sync peer did not respond");
                None
            }
        });
        let enough = self.enough_statuses.filter(|_| *request == RequestBody::Status).unwrap_or(usize::MAX);
        let answers = self.runtime.block_on(gather(requests, |answers| answers.len() >= enough));
        let mut answers = BTreeMap::from_iter(answers);
        (0..nodes.len()).map(|index| answers.remove(&index)).collect()
    }

    fn prefetch(&self, node: Slot, requests: &[RequestBody], period: Duration) {
        let wanted = requests.iter().map(|request| self.start(node, request, period)).collect();
        let unwanted = std::mem::replace(&mut *self.prefetched.lock(), wanted);
        unwanted.iter().for_each(|started| started.task.abort());
    }

    fn close(self) {
        self.runtime.block_on(join_all(self.clients.into_inner().iter().map(Client::close)));
        self.runtime.shutdown_background();
    }
}

fn new_client(
    runtime: &Runtime,
    peers: &[Endpoint],
    contacts: &[SeedNode],
    key: &SecretKey,
) -> Result<Client, ClientError> {
    let settings = ClientSettings { request_timeout: CLIENT_REQUEST_TIMEOUT, ..ClientSettings::default() };
    let _context = runtime.enter();
    Client::with_contacts(peers.to_vec(), contacts, key, settings)
}

/// Sends a request, and gives up if fewer than [`MIN_PROGRESS_BYTES`] arrive in any `period`. A fixed
/// timeout would not do, because a chunk of several megabytes takes minutes on a slow link.
async fn call_with_progress_timeout(
    client: Client,
    node: Slot,
    request: RequestBody,
    period: Duration,
) -> Option<Result<ResponseBody, ClientError>> {
    let mut response = std::pin::pin!(call(&client, node, request, period.saturating_mul(MAX_PERIODS)));
    loop {
        let before = client.received_bytes(node);
        if let Ok(response) = tokio::time::timeout(period, &mut response).await {
            return Some(response);
        }
        if client.received_bytes(node).saturating_sub(before) < MIN_PROGRESS_BYTES {
            return None;
        }
    }
}

/// Sends a request. One for sync data states this program's level, unless the peer is too old to understand that.
async fn call(
    client: &Client,
    node: Slot,
    request: RequestBody,
    timeout: Duration,
) -> Result<ResponseBody, ClientError> {
    if let RequestBody::Supply(request) = request.clone() {
        let level = Level::HIGHEST;
        match client.call_extended(ExtendedRequestBody::Supply { level, request }, Some(node), timeout).await {
            Err(ClientError::Protocol { .. }) => {}
            response => return response,
        }
    }
    client.call_node(node, request, timeout).await
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quipu_crypto::hash::Hash;
    use quipu_crypto::id::Height;
    use quipu_fixtures::fixture;

    use super::*;
    use crate::network::tests::{Echo, Node, directory_of, key, loopback};

    #[test]
    fn only_the_chunks_of_a_snapshot_use_four_connections() {
        let node = Node::start_at(loopback(), 1, directory_of(&[2]), Arc::new(Echo));
        let peer = node.address();
        let slot = peer.slot;
        let peers = [Endpoint { slot, name: "node1".to_owned(), address: peer.address, key: peer.key }];
        let environment =
            NetworkEnvironment::new(&peers, &[], DenyList::default(), fixture::membership(3), &key(2)).unwrap();
        // Returns for each client whether it has a connection.
        let ask_often = |request: SyncRequest| {
            for _ in 0..6 {
                environment.ask(&[slot], &RequestBody::Supply(request.clone()), CLIENT_REQUEST_TIMEOUT);
            }
            Vec::from_iter(environment.clients.lock().iter().map(|client| client.received_bytes(slot) > 0))
        };
        assert_eq!(ask_often(SyncRequest::Headers { first: Height(1) }), [true]);
        assert_eq!(ask_often(SyncRequest::Chunk { hash: Hash::ZERO }), [true; 4]);
        environment.close();
    }
}
