//! Short constructors for intents and their steps.

use std::sync::atomic::{AtomicU64, Ordering};

use quipu_ledger::intent::{Decision, DecisionRecord, Intent, Leg, SignedIntent, StatusRecord};
use quipu_ledger::operation::Operation;
use quipu_ledger::step::{Authority, Step};

use super::{Ledger, pay};
use crate::fixture;
use crate::generated::names::{ALICE, BOB, CAROL, STRANGER};

pub fn leg(ledger: &Ledger, signer: u8, operations: impl Into<Vec<Operation>>) -> Leg {
    Leg {
        network: ledger.network(),
        signer: fixture::member_key(signer).public(),
        operations: operations.into(),
    }
}

/// Adds the signature of every signer.
pub fn signed(intent: Intent) -> SignedIntent {
    let mut signed = SignedIntent::new(intent);
    for signer in [ALICE, BOB, CAROL, STRANGER] {
        signed.sign(&fixture::member_key(signer));
    }
    signed
}

/// A new signed intent that expires in ten minutes.
pub fn intent(home: &Ledger, legs: impl Into<Vec<Leg>>) -> SignedIntent {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    signed(Intent {
        nonce: u128::from(COUNT.fetch_add(1, Ordering::Relaxed)).to_be_bytes(),
        deadline: home.chain.next_time().plus(600_000),
        home: home.network(),
        legs: legs.into(),
    })
}

/// Alice pays Bob 10 on `home`, and Bob pays Alice 20 on `other`.
pub fn swap(home: &Ledger, other: &Ledger) -> SignedIntent {
    let legs = [
        leg(home, ALICE, [pay("swap", "alice", "bob", 10)]),
        leg(other, BOB, [pay("swap", "bob", "alice", 20)]),
    ];
    intent(home, legs)
}

/// The decision, with a proof of the current status on each of `others`.
pub fn decide<const COUNT: usize>(intent: &Intent, decision: Decision, others: [&mut Ledger; COUNT]) -> Step {
    let mut proofs = others.map(|other| (other.network(), other.proof(&StatusRecord::key(intent.id()))));
    proofs.sort();
    Step::Decide {
        intent: intent.clone(),
        decision,
        proofs: proofs.into(),
    }
}

/// The commit or roll-back, with a proof from `home`, or without one for the home ledger itself.
pub fn finish(intent: &Intent, decision: Decision, home: Option<&mut Ledger>) -> Step {
    let proof = home.map(|home| home.proof(&DecisionRecord::key(intent.id())));
    Step::Finish {
        intent: intent.clone(),
        decision,
        authority: proof.map_or(Authority::Home, Authority::Proof),
    }
}
