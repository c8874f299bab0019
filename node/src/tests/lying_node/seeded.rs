//! Seeded runs in which one node sends well-formed, validly signed messages with false fields, while links fail and
//! honest nodes restart. Repeat one with `QUIPU_FIRST_SEED=N QUIPU_SEEDS=1`.

use std::collections::BTreeMap;
use std::iter::successors;

use bytes::Bytes;
use quipu_consensus::simulator::random::SimRng;
use quipu_crypto::hash::Hash;
use quipu_ledger::limits::MAX_TIME_AHEAD_MS;
use quipu_testkit::{by_tier, first_seed, number};

use super::*;
use crate::tests::cluster::put_operation;

pub(super) fn pick<T: Clone>(random: &mut SimRng, items: &[T]) -> T {
    items[random.between(0, items.len() as u64 - 1) as usize].clone()
}

/// Leaves a number as it is, or moves it a little or very far.
pub(super) fn bend(random: &mut SimRng, number: &mut u64) {
    let near = number.saturating_add(random.between(0, 6)).saturating_sub(3);
    *number = pick(random, &[*number, *number, *number, near, near, 0, u64::MAX]);
}

/// Falsifies a frame of the liar's replica. Its campaigns are dropped unless it `may_lead`.
pub(super) fn falsify(random: &mut SimRng, bytes: Bytes, may_lead: bool) -> Option<Bytes> {
    let lies = random.chance(200);
    let mut bend_all = |numbers: &mut [&mut u64]| {
        for number in numbers.iter_mut().filter(|_| lies) {
            bend(random, number);
        }
    };
    if let Some(Ok(PeerFrameV3::Paxos(mut message))) = PeerFrameV3::decode(&bytes) {
        match &mut message {
            PaxosMessage::HeartbeatReply(reply) => {
                bend_all(&mut [&mut reply.term.0, &mut reply.commit.height.0, &mut reply.membership.0]);
            }
            PaxosMessage::Prepare(_) if !may_lead => return None,
            PaxosMessage::Prepare(request) => bend_all(&mut [&mut request.term.0, &mut request.last.height.0]),
            PaxosMessage::Promise(promise) => bend_all(&mut [&mut promise.accepted_round.0, &mut promise.tip.height.0]),
            PaxosMessage::SuffixRequest(request) => bend_all(&mut [&mut request.after.height.0]),
            PaxosMessage::Suffix(suffix) => bend_all(&mut [&mut suffix.commit.height.0, &mut suffix.previous.height.0]),
            _ => {}
        }
        return Some(PeerFrameV3::Paxos(message).encode());
    }
    let Some(mut frame) = decode(&bytes) else {
        return Some(bytes);
    };
    match &mut frame {
        PeerFrame::Engine(Message::RequestVote(_)) if !may_lead => return None,
        PeerFrame::Engine(Message::PreVote(request) | Message::RequestVote(request)) => {
            bend_all(&mut [&mut request.term.0, &mut request.last.height.0]);
        }
        PeerFrame::Engine(Message::Append(append)) => bend_all(&mut [
            &mut append.term.0,
            &mut append.previous.height.0,
            &mut append.commit.height.0,
            &mut append.sign_at.0,
        ]),
        PeerFrame::Engine(Message::Accepted(ack)) => {
            bend_all(&mut [&mut ack.upto.height.0, &mut ack.executed.height.0, &mut ack.read_token]);
        }
        PeerFrame::Engine(Message::Rejected(refusal)) => bend_all(&mut [
            &mut refusal.term.0,
            &mut refusal.previous.0,
            &mut refusal.conflict_first.0,
            &mut refusal.tip.height.0,
        ]),
        PeerFrame::Clock { time } => bend_all(&mut [&mut time.0]),
        PeerFrame::Signed { .. } | PeerFrame::Certified { .. } if lies => return None,
        _ => {}
    }
    Some(encode_frame(&frame))
}

struct Run {
    cluster: Cluster,
    random: SimRng,
    honest: Vec<usize>,
    /// If not, the liar is never elected, and sends no blocks.
    may_lead: bool,
    /// The blocks that the liar has made, each with its parent. It may never have sent them.
    forged: Vec<(BlockId, ChainBlock)>,
}

