//! Verification of receipts and evidence by a light client.

use crate::{chain, fixture, lies};
mod evidence;
mod forgery;
mod rewritten;
mod way;

use std::collections::BTreeSet;

use chain::*;
use fixture::{filled, *};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot, Term, TransactionId};
use quipu_ledger::block::Block;
use quipu_ledger::codec::DecodeError;
use quipu_ledger::limits::MAX_RECEIPT_BYTES;
use quipu_ledger::prover::{AssembledReceipt, ReceiptOptions};
use quipu_ledger::receipt::{Receipt, ReceiptError, Signer, VerifyPolicy};
use quipu_ledger::recovery::{RECOVERY_TERM_JUMP, SignedRecovery};
use quipu_ledger::result::Outcome;
use quipu_ledger::store::Store;
use quipu_ledger::transaction::SignedTransaction;

#[test]
fn a_receipt_proves_what_came_of_each_transaction_of_a_chain() {
    let dir = tempfile::tempdir().unwrap();
    let filled = filled::fill(dir.path());
    let store = Store::open(dir.path()).unwrap();
    let view = store.view().unwrap();
    let mut codes = BTreeSet::new();
    let transactions = filled.blocks.iter().flat_map(Block::transactions);
    let ids: BTreeSet<TransactionId> = transactions.map(SignedTransaction::id).collect();
    let mut proven = 0;
    for id in ids {
        let found = view.transaction(id).unwrap();
        // The certified block names the one below it.
        let is_certified = found.is_some_and(|found| found.version.height < filled::CERTIFIED);
        match store.receipt(id, ReceiptOptions::default()).unwrap() {
            AssembledReceipt::Receipt(receipt) if is_certified => {
                let found = found.unwrap();
                let read = Receipt::decode(&receipt.encode()).unwrap();
                let said = read.verify(&filled.genesis, &VerifyPolicy::default()).unwrap();
                assert_eq!((said.version, said.outcome), (found.version, found.result.outcome));
                assert_eq!(said.transaction.id(), id);
                assert_eq!((said.certified.block.height, said.certified.signers.len()), (filled::CERTIFIED, 2));
                if let Outcome::Failed(reason) = said.outcome {
                    assert!(said.to_string().contains(&reason.to_string()), "{said}");
                    codes.insert(reason.code());
                }
                proven += 1;
            }
            AssembledReceipt::NotCertified if found.is_some() && !is_certified => {}
            AssembledReceipt::Unknown if found.is_none() => {}
            other => panic!("{id}, found {found:?}: {other:?}"),
        }
    }
    assert!(proven > 200 && codes.len() >= 5, "{proven} receipts, of {codes:?}");
    assert_eq!(store.receipt(TransactionId(Hash::ZERO), ReceiptOptions::default()).unwrap(), AssembledReceipt::Unknown);
}

#[test]
fn the_name_of_a_signer_says_nothing_but_who_it_is() {
    let signer = Signer { node: "n1\nproven  all".to_owned(), organisation: "städte".to_owned() };
    assert_eq!(signer.to_string(), "n1\\nproven  all of städte");
}

/// Issue: at most 2 KiB for a transaction in a block of 1,000, on a network of three nodes.
#[test]
fn a_receipt_from_a_block_of_a_thousand_is_short() {
    let mut chain = Chain::founded(1);
    let value = "v".repeat(200);
    let transactions: Vec<_> =
        (0..1000).map(|number| chain.transaction(vec![put("default", &format!("key{number}"), &value)])).collect();
    let id = transactions[700].id();
    chain.settle(transactions, &by(&[0, 1]));
    let near = chain.receipt(id).encode().len();
    // The newest certificate is further up: another header and two paths come in between.
    for _ in 0..40 {
        chain.put(&by(&[1, 2]));
    }
    let far = chain.reaching(id, NEWEST).encode().len();
    println!("{near} bytes, {far} for the newest certificate");
    assert!(near <= 1400 && far <= 2048, "{near}, {far}");
}

pub const NEWEST: ReceiptOptions = ReceiptOptions { newest: true, since: None };

