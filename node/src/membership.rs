//! Publishes the current membership to the threads outside the replica, which use it to decide whose transactions to
//! admit and who may connect.
//!
//! Permissions come from the last committed membership, as the executed edits have left its members. A node may connect
//! while its key is in that membership or a later one, and briefly afterwards, so that it learns of its own
//! removal or key rotation (`replica/former_peers.rs`). The network layer closes connections that are no longer allowed.

pub mod addresses;
pub(crate) mod deny;
pub(crate) mod in_force;
pub(crate) mod key_choice;
pub mod keyring;
pub(crate) mod name_index;
mod removed_by_recovery;
pub(crate) mod size;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quipu_client::SeedNode;
use quipu_consensus::engine::Role;
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::PublicKey;
use quipu_ledger::members::{MemberRecords, Members};
use quipu_ledger::membership::{Membership, Node, NodeRole};
use quipu_ledger::quorum::QuorumRule;
use tokio::sync::watch;

use self::deny::DenyList;
use self::in_force::{DirectorySources, EditGate, InForcePublisher};
use self::key_choice::{HeldKeys, KeyChoice, NextKeyFile, choose};
use self::name_index::NameIndex;
use self::removed_by_recovery::RemovedByRecovery;
use crate::diagnostics::peer_names;
use crate::network::{ConnectionDirectory, PeerAddress};
use crate::telemetry::status::{self, RecordsPublisher as _};

/// How long the nodes of the previous membership may still connect.
const REMOVAL_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// A membership, and the height of the block that contains it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipAt {
    /// The height of the membership block.
    pub height: Height,
    /// The membership in that block.
    pub membership: Arc<Membership>,
}

/// A read handle for the last committed membership and the members in force. Cheap to clone.
#[derive(Clone, Debug)]
pub struct CurrentMembership {
    members: watch::Receiver<Members>,
    edit_gate: EditGate,
    contacts: Arc<[SeedNode]>,
    deny: DenyList,
    next_key_file: NextKeyFile,
    /// What all memberships so far have listed. The clones of a handle share it.
    pub(crate) names: Arc<tokio::sync::Mutex<NameIndex>>,
    /// The clones of a handle share it too.
    pub(crate) removed: Arc<parking_lot::Mutex<RemovedByRecovery>>,
}

impl CurrentMembership {
    /// Creates a handle whose membership never changes.
    #[must_use]
    pub fn fixed(membership: Arc<Membership>) -> Self {
        Self {
            members: watch::channel(Members::unedited(membership)).1,
            edit_gate: EditGate::default(),
            contacts: Arc::default(),
            deny: DenyList::default(),
            next_key_file: NextKeyFile::default(),
            names: Arc::default(),
            removed: Arc::default(),
        }
    }

    /// Returns the last committed membership. From level 8 on, an edit may have ended a key that it lists.
    #[must_use]
    pub fn now(&self) -> Arc<Membership> {
        Arc::clone(self.members.borrow().membership())
    }

    /// The members of the last committed membership, as the executed edits have left them.
    pub(crate) fn in_force(&self) -> Members {
        self.members.borrow().clone()
    }

    pub(crate) const fn edit_gate(&self) -> &EditGate {
        &self.edit_gate
    }

    pub(crate) fn into_receiver(self) -> watch::Receiver<Members> {
        self.members
    }

    /// The addresses that this node's configuration has for other nodes.
    pub(crate) fn contacts(&self) -> &[SeedNode] {
        &self.contacts
    }

    pub(crate) const fn deny(&self) -> &DenyList {
        &self.deny
    }

    pub(crate) const fn next_key_file(&self) -> &NextKeyFile {
        &self.next_key_file
    }
}

/// The effect of a membership change on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipEffect {
    /// The node continues as before.
    Kept,
    /// The node must restart, either to switch to its next key or to load a next key file that was created after
    /// startup.
    OtherKey,
    /// The node was removed from the membership.
    Gone,
}

