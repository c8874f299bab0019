//! Transactions and their stages of validation: bytes -> [`SignedTransaction`] -> [`VerifiedTransaction`].
//!
//! A transaction caches its encoding and two hashes: the id, which covers the body and is what the sender signs, and
//! the Merkle leaf, which also covers the signature. A [`VerifiedTransaction`] can only be created by verifying the
//! signature, and is required to enter the mempool or a locally built block.

use std::sync::Arc;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{NetworkId, TimeMs, TransactionId};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_crypto::merkle;
use quipu_crypto::signature::{self, Signature, SignedHash};
use quipu_crypto::signer::{KeySigner, SignerError, sign_verified};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::chain::operation::Operation;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::{MAX_MEMO_BYTES, MAX_OPERATIONS, MAX_TRANSACTION_BYTES};

/// The format version of transactions.
pub const TRANSACTION_VERSION: u8 = 1;
/// Length of a signature at the end of a signed transaction.
const SIGNATURE_BYTES: usize = 64;

/// What a client signs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionBody {
    /// The format version, [`TRANSACTION_VERSION`].
    pub version: u8,
    /// The network that the transaction is for. It is invalid in any other.
    pub network: NetworkId,
    /// The public key of the member that signs the transaction.
    pub sender: PublicKey,
    /// A random value that gives otherwise identical transactions different ids.
    pub nonce: [u8; 16],
    /// The transaction fails as expired in any block with this time or a later one.
    pub expires_at: TimeMs,
    /// The operations, which are applied in order and atomically.
    #[serde(deserialize_with = "deserialize_operations")]
    pub operations: Vec<Operation>,
    /// Up to 1024 bytes for the sender's own use.
    #[serde(with = "serde_bytes")]
    pub memo: Vec<u8>,
}

fn deserialize_operations<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<Operation>, D::Error> {
    codec::at_most::<D, _, MAX_OPERATIONS>(deserializer)
}

impl TransactionBody {
    fn check_bounds(&self) -> Result<(), DecodeError> {
        if self.version != TRANSACTION_VERSION {
            return Err(DecodeError::OutOfBounds("unknown transaction version"));
        }
        if self.operations.is_empty() || self.operations.len() > MAX_OPERATIONS {
            return Err(DecodeError::OutOfBounds("a transaction has 1 to 1024 operations"));
        }
        if self.memo.len() > MAX_MEMO_BYTES {
            return Err(DecodeError::OutOfBounds("a memo has at most 1024 bytes"));
        }
        self.operations.iter().try_for_each(Operation::check_bounds)
    }
}

