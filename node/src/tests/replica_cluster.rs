//! Whole replicas in one thread (engine, mempool, validation and real stores), connected by queues instead of sockets.
//!
//! Transactions commit on every node with equal results, a failed leader is replaced without losing or duplicating an
//! acknowledged write, and a restarted node catches up.

use std::sync::Arc;

use crate::limits::{ENGINE_SETTINGS, EXECUTION_WAIT_MS, PROMOTION_LAG_MS, PROMOTION_MS, UNEXECUTED_BLOCKS};
use crate::protocol::block::{ChainBlock, to_wire};
use crate::validation::signature_cache::SignatureCache;
use crate::validation::{MessageValidator, TipUpdate, ValidatedBlock};
use quipu_client::protocol::{ChangeRejection, Rejection};
use quipu_consensus::message::{Message, VoteResponse, VoteSignature};
use quipu_crypto::id::{BlockId, Height, Slot, Term, TimeMs};
use quipu_fixtures::fixture::votes_of;
use quipu_ledger::block::ExecutionCommitment;
use quipu_ledger::membership::NodeRole;
use quipu_ledger::result::Outcome;
use quipu_ledger::rules::{ChainTip, NoAncestors};

use crate::tests::certificates::{append_after, sealed_on};
use crate::tests::cluster::{Cluster, Doors};
use crate::tests::genesis::{BEGIN_MS, Founding, slot_of};

#[test]
fn a_single_node_orders_executes_and_answers() {
    let mut cluster = Cluster::start(1);
    cluster.run_until_leader();
    let ticket = cluster.put(0, "key", "value");
    cluster.run(200);
    assert_eq!(cluster.receipt(0, ticket).outcome, Outcome::Applied);
    assert_eq!(cluster.value(0, "key").unwrap(), b"value");
}

#[test]
fn a_leader_whose_execution_is_behind_lets_the_next_block_grow_but_not_for_ever() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let follower = (leader + 1) % 3;
    let before = cluster.tip(leader);
    cluster.stall_execution(leader);
    let tickets: Vec<_> = (0..20).map(|_| cluster.put(follower, "key", "value")).collect();
    assert_eq!(cluster.tip(leader).since(before), UNEXECUTED_BLOCKS);

    cluster.run(EXECUTION_WAIT_MS);
    assert_eq!(cluster.tip(leader).since(before), UNEXECUTED_BLOCKS + 1, "the rest is one block");
    for ticket in tickets {
        assert_eq!(cluster.receipt(follower, ticket).outcome, Outcome::Applied);
    }
}

#[test]
fn three_nodes_execute_the_same_chain_whichever_receives_the_transaction() {
    let (mut cluster, _) = Cluster::with_leader(3);
    let tickets: Vec<_> = (0..30).map(|n| (n % 3, cluster.put(n % 3, &format!("key {n}"), "value"))).collect();
    cluster.run(2_000);
    for (node, ticket) in tickets {
        assert_eq!(cluster.receipt(node, ticket).outcome, Outcome::Applied);
    }
    cluster.assert_converged();
}

#[test]
fn a_client_of_a_follower_is_told_at_once_that_the_leader_has_no_room() {
    let mut cluster = Cluster::start(3);
    let follower = (cluster.run_until_leader() + 1) % 3;
    cluster.doors = Doors::Full;
    let refused = cluster.put(follower, "key", "1");
    assert!(
        matches!(cluster.rejection(follower, refused), Some(Rejection::Busy { retry_after_ms }) if *retry_after_ms > 0)
    );
    cluster.doors = Doors::Open;
    let taken = cluster.put(follower, "key", "2");
    cluster.run(500);
    assert_eq!(cluster.receipt(follower, taken).outcome, Outcome::Applied);
    assert_eq!(cluster.value(follower, "key").unwrap(), b"2");
}

#[test]
fn a_transaction_that_was_sent_before_is_not_rejected_when_the_leader_is_full() {
    let mut cluster = Cluster::start(3);
    let follower = (cluster.run_until_leader() + 1) % 3;
    cluster.doors = Doors::Deaf;
    let ticket = cluster.put(follower, "key", "value");
    cluster.doors = Doors::Full;
    cluster.run(3_000);
    assert_eq!(cluster.rejection(follower, ticket), None, "the first sending may be in a block");
    cluster.doors = Doors::Open;
    cluster.run(2_000);
    assert_eq!(cluster.receipt(follower, ticket).outcome, Outcome::Applied);
}