/// This node's slot and public keys, used to work out how a membership change affects it.
#[derive(Clone, Debug)]
pub struct LocalNodeKeys {
    /// The node's slot.
    pub slot: Slot,
    /// The current key.
    pub key: PublicKey,
    /// The next key, if its file existed at startup.
    pub next_key: Option<PublicKey>,
    /// The path at which the next key is expected.
    pub next_key_file: PathBuf,
}

/// Publishes each membership change to the other threads.
#[derive(Debug)]
pub struct MembershipPublisher {
    own: LocalNodeKeys,
    next_key_file: NextKeyFile,
    in_force: Arc<InForcePublisher>,
    /// Tells the event loop when the members in force have changed.
    changes: watch::Receiver<Members>,
    contacts: Arc<[SeedNode]>,
    deny: DenyList,
    /// The keys that `deny` had when it was last checked for a change.
    denied_keys: Arc<[PublicKey]>,
    /// For the warning that too many voters are denied.
    quorum: QuorumRule,
    committed: MembershipAt,
    /// The appended membership that is not committed yet, if any.
    next: Option<Arc<Membership>>,
    /// A membership learned from peers, which the local chain has not reached yet.
    from_peers: Option<MembershipAt>,
    /// The previous committed membership, and the end of its grace period.
    former: Option<(Arc<Membership>, Instant)>,
    /// The keys in `former` that a rotation has retired, once they are no longer peers.
    retired_keys: Vec<PublicKey>,
}

impl MembershipPublisher {
    /// Starts from the committed membership in the store. If that does not list this node, `from_peers` is a newer
    /// membership learned from peers.
    #[must_use]
    pub fn new(own: LocalNodeKeys, committed: MembershipAt, from_peers: Option<MembershipAt>) -> Self {
        let path = own.next_key_file.clone();
        let in_force = Arc::new(InForcePublisher::new(Arc::clone(&committed.membership)));
        // The publication below is the first change.
        let changes = in_force.members.subscribe();
        let publisher = Self {
            next_key_file: if own.next_key.is_some() {
                NextKeyFile::loading(path)
            } else {
                NextKeyFile::unloaded(path)
            },
            own,
            in_force,
            changes,
            contacts: Arc::default(),
            deny: DenyList::default(),
            denied_keys: Arc::default(),
            quorum: QuorumRule::Majority,
            committed,
            next: None,
            from_peers,
            former: None,
            retired_keys: Vec::new(),
        };
        publisher.publish();
        publisher
    }

    /// Sets the version of the next key's file that the node has loaded, which may be older than the present one.
    pub(crate) fn with_next_key_file(mut self, file: NextKeyFile) -> Self {
        self.next_key_file = file;
        self
    }

    /// Applies the member records of the state with which the node starts.
    pub(crate) fn with_records(self, records: &Arc<MemberRecords>) -> Self {
        self.in_force.set_records(records);
        self
    }

    /// Adds the configured contacts: each is a further address of the node with its key, and is dialled first.
    pub(crate) fn with_contacts(mut self, contacts: &[SeedNode]) -> Self {
        self.contacts = contacts.into();
        self.publish();
        self
    }

    /// Keeps the nodes in `deny` from connecting. [`Self::tick`] applies changes of the list.
    pub(crate) fn with_deny(mut self, deny: &DenyList, quorum: QuorumRule) -> Self {
        self.deny = deny.clone();
        self.quorum = quorum;
        self.tick();
        self
    }

    /// Returns a handle that follows the last committed membership.
    #[must_use]
    pub fn members(&self) -> CurrentMembership {
        CurrentMembership {
            members: self.in_force.members.subscribe(),
            edit_gate: self.in_force.edit_gate.clone(),
            contacts: Arc::clone(&self.contacts),
            deny: self.deny.clone(),
            next_key_file: self.next_key_file.clone(),
            names: Arc::default(),
            removed: Arc::default(),
        }
    }

    /// Returns a receiver that follows the set of peers and clients that may connect.
    #[must_use]
    pub fn directory(&self) -> watch::Receiver<Arc<ConnectionDirectory>> {
        self.in_force.directory.subscribe()
    }

    /// The handle through which the executor publishes the member records.
    pub(crate) const fn in_force(&self) -> &Arc<InForcePublisher> {
        &self.in_force
    }