impl Run {
    fn step(&mut self) {
        let Self { cluster, random, .. } = self;
        let node = pick(random, &self.honest);
        let some = Vec::from_iter(self.honest.iter().copied().filter(|other| *other == node || random.chance(600)));
        let tip = cluster.chain_tip(node);
        let term = cluster.replica(node).status().term;
        let commit = pick(random, &[committed(cluster, node), BlockId { height: Height::MAX, ..tip.id() }]);
        let recent = &self.forged[self.forged.len().saturating_sub(4)..];
        match random.between(0, if self.may_lead { 15 } else { 6 }) {
            0 | 1 => cluster.run(random.between(10, 700)),
            2 | 3 => _ = cluster.put(node, "key", &random.bits().to_string()),
            4 if random.chance(500) => cluster.mend(),
            4 => cluster.separate(node, &some),
            5 if random.chance(300) => {
                cluster.kill(node);
                cluster.restart(node);
            }
            5 | 6 => cluster.lie_append(&some, term.plus(random.between(0, 2)), tip.id(), &[], commit),
            7 | 8 if !recent.is_empty() => {
                let (parent, block) = pick(random, recent);
                cluster.lie_append(&some, term.plus(random.between(0, 1)), parent, &[&block], commit);
            }
            9 => {
                for (_, block) in &self.forged {
                    if let Some(certificate) = cluster.liars_certificate(block).filter(|_| random.chance(600)) {
                        cluster.show_certificate(&some, block, &certificate);
                    }
                }
            }
            _ => {
                let Some(block) = self.forge_on(node, &tip, term) else {
                    return;
                };
                if self.random.chance(800) {
                    self.cluster.lie_append(&some, block.id().term, tip.id(), &[&block], commit);
                }
                self.forged.push((tip.id(), block));
            }
        }
    }

    /// The liar's next block for `node`, after an election if it needs one.
    fn forge_on(&mut self, node: usize, tip: &ChainTip, term: Term) -> Option<ChainBlock> {
        let Self { cluster, random, .. } = self;
        let liar = cluster.liar().node;
        if (tip.header().proposer, tip.id().term) != (cluster.slot(liar), term) || random.chance(150) {
            return cluster.elect_liar(&self.honest, term.next(), tip);
        }
        let mut executed = cluster.executed(node);
        let now = cluster.time();
        if random.chance(100) {
            executed.state_digest = Hash::ZERO;
        }
        let ahead = pick(random, &[0, 0, 0, 0, 0, 4_000, 86_400_000, u64::MAX]);
        let time = TimeMs(now.0.saturating_add(ahead)).max(tip.header().time);
        let write = Items::Transactions(vec![cluster.sign(put_operation("forged", "value"))]);
        Some(cluster.forge(tip, write, |header| (header.time, header.executed) = (time, executed)))
    }

    /// The block with this hash and its ancestors, without block 0.
    fn branch(&self, hash: Hash) -> impl Iterator<Item = BlockId> {
        let blocks = &self.cluster.history.blocks;
        successors(blocks.get(&hash), |block| blocks.get(&block.block().header().previous)).map(ChainBlock::id)
    }

    fn are_in_one_chain(&self, blocks: &[BlockId]) -> bool {
        let highest = blocks.iter().max_by_key(|block| block.height).unwrap();
        blocks.iter().all(|block| self.branch(highest.hash).any(|other| other == *block))
    }

    /// Checks every block for which the liar could make a certificate, even if it has not. Returns those blocks, and the
    /// ones whose results they name.
    fn check_certifiable_blocks(&self) -> (Vec<BlockId>, Vec<BlockId>) {
        let history = &self.cluster.history;
        let mut certified = Vec::new();
        let mut executed = Vec::new();
        for (hash, block) in &history.blocks {
            let signers = history.signers.get(hash).into_iter().flatten();
            if signers.filter(|node| self.honest.contains(node)).count() < self.honest.len().div_ceil(2) {
                continue;
            }
            let header = block.block().header();
            let is_computed = |node: &usize| history.computed.contains(&(*node, header.executed));
            assert!(header.executed.height == Height::ZERO || self.honest.iter().any(is_computed), "a false result");
            certified.push(block.id());
            executed.extend(self.branch(*hash).find(|id| id.height == header.executed.height));
        }
        (certified, executed)
    }

    fn describe(&self) -> String {
        let lines = self.honest.iter().map(|node| {
            let status = self.cluster.replica(*node).status();
            let executed = self.cluster.executed(*node).height;
            let chain = Vec::from_iter(self.branch(status.tip.hash).map(|id| format!("{:.9}", id.to_string())));
            let role = status.role;
            let term = status.term;
            let commit = status.commit.height;
            format!("{node}: {role:?} in term {term}, committed {commit}, executed {executed}, {}", chain.join(" "))
        });
        Vec::from_iter(lines).join("\n")
    }

