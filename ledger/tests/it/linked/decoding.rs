//! No bytes make a decoder of levels 2 and 3, or the execution of a system transaction, panic.

use std::cell::RefCell;

use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::TestRunner;
use quipu_fixtures::linked::{Ledger, Options, SPREAD, Simulation};
use quipu_ledger::block::Block;
use quipu_ledger::codec::{self, DecodeError};
use quipu_ledger::governance::{Approved, GovernanceRequest, SYSTEM_NAMESPACE};
use quipu_ledger::intent::{DecisionRecord, IntentRecords, SignedIntent, StatusRecord};
use quipu_ledger::link::{Contact, Link};
use quipu_ledger::operation::Operation;
use quipu_ledger::proof::StateQuery;
use quipu_ledger::receipt::VerifyPolicy;
use quipu_ledger::shard::{Batch, Bucket, Ring, SHARD_PROOF_VERSION, ShardProof, ShardRecord};
use quipu_ledger::step::Step;
use quipu_ledger::system::system_key;
use serde::Serialize;

use crate::generated::names::{CAROL, namespace, put_bytes};

/// Gives `bytes` to every decoder. What one accepts must be what it would write.
fn decode_all(ledger: &Ledger, key: &[u8], bytes: &[u8]) {
    fn again<T: Serialize>(decoded: Result<T, DecodeError>) -> Option<Vec<u8>> {
        decoded.ok().map(|value| codec::encode(&value))
    }
    let encodings = [
        again(Link::decode(bytes)),
        again(Contact::decode(bytes)),
        again(SignedIntent::decode(bytes).inspect(|signed| drop((signed.intent.check(), signed.missing_signers())))),
        again(StatusRecord::decode(bytes)),
        again(DecisionRecord::decode(bytes)),
        again(Ring::decode(bytes).inspect(|ring| drop(ring.owners()))),
        again(ShardRecord::decode(bytes)),
        again(Batch::decode(bytes)),
        again(Approved::<GovernanceRequest>::decode(bytes).inspect(|request| drop(request.operations()))),
        again(
            ShardProof::decode(bytes)
                .inspect(|proof| drop(proof.verify(&ledger.chain.blocks[0], &VerifyPolicy::default()))),
        ),
    ];
    assert!(encodings.iter().flatten().all(|encoding| encoding == bytes));
    IntentRecords::default().add(key, bytes);
    let _ = (Bucket::of_stored(bytes), Bucket::of_prefix(bytes));
}

/// The operations with `value` in the first one. If that is still a step, they get its effects, so that its rule runs.
fn with_first_value(ledger: &Ledger, operations: &[Operation], value: &[u8]) -> Vec<Operation> {
    let mut changed = operations.to_vec();
    changed[0] = put_bytes(SYSTEM_NAMESPACE, operations[0].key(), value);
    match Step::of(&changed) {
        Some(step @ Step::Move(_)) => [&ledger.operations(&step), operations.get(3..).unwrap_or_default()].concat(),
        Some(step) if step.intent().is_none_or(|intent| intent.check().is_ok()) => ledger.operations(&step),
        _ => changed,
    }
}

#[test]
fn changed_records_steps_and_requests_cause_no_panic() {
    let options = Options { has_shards: true, ..Options::default() };
    let mut ledger = Simulation::new(0, options).run().unwrap().ledgers.remove(0);
    let ownership = ledger.prove(StateQuery::Key(system_key(&ShardRecord::key(&namespace(SPREAD)))), None);
    let proof = ShardProof { version: SHARD_PROOF_VERSION, keys: ownership.clone(), ownership };
    let transactions = ledger.chain.blocks.iter().flat_map(Block::transactions);
    let mut samples = Vec::from_iter(transactions.map(|transaction| transaction.body().operations.clone()));
    samples.retain(|operations| operations.len() > 1);
    samples.extend(vec![vec![put_bytes(SYSTEM_NAMESPACE, b"proof", &proof.encode())]; 10]);

    let edit = (any::<Index>(), prop::collection::vec(any::<u8>(), 0..3), 0..3_usize);
    let cases = (any::<Index>(), prop::collection::vec(edit, 1..4), prop::collection::vec(any::<u8>(), 0..64));
    let config = quipu_fixtures::cases(300, 10_000);
    let ledger = RefCell::new(ledger);
    let outcome = TestRunner::new(config).run(&cases, |(sample, edits, random)| {
        let mut ledger = ledger.borrow_mut();
        let operations = sample.get(&samples);
        decode_all(&ledger, &random, &random);
        let mut block = vec![(CAROL, with_first_value(&ledger, operations, &random))];
        for (index, operation) in operations.iter().enumerate() {
            let Operation::Put { key, value, .. } = operation else {
                continue;
            };
            let mut value = value.clone();
            for (at, inserted, removed) in &edits {
                let start = at.index(value.len() + 1);
                // Most edits keep the length, so that the value often still decodes.
                let removed = if *removed == 0 { 1 } else { inserted.len() };
                value.splice(start..value.len().min(start + removed), inserted.iter().copied());
            }
            decode_all(&ledger, key, &value);
            if index == 0 {
                block.push((CAROL, with_first_value(&ledger, operations, &value)));
            }
        }
        ledger.run(block);
        Ok(())
    });
    outcome.unwrap();
}
