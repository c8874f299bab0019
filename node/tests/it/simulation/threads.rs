//! The simulated worker threads of a node: message validation, admission, execution and log reads. An idle thread takes
//! its next item and completes it after a delay.
//!
//! They perform the same steps as the real threads, in the same order.

use super::*;

/// The longest that a thread takes for an item once the network is healed.
const HEALED_DELAY_MS: u64 = 2;

impl Host {
    /// Handles one completed item, and returns whether there was one.
    pub(super) fn complete(&mut self, entropy: &mut dyn Entropy) -> Result<bool, Violation> {
        if self.setup.clients.borrow().healed {
            // A stall is a fault, so it ends with the others.
            self.executing.finish_by(self.now + HEALED_DELAY_MS);
        }
        if let Some(passed) = self.inspecting.done(self.now) {
            passed.into_iter().for_each(|input| self.pass(entropy, input));
        } else if let Some(batch) = self.admitting.done(self.now) {
            for admitted in batch {
                match admitted {
                    Admitted::In(origin, transaction) => self.tell(entropy, Event::Submit { origin, transaction }),
                    Admitted::Out(Origin::Client { ticket, .. }, answer) => self.answer(ticket.0, &answer)?,
                    Admitted::Out(Origin::Peer { .. }, _) => {}
                }
            }
        } else if let Some(block) = self.executing.done(self.now) {
            self.tell(entropy, Event::Executed(block));
        } else if let Some(loaded) = self.fetching.done(self.now) {
            self.tell(entropy, loaded);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Lets every thread that is idle begin with what waits for it.
    pub(super) fn begin(&mut self, entropy: &mut dyn Entropy, disk: &Image, effects: &mut Effects) -> InvariantResult {
        let dose = self.setup.dose;
        if let Some((from, item)) = self.inspecting.next() {
            let passed = self.inspect(disk, from, item)?;
            if let Some(suspicion) = self.inspector.take_evidence_candidates().first() {
                return violation("honest", format!("{} suspects: {suspicion:?}", self.node.slot));
            }
            let contradiction = self.inspector.take_fork().map(Box::new).map(Event::Contradicted);
            let outcome = contradiction.map(Validated::Event).into_iter().chain(passed).collect();
            let until = self.until(entropy, dose.inspect_ms, effects);
            self.inspecting.begin(until, outcome);
        }
        if !self.door.is_empty() {
            let batch = self.door.drain(..self.door.len().min(ADMISSION_BATCH)).collect();
            self.admitting.push(batch);
        }
        if let Some(batch) = self.admitting.next() {
            let outcome = self.admit(batch);
            let until = self.until(entropy, dose.admit_ms, effects);
            self.admitting.begin(until, outcome);
        }
        if let Some(fetch) = self.fetching.next() {
            let until = self.until(entropy, dose.fetch_ms, effects);
            let (previous, blocks) = disk.read(fetch.first, fetch.last, fetch.max_bytes);
            if blocks.is_empty() {
                self.report(entropy, disk, fetch.first, effects);
            }
            let loaded = Event::Loaded {
                fetch: fetch.fetch,
                previous: previous.unwrap_or_default(),
                blocks: blocks.into_iter().map(ChainBlock::stored).collect(),
            };
            self.fetching.begin(until, loaded);
        }
        if let Some((height, block)) = self.executing.next() {
            if block.is_none() && self.report(entropy, disk, height, effects) {
                // It waits until the block is restored.
                self.executing.put_back((height, block));
                return Ok(());
            }
            let outcome = self.execute(disk, height, block)?;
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

    fn inspect(&mut self, disk: &Image, from: Slot, item: FromPeer) -> Result<Option<Validated>, Violation> {
        self.chain_news.drain(..).for_each(|news| self.inspector.on_tip_update(news));
        let (session, frame) = match item {
            FromPeer::Up(session) => return Ok(Some(Validated::Event(Event::PeerUp { peer: from, session }))),
            FromPeer::Down(session) => return Ok(Some(Validated::Event(Event::PeerDown { peer: from, session }))),
            FromPeer::Frame(session, frame) => (session, Rc::unwrap_or_clone(frame)),
        };
        let slot = self.node.slot;
        let faulty =
            |finding| Violation { invariant: "honest", detail: format!("{slot} calls {from} faulty: {finding}") };
        let frame = match frame {
            AnyFrame::V1(frame) => frame,
            AnyFrame::V3(frame) => {
                let validated = self.inspector.validate_v3(disk, frame).map_err(faulty)?;
                return Ok(validated.map(|frame| Validated::FrameV3(from, session, frame)));
            }
        };
        match peer_inbound::validate_frame(&mut self.inspector, disk, from, session, frame) {
            FrameRoute::On(event) => Ok(Some(Validated::Event(event))),
            FrameRoute::ToAdmission(transactions) => {
                let bytes = transactions.into_iter().map(TransactionBytes::into_vec);
                let origin = Origin::Peer { slot: from, session };
                self.door.extend(bytes.map(|bytes| Admission { bytes, origin }));
                Ok(None)
            }
            FrameRoute::Left => Ok(None),
            FrameRoute::Faulty(finding) => Err(faulty(finding)),
        }
    }

    /// What the admitter does with a batch.
    fn admit(&self, batch: Vec<Admission>) -> Vec<Admitted> {
        let rules = AdmissionRules {
            network: self.setup.founding.genesis.network_id(),
            membership: self.setup.founding.genesis.membership(),
            now: self.wall.now().max(self.derived.time),
        };
        let mut outcome = Vec::new();
        let mut origins: Vec<Origin> = Vec::new();
        let mut transactions: Vec<SignedTransaction> = Vec::new();
        for Admission { bytes, origin } in batch {
            let check = |transaction| rules.check(transaction, |id| Ok(self.derived.find(id)));
            match rules.read(bytes).and_then(check) {
                Ok(transaction) => {
                    origins.push(origin);
                    transactions.push(transaction);
                }
                Err(answer) => outcome.push(Admitted::Out(origin, *answer)),
            }
        }
        let verdicts = self.verified.verify_all(transactions);
        outcome.extend(origins.into_iter().zip(verdicts).map(|(origin, verdict)| match verdict {
            Ok(transaction) => Admitted::In(origin, transaction),
            Err(_) => Admitted::Out(origin, ResponseBody::Rejected(Rejection::BadSignature)),
        }));
        outcome
    }

    fn execute(&mut self, disk: &Image, height: Height, block: Option<Block>) -> Result<ExecutedBlock, Violation> {
        let slot = self.node.slot;
        let committed = self.replica.status().commit.height;
        if height > committed || height > self.durable {
            let durable = self.durable;
            let detail = format!("{slot} executes {height}, committed {committed}, durable {durable}");
            return Err(Violation { invariant: "P6", detail });
        }
        let block = block.unwrap_or_else(|| disk.read(height, height, 0).1[0].clone());
        assert_eq!(disk.links[place(height)].id, block.id(), "the block that is executed is the stored one");
        let results = self.derived.execute(&block, self.setup.founding.genesis.membership());
        let mut clients = self.setup.clients.borrow_mut();
        let now = clients.now;
        clients.record.executed(slot, &block, &results, &self.derived, now)?;
        Ok(ExecutedBlock { id: block.id(), time: block.header().time, executed: self.derived.executed(), results })
    }
}
