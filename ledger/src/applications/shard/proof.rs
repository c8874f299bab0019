//! Proofs of keys in a sharded namespace.
//!
//! A state proof shows what one ledger holds. Every ledger but one lacks a given key, so such a proof says something
//! about the namespace only together with a proof that the ledger served the key's bucket at the same height.

use serde::{Deserialize, Serialize};

use super::{Bucket, ShardRecord, plain_key};
use crate::chain::block::Block;
use crate::chain::operation::Namespace;
use crate::chain::state::StateKey;
use crate::chain::system::system_key;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::MAX_PROOF_BYTES;
use crate::proofs::proof::{PROOF_VERSION, StateProof, StateProofError, StateQuery, VerifiedState};
use crate::proofs::receipt::VerifyPolicy;

/// The first byte of a [`ShardProof`]. No other kind of proof begins with it.
pub const SHARD_PROOF_VERSION: u8 = 131;

/// A state proof of stored keys of one bucket, and one of the ledger's [`ShardRecord`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardProof {
    /// The format version, [`SHARD_PROOF_VERSION`].
    pub version: u8,
    /// The proof of the ledger's record.
    pub ownership: StateProof,
    /// The proof of a key, or of a prefix that has a tag.
    pub keys: StateProof,
}

/// Why a [`ShardProof`] was not accepted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ShardProofError {
    /// One of its state proofs was not accepted.
    #[error(transparent)]
    Proof(#[from] StateProofError),
    /// The state proofs are valid, but do not fit together.
    #[error("it does not show that the ledger served the key's bucket at that height")]
    NotServed,
}

impl ShardProof {
    /// Returns the canonical encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a proof from its canonical encoding.
    ///
    /// # Errors
    /// If the encoding is invalid or its version is unsupported.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let proof: Self =
            codec::decode_version(bytes, 2 * MAX_PROOF_BYTES, SHARD_PROOF_VERSION, "not the proof of a sharded key")?;
        if [proof.ownership.version, proof.keys.version] != [PROOF_VERSION; 2] {
            return Err(DecodeError::Version("unsupported state proof version"));
        }
        Ok(proof)
    }

    /// Verifies the proof against the genesis block of its ledger. The keys in the result have no bucket prefix.
    ///
    /// # Errors
    /// The first check that fails, or the first requirement of `policy` that is not met.
    pub fn verify(&self, genesis: &Block, policy: &VerifyPolicy) -> Result<VerifiedState, ShardProofError> {
        let mut state = self.keys.verify(genesis, policy)?;
        // The age of the keys' proof has been checked, and this one must be of the same height.
        let not_before = None;
        let ownership = self.ownership.verify(genesis, &VerifyPolicy { not_before, ..*policy })?;
        let (namespace, bucket, question) = without_bucket(&state.question).ok_or(ShardProofError::NotServed)?;
        let record = ownership.entries.first().and_then(|entry| ShardRecord::decode(&entry.value).ok());
        if ownership.question != StateQuery::Key(system_key(&ShardRecord::key(&namespace)))
            || ownership.height != state.height
            || !record.is_some_and(|record| record.serving.contains(bucket))
        {
            return Err(ShardProofError::NotServed);
        }
        let keys = state.entries.iter_mut().map(|entry| &mut entry.key);
        keys.chain(&mut state.next).for_each(|key| *key = plain_key(key).to_vec());
        state.question = question;
        Ok(state)
    }
}

/// The namespace, the bucket and the plain form of a query for stored keys of one bucket.
fn without_bucket(query: &StateQuery) -> Option<(Namespace, Bucket, StateQuery)> {
    match query {
        StateQuery::Key(key) => {
            let namespace = Namespace::new(key.namespace()).ok()?;
            let plain = StateQuery::Key(StateKey::new(&namespace, plain_key(key.key())));
            Some((namespace, Bucket::of_stored(key.key())?, plain))
        }
        StateQuery::Prefix { namespace, prefix, after } => {
            let bucket = Bucket::of_prefix(plain_key(prefix))?;
            let mut stored = [prefix.as_slice()].into_iter().chain(after.as_ref().map(|after| after.as_slice()));
            let plain = StateQuery::Prefix {
                namespace: namespace.clone(),
                prefix: plain_key(prefix).to_vec(),
                after: after.as_ref().map(|after| plain_key(after).to_vec().into()),
            };
            let is_in_bucket = stored.all(|key| key.starts_with(&bucket.prefix()));
            is_in_bucket.then(|| (namespace.clone(), bucket, plain))
        }
    }
}