    /// The honest nodes that can follow the most up-to-date one. The others have committed a block that it lacks, or
    /// have another block of the same height and term.
    fn compatible_nodes(&self) -> Vec<usize> {
        let log = |node: &usize| Vec::from_iter(self.branch(self.cluster.store(*node).tip().hash));
        let best = self.honest.iter().map(log).max_by_key(|log| (log[0].term, log[0].height)).unwrap();
        let is_rival =
            |id: &BlockId| best.iter().any(|other| (other.term, other.height) == (id.term, id.height) && other != id);
        let can_follow =
            |node: &usize| best.contains(&committed(&self.cluster, *node)) && !log(node).iter().any(is_rival);
        self.honest.iter().copied().filter(can_follow).collect()
    }

    /// Whether a node has committed a block that the most up-to-date honest log lacks.
    fn is_a_node_misled(&self) -> bool {
        let tips = Vec::from_iter(self.honest.iter().map(|node| self.cluster.store(*node).tip()));
        let best = tips.iter().map(|tip| (tip.term, tip.height)).max().unwrap();
        let lacks = |tip: &BlockId, node: usize| !self.branch(tip.hash).any(|id| id == committed(&self.cluster, node));
        let mut best = tips.iter().filter(|tip| (tip.term, tip.height) == best);
        best.any(|tip| self.honest.iter().any(|node| lacks(tip, *node)))
    }
}

/// Runs a seed, checks the properties of `docs/security.md`, and returns what the liar has achieved.
fn run_seed(seed: u64) -> Vec<&'static str> {
    let mut random = SimRng::new(seed);
    let voters = pick(&mut random, &[3, 4, 4, 5]);
    let may_lead = random.chance(700);
    let is_learner = !may_lead && random.chance(400);
    let founding = if is_learner { Founding::with_learner(voters) } else { Founding::new(voters) };
    let (mut cluster, leader) = start(founding, pick(&mut random, &ENGINES));
    let voter = (leader + usize::from(!may_lead || random.chance(500))) % usize::from(voters);
    let honest = cluster.take_over(if is_learner { voters.into() } else { voter });
    let mut lies = random.split();
    cluster.liar().rewrite = Box::new(move |frame| falsify(&mut lies, frame, may_lead));
    let mut run = Run { cluster, random, honest, may_lead, forged: Vec::new() };
    for _ in 0..run.random.between(10, 40) {
        run.step();
        for node in &run.honest {
            let time = run.cluster.header(*node, run.cluster.tip(*node)).time;
            assert!(time.since(run.cluster.time()) <= MAX_TIME_AHEAD_MS, "a block from the future");
        }
    }
    let goes_on = run.cluster.goes_on_without_liar(&run.honest);
    let compatible = run.compatible_nodes();
    let has_quorum = compatible.len() > usize::from(voters / 2);
    let quorum_goes_on = goes_on || has_quorum && run.cluster.goes_on_without_liar(&compatible);
    let (certified, executed) = run.check_certifiable_blocks();
    let cluster = &run.cluster;
    let is_misled = run.is_a_node_misled();
    let halts = |node: &usize| {
        cluster.contradicted.iter().any(|(by, _)| by == node) || cluster.diverged.iter().any(|(by, _)| by == node)
    };
    assert!(voters % 2 == 1 || run.are_in_one_chain(&executed), "conflicting receipts");
    assert!(may_lead || goes_on && !is_misled, "an unelected peer has done lasting harm");
    assert!(is_misled || !run.honest.iter().any(halts), "a node halts although none was misled");
    assert!(quorum_goes_on || !has_quorum, "seed {seed}: writes do not go on\n{}", run.describe());
    let facts = [
        ("writes went on at every node", goes_on),
        ("too few voters were left for a quorum", !has_quorum),
        ("a node was misled", is_misled),
        ("conflicting certificates", !run.are_in_one_chain(&certified)),
        ("conflicting receipts", !run.are_in_one_chain(&executed)),
    ];
    facts.into_iter().filter_map(|(name, holds)| holds.then_some(name)).collect()
}

#[test]
fn seeds_with_a_lying_node_keep_what_the_security_page_claims() {
    run_seeds(by_tier(12, 200), run_seed);
}

/// Runs `count` seeds, and prints in how many each fact held.
pub(super) fn run_seeds(count: u64, run_seed: fn(u64) -> Vec<&'static str>) {
    let mut totals = BTreeMap::<_, u64>::new();
    let mut failed = Vec::new();
    for seed in (first_seed()..).take(number("QUIPU_SEEDS", count) as usize) {
        match std::panic::catch_unwind(|| run_seed(seed)) {
            Ok(facts) => facts.into_iter().for_each(|fact| *totals.entry(fact).or_default() += 1),
            Err(_) => failed.push(seed),
        }
    }
    println!("{totals:?}");
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}
