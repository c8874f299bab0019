//! `cargo xtask bench figures`: the runs of `ratios` that make the figures of `docs/performance.md`.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::ensure;
use clap::{Args, Command, FromArgMatches};

use super::{RatiosOptions, checked_other_quipu};
use crate::bench::host;
use crate::programs;

/// The arguments to `ratios` of each part. `OTHER` and `OURS` stand for the folders of the two builds.
/// Turns of 7 seconds are long enough for the nodes to flush.
const PARTS: [&str; 6] = [
    "--workloads headline,batched,lone --against OTHER --etcd --seconds 7",
    "--workloads reads,gateway --against OTHER --etcd --seconds 3",
    "--workloads headline,lone,failover --engine bft --against OURS --seconds 4",
    "--workloads payments,rules --rounds 3 --seconds 3",
    "--workloads mirror-sqlite,mirror-postgres --rounds 1 --seconds 3",
    "--workloads headline --filled 10000000 --rounds 3 --seconds 7",
];

#[derive(Args)]
pub(crate) struct FiguresOptions {
    /// The folder with the programs of the build to compare with.
    #[arg(long, value_name = "DIR")]
    against: PathBuf,
    /// Use the programs in this folder instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
}

/// Runs every part, even after one has failed, because the parts are independent and take minutes.
pub(crate) fn run(root: &Path, options: &FiguresOptions) -> anyhow::Result<()> {
    checked_other_quipu(root, &options.against, options.programs.is_none())?;
    let ours = programs::optimised(root, options.programs.as_deref())?;
    println!("{:#}", host::describe(root));
    let started = Instant::now();
    let mut failed = Vec::new();
    for (number, part) in (1..=PARTS.len()).zip(PARTS) {
        println!("\n==== part {number} of {}: ratios {part}", PARTS.len());
        if let Err(error) = super::run(root, &parse_part(part, &ours, &options.against)?) {
            println!("part {number} failed: {error:#}");
            failed.push(number.to_string());
        }
        println!("{} s since the start", started.elapsed().as_secs());
    }
    ensure!(failed.is_empty(), "these parts failed: {}", failed.join(", "));
    Ok(())
}

fn parse_part(part: &str, ours: &Path, other: &Path) -> anyhow::Result<RatiosOptions> {
    let line = format!("ratios --programs OURS {part}");
    let arguments = line.split(' ').map(|word| match word {
        "OURS" => ours,
        "OTHER" => other,
        _ => Path::new(word),
    });
    let matches = RatiosOptions::augment_args(Command::new("ratios")).try_get_matches_from(arguments)?;
    Ok(RatiosOptions::from_arg_matches(&matches)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_parses_and_bft_is_compared_with_the_same_build() {
        let ours = Path::new("new build");
        let other = Path::new("old build");
        let parts = PARTS.map(|part| parse_part(part, ours, other).unwrap());
        let against = parts.each_ref().map(|part| part.against.as_deref());
        assert_eq!(against, [Some(other), Some(other), Some(ours), None, None, None]);
        assert_eq!(parts.map(|part| part.schedule(1).len()), [8, 7, 6, 3, 2, 2]);
    }
}
