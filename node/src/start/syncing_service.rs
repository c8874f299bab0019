//! The status-only service that a node runs during state sync.

use std::future::{Future, ready};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use quipu_client::protocol::{Answer, Call, ClockStatus, DiskStatus, NodeStatus, Unavailable};
use quipu_crypto::id::{Height, TimeMs};
use quipu_crypto::key::PublicKey;
use quipu_ledger::store::Store;
use tokio::sync::mpsc;

use super::Prepared;
use super::identity::Place;
use crate::limits::PEER_QUEUE;
use crate::membership::{Own, Roll, Standing};
use crate::network::{CallHandler, Network, NetworkError, NetworkSettings};
use crate::protocol::responder::Reply;
use crate::telemetry::status::SharedStatus;

/// Responds to status requests, and to all others with "no leader".
struct Newcomer(Arc<SharedStatus>);

impl CallHandler for Newcomer {
    fn submit(&self, _: PublicKey, _: Vec<u8>, reply: Reply) {
        reply.respond(Answer::Unavailable(Unavailable::NoLeader));
    }

    fn call(&self, _: PublicKey, call: Call) -> Pin<Box<dyn Future<Output = Answer> + Send + '_>> {
        let answer = match call {
            Call::Status => Answer::Status(Box::new(self.0.get())),
            _ => Answer::Unavailable(Unavailable::NoLeader),
        };
        Box::pin(ready(answer))
    }
}

/// The initial status of a node in state sync, with the role `joining`.
pub(super) fn joining_status(prepared: &Prepared, place: &Place, store: &Store) -> SharedStatus {
    let executed = store.view().ok().and_then(|view| view.executed()).unwrap_or_default();
    let node = NodeStatus {
        network: prepared.genesis.network_id(),
        slot: place.node.slot,
        name: place.node.name.clone(),
        role: "joining".to_owned(),
        term: store.tip().term,
        leader: None,
        tip: store.tip(),
        commit: executed.height,
        executed,
        waiting: 0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        disk: DiskStatus::default(),
        clock: ClockStatus::default(),
        certified: Height::ZERO,
        arriving: None,
        accused: Vec::new(),
    };
    SharedStatus::new(node, TimeMs::ZERO)
}

/// Starts the status-only listener. Peers may connect, but their messages are discarded, so the node looks slow to
/// them.
pub(super) fn serve_status(
    prepared: &Prepared,
    place: &Place,
    known: &Standing,
    status: Arc<SharedStatus>,
) -> Result<Network, NetworkError> {
    let Place {
        node,
        keys,
        peer_membership: told,
    } = place;
    let own = Own {
        slot: node.slot,
        key: keys.in_use().public(),
        next_key: None,
        next_key_file: PathBuf::new(),
    };
    let roll = Roll::new(own, known.clone(), told.clone());
    let settings = NetworkSettings::new(prepared.config.listen, node.slot, prepared.genesis.network_id());
    let (events, mut unheard) = mpsc::channel(PEER_QUEUE);
    tokio::spawn(async move { while unheard.recv().await.is_some() {} });
    let newcomer = Arc::new(Newcomer(status));
    Network::start(settings, keys.in_use(), roll.directory(), events, newcomer)
}