#[test]
fn an_idle_leader_names_what_was_executed_and_then_is_quiet() {
    let (mut cluster, _) = Cluster::with_leader(3);
    cluster.put(0, "key", "value");
    cluster.run(2_000);
    let tip = cluster.tip(0);
    let named = cluster.header(0, tip).executed.height;
    assert!(named.get() >= 2, "the block with the transaction is named as executed: {named}");
    cluster.run(5_000);
    assert_eq!(cluster.tip(0), tip, "an idle leader cuts no more blocks");
}

#[test]
fn acknowledged_writes_survive_a_killed_leader_and_the_next_serves_waiting_clients() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let other = (leader + 1) % 3;
    let acknowledged = cluster.put(leader, "acknowledged", "1");
    cluster.run(500);
    cluster.receipt(leader, acknowledged);
    cluster.kill(leader);
    let waiting = cluster.put(other, "waiting", "2");
    cluster.run(4_000);
    assert_eq!(cluster.receipt(other, waiting).outcome, Outcome::Applied);
    assert_eq!(cluster.value(other, "acknowledged").unwrap(), b"1");
    cluster.restart(leader);
    cluster.run(4_000);
    cluster.assert_converged();
    assert_eq!(cluster.value(leader, "waiting").unwrap(), b"2");
}

/// Regression: a stopping leader requested a leadership transfer only once. If the message was lost, it stopped as the
/// leader.
#[test]
fn a_stopping_leader_whose_order_is_lost_hands_over_to_another() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let mut others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    others.sort_by_key(|node| cluster.slot(*node));
    // Of two that hold the same the first one gets the order.
    cluster.cut(leader, others[0]);
    cluster.stop(leader);
    cluster.run(1_500);
    assert!(!cluster.leads(leader) && (cluster.leads(others[0]) || cluster.leads(others[1])));
}

#[test]
fn a_node_that_was_away_for_long_catches_up_from_its_peers_blocks() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let away = (leader + 1) % 3;
    cluster.kill(away);
    for n in 0..200 {
        cluster.put(leader, &format!("key {n}"), "value");
        cluster.run(20);
    }
    cluster.restart(away);
    cluster.run(5_000);
    cluster.assert_converged();
}

#[test]
fn a_linearizable_read_on_any_node_sees_what_was_acknowledged_before() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    for node in 0..3 {
        let ticket = cluster.put(leader, "key", &node.to_string());
        cluster.run(300);
        cluster.receipt(leader, ticket);
        let read = cluster.read(node);
        cluster.run(300);
        assert!(cluster.confirmed(node, read));
        assert_eq!(cluster.value(node, "key").unwrap(), node.to_string().as_bytes());
    }
}

#[test]
fn a_follower_asks_once_for_all_reads_that_wait_and_again_where_that_gets_lost() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let follower = (leader + 1) % 3;
    cluster.cut(leader, follower);
    let reads: Vec<_> = (0..10).map(|_| cluster.read(follower)).collect();
    assert_eq!(cluster.questions, 1);
    cluster.mend();
    cluster.run(300);
    assert!(reads.iter().all(|read| cluster.confirmed(follower, *read)));
    assert!(cluster.questions <= 3, "{}", cluster.questions);
}

/// Three nodes, ten blocks, and a follower whose executor stands still: its gate holds blocks back.
fn with_a_follower_that_does_not_execute() -> (Cluster, usize, usize, usize) {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let slow = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    cluster.stall_execution(slow);
    for n in 0..10 {
        cluster.put(leader, &format!("key {n}"), "value");
        cluster.run(20);
    }
    (cluster, leader, slow, other)
}

/// The leader dies, the follower executes again, and all come to one chain.
fn the_next_leader_brings_it_up(mut cluster: Cluster, leader: usize, slow: usize, other: usize) {
    cluster.kill(leader);
    cluster.resume_execution(slow);
    let waiting = cluster.put(other, "waiting", "2");
    cluster.run(5_000);
    assert_eq!(cluster.receipt(other, waiting).outcome, Outcome::Applied);
    cluster.assert_converged();
}

