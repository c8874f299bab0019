//! Keeps who takes part now, as everybody outside of the replica needs it: whose transactions are let in, and who may
//! connect.
//!
//! Invariants: rights are those of the last committed membership; a connection is allowed while its key is in any
//! membership from that one on, and for a while after it has left, so that a node that leaves or changes its key hears
//! of it. Leaves deciding who takes part to the chain, and closing connections to `network`.

pub mod addresses;
pub mod keyring;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quipu_client::Contact;
use quipu_consensus::engine::Role;
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::PublicKey;
use quipu_ledger::membership::{Membership, Node, NodeRole};
use tokio::sync::watch;

use crate::network::{Directory, PeerAddress};
use crate::telemetry::status;

/// How long those who have left may still connect.
const FAREWELL: Duration = Duration::from_secs(60);

/// A membership, and the height of the block that carries it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Of its block.
    pub height: Height,
    /// Who takes part.
    pub membership: Arc<Membership>,
}

/// The last committed membership, for whoever asks. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Members {
    membership: watch::Receiver<Arc<Membership>>,
    contacts: Arc<[Contact]>,
}

impl Members {
    /// One that never changes.
    #[must_use]
    pub fn fixed(membership: Arc<Membership>) -> Self {
        Self {
            membership: watch::channel(membership).1,
            contacts: Arc::default(),
        }
    }

    /// As it is now.
    #[must_use]
    pub fn now(&self) -> Arc<Membership> {
        Arc::clone(&self.membership.borrow())
    }

    /// The addresses that this node's configuration has for other nodes.
    pub(crate) fn contacts(&self) -> &[Contact] {
        &self.contacts
    }
}

/// What a change means for this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// It goes on.
    Kept,
    /// It must begin again: with a key that it has, and does not use yet, or that was laid ready since its start.
    OtherKey,
    /// It is no member any more.
    Gone,
}

/// This node, as far as that matters here.
#[derive(Clone, Debug)]
pub struct Own {
    /// Its slot.
    pub slot: Slot,
    /// The key in use.
    pub key: PublicKey,
    /// The next one, where it was there at the start.
    pub next_key: Option<PublicKey>,
    /// Where the next one would be.
    pub next_key_file: PathBuf,
}

/// Tells everybody of each change.
#[derive(Debug)]
pub struct Roll {
    own: Own,
    members: watch::Sender<Arc<Membership>>,
    directory: watch::Sender<Arc<Directory>>,
    contacts: Arc<[Contact]>,
    committed: Standing,
    /// The one that follows, while that is not committed.
    next: Option<Arc<Membership>>,
    /// What others have told of a membership that the own chain does not reach yet.
    told: Option<Standing>,
    /// The one before the committed one, until then.
    former: Option<(Arc<Membership>, Instant)>,
}

impl Roll {
    /// Begins with the chain as it is stored; `told` is what others said where that does not name this node.
    #[must_use]
    pub fn new(own: Own, committed: Standing, told: Option<Standing>) -> Self {
        let roll = Self {
            own,
            members: watch::Sender::new(Arc::clone(&committed.membership)),
            directory: watch::Sender::new(Arc::default()),
            contacts: Arc::default(),
            committed,
            next: None,
            told,
            former: None,
        };
        roll.tell();
        roll
    }

    /// Adds the configured contacts: each is a further address of the node with its key, and is dialled first.
    pub(crate) fn with_contacts(mut self, contacts: &[Contact]) -> Self {
        self.contacts = contacts.into();
        self.tell();
        self
    }

    /// The last committed membership, now and later.
    #[must_use]
    pub fn members(&self) -> Members {
        Members {
            membership: self.members.subscribe(),
            contacts: Arc::clone(&self.contacts),
        }
    }

    /// Who may connect, now and later.
    #[must_use]
    pub fn directory(&self) -> watch::Receiver<Arc<Directory>> {
        self.directory.subscribe()
    }

