//! Seeded runs in which one of four or five voters equivocates, withholds, forges certificates and sends false fields,
//! while links fail, disks and executors stall, honest nodes crash and the voters change. Repeat one with
//! `QUIPU_FIRST_SEED=N QUIPU_SEEDS=1`.

use crate::replica::Ticket;
use bytes::Bytes;
use quipu_consensus::bft_message::Status;
use quipu_consensus::simulator::random::SimRng;

use super::*;
use crate::tests::lying_node::seeded::{bend, falsify, pick, run_seeds};

fn bend_status(random: &mut SimRng, status: &mut Status) {
    let Status { term, wanted, tip, commit, lock, executed, .. } = status;
    let numbers = [
        &mut term.0,
        &mut wanted.0,
        &mut tip.height.0,
        &mut commit.0,
        &mut lock.height.0,
        &mut lock.term.0,
        &mut executed.height.0,
    ];
    let index = random.between(0, 6) as usize;
    bend(random, numbers[index]);
}

/// Falsifies or withholds a frame of the liar's replica, with a chance in permille.
fn falsify_bft(random: &mut SimRng, bytes: Bytes, permille: u64) -> Option<Bytes> {
    let Some(mut message) = bft::decode(&bytes) else {
        return falsify(random, bytes, true);
    };
    if !random.chance(permille) {
        return Some(bytes);
    }
    match &mut message {
        BftMessage::Status(status) => bend_status(random, status),
        _ if random.chance(600) => return None,
        BftMessage::Vote(vote) => bend(random, &mut vote.term.0),
        BftMessage::Signed(signed) => signed.phase = pick(random, &[Prepare, Commit]),
        BftMessage::Certified(certificate) => _ = certificate.signatures.pop(),
        BftMessage::Propose(branch) => branch.certificates.clear(),
        BftMessage::Blocks(branch) => branch.blocks.reverse(),
        BftMessage::Fetch(fetch) => {
            bend(random, &mut fetch.after.height.0);
            bend(random, &mut fetch.commit.0);
        }
        BftMessage::Proposed(block) | BftMessage::ReadResponse(_, block) => bend(random, &mut block.height.0),
        _ => {}
    }
    Some(encode(message))
}

struct Run {
    random: SimRng,
    honest: Vec<usize>,
    /// The blocks that the liar has made. It may never have sent them.
    forged: Vec<Arc<ChainTip>>,
    /// Each read's node and ticket, and the highest commit point when it began.
    reads: Vec<(usize, Ticket, Height)>,
}

impl Run {
    /// An honest node, a group that has it, and the other honest nodes.
    fn split(&mut self) -> (usize, Vec<usize>, Vec<usize>) {
        let node = pick(&mut self.random, &self.honest);
        let (some, rest) = self.honest.iter().partition(|other| **other == node || self.random.chance(650));
        (node, some, rest)
    }

    /// One step of the clients, the network or the honest nodes.
    fn disturb(&mut self, cluster: &mut Cluster) {
        let (node, some, _) = self.split();
        let random = &mut self.random;
        match random.between(0, 14) {
            0..=2 => cluster.run(random.between(10, 700)),
            3 | 4 => _ = cluster.put(node, "key", &random.bits().to_string()),
            5 => cluster.mend(),
            6 => cluster.separate(node, &some),
            7 => {
                let crashing = pick(random, &[&[node][..], &[node], &[node], &some]).to_vec();
                cluster.crash_during_write(some[0], random.between(0, 20), &crashing);
            }
            8 => {
                let highest = self.honest.iter().map(|node| committed(cluster, *node).height).max();
                self.reads.push((node, cluster.read(node), highest.unwrap()));
            }
            9 if random.chance(400) => some.iter().for_each(|node| cluster.ask_to_change(*node, toggle_fifth_voter)),
            10 if random.chance(700) => cluster.stall_disk(node),
            10 => cluster.stall_execution(node),
            11 | 12 => resume(cluster, &some, pick(random, &[1, 2, 3, u64::MAX])),
            _ => {
                cluster.skip_to_liars_turn(&self.honest);
                self.lead(cluster);
            }
        }
    }

    /// One step of the liar.
    fn lie(&mut self, cluster: &mut Cluster) {
        let (node, some, _) = self.split();
        let random = &mut self.random;
        let recent = self.forged.iter().rev().take(4).cloned();
        let block = pick(random, &Vec::from_iter(recent.chain([cluster.last_block(node)])));
        let id = block.id();
        let phase = pick(random, &[Prepare, Commit]);
        match random.between(0, 15) {
            0 => cluster.claim(&some, |status| bend_status(random, status)),
            1 => cluster.claim(&some, |status| (status.tip, status.lock) = (id, id)),
            2 | 3 => some.iter().for_each(|node| cluster.support(*node)),
            4 => _ = cluster.certify(&some, &block),
            5 => cluster.serve(&some, &block),
            6 | 7 => _ = cluster.reveal(&some, phase, &block),
            8 => {
                let forged = pick(random, &false_certificates(cluster, phase, &block));
                cluster.lie(&some, &encode(BftMessage::Certified(forged)));
            }
            9 => {
                let whole = cluster.history.blocks[&id.hash].clone();
                cluster.lie_append(&some, cluster.term(node).next(), committed(cluster, node), &[&whole], id);
                reply_with_commit(cluster, node, id);
                cluster.show_certificate(&some, &whole, &for_ledger(&block, &cluster.signatures(phase, &block)));
            }
            _ => self.lead(cluster),
        }
    }

