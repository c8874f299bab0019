//! Evidence of misbehaviour: it convicts a Byzantine node, and never an honest one, whatever its peers do.

use proptest::prelude::*;
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{BlockId, Height, NetworkId, Slot, Term};
use quipu_ledger::certificate::CommitStatement;
use quipu_ledger::evidence::{
    Evidence, EvidenceError, HaltProof, LocalClaim, Misbehaviour, MisbehaviourProof, SignedHeader, VerifiedEvidence,
};
use quipu_ledger::receipt::{MembershipBlockProof, VoterSetTransition};
use quipu_ledger::vote::{EngineId, VoteStatement};

use super::chain::*;
use super::fixture::*;
use super::lies::*;

/// What everybody who has the genesis finds, from the bytes of a file.
fn judged(chain: &Chain, evidence: &Evidence) -> Result<VerifiedEvidence, EvidenceError> {
    Evidence::decode(&evidence.encode()).unwrap().verify(&chain.genesis)
}

fn guilty(chain: &Chain, lie: Misbehaviour) -> VerifiedEvidence {
    judged(chain, &Evidence::of_founder(lie)).unwrap()
}

/// The verdict on the accusation that the first leader has signed a false result.
fn judged_result(chain: &Chain, proof: MisbehaviourProof) -> Result<VerifiedEvidence, EvidenceError> {
    judged(chain, &Evidence::of_founder(Misbehaviour { by: Slot(0), proof }))
}

#[test]
fn each_kind_of_lie_is_proven_and_said_in_words() {
    let mut chain = Chain::founded(1);
    let one = another(&chain.tip, 1);
    let other = another(&chain.tip, 2);
    let blocks = guilty(&chain, Misbehaviour::in_blocks(&one, &other).unwrap());
    assert_eq!((blocks.slot, blocks.said.code()), (Slot(0), "two_blocks"));
    assert_eq!(blocks.key, node_key(0).public());
    let said = blocks.to_string();
    for word in
        ["node-0 of org-0", "two blocks at height 2 in term 1", &one.hash().to_string(), &other.hash().to_string()]
    {
        assert!(said.contains(word), "{said}");
    }

    // One voter is in both majorities of a term, and so is the leader that opened it with either.
    let low = chain.tip.clone();
    let high = chain.tip.extend(&one).unwrap();
    let openings = [opening(&low, Term(2), 1, &[0, 1]), opening(&high, Term(2), 2, &[0, 2])];
    let lies = Misbehaviour::in_openings((&openings[0], low.id()), (&openings[1], high.id()));
    let [lie] = lies.as_slice() else { panic!("{lies:?}") };
    let votes = guilty(&chain, lie.clone());
    assert_eq!((votes.slot, votes.said.code()), (Slot(0), "two_votes"));
    assert!(votes.to_string().contains("two candidates in term 2"), "{votes}");
    let twice = opening(&high, Term(2), 1, &[0, 1]);
    let opened = guilty(&chain, Misbehaviour::in_blocks(&openings[0], &twice).unwrap());
    assert!(opened.to_string().contains("has opened term 2 twice"), "{opened}");

    let certificates = [&one, &other].map(|block| certificate(block.header(), Term(1), &by(&[0, 1])));
    let lies = Misbehaviour::in_certificates(chain.tip.network(), &certificates[0], &certificates[1]);
    let said: Vec<String> = lies.into_iter().map(|lie| guilty(&chain, lie).to_string()).collect();
    assert_eq!(said.len(), 2);
    assert!(
        said[1].starts_with("node-1 of org-1 has signed commit statements in term 1 for two blocks at height 2"),
        "{said:?}"
    );

    let lie = false_result(&mut chain);
    let result = guilty(&chain, lie);
    assert_eq!((result.slot, result.said.code()), (Slot(0), "false_result"));
    assert!(result.to_string().contains("whose execution result for block 2 differs"), "{result}");
}

#[test]
fn no_byte_of_evidence_can_be_changed() {
    let mut chain = Chain::founded(1);
    for lie in of_each_kind(&mut chain) {
        let (evidence, _) = chain.store.evidence(lie).unwrap().unwrap();
        let bytes = evidence.encode();
        let judge =
            |bytes: &[u8]| Evidence::decode(bytes).is_ok_and(|evidence| evidence.verify(&chain.genesis).is_ok());
        assert!(judge(&bytes));
        for at in 0..bytes.len() {
            for bit in (0..8).filter(|bit| bytes.len() < 1000 || at % 8 == *bit) {
                let mut changed = bytes.clone();
                changed[at] ^= 1 << bit;
                assert!(!judge(&changed), "byte {at} of {}, bit {bit}: {evidence:?}", bytes.len());
            }
        }
        assert!(!judge(&bytes[..bytes.len() - 1]) && !judge(&[bytes.as_slice(), &[0]].concat()));
    }
}

