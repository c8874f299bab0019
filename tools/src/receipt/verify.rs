//! Keeps `receipt verify`: a receipt from a file against a genesis, without any network.
//!
//! Invariant: exit 0 only where everything was proven that was demanded. The clock of this machine decides nothing but
//! `--max-age`.

use clap::Args;
use quipu_crypto::hash::Hash;
use quipu_ledger::limits::MAX_RECEIPT_BYTES;
use quipu_ledger::receipt::{Proven, Receipt};
use quipu_ledger::result::Outcome;

use super::{proven_json, proven_text};
use crate::certified::{Demanded, refused};
use crate::failure::{Exit, Failure};
use crate::offline::Offline;
use crate::output::Output;

/// Verify a receipt using only the genesis, and show what it proves and who signed it.
///
/// A failed transaction also has a valid receipt. To require that the transaction took effect, pass --applied.
#[derive(Args, Debug)]
pub(crate) struct Verify {
    /// Require that the transaction took effect. Exits with 3 if it failed.
    #[arg(long)]
    applied: bool,
    /// Require that the receipt is for this transaction. Exits with 3 if it is for another one.
    #[arg(long, value_name = "ID")]
    id: Option<Hash>,
    #[command(flatten)]
    offline: Offline,
    #[command(flatten)]
    demanded: Demanded,
}

impl Verify {
    pub(super) fn run(&self, output: Output) -> Result<(), Failure> {
        let (bytes, genesis) = self.offline.read(MAX_RECEIPT_BYTES)?;
        let from = self.offline.name();
        let receipt = Receipt::decode(&bytes).map_err(|error| {
            let text = format!("{from}: not a receipt: {error}");
            Failure::new(Exit::Verification, "false_receipt", text)
                .hint("do not rely on it; get it again with `quipu receipt get`")
        })?;
        let proven = receipt
            .verify(&genesis, &self.demanded.demands())
            .map_err(|fault| refused(&from, "receipt", &fault.into()))?;
        self.demand(&proven)
            .map_err(|(code, why)| Failure::new(Exit::Verification, code, format!("{from}: {why}")))?;
        output.data(&proven_json(&proven), proven_text(&proven))
    }

    /// Whether a true receipt is of the transaction and the outcome that were asked for.
    fn demand(&self, proven: &Proven) -> Result<(), (&'static str, String)> {
        let id = proven.transaction.id();
        if self.id.is_some_and(|wanted| wanted != id.0) {
            return Err((
                "another_transaction",
                format!("the receipt is true, but of transaction {id}"),
            ));
        }
        match proven.outcome {
            Outcome::Failed(reason) if self.applied => {
                let why = format!("the receipt is true, but transaction {id} had no effect: {reason}");
                Err(("not_applied", why))
            }
            _ => Ok(()),
        }
    }
}
