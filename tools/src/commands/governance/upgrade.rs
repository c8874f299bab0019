//! `quipu network upgrade`: raises the chain's protocol level.

use clap::Args;
use quipu_ledger::governance::Level;

use crate::args::GlobalArgs;
use crate::commands::governance::reconfigure::{Goal, SharedChangeArgs};
use crate::error::CliError;
use crate::output::Output;

#[derive(Args, Debug)]
pub(crate) struct Upgrade {
    #[command(flatten)]
    asking: SharedChangeArgs,
}

impl Upgrade {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let goal = Goal::Level(Level::HIGHEST);
        self.asking.request(global, output, Some(&goal), async |_, _| Ok(Vec::new()))
    }
}
