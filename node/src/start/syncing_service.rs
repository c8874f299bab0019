//! The status-only service that a node runs during state sync.

use std::future::{Future, ready};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use quipu_client::protocol::{
    ExtendedRequestBody, ExtendedResponseBody, NodeLevels, RequestBody, ResponseBody, Unavailable,
};
use quipu_crypto::key::PublicKey;
use quipu_ledger::governance::Level;
use quipu_ledger::store::Store;
use tokio::sync::mpsc;

use super::PreparedNode;
use super::components::fenced_peers;
use super::identity::NodeIdentity;
use crate::limits::PEER_QUEUE;
use crate::membership::{LocalNodeKeys, MembershipAt, MembershipPublisher};
use crate::network::{InboundSender, Network, NetworkError, NetworkExtras, NetworkSettings, Peers, RequestHandler};
use crate::protocol::responder::Responder;
use crate::telemetry::status::SharedStatus;

/// Responds to requests for the status, the levels and the engine, and to all others with "no leader".
struct StatusOnlyHandler {
    status: Arc<SharedStatus>,
    /// The level of the state that the node had before the sync.
    level: Level,
    peers: Peers,
}

impl RequestHandler for StatusOnlyHandler {
    fn submit(&self, _: PublicKey, _: Vec<u8>, reply: Responder) {
        reply.respond(ResponseBody::Unavailable(Unavailable::NoLeader));
    }

    fn call(&self, _: PublicKey, call: RequestBody) -> Pin<Box<dyn Future<Output = ResponseBody> + Send + '_>> {
        let response = match call {
            RequestBody::Status => ResponseBody::Status(Box::new(self.status.get())),
            _ => ResponseBody::Unavailable(Unavailable::NoLeader),
        };
        Box::pin(ready(response))
    }

    fn can_judge(&self, _: PublicKey) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        Box::pin(ready(false))
    }

    fn call_extended(
        &self,
        _: PublicKey,
        call: ExtendedRequestBody,
    ) -> Pin<Box<dyn Future<Output = ResponseBody> + Send + '_>> {
        let response = match call {
            ExtendedRequestBody::Levels => {
                ExtendedResponseBody::Levels(NodeLevels::new(self.level, self.peers.levels())).to_response()
            }
            ExtendedRequestBody::HttpUrl => ExtendedResponseBody::HttpUrl(None).to_response(),
            ExtendedRequestBody::Links => ExtendedResponseBody::Links(self.status.links()).to_response(),
            _ => ResponseBody::Unavailable(Unavailable::NoLeader),
        };
        Box::pin(ready(response))
    }
}

/// Starts the status-only listener. Peers may connect, but their messages are discarded, so the node looks slow to
/// them.
pub(super) fn serve_status(
    prepared: &PreparedNode,
    identity: &NodeIdentity,
    local_membership: &MembershipAt,
    store: &Store,
    status: Arc<SharedStatus>,
) -> Result<Network, NetworkError> {
    let NodeIdentity { node, keys, peer_membership } = identity;
    let local_keys =
        LocalNodeKeys { slot: node.slot, key: keys.in_use().public(), next_key: None, next_key_file: PathBuf::new() };
    // Unreadable records must not prevent the sync that replaces them. This listener serves no data of the ledger.
    let records = store.view().and_then(|view| view.member_records()).unwrap_or_default();
    let publisher = MembershipPublisher::new(local_keys, local_membership.clone(), peer_membership.clone())
        .with_records(&records)
        .with_deny(&prepared.deny, prepared.quorum_rule());
    let settings = NetworkSettings::new(prepared.listen(), node.slot, prepared.genesis.network_id());
    let (events, mut discarded) = mpsc::channel(PEER_QUEUE);
    tokio::spawn(async move { while discarded.recv().await.is_some() {} });
    let peers = fenced_peers(store);
    let events = InboundSender::PeerEvents(events, peers.clone());
    let handler = Arc::new(StatusOnlyHandler {
        level: store.level_at(status.get().executed.height),
        status,
        peers: peers.clone(),
    });
    let extras = NetworkExtras { read_log: None, tunnel_listeners: prepared.tunnel_listeners() };
    Network::start_with(peers, settings, keys.in_use(), publisher.directory(), events, handler, extras)
}