    /// A role as operators say it: who has no vote only learns.
    #[must_use]
    pub fn role(&self, role: Role) -> &'static str {
        let node = self.committed.membership.node(self.own.slot);
        if role == Role::Follower && node.is_some_and(|node| node.role == NodeRole::Learner) {
            "learner"
        } else {
            status::role(role)
        }
    }

    /// The chain has come to another membership. Answers with what that means for this node.
    pub fn change(&mut self, committed: Standing, next: Option<Arc<Membership>>) -> Place {
        let place = self.place(&committed.membership, next.as_deref());
        if committed.height != self.committed.height {
            let until = Instant::now().checked_add(FAREWELL).unwrap_or_else(Instant::now);
            let former = std::mem::replace(&mut self.committed, committed);
            self.former = Some((former.membership, until));
        }
        self.told.take_if(|told| told.height <= self.committed.height);
        self.next = next;
        self.tell();
        place
    }

    fn place(&self, committed: &Membership, next: Option<&Membership>) -> Place {
        let own = &self.own;
        let names = |membership: &Membership| membership.in_slot(own.slot).next().is_some();
        let named = committed.node(own.slot).map(|node| node.key);
        let coming = next.and_then(|next| next.node(own.slot)).map(|node| node.key).or(named);
        let settled = next.is_none() && committed.outgoing.is_empty();
        let held = |key| key == own.key || Some(key) == own.next_key;
        if settled && named.is_some_and(|key| key != own.key && held(key)) {
            return Place::OtherKey;
        }
        // Only once: a file that is there and holds another key is of no use.
        if coming.is_some_and(|key| !held(key)) && own.next_key.is_none() && own.next_key_file.exists() {
            return Place::OtherKey;
        }
        let gone = settled && !names(committed) && names(&self.committed.membership);
        if gone { Place::Gone } else { Place::Kept }
    }

    /// Time passed.
    pub fn tick(&mut self) {
        if self.former.take_if(|(_, until)| *until <= Instant::now()).is_some() {
            self.tell();
        }
    }

    fn tell(&self) {
        self.members.send_replace(Arc::clone(&self.committed.membership));
        let told = self.told.as_ref().map(|told| &told.membership);
        let former = self.former.as_ref().map(|(former, _)| former);
        let committed = Some(&self.committed.membership);
        let nodes = [committed, self.next.as_ref(), told, former];
        let nodes: Vec<&Arc<Membership>> = nodes.into_iter().flatten().collect();
        let members = [committed, told].into_iter().flatten();
        let directory = Directory {
            peers: peers(&nodes, &self.contacts, self.own.slot),
            members: members.flat_map(|membership| callers(membership)).collect(),
        };
        self.directory.send_replace(Arc::new(directory));
    }
}

/// The nodes of all these, each key and address once; the ones that count most first.
fn peers(memberships: &[&Arc<Membership>], contacts: &[Contact], own: Slot) -> Vec<PeerAddress> {
    let mut peers = Vec::new();
    // While a node changes its key it still has the outgoing one.
    let nodes = memberships
        .iter()
        .flat_map(|membership| membership.outgoing.iter().chain(&membership.nodes));
    for peer in nodes
        .filter(|node| node.slot != own)
        .flat_map(|node| addresses(node, contacts))
    {
        if !peers.contains(&peer) {
            peers.push(peer);
        }
    }
    peers
}

/// Who may call: members, administrators, and nodes that look for their place.
fn callers(membership: &Membership) -> impl Iterator<Item = PublicKey> {
    let members = membership.members.iter().map(|member| member.key);
    let administrators = membership.organisations.iter().map(|organisation| organisation.key);
    members
        .chain(administrators)
        .chain(membership.nodes.iter().map(|node| node.key))
}

/// Where to look for a node: at its contacts, then at its address in the chain.
fn addresses(node: &Node, contacts: &[Contact]) -> impl Iterator<Item = PeerAddress> {
    let contacts = contacts.iter().map(Contact::endpoint);
    let overrides = contacts.filter(|contact| contact.key == node.key);
    let addresses = overrides.map(|contact| contact.address).chain([node.address.clone()]);
    addresses.map(|address| PeerAddress {
        slot: node.slot,
        key: node.key,
        address,
    })
}
