//! The part of the full tier that repeats the end-to-end tests beside background writes, on Raft and on BFT.
//!
//! A test that cannot bear the writes ends them with `quipu_testkit::needs_quiet`.

use super::{Binaries, Suite, bft};

impl Suite<'_> {
    /// Only the writes vary from the other parts, so the depth is quick.
    pub(super) fn busy(&mut self) -> anyhow::Result<()> {
        for (engine, is_bft) in [("Raft", false), ("BFT", true)] {
            for (binary, not_on_bft) in [("cli", bft::SKIPPED), ("cluster", bft::SKIPPED_OF_NODE)] {
                let skipped = if is_bft { not_on_bft } else { &[] };
                for (name, ignored) in [("tests", None), ("tests of the full tier", Some("full_tier::"))] {
                    let mut runner = self.test_runner(Binaries::Named(binary), &[], ignored);
                    runner.args(skipped.iter().flat_map(|(tests, _)| ["--skip", tests]));
                    runner.env(quipu_testkit::BUSY, "1").env(quipu_testkit::DEPTH, "quick");
                    runner.envs(is_bft.then_some((quipu_testkit::ENGINE, "bft")));
                    self.run_tests(&format!("{binary} {name} beside writes, on {engine}"), runner)?;
                }
            }
        }
        Ok(())
    }
}
