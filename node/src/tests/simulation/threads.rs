//! The simulated worker threads of a node: message validation, admission, execution and log reads. An idle thread takes
//! its next item and completes it after a delay.
//!
//! They perform the same steps as the real threads, in the same order.

use std::time::Instant;

use quipu_client::protocol::Rejection;
use quipu_consensus::simulator::checkers::Violation;
use quipu_ledger::governance::{Level, may_be_upgrade};
use quipu_ledger::transaction::SignedTransaction;

use super::super::image::place;
use super::*;
use crate::event_loop::peer_inbound::Route;
use crate::limits::ADMISSION_BATCH;
use crate::mempool::admission::AdmissionRules;
use crate::mempool::ingress::Submitter;
use crate::protocol::block::ChainBlock;

/// The longest that a thread takes for an item once the network is healed.
const HEALED_DELAY_MS: u64 = 2;

impl Host {
    /// Lets the threads go on until each waits for input or for time to pass. Their results wait for the loop.
    pub(super) fn run_threads(
        &mut self,
        entropy: &mut dyn Entropy,
        disk: &Image,
        effects: &mut Effects,
    ) -> InvariantResult {
        loop {
            self.begin(entropy, disk, effects)?;
            if !self.complete()? {
                return Ok(());
            }
        }
    }

