//! Seeds of the simulator, and the measurements of large rings.

use quipu_testkit::{by_tier, first_seed, number};

use crate::simulator::{run, scale};

#[test]
fn no_seed_violates_an_invariant() {
    let mut hand_overs = 0;
    for seed in (first_seed()..).take(number("QUIPU_SEEDS", by_tier(60, 1000)) as usize) {
        let (world, result) = run::simulate(seed, false);
        assert_eq!(result, Ok(()), "cargo xtask simulate --engine chord --trace {seed}");
        hand_overs += world.hand_overs;
    }
    assert!(hand_overs > 0, "no run handed a segment over");
}

#[test]
fn a_seed_repeats_its_run() {
    let trace = |seed| run::simulate(seed, true).0.trace.unwrap();
    assert!(trace(2) == trace(2) && trace(2) != trace(3));
}

#[test]
fn small_rings_meet_the_limits_for_hops_joins_and_recovery() {
    for size in [16, 64, 256] {
        println!("{}", scale::measure(size, 16, 1).unwrap());
    }
}

mod full_tier {
    use super::scale;

    #[test]
    #[ignore = "full tier: searches many seeds"]
    fn rings_of_all_sizes_meet_the_limits_and_match_the_manual() {
        let rows = scale::SIZES.map(|size| scale::measure(size, scale::JOINS, 1).unwrap().to_string());
        let table = format!("{}\n{}\n", scale::HEADER, rows.join("\n"));
        let manual = include_str!("../../../../docs/chord.md");
        assert!(manual.contains(&table), "docs/chord.md should have this table:\n{table}");
    }
}
