//! The attacks that work against Raft and Paxos ("What it can do" in `docs/security.md`) fail on a BFT chain.

use quipu_consensus::bft_message::Status;
use quipu_consensus::message::{Watermark, Welcome};
use quipu_ledger::block::Body;
use quipu_ledger::operation::Namespace;
use quipu_ledger::proof::StateQuery;
use quipu_ledger::prover::AssembledProof;
use quipu_ledger::receipt::VerifyPolicy;
use quipu_ledger::state::StateKey;

use super::*;

#[test]
fn neither_a_voter_nor_a_learner_stalls_the_network_by_deposing_leaders() {
    for liar in [0, 4] {
        let (mut cluster, honest, tip) = with_liar(Founding::bft(4, 1), liar);
        let term = Term(u64::MAX);
        let commit = Height::MAX;
        cluster.repeat_status(Status { term, commit, ..cluster.status_like(liar) });
        for _ in 0..11 {
            cluster.lie_append(&honest, Term(1 << 32), tip.id(), &[], tip.id());
            assert!(cluster.elect_liar(&honest, Term(9), &tip).is_none());
            assert_eq!(time_to_write(&mut cluster, &honest, |_| ()), 100);
            cluster.run(900);
        }
        assert_eq!(cluster.term(LEADER), Term(3), "it ends one term in 5 s");
    }
}

#[test]
fn two_terms_on_one_parent_give_no_conflicting_certificates() {
    for voters in [4, 5] {
        let (mut cluster, honest, tip) = led_by_liar(voters);
        let [early, late] = [(); 2].map(|()| {
            let term = cluster.skip_to_liars_turn(&honest);
            cluster.open(term, &tip, |_| ())
        });
        assert_eq!(early.header().item_count, late.header().item_count, "it has won both");
        assert!(cluster.certify(&honest[1..], &late));
        // The locks must outlast a restart.
        cluster.crash_during_write(honest[0], 0, &honest);
        cluster.serve(&honest, &early);
        assert!(!cluster.certify(&honest, &early));
        for parent in [&tip, &early] {
            let term = cluster.skip_to_liars_turn(&honest);
            let opening = cluster.open(term, parent, |_| ());
            assert!(!cluster.certify(&honest, &opening));
        }
        assert_unharmed(&mut cluster, &honest);
        assert!(has(&cluster, honest[0], &late), "the withheld certificate holds");
        cluster.stop_and_verify(honest[0]);
    }
}

/// A receipt needs a commit certificate. With five voters and groups of two, each group and the liar are a majority.
#[test]
fn different_blocks_of_one_term_give_no_conflicting_receipts_and_split_no_voters() {
    let cases = [(4, 1, 0), (4, 2, 1), (5, 2, 0), (5, 3, 1), (7, 3, 0), (7, 4, 1)];
    for (voters, group, expected) in cases.into_iter().take(by_tier(3, 6)) {
        let (mut cluster, honest, tip) = led_by_liar(voters);
        let mut blocks = Vec::new();
        for nodes in honest.chunks(group) {
            let block = write_on(&mut cluster, &tip, |_| ());
            cluster.propose(nodes, &block);
            blocks.push(block);
        }
        cluster.crash_during_write(honest[0], 0, &honest[..1]);
        let certified = blocks.iter().filter(|block| cluster.commit(&honest, block)).count();
        assert_eq!(certified, expected, "{voters} voters in groups of {group}");
        assert!(!cluster.accused.is_empty());
        assert_unharmed(&mut cluster, &honest);
    }
}

#[test]
fn the_old_and_the_new_voters_do_not_each_continue_a_branch() {
    let (mut cluster, honest, tip) = with_liar(Founding::bft(4, 1), LEADER);
    let [a, b, leaving, joining] = honest[..] else { panic!() };
    let joint = change_on(&mut cluster, &tip, |membership| {
        membership.nodes[joining].role = NodeRole::Voter;
        membership.nodes.remove(leaving);
    });
    let new = [a, joining];
    let old = [b, leaving];
    assert!(!cluster.certify(&new, &joint) && cluster.certify(&[a, b, joining], &joint));
    let record = joint.end_change(&for_ledger(&joint, &cluster.signatures(Commit, &joint)));
    let changed = cluster.build(&joint, Items::Membership(Box::new(record.unwrap())), |_| ());
    new.iter().for_each(|node| cluster.separate(*node, &old));
    assert!(cluster.commit(&new, &changed));

    let rival = write_on(&mut cluster, &tip, |_| ());
    assert!(!cluster.certify(&old, &rival));
    // One of the candidates on the way is cut off, so its term has to time out.
    cluster.repeat_status(Status { wanted: Term(5), ..cluster.status_like(leaving) });
    cluster.skip_to_liars_turn(&old);
    cluster.run(700);
    assert_eq!(cluster.term(b), Term(5));
    let opening = cluster.open(Term(5), &tip, |_| ());
    assert!(!cluster.certify(&old, &opening));
    assert_unharmed(&mut cluster, &[a, b, joining]);
}

