//! Repeats the seeded tests with new seeds: the simulators, the property tests, the sweeps, the chaos tests and the
//! random operations.
//!
//! The profile `soak` in `.config/nextest.toml` selects the tests. Each round has the depth of the quick tier.

use std::time::{Duration, Instant, SystemTime};

use quipu_testkit::{DEPTH, FIRST_SEED};

use super::{Binaries, Suite};

/// How long the full tier tries new seeds.
pub(super) const FULL_TIER_MINUTES: u64 = 3;

/// The seeded tests that are too long for the quick tier, even at its depth.
const RANDOM_OPERATIONS: &str = "every_operation_works_in_any_order";

/// More than the number of consecutive seeds that one test runs in a round. It is prime, so that the rounds reach every
/// offset of a sampled sweep.
const SEEDS_IN_A_ROUND: u64 = 1_009;

/// The environment variables that give the simulators and the property tests their seed.
pub(super) fn seed_variables(seed: u64) -> [(String, String); 2] {
    [FIRST_SEED, "PROPTEST_RNG_SEED"].map(|name| (name.to_owned(), seed.to_string()))
}

impl Suite<'_> {
    /// Runs rounds until one fails or `minutes` have passed. It runs at least one, and finishes the last.
    pub(super) fn soak(&mut self, minutes: u64) -> anyhow::Result<()> {
        let started = Instant::now();
        let limit = Duration::from_secs(minutes.saturating_mul(60));
        let now = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
        let mut seed = quipu_testkit::number(FIRST_SEED, now.saturating_mul(SEEDS_IN_A_ROUND));
        loop {
            let failed_before = self.count.failed;
            for ignored in [None, Some(RANDOM_OPERATIONS)] {
                let mut runner = self.test_runner(Binaries::All, &[], ignored);
                runner.envs(seed_variables(seed));
                runner.envs([(DEPTH, "quick"), ("NEXTEST_PROFILE", "soak")]);
                self.run_tests(&format!("soak, {FIRST_SEED}={seed}"), runner)?;
            }
            if self.count.failed > failed_before {
                println!("To repeat this round: {FIRST_SEED}={seed} cargo xtask soak 0");
                println!("Then make a regression test of it; see docs/contributing.md, \"Seeds\".");
                return Ok(());
            }
            if started.elapsed() >= limit {
                return Ok(());
            }
            seed = seed.wrapping_add(SEEDS_IN_A_ROUND);
        }
    }
}
