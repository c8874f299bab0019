//! Failures that were reported in other BFT implementations.

use quipu_consensus::bft::Signer as _;
use quipu_consensus::bft_message::{BftMessage, Phase, Status, Vote};
use quipu_crypto::id::Term;
use quipu_testkit::by_tier;

use super::block::{FULL, Key};
use super::liars::{claim_false_heights, hide_certificates, is_signature, reveal, signed_phase};
use super::network::{Envelope, Packet};
use super::rules::Rules;
use super::world::{World, slot};

/// An hour, or a minute in the quick tier.
fn long_ms() -> u64 {
    by_tier(60_000, 3_600_000)
}

/// <https://github.com/Consensys-Incorporated/quorum/issues/305>. Only voter 0 locks a block. The liar helps to open
/// the next term without that block, and signs nothing more.
pub(super) fn lock_on_different_blocks(rules: Rules) {
    let mut world = World::open(rules, 4, 0, &[1]);
    let hidden = hide_certificates(&mut world, 1)[0];
    world.filter(|sent| sent.from != 0 && sent.to != 0 && !is_signature(sent));
    reveal(&mut world, 0, hidden);
    (1..4).for_each(|node| world.time_out(node));
    world.expect(100, "term 2 opens", |world| world.status(3).tip.term == Term(2));
    assert_eq!(world.status(3).tip.height, hidden.height);
    world.isolate(&[1]);
    world.expect_writes(&[0, 2, 3], 500);
}

/// <https://github.com/besu-eth/besu/issues/7642>
#[test]
fn terms_and_timeouts_do_not_drift_without_a_quorum() {
    let mut world = World::open(Rules::Standard, 4, 0, &[]);
    world.isolate(&[0, 1]);
    (0..4).for_each(|node| world.write(node, 100));
    world.run(long_ms());
    assert_eq!((world.latest_term(), world.backoff()), (Term(1), 0));
    assert!(!world.serves_read(1));
    world.isolate(&[1]);
    world.expect_writes(&[0, 2, 3], 5_000);
}

/// <https://github.com/besu-eth/besu/issues/10917>
#[test]
fn an_idle_network_keeps_its_term_and_height() {
    let mut world = World::open(Rules::Standard, 4, 0, &[]);
    world.grow(0, 1, 100);
    world.run(500);
    let tip = world.status(0).tip;
    world.run(long_ms());
    assert_eq!((world.latest_term(), world.status(0).tip), (Term(1), tip));
    world.expect_writes(&[0], 50);
}

/// <https://github.com/hyperledger-labs/SmartBFT/pull/663> and <https://github.com/hyperledger-labs/SmartBFT/pull/622>
#[test]
fn the_leader_fails_at_any_moment_of_the_next_candidates_catch_up() {
    for after_ms in (0..900).step_by(100) {
        let mut world = World::open(Rules::Standard, 4, 0, &[]);
        world.crash(2, 0);
        world.grow(0, 24, FULL);
        world.start(2);
        world.run(after_ms);
        world.write(1, 100);
        world.crash(1, 0);
        world.expect_writes(&[0, 2, 3], 1_500);
    }
}

/// <https://github.com/cometbft/cometbft/issues/5801>. Any number of learners may lie.
#[test]
fn peers_that_claim_heights_and_serve_nothing_do_not_freeze_a_download() {
    let mut world = World::open(Rules::Standard, 4, 3, &[0]);
    world.crash(3, 0);
    world.grow(1, 10, FULL / 2);
    let lies = |sent: &mut Envelope| claim_false_heights(sent) && !is_signature(sent);
    // The liars take every place that they can before an honest peer is heard.
    world.filter(move |sent| if (1..4).contains(&sent.from) { sent.to != 3 } else { lies(sent) });
    world.start(3);
    world.run(400);
    // Without the leader's notice of a lost proposal, whose download never waits for a place.
    world.filter(move |sent| match sent.from {
        1..4 => !matches!(sent.packet, Packet::Bft(BftMessage::Proposed(_))),
        _ => lies(sent),
    });
    let target = world.status(1).commit;
    world.expect(1_000, "node 3 catches up", |world| world.status(3).commit.height >= target.height);
    world.filter(move |sent| (1..4).contains(&sent.from) || lies(sent));
    world.expect_writes(&[1, 2, 3], 500);
    assert_eq!(world.latest_term(), Term(1));
}

/// <https://github.com/category-labs/monad-bft/issues/1969> and <https://github.com/diem/diem/issues/1325>
#[test]
fn votes_for_future_terms_and_endless_proposals_take_no_memory() {
    let mut world = World::open(Rules::Standard, 4, 0, &[1]);
    world.isolate(&[1]);
    let base = world.oracle.committed.clone();
    let mut tip = base.clone();
    let [early, late] = [2..20, 20..500].map(|terms| {
        for term in terms.map(Term) {
            let signature = Key(slot(1)).sign_vote(term, slot(0), base.id);
            world.inject(1, 0, BftMessage::Status(Status { term, ..world.status_like(0) }));
            world.inject(1, 0, BftMessage::Vote(Vote { term, last: base.id, signature }));
            tip = world.propose_as(1, &tip, &[0]);
            world.propose_as(1, &base, &[0]);
        }
        (world.footprint(0), world.status(0).tip.height.0)
    });
    assert_eq!((early, late.1), (late, 8));
}

/// <https://github.com/tendermint/tendermint/issues/8739>
#[test]
fn a_restarted_voter_repeats_the_signature_that_was_lost() {
    for lost_phase in [Phase::Prepare, Phase::Commit] {
        let mut world = World::open(Rules::Standard, 4, 0, &[]);
        world.crash(3, 0);
        world.filter(move |sent| signed_phase(sent) != Some(lost_phase));
        world.write(1, 100);
        world.run(100);
        world.crash(0, 0);
        world.heal();
        world.start(0);
        world.expect(150, "the block commits", |world| world.process(1).work.writes.is_empty());
        assert_eq!(world.latest_term(), Term(1));
    }
}
