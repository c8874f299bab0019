//! The keys of a benchmark: a new key for each put, or a fixed set with a uniform or Zipf distribution.
//!
//! Except for random keys, the sequence depends only on the seed. Frequent keys are scattered over the key space, not adjacent.

use clap::ValueEnum;
use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;
use rand_distr::{Distribution, Zipf};

use crate::error::CliError;

/// Maps a rank to a key. It is odd, so the multiplication is a bijection, and it puts adjacent ranks far apart.
const SCATTER: u64 = 0x9E37_79B9_7F4A_7C15;
/// The same for the 128 bits of a random key.
const WIDE_SCATTER: u128 = 0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835;

/// How keys are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum KeyDistribution {
    /// A new key for each put, in ascending order, so the state keeps growing.
    Fresh,
    /// A new key for each put, scattered like UUIDs: 32 hex digits that no run repeats, whatever its --seed.
    Random,
    /// Each of --key-count keys is equally likely.
    Uniform,
    /// The key of rank n is chosen with probability proportional to 1 / n^EXPONENT, so a few keys get most of the load.
    Zipf,
}

/// A fast random number generator that gives the same sequence for the same seed.
pub(super) type BenchRng = Xoshiro256PlusPlus;

/// The keys of one run.
#[derive(Clone, Debug)]
pub(super) struct KeySpace {
    /// The prefix of every key.
    prefix: String,
    pub(super) count: u64,
    distribution: KeyDistribution,
    zipf: Option<Zipf<f64>>,
    /// The start of this run's random keys. It comes from the operating system, so runs do not overlap.
    random_start: u128,
}

impl KeySpace {
    /// Creates a set of `count` keys that start with `prefix`. Sampling is uniform unless `keys` is
    /// [`KeyDistribution::Zipf`].
    pub(super) fn new(prefix: String, keys: KeyDistribution, count: u32, exponent: f64) -> Result<Self, CliError> {
        let zipf = (keys == KeyDistribution::Zipf)
            .then(|| Zipf::new(f64::from(count), exponent))
            .transpose()
            .map_err(|error| CliError::usage(format!("--zipf-exponent {exponent}: {error}")))?;
        Ok(Self {
            prefix,
            count: u64::from(count),
            distribution: keys,
            zipf,
            random_start: u128::from_le_bytes(quipu_crypto::random::bytes()?),
        })
    }

    /// Chooses the key of the put or read with this number.
    pub(super) fn choose(&self, number: u64, rng: &mut BenchRng) -> Vec<u8> {
        match self.distribution {
            KeyDistribution::Fresh => self.fresh_key(number),
            KeyDistribution::Random => self.random_key(number),
            KeyDistribution::Uniform | KeyDistribution::Zipf => self.key(self.sample_rank(rng)),
        }
    }

    /// Returns the random key with this number. Each step of the mixing is a bijection, so no two numbers share a key.
    pub(super) fn random_key(&self, number: u64) -> Vec<u8> {
        let mix = |bits: u128| (bits ^ (bits >> 64)).wrapping_mul(WIDE_SCATTER);
        let bits = mix(mix(mix(self.random_start.wrapping_add(u128::from(number)))));
        format!("{}{bits:032x}", self.prefix).into_bytes()
    }

    /// Samples a rank below `count`. With Zipf, rank 0 is the most frequent.
    pub(super) fn sample_rank(&self, rng: &mut BenchRng) -> u64 {
        match &self.zipf {
            None => rng.random_range(0..self.count.max(1)),
            Some(zipf) => {
                let rank: f64 = zipf.sample(rng);
                // The sample is between 1 and `count`, which is below 2^32.
                #[expect(
                    clippy::cast_possible_truncation,
                    clippy::cast_sign_loss,
                    reason = "a whole number from 1 to the count, as the distribution says"
                )]
                let rank = rank as u64;
                rank.clamp(1, self.count.max(1)).saturating_sub(1)
            }
        }
    }

    /// Samples two different ranks. If the same one is drawn twice, the second becomes the next rank.
    pub(super) fn sample_pair(&self, rng: &mut BenchRng) -> (u64, u64) {
        let first = self.sample_rank(rng);
        let second = self.sample_rank(rng);
        let next = first.saturating_add(1).checked_rem(self.count).unwrap_or_default();
        (first, if second == first { next } else { second })
    }

    /// The key of a rank.
    pub(super) fn key(&self, rank: u64) -> Vec<u8> {
        format!("{}{:016x}", self.prefix, rank.wrapping_mul(SCATTER)).into_bytes()
    }

    /// Every rank, in the order of their keys.
    pub(super) fn ranks_in_key_order(&self) -> Vec<u64> {
        let mut ranks: Vec<u64> = (0..self.count).collect();
        ranks.sort_unstable_by_key(|rank| rank.wrapping_mul(SCATTER));
        ranks
    }

    /// Returns the new key of the put with this number. These keys ascend, as in a typical import.
    pub(super) fn fresh_key(&self, number: u64) -> Vec<u8> {
        format!("{}{number:08}", self.prefix).into_bytes()
    }

    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }
}

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects)] // an overflow is a failed test
mod tests {
    use rand::SeedableRng;

