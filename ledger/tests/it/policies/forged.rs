//! Copies in which the voters broke a rule and then made every hash and signature anew. Both verifiers must refuse
//! them, and name the transaction.

use quipu_crypto::id::{Height, TransactionId};
use quipu_fixtures::linked::pay;
use quipu_ledger::block::HEADER_VERSION;
use quipu_ledger::codec;
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Detail;
use quipu_ledger::store::LogChange;
use quipu_ledger::store::schema::{self, Family, ResultsRecord, height_key};
use quipu_ledger::transaction::SignedTransaction;
use quipu_ledger::verify::AuditFinding;

use super::chain::{ALICE, BOB, CAROL, member, put_bytes};
use super::spec::{define_assets, has_python, verify as verify_with_python};
use super::store_chain::{catch_up, copy_of, create};
use crate::fixture::raw::{Raw, verify_export, verify_store};
use crate::fixture::{delete, put};
use crate::generated::chain::ExportedChain;

/// The position of the first forged transaction in its block.
const POSITION: usize = 3;

/// A chain whose voters ignore the policies from one block on.
struct Forgery {
    chain: ExportedChain,
    /// The block with the forged transactions.
    height: usize,
    ids: Vec<TransactionId>,
}

impl Forgery {
    /// Bob has 9 EUR when he sends `forged`. The commitment that reveals the forgery also covers a block before and
    /// after it, and honest failures in all three.
    fn new(format: u8, forged: &[Operation]) -> Self {
        let mut chain = ExportedChain::with_policies(format);
        define_assets(&mut chain);
        chain.send([
            (ALICE, put("notary", "contract", "hash")),
            (ALICE, put_bytes("deeds.owner", b"plot", &member("alice").encode())),
            (ALICE, put("deeds", "plot", "deed")),
            (BOB, pay("paid", "bob", "alice", 1)),
            (BOB, pay("refused", "bob", "alice", 99)),
        ]);
        chain.commits = false;
        chain.ignores_policies = true;
        let honest = [(CAROL, put("audit", "a", "")), (BOB, put("audit", "b", "")), (CAROL, put("audit", "c", ""))];
        let by_bob = forged.iter().map(|operation| (BOB, operation.clone()));
        chain.send(honest.iter().cloned().chain(by_bob).chain(honest.clone()));
        let height = chain.height();
        let transactions = &chain.blocks[height].transactions()[POSITION..][..forged.len()];
        let ids = transactions.iter().map(SignedTransaction::id).collect();
        chain.send(honest);
        chain.end_with(Vec::new());
        Self { chain, height, ids }
    }

    fn findings_in_export(&self) -> Vec<AuditFinding> {
        let report = verify_export(&self.chain.export(), &self.chain.blocks[0]);
        report.unwrap().findings
    }

    /// Verifies a store with the forged blocks, outcomes and state.
    fn findings_in_store(&self) -> Vec<AuditFinding> {
        let dir = tempfile::tempdir().unwrap();
        let blocks = &self.chain.blocks;
        let store = create(dir.path(), &blocks[0]);
        let _executor = catch_up(&store, &blocks[..=self.chain.results.len()]);
        let last = LogChange::Append(blocks.last().unwrap().clone());
        store.write_log(&[last], false).unwrap();
        let raw = Raw::of(copy_of(&store).path());
        for (executed, outcomes) in self.chain.results.iter().cloned() {
            let record = codec::encode(&ResultsRecord { executed, outcomes });
            raw.put(Family::Results, &height_key(executed.height), &record);
            raw.put(Family::Meta, b"executed", &codec::encode(&executed));
        }
        for (key, _) in raw.records(Family::State) {
            raw.delete(Family::State, &key);
        }
        for (key, stored) in &self.chain.maps.state {
            let record = schema::encode_state_value(stored.as_ref());
            raw.put(Family::State, key.as_bytes(), &record);
        }
        verify_store(raw.into_dir().path(), &blocks[0]).findings
    }
}

fn assert_each_broken_rule_is_named(format: u8) {
    for (operation, detail) in [
        (pay("overdraft", "bob", "alice", 10), Detail::InsufficientFunds),
        (pay("theft", "alice", "bob", 1), Detail::NotOwner),
        (pay("paid", "bob", "alice", 1), Detail::IdUsed),
        (put("notary", "contract", "other"), Detail::AlreadyWritten),
        (delete("notary", "contract"), Detail::ReadOnly),
        (put("deeds", "plot", "mine"), Detail::NotOwner),
    ] {
        let forgery = Forgery::new(format, &[operation]);
        let height = forgery.height;
        let id = forgery.ids[0];
        let code = detail.code();
        let truth = format!("as applied, but replaying the chain gives {code}: {detail}");

        let findings = forgery.findings_in_export();
        let named = format!("A rule was broken: transaction {POSITION} ({id}) of block {height} is counted {truth}");
        assert!(findings.len() == 1 && findings[0].detail.ends_with(&named), "{findings:?}");

        let findings = forgery.findings_in_store();
        let recorded = format!("block {height}: transaction {POSITION} ({id}) is recorded {truth}");
        assert_eq!(findings[0].to_string(), recorded);
        assert!(findings[1].detail.ends_with(&named), "{findings:?}");

        if has_python() {
            let printed = verify_with_python(&forgery.chain, 3);
            let named = format!("transaction {id} (block {height}, position {POSITION}) fails with {code} in");
            assert!(printed.contains(&format!("a rule was broken: {named}")), "{printed}");
        }
    }
}

#[test]
fn both_verifiers_name_the_transaction_that_broke_a_rule_in_format_1() {
    assert_each_broken_rule_is_named(1);
}

#[test]
fn both_verifiers_name_the_transaction_that_broke_a_rule_in_format_2() {
    assert_each_broken_rule_is_named(2);
}

#[test]
fn both_verifiers_list_the_candidates_if_several_outcomes_are_false() {
    let thefts = ["first", "second"].map(|id| pay(id, "alice", "bob", 1));
    let forgery = Forgery::new(HEADER_VERSION, &thefts);
    let mut reports = vec![forgery.findings_in_export()[0].detail.clone()];
    reports.extend(has_python().then(|| verify_with_python(&forgery.chain, 3)));
    for report in reports {
        assert!(report.to_lowercase().contains("no single transaction"), "{report}");
        assert!(forgery.ids.iter().all(|id| report.contains(&id.to_string())), "{report}");
    }
}

#[test]
fn no_transaction_is_blamed_if_only_the_state_is_false() {
    // The payment is lawful, but the forged state has the balances from before it.
    let forgery = Forgery::new(HEADER_VERSION, &[pay("lawful", "bob", "alice", 9)]);
    let findings = forgery.findings_in_export();
    assert_eq!(findings[0].height(), Some(Height(10)));
    assert_eq!(findings[0].detail, "its state digest for height 9 differs from the result of replaying the chain");
    let findings = forgery.findings_in_store();
    let is_balance = |key: &str| key.starts_with("cash.balance/");
    assert!(findings.iter().filter_map(AuditFinding::key).any(is_balance), "{findings:?}");
    if has_python() {
        let printed = verify_with_python(&forgery.chain, 3);
        let expected = "the outcomes are right, but the state that it claims after blocks 7 to 9";
        assert!(printed.contains(expected), "{printed}");
    }
}