    /// The members in force, if they may have changed since the last call. The first call returns them.
    pub(crate) fn take_changed_members(&mut self) -> Option<Members> {
        let has_changed = self.changes.has_changed().unwrap_or(false);
        has_changed.then(|| self.changes.borrow_and_update().clone())
    }

    /// Returns the name of `role` as shown to operators. A follower without a vote is a "learner".
    #[must_use]
    pub fn role(&self, role: Role) -> &'static str {
        let node = self.committed.membership.node(self.own.slot);
        if role == Role::Follower && node.is_some_and(|node| node.role == NodeRole::Learner) {
            "learner"
        } else {
            status::role_name(role)
        }
    }

    /// Publishes a new committed membership and the uncommitted one, if any. Returns the effect on this node, and
    /// adopts its next key if that is due.
    pub fn change(&mut self, committed: MembershipAt, next: Option<Arc<Membership>>) -> MembershipEffect {
        let lists_this_node = |membership: &Membership| membership.in_slot(self.own.slot).next().is_some();
        let is_settled = next.is_none() && committed.membership.outgoing.is_empty();
        let is_removed =
            is_settled && !lists_this_node(&committed.membership) && lists_this_node(&self.committed.membership);
        if committed.height != self.committed.height {
            let until = Instant::now().checked_add(REMOVAL_GRACE_PERIOD).unwrap_or_else(Instant::now);
            let former = std::mem::replace(&mut self.committed, committed);
            self.former = Some((former.membership, until));
            self.retired_keys.clear();
        }
        self.from_peers.take_if(|learned| learned.height <= self.committed.height);
        self.next = next;
        self.publish();
        if is_removed { MembershipEffect::Gone } else { self.follow_key_choice() }
    }

    /// Ends the grace period of the keys that a rotation has retired, and returns them.
    pub(crate) fn retire_keys(&mut self) -> Vec<PublicKey> {
        let retired = self.former.iter().flat_map(|(former, _)| retired_nodes(former, &self.committed.membership));
        self.retired_keys = retired.map(|node| node.key).collect();
        self.publish();
        self.retired_keys.clone()
    }

    /// The key that the memberships give this node, if it lacks that.
    pub(crate) fn missing_key(&self) -> Option<PublicKey> {
        match self.key_choice() {
            KeyChoice::NeedsNext(key) | KeyChoice::Missing(key) => Some(key),
            KeyChoice::Current | KeyChoice::AdoptNext | KeyChoice::NotListed => None,
        }
    }

    fn key_choice(&self) -> KeyChoice {
        // The blocks that a lagging node appends may be older than the membership that its peers have proven.
        let memberships = match &self.from_peers {
            Some(proven) => [Some(&proven.membership), None],
            None => [Some(&self.committed.membership), self.next.as_ref()],
        };
        let nodes = memberships.into_iter().flatten().flat_map(|it| it.outgoing.iter().chain(&it.nodes));
        let listed = Vec::from_iter(nodes.filter(|node| node.slot == self.own.slot).map(|node| node.key));
        choose(HeldKeys { current: self.own.key, next: self.own.next_key }, &listed)
    }

    fn follow_key_choice(&self) -> MembershipEffect {
        let file = &self.next_key_file;
        let choice = self.key_choice();
        // A node that started on its peers' proof already uses the key in that file, and has no other.
        let uses_next = choice == KeyChoice::AdoptNext || self.own.next_key.is_none();
        // Startup may not find the commit in the store yet, so the files change before the restart.
        if uses_next
            && self.from_peers.is_none()
            && let Err(error) = file.adopt()
        {
            tracing::error!(%error, "cannot replace the retired key with the next one");
        }
        match choice {
            KeyChoice::Current | KeyChoice::NotListed => MembershipEffect::Kept,
            KeyChoice::AdoptNext => MembershipEffect::OtherKey,
            KeyChoice::NeedsNext(_) | KeyChoice::Missing(_) if file.is_new() && file.key().is_some() => {
                MembershipEffect::OtherKey
            }
            KeyChoice::NeedsNext(key) | KeyChoice::Missing(key) => {
                tracing::error!(%key, file = %file.path().display(),
                    "the membership gives this node a key that it lacks; put that key into this file, encrypted only \
                     with the node's passphrase, and restart it");
                MembershipEffect::Kept
            }
        }
    }

    /// Ends the previous membership's grace period when it is due, and applies a new deny list. Call it periodically.
    pub fn tick(&mut self) {
        if std::mem::replace(&mut self.denied_keys, self.deny.keys()) != self.denied_keys {
            self.publish();
            let latest = self.from_peers.as_ref().unwrap_or(&self.committed);
            self.deny.log_effect(&latest.membership, self.quorum);
        }
        if self.former.take_if(|(_, until)| *until <= Instant::now()).is_some() {
            self.publish();
        }
    }

    fn publish(&self) {
        let from_peers = self.from_peers.as_ref().map(|from_peers| &from_peers.membership);
        let former = self.former.as_ref().map(|(former, _)| former);
        let committed = Some(&self.committed.membership);
        let nodes = [committed, self.next.as_ref(), from_peers, former];
        let nodes: Vec<&Arc<Membership>> = nodes.into_iter().flatten().collect();
        nodes.iter().rev().for_each(|membership| peer_names::learn(membership));
        let mut peers = peer_addresses(&nodes, &self.contacts, self.own.slot);
        peers.retain(|peer| !self.retired_keys.contains(&peer.key));
        let denied: BTreeSet<Slot> = nodes.iter().flat_map(|membership| self.deny.slots(membership)).collect();
        let denied_keys = peers.extract_if(.., |peer| denied.contains(&peer.slot)).map(|peer| peer.key).collect();
        let sources = DirectorySources { from_peers: from_peers.cloned(), peers, denied: denied_keys };
        self.in_force.set_membership(&self.committed.membership, sources);
    }
}