    /// The liar takes a group some of the way to a commit, and may do so with another block for the rest.
    fn lead(&mut self, cluster: &mut Cluster) {
        let (_, some, rest) = self.split();
        for group in [some, rest] {
            let Some(&node) = group.first() else { return };
            let block = self.forge_for(cluster, node);
            match self.random.between(0, 5) {
                0 => {}
                1 | 2 => {
                    cluster.propose(&group, &block);
                    cluster.reveal(&[node], Prepare, &block);
                }
                3 => _ = cluster.certify(&group, &block),
                _ => _ = cluster.commit(&group, &block),
            }
            self.forged.push(block);
        }
    }

    fn forge_for(&mut self, cluster: &mut Cluster, node: usize) -> Arc<ChainTip> {
        let random = &mut self.random;
        let tip = cluster.last_block(node);
        let mut executed = cluster.executed(node);
        if random.chance(60) {
            executed.state_digest = Hash::ZERO;
        }
        let ahead = pick(random, &[4_000, DAY_MS, u64::MAX]) * u64::from(random.chance(120));
        let edit = |header: &mut Header| {
            header.time = TimeMs(header.time.0.saturating_add(ahead));
            header.executed = executed;
        };
        if tip.id().term < cluster.term(node) {
            let parent = pick(random, &[cluster.lock(node), cluster.lock(node), committed(cluster, node)]);
            cluster.open(cluster.term(node), &cluster.tip_at(parent), edit)
        } else if let Some(record) =
            cluster.quorum(Commit, &tip).and_then(|quorum| tip.end_change(&for_ledger(&tip, &quorum)))
        {
            cluster.build(&tip, Items::Membership(Box::new(record)), edit)
        } else if tip.membership_height() == Height::ZERO && random.chance(80) {
            change_on(cluster, &tip, toggle_fifth_voter)
        } else {
            write_on(cluster, &tip, edit)
        }
    }

    fn check(&self, cluster: &Cluster) {
        for node in &self.honest {
            let time = cluster.last_block(*node).header().time;
            assert!(time.since(cluster.time()) <= MAX_TIME_AHEAD_MS, "a block from the future");
        }
        for (node, ticket, height) in &self.reads {
            let is_confirmed = cluster.read_answer(*node, *ticket) == Some(true);
            assert!(!is_confirmed || cluster.executed(*node).height >= *height, "a stale read");
        }
    }
}

fn resume(cluster: &mut Cluster, nodes: &[usize], writes: u64) {
    for node in nodes {
        cluster.resume_disk(*node, writes);
        cluster.resume_execution(*node);
    }
}

fn toggle_fifth_voter(membership: &mut Membership) {
    let role = &mut membership.nodes[4].role;
    *role = if *role == NodeRole::Voter { NodeRole::Learner } else { NodeRole::Voter };
}

/// Runs a seed, checks the properties of `docs/security.md`, and returns what has happened in it.
fn run_seed(seed: u64) -> Vec<&'static str> {
    let mut random = SimRng::new(seed);
    let learners = u8::from(seed.is_multiple_of(2));
    let liar = pick(&mut random, &[LEADER, LEADER, LEADER, 0, 2, 3]);
    let (mut cluster, honest, _) = with_liar(Founding::bft(5 - learners, learners), liar);
    if random.chance(500) {
        let mut lies = random.split();
        let permille = pick(&mut random, &[20, 200, 600]);
        cluster.liar().rewrite = Box::new(move |frame| falsify_bft(&mut lies, frame, permille));
    }
    let mut run = Run { random, honest: honest.clone(), forged: Vec::new(), reads: Vec::new() };
    for _ in 0..run.random.between(15, 50) {
        if run.random.chance(400) {
            run.disturb(&mut cluster);
        } else {
            run.lie(&mut cluster);
        }
        run.check(&cluster);
    }
    assert_safe(&cluster, &honest);
    resume(&mut cluster, &honest, u64::MAX);
    let permille = pick(&mut run.random, &[0, 100, 700]);
    let time = time_to_write(&mut cluster, &honest, |cluster| {
        if run.random.chance(permille) {
            run.lie(cluster);
        }
        run.check(cluster);
    });
    assert!(time <= PROMISED_MS, "a write took {time} ms");
    assert_safe(&cluster, &honest);

    let (kept, abandoned): (Vec<_>, Vec<_>) = run.forged.iter().partition(|block| has(&cluster, 4, block));
    let facts = [
        ("writes went on at every node", true),
        ("a forged block entered the chain", !kept.is_empty()),
        (
            "a block with a prepare certificate was replaced",
            abandoned.iter().any(|block| cluster.quorum(Prepare, block).is_some()),
        ),
        ("the voters changed", cluster.last_block(4).membership_height() > Height::ZERO),
        ("the liar was accused", cluster.accused.iter().any(|(by, _)| *by != liar)),
    ];
    facts.into_iter().filter_map(|(name, holds)| holds.then_some(name)).collect()
}

#[test]
fn seeds_with_a_lying_voter_leave_one_chain_that_takes_writes() {
    run_seeds(by_tier(8, 2_000), run_seed);
}