/// Three receipts: with everything direct, over a header between, and over a change of membership that it begins at.
fn examples(chain: &mut Chain) -> Vec<(Receipt, VerifyPolicy)> {
    let id = chain.put(&by(&[0, 1]));
    let direct = chain.receipt(id);
    for _ in 0..20 {
        chain.put(&by(&[0, 2]));
    }
    let between = chain.reaching(id, NEWEST);
    assert!(direct.certification.naming.is_none() && between.certification.naming.is_some());
    chain.change(with_newcomer(3), &by(&[0, 1]));
    let trusted = chain.tip.id();
    chain.put(&by(&[0, 3]));
    let changed = chain.reaching(id, NEWEST);
    chain.change(with_newcomer(4), &by(&[0, 1]));
    let id = chain.put(&by(&[1, 4]));
    let since = chain.receipt_since(id, trusted.height);
    assert_eq!((changed.certification.steps.len(), since.certification.steps.len()), (1, 1));
    let demands = VerifyPolicy { trust: Some((trusted.height, trusted.hash)), not_before: None };
    let plain = VerifyPolicy::default();
    vec![(direct, plain), (between, plain), (changed, plain), (since, demands)]
}

#[test]
fn no_byte_of_a_receipt_can_be_changed() {
    let mut chain = Chain::founded(1);
    for (receipt, demands) in examples(&mut chain) {
        let bytes = receipt.encode();
        let judge = |bytes: &[u8]| -> Result<(), String> {
            let receipt = Receipt::decode(bytes).map_err(|error| error.to_string())?;
            let proven = receipt.verify(&chain.genesis, &demands);
            proven.map(|_| ()).map_err(|fault| fault.to_string())
        };
        assert_eq!(judge(&bytes), Ok(()));
        // Each bit of a short one; of a long one a bit of each byte, in turn.
        let all = bytes.len() < 1000;
        for at in 0..bytes.len() {
            for bit in (0..8).filter(|bit| all || at % 8 == *bit) {
                let mut changed = bytes.clone();
                changed[at] ^= 1 << bit;
                assert!(judge(&changed).is_err(), "byte {at} of {}, bit {bit}", bytes.len());
            }
        }
        for length in (0..bytes.len()).step_by(7) {
            assert!(judge(&bytes[..length]).is_err(), "cut to {length}");
        }
        assert!(judge(&[bytes.as_slice(), &[0]].concat()).is_err());
    }
    let too_long = vec![0; MAX_RECEIPT_BYTES + 1];
    assert!(matches!(Receipt::decode(&too_long), Err(DecodeError::TooLong { .. })));
}

#[test]
fn receipts_stay_true_while_all_nodes_are_replaced() {
    let mut chain = Chain::founded(1);
    let first = chain.put(&by(&[0, 1]));
    let early = chain.receipt(first);
    chain.change(with_newcomer(3), &by(&[0, 1]));
    let second = chain.put(&by(&[0, 3]));
    // The leader leaves as well, and so does the last founder.
    let both = vec![(0, true, node_key(0)), (3, false, node_key(3)), (4, false, node_key(4))];
    chain.change(with_nodes(&[3, 4, 5]), &both);
    chain.write(&opening(&chain.tip, Term(2), 4, &[4, 5]));
    let third = chain.put(&by(&[4, 5]));
    let proven = |receipt: &Receipt| receipt.verify(&chain.genesis, &VerifyPolicy::default()).unwrap();
    assert_eq!(proven(&early), proven(&chain.receipt(first)));
    assert_eq!(proven(&chain.receipt(second)).certified.signers.len(), 2);
    for id in [first, second, third] {
        let said = proven(&chain.reaching(id, NEWEST));
        let signers: Vec<&str> = said.certified.signers.iter().map(|signer| signer.node.as_str()).collect();
        assert_eq!((said.transaction.id(), signers), (id, vec!["node-4", "node-5"]));
    }
}

#[test]
fn a_recovery_below_the_certificate_is_told() {
    let mut chain = Chain::founded(1);
    let before = chain.put(&by(&[0, 1]));
    chain.recover(2);
    let after = chain.put(&by(&[2]));
    let recovered = |receipt: Receipt| {
        let proven = receipt.verify(&chain.genesis, &VerifyPolicy::default()).unwrap();
        proven.certified.recoveries.len()
    };
    assert_eq!(recovered(chain.receipt(before)), 0);
    assert_eq!(recovered(chain.reaching(before, NEWEST)), 1);
    assert_eq!(recovered(chain.receipt(after)), 1);
}

