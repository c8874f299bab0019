//! A data directory rewritten by an attacker with a minority of the keys. All hashes, roots and results are consistent,
//! and blocks are signed where the attacker has the key. Verification must report only the true chain as certified.

use std::path::Path;

use quipu_crypto::id::{Height, Incarnation, Slot, Term};
use quipu_crypto::key::SecretKey;
use quipu_ledger::block::{Block, Body, Items};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::store::{Executor, LogChange, Store};
use quipu_ledger::verify::{self, VerifyOptions, VerifyReport};

use super::chain::*;
use super::fixture::*;

/// What he does at a height.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Edit {
    /// Puts another value into the block, or makes it later where it has none.
    Change,
    Insert,
    Remove,
}

/// What he does with certificates from there on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Certificates {
    /// Leaves them as they are.
    Keep,
    /// Makes them anew, in everybody's name.
    Forge,
    /// Leaves them out.
    Drop,
}

/// The honest copy.
struct Original {
    blocks: Vec<Block>,
    certificates: Vec<Certificate>,
}

#[derive(Debug)]
struct Forger {
    /// Whose key he has.
    has: Option<u32>,
    certificates: Certificates,
    /// Whether the copy ends with the term in which he changes something.
    ends: bool,
}

impl Forger {
    /// The key that he signs with in the name of a node.
    fn key(&self, slot: Slot) -> SecretKey {
        let slot = slot.get();
        if self.has == Some(slot) { node_key(slot) } else { outsider_key(slot) }
    }

    fn forged(&self, tip: &ChainTip, by: &Certificate) -> Certificate {
        let signers = by.signatures.iter();
        let signers: Vec<_> = signers.map(|entry| (entry.slot.get(), false, self.key(entry.slot))).collect();
        certificate(tip.header(), tip.header().term, &signers)
    }

    /// The body of `old`, to stand on `tip`.
    fn body(&self, tip: &ChainTip, old: &Block, term: Term, carried: Option<Certificate>) -> Body {
        let items = match &old.body().items {
            Items::Votes(votes) => {
                let candidate = old.header().proposer;
                let vote = |voter| vote(tip, term, candidate, voter, &self.key(voter));
                Items::Votes(votes.iter().map(|entry| vote(entry.slot)).collect())
            }
            other => other.clone(),
        };
        let certificate = match self.certificates {
            Certificates::Keep => old.body().certificate.clone(),
            Certificates::Forge => carried.filter(|_| old.body().certificate.is_some()),
            Certificates::Drop => None,
        };
        Body { items, certificate }
    }

    /// Writes the copy with `edit` at the block of this height.
    fn write(&self, dir: &Path, original: &Original, at: usize, edit: Edit) {
        let genesis = &original.blocks[0];
        let store = Store::create(dir, genesis.header().network, genesis, Incarnation([1; 16])).unwrap();
        let mut executor = Executor::open(&store).unwrap();
        let mut tip = ChainTip::genesis(genesis).unwrap();
        let mut append = |tip: &mut ChainTip, block: &Block| {
            store.write_log(&[LogChange::Append(block.clone())], false).unwrap();
            executor.execute(block).unwrap();
            *tip = tip.extend(block).unwrap();
            executor.executed()
        };
        let mut executed = genesis.header().executed;
        for block in &original.blocks[1..at] {
            executed = append(&mut tip, block);
        }
        let mut rest: Vec<Block> = original.blocks[at..].to_vec();
        match edit {
            Edit::Change => {}
            Edit::Insert => rest.insert(0, next(&tip, transactions_of(Vec::new()))),
            Edit::Remove => drop(rest.remove(0)),
        }
        if self.ends {
            let term = rest.first().map(|block| block.header().term);
            rest.retain(|block| Some(block.header().term) == term);
        }
        let mut changed = edit != Edit::Change;
        let mut carried = None;
        for old in rest {
            let parent = tip.header().clone();
            let mut body = self.body(&tip, &old, old.header().term, carried.clone());
            if !changed && !old.transactions().is_empty() {
                let late = old.transactions()[0].body().expires_at;
                let other = transaction(tip.network(), 0, 999, late, vec![put("default", "greeting", "forged")]);
                body.items = Items::Transactions(vec![other]);
            }
            let time = parent.time.plus(if changed { 1000 } else { 1001 });
            changed = true;
            let names = old.header().executed.height > Height::ZERO && executed.height > parent.executed.height;
            let named = if names { executed } else { parent.executed };
            let header = tip.next(old.header().term, time, old.header().proposer, named, &body);
            let block = rules::seal(header, body, &self.key(old.header().proposer)).unwrap();
            executed = append(&mut tip, &block);
            if let Some(by) = original.certificates.iter().find(|by| by.hash == old.hash()) {
                let forged = self.forged(&tip, by);
                let kept = match self.certificates {
                    Certificates::Keep => Some(by.clone()),
                    Certificates::Forge => Some(forged.clone()),
                    Certificates::Drop => None,
                };
                let kept: Vec<LogChange> = kept.into_iter().map(LogChange::Certify).collect();
                store.write_log(&kept, false).unwrap();
                carried = Some(forged);
            }
        }
    }
}

