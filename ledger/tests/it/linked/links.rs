//! Adding, advancing and removing links.

use quipu_fixtures::linked::{Forger, Ledger, decide, finish, swap};
use quipu_ledger::codec;
use quipu_ledger::governance::{GovernanceAction, Level};
use quipu_ledger::intent::Decision::Abort;
use quipu_ledger::intent::{DecisionRecord, SignedIntent};
use quipu_ledger::link::Link;
use quipu_ledger::proof::StateQuery;
use quipu_ledger::receipt::VerifyPolicy;
use quipu_ledger::step::{Authority, Step};
use quipu_ledger::system::system_key;
use serde_bytes::ByteBuf;

use crate::generated::names::CAROL;

/// The home ledger, and a ledger that has prepared an intent which home has aborted.
fn aborted() -> (Ledger, Ledger, SignedIntent) {
    let [mut home, mut ledger] = Ledger::linked();
    let signed = swap(&home, &ledger);
    assert_eq!(ledger.prepare(&signed), Ok(()));
    home.chain.clock = Some(signed.intent.deadline);
    assert_eq!(home.step(&decide(&signed.intent, Abort, [])), Ok(()));
    (home, ledger, signed)
}

fn roll_back(signed: &SignedIntent, proof: impl Into<ByteBuf>) -> Step {
    Step::Finish { intent: signed.intent.clone(), decision: Abort, authority: Authority::Proof(proof.into()) }
}

#[test]
fn a_link_needs_an_approved_request_with_exactly_its_effects() {
    let mut ledger = Ledger::new(0);
    let other = Ledger::new(1);
    let request = ledger.request(0, other.link_action());
    let foreign = [&request[..1], &Ledger::new(2).link_action().effects()].concat();
    assert_eq!(ledger.send(CAROL, foreign), Err("malformed"));
    assert_eq!(ledger.send(CAROL, &request[..1]), Err("malformed"));
    assert_eq!(ledger.send(CAROL, &request[1..]), Err("malformed"));
    assert_eq!(ledger.send(CAROL, other.request(0, other.link_action())), Err("wrong_network"));
    assert_eq!(ledger.send(CAROL, ledger.request(1, other.link_action())), Err("wrong_sequence"));
    assert_eq!(ledger.approve(ledger.link_action()), Err("malformed"));
    assert!(!ledger.chain.governance.is_linked());
    assert_eq!(ledger.send(CAROL, request.clone()), Ok(()));
    assert_eq!(ledger.approve(GovernanceAction::Unlink(other.network())), Ok(()));
    assert_eq!(ledger.send(CAROL, request), Err("wrong_sequence"));

    let mut unprovable = Ledger::founded_with(2, |membership| membership.parameters.state_proofs = false);
    unprovable.upgrade(Level::LINKS);
    assert_eq!(unprovable.approve(other.link_action()), Err("no_proofs"));
}

#[test]
fn a_link_with_open_intents_cannot_be_removed_even_in_the_block_that_opens_one() {
    for is_prepare_first in [true, false] {
        let [home, mut ledger] = Ledger::linked();
        let unlink = ledger.request(0, GovernanceAction::Unlink(home.network()));
        let mut block =
            [(unlink, Err("link_in_use")), (ledger.operations(&Step::Prepare(swap(&home, &ledger))), Ok(()))];
        block.rotate_left(is_prepare_first.into());
        let (transactions, expected): (Vec<_>, Vec<_>) = block.into_iter().unzip();
        assert_eq!(ledger.run(transactions.into_iter().map(|operations| (CAROL, operations))), expected);
    }
    let (mut home, mut ledger, signed) = aborted();
    let unlink = GovernanceAction::Unlink(home.network());
    assert_eq!(ledger.approve(unlink.clone()), Err("link_in_use"));
    assert_eq!(ledger.step(&finish(&signed.intent, Abort, Some(&mut home))), Ok(()));
    assert_eq!(ledger.approve(unlink.clone()), Ok(()));
    assert_eq!((ledger.record(&Link::key(home.network())), ledger.chain.governance.is_linked()), (None, true));
    assert_eq!(ledger.approve(unlink), Err("not_linked"));
}

