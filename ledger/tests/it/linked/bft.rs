//! Protocol level 7: links, intents and shards with BFT ledgers. The independent verifier must agree at every level.

use quipu_fixtures::linked::{FUNDS, Ledger, SPREAD, decide, finish, intent, leg, swap};
use quipu_ledger::certificate::CommitStatement;
use quipu_ledger::governance::Level;
use quipu_ledger::intent::Decision::Commit;
use quipu_ledger::proof::StateProof;
use quipu_ledger::shard::MoveKind::{Close, Freeze, Receive, Ship};
use quipu_ledger::step::Step;

use super::moves::Move;
use crate::fixture::{Digest, put, recertify};
use crate::generated::names::{ALICE, CAROL};
use crate::policies::spec::{assert_same_replay, has_python};

/// A Raft ledger at `level`, and a BFT ledger at level 3, which are linked to each other.
fn linked(level: Level) -> [Ledger; 2] {
    let mut ledgers = [Ledger::at_level(0, level), Ledger::new(Ledger::FIRST_BFT)];
    Ledger::link_all(&mut ledgers);
    ledgers
}

fn assert_verifier_agrees(ledgers: &[&Ledger]) {
    if has_python() {
        assert_same_replay(&Vec::from_iter(ledgers.iter().map(|ledger| &ledger.chain)));
    }
}

#[test]
fn a_link_advances_and_an_intent_ends_from_the_block_after_the_upgrade() {
    let [mut raft, mut bft] = linked(Level::APPLICATIONS);
    let signed = swap(&bft, &raft);
    assert_eq!([raft.prepare(&signed), bft.prepare(&signed)], [Ok(()); 2]);
    assert_eq!(bft.step(&decide(&signed.intent, Commit, [&mut raft])), Ok(()));
    assert_eq!(bft.step(&finish(&signed.intent, Commit, None)), Ok(()));
    let commit = finish(&signed.intent, Commit, Some(&mut bft));
    bft.replace_voter();
    let advance = bft.advances(raft.link(bft.network())).remove(0);

    let steps = [commit, advance].map(|step| (CAROL, raft.operations(&step)));
    let upgrade = (CAROL, vec![raft.chain.upgrade(Level::BFT_LINKS.0).to_put()]);
    let verdicts = raft.run([upgrade].into_iter().chain(steps.clone()));
    assert_eq!(verdicts, [Ok(()), Err("not_proven"), Err("not_proven")]);
    assert_eq!(raft.run(steps), [Ok(()); 2]);
    assert_eq!(raft.link(bft.network()), bft.as_link());
    assert_eq!([bft.balance("alice"), raft.balance("alice")], [FUNDS - 10, FUNDS + 20]);
    assert_verifier_agrees(&[&raft, &bft]);
}

#[test]
fn the_level_and_the_version_of_a_linked_header_select_its_rule() {
    // The version, the number of signers of five, what they sign, and the levels that accept it.
    let cases: [(u8, u32, Digest, &[u32]); 8] = [
        (3, 4, CommitStatement::bft_commit_digest, &[7]),
        (3, 3, CommitStatement::bft_commit_digest, &[]),
        (3, 5, CommitStatement::bft_prepare_digest, &[]),
        (2, 5, CommitStatement::bft_commit_digest, &[]),
        (4, 5, CommitStatement::bft_commit_digest, &[]),
        // Only a dishonest majority signs these. They must not make the nodes and the verifier disagree.
        (3, 3, CommitStatement::digest, &[6]),
        (0, 3, CommitStatement::digest, &[6, 7]),
        (200, 3, CommitStatement::digest, &[6, 7]),
    ];
    let homes = [6, 7].map(|level| {
        let [mut home, mut bft] = linked(Level(level));
        for (case, (version, signers, digest, levels)) in cases.into_iter().enumerate() {
            let signed = intent(&home, [leg(&bft, ALICE, [put("default", &case.to_string(), "")])]);
            assert_eq!(bft.prepare(&signed), Ok(()));
            let mut step = decide(&signed.intent, Commit, [&mut bft]);
            let Step::Decide { proofs, .. } = &mut step else { unreachable!() };
            let mut proof = StateProof::decode(&proofs[0].1).unwrap();
            recertify(&mut proof.certification.certified, version, signers, digest);
            proofs[0].1 = proof.encode().into();
            let expected = levels.contains(&level).then_some(()).ok_or("not_proven");
            assert_eq!(home.step(&step), expected, "case {case} at level {level}");
        }
        home
    });
    assert_verifier_agrees(&homes.each_ref());
}

#[test]
fn a_bucket_moves_to_a_bft_ledger_from_level_7() {
    let mut moving = Move::between(linked(Level::APPLICATIONS), SPREAD);
    let write = moving.put("key", "value");
    assert_eq!(moving.source.send(ALICE, [write.clone()]), Ok(()));
    assert_eq!(moving.turn(), (Freeze, Err("not_proven")));
    moving.source.upgrade(Level::BFT_LINKS);
    moving.turns(&[Freeze, Receive, Ship, Receive, Ship, Receive, Close]);
    assert_eq!(moving.target.value(SPREAD, write.key()), Some(b"value".as_slice()));
    assert_verifier_agrees(&[&moving.source, &moving.target]);
}
