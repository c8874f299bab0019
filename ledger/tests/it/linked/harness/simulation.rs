//! A seeded simulation of linked ledgers over the real execution rules.
//!
//! Each round, clients and relayers add transactions to the ledgers' mempools, and each ledger that is not cut off
//! makes a block of some of them, in any order. A model follows every applied transaction, and is compared with the
//! ledger after each block. In the end the faults stop, and all open work must finish.

use std::collections::BTreeMap;

use quipu_crypto::id::{NetworkId, TimeMs};
use quipu_ledger::governance::GovernanceAction;
use quipu_ledger::intent::{Decision, Intent, IntentAudit, IntentStatus, Leg, SignedIntent};
use quipu_ledger::link::Link;
use quipu_ledger::operation::Operation;
use quipu_ledger::shard::{Bucket, Ring};
use quipu_ledger::step::{Authority, Step};

use super::model::Model;
use super::relayers::Relayers;
use super::{Ledger, SPREAD, Verdict, leg, pay, shard, signed, stored};
use crate::fixture::{self, put};
use crate::generated::names::{ALICE, BOB, CAROL, name, namespace};

const ROUND_MS: u64 = 1000;
const FAULTY_ROUNDS: usize = 60;
/// More than the longest deadline and the moves of all buckets need.
const HEALING_ROUNDS: usize = 600;
/// The sharded keys have this many tags, and so at most as many buckets.
const TAGS: usize = 8;

#[derive(Clone, Copy, Default)]
pub struct Options {
    /// Whether [`SPREAD`] is sharded, and its ring changes.
    pub has_shards: bool,
    /// The mutant: a participant rolls an intent back once its own clock has passed the deadline.
    pub decides_by_timeout: bool,
}

/// How often each event has happened.
pub type Coverage = BTreeMap<String, usize>;

/// An intent has committed on one ledger and aborted on another.
#[derive(Debug, PartialEq, Eq)]
pub struct Split;

/// Who has made a transaction, and so what its outcome may be.
#[derive(Clone)]
pub(super) enum Origin {
    Client(u8),
    /// An honest relayer, whose proof is for this link.
    Relayer(Option<Link>),
    /// A step that the state may or may not allow.
    Replay,
    /// A forgery of this kind, which must fail.
    Forged(&'static str),
}

/// A linear congruential generator.
pub(super) struct Random(u64);

impl Random {
    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % bound
    }

    pub(super) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> Option<T> {
        choices.get(self.below(choices.len().max(1))).cloned()
    }
}

pub struct Simulation {
    pub ledgers: Vec<Ledger>,
    pub coverage: Coverage,
    pub(super) random: Random,
    pub(super) mempools: Vec<Vec<(Origin, Vec<Operation>)>>,
    pub(super) intents: Vec<SignedIntent>,
    pub(super) relayers: Relayers,
    /// The buckets that have keys, each with the ledger for which the latest ring plans it. Empty without shards.
    pub(super) planned: Vec<(Bucket, NetworkId)>,
    pub(super) has_faults: bool,
    options: Options,
    model: Model,
    now: TimeMs,
    skews_ms: Vec<u64>,
    /// For each ledger, the rounds for which it stays cut off. It then makes no blocks, and answers no reads.
    cut_off: Vec<usize>,
    nonce: u64,
}

impl Simulation {
    pub fn new(seed: u64, options: Options) -> Self {
        let (count, mut random) = (
            2 + (seed % 3) as usize,
            Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
        );
        let mut ledgers = Vec::from_iter((0..count as u8).map(Ledger::new));
        Ledger::link_all(&mut ledgers);
        let mut simulation = Self {
            ledgers,
            coverage: Coverage::new(),
            mempools: vec![Vec::new(); count],
            intents: Vec::new(),
            relayers: Relayers::default(),
            planned: Vec::new(),
            has_faults: true,
            options,
            model: Model::default(),
            now: fixture::START.plus(20_000),
            skews_ms: (0..count).map(|_| random.below(8000) as u64).collect(),
            cut_off: vec![0; count],
            nonce: 0,
            random,
        };
        if options.has_shards {
            let ring = Ring::new(simulation.ledgers.iter().map(Ledger::network).collect());
            shard(&mut simulation.ledgers, SPREAD, &ring, &ring);
            simulation.plan(&ring);
        }
        simulation
    }

