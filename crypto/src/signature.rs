//! Ed25519 signatures, verified singly or in batches by the ZIP-215 rules.
//!
//! [`verify`], [`verify_batch`] and [`verify_each`] agree on every input, so a crafted signature cannot be accepted by
//! one replica and rejected by another. This holds because ZIP-215 always multiplies by the cofactor, so no result
//! depends on a small-order component.
//!
//! See ZIP-215 (<https://zips.z.cash/zip-0215>) and RFC 8032, section 5.1.7.

mod batch;

use std::fmt;

use ed25519_zebra::VerificationKey;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::hash::{Context, Hash, Hasher};
use crate::key::PublicKey;

/// Length of a signature in bytes.
pub const SIGNATURE_LENGTH: usize = 64;

/// An Ed25519 signature, not yet validated. Serialised as 64 raw bytes; text form: 128 lower-case hex digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Signature([u8; SIGNATURE_LENGTH]);

impl Signature {
    /// The all-zero placeholder for a signature field that has no signer, as in block 0.
    pub const EMPTY: Self = Self([0; SIGNATURE_LENGTH]);

    /// Wraps raw signature bytes without validating them.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; SIGNATURE_LENGTH]) -> Self {
        Self(bytes)
    }

    /// Returns the raw bytes: R, then s (RFC 8032, section 5.1.6).
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; SIGNATURE_LENGTH] {
        &self.0
    }
}

impl fmt::Display for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

// serde supports arrays of at most 32 elements. In postcard, a pair of 32-byte arrays encodes as the same 64 raw bytes.
impl Serialize for Signature {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let signature = ed25519_zebra::Signature::from_bytes(&self.0);
        (signature.r_bytes(), signature.s_bytes()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Signature {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (r, s) = <([u8; 32], [u8; 32])>::deserialize(deserializer)?;
        Ok(Self(ed25519_zebra::Signature::from_components(r, s).to_bytes()))
    }
}

/// A signature to verify, together with the signer's key and the signed hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SignedHash {
    /// The public key of the claimed signer.
    pub key: PublicKey,
    /// The signed message, hashed under the context for this kind of signature.
    pub hash: Hash,
    /// The signature over `hash`.
    pub signature: Signature,
}

/// Returns whether `signature` is a valid signature by `key` over the 32 bytes of `message`. Takes about 38 us.
#[must_use]
pub fn verify(key: &PublicKey, message: &Hash, signature: &Signature) -> bool {
    verify_bytes(key, message.as_bytes(), signature)
}

fn verify_bytes(key: &PublicKey, message: &[u8], signature: &Signature) -> bool {
    let signature = ed25519_zebra::Signature::from_bytes(&signature.0);
    VerificationKey::try_from(*key.as_bytes()).is_ok_and(|key| key.verify(&signature, message).is_ok())
}

/// Returns whether all `signatures` are valid. Returns true for an empty slice.
///
/// Signatures by the same key share a part of the work. Batching is faster from two signatures up: four by one key take
/// less than half as long as four calls to [`verify`].
#[must_use]
pub fn verify_batch(signatures: &[SignedHash]) -> bool {
    match signatures {
        [] => true,
        [signed] => verify(&signed.key, &signed.hash, &signed.signature),
        signatures => {
            let mut coefficients = Coefficients::derive_from(signatures);
            let signatures = signatures.iter();
            let signatures =
                signatures.map(|signed| (&signed.key, signed.hash.as_bytes().as_slice(), &signed.signature));
            batch::are_valid(signatures, || coefficients.draw())
        }
    }
}

/// Returns the result of [`verify`] for each of `signatures`, in order.
///
/// If all signatures are valid, this costs one batch verification. A single invalid signature is found by bisection, at
/// the cost of two or three full batches. In the worst case, it costs three full batches more than calling [`verify`]
/// on each.
#[must_use]
pub fn verify_each(signatures: &[SignedHash]) -> Vec<bool> {
    let results = Vec::with_capacity(signatures.len());
    let mut search = BatchBisection { results, budget: signatures.len().saturating_mul(3) };
    search.verify_slice(signatures, false);
    search.results
}

/// The state of a bisection search for invalid signatures.
struct BatchBisection {
    results: Vec<bool>,
    /// How many more signatures may be spent on batches that fail. Batches that pass cost no budget. Once it runs out,
    /// many signatures are invalid, and verifying them one by one is cheaper than bisecting.
    budget: usize,
}

impl BatchBisection {
    /// Appends a result for each of `signatures` and returns whether all are valid. `known_bad` means that at least one
    /// is known to be invalid, so the batch check is skipped.
    fn verify_slice(&mut self, signatures: &[SignedHash], known_bad: bool) -> bool {
        if signatures.len() <= 1 || (!known_bad && self.budget < signatures.len()) {
            let before = self.results.len();
            self.results.extend(signatures.iter().map(|signed| verify(&signed.key, &signed.hash, &signed.signature)));
            return self.results.iter().skip(before).all(|good| *good);
        }
        if !known_bad {
            if verify_batch(signatures) {
                self.results.resize(self.results.len().saturating_add(signatures.len()), true);
                return true;
            }
            self.budget = self.budget.saturating_sub(signatures.len());
        }
        let (first, second) = signatures.split_at(signatures.len() / 2);
        let first_good = self.verify_slice(first, false);
        self.verify_slice(second, first_good) && first_good
    }
}

/// The random coefficients of a batch verification, derived from a hash of the whole batch.
///
/// An attacker who wants invalid signatures to cancel out must choose them before the coefficients are known. Each
/// coefficient has 128 bits, so an attempt succeeds with probability 2^-128. Deriving them from a hash means that
/// verification cannot fail for lack of system randomness.
struct Coefficients(blake3::OutputReader);

impl Coefficients {
    fn derive_from(signatures: &[SignedHash]) -> Self {
        // BLAKE3 uses its parallel lanes only if it gets several kilobytes at once.
        let mut batch = Vec::with_capacity(size_of_val(signatures));
        for signed in signatures {
            batch.extend_from_slice(signed.key.as_bytes());
            batch.extend_from_slice(signed.hash.as_bytes());
            batch.extend_from_slice(&signed.signature.0);
        }
        Self(Hasher::new(Context::BatchCoefficients).update(&batch).finish_xof())
    }

    fn draw(&mut self) -> u128 {
        let mut bytes = [0; 16];
        self.0.fill(&mut bytes);
        u128::from_le_bytes(bytes)
    }
}

#[cfg(test)]
mod tests;
