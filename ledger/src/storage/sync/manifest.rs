//! The snapshot manifest: the height and chunk hashes, signed by the node that offers the snapshot.
//!
//! The signature does not make the state trustworthy. It identifies the node to blame if the snapshot turns out not to
//! match the certified state.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Height, NetworkId};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_crypto::signature::{self, Signature};
use serde::{Deserialize, Serialize};

use crate::chain::membership::Membership;
use crate::chain::voter_set::Voter;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::{MAX_CHUNKS, MAX_SNAPSHOT_MANIFEST_BYTES};
use crate::proofs::evidence::{Offence, VerifiedEvidence};
use crate::proofs::receipt::Signer;

/// The description of a state snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotManifest {
    /// The network that the snapshot belongs to.
    pub network: NetworkId,
    /// The height of the last block with transactions. Later empty blocks have the same state.
    pub height: Height,
    /// The hash of the block at `height`, which distinguishes this chain from a fork.
    pub block: Hash,
    /// The number of records in the state.
    pub records: u64,
    /// The hashes of the state's chunks in key order, followed by those of the state journal in index order.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_CHUNKS>")]
    pub chunks: Vec<Hash>,
    /// How many of `chunks` belong to the state journal.
    pub journal: u64,
}

/// A manifest signed by the node that offers the snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedManifest {
    /// The manifest that was signed.
    pub manifest: SnapshotManifest,
    /// The public key of the node that offers the snapshot.
    pub signer: PublicKey,
    /// That node's signature over [`SnapshotManifest::hash`].
    pub signature: Signature,
}

impl SnapshotManifest {
    /// Splits the chunk hashes into those of the state and those of the journal.
    #[must_use]
    pub fn parts(&self) -> (&[Hash], &[Hash]) {
        let journal = usize::try_from(self.journal).unwrap_or(usize::MAX);
        self.chunks.split_at(self.chunks.len().saturating_sub(journal))
    }

    /// The hash that a node signs.
    #[must_use]
    pub fn hash(&self) -> Hash {
        Hash::of(Context::SnapshotManifest, &[&codec::encode(self)])
    }

    /// Signs the manifest with a node's key.
    #[must_use]
    pub fn sign(self, key: &SecretKey) -> SignedManifest {
        let signature = key.sign(&self.hash());
        SignedManifest { manifest: self, signer: key.public(), signature }
    }
}

impl SignedManifest {
    /// The canonical encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes the canonical encoding. Does not check the signature.
    ///
    /// # Errors
    /// If the bytes are malformed or too long.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, MAX_SNAPSHOT_MANIFEST_BYTES)
    }

    /// Identifies the node to blame if the snapshot is false. Returns `None` if no node in `membership` has the
    /// signer's key, or the signature is invalid. Does not check the snapshot itself.
    #[must_use]
    pub fn accuse(&self, membership: &Membership) -> Option<VerifiedEvidence> {
        let mut nodes = membership.nodes.iter().chain(&membership.outgoing);
        let node = nodes.find(|node| node.key == self.signer)?;
        let SnapshotManifest { height, block, .. } = self.manifest;
        self.is_signed().then(|| VerifiedEvidence {
            slot: node.slot,
            node: Signer::from_voter(&Voter::from_node(node)),
            key: node.key,
            said: Offence::Image { height, block },
        })
    }

    /// Whether the signature is valid for `signer`.
    #[must_use]
    pub fn is_signed(&self) -> bool {
        signature::verify(&self.signer, &self.manifest.hash(), &self.signature)
    }
}
