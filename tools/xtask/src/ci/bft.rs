//! The part of the full tier that repeats the end-to-end tests, and pages of the manual, on BFT chains.

use super::{Binaries, Suite};
use crate::manual_test;

/// The pages that run on networks of four nodes.
const PAGES: &[&str] = &[
    "tutorial",
    "archive",
    "archive-peers",
    "assets",
    "auditing",
    "data-model",
    "gateway",
    "mirror",
    "private",
    "rules",
    "shards",
];

/// The tests of `tools/tests/it` that cannot run on a BFT chain, by a part of their name, and why.
pub(super) const SKIPPED: &[(&str, &str)] = &[
    ("engines::", "they switch between Raft and Paxos"),
    ("bft::", "they choose their own engines"),
    ("every_operation_works_in_any_order", "they choose their own engines"),
    ("every_mishap_has_a_way_out", "they choose their own engines"),
    ("killed_paxos_nodes", "it repeats another test on Paxos"),
];

/// The same for `node/tests/cluster`.
pub(super) const SKIPPED_OF_NODE: &[(&str, &str)] = &[
    ("bft::", "they have already run on BFT"),
    ("client_histories_are", "they choose their engines"),
    ("partial_partitions::", "they choose their engines"),
    ("paxos_nodes_enforce", "it needs Paxos"),
    ("both_listeners_get_a_new", "it needs Paxos"),
    ("a_silent_peer_is_unreachable", "it needs Paxos"),
    ("does_not_vote_until_it_has", "only peers could tell of the loss"),
    ("recovers_whatever_it_has_noted", "removing the watermark accepts a loss"),
];

impl Suite<'_> {
    pub(super) fn bft(&mut self) -> anyhow::Result<()> {
        let root = self.root;
        let programs = self.programs.clone();
        for page in PAGES.iter().map(|name| format!("docs/{name}.md")) {
            self.check(&format!("{page} on BFT"), |_| manual_test::check_on(root, &page, &programs, true));
        }
        // The explorer shows a certificate's signers, and the fuzzer reads certificates, only at full depth.
        self.tests_on_bft("cli", SKIPPED, "explorer::")?;
        self.tests_on_bft("cluster", SKIPPED_OF_NODE, "http::fuzz::")
    }

    /// The run on Raft has the full depth. This one varies only the engine, so only the module `deep` has that depth.
    fn tests_on_bft(&mut self, binary: &'static str, skipped: &[(&str, &str)], deep: &str) -> anyhow::Result<()> {
        for (tests, reason) in skipped {
            println!("   not run on BFT: {tests}: {reason}");
        }
        let runs: [(&str, Option<&str>, &[&str], &str); 3] = [
            ("tests", None, &["--skip", deep], "quick"),
            ("tests at full depth", None, &[deep], "full"),
            ("tests of the full tier", Some("full_tier::"), &[], "quick"),
        ];
        for (name, ignored, filters, depth) in runs {
            let mut runner = self.test_runner(Binaries::Named(binary), &[], ignored);
            runner.args(filters).args(skipped.iter().flat_map(|(tests, _)| ["--skip", tests]));
            runner.env(quipu_testkit::ENGINE, "bft").env(quipu_testkit::DEPTH, depth);
            self.run_tests(&format!("{binary} {name} on BFT"), runner)?;
        }
        Ok(())
    }
}