/// Two terms of two leaders, everything certified, and certificates in blocks as well.
fn original() -> Original {
    let mut chain = Chain::founded(1);
    let mut certificates = Vec::new();
    for term in 1..=2 {
        if term > 1 {
            chain.write(&opening(&chain.tip, Term(term), 1, &[1, 2]));
        }
        chain.put(&by(&[0, 1]));
        let certificate = chain.store.newest_certificate().unwrap().unwrap();
        let mut body = transactions_of(Vec::new());
        body.certificate = Some(certificate);
        chain.write(&next(&chain.tip, body));
        chain.certify(&by(&[1, 2]));
    }
    let heights = (0..=chain.tip.id().height.get()).map(Height);
    let blocks: Vec<Block> = heights.clone().map(|height| chain.store.block(height).unwrap().unwrap()).collect();
    certificates.extend(heights.filter_map(|height| chain.store.certificate(height).unwrap()));
    Original { blocks, certificates }
}

fn verified(dir: &Path, genesis: &Block, expect: Option<&Block>) -> VerifyReport {
    let options =
        VerifyOptions { expect: expect.map(|block| (block.header().height, block.hash())), ..VerifyOptions::default() };
    verify::run(dir, genesis, options, &mut |_| {}).unwrap()
}

#[test]
fn no_certified_block_is_changed_inserted_or_removed_without_a_majority_of_keys() {
    let original = original();
    let genesis = &original.blocks[0];
    let last = original.blocks.last().unwrap();
    let honest = Forger { has: None, certificates: Certificates::Keep, ends: false };
    let dir = tempfile::tempdir().unwrap();
    honest.write(dir.path(), &original, original.blocks.len(), Edit::Change);
    assert_eq!(verified(dir.path(), genesis, Some(last)).findings, []);

    let forger = |has, certificates, ends| Forger { has, certificates, ends };
    let forgers = [
        forger(None, Certificates::Keep, false),
        forger(None, Certificates::Forge, false),
        forger(Some(0), Certificates::Forge, false),
        forger(Some(0), Certificates::Keep, true),
        forger(Some(0), Certificates::Drop, true),
    ];
    let changes = (1..original.blocks.len()).map(|at| (at, Edit::Change));
    let moves = [2, 4, 5, 7].into_iter();
    let moves = moves.flat_map(|at| [(at, Edit::Insert), (at, Edit::Remove)]);
    // The first edit is one that a leader alone can make, so every sample has such a case.
    let sample = quipu_testkit::sample(changes.chain(moves), 7);
    let edits: Vec<(usize, Edit)> = [(2, Edit::Change)].into_iter().chain(sample).collect();
    let mut passed = 0;
    for (forger, (at, edit)) in forgers.iter().flat_map(|forger| edits.iter().map(move |edit| (forger, *edit))) {
        let dir = tempfile::tempdir().unwrap();
        forger.write(dir.path(), &original, at, edit);
        let report = verified(dir.path(), genesis, None);
        let what = format!("{edit:?} at {at} by {forger:?}: {report:?}");
        if report.ok() {
            passed += 1;
            // Without a key nothing but the end can be missing. With the leader's, what it wrote alone can be another
            // history, of which no certificate speaks.
            let first = Height(u64::try_from(at).unwrap());
            assert!(report.certified.unwrap_or_default() < first, "{what}");
            assert!(forger.has.is_some() || report.height < first, "{what}");
            assert!(!verified(dir.path(), genesis, Some(last)).ok(), "the end is not missed: {what}");
        }
    }
    assert!(passed > 0, "a leader alone can write what is not certified");
}