#[test]
fn evidence_with_another_key_or_from_another_network_accuses_no_node() {
    let chain = Chain::founded(1);
    let strangers = [1, 2].map(|block| stored(&chain, 1, 5, block, &key(99)));
    let lie = Misbehaviour::in_stored(Slot(1), strangers[0], strangers[1]).unwrap();
    let not_signed = Err(EvidenceError::NotSigned(Slot(1)));
    assert_eq!(judged(&chain, &Evidence::of_founder(lie.clone())), not_signed);
    assert_eq!(chain.store.evidence(lie).unwrap(), None);
    // One of the two is his.
    let half = [stored(&chain, 1, 5, 1, &node_key(1)), stored(&chain, 1, 5, 2, &key(99))];
    for (one, other) in [(half[0], half[1]), (half[1], half[0])] {
        let lie = Misbehaviour::in_stored(Slot(1), one, other).unwrap();
        assert_eq!(judged(&chain, &Evidence::of_founder(lie)), not_signed);
    }
    // Both are somebody else's.
    let others = [1, 2].map(|block| stored(&chain, 1, 5, block, &node_key(2)));
    let lie = Misbehaviour::in_stored(Slot(1), others[0], others[1]).unwrap();
    assert_eq!(judged(&chain, &Evidence::of_founder(lie)), not_signed);

    let elsewhere = Chain::founded(2);
    let lie = Misbehaviour::in_blocks(&another(&chain.tip, 1), &another(&chain.tip, 2)).unwrap();
    let found = judged(&elsewhere, &Evidence::of_founder(lie));
    assert_eq!(found, Err(EvidenceError::WrongNetwork));
}

/// Regression: evidence had the limit of a receipt, which a few forced recoveries of a large membership exceed.
#[test]
fn evidence_with_many_large_membership_blocks_can_be_read() {
    let chain = Chain::founded(1);
    let said = [7, 8].map(|block| stored(&chain, 1, 5, block, &node_key(2)));
    let mut evidence = Evidence::of_founder(Misbehaviour::in_stored(Slot(2), said[0], said[1]).unwrap());
    let block = vec![0; 1 << 20];
    let step =
        MembershipBlockProof { before: None, parent: Vec::new(), frontier: Default::default(), block, certified: None };
    evidence.steps = vec![VoterSetTransition::Ruled(Box::new(step)); 8];
    assert!(Evidence::decode(&evidence.encode()).unwrap() == evidence);
}

/// A node that came later, and one that is gone: the evidence has the way to their keys, and no more than that.
#[test]
fn evidence_leads_to_the_keys_of_nodes_that_came_and_went() {
    let mut chain = Chain::founded(1);
    chain.change(with_newcomer(3), &by(&[0, 1]));
    chain.put(&by(&[0, 3]));
    chain.change(with_newcomer(4), &by(&[0, 1]));
    chain.put(&by(&[0, 4]));
    let lies = [2, 3, 4].map(|slot| {
        let said = [7, 8].map(|block| stored(&chain, 1, 5, block, &node_key(slot)));
        Misbehaviour::in_stored(Slot(slot), said[0], said[1]).unwrap()
    });
    let steps = lies.map(|lie| {
        let slot = lie.by;
        let (evidence, _) = chain.store.evidence(lie).unwrap().unwrap();
        let found = judged(&chain, &evidence).unwrap();
        assert_eq!((found.slot, found.node.node), (slot, format!("node-{slot}")));
        evidence.steps.len()
    });
    assert_eq!(steps, [0, 1, 2]);

    // Evidence that rests on a forged membership accuses no node.
    let said = [7, 8].map(|block| stored(&chain, 1, 5, block, &node_key(3)));
    let lie = Misbehaviour::in_stored(Slot(3), said[0], said[1]).unwrap();
    let (mut forged, _) = chain.store.evidence(lie).unwrap().unwrap();
    let mut other = Chain::founded(1);
    other.change(with_newcomer(3), &by(&[0]));
    let id = other.put(&by(&[0, 3]));
    forged.steps = vec![VoterSetTransition::Signed(Box::new(other.receipt(id).certification.certified))];
    assert!(matches!(judged(&chain, &forged), Err(EvidenceError::Chain(_))));
}

