//! A generated chain that makes the leaves of the key index split and merge, and the requests that read it back.

use quipu_client::protocol::{Consistency, RequestBody};
use quipu_crypto::id::{Height, Incarnation};
use quipu_fixtures::fixture;
use quipu_fixtures::generated::chain::ExportedChain;
use quipu_fixtures::generated::names::{ALICE, CAROL, namespace, put_bytes};
use quipu_fixtures::generated::traffic::Traffic;
use quipu_ledger::export::ExportWriter;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::proof::StateQuery;
use quipu_ledger::result::Outcome;
use quipu_ledger::state::StateKey;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};

use crate::run::daemon::free_address;

/// The number of shapes in [`key`].
const SHAPES: u32 = 4;
/// The keys of each shape. They fill several leaves.
const KEYS: u32 = 500;

pub(super) struct Workload {
    pub(super) chain: ExportedChain,
    /// Reads that cover the chain so far.
    pub(super) requests: Vec<RequestBody>,
    traffic: Traffic,
    random: Xoshiro256PlusPlus,
    stage: u32,
}

fn key(shape: u32, number: u32) -> Vec<u8> {
    match shape % SHAPES {
        // Spread over the whole key space.
        0 => number.wrapping_mul(0x9e37_79b9).to_be_bytes().into(),
        // A long common prefix.
        1 => format!("{}{number:04}", "prefix/".repeat(30)).into(),
        // Groups whose keys differ only long after the byte that tells the groups apart.
        2 => format!("group/{:02}/{}/{number}", number % 13, "-".repeat(20)).into(),
        // Keys that are prefixes of each other, and equal if padded with zeros.
        _ => [format!("zeros/{}", number / 25).into(), vec![0; number as usize % 25]].concat(),
    }
}

fn delete(key: Vec<u8>) -> Operation {
    let namespace = namespace("default");
    Operation::Delete { namespace, key }
}

impl Workload {
    /// A chain of two voters at level 0, with its first stage.
    pub(super) fn new(format: u8, state_proofs: bool) -> Self {
        let chain = ExportedChain::new(format, |membership| {
            let two = fixture::membership(2);
            membership.nodes = two.nodes;
            membership.next_slot = two.next_slot;
            for (node, number) in membership.nodes.iter_mut().zip(1..) {
                node.address = free_address();
                node.incarnation = Incarnation([number; 16]);
            }
            membership.parameters.state_proofs = state_proofs;
        });
        let seed = quipu_testkit::first_seed() + u64::from(format);
        let mut workload = Self {
            chain,
            requests: Vec::new(),
            traffic: Traffic::new(seed),
            random: Xoshiro256PlusPlus::seed_from_u64(seed),
            stage: 0,
        };
        for shape in 1..SHAPES {
            workload.put_all(shape);
        }
        workload.add_stage();
        workload
    }

    /// Fills one shape, nearly empties the next, and changes random keys. The second stage also upgrades the chain.
    pub(super) fn add_stage(&mut self) {
        if self.stage == 1 {
            self.chain.send([(CAROL, self.chain.upgrade(1).to_put())]);
            self.chain.add_policies();
            self.traffic.is_upgraded = true;
        }
        self.put_all(self.stage);
        let deleted = (0..KEYS).filter(|number| number % 61 != 7);
        self.apply(&Vec::from_iter(deleted.map(|number| delete(key(self.stage + 1, number)))));
        for _ in 0..3 {
            self.change_random_keys();
        }
        self.traffic.fill(&mut self.chain, 3);
        self.chain.finish();
        self.stage += 1;
        self.requests = (0..24).flat_map(|_| self.random_requests()).collect();
    }

    fn put_all(&mut self, shape: u32) {
        let puts = Vec::from_iter((0..KEYS).map(|number| self.put(&key(shape, number))));
        self.apply(&puts);
    }

    fn apply(&mut self, operations: &[Operation]) {
        for block in operations.chunks(170) {
            let transaction = self.chain.sign(ALICE, 30_000, block.to_vec());
            assert_eq!(self.chain.append(vec![transaction]), [Outcome::Applied]);
        }
    }

    /// Appends a block whose transactions put and delete the same few keys. Every fifth one fails.
    fn change_random_keys(&mut self) {
        let keys = Vec::from_iter((0..40).map(|_| self.random_key()));
        let transactions = Vec::from_iter((0..20).map(|position| {
            let first = self.random.random_range(0..keys.len() - 2);
            let mut operations =
                vec![self.put(&keys[first]), delete(keys[first + 1].clone()), self.put(&keys[first + 2])];
            if position % 5 == 4 {
                operations.push(fixture::require("default", "absent", Condition::Value(Vec::new())));
            }
            self.chain.sign(ALICE, 30_000, operations)
        }));
        let outcomes = self.chain.append(transactions);
        assert_eq!(outcomes.iter().filter(|outcome| **outcome == Outcome::Applied).count(), 16);
    }

    fn put(&mut self, key: &[u8]) -> Operation {
        let value = vec![self.random.random(); self.random.random_range(0..80)];
        put_bytes("default", key, &value)
    }

    fn random_key(&mut self) -> Vec<u8> {
        key(self.random.random(), self.random.random_range(0..KEYS))
    }

    /// A receipt, and each kind of read of one key and of the keys after it, now and at an earlier height.
    fn random_requests(&mut self) -> Vec<RequestBody> {
        let key = self.random_key();
        let space = || namespace("default");
        let consistency = Consistency::Local;
        let limit = 20;
        let since = None;
        let transactions = Vec::from_iter(self.chain.blocks.iter().flat_map(quipu_ledger::block::Block::transactions));
        let id = transactions[self.random.random_range(0..transactions.len())].id();
        let mut requests = vec![
            RequestBody::Prove { id, newest: self.random.random(), since },
            RequestBody::History { namespace: space(), key: key.clone(), after: None, limit, consistency },
        ];
        let earlier = Height(self.random.random_range(1..self.chain.tip.id().height.get()));
        for at in [None, Some(earlier)] {
            let after = || Some(key.clone().into());
            requests.push(RequestBody::Get { namespace: space(), key: key.clone(), at, consistency });
            requests.push(RequestBody::Scan {
                namespace: space(),
                prefix: Vec::new(),
                after: after(),
                at,
                limit,
                consistency,
            });
            if self.chain.tip.membership().parameters.state_proofs {
                let questions = [
                    StateQuery::Key(StateKey::new(&space(), &key)),
                    StateQuery::Prefix { namespace: space(), prefix: Vec::new(), after: after() },
                ];
                requests.extend(questions.map(|question| RequestBody::ProveState {
                    question,
                    at,
                    since,
                    limit,
                    consistency,
                }));
            }
        }
        requests
    }

    /// The chain, with a certificate for each block after the genesis.
    pub(super) fn export(&self) -> Vec<u8> {
        let mut writer = ExportWriter::begin(Vec::new()).unwrap();
        for (height, block) in self.chain.blocks.iter().enumerate() {
            let certificate = (height > 0).then(|| self.chain.certificate(height));
            writer.put(block, certificate.as_ref()).unwrap();
        }
        writer.end().unwrap()
    }
}