#[test]
fn a_link_follows_changes_of_voters_and_never_goes_back() {
    let (mut home, mut ledger, signed) = aborted();
    let old = finish(&signed.intent, Abort, Some(&mut home));
    (0..3).for_each(|_| home.replace_voter());
    let new = finish(&signed.intent, Abort, Some(&mut home));
    assert_eq!(ledger.step(&new), Err("not_proven"));
    let advances = home.advances(ledger.link(home.network()));
    assert_eq!(ledger.step(advances.last().unwrap()), Err("not_proven"), "too few of its signers are known");
    for step in &advances {
        assert_eq!(ledger.step(step), Ok(()));
    }
    assert_eq!(ledger.link(home.network()), home.as_link());
    for step in advances.iter().chain([&old]) {
        assert_eq!(ledger.step(step), Err("not_proven"));
    }
    assert_eq!(ledger.step(&new), Ok(()));
}

#[test]
fn former_voters_can_forge_only_until_the_link_is_advanced() {
    for is_advanced in [false, true] {
        let [mut home, mut ledger] = Ledger::linked();
        let signed = swap(&home, &ledger);
        let mut forger = Forger::of(0);
        assert_eq!(ledger.prepare(&signed), Ok(()));
        home.replace_voter();
        for step in home.advances(ledger.link(home.network())).iter().filter(|_| is_advanced) {
            assert_eq!(ledger.step(step), Ok(()));
        }
        let link = ledger.link(home.network());
        let key = DecisionRecord::key(signed.intent.id());
        let record = codec::encode(&DecisionRecord { decision: Abort, ledgers: Vec::new() });
        let foreign = Forger::of(9).proof(&link, &key, &record);
        assert_eq!(ledger.step(&roll_back(&signed, foreign)), Err("not_proven"));
        let expected = if is_advanced { Err("not_proven") } else { Ok(()) };
        assert_eq!(ledger.step(&roll_back(&signed, forger.proof(&link, &key, &record))), expected);
        assert_eq!(ledger.step(&forger.advance(&link)), expected);
    }
}

#[test]
fn a_link_stops_at_a_forced_recovery_until_it_is_approved_again() {
    // With a single voter, the survivor is a majority of the known voters, so only the recovery can stop the link.
    let mut home = Ledger::founded_with(0, |membership| membership.nodes.truncate(1));
    home.upgrade(Level::LINKS);
    let mut ledger = Ledger::new(1);
    let signed = swap(&home, &ledger);
    assert_eq!([ledger.approve(home.link_action()), ledger.prepare(&signed)], [Ok(()); 2]);
    home.chain.clock = Some(signed.intent.deadline);
    assert_eq!(home.step(&decide(&signed.intent, Abort, [])), Ok(()));
    home.chain.recover();
    home.run([]);
    let key = DecisionRecord::key(signed.intent.id());
    let whole = home.prove(StateQuery::Key(system_key(&key)), None);
    whole.verify(&home.chain.blocks[0], &VerifyPolicy::default()).unwrap();
    assert_eq!(ledger.step(&roll_back(&signed, whole.encode())), Err("not_proven"));
    let step = roll_back(&signed, home.proof(&key));
    assert_eq!(ledger.step(&step), Err("not_proven"));

    let recovery = Some(home.as_link().membership.height);
    let certification = home.prove(StateQuery::Key(system_key(&key)), recovery).certification;
    let mut header = certification.certified;
    header.roll = header.roll.or(certification.since.unwrap().roll);
    assert!(header.roll.is_some());
    assert_eq!(ledger.step(&Step::Advance(home.as_link(), Box::new(header))), Err("not_proven"));

    assert_eq!(ledger.approve(home.link_action()), Ok(()));
    assert_eq!(ledger.step(&step), Ok(()));
}
