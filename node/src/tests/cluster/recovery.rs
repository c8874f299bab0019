//! Seeded forced recoveries. A seed chooses the partitions before the loss, the survivor, the kept nodes and their restarts.
//!
//! The checkers of [`crate::tests::simulation`] hold that no committed block is ever lost, which a recovery breaks on purpose.

use quipu_ledger::recovery::{RECOVERY_TERM_JUMP, RecoveryRequest, SignedRecovery};
use quipu_ledger::store::LogChange;
use quipu_ledger::store::schema::VoteRecord;
use quipu_testkit::{by_tier, first_seed, number};

use super::*;
use crate::tests::genesis::approvals;

const NODES: usize = 4;

impl Cluster {
    fn choose(&mut self, bound: usize) -> usize {
        self.entropy.below(bound as u64) as usize
    }

    /// Stops `survivor`, and appends the block that `quipu-node recover` would.
    fn force_recovery(&mut self, survivor: usize, kept: &[usize]) {
        let tip = self.chain_tip(survivor);
        let store = self.store(survivor).clone();
        self.kill(survivor);
        let certificate = store.newest_certificate().unwrap();
        let time = self.time().max(tip.header().time);
        let request = RecoveryRequest {
            network: tip.network(),
            expires_at: time.plus(60_000),
            tip: tip.id(),
            certified: certificate.as_ref().map_or(Height::ZERO, |certificate| certificate.height),
            expected_height: tip.membership_height(),
            expected_hash: tip.membership_hash(),
            survivor: self.slot(survivor),
            learners: kept.iter().map(|node| self.slot(*node)).collect(),
        };
        let record = tip.recover(SignedRecovery { approvals: approvals(&request.hash()), request }).unwrap();
        let body = Body { items: Items::Membership(Box::new(record)), certificate };
        let term = store.vote().unwrap().term.plus(RECOVERY_TERM_JUMP);
        let header = tip.next(term, time, self.slot(survivor), tip.header().executed, &body);
        let block = rules::seal(header, body, self.key(survivor)).unwrap();
        tip.check_with_ancestors(&block, &store).unwrap();
        let commit = LogChange::CommitHint(block.id().height);
        let vote = LogChange::Vote(VoteRecord { term, voted_for: None });
        store.write_log(&[LogChange::Append(block), vote, commit], true).unwrap();
    }

    /// Whether `node` confirms a linearizable read, and then its value of `key`.
    fn confirmed_value(&mut self, node: usize) -> Option<Option<Vec<u8>>> {
        let ticket = self.read(node);
        self.run(300);
        (self.members[node].reads.get(&ticket) == Some(&true)).then(|| self.value(node, "key"))
    }
}

/// Returns how many kept nodes were ahead of the survivor, and how many were not.
fn run_seed(kind: EngineKind, seed: u64) -> [usize; 2] {
    let founding = if kind == EngineKind::Bft { Founding::bft(NODES as u8, 0) } else { Founding::new(NODES as u8) };
    let mut cluster = Cluster::with_engines(founding, Engines::new(kind, ENGINE_SETTINGS));
    cluster.entropy.0.set(seed);
    let leader = cluster.run_until_leader();
    let behind = (leader + 1 + cluster.choose(NODES - 1)) % NODES;
    for number in 0..8 + cluster.choose(8) {
        if number == 2 {
            cluster.separate(behind, &Vec::from_iter((0..NODES).filter(|node| *node != behind)));
        }
        cluster.put(leader, "key", &format!("before {number}"));
        cluster.run(20);
    }
    let survivor = if seed % 2 == 1 { behind } else { cluster.choose(NODES) };
    let mut kept = Vec::from_iter((0..NODES).filter(|node| *node != survivor));
    for _ in 0..=cluster.choose(2) {
        let lost = cluster.choose(kept.len());
        kept.remove(lost);
    }
    let is_ahead = Vec::from_iter(kept.iter().map(|node| cluster.executed(*node).height > cluster.tip(survivor)));
    (0..NODES).filter(|node| *node != survivor).for_each(|node| cluster.kill(node));
    cluster.mend();
    cluster.force_recovery(survivor, &kept);
    cluster.restart(survivor);
    cluster.run_until_leader();

    // The new chain is first shorter than the discarded one, and later longer.
    for round in 0..6 {
        let value = format!("after {round}");
        for _ in 0..=round {
            let ticket = cluster.put(survivor, "key", &value);
            cluster.run(50);
            cluster.receipt(survivor, ticket);
        }
        for (node, is_ahead) in kept.iter().copied().zip(&is_ahead) {
            if round == 0 || cluster.choose(3) == 0 {
                if round > 0 {
                    cluster.kill(node);
                }
                cluster.restart(node);
                cluster.run(1_000);
            }
            let expected = (!is_ahead).then(|| Some(value.clone().into_bytes()));
            assert_eq!(cluster.confirmed_value(node), expected, "{kind}, seed {seed}, round {round}, node {node}");
        }
    }
    let ahead = is_ahead.iter().filter(|is_ahead| **is_ahead).count();
    [ahead, kept.len() - ahead]
}

#[test]
fn a_kept_node_confirms_reads_only_if_the_survivor_has_its_blocks() {
    for kind in [EngineKind::Raft, EngineKind::Paxos, EngineKind::Bft] {
        let seeds = (first_seed()..).take(number("QUIPU_SEEDS", by_tier(4, 40)) as usize);
        let counts = seeds.map(|seed| run_seed(kind, seed)).fold([0; 2], |sum, it| [sum[0] + it[0], sum[1] + it[1]]);
        println!("{kind}: {} kept nodes were ahead, and {} were not", counts[0], counts[1]);
        assert!(counts[0] > 0);
    }
}
