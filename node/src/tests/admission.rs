//! Admission on a real store: a peer that forwards transactions with invalid signatures loses its ingress sub-queues.

use std::sync::Arc;

use crate::clock;
use crate::limits::INGRESS_CAPACITY;
use crate::membership::CurrentMembership;
use crate::mempool::admission::Admitter;
use crate::mempool::ingress::IngressSender;
use crate::telemetry::latency::PipelineLatencies;
use crate::telemetry::status::SharedStatus;
use crate::validation::signature_cache::SignatureCache;
use quipu_client::protocol::{ClockStatus, DiskStatus, NodeStatus};
use quipu_consensus::input::SessionId;
use quipu_crypto::id::{Slot, TimeMs};
use quipu_crypto::key::SecretKey;
use quipu_fixtures::fixture::body_of;
use quipu_fixtures::generated::names::put_bytes;
use quipu_ledger::store::Store;
use quipu_ledger::transaction::{SignedTransaction, TransactionBody};

use crate::tests::genesis::{BEGIN_MS, Founding, slot_of};

fn signed(founding: &Founding, sender: &SecretKey, nonce: u8) -> SignedTransaction {
    let expires_at = TimeMs(clock::wall().get().max(BEGIN_MS) + 60_000);
    let body = TransactionBody {
        nonce: [nonce; 16],
        ..body_of(sender, founding.genesis.network_id(), expires_at, vec![put_bytes("default", b"key", b"value")])
    };
    SignedTransaction::sign(body, sender).unwrap()
}

fn status(founding: &Founding) -> NodeStatus {
    NodeStatus {
        network: founding.genesis.network_id(),
        slot: slot_of(&founding.genesis, &founding.keys[0]),
        name: "node1".to_owned(),
        role: "leader".to_owned(),
        term: Default::default(),
        leader: None,
        tip: Default::default(),
        commit: Default::default(),
        executed: Default::default(),
        waiting: 0,
        version: String::new(),
        disk: DiskStatus::default(),
        clock: ClockStatus::default(),
        certified: Default::default(),
        arriving: None,
        accused: Vec::new(),
    }
}

#[test]
fn a_peer_that_forwards_a_forged_transaction_is_no_longer_trusted_about_senders() {
    let founding = Founding::new(1);
    let dir = tempfile::tempdir().unwrap();
    let membership = Arc::new(founding.genesis.membership().clone());
    let members = CurrentMembership::fixed(Arc::clone(&membership));
    let id = founding.genesis.network_id();
    let block = founding.genesis.block();
    let store = Store::create(&dir.path().join("data"), id, &block, membership.nodes[0].incarnation).unwrap();
    let (admitted, let_in) = crossbeam_channel::bounded(2);
    let admitter = Admitter {
        store,
        members: members.clone(),
        status: Arc::new(SharedStatus::new(status(&founding), TimeMs(BEGIN_MS))),
        verified: Arc::new(SignatureCache::default()),
        admitted,
        stages: Arc::new(PipelineLatencies::default()),
    };
    let (door, inside) = IngressSender::new(members);
    let liar = Slot(2);
    let honest = Slot(3);
    let forward = |peer, transaction: &[u8], count| {
        let transactions = vec![transaction.to_vec().into(); count];
        door.offer_forwarded(peer, SessionId(1), transactions).len()
    };
    let sound = signed(&founding, &founding.client, 1).bytes().to_vec();
    let mut forged = sound.clone();
    *forged.last_mut().unwrap() ^= 1;

    assert_eq!(forward(honest, &sound, 1), 0);
    assert_eq!(forward(liar, &forged, 1), 0);
    assert!(admitter.serve(&inside));
    let batch = let_in.try_recv().expect("what is sound comes in");
    assert_eq!(batch.transactions.len(), 1, "and nothing else");
    assert!(let_in.is_empty());

    let stranger = signed(&founding, &SecretKey::from_seed([99; 32]), 2).bytes().to_vec();
    for (peer, lanes) in [(honest, 2), (liar, 1)] {
        let refused = forward(peer, &sound, INGRESS_CAPACITY.items);
        assert!(refused > 0);
        let more = forward(peer, &stranger, 1);
        assert_eq!(more, 2 - lanes, "{peer} has {lanes} lanes");
    }
}