    use super::*;

    fn drawn(keys: KeyDistribution, count: u32, exponent: f64, seed: u64) -> Vec<u64> {
        let space = KeySpace::new("bench/".to_owned(), keys, count, exponent).unwrap();
        let mut chance = BenchRng::seed_from_u64(seed);
        let mut times = vec![0_u64; usize::try_from(count).unwrap()];
        for _ in 0..200_000 {
            let rank = usize::try_from(space.sample_rank(&mut chance)).unwrap();
            *times.get_mut(rank).expect("a rank is below the count") += 1;
        }
        times
    }

    #[test]
    #[allow(clippy::cast_precision_loss, clippy::indexing_slicing, reason = "small numbers")]
    fn zipf_draws_rank_one_so_much_more_often_than_rank_ten() {
        for exponent in [0.8, 0.99, 1.2] {
            let times = drawn(KeyDistribution::Zipf, 1_000, exponent, 7);
            let found = times[0] as f64 / times[9] as f64;
            let expected = 10_f64.powf(exponent);
            assert!(
                (found / expected - 1.0).abs() < 0.12,
                "exponent {exponent}: rank 1 came {found:.2} times as often as rank 10, not {expected:.2}"
            );
            // The share of the first rank, from the definition.
            let total: f64 = (1..=1_000).map(|rank| f64::from(rank).powf(-exponent)).sum();
            let share = times[0] as f64 / 200_000.0;
            assert!((share * total - 1.0).abs() < 0.05, "exponent {exponent}: a share of {share}");
        }
    }

    #[test]
    fn random_keys_are_scattered_and_differ_between_runs_with_one_seed() {
        let run = || {
            let space = KeySpace::new("p/".to_owned(), KeyDistribution::Random, 2, 1.0).unwrap();
            let mut rng = BenchRng::seed_from_u64(1);
            Vec::from_iter((0..4_000).map(|number| space.choose(number, &mut rng)))
        };
        let mut keys = [run(), run()].concat();
        let ascents = keys.windows(2).filter(|pair| pair[0] < pair[1]).count();
        assert!((3_700..4_300).contains(&ascents), "{ascents} of 8000");
        for digit in b"0123456789abcdef" {
            let starts = keys.iter().filter(|key| key[2] == *digit).count();
            assert!((350..650).contains(&starts), "{starts} of 8000 start with one digit");
        }
        keys.sort_unstable();
        keys.dedup();
        assert_eq!(keys.len(), 8_000);
    }

    #[test]
    fn uniform_draws_every_rank_about_as_often() {
        let times = drawn(KeyDistribution::Uniform, 100, 0.99, 7);
        assert!(times.iter().all(|times| (1_700..2_300).contains(times)), "2000 each is what is even: {times:?}");
    }

    #[test]
    fn the_same_seed_draws_the_same_and_no_two_ranks_share_a_key() {
        assert_eq!(drawn(KeyDistribution::Zipf, 50, 0.99, 1), drawn(KeyDistribution::Zipf, 50, 0.99, 1));
        assert_ne!(drawn(KeyDistribution::Zipf, 50, 0.99, 1), drawn(KeyDistribution::Zipf, 50, 0.99, 2));
        let space = KeySpace::new("bench/".to_owned(), KeyDistribution::Uniform, 10_000, 1.0).unwrap();
        let keys: std::collections::HashSet<_> = (0..10_000).map(|rank| space.key(rank)).collect();
        assert_eq!(keys.len(), 10_000);
    }
}