    /// Runs to the end. Panics on any violation other than a split.
    pub fn run(mut self) -> Result<Self, Split> {
        for round in 0..FAULTY_ROUNDS {
            self.inject_faults(round);
            self.add_traffic();
            self.round()?;
        }
        self.has_faults = false;
        for _ in 0..HEALING_ROUNDS {
            if self.is_quiet() {
                self.check_end();
                return Ok(self);
            }
            self.round()?;
        }
        panic!("an intent or a move is still open after the network has healed");
    }

    pub(super) fn count(&mut self, event: impl Into<String>) {
        *self.coverage.entry(event.into()).or_default() += 1;
    }

    pub(super) fn index_of(&self, network: NetworkId) -> usize {
        self.ledgers
            .iter()
            .position(|ledger| ledger.network() == network)
            .unwrap()
    }

    pub(super) fn is_reachable(&self, index: usize) -> bool {
        self.cut_off[index] == 0
    }

    pub(super) const fn now(&self) -> TimeMs {
        self.now
    }

    fn round(&mut self) -> Result<(), Split> {
        self.now = self.now.plus(ROUND_MS);
        for (ledger, skew_ms) in self.ledgers.iter_mut().zip(&self.skews_ms) {
            ledger.chain.clock = Some(self.now.plus(*skew_ms));
        }
        self.run_relayers();
        self.run_movers();
        for index in 0..self.ledgers.len() {
            if self.is_reachable(index) {
                self.make_block(index)?;
            }
            self.cut_off[index] = self.cut_off[index].saturating_sub(1);
        }
        Ok(())
    }

    fn inject_faults(&mut self, round: usize) {
        let index = self.random.below(self.ledgers.len());
        if self.random.one_in(14) {
            self.cut_off[index] = 3 + self.random.below(12);
            self.count("cut off");
        } else if self.is_reachable(index) && self.random.one_in(10) {
            self.ledgers[index].replace_voter();
        }
        if self.options.has_shards && round % 25 == 8 {
            let (ring, network) = (self.ledgers[0].ring(SPREAD), self.ledgers[index].network());
            let ring = ring
                .former
                .first()
                .map_or_else(|| ring.without(network), |former| ring.with(*former));
            for ledger in &mut self.ledgers {
                let action = GovernanceAction::SetRing(namespace(SPREAD), ring.clone());
                assert_eq!(ledger.approve(action), Ok(()));
            }
            self.plan(&ring);
        }
    }

    fn plan(&mut self, ring: &Ring) {
        let (buckets, owners) = (
            (0..TAGS).map(|tag| Bucket::of(tag.to_string().as_bytes())),
            ring.owners(),
        );
        let planned = buckets.map(|bucket| (bucket, owners[usize::from(bucket.number())]));
        self.planned = BTreeMap::from_iter(planned).into_iter().collect();
    }

    fn add_traffic(&mut self) {
        for _ in 0..self.random.below(4) {
            let (index, sender, operation) = self.random_operation();
            self.mempools[index].push((Origin::Client(sender), vec![operation]));
        }
        if self.random.one_in(2) {
            let legs = (0..2 + self.random.below(2)).flat_map(|_| self.random_legs()).collect();
            let home = self.random.below(self.ledgers.len());
            self.intents.push(signed(Intent {
                nonce: u128::from(self.nonce).to_be_bytes(),
                deadline: self.now.plus(8000 + self.random.below(20_000) as u64),
                home: self.ledgers[home].network(),
                legs,
            }));
        }
    }

    /// A leg, and the consent of the payee if it has one.
    fn random_legs(&mut self) -> Vec<Leg> {
        let (index, signer, operation) = self.random_operation();
        let (ledger, is_payment) = (&self.ledgers[index], operation.namespace().as_str() == "cash");
        let require = (!is_payment).then(|| self.model.require(ledger.network(), &operation));
        let operations = match (self.random.below(4), require) {
            (0, Some(require)) => vec![require],
            (1, Some(require)) => vec![require, operation],
            _ => vec![operation],
        };
        let consent = is_payment.then(|| leg(ledger, ALICE + BOB - signer, []));
        [leg(ledger, signer, operations)].into_iter().chain(consent).collect()
    }

