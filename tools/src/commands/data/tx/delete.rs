//! `tx delete`: removes one key from the state.

use clap::Args;
use quipu_ledger::operation::Operation;

use super::send::SendArgs;
use super::target::KeyArgs;
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;

/// Delete a key, in one signed transaction, and wait until it is executed.
#[derive(Args, Debug)]
pub(crate) struct Delete {
    #[command(flatten)]
    target: KeyArgs,
    #[command(flatten)]
    sending: SendArgs,
}

impl Delete {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let delete = |namespace, key| Operation::Delete { namespace, key };
        self.sending.run(global, output, &self.target.operations(delete)?)
    }
}
