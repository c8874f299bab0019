//! Publishes the members in force, and the keys that may connect. Both follow from a membership, which the event loop
//! supplies when its block commits, and from the member records, which the executor supplies.
//!
//! Invariant: the records are published before any client can learn that the edit which wrote them was applied.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockWriteGuard};

use quipu_crypto::key::PublicKey;
use quipu_ledger::block::Block;
use quipu_ledger::members::{MemberEdit, MemberRecords, Members};
use quipu_ledger::membership::Membership;
use tokio::sync::watch;

use crate::network::{ConnectionDirectory, PeerAddress};
use crate::telemetry::status::RecordsPublisher;

/// What the connection directory follows from, besides the members in force.
#[derive(Debug, Default)]
pub(super) struct DirectorySources {
    /// A membership learned from peers, which the local chain has not reached yet.
    pub(super) from_peers: Option<Arc<Membership>>,
    pub(super) peers: Vec<PeerAddress>,
    /// The keys of the denied peers.
    pub(super) denied: Vec<PublicKey>,
}

/// The sending side of the members in force and of the connection directory.
#[derive(Debug)]
pub(crate) struct InForcePublisher {
    pub(super) members: watch::Sender<Members>,
    pub(super) directory: watch::Sender<Arc<ConnectionDirectory>>,
    pub(super) edit_gate: EditGate,
    /// Locked throughout a publication, so that neither thread overwrites what the other has supplied.
    sources: Mutex<DirectorySources>,
}

/// Closed from before the executor stores the results of a block with an edit, until it has published the records.
/// Those results are visible in the store at once, so a reader passes the gate before it responds. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct EditGate(Arc<RwLock<()>>);

impl EditGate {
    /// Blocks while the gate is closed.
    pub(crate) fn pass(&self) {
        drop(self.0.read());
    }

    pub(crate) fn is_open(&self) -> bool {
        self.0.try_read().is_ok()
    }
}

impl InForcePublisher {
    pub(super) fn new(membership: Arc<Membership>) -> Self {
        Self {
            members: watch::Sender::new(Members::unedited(membership)),
            directory: watch::Sender::new(Arc::default()),
            edit_gate: EditGate::default(),
            sources: Mutex::default(),
        }
    }

    /// Publishes the committed membership, with the present records.
    pub(super) fn set_membership(&self, committed: &Arc<Membership>, new_sources: DirectorySources) {
        let mut sources = self.lock();
        *sources = new_sources;
        let before = self.members.borrow().clone();
        self.publish(before.updated(committed, before.records()), &sources);
    }

    fn lock(&self) -> MutexGuard<'_, DirectorySources> {
        self.sources.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn publish(&self, members: Members, sources: &DirectorySources) {
        let mut clients: BTreeSet<PublicKey> = client_keys(&members).collect();
        // A later membership still lists the keys that edits have ended.
        let later = sources.from_peers.as_ref().map(|from_peers| members.updated(from_peers, members.records()));
        clients.extend(later.iter().flat_map(client_keys));
        // Either membership may have the role, and neither may let in a key that the other keeps out.
        let is_hosted = |key| members.is_hosted(key) || later.as_ref().is_some_and(|later| later.is_hosted(key));
        let hosted = BTreeSet::from_iter(clients.iter().filter(|key| is_hosted(key)).copied());
        for key in self.directory.borrow().members.intersection(&hosted) {
            tracing::info!(%key, "a member has got the role quipu.hosted, so its key can no longer connect");
        }
        clients.retain(|key| !sources.denied.contains(key) && !hosted.contains(key));
        // The members come first, so that admission knows a new key by the time it can connect.
        self.members.send_replace(members);
        self.directory.send_replace(Arc::new(ConnectionDirectory { peers: sources.peers.clone(), members: clients }));
    }
}

impl RecordsPublisher for InForcePublisher {
    fn set_records(&self, records: &Arc<MemberRecords>) {
        if Arc::ptr_eq(self.members.borrow().records(), records) {
            return;
        }
        let sources = self.lock();
        let before = self.members.borrow().clone();
        self.publish(before.updated(before.membership(), records), &sources);
    }

    fn close_gate_for(&self, block: &Block, members: &Members) -> Option<RwLockWriteGuard<'_, ()>> {
        let may_edit = !members.records().delegations().is_empty() && has_edit(block, members.membership());
        may_edit.then(|| self.edit_gate.0.write().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Whether admission passes any transaction of this key: it is a member's, or an administrator's who has a delegation.
pub(crate) fn is_known_key(key: &PublicKey, members: &Members) -> bool {
    members.get(key).is_some() || members.delegation_of_administrator(key).is_some()
}

/// Whether `block` has a transaction that an administrator of `membership` has sent as an edit.
pub(crate) fn has_edit(block: &Block, membership: &Membership) -> bool {
    block.transactions().iter().any(|transaction| MemberEdit::is_from_administrator(transaction.body(), membership))
}

/// Returns the keys that may connect as clients: members, administrators, and nodes (which need to look up their own
/// slot).
fn client_keys(members: &Members) -> impl Iterator<Item = PublicKey> {
    let membership = members.membership();
    let administrators = membership.organisations.iter().map(|organisation| organisation.key);
    // Until a change has ended, a node may have only its outgoing key.
    let nodes = membership.nodes.iter().chain(&membership.outgoing).map(|node| node.key);
    members.iter().map(|member| member.key).chain(administrators).chain(nodes)
}
