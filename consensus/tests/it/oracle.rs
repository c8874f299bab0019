//! Tests of the simulator's oracle. It must detect a message that reveals state which is not yet durable at its sender,
//! even if the message acknowledges nothing (I20), and a leader that lacks a committed block (I3).

use std::collections::BTreeMap;

use quipu_consensus::engine::{EngineStatus, Role};
use quipu_consensus::message::{Hello, Message, VoteRequest, VoteResponse, VoteSignature};
use quipu_consensus::output::VoteRecord;
use quipu_consensus::simulator::block::SimulatedBlock;
use quipu_consensus::simulator::checkers::{Oracle, SimNodeView};
use quipu_consensus::simulator::process::{ChainLink, DurabilityClaim};
use quipu_crypto::id::{BlockId, Height, Incarnation, Slot, Term};

use crate::network::voters;

/// Whether `message` may leave a node whose disk is in `term` and has claimed start `starts`.
fn may_leave(message: &Message<SimulatedBlock>, term: u64, starts: u64) -> bool {
    let node = SimNodeView {
        slot: Slot(1),
        status: None,
        chain: &[],
        durable: &[],
        vote: VoteRecord { term: Term(term), voted_for: None },
        starts,
    };
    Oracle::new(voters(3)).on_send(node, Slot(2), DurabilityClaim::of(message)).is_ok()
}

#[test]
fn messages_that_reveal_a_term_or_a_start_wait_until_it_is_durable() {
    let request = Message::PreVote(VoteRequest {
        term: Term(6),
        round: 1,
        last: BlockId::default(),
        membership: Height::ZERO,
        transfer: false,
    });
    assert!(may_leave(&request, 5, 1), "a question about the next term");
    assert!(!may_leave(&request, 4, 1), "it reveals term 5");
    let answer = |granted| {
        Message::PreVoteAnswer(VoteResponse {
            term: Term(5),
            round: 1,
            granted,
            last: BlockId::default(),
            signature: VoteSignature::default(),
        })
    };
    assert!(may_leave(&answer(false), 5, 1) && !may_leave(&answer(false), 4, 1));
    assert!(may_leave(&answer(true), 4, 1), "it names the term asked for");
    let hello = |claimed| {
        Message::Hello(Hello {
            incarnation: Incarnation::default(),
            nonce: 1,
            start: 3,
            claimed,
            term: Term(5),
            tip: BlockId::default(),
        })
    };
    assert!(may_leave(&hello(true), 5, 3) && !may_leave(&hello(true), 5, 2));
    assert!(may_leave(&hello(false), 5, 2), "it only asks");
}

/// 3 has won term 2 without a block that 1, which leads term 1 still, commits only then.
#[test]
fn a_leader_lacks_nothing_that_is_committed_after_its_win() {
    let genesis = SimulatedBlock::genesis();
    let block = SimulatedBlock::child(genesis.id, Term(1), 10, 0);
    let link = |block: &SimulatedBlock| ChainLink {
        id: block.id,
        previous: block.previous,
        requests: Vec::new(),
        configuration: None,
    };
    let short = [link(&genesis)];
    let long = [link(&genesis), link(&block)];
    let status = |slot, term, tip| EngineStatus {
        slot: Slot(slot),
        role: Role::Leader,
        term: Term(term),
        leader: Some(Slot(slot)),
        tip,
        durable: tip,
        commit: genesis.id,
        membership: Height::ZERO,
        retired: None,
        peers: BTreeMap::new(),
    };
    let first = status(1, 1, block.id);
    let second = status(3, 2, genesis.id);
    let view = |slot, status, chain, term, voted_for| SimNodeView {
        slot: Slot(slot),
        status,
        chain,
        durable: chain,
        vote: VoteRecord { term: Term(term), voted_for: Some(Slot(voted_for)) },
        starts: 1,
    };
    let one = view(1, Some(&first), &long[..], 1, 1);
    let two = view(2, None, &long[..], 2, 3);
    let three = view(3, Some(&second), &short[..], 2, 3);
    let all = |slot| [one, two, three].into_iter().find(|view| view.slot == slot);
    let mut oracle = Oracle::new(voters(3));
    oracle.on_send(two, Slot(3), DurabilityClaim::Vote(Term(2))).unwrap();
    oracle.after_step(three, &all).unwrap();
    oracle.committed(one, block.id, &all).unwrap();
    let broken = oracle.after_step(three, &all).unwrap_err();
    assert_eq!(broken.invariant, "I3", "{}", broken.detail);
}
