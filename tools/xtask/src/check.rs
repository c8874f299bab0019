//! The outcome of a check that may be unable to run on this machine.

use anyhow::bail;

/// The result of a check that did not fail.
#[must_use]
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed,
    /// It could not run, for this reason.
    Skipped(&'static str),
}

impl Outcome {
    /// Prints the reason of a skip. Under CI (`is_ci`) a skip is an error.
    pub(crate) fn report(self, is_ci: bool) -> anyhow::Result<Self> {
        match self {
            Self::Skipped(reason) if is_ci => bail!("this check cannot run, which is an error under CI: {reason}"),
            Self::Skipped(reason) => println!("   skipped: {reason}"),
            Self::Passed => {}
        }
        Ok(self)
    }
}
