//! The statuses of other nodes, which a node fetches as their client when an operator or a probe asks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quipu_client::protocol::{NodeStatus, RequestBody, ResponseBody};
use quipu_client::{Client, ClientSettings, Endpoint, SeedNode};
use quipu_crypto::id::Slot;
use quipu_crypto::key::SecretKey;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::membership::CurrentMembership;

/// Fetches and caches the statuses. It authenticates with this node's key.
pub(crate) struct PeerStatusCache {
    key: SecretKey,
    /// How long a node may take to answer, and how long the answers are reused.
    period: Duration,
    cached: Mutex<Option<(Instant, Arc<[NodeStatus]>)>>,
}

impl PeerStatusCache {
    pub(crate) fn new(key: SecretKey, period: Duration) -> Self {
        Self { key, period, cached: Mutex::default() }
    }

    /// Returns the statuses of the wanted nodes that responded, from the cache if it is fresh.
    pub(crate) async fn get_or_fetch(
        &self,
        current: &CurrentMembership,
        is_wanted: impl Fn(Slot) -> bool,
    ) -> Arc<[NodeStatus]> {
        let mut cached = self.cached.lock().await;
        if let Some((_, statuses)) = cached.as_ref().filter(|(fetched_at, _)| fetched_at.elapsed() < self.period) {
            return Arc::clone(statuses);
        }
        let members = current.now();
        let denied = current.deny().slots(&members);
        let wanted = members.nodes.iter().filter(|node| is_wanted(node.slot) && !denied.contains(&node.slot));
        let wanted = wanted.map(Endpoint::from).collect();
        let statuses: Arc<[NodeStatus]> = self.fetch(wanted, current.contacts()).await.into();
        *cached = Some((Instant::now(), Arc::clone(&statuses)));
        statuses
    }

    async fn fetch(&self, nodes: Vec<Endpoint>, contacts: &[SeedNode]) -> Vec<NodeStatus> {
        let slots: Vec<_> = nodes.iter().map(|node| node.slot).collect();
        let Ok(client) = Client::with_contacts(nodes, contacts, &self.key, ClientSettings::default()) else {
            return Vec::new();
        };
        let mut requests = JoinSet::new();
        for slot in slots {
            let client = client.clone();
            let timeout = self.period;
            requests.spawn(async move { (slot, client.call_node(slot, RequestBody::Status, timeout).await) });
        }
        let responses = requests.join_all().await;
        client.close().await;
        // A node must not be able to answer for another.
        let status = |(slot, response)| match response {
            Ok(ResponseBody::Status(status)) if status.slot == slot => Some(*status),
            _ => None,
        };
        responses.into_iter().filter_map(status).collect()
    }
}
