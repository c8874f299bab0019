//! The functions that hash in parallel lanes give the results of the `blake3` crate.

use proptest::collection::vec;
use proptest::prelude::*;
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::lthash::{LTHASH_LENGTH, LtHash};

/// More than one block beyond the 1,024 bytes that a lane takes.
const LONGEST: usize = 1100;

fn check(context: Context, lengths: &[usize]) {
    let mut random = blake3::Hasher::new().finalize_xof();
    let mut inputs: Vec<Vec<u8>> = lengths.iter().map(|length| vec![0; *length]).collect();
    let mut hashes = Vec::new();
    let mut sum = LtHash::new();
    for input in &mut inputs {
        random.fill(input);
        hashes.push(Hash::from_bytes(blake3::derive_key(context.string(), input)));
        let mut expansion = [0; LTHASH_LENGTH];
        let mut hasher = blake3::Hasher::new_derive_key(Context::StateElement.string());
        hasher.update(input).finalize_xof().fill(&mut expansion);
        sum.combine(&LtHash::from_bytes(&expansion));
    }
    assert_eq!(Hash::of_each(context, &inputs), hashes, "{lengths:?}");

    let elements: Vec<&[u8]> = inputs.iter().map(Vec::as_slice).collect();
    let mut found = LtHash::new();
    found.add(&elements);
    assert_eq!(found, sum, "{lengths:?}");
    found.remove(&elements);
    assert_eq!(found, LtHash::new(), "{lengths:?}");
}

#[test]
fn every_length_is_hashed_correctly_alone_and_in_every_lane() {
    for length in 0..=LONGEST {
        check(Context::StateValue, &[length]);
        check(Context::StateValue, &[length; 8]);
    }
}

proptest! {
    #[test]
    fn mixed_lengths_are_hashed_correctly(
        // Only the first context has a precomputed key.
        context in prop_oneof![Just(Context::Transaction), Just(Context::Bucket)],
        lengths in vec(prop_oneof![0..200_usize, 0..=LONGEST, (0..=16_usize).prop_map(|blocks| blocks * 64)], 0..30),
    ) {
        check(context, &lengths);
    }
}