    /// Passes on one completed item, and returns whether there was one.
    fn complete(&mut self) -> Result<bool, Violation> {
        if self.setup.clients.borrow().healed {
            // A stall is a fault, so it ends with the others.
            self.executing.finish_by(self.now + HEALED_DELAY_MS);
        }
        if let Some(inputs) = self.inspecting.done(self.now) {
            self.batch.inputs.extend(inputs.into_iter().map(|input| (input, None)));
        } else if let Some(batch) = self.admitting.done(self.now) {
            self.pass_admitted(batch)?;
        } else if let Some(block) = self.executing.done(self.now) {
            self.batch.inputs.push((LoopInput::Event(LoopEvent::Executed { block, since: Instant::now() }), None));
        } else if let Some(loaded) = self.fetching.done(self.now) {
            self.batch.events.push(LoopEvent::Replica(loaded));
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn pass_admitted(&mut self, batch: Vec<Admitted>) -> InvariantResult {
        let mut transactions = Vec::new();
        for admitted in batch {
            match admitted {
                (Source::Client(call), Ok(transaction)) => {
                    let key = self.setup.founding.client.public();
                    transactions.push((transaction, Submitter::Client { key, reply: self.responder(Some(call)) }));
                }
                (Source::Peer(slot, session), Ok(transaction)) => {
                    transactions.push((transaction, Submitter::Peer { slot, session }));
                }
                (Source::Client(call), Err(response)) => {
                    self.setup.clients.borrow_mut().answer(self.slot, call, &response)?;
                }
                (Source::Peer(..), Err(_)) => {}
            }
        }
        if !transactions.is_empty() {
            self.admitted.push_back(AdmittedBatch { transactions, since: Instant::now() });
        }
        Ok(())
    }

    /// Lets every thread that is idle begin with what waits for it.
    fn begin(&mut self, entropy: &mut dyn Entropy, disk: &Image, effects: &mut Effects) -> InvariantResult {
        let dose = self.setup.dose;
        if let Some(event) = self.inspecting.next() {
            let inputs = self.inspect(disk, event)?;
            let until = self.until(entropy, dose.inspect_ms, effects);
            self.inspecting.begin(until, inputs);
        }
        if !self.ingress.is_empty() {
            let batch = self.ingress.drain(..self.ingress.len().min(ADMISSION_BATCH)).collect();
            self.admitting.push(batch);
        }
        if let Some(batch) = self.admitting.next() {
            let outcome = self.admit(batch);
            let until = self.until(entropy, dose.admit_ms, effects);
            self.admitting.begin(until, outcome);
        }
        if let Some(request) = self.fetching.next() {
            let until = self.until(entropy, dose.fetch_ms, effects);
            let (previous, blocks) = disk.read(request.first, request.last, request.max_bytes);
            if blocks.is_empty() {
                self.report_damage(disk, request.first, effects);
            }
            let loaded = Event::Loaded {
                fetch: request.fetch,
                previous: previous.unwrap_or_default(),
                blocks: blocks.into_iter().map(ChainBlock::stored).collect(),
            };
            self.fetching.begin(until, loaded);
        }
        if let Some(request) = self.executing.next() {
            if request.block.is_none() && disk.unreadable(request.height).is_some() {
                // It waits until the block is restored, and repeats its report meanwhile.
                if self.reported_damage_at.replace(self.now) != Some(self.now) {
                    self.report_damage(disk, request.height, effects);
                }
                self.executing.put_back(request);
                return Ok(());
            }
            let outcome = self.execute(disk, request)?;
            let healed = self.setup.clients.borrow().healed;
            let stalls = !healed && entropy.below(1000) < dose.stall;
            let longest = if stalls { 4_000 } else { dose.execute_ms };
            let until = self.until(entropy, longest, effects);
            self.executing.begin(until, outcome);
            if entropy.below(1000) < dose.flush {
                self.flush(effects);
            }
        }
        Ok(())
    }

    /// Samples the completion time of work that begins now.
    fn until(&self, entropy: &mut dyn Entropy, longest: u64, effects: &mut Effects) -> u64 {
        let longest = if self.setup.clients.borrow().healed { longest.min(HEALED_DELAY_MS) } else { longest };
        let wait = entropy.below(longest + 1);
        if wait > 0 {
            effects.push(SimEffect::Wake(wait));
        }
        self.now + wait
    }

    fn inspect(&mut self, disk: &Image, event: InboundEvent) -> Result<Vec<LoopInput>, Violation> {
        let InboundEvent { peer, session, .. } = event;
        let route = self.node.route(disk, event);
        let mut inputs = Vec::from_iter(self.node.validator.take_misbehaviour());
        match route {
            Route::Replica(input) => inputs.push(LoopInput::Replica(input)),
            Route::Admission(transactions) => {
                let source = Source::Peer(peer, session);
                self.ingress
                    .extend(transactions.into_iter().map(|bytes| Admission { bytes: bytes.into_vec(), source }));
            }
            Route::Ignored => {}
            Route::Faulty(error) => {
                return Err(Violation {
                    invariant: "honest",
                    detail: format!("{} calls {peer} faulty: {error}", self.slot),
                });
            }
        }
        Ok(inputs)
    }

    /// What the admitter does with a batch.
    fn admit(&self, batch: Vec<Admission>) -> Vec<Admitted> {
        let derived = self.derived.borrow();
        let rules = AdmissionRules {
            network: self.setup.founding.genesis.network_id(),
            membership: self.setup.founding.genesis.membership(),
            now: self.wall.now().max(derived.time),
        };
        let is_old = self.setup.operator.borrow().level_of(self.slot) < Level::HIGHEST;
        let mut outcome = Vec::new();
        let mut sources: Vec<Source> = Vec::new();
        let mut transactions: Vec<SignedTransaction> = Vec::new();
        for Admission { bytes, source } in batch {
            let check = |transaction| rules.check(transaction, |id| Ok(derived.find(id)));
            match rules.read(bytes).and_then(check) {
                // The replica of a node that stands for an old program would otherwise propose the upgrade.
                Ok(transaction) if is_old && may_be_upgrade(transaction.body()) => {
                    outcome.push((source, Err(ResponseBody::Pending)));
                }
                Ok(transaction) => {
                    sources.push(source);
                    transactions.push(transaction);
                }
                Err(response) => outcome.push((source, Err(*response))),
            }
        }
        let verdicts = self.node.signatures.verify_all(transactions).into_iter();
        let verdicts = verdicts.map(|verdict| verdict.map_err(|_| ResponseBody::Rejected(Rejection::BadSignature)));
        outcome.extend(sources.into_iter().zip(verdicts));
        outcome
    }

    fn execute(&self, disk: &Image, request: ExecuteRequest) -> Result<ExecutedBlock, Violation> {
        let height = request.height;
        let block = request.block.unwrap_or_else(|| disk.read(height, height, 0).1[0].clone());
        assert_eq!(disk.links[place(height)].id, block.id(), "the block that is executed is the stored one");
        let mut derived = self.derived.borrow_mut();
        let results = derived.execute(&block);
        self.setup.operator.borrow_mut().on_executed(&derived)?;
        let mut clients = self.setup.clients.borrow_mut();
        let now = clients.now;
        clients.record.executed(self.slot, &block, &results, &derived, now)?;
        Ok(ExecutedBlock { id: block.id(), time: block.header().time, executed: derived.executed(), results })
    }

    /// Writes the derived data, like a memtable flush.
    fn flush(&mut self, effects: &mut Effects) {
        let derived = self.derived.borrow().clone();
        assert!(derived.digest_is_right(), "I19: the state digest is not that of the state");
        self.write(None, Write::Derived(Rc::new(derived)), true, effects);
    }
}