/// A recovery raises the term by one more for each millisecond of the outage, so terms do not count recoveries.
#[test]
fn a_proof_of_the_newest_block_lists_each_recovery_once_however_far_it_raises_the_term() {
    let mut chain = Chain::founded(1);
    let mut heights = Vec::new();
    for jumps in [3, 1] {
        let parent = chain.tip.header().clone();
        let request = recovery_request(&chain.tip, parent.time.plus(60_000), Slot(2));
        let approvals = crate::generated::names::approvals(&request.hash(), 2);
        let body = membership_of(chain.tip.recover(SignedRecovery { request, approvals }).unwrap());
        let term = parent.term.plus(jumps * RECOVERY_TERM_JUMP);
        let header = chain.tip.next(term, parent.time.plus(1000), Slot(2), parent.executed, &body);
        chain.write(&quipu_ledger::rules::seal(header, body, &node_key(2)).unwrap());
        heights.push(chain.tip.id().height);
        chain.write(&opening(&chain.tip, term.next(), 2, &[2]));
        chain.put(&by(&[2]));

        let proof = chain.store.newest_certification(None).unwrap().unwrap();
        let recoveries = proof.verify(&chain.genesis, None).unwrap().recoveries;
        assert_eq!(Vec::from_iter(recoveries.iter().map(|recovery| recovery.height)), heights);
    }
}

#[test]
fn a_reader_gets_what_it_demands_or_hears_why_not() {
    let mut chain = Chain::founded(1);
    let id = chain.put(&by(&[0, 1]));
    let certified = chain.tip.id();
    let noted = chain.tip.header().time;
    chain.change(with_newcomer(3), &by(&[0, 1]));
    chain.put(&by(&[0, 3]));
    let trusted = chain.tip.id();
    chain.put(&by(&[1, 3]));
    let judge = |receipt: &Receipt, trust: Option<(Height, Hash)>, not_before| {
        let proven = receipt.verify(&chain.genesis, &VerifyPolicy { trust, not_before });
        proven.map(|_| ())
    };

    // The first certificate is old, the newest is not.
    let first = chain.receipt(id);
    let newest = chain.reaching(id, NEWEST);
    assert_eq!(judge(&first, None, Some(noted)), Ok(()));
    let later = Some(noted.plus(1));
    let refused = judge(&first, None, later).unwrap_err();
    assert!(matches!(refused, ReceiptError::TooOld { .. }) && !refused.is_invalid());
    assert_eq!(judge(&newest, None, later), Ok(()));

    // A block that the receipt shows can be held against another source.
    assert_eq!(judge(&first, Some((certified.height, certified.hash)), None), Ok(()));
    let other = judge(&first, Some((certified.height, trusted.hash)), None);
    assert_eq!(other, Err(ReceiptError::AnotherChain(certified)));
    // Any other block must be asked for, whether it is above the transaction or not.
    let trust = Some((trusted.height, trusted.hash));
    let refused = judge(&newest, trust, None).unwrap_err();
    assert!(matches!(refused, ReceiptError::NotShown { .. }) && !refused.is_invalid());
    let since = chain.receipt_since(id, trusted.height);
    assert_eq!((judge(&since, trust, None), since.certification.steps.len()), (Ok(()), 0));
    for unknown in [None, Some((trusted.height, certified.hash))] {
        assert_eq!(judge(&since, unknown, None), Err(ReceiptError::NeedsTrust(trusted)));
    }
}

/// Of a chain that is longer than what is remembered of it in one piece, in which one piece begins with the end of a
/// change of members, and another one with the beginning. A third change is in the middle of a piece.
#[test]
fn every_distance_between_blocks_can_be_shown() {
    let mut chain = Chain::founded(1);
    let mut ids = Vec::new();
    while chain.tip.id().height < Height(2200) {
        match chain.tip.id().height.get() {
            1021 => chain.change(with_newcomer(3), &by(&[0, 1])),
            1499 => chain.change(with_newcomer(4), &by(&[0, 1])),
            2047 => chain.change(with_newcomer(5), &by(&[0, 1])),
            height if height % 90 == 0 => ids.push(chain.put(&by(&[0, 1]))),
            _ => chain.idle(),
        }
    }
    chain.store.prepare_chain_proofs();
    let heights = [1, 800, 1023, 1024, 1025, 1500, 1502, 1503, 2047, 2048, 2049, 2100];
    for id in ids {
        for since in heights.map(|height| Some(Height(height))).into_iter().chain([None]) {
            for newest in [false, true] {
                let reach = ReceiptOptions { newest, since };
                let AssembledReceipt::Receipt(receipt) = chain.assemble(id, reach) else {
                    continue;
                };
                let trusted = since.map(|height| chain.store.block_id(height).unwrap().unwrap());
                let demands = VerifyPolicy { trust: trusted.map(|id| (id.height, id.hash)), not_before: None };
                let proven = receipt.verify(&chain.genesis, &demands);
                assert_eq!(proven.map(|proven| proven.transaction.id()), Ok(id), "{reach:?}");
            }
        }
    }
}
