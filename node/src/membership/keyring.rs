//! Keeps the keys that a node signs with: the one in use, and the one that is to follow it in a change of membership.
//!
//! Invariant: while joint, a slot may be listed with another key among the outgoing voters, and counts in each majority
//! only where the key listed there has signed. A node that holds both signs with both, so that it counts as one voter.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Slot;
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_ledger::membership::Membership;
use quipu_ledger::vote::SignatureEntry;

/// See the module.
#[derive(Clone)]
pub struct Keys {
    in_use: SecretKey,
    next: Option<SecretKey>,
}

impl Keys {
    /// The key in use, and the next one where there is one already.
    #[must_use]
    pub const fn new(in_use: SecretKey, next: Option<SecretKey>) -> Self {
        Self { in_use, next }
    }

    /// The key in use: connections are made with it.
    #[must_use]
    pub const fn in_use(&self) -> &SecretKey {
        &self.in_use
    }

    /// The one that is not in use.
    #[must_use]
    pub const fn next(&self) -> Option<&SecretKey> {
        self.next.as_ref()
    }

    /// The key of that public half, where it is here.
    #[must_use]
    pub fn find(&self, public: &PublicKey) -> Option<&SecretKey> {
        let all = [Some(&self.in_use), self.next.as_ref()];
        all.into_iter().flatten().find(|key| key.public() == *public)
    }

    /// Whether every key that `membership` lists for `slot` is here.
    #[must_use]
    pub fn suffice(&self, slot: Slot, membership: &Membership) -> bool {
        listed(slot, membership).all(|(_, key)| self.find(&key).is_some())
    }

    /// The key that a block is signed with which follows on `membership`: the incoming one, where it is here.
    #[must_use]
    pub fn for_block(&self, slot: Slot, membership: &Membership) -> &SecretKey {
        listed(slot, membership)
            .find_map(|(_, key)| self.find(&key))
            .unwrap_or(&self.in_use)
    }

    /// As [`Self::sign`] for a membership that is not known here: with every key; whoever knows it takes what counts.
    #[must_use]
    pub fn sign_all(&self, slot: Slot, hash: &Hash) -> Vec<SignatureEntry> {
        let next = self.next.as_ref().map(|next| entry(slot, true, next, hash));
        [entry(slot, false, &self.in_use, hash)]
            .into_iter()
            .chain(next)
            .collect()
    }

    /// The signatures of `slot` over `hash`, one for each key that `membership` lists for it and that is here.
    #[must_use]
    pub fn sign(&self, slot: Slot, membership: &Membership, hash: &Hash) -> Vec<SignatureEntry> {
        let held = listed(slot, membership).filter_map(|(outgoing, key)| Some((outgoing, self.find(&key)?)));
        held.map(|(outgoing, key)| entry(slot, outgoing, key, hash)).collect()
    }
}

fn entry(slot: Slot, outgoing: bool, key: &SecretKey, hash: &Hash) -> SignatureEntry {
    SignatureEntry {
        slot,
        outgoing,
        signature: key.sign(hash),
    }
}

/// The keys of a voter, and whether each is an outgoing one: one where both sets list the same.
pub(crate) fn listed(slot: Slot, membership: &Membership) -> impl Iterator<Item = (bool, PublicKey)> {
    let incoming = membership.voters().find(|node| node.slot == slot).map(|node| node.key);
    let outgoing = membership.outgoing.iter().find(|node| node.slot == slot);
    let outgoing = outgoing.map(|node| node.key).filter(|key| Some(*key) != incoming);
    let listed = [incoming.map(|key| (false, key)), outgoing.map(|key| (true, key))];
    listed.into_iter().flatten()
}
