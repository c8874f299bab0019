//! Protocol level 4 and statements. The model of the asset rules is in `policies`.

mod intents;
mod levels;
mod statements;
mod vectors;

use quipu_fixtures::linked::Ledger;

use crate::fixture::raw::verify_export;
use crate::policies::spec::{assert_same_replay, has_python};

/// Asserts that both verifiers replay the ledgers to the same results. A [`Ledger`] has already compared serial and
/// parallel execution.
#[track_caller]
pub fn assert_verifiers_agree(ledgers: &mut [Ledger]) {
    for Ledger { chain, .. } in &mut *ledgers {
        chain.finish();
        let report = verify_export(&chain.export(), &chain.blocks[0]);
        assert_eq!(report.unwrap().findings, []);
    }
    if has_python() {
        assert_same_replay(&Vec::from_iter(ledgers.iter().map(|ledger| &ledger.chain)));
    }
}