    /// A ledger, a sender and a write that is allowed unless the state prevents it.
    fn random_operation(&mut self) -> (usize, u8, Operation) {
        self.nonce += 1;
        let (mut index, unique) = (self.random.below(self.ledgers.len()), self.nonce.to_string());
        let units = 1 + self.random.below(70) as u128;
        let write = match self.random.below(if self.options.has_shards { 20 } else { 8 }) {
            0 => return (index, ALICE, pay(&unique, "alice", "bob", units)),
            1 => return (index, BOB, pay(&unique, "bob", "alice", units)),
            2 => put("deeds", "plot", &unique),
            3..8 => put("default", &self.random.below(8).to_string(), &unique),
            _ => {
                let key = format!("{{{}}}{}", self.random.below(TAGS), self.random.below(2));
                let serves = |ledger: &Ledger| ledger.shard_record(SPREAD).serving.contains(Bucket::of(key.as_bytes()));
                // Some clients have an old ring.
                let server = self.ledgers.iter().position(serves).filter(|_| !self.random.one_in(8));
                index = server.unwrap_or(index);
                stored(SPREAD, &key, &unique)
            }
        };
        let (namespace, key) = (write.namespace().clone(), write.key().to_vec());
        let delete = self.random.one_in(4).then_some(Operation::Delete { namespace, key });
        (index, ALICE, delete.unwrap_or(write))
    }

    fn make_block(&mut self, index: usize) -> Result<(), Split> {
        if self.options.decides_by_timeout {
            self.roll_back_overdue(index)?;
        }
        let (mempool, mut block) = (&mut self.mempools[index], Vec::new());
        while !(mempool.is_empty() || self.has_faults && self.random.one_in(10)) {
            block.push(mempool.swap_remove(self.random.below(mempool.len())));
        }
        if block.is_empty() {
            return Ok(());
        }
        let transactions = block.iter().map(|(origin, operations)| match origin {
            Origin::Client(sender) => (*sender, operations.clone()),
            _ => (CAROL, operations.clone()),
        });
        let verdicts = self.ledgers[index].run(transactions);
        let steps = Vec::from_iter(block.iter().filter_map(|(_, operations)| Step::of(operations)));
        steps
            .iter()
            .filter_map(Step::intent)
            .try_for_each(|intent| self.check_atomic(intent))?;
        for ((origin, operations), verdict) in block.iter().zip(verdicts) {
            self.observe(index, origin, operations, verdict);
        }
        self.check_state(index);
        Ok(())
    }

    /// The mutant. A request is the only way in which the real rules let a participant end an intent by itself.
    fn roll_back_overdue(&mut self, index: usize) -> Result<(), Split> {
        for SignedIntent { intent, .. } in self.ledgers[index].open_intents() {
            let ledger = &mut self.ledgers[index];
            if intent.home == ledger.network() || ledger.chain.next_time() < intent.deadline {
                continue;
            }
            let (decision, authority) = (Decision::Abort, Authority::Request(ledger.chain.next_sequence()));
            assert_eq!(
                ledger.approve(GovernanceAction::EndIntent(intent.id(), decision)),
                Ok(())
            );
            let step = Step::Finish {
                intent: intent.clone(),
                decision,
                authority,
            };
            assert_eq!(ledger.step(&step), Ok(()));
            self.model.unlock(ledger.network(), &intent);
            self.check_atomic(&intent)?;
        }
        Ok(())
    }

    fn check_atomic(&self, intent: &Intent) -> Result<(), Split> {
        let outcomes = |ledger: &Ledger| {
            [
                ledger.status(intent).and_then(|status| status.outcome()),
                ledger.decision(intent),
            ]
        };
        let outcomes = Vec::from_iter(self.ledgers.iter().flat_map(outcomes).flatten());
        outcomes
            .windows(2)
            .all(|pair| pair[0] == pair[1])
            .then_some(())
            .ok_or(Split)
    }

