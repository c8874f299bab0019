//! The relayers and movers of the simulation. They act on stale reads, crash before any step, and replay or forge steps.

use std::collections::BTreeMap;

use quipu_crypto::id::NetworkId;
use quipu_ledger::codec;
use quipu_ledger::intent::{Decision, DecisionRecord, IntentProgress, IntentStatus, SignedIntent, StatusRecord, Task};
use quipu_ledger::link::Link;
use quipu_ledger::operation::Operation;
use quipu_ledger::shard::{Batch, Bucket, MoveKind, MoveStep, ShardRecord};
use quipu_ledger::step::{Authority, Step};
use serde_bytes::ByteBuf;

use super::simulation::{Origin, Simulation};
use super::{Forger, SPREAD, carrying, finish, next_move};
use crate::fixture::put;
use crate::generated::names::name;

const RELAYERS: usize = 4;
const MOVERS: usize = 2;
/// The number of a ledger that no other ledger is linked to.
const UNLINKED: u8 = 99;

#[derive(Default)]
pub(super) struct Relayers {
    /// The intent that each relayer works on, and what it has read.
    runs: [Option<(SignedIntent, IntentProgress)>; RELAYERS],
    /// The number of intents that their clients have begun to send.
    begun: usize,
    /// The honest steps so far, each with the ledger that it was for.
    sent: Vec<(usize, Vec<Operation>)>,
    /// The proofs so far, each with its ledger and its key.
    proofs: Vec<(usize, Vec<u8>, ByteBuf)>,
    /// By the number of their ledger.
    forgers: BTreeMap<u8, Forger>,
}

impl Simulation {
    pub(super) fn run_relayers(&mut self) {
        for relayer in 0..RELAYERS {
            let run = self.relayers.runs[relayer].take();
            let run = run.or_else(|| Some((self.next_intent()?, IntentProgress::default())));
            self.relayers.runs[relayer] =
                run.and_then(|(signed, mut progress)| self.relay(&signed, &mut progress).then_some((signed, progress)));
        }
        if self.has_faults {
            self.replay();
            self.forge();
            self.forge();
        }
    }

    /// A new intent, or else one that is open on some ledger.
    fn next_intent(&mut self) -> Option<SignedIntent> {
        if let Some(signed) = self.intents.get(self.relayers.begun).filter(|_| self.has_faults) {
            self.relayers.begun += 1;
            return Some(signed.clone());
        }
        let index = self.random.below(self.ledgers.len());
        self.random.pick(&self.ledgers[index].open_intents())
    }

    /// Updates a part of `progress`, and sends the steps that follow from it. Returns whether the relayer goes on.
    fn relay(&mut self, signed: &SignedIntent, progress: &mut IntentProgress) -> bool {
        let intent = &signed.intent;
        for network in intent.ledgers().into_iter().chain([intent.home]) {
            let index = self.index_of(network);
            if self.is_reachable(index) && !(self.has_faults && self.random.one_in(5)) {
                progress.statuses.insert(network, self.ledgers[index].status(intent));
                progress.decision = progress.decision.or(self.ledgers[index].decision(intent));
            }
        }
        // The relayer's clock is not that of the home ledger.
        progress.is_expired = self.now().plus(4000) >= intent.deadline;
        let tasks = progress.tasks(intent);
        for task in &tasks {
            if self.has_faults && self.random.one_in(7) {
                self.count(match task {
                    Task::Prepare(_) => "crash before prepare",
                    Task::Decide(..) => "crash before decide",
                    Task::Finish(..) => "crash before finish",
                });
                return false;
            }
            self.send_task(signed, task);
        }
        !tasks.is_empty() || (progress.decision.is_none() && !self.random.one_in(3))
    }

    fn send_task(&mut self, signed: &SignedIntent, task: &Task) -> Option<()> {
        let (intent, home) = (signed.intent.clone(), self.index_of(signed.intent.home));
        let (id, mut link) = (intent.id(), None);
        let (index, step) = match *task {
            Task::Prepare(_) if intent.is_local() => (home, Step::Execute(signed.clone())),
            Task::Prepare(network) => (self.index_of(network), Step::Prepare(signed.clone())),
            Task::Decide(decision, ref others) => {
                let proof = |other: &NetworkId| {
                    Some((
                        *other,
                        self.fetch_proof(home, self.index_of(*other), StatusRecord::key(id))?,
                    ))
                };
                let proofs = others.iter().map(proof).collect::<Option<_>>()?;
                (
                    home,
                    Step::Decide {
                        intent,
                        decision,
                        proofs,
                    },
                )
            }
            Task::Finish(network, decision) if network == intent.home => (home, finish(&intent, decision, None)),
            Task::Finish(network, decision) => {
                let index = self.index_of(network);
                let authority = Authority::Proof(self.fetch_proof(index, home, DecisionRecord::key(id))?);
                link = Some(self.ledgers[index].link(intent.home));
                (
                    index,
                    Step::Finish {
                        intent,
                        decision,
                        authority,
                    },
                )
            }
        };
        self.submit(index, Origin::Relayer(link), &step);
        Some(())
    }