/// What an honest node signs in the course of time, also while others lie to it.
#[test]
fn an_honest_node_has_nothing_to_fear() {
    let mut chain = Chain::founded(1);
    let last = chain.tip.id();
    // A candidate that asks the same voter twice speaks of two last blocks.
    let earlier = BlockId { height: Height(9), ..last };
    let asked_twice = [vote_for(&chain, 2, 1, 0, last), vote_for(&chain, 2, 1, 0, earlier)];
    assert_eq!(Misbehaviour::in_votes(asked_twice[0], asked_twice[1]), None);
    let in_turn = [vote_for(&chain, 2, 1, 0, last), vote_for(&chain, 3, 2, 0, last)];
    assert_eq!(Misbehaviour::in_votes(in_turn[0], in_turn[1]), None);
    let of_two_voters = [vote_for(&chain, 2, 1, 0, last), vote_for(&chain, 2, 2, 1, last)];
    assert_eq!(Misbehaviour::in_votes(of_two_voters[0], of_two_voters[1]), None);
    assert_eq!(Misbehaviour::in_votes(in_turn[0], in_turn[0]), None);

    let own = |view, height, block| stored(&chain, view, height, block, &node_key(0));
    for (one, other) in [(own(1, 5, 7), own(1, 6, 8)), (own(1, 5, 7), own(2, 5, 8)), (own(1, 5, 7), own(1, 5, 7))] {
        assert_eq!(Misbehaviour::in_stored(Slot(0), one, other), None);
    }

    // It leads again, and puts another block where one was given up.
    let given_up = another(&chain.tip, 1);
    let again = opening(&chain.tip, Term(2), 0, &[0, 1]);
    assert_eq!(Misbehaviour::in_blocks(&given_up, &again), None);
    assert_eq!(Misbehaviour::in_blocks(&given_up, &given_up), None);
    let next_one = another(&chain.tip.extend(&given_up).unwrap(), 1);
    assert_eq!(Misbehaviour::in_blocks(&given_up, &next_one), None);
    // The organisations had it recover twice from the same block.
    let mut one = Chain::founded(1);
    let mut other = Chain::founded(1);
    other.tip = one.tip.clone();
    one.recover(0);
    other.recover_until(0, 70_000);
    let recoveries = [&one, &other].map(|chain| chain.store.block(Height(2)).unwrap().unwrap());
    assert_eq!(recoveries[0].header().term, recoveries[1].header().term);
    assert_ne!(recoveries[0].hash(), recoveries[1].hash());
    assert_eq!(Misbehaviour::in_blocks(&recoveries[0], &recoveries[1]), None);

    // It named what it had executed in a history that a recovery then gave up.
    let MisbehaviourProof::Result(true_there) = false_result(&mut chain).proof else { panic!() };
    let mut elsewhere = Chain::founded(1);
    elsewhere.idle();
    let lie = false_result(&mut elsewhere);
    let MisbehaviourProof::Result(mut mixed) = lie.proof else { panic!() };
    mixed.said = true_there.said;
    mixed.path = true_there.path;
    assert!(judged_result(&chain, MisbehaviourProof::Result(mixed)).is_err());
}

#[test]
fn a_result_that_a_majority_certified_is_not_misbehaviour() {
    let mut chain = Chain::founded(1);
    let transaction = chain.transaction(vec![put("default", "greeting", "hello")]);
    chain.append(vec![transaction]);
    let truth = chain.executed();
    let lie = false_result(&mut chain);
    let MisbehaviourProof::Result(result) = lie.proof else { panic!() };
    let honest = next_executed(&chain.tip, truth, transactions_of(Vec::new()));
    assert_eq!(chain.store.false_result(SignedHeader::of(&honest).unwrap()).unwrap(), None);
    let mut turned = result.clone();
    turned.said = SignedHeader::of(&chain.store.block(Height(4)).unwrap().unwrap()).unwrap();
    let found = judged_result(&chain, MisbehaviourProof::Result(turned));
    assert!(matches!(found, Err(EvidenceError::NoLie(_) | EvidenceError::Chain(_))), "{found:?}");
    // Too few have signed.
    let mut few = result;
    few.certified.certificate.signatures.pop();
    let found = judged_result(&chain, MisbehaviourProof::Result(few));
    assert!(matches!(found, Err(EvidenceError::Chain(_))));
}

