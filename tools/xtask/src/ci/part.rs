//! The parts of the test tiers. The full tier takes hours, so a developer can run or repeat some of its parts alone.

use clap::ValueEnum;

/// A part of the full tier. The parts run in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// The formatter, the linters, the API documentation, the manual's commands, the demo and Prometheus.
    Checks,
    /// The tests of the quick tier, at full depth.
    Tests,
    /// The public Rust API, against its listing and the latest release.
    Api,
    /// The tests that the quick tier omits.
    LongTests,
    /// The end-to-end tests and pages of the manual, on BFT chains.
    Bft,
    /// The end-to-end tests beside background writes, on Raft and on BFT.
    Busy,
    /// The example and the tests on a Spark cluster.
    Spark,
    /// A short run of the benchmarks, which shows that they work.
    Benchmarks,
    /// The demo's programs, the Debian package, the files of a release, and the install from git.
    Installation,
    /// The tests with the programs of each release.
    Upgrades,
    /// The Debian package, the compose file and the Helm chart, in an emulated machine.
    Hosts,
    /// The seeded tests with new seeds.
    Soak,
}

/// Returns the tier's parts in their order: all of them, or only those in `named` if that has any.
pub(super) fn select(full: bool, named: &[Part]) -> Vec<Part> {
    let tier = if full { Part::value_variants() } else { &[Part::Checks, Part::Tests] };
    tier.iter().copied().filter(|part| named.is_empty() || named.contains(part)).collect()
}

/// Returns the value of `--parts` that selects `parts`.
pub(super) fn list(parts: &[Part]) -> String {
    let values = parts.iter().filter_map(Part::to_possible_value);
    Vec::from_iter(values.map(|value| value.get_name().to_owned())).join(",")
}

/// Names a run in its summary, so that a reader cannot take some parts for the whole tier.
pub(super) fn title(full: bool, parts: &[Part]) -> String {
    let tier = if full { "full tier" } else { "quick tier" };
    if parts == select(full, &[]) {
        tier.to_owned()
    } else {
        format!("only these parts of the {tier}: {}", list(parts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_parts_run_once_in_order_and_the_summary_lists_them() {
        let some = select(true, &[Part::Soak, Part::LongTests, Part::Soak]);
        assert_eq!(title(true, &some), "only these parts of the full tier: long-tests,soak");
        assert_eq!(select(true, &[]), Part::value_variants());
        assert_eq!(title(true, Part::value_variants()), "full tier");
        assert_eq!(list(&select(false, &[])), "checks,tests");
    }

    #[test]
    fn the_release_workflow_has_a_job_for_each_part() {
        let workflow = crate::workspace_root().unwrap().join(".github/workflows/release.yml");
        let matrix = format!("part: [{}]", list(Part::value_variants()).replace(',', ", "));
        assert!(std::fs::read_to_string(workflow).unwrap().contains(&matrix), "release.yml lacks `{matrix}`");
    }
}
