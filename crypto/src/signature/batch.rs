//! The batch equation of ZIP-215, with a cache of decompressed public keys.
//!
//! Decompressing a point takes a square root, which is over a quarter of the work for a signature whose key occurs only
//! once in its batch. A ledger's senders are few and recur, so each thread keeps their points. No library offers that.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};

use curve25519_dalek::constants::ED25519_BASEPOINT_POINT;
use curve25519_dalek::edwards::{CompressedEdwardsY, EdwardsPoint};
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::{IsIdentity, VartimeMultiscalarMul};
use sha2::{Digest, Sha512};

use super::Signature;
use crate::key::PublicKey;

/// The most keys in a thread's cache, which then takes under 2 MiB. A full cache is emptied.
const CACHED_KEYS: usize = 4096;

thread_local! {
    static POINTS: RefCell<HashMap<PublicKey, EdwardsPoint>> = RefCell::default();
}

/// Returns whether all signatures are valid, each given with its key and its message. `coefficient` returns random
/// numbers that the signers cannot predict.
pub(super) fn are_valid<'s>(
    signatures: impl Iterator<Item = (&'s PublicKey, &'s [u8], &'s Signature)>,
    coefficient: impl FnMut() -> u128,
) -> bool {
    weighted_sum(signatures, coefficient).is_some_and(|sum| sum.mul_by_cofactor().is_identity())
}

/// The sum of `z (R + k A - s B)` over the signatures, each with a coefficient `z` of its own. `None` if a point is not
/// on the curve, or an `s` is not reduced. Points need not be encoded canonically.
#[expect(clippy::arithmetic_side_effects, reason = "scalars are added and multiplied modulo the group order")]
fn weighted_sum<'s>(
    signatures: impl Iterator<Item = (&'s PublicKey, &'s [u8], &'s Signature)>,
    mut coefficient: impl FnMut() -> u128,
) -> Option<EdwardsPoint> {
    let mut scalars = Vec::new();
    let mut points = Vec::new();
    let mut base_scalar = Scalar::ZERO;
    let mut key_scalars = BTreeMap::<&PublicKey, Scalar>::new();
    for (key, message, signature) in signatures {
        let r = signature.0.first_chunk::<32>()?;
        let s = signature.0.last_chunk::<32>()?;
        let s = Option::<Scalar>::from(Scalar::from_canonical_bytes(*s))?;
        let digest = Sha512::new().chain_update(r).chain_update(key.as_bytes()).chain_update(message);
        let k = Scalar::from_bytes_mod_order_wide(&digest.finalize().into());
        let z = Scalar::from(coefficient());
        base_scalar -= z * s;
        *key_scalars.entry(key).or_default() += z * k;
        scalars.push(z);
        points.push(CompressedEdwardsY(*r).decompress()?);
    }
    for (key, scalar) in key_scalars {
        scalars.push(scalar);
        points.push(point_of(key)?);
    }
    scalars.push(base_scalar);
    points.push(ED25519_BASEPOINT_POINT);
    Some(EdwardsPoint::vartime_multiscalar_mul(scalars, points))
}

fn point_of(key: &PublicKey) -> Option<EdwardsPoint> {
    POINTS.with_borrow_mut(|points| {
        if let Some(point) = points.get(key) {
            return Some(*point);
        }
        let point = CompressedEdwardsY(*key.as_bytes()).decompress()?;
        if points.len() >= CACHED_KEYS {
            points.clear();
        }
        points.insert(*key, point);
        Some(point)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_bounded_and_returns_each_keys_own_point() {
        let mut point = ED25519_BASEPOINT_POINT;
        for _ in 0..=CACHED_KEYS {
            point += ED25519_BASEPOINT_POINT;
            let key = PublicKey::from_bytes(point.compress().to_bytes());
            assert_eq!([point_of(&key), point_of(&key)], [Some(point); 2]);
            assert!((1..=CACHED_KEYS).contains(&POINTS.with_borrow(HashMap::len)));
        }
    }
}