/// Regression: a follower kept holding a leader's blocks after an earlier one was lost, and waited forever.
#[test]
fn a_follower_that_lost_what_it_held_for_execution_is_brought_up_by_the_next_leader() {
    let (cluster, leader, slow, other) = with_a_follower_that_does_not_execute();
    assert!(cluster.tip(slow) < cluster.tip(other), "the slow one holds blocks back");
    // Its gate forgets what it held of the old leader; what it has looked at, it still knows.
    the_next_leader_brings_it_up(cluster, leader, slow, other);
}

/// A leader is deposed, cuts what was never final, and leads again: that a follower still holds blocks of its first
/// term back says nothing of its chain now. Taken for a part of it, the block before them would be committed here
/// alone.
///
/// Regression: a block that was never final could be committed on that follower alone.
#[test]
fn blocks_held_from_a_leader_prove_nothing_about_its_chain_in_a_later_term() {
    let (mut cluster, leader, slow, _) = with_a_follower_that_does_not_execute();
    let elsewhere = BlockId { height: Height(50), term: Term(9), ..BlockId::default() };
    let contact = append_after(elsewhere, Term(9), Vec::new());
    assert!(!cluster.accepts(leader, slow, contact));
}

#[test]
fn a_follower_that_looked_at_more_blocks_than_it_remembers_still_knows_where_its_chain_ends() {
    let (mut cluster, leader, slow, other) = with_a_follower_that_does_not_execute();
    cluster.crowd_inspector(slow);
    the_next_leader_brings_it_up(cluster, leader, slow, other);
}

/// What follows can be judged only on a block that is known. The end of its own chain is always known, but that is a
/// fork here.
///
/// Regression: a node stopped catching up after it had evicted the block at which the leader's chain meets its own.
#[test]
fn a_node_that_looked_at_more_blocks_than_it_remembers_is_brought_up_from_where_the_leader_meets_its_chain() {
    let (mut cluster, deposed) = Cluster::with_leader(3);
    let next = (deposed + 1) % 3;
    let other = (deposed + 2) % 3;
    cluster.put(deposed, "before", "1");
    cluster.run(500);
    cluster.separate(deposed, &[next, other]);
    cluster.put(deposed, "alone", "2");
    cluster.run(3_000);
    let wins = cluster.put(next, "elsewhere", "3");
    cluster.run(1_000);
    assert_eq!(cluster.receipt(next, wins).outcome, Outcome::Applied);
    cluster.crowd_inspector(deposed);
    cluster.mend();
    cluster.run(5_000);
    cluster.assert_converged();
}

/// Regression: a vote that arrived after a restart, for a block that was no longer known, was treated as forged.
#[test]
fn a_late_vote_for_a_block_that_is_not_known_here_neither_counts_nor_speaks_against_its_voter() {
    let founding = Founding::new(3);
    let genesis = Arc::new(ChainTip::genesis(&founding.genesis.block()).unwrap());
    let verified = Arc::new(SignatureCache::default());
    let mut inspector = MessageValidator::new(Slot(1), verified, Arc::clone(&genesis), std::iter::empty());
    let mut vote = |last| {
        let answer = VoteResponse { term: Term(1), round: 1, granted: true, last, signature: VoteSignature(vec![0]) };
        inspector.validate(&NoAncestors, Slot(2), Message::VoteAnswer(answer))
    };
    let unknown = BlockId { height: Height(9), ..BlockId::default() };
    match vote(unknown) {
        Ok(Message::VoteAnswer(answer)) => assert!(!answer.granted),
        other => panic!("{other:?}"),
    }
    vote(genesis.id()).expect_err("it has no valid signature");
}

/// The tip of the genesis, and a chain of three opening blocks.
fn three_opening_blocks() -> (Arc<ChainTip>, Vec<ChainBlock>) {
    let founding = Founding::new(3);
    let genesis = Arc::new(ChainTip::genesis(&founding.genesis.block()).unwrap());
    let mut tip = Arc::clone(&genesis);
    let mut blocks = Vec::new();
    for term in 1..=3 {
        let body = votes_of(Vec::new());
        let slot = slot_of(&founding.genesis, &founding.keys[0]);
        let time = TimeMs(BEGIN_MS + term);
        let header = tip.next(Term(term), time, slot, ExecutionCommitment::genesis(), &body);
        let block = sealed_on(&tip, header, body, &founding.keys[0]);
        tip = Arc::clone(block.tip().unwrap());
        blocks.push(block);
    }
    (genesis, blocks)
}

