//! The node's signing keys: the current key, and the next key during a key rotation.
//!
//! In a joint membership, a slot may be listed with one key among the outgoing voters and another among the incoming
//! voters. It counts towards each majority only if the key listed there has signed. A node that holds both keys signs
//! with both, so that it counts in both majorities.

use quipu_consensus::message::VoteSignature;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, NetworkId, Slot, Term};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_ledger::codec;
use quipu_ledger::membership::Membership;
use quipu_ledger::vote::{EngineId, SignatureEntry, VoteStatement};

/// A node's current signing key and, during a key rotation, its next key.
#[derive(Clone)]
pub struct Keyring {
    in_use: SecretKey,
    next: Option<SecretKey>,
}

impl Keyring {
    /// Creates a keyring from the current key and the next key, if there is one.
    #[must_use]
    pub const fn new(in_use: SecretKey, next: Option<SecretKey>) -> Self {
        Self { in_use, next }
    }

    /// Returns the current key, which authenticates the node's connections.
    #[must_use]
    pub const fn in_use(&self) -> &SecretKey {
        &self.in_use
    }

    /// Returns the next key, if there is one.
    #[must_use]
    pub const fn next(&self) -> Option<&SecretKey> {
        self.next.as_ref()
    }

    /// Returns the secret key for `public`, if this keyring holds it.
    #[must_use]
    pub fn find(&self, public: &PublicKey) -> Option<&SecretKey> {
        let all = [Some(&self.in_use), self.next.as_ref()];
        all.into_iter().flatten().find(|key| key.public() == *public)
    }

    /// Returns whether this keyring holds every key that `membership` lists for the voter `slot`.
    #[must_use]
    pub fn has_all_keys(&self, slot: Slot, membership: &Membership) -> bool {
        voter_keys(slot, membership).all(|(_, key)| self.find(&key).is_some())
    }

    /// Returns the key for signing a block whose parent has `membership`. The incoming key is preferred, if this
    /// keyring holds it.
    #[must_use]
    pub fn for_block(&self, slot: Slot, membership: &Membership) -> &SecretKey {
        voter_keys(slot, membership).find_map(|(_, key)| self.find(&key)).unwrap_or(&self.in_use)
    }

    /// Like [`Self::sign`], but signs with every key because the membership is unknown. The recipient keeps the
    /// signatures that count.
    #[must_use]
    pub fn sign_all(&self, slot: Slot, hash: &Hash) -> Vec<SignatureEntry> {
        let next = self.next.as_ref().map(|next| sign_entry(slot, true, next, hash));
        [sign_entry(slot, false, &self.in_use, hash)].into_iter().chain(next).collect()
    }

    /// Signs the vote of `voter` for `candidate` to open `term` on the block `last`.
    pub(crate) fn sign_vote(
        &self,
        network: NetworkId,
        voter: Slot,
        term: Term,
        candidate: Slot,
        last: BlockId,
    ) -> VoteSignature {
        // Votes name Raft under every engine (`ledger/FORMAT.md`, "Votes and certificates").
        let statement = VoteStatement { network, engine: EngineId::Raft, term, candidate, voter, last };
        VoteSignature(codec::encode(&self.sign_all(voter, &statement.hash())))
    }

    /// Signs `hash` once with each key that `membership` lists for `slot` and that this keyring holds.
    #[must_use]
    pub fn sign(&self, slot: Slot, membership: &Membership, hash: &Hash) -> Vec<SignatureEntry> {
        let held = voter_keys(slot, membership).filter_map(|(outgoing, key)| Some((outgoing, self.find(&key)?)));
        held.map(|(outgoing, key)| sign_entry(slot, outgoing, key, hash)).collect()
    }
}

fn sign_entry(slot: Slot, outgoing: bool, key: &SecretKey, hash: &Hash) -> SignatureEntry {
    SignatureEntry { slot, outgoing, signature: key.sign(hash) }
}

/// Returns the keys that `membership` lists for the voter `slot`, each with a flag that is set for an outgoing key. A
/// key that is in both voter sets is returned once, as incoming.
pub(crate) fn voter_keys(slot: Slot, membership: &Membership) -> impl Iterator<Item = (bool, PublicKey)> {
    let incoming = membership.voters().find(|node| node.slot == slot).map(|node| node.key);
    let outgoing = membership.outgoing.iter().find(|node| node.slot == slot);
    let outgoing = outgoing.map(|node| node.key).filter(|key| Some(*key) != incoming);
    let listed = [incoming.map(|key| (false, key)), outgoing.map(|key| (true, key))];
    listed.into_iter().flatten()
}