    /// A proof for the ledger `verifier`. `None` if the source is cut off, or the link must be advanced first.
    fn fetch_proof(&mut self, verifier: usize, source: usize, key: Vec<u8>) -> Option<ByteBuf> {
        self.is_link_current(verifier, source).then(|| {
            let proof = self.ledgers[source].proof(&key);
            self.relayers.proofs.push((source, key, proof.clone()));
            proof
        })
    }

    /// Whether `verifier` can be given a proof of `source` now. If its link is behind, this sends the advances.
    fn is_link_current(&mut self, verifier: usize, source: usize) -> bool {
        if !self.is_reachable(source) || !self.is_reachable(verifier) {
            return false;
        }
        let link = self.ledgers[verifier].link(self.ledgers[source].network());
        if link == self.ledgers[source].as_link() {
            return true;
        }
        for step in self.ledgers[source].advances(link) {
            self.submit(verifier, Origin::Relayer(None), &step);
        }
        false
    }

    pub(super) fn submit(&mut self, index: usize, origin: Origin, step: &Step) {
        self.submit_operations(index, origin, self.ledgers[index].operations(step));
    }

    fn submit_operations(&mut self, index: usize, origin: Origin, operations: Vec<Operation>) {
        if matches!(origin, Origin::Relayer(_)) {
            self.relayers.sent.push((index, operations.clone()));
        }
        self.mempools[index].push((origin, operations));
    }

    /// Sends an earlier step again, perhaps to another ledger, or one that may not be due.
    fn replay(&mut self) -> Option<()> {
        let (mut index, operations) = self.random.pick(&self.relayers.sent)?;
        match (self.random.below(6), Step::of(&operations)?) {
            (0, Step::Prepare(signed)) => self.submit(index, Origin::Replay, &Step::Refuse(signed, name("locked"))),
            (1, Step::Prepare(SignedIntent { intent, .. })) => {
                let (decision, proofs) = (Decision::Abort, Vec::new());
                let home = self.index_of(intent.home);
                self.submit(
                    home,
                    Origin::Replay,
                    &Step::Decide {
                        intent,
                        decision,
                        proofs,
                    },
                );
            }
            (2, step) if step.intent().is_some() => {
                index = self.random.below(self.ledgers.len());
                self.submit(index, Origin::Replay, &step);
            }
            _ => self.submit_operations(index, Origin::Replay, operations),
        }
        Some(())
    }

    /// Changes one of the latest steps, so that the forgery competes with it.
    fn forge(&mut self) -> Option<()> {
        let latest = self.relayers.sent.len().saturating_sub(6);
        let (index, mut operations) = self.random.pick(&self.relayers.sent[latest..])?;
        let mut step = Step::of(&operations)?;
        if self.random.one_in(5) || matches!(step, Step::Move(_)) {
            match self.random.below(2) {
                0 => operations.push(put("default", "0", "forged")),
                _ => drop(operations.pop()),
            }
            self.submit_operations(index, Origin::Forged("changed operations"), operations);
            return Some(());
        }
        let kind = self.falsify(index, &mut step)?;
        self.submit(index, Origin::Forged(kind), &step);
        Some(())
    }