#[test]
fn a_halt_proof_names_the_nodes_that_signed_against_the_halted_one() {
    let mut chain = Chain::founded(1);
    let all = overruled(&mut chain);
    let judge = |bytes: &[u8]| HaltProof::decode(bytes).ok()?.verify(&chain.genesis).ok();
    let said = all.each_ref().map(|overruled| judge(&overruled.encode()).unwrap());
    let guilty = said.each_ref().map(|ruling| ruling.guilty.len());
    assert_eq!(guilty, [1, 0, 0], "in another term, one may sign another history");
    let [block, history, result] = said.map(|ruling| ruling.to_string());
    let lie = "node-1 of org-1 has signed commit statements in term 1 for two blocks";
    assert!(block.contains("node-1 of org-1, node-3 of org-0") && block.contains(lie), "{block}");
    assert!(
        history.ends_with("node-0 of org-0, node-1 of org-1. This does not prove that any particular node misbehaved"),
        "{history}"
    );
    assert!(result.contains("its data is corrupt"), "{result}");

    // Every byte counts but for what the node says that it had found itself.
    for (overruled, own_word) in all.iter().zip([0, 0, 97]) {
        let bytes = overruled.encode();
        for at in (0..bytes.len()).filter(|at| *at < 2 || *at >= 2 + own_word) {
            let mut changed = bytes.clone();
            changed[at] ^= 1 << (at % 8);
            assert!(judge(&changed).is_none(), "byte {at} of {}: {overruled:?}", bytes.len());
        }
    }
    // A minority's word, and one that says the same.
    let [mut few, .., mut same] = all;
    few.certified.certified.certificate.signatures.pop();
    assert_eq!(judge(&few.encode()), None);
    let LocalClaim::Result { found, .. } = &mut same.held else { panic!("{same:?}") };
    *found = chain.executed();
    assert_eq!(judge(&same.encode()), None);
}

fn network() -> NetworkId {
    NetworkId(Hash::of(Context::Network, &[&[1]]))
}

proptest! {
    /// Of any two votes and any two claims to have stored a block, those are lies that no honest node gives both.
    #[test]
    fn two_statements_are_a_lie_exactly_where_one_place_has_two_answers(
        terms in (1_u64..3, 1_u64..3), heights in (1_u64..3, 1_u64..3), blocks in (0_u8..2, 0_u8..2),
        candidates in (0_u32..2, 0_u32..2), voters in (0_u32..2, 0_u32..2),
    ) {
        let vote = |term, candidate, voter, block: u8| {
            let last = BlockId { height: Height(1), term: Term(0), hash: Hash::from_bytes([block; 32]) };
            let network = network();
            let engine = EngineId::Raft;
            let term = Term(term);
            let candidate = Slot(candidate);
            let voter = Slot(voter);
            let vote = VoteStatement { network, engine, term, candidate, voter, last };
            (vote, node_key(0).sign(&vote.hash()))
        };
        let one = vote(terms.0, candidates.0, voters.0, blocks.0);
        let other = vote(terms.1, candidates.1, voters.1, blocks.1);
        let lies = voters.0 == voters.1 && terms.0 == terms.1 && candidates.0 != candidates.1;
        prop_assert_eq!(Misbehaviour::in_votes(one, other).is_some(), lies);
        prop_assert_eq!(Misbehaviour::in_votes(one, other), Misbehaviour::in_votes(other, one));

        let stored = |view, height, block: u8| {
            let hash = Hash::from_bytes([block; 32]);
            let network = network();
            let engine = EngineId::Raft;
            let membership = Height::ZERO;
            let view = Term(view);
            let height = Height(height);
            let statement = CommitStatement { network, engine, view, height, hash, membership };
            (statement, node_key(0).sign(&statement.digest()))
        };
        let one = stored(terms.0, heights.0, blocks.0);
        let other = stored(terms.1, heights.1, blocks.1);
        let lies = terms.0 == terms.1 && heights.0 == heights.1 && blocks.0 != blocks.1;
        prop_assert_eq!(Misbehaviour::in_stored(Slot(0), one, other).is_some(), lies);
        prop_assert_eq!(Misbehaviour::in_stored(Slot(0), one, other), Misbehaviour::in_stored(Slot(0), other, one));
    }
}
