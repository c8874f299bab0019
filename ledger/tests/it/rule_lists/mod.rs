//! Protocol level 5: application rules in execution, compared with the independent verifier.

mod copies;
mod dry_run;
mod expressions;
mod governance;
mod linked;
mod payments;
mod reads;
mod vectors;
mod writes;

use quipu_fixtures::linked::{Ledger, Verdict};
use quipu_ledger::governance::Level;
use quipu_ledger::operation::Operation;
use quipu_testkit::by_tier;

use crate::generated::names::ALICE;
use crate::payments::assert_verifiers_agree;

pub const PASS: Verdict = Ok(());
pub const FAILED: Verdict = Err("rule_failed");
pub const UNDECLARED: Verdict = Err("undeclared_read");

/// A ledger at level 5, in chain format 2.
fn ledger() -> Ledger {
    Ledger::at_level(0, Level::RULES)
}

/// Sends Alice's transactions in one block, and asserts their verdicts.
#[track_caller]
pub fn assert_block(ledger: &mut Ledger, cases: &[(Vec<Operation>, Verdict)]) {
    let verdicts = ledger.run(cases.iter().map(|(operations, _)| (ALICE, operations.clone())));
    assert_eq!(verdicts, Vec::from_iter(cases.iter().map(|(_, verdict)| *verdict)));
}

/// Replays the ledgers with both verifiers. The quick tier does so only for the random chains and the vectors, because
/// starting Python takes longer than most of these tests.
#[track_caller]
pub fn replay_in_full_tier(ledgers: &mut [Ledger]) {
    if by_tier(false, true) {
        assert_verifiers_agree(ledgers);
    }
}