/// The records in `before` of the nodes that `after` lists only with another key.
pub(crate) fn retired_nodes<'m>(before: &'m Membership, after: &'m Membership) -> impl Iterator<Item = &'m Node> {
    let is_retired =
        |old: &&Node| after.node(old.slot).is_some() && after.in_slot(old.slot).all(|new| new.key != old.key);
    before.outgoing.iter().chain(&before.nodes).filter(is_retired)
}

/// Whether the `voters` for which `counts` is true are a quorum of them.
pub(crate) fn is_quorum(rule: QuorumRule, voters: &BTreeSet<Slot>, counts: impl Fn(Slot) -> bool) -> bool {
    voters.iter().filter(|slot| counts(**slot)).count() >= rule.size(voters.len())
}

/// Returns the peers of all `memberships` without duplicates, in the order of the memberships.
fn peer_addresses(memberships: &[&Arc<Membership>], contacts: &[SeedNode], own_slot: Slot) -> Vec<PeerAddress> {
    let mut peers = Vec::new();
    // A node that is rotating its key still connects with the outgoing one.
    let nodes = memberships.iter().flat_map(|membership| membership.outgoing.iter().chain(&membership.nodes));
    // If it moves as well, it may already listen at its new address, and the change may need its vote.
    let moving = memberships.iter().flat_map(|membership| {
        membership.outgoing.iter().filter_map(|old| {
            let address = membership.node(old.slot)?.address.clone();
            Some(PeerAddress { slot: old.slot, key: old.key, address })
        })
    });
    for peer in nodes.flat_map(|node| addresses(node, contacts)).chain(moving) {
        if peer.slot != own_slot && !peers.contains(&peer) {
            peers.push(peer);
        }
    }
    peers
}

/// Returns the addresses to dial for a node: its configured contacts first, then its address in the chain.
fn addresses(node: &Node, contacts: &[SeedNode]) -> impl Iterator<Item = PeerAddress> {
    let contacts = contacts.iter().map(SeedNode::endpoint);
    let overrides = contacts.filter(|contact| contact.key == node.key);
    let addresses = overrides.map(|contact| contact.address).chain([node.address.clone()]);
    addresses.map(|address| PeerAddress { slot: node.slot, key: node.key, address })
}