    /// Makes a step false, and returns how.
    fn falsify(&mut self, index: usize, step: &mut Step) -> Option<&'static str> {
        let (intent, decision, proof) = match step {
            Step::Prepare(signed) | Step::Execute(signed) => {
                signed.intent.legs[0].operations.push(put("default", "0", "forged"));
                return Some("unsigned intent");
            }
            Step::Advance(link, _) => {
                link.voters.voters.pop();
                return Some("other voters");
            }
            Step::Decide {
                intent,
                decision,
                proofs,
            } => {
                let proof = proofs
                    .first_mut()
                    .map(|(network, proof)| (*network, StatusRecord::key(intent.id()), proof));
                (intent, decision, proof)
            }
            Step::Finish {
                intent,
                decision,
                authority,
            } => {
                let proof = match authority {
                    Authority::Proof(proof) => Some((intent.home, DecisionRecord::key(intent.id()), proof)),
                    _ => None,
                };
                (intent, decision, proof)
            }
            _ => return None,
        };
        let opposite = if *decision == Decision::Commit {
            Decision::Abort
        } else {
            Decision::Commit
        };
        let Some((network, key, proof)) = proof else {
            *decision = opposite;
            return Some("wrong decision");
        };
        let source = self.index_of(network);
        match self.random.below(5) {
            0 => {
                *decision = opposite;
                Some("wrong decision")
            }
            1 => {
                *intent = self
                    .random
                    .pick(&self.intents)
                    .map(|other| other.intent)
                    .filter(|other| other != intent)?;
                Some("other intent")
            }
            2 => {
                let other = self.random.pick(&self.relayers.proofs);
                *proof = other.filter(|other| (other.0, &other.1) != (source, &key))?.2;
                Some("other proof")
            }
            _ => {
                *decision = opposite;
                let value = if key == DecisionRecord::key(intent.id()) {
                    let ledgers = intent.ledgers().into_iter().collect();
                    codec::encode(&DecisionRecord {
                        decision: opposite,
                        ledgers,
                    })
                } else {
                    let status = match opposite {
                        Decision::Commit => IntentStatus::Prepared,
                        Decision::Abort => IntentStatus::Refused(name("locked")),
                    };
                    codec::encode(&StatusRecord {
                        status,
                        home: intent.home,
                    })
                };
                let kind;
                (kind, *proof) = self.false_proof(&self.ledgers[index].link(network), &key, &value);
                Some(kind)
            }
        }
    }

    /// A proof by the former voters of the linked ledger or, while `link` still trusts those, by another ledger.
    fn false_proof(&mut self, link: &Link, key: &[u8], value: &[u8]) -> (&'static str, ByteBuf) {
        let (kind, number) = if Forger::controls(link) {
            ("unlinked ledger", UNLINKED)
        } else {
            ("former voters", self.index_of(link.network) as u8)
        };
        let forger = self
            .relayers
            .forgers
            .entry(number)
            .or_insert_with(|| Forger::of(number));
        (kind, forger.proof(link, key, value))
    }

    /// The target and the buckets of the move from a ledger that is under way, or else of the next one.
    pub(super) fn next_target(&self, source: usize) -> Option<(usize, Vec<Bucket>)> {
        self.planned.first()?;
        let (record, here) = (
            self.ledgers[source].shard_record(SPREAD),
            self.ledgers[source].network(),
        );
        if let Some(outgoing) = record.outgoing {
            return Some((self.index_of(outgoing.target), outgoing.buckets));
        }
        let leaving = self
            .planned
            .iter()
            .filter(|(bucket, owner)| *owner != here && record.serving.contains(*bucket));
        let (_, target) = leaving.clone().next()?;
        let buckets = leaving.filter(|(_, owner)| owner == target).map(|(bucket, _)| *bucket);
        Some((self.index_of(*target), buckets.collect()))
    }

    pub(super) fn run_movers(&mut self) {
        for _ in 0..MOVERS {
            let sources =
                Vec::from_iter((0..self.ledgers.len()).filter_map(|index| Some((index, self.next_target(index)?))));
            let Some((source, (target, buckets))) = self.random.pick(&sources) else {
                return;
            };
            // A mover keeps no state, so a crash only costs it a turn.
            let has_crashed = self.has_faults && self.random.one_in(4);
            if has_crashed || !self.is_link_current(source, target) || !self.is_link_current(target, source) {
                continue;
            }
            let pair = self.ledgers.get_disjoint_mut([source, target]).unwrap();
            let (step, batch) = next_move(pair, SPREAD, &buckets, 1 + self.random.below(4));
            let index = if step.kind == MoveKind::Receive { target } else { source };
            self.submit_operations(
                index,
                Origin::Relayer(None),
                carrying(&self.ledgers[index], &step, &batch),
            );
            if self.has_faults {
                self.forge_move([source, target], step, batch);
            }
        }
    }

    fn forge_move(&mut self, [source, target]: [usize; 2], mut step: MoveStep, mut batch: Batch) -> Option<()> {
        let (from, to) = (self.ledgers[source].network(), self.ledgers[target].network());
        let [ours, theirs] = [source, target].map(|index| self.ledgers[index].shard_record(SPREAD));
        let index = if step.kind == MoveKind::Receive { target } else { source };
        let origin = match (step.kind, self.random.below(3)) {
            (MoveKind::Ship, 0) => {
                batch.0.first_mut()?.1 = b"forged".to_vec().into();
                step.record = ours.after_ship(&batch)?;
                Origin::Forged("changed batch")
            }
            // It declares the buckets empty, which they may be by then.
            (MoveKind::Ship, 1) => {
                batch.0.clear();
                step.record = ours.after_ship(&batch)?;
                Origin::Replay
            }
            (MoveKind::Ship, _) => {
                (step.kind, step.record) = (MoveKind::Close, ShardRecord { outgoing: None, ..ours });
                Origin::Forged("early close")
            }
            (MoveKind::Receive, 0) => {
                batch.0.pop()?;
                Origin::Forged("changed batch")
            }
            (MoveKind::Receive, 1) => {
                batch.0.clear();
                let emptied = ours.after_ship(&batch)?;
                let (link, key) = (self.ledgers[target].link(from), ShardRecord::key(&step.namespace));
                step.record = theirs.after_receive(to, from, &emptied, &batch)?;
                step.proof = self.false_proof(&link, &key, &codec::encode(&emptied)).1;
                Origin::Forged("false shard record")
            }
            _ => {
                step.record.serving = self.planned.iter().map(|(bucket, _)| *bucket).collect();
                Origin::Forged("other buckets")
            }
        };
        self.submit_operations(index, origin, carrying(&self.ledgers[index], &step, &batch));
        Some(())
    }
}
