//! Protocol level 4 and statements. The model of the asset rules is in `policies`.

mod intents;
mod levels;
mod statements;
mod vectors;

use quipu_fixtures::linked::Ledger;
use quipu_ledger::transfer;
use quipu_ledger::verify::VerifyOptions;

use crate::policies::spec::{assert_same_replay, has_python};

/// Asserts that both verifiers replay the ledgers to the same results. A [`Ledger`] has already compared serial and
/// parallel execution.
#[track_caller]
pub fn assert_verifiers_agree(ledgers: &mut [Ledger]) {
    for Ledger { chain, .. } in &mut *ledgers {
        chain.finish();
        let (export, options) = (chain.export(), VerifyOptions::default());
        let report = transfer::verify((export.as_slice(), 0), &chain.blocks[0], options, &mut |_| ());
        assert_eq!(report.unwrap().findings, []);
    }
    if has_python() {
        assert_same_replay(&Vec::from_iter(ledgers.iter().map(|ledger| &ledger.chain)));
    }
}
