//! Keeps the manifest of a state image: its height and the hash of each chunk, signed by the node that offers it.
//!
//! Invariant: a signature makes nobody believe the state; it names whom to blame where the whole is not the state that
//! a certified header names.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Height, NetworkId};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_crypto::signature::{self, Signature};
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::evidence::{Guilty, Said};
use crate::limits::{MAX_CHUNKS, MAX_IMAGE_MANIFEST_BYTES};
use crate::membership::Membership;
use crate::receipt::Signer;
use crate::voter_set::Voter;

/// What a state image is made of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The network.
    pub network: NetworkId,
    /// The lowest height with this state: that of the last block with transactions.
    pub height: Height,
    /// Its hash: another history may have another block there.
    pub block: Hash,
    /// How many records the state has.
    pub records: u64,
    /// Their chunks, in order of keys; then those of the state journal, in order of its entries.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_CHUNKS>")]
    pub chunks: Vec<Hash>,
    /// How many of the chunks are the journal's.
    pub journal: u64,
}

/// A manifest and whose word it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedManifest {
    /// The manifest.
    pub manifest: Manifest,
    /// The key of the node that offers the image.
    pub signer: PublicKey,
    /// Its signature.
    pub signature: Signature,
}

impl Manifest {
    /// The chunks of the state, and those of the journal.
    #[must_use]
    pub fn parts(&self) -> (&[Hash], &[Hash]) {
        let journal = usize::try_from(self.journal).unwrap_or(usize::MAX);
        self.chunks.split_at(self.chunks.len().saturating_sub(journal))
    }

    /// What is signed.
    #[must_use]
    pub fn hash(&self) -> Hash {
        Hash::of(Context::SnapshotManifest, &[&codec::encode(self)])
    }

    /// Signs it with a node's key.
    #[must_use]
    pub fn sign(self, key: &SecretKey) -> SignedManifest {
        let signature = key.sign(&self.hash());
        SignedManifest {
            manifest: self,
            signer: key.public(),
            signature,
        }
    }
}

impl SignedManifest {
    /// The canonical bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reads one from its canonical bytes.
    ///
    /// # Errors
    /// Where they are none.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, MAX_IMAGE_MANIFEST_BYTES)
    }

    /// Who is guilty of it, where the image is false: the node that has its key in `membership`.
    #[must_use]
    pub fn accuse(&self, membership: &Membership) -> Option<Guilty> {
        let mut nodes = membership.nodes.iter().chain(&membership.outgoing);
        let node = nodes.find(|node| node.key == self.signer)?;
        let Manifest { height, block, .. } = self.manifest;
        self.is_signed().then(|| Guilty {
            slot: node.slot,
            node: Signer::of(&Voter::of(node)),
            key: node.key,
            said: Said::Image { height, block },
        })
    }

    /// Whether it is the word of its signer.
    #[must_use]
    pub fn is_signed(&self) -> bool {
        signature::verify(&self.signer, &self.manifest.hash(), &self.signature)
    }
}
