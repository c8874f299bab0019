//! What `bench ratios` gives to a workload that measures a program other than the node.

use std::path::Path;
use std::thread;

use anyhow::{Context, anyhow, ensure};

use super::HEADLINE;
use super::network::Network;
use super::nodes::Nodes;
use super::report::{Metric, field};

/// A new, idle network of the build under test, and the size of the turn. The harness removes the network afterwards.
pub(super) struct Testbed<'a> {
    /// The root of the checkout.
    pub(super) root: &'a Path,
    pub(super) network: Network,
    pub(super) nodes: Nodes,
    /// The duration of a timed load.
    pub(super) seconds: u32,
    /// The value of `--size`.
    pub(super) size_percent: u64,
}

impl Testbed<'_> {
    /// Scales the usual length of a chain by `--size`.
    pub(super) fn sized(&self, usual: u64) -> u64 {
        usual.saturating_mul(self.size_percent) / 100
    }

    /// Runs the headline workload with further `options`, and returns the rate that it reached.
    pub(super) fn load(&self, options: &str) -> anyhow::Result<f64> {
        let report = self.network.bench(&format!("{HEADLINE} {options}"))?;
        ensure!(field(&report, "/failed") == "0", "puts were refused: {report}");
        Metric::At("/rate").read(&report).context("the report has no rate")
    }

    /// Like [`Self::load`], for [`Self::seconds`]. Calls `poll` repeatedly meanwhile, so `poll` should sleep.
    pub(super) fn load_and_poll(
        &self,
        options: &str,
        mut poll: impl FnMut() -> anyhow::Result<()>,
    ) -> anyhow::Result<f64> {
        thread::scope(|scope| {
            let load = scope.spawn(|| self.load(&format!("--seconds {} {options}", self.seconds)));
            while !load.is_finished() {
                poll()?;
            }
            load.join().map_err(|_panic| anyhow!("the load's thread panicked"))?
        })
    }
}