/// Why [`SignedTransaction::sign_with`] failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SigningError {
    /// The body or one of its fields exceeds a limit. The signer was not asked.
    #[error(transparent)]
    Invalid(#[from] DecodeError),
    /// The signer gave no valid signature.
    #[error(transparent)]
    Signer(#[from] SignerError),
}

/// A well-formed transaction whose signature has not been verified. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedTransaction(Arc<TransactionInner>);

#[derive(Debug, PartialEq, Eq)]
struct TransactionInner {
    id: TransactionId,
    leaf: Hash,
    body: TransactionBody,
    signature: Signature,
    bytes: Vec<u8>,
}

impl SignedTransaction {
    /// Signs `body`.
    ///
    /// # Errors
    /// If the body or one of its fields exceeds a limit.
    pub fn sign(body: TransactionBody, key: &SecretKey) -> Result<Self, DecodeError> {
        Self::sign_by(body, |hash| Ok(key.sign(hash)))
    }

    /// Like [`Self::sign`], with any signer. Blocks until the signer answers.
    ///
    /// # Errors
    /// [`SigningError`].
    pub fn sign_with(body: TransactionBody, key: &dyn KeySigner) -> Result<Self, SigningError> {
        Self::sign_by(body, |hash| Ok(sign_verified(key, hash)?))
    }

    fn sign_by<E: From<DecodeError>>(
        body: TransactionBody,
        sign: impl FnOnce(&Hash) -> Result<Signature, E>,
    ) -> Result<Self, E> {
        body.check_bounds()?;
        let mut bytes = codec::encode(&body);
        let length = bytes.len().saturating_add(SIGNATURE_BYTES);
        let cap = MAX_TRANSACTION_BYTES;
        if length > cap {
            return Err(DecodeError::TooLong { length, cap }.into());
        }
        let id = TransactionId(Hash::of(Context::Transaction, &[&bytes]));
        let signature = sign(&id.0)?;
        bytes.extend_from_slice(signature.as_bytes());
        Ok(Self(Arc::new(TransactionInner { id, leaf: leaf_of(&bytes), body, signature, bytes })))
    }

    /// Decodes a signed transaction: the canonical body followed by a 64-byte signature. Does not verify the signature.
    ///
    /// # Errors
    /// [`DecodeError`] if the encoding is invalid or exceeds a limit.
    pub fn decode(bytes: impl Into<Vec<u8>>) -> Result<Self, DecodeError> {
        let bytes: Vec<u8> = bytes.into();
        let id = Hash::of(Context::Transaction, &[split_signature(&bytes)?.0]);
        let leaf = leaf_of(&bytes);
        Self::decode_hashed(bytes, id, leaf)
    }

    /// Like [`Self::decode`] for each of `encoded`, but faster, because their hashes are computed together.
    pub(crate) fn decode_all(encoded: Vec<ByteBuf>) -> Result<Vec<Self>, DecodeError> {
        // A transaction that cannot be split fails below, after those before it have been checked.
        let bodies = encoded.iter().map(|bytes| split_signature(bytes).map_or(&[][..], |(body, _)| body));
        let ids = Hash::of_each(Context::Transaction, &bodies.collect::<Vec<_>>());
        let leaves = Hash::of_each(Context::TransactionLeaf, &encoded);
        let hashed = encoded.into_iter().zip(ids).zip(leaves);
        hashed.map(|((bytes, id), leaf)| Self::decode_hashed(bytes.into_vec(), id, leaf)).collect()
    }

    fn decode_hashed(bytes: Vec<u8>, id: Hash, leaf: Hash) -> Result<Self, DecodeError> {
        let (body_bytes, signature) = split_signature(&bytes)?;
        let body: TransactionBody = codec::decode(body_bytes, MAX_TRANSACTION_BYTES)?;
        body.check_bounds()?;
        Ok(Self(Arc::new(TransactionInner {
            id: TransactionId(id),
            leaf,
            body,
            signature: Signature::from_bytes(*signature),
            bytes,
        })))
    }

    /// Reads the sender from an encoded transaction cheaply, without decoding or verifying the rest. Returns `None` if
    /// the bytes are too short.
    #[must_use]
    pub fn claimed_sender(bytes: &[u8]) -> Option<PublicKey> {
        // These are the first three fields of the body.
        let (head, _) = postcard::take_from_bytes::<(u8, NetworkId, PublicKey)>(bytes).ok()?;
        Some(head.2)
    }

    /// Computes the id of an encoded transaction without decoding it. Returns `None` if the bytes are too short.
    #[must_use]
    pub fn id_of(bytes: &[u8]) -> Option<TransactionId> {
        let (body, _) = bytes.split_last_chunk::<SIGNATURE_BYTES>()?;
        Some(TransactionId(Hash::of(Context::Transaction, &[body])))
    }

    /// The transaction's id, which is the hash of its encoded body.
    #[must_use]
    pub fn id(&self) -> TransactionId {
        self.0.id
    }

    /// The transaction's leaf in a block's Merkle tree.
    #[must_use]
    pub fn leaf(&self) -> Hash {
        self.0.leaf
    }

    /// The body that the sender signed.
    #[must_use]
    pub fn body(&self) -> &TransactionBody {
        &self.0.body
    }

    /// The sender's signature over the id.
    #[must_use]
    pub fn signature(&self) -> &Signature {
        &self.0.signature
    }

    /// The encoded body followed by the signature.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0.bytes
    }

    /// The key, hash and signature to verify, for use in a batch.
    #[must_use]
    pub fn signed_hash(&self) -> SignedHash {
        SignedHash { key: self.0.body.sender, hash: self.0.id.0, signature: self.0.signature }
    }

    /// Verifies the signature.
    ///
    /// # Errors
    /// Returns the transaction if the signature is not the sender's.
    pub fn verify(self) -> Result<VerifiedTransaction, Self> {
        let SignedHash { key, hash, signature } = self.signed_hash();
        if signature::verify(&key, &hash, &signature) { Ok(VerifiedTransaction(self)) } else { Err(self) }
    }
}

/// Checks the length of a signed transaction, and returns its encoded body and its signature.
fn split_signature(signed: &[u8]) -> Result<(&[u8], &[u8; SIGNATURE_BYTES]), DecodeError> {
    if signed.len() > MAX_TRANSACTION_BYTES {
        return Err(DecodeError::TooLong { length: signed.len(), cap: MAX_TRANSACTION_BYTES });
    }
    signed.split_last_chunk().ok_or(DecodeError::Malformed)
}

fn leaf_of(signed: &[u8]) -> Hash {
    merkle::leaf(Context::TransactionLeaf, signed)
}

/// A transaction whose signature has been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedTransaction(SignedTransaction);

impl VerifiedTransaction {
    /// Verifies transactions in a batch. This is much faster than verifying each separately, and gives the same
    /// results.
    #[must_use]
    pub fn verify_all(transactions: Vec<SignedTransaction>) -> Vec<Result<Self, SignedTransaction>> {
        let hashes: Vec<SignedHash> = transactions.iter().map(SignedTransaction::signed_hash).collect();
        let results = signature::verify_each(&hashes);
        let to_result = |(transaction, valid): (SignedTransaction, bool)| {
            if valid { Ok(Self(transaction)) } else { Err(transaction) }
        };
        transactions.into_iter().zip(results).map(to_result).collect()
    }

    /// The underlying signed transaction.
    #[must_use]
    pub const fn transaction(&self) -> &SignedTransaction {
        &self.0
    }
}

impl std::ops::Deref for VerifiedTransaction {
    type Target = SignedTransaction;

    fn deref(&self) -> &SignedTransaction {
        &self.0
    }
}