    fn observe(&mut self, index: usize, origin: &Origin, operations: &[Operation], verdict: Verdict) {
        let (ledger, network) = (&self.ledgers[index], self.ledgers[index].network());
        match (origin, Step::of(operations), verdict) {
            (Origin::Client(_), _, Ok(())) => self.model.apply(network, &operations[0]),
            (Origin::Client(_), _, Err(code)) => {
                let is_expected = match code {
                    "locked" => self.model.is_locked(network, &operations[0]),
                    _ => ["insufficient_funds", "wrong_shard"].contains(&code),
                };
                assert!(is_expected, "{code}: {operations:?}");
                self.count(format!("write failed: {code}"));
            }
            (Origin::Forged(kind), step, _) => {
                assert!(verdict.is_err(), "a forgery was applied, {kind}: {step:?}");
                self.count(format!("forged: {kind}"));
            }
            (_, Some(step), Ok(())) => self.observe_applied(index, &step),
            (Origin::Relayer(link), Some(Step::Finish { intent, .. }), Err(code)) => {
                let is_outdated = link.as_ref().is_some_and(|link| *link != ledger.link(link.network));
                let is_finished = ledger.status(&intent) != Some(IntentStatus::Prepared);
                let is_expected = (code == "not_proven" && is_outdated) || (code == "not_prepared" && is_finished);
                assert!(is_expected, "a decision could not be carried out: {code}");
            }
            (Origin::Relayer(_), Some(Step::Prepare(signed) | Step::Execute(signed)), Err(code)) => {
                if code != "intent_known" {
                    self.submit(index, Origin::Relayer(None), &Step::Refuse(signed, name(code)));
                }
            }
            (Origin::Relayer(_), Some(Step::Move(_)), Err(code)) => self.count(format!("move failed: {code}")),
            (Origin::Replay, ..) => self.count("replay failed"),
            (Origin::Relayer(_), ..) => {}
        }
    }

    fn observe_applied(&mut self, index: usize, step: &Step) {
        let (network, time) = (
            self.ledgers[index].network(),
            self.ledgers[index].chain.tip.header().time,
        );
        self.count(step.name());
        match step {
            Step::Prepare(signed) => self.model.lock(network, &signed.intent),
            Step::Refuse(_, code) => self.count(format!("refuse: {}", code.as_str())),
            Step::Finish { intent, .. } => self.model.unlock(network, intent),
            Step::Decide { intent, decision, .. } => {
                let statuses = intent
                    .ledgers()
                    .into_iter()
                    .map(|other| self.ledgers[self.index_of(other)].status(intent));
                let statuses = Vec::from_iter(statuses);
                if *decision == Decision::Commit {
                    assert!(
                        time < intent.deadline && statuses.iter().all(Option::is_some),
                        "{statuses:?}"
                    );
                } else if !statuses
                    .iter()
                    .any(|status| matches!(status, Some(IntentStatus::Refused(_))))
                {
                    assert!(time >= intent.deadline, "an intent was aborted without a reason");
                    self.count("expiry");
                }
            }
            _ => {}
        }
        if let Some(intent) = step.intent().filter(|_| step.applies_legs()) {
            intent
                .operations_on(network)
                .for_each(|operation| self.model.apply(network, operation));
        }
    }

    fn check_state(&self, index: usize) {
        let sharded = self.ledgers.iter().filter(|_| self.options.has_shards);
        let records = Vec::from_iter(sharded.map(|ledger| ledger.shard_record(SPREAD)));
        let moves = || records.iter().flat_map(|record| &record.outgoing);
        for (bucket, _) in &self.planned {
            let servers = records.iter().filter(|record| record.serving.contains(*bucket)).count();
            let is_moving = moves().any(|outgoing| outgoing.buckets.contains(bucket));
            assert!(
                servers == 1 || (servers == 0 && is_moving),
                "{servers} ledgers serve bucket {bucket}"
            );
        }
        let ledger = &self.ledgers[index];
        self.model.check(ledger, |bucket| {
            moves().any(|outgoing| outgoing.target == ledger.network() && outgoing.buckets.contains(&bucket))
        });
    }

    fn is_quiet(&self) -> bool {
        let has_moved = |index| self.next_target(index).is_none();
        self.mempools.iter().all(Vec::is_empty)
            && self.ledgers.iter().all(|ledger| ledger.open_intents().is_empty())
            && (0..self.ledgers.len()).all(has_moved)
    }

    fn check_end(&mut self) {
        for index in 0..self.ledgers.len() {
            self.check_state(index);
            assert_eq!(self.ledgers[index].lock_count(), 0, "a lock remains");
            self.ledgers[index].store();
        }
        let mut committed = 0;
        for SignedIntent { intent, .. } in &self.intents {
            if self.ledgers[self.index_of(intent.home)].decision(intent) == Some(Decision::Commit) {
                committed += 1;
                for network in intent.ledgers() {
                    assert_eq!(
                        self.ledgers[self.index_of(network)].status(intent),
                        Some(IntentStatus::Committed)
                    );
                }
            }
        }
        let records = Vec::from_iter(self.ledgers.iter().map(Ledger::intent_records));
        let audit = IntentAudit::of(&self.ledgers.iter().map(Ledger::network).zip(&records).collect());
        assert_eq!(
            (audit.committed, audit.open, audit.conflicts),
            (committed, vec![], vec![])
        );
    }
}
