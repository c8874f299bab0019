//! `tx delete`: removes one key from the state.

use clap::Args;
use quipu_ledger::operation::Operation;

use super::send::Sending;
use super::target::Target;
use crate::args::Global;
use crate::error::Failure;
use crate::output::Output;

/// Delete a key, in one signed transaction, and wait until it is executed.
#[derive(Args, Debug)]
pub(crate) struct Delete {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    sending: Sending,
}

impl Delete {
    pub(super) fn run(&self, global: &Global, output: Output) -> Result<(), Failure> {
        let delete = |namespace, key| Operation::Delete { namespace, key };
        self.sending.run(global, output, &self.target.operations(delete)?)
    }
}