#[test]
fn an_abandoned_empty_block_misleads_no_node_and_gives_no_state_proof() {
    let (mut cluster, honest, tip) = led_by_liar(4);
    let victim = honest[0];
    let executed = cluster.executed(honest[0]);
    let abandoned = cluster.build(&tip, EMPTY, |header| header.executed = executed);
    let id = abandoned.id();
    let is_proven = |cluster: &Cluster| {
        let query = StateQuery::Key(StateKey::new(&Namespace::new("default").unwrap(), b"key"));
        let proof = cluster.store(victim).prove_state(query, Some(id.height), None, 1);
        let genesis = cluster.block(victim, Height::ZERO);
        matches!(proof, Ok(AssembledProof::Proof(proof)) if proof.verify(&genesis, &VerifyPolicy::default()).is_ok())
    };
    cluster.propose(&honest, &abandoned);
    assert!(cluster.reveal(&[victim], Prepare, &abandoned));
    cluster.lie_append(&[victim], id.term, id, &[], id);
    reply_with_commit(&mut cluster, victim, id);
    cluster.claim(&[victim], |status| status.commit = id.height);
    assert_eq!((cluster.lock(victim), committed(&cluster, victim)), (id, tip.id()));
    assert!(!is_proven(&cluster));

    let term = cluster.skip_to_liars_turn(&honest);
    let opening = cluster.open(term, &tip, |_| ());
    cluster.propose(&honest, &opening);
    cluster.serve(&honest, &abandoned);
    assert!(honest.iter().all(|node| has(&cluster, *node, &opening)));
    assert_unharmed(&mut cluster, &honest);
    cluster.run(500);
    assert!(is_proven(&cluster) && !has(&cluster, victim, &abandoned));
}

#[test]
fn a_voter_that_signs_a_block_and_votes_as_if_it_lacked_it_misleads_no_leader() {
    let (mut cluster, honest, _) = with_liar(Founding::bft(5, 0), 0);
    let successor = LEADER + 1;
    cluster.separate(successor, &[0, 1, 3, 4]);
    cluster.put(LEADER, "key", "acknowledged");
    cluster.support(LEADER);
    assert_eq!(cluster.value(LEADER, "key").unwrap(), b"acknowledged");
    cluster.mend();
    cluster.separate(LEADER, &honest);
    cluster.repeat_status(Status { wanted: Term(2), ..cluster.status_like(successor) });
    time_to_write(&mut cluster, &honest[1..], |cluster| {
        cluster.separate(LEADER, &honest);
        cluster.support(successor);
    });
    assert!(cluster.leads(successor));
    assert_eq!(cluster.value(successor, "key").unwrap(), b"acknowledged");
    assert_unharmed(&mut cluster, &honest);
}

#[test]
fn a_false_report_of_lost_writes_does_not_keep_a_restarted_voter_from_voting() {
    let (mut cluster, honest, tip) = led_by_liar(4);
    let accepted = BlockId { height: Height(1_000), ..tip.id() };
    let welcome = Welcome {
        nonce: 0,
        term: accepted.term,
        tip: accepted,
        takes_part: true,
        remembered: Watermark { accepted, start: 1_000, ..Watermark::default() },
        membership: Default::default(),
    };
    cluster.repeat_status(Status { commit: accepted.height, lock: accepted, ..cluster.status_like(LEADER) });
    cluster.crash_during_write(honest[0], 0, &honest[..1]);
    cluster.lie(&honest, &encode_frame(&PeerFrame::Engine(Message::Welcome(welcome))));
    assert!(!cluster.liar().heard.iter().any(|(_, frame)| matches!(frame, PeerFrame::Engine(_))), "it asks no peer");
    // The liar signs nothing, so every quorum has the restarted voter.
    assert_unharmed(&mut cluster, &honest);
}

#[test]
fn a_leader_cannot_confirm_a_stale_read() {
    let (mut cluster, honest, tip) = led_by_liar(4);
    let victim = honest[0];
    let block = write_on(&mut cluster, &tip, |_| ());
    assert!(cluster.commit(&honest[1..], &block));
    let ticket = cluster.read(victim);
    for number in 0..3 {
        let height = Some(tip.id().height);
        cluster.lie(&[victim], &encode(BftMessage::ReadResponse(number, tip.id())));
        cluster.lie(&[victim], &encode_frame(&PeerFrame::ReadHeight { number, height }));
    }
    assert_eq!(cluster.read_answer(victim, ticket), None);
    cluster.run(500);
    assert!(cluster.confirmed(victim, ticket) && has(&cluster, victim, &block));
}

#[test]
fn a_false_certificate_neither_locks_nor_commits_in_any_message() {
    let (mut cluster, honest, tip) = led_by_liar(5);
    let victim = &honest[..1];
    let block = write_on(&mut cluster, &tip, |_| ());
    cluster.separate(victim[0], &honest);
    cluster.propose(victim, &block);
    assert!(cluster.certify(&honest[1..], &block));
    for forged in [Prepare, Commit].map(|phase| false_certificates(&cluster, phase, &block)).concat() {
        let mut branch = cluster.proposal(&block);
        branch.certificates.push(forged.clone());
        let mut messages = vec![BftMessage::Propose(branch.clone()), BftMessage::Blocks(branch)];
        if forged.phase == Commit {
            let items = EMPTY;
            let certificate = Some(for_ledger(&block, &forged));
            let child = cluster.build_body(&block, Body { items, certificate }, |_| ());
            messages.push(BftMessage::Propose(cluster.proposal(&child)));
        }
        for message in messages.into_iter().chain([BftMessage::Certified(forged)]) {
            cluster.lie(victim, &encode(message.clone()));
            assert!(cluster.engines.faulty.pop().is_some(), "{message:?}");
        }
    }
    assert_eq!(cluster.lock(victim[0]), tip.id());
    cluster.reveal(victim, Commit, &block);
    assert_eq!(committed(&cluster, victim[0]), block.id());
}