/// Validates an append of the second and third block with a validator that has evicted the first. `learn` gives it the
/// third block. Returns the height after which the validated append starts.
fn start_without_the_parent(learn: fn(&mut MessageValidator, ValidatedBlock)) -> Height {
    let (genesis, blocks) = three_opening_blocks();
    let verified = Arc::new(SignatureCache::default());
    let mut validator = MessageValidator::new(Slot(1), verified, genesis, std::iter::empty()).with_cache_limit(1);
    learn(&mut validator, ValidatedBlock::of(&blocks[2]).unwrap());
    let parent = blocks[0].block().id();
    let append = Message::Append(append_after(parent, Term(3), blocks[1..].to_vec()));
    match validator.validate(&NoAncestors, Slot(2), to_wire(append)) {
        Ok(Message::Append(append)) if append.blocks.is_empty() => append.previous.height,
        other => panic!("{other:?}"),
    }
}

/// Regression: when the leader resent one message at a time, a follower with a small cache skipped the same first block
/// endlessly.
#[test]
fn an_append_with_an_evicted_parent_starts_at_the_last_block_that_the_node_has() {
    let append_to_log = |validator: &mut MessageValidator, block| validator.on_tip_update(TipUpdate::Ends(block));
    assert_eq!(start_without_the_parent(append_to_log), Height(3));
}

/// Regression: blocks of an ended session were cached but never appended. Each resent append then started behind them,
/// so the follower rejected it and never caught up.
#[test]
fn an_append_with_an_evicted_parent_does_not_skip_blocks_that_are_only_cached() {
    assert_eq!(start_without_the_parent(MessageValidator::cache_block), Height(1));
}

/// Regression: a late notification of a closed session replaced the live session.
#[test]
fn an_ended_session_that_is_heard_of_late_takes_no_place_from_the_one_that_lives() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let follower = (leader + 1) % 3;
    cluster.hear_of_an_ended_session(follower, leader);
    let ticket = cluster.put(follower, "key", "value");
    cluster.run(3_000);
    assert_eq!(cluster.receipt(follower, ticket).outcome, Outcome::Applied);
}

/// Regression: a very late answer to a read of an earlier process confirmed a new read with the same number, which then
/// saw stale state.
#[test]
fn an_answer_to_an_earlier_process_confirms_no_read() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let follower = (leader + 1) % 3;
    cluster.cut(follower, leader);
    let ticket = cluster.read(follower);
    cluster.answer_reads_of_an_earlier_process(follower, leader);
    assert_eq!(cluster.read_answer(follower, ticket), None);
}

/// M-7: only the removed node has the block that removes it, so no other can win. It replicates that block and leaves.
///
/// Regression: a node that had removed itself, and was the only one that could win, halted after each win while the
/// others waited forever.
#[test]
fn a_node_that_removed_itself_and_alone_can_win_hands_over_to_those_who_stay() {
    let (mut cluster, leader) = Cluster::with_leader(2);
    let stays = 1 - leader;
    cluster.run(1_000);
    cluster.ask_to_remove(leader, leader);
    cluster.deliver_until_changed(leader);
    cluster.kill(leader);
    cluster.restart(leader);
    assert!(cluster.tip(stays) < cluster.tip(leader));
    cluster.run(5_000);
    assert!(cluster.leads(stays));
    let ticket = cluster.put(stays, "key", "value");
    cluster.run(500);
    assert_eq!(cluster.receipt(stays, ticket).outcome, Outcome::Applied);
}

/// Regression: on a busy chain, a distant learner was never within 100 blocks of the tip.
#[test]
fn a_learner_that_lacks_many_blocks_is_promoted_only_if_they_are_new() {
    for (age, is_promoted) in [(100, true), (PROMOTION_LAG_MS + 100, false)] {
        let mut cluster = Cluster::of(Founding::with_learner(3));
        let leader = cluster.run_until_leader();
        cluster.run(PROMOTION_MS + 100);
        cluster.stall_disk(3);
        let before = cluster.tip(leader);
        while cluster.tip(leader).since(before) <= ENGINE_SETTINGS.near_blocks {
            cluster.put(leader, "key", "value");
        }
        cluster.run(age);
        cluster.ask_to_change(leader, |membership| membership.nodes[3].role = NodeRole::Voter);
        match cluster.change_outcome.take().unwrap() {
            Ok(_) => assert!(is_promoted),
            Err(rejection) => {
                assert!(!is_promoted && matches!(rejection, ChangeRejection::Behind { .. }), "{rejection}");
            }
        }
    }
}
