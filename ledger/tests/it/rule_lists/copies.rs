//! Copies of a ledger with rules: stores, snapshots, chain contexts, and honest or forged exports.

use std::collections::BTreeSet;

use quipu_fixtures::linked::{Ledger, rule, set_rules};
use quipu_ledger::operation::Version;
use quipu_ledger::recorded::ChainContext;
use quipu_ledger::result::Outcome;
use quipu_testkit::by_tier;

use super::{FAILED, PASS, ledger};
use crate::fixture::put;
use crate::fixture::raw::verify_export;
use crate::generated::names::*;
use crate::linked::copies::assert_copies_continue;
use crate::payments::assert_verifiers_agree;
use crate::policies::spec::{has_python, verify};

#[test]
fn a_reopened_or_restored_store_enforces_the_rules_and_names_the_one_that_failed() {
    let mut ledger = ledger();
    let write = |value| (ALICE, vec![put("default", "count", value)]);
    ledger.enforce("default", "new == 1");
    assert_eq!(ledger.run(["0", "1"].map(write)), [FAILED, PASS]);
    ledger.enforce("default", "new == old + 1");
    let extend = |ledger: &mut Ledger| assert_eq!(ledger.run(["1", "2"].map(write)), [FAILED, PASS]);
    assert_copies_continue(&mut ledger, extend, |_, store| {
        let version = Version { height: store.tip().height, position: 0 };
        let text = store.view().unwrap().detail_text(version).unwrap();
        assert_eq!(text.unwrap().to_string(), "rule_failed only");
    });
}

#[test]
fn the_chain_context_ends_with_the_namespaces_that_have_a_list() {
    let mut ledger = ledger();
    let next = |before: Option<ChainContext>, block: &_| Some(ChainContext::after(before.as_ref(), block).unwrap());
    for (action, ending) in [
        (set_rules("c", [rule("malformed", "")]), &b""[..]),
        (set_rules("b", [rule("never", "false")]), b"\0\0\x01\x01b"),
        (set_rules("a", []), b"\0\0\x02\x01a\x01b"),
        (set_rules("b", []), b"\0\0\x02\x01a\x01b"),
        (Ledger::founded(1).link_action(), b"\x01\0\x02\x01a\x01b"),
    ] {
        assert_eq!(ledger.approve(action).is_err(), ending.is_empty());
        let encoded = ledger.chain.recorded().iter().fold(None, next).unwrap().encode();
        assert_eq!(ChainContext::decode(&encoded).unwrap().governance(), &ledger.chain.governance);
        let start = encoded.strip_suffix(ending).unwrap();
        assert!(start.ends_with(ledger.chain.results.last().unwrap().0.results_chain.as_bytes()));
        for other in [&b"\0\0\0"[..], b"\x01\0\0", b"\0\0\x02\x01b\x01a", b"\0\0\x02\x01a\x01a"] {
            assert!(ChainContext::decode(&[start, other].concat()).is_err(), "{other:?}");
        }
    }
}

#[test]
fn the_store_and_the_verifiers_replay_random_chains_that_change_their_rules() {
    let mut details = BTreeSet::new();
    for seed in 0..by_tier(2, 40) {
        let mut ledger = Ledger::with_random_rules(seed, by_tier(6, 20));
        details.extend(ledger.chain.details.values().copied());
        assert_copies_continue(&mut ledger, |_| (), |_, _| ());
        assert_verifiers_agree(&mut [ledger]);
    }
    for detail in ["rule_failed", "undeclared_read", "not_refused", "locked"] {
        assert!(details.contains(detail), "no transaction fails with {detail}");
    }
}

#[test]
fn both_verifiers_name_a_write_that_the_voters_applied_against_a_rule() {
    for (seed, count, code) in [(0, 2, "rule_failed"), (1, 1, "undeclared_read")] {
        let mut ledger = Ledger::with_random_rules(seed, 1);
        let operations = ledger.limit_and_write(8);
        // The first chain also has the forged write in its state.
        ledger.chain.ignores_policies = seed == 0;
        ledger.chain.false_outcome = Some((0, Outcome::Applied));
        assert_eq!(ledger.send(ALICE, &operations[..count]), PASS);
        let chain = &mut ledger.chain;
        let id = chain.blocks[chain.height()].transactions()[0].id().to_string();
        chain.finish();
        let report = verify_export(&chain.export(), &chain.blocks[0]);
        let finding = report.unwrap().findings.remove(0).detail;
        for text in [finding].into_iter().chain(has_python().then(|| verify(chain, 3))) {
            assert!(["rule was broken", &id, code].iter().all(|part| text.contains(part)), "{text}");
        }
    }
}
