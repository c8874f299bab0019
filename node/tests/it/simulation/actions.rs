//! Execution of a simulated replica's actions, in order: writes, frames, work for its threads, and responses.
//!
//! It also checks that the replica writes no blocks to a full disk, and accepts no execution commitment that it has not
//! computed.

use quipu_ledger::rules::Ancestors;

use super::*;

impl Host {
    pub(super) fn perform(&mut self, disk: &Image, effects: &mut Effects) -> InvariantResult {
        for action in std::mem::take(&mut self.actions) {
            match action {
                Action::Persist { seq, operations, sync } => self.persist(seq, operations, sync, effects)?,
                Action::Send { to, session, frame, after, .. } => {
                    let frame = match PeerFrameV3::decode(&frame) {
                        Some(frame) => AnyFrame::V3(frame.unwrap()),
                        None => AnyFrame::V1(decode_frame(&frame).unwrap()),
                    };
                    let claim = claim_of(&frame);
                    let waits = after.and_then(|after| self.writes.iter().find(|writing| writing.seq >= Some(after)));
                    effects.push(SimEffect::Send {
                        to,
                        session,
                        message: Frame { frame: Rc::new(frame), claim },
                        after: waits.map(|writing| writing.number),
                    });
                }
                Action::Recall(end) => self.chain_news.push_back(TipUpdate::Meets(end)),
                Action::Execute { height, block } => self.executing.push((height, block)),
                Action::Fetch { fetch, first, last, max_bytes } => {
                    effects.push(SimEffect::See(CoverageMark::Fetched));
                    self.fetching.push(Fetch { fetch, first, last, max_bytes });
                }
                Action::Certify(certificate) => {
                    self.believe(disk, &certificate)?;
                    effects.push(SimEffect::See(CoverageMark::Certified));
                    self.write(None, Write::Certificate(Rc::new(certificate)), false, effects);
                }
                Action::Halt(reason) => effects.push(SimEffect::Halt(reason, self.disk_failed)),
                Action::Evidence(evidence) => return violation("honest", format!("{}: {evidence:?}", self.node.slot)),
                Action::Contradicted(found) => return violation("honest", format!("{}: {found:?}", self.node.slot)),
                Action::Diverged(found) => return violation("honest", format!("{}: {found:?}", self.node.slot)),
                Action::Distrusted { leader, .. } => {
                    return violation("honest", format!("{} distrusts {leader}", self.node.slot));
                }
                Action::Members { committed, .. } => {
                    if committed.height > Height::ZERO && committed.membership.outgoing.is_empty() {
                        effects.push(SimEffect::See(CoverageMark::ChangeEnded));
                    }
                }
                Action::Changed { outcome, .. } => {
                    effects.extend(outcome.ok().map(|_| SimEffect::See(CoverageMark::ChangeBegun)));
                }
                Action::Answer { .. }
                | Action::AnswerFromIndex { .. }
                | Action::Reject { .. }
                | Action::ReadNow { .. } => self.tell_client(disk, action, effects)?,
            }
        }
        Ok(())
    }

    fn persist(
        &mut self,
        seq: PersistSeq,
        operations: Vec<LogOperation<ChainBlock>>,
        sync: bool,
        effects: &mut Effects,
    ) -> InvariantResult {
        for operation in &operations {
            match operation {
                LogOperation::Append(blocks) if self.disk_full => {
                    return violation("D-8", format!("{} appends without room on its disk", self.node.slot));
                }
                LogOperation::Append(blocks) => {
                    let known = blocks.iter().filter_map(ValidatedBlock::of);
                    self.chain_news.extend(known.map(TipUpdate::Ends));
                    for block in blocks {
                        self.name(block.block().header())?;
                        correct_before_a_second_voter(&self.setup, block.block());
                    }
                }
                LogOperation::Truncate { from } => {
                    self.tip = self.tip.min(from.previous().unwrap());
                    self.named.split_off(from);
                }
                LogOperation::Restore(_) => effects.push(SimEffect::See(CoverageMark::Repaired)),
                _ => {}
            }
        }
        self.write(Some(seq), Write::Log(Rc::new(operations)), sync, effects);
        Ok(())
    }

    fn believe(&self, disk: &Image, certificate: &Certificate) -> InvariantResult {
        let mut clients = self.setup.clients.borrow_mut();
        let network = self.setup.founding.genesis.network_id();
        // On its way to the disk still, the membership is not at hand.
        let Some(members) = Ancestors::membership(disk, certificate.membership) else {
            return Ok(());
        };
        clients.record.certified(self.node.slot, certificate, network, &members)
    }

    /// Checks a block that enters the log. If it advances the execution commitment, this node must have executed that
    /// height, and so must a majority while the genesis membership is in force.
    fn name(&mut self, header: &Header) -> InvariantResult {
        let slot = self.node.slot;
        let names = header.executed.height;
        let parent = self.named.get(&self.tip).copied().unwrap_or_default();
        self.tip = header.height;
        self.named.insert(header.height, names);
        if names == parent {
            return Ok(());
        }
        let executed = self.derived.last.height;
        let clients = self.setup.clients.borrow();
        let has = |other: &Slot| clients.record.reached.get(other).is_some_and(|height| *height >= names);
        let majority = clients.slots.iter().filter(|other| has(other)).count() > clients.slots.len() / 2;
        // Whose majority it is later on, the rules say.
        let founded = header.membership == Height::ZERO;
        if names > executed || (founded && !majority) {
            let detail = format!("{slot} takes {}, which names {names}; it has executed {executed}", header.height);
            return violation("named", detail);
        }
        Ok(())
    }

    fn tell_client(&mut self, disk: &Image, action: Action, effects: &mut Effects) -> InvariantResult {
        match action {
            Action::Answer { ticket, receipt } => {
                let link = &disk.links[place(receipt.version.height)];
                let id = block_of(receipt.version.height, receipt.block, link.id.term);
                let request = self.setup.clients.borrow().request_of_call(ticket.0);
                effects.extend(request.map(|request| SimEffect::Acknowledge(request, id)));
                self.answer(ticket.0, &ResponseBody::Executed(receipt))
            }
            Action::AnswerFromIndex { ticket, id } => {
                let answer = self.derived.find(id).map_or(ResponseBody::Pending, ResponseBody::Executed);
                self.answer(ticket.0, &answer)
            }
            Action::Reject { ticket, rejection } => {
                if matches!(rejection, Rejection::Expired { .. }) {
                    let clients = &self.setup.clients;
                    clients.borrow_mut().refused_for_ever(self.node.slot, ticket.0)?;
                }
                self.answer(ticket.0, &ResponseBody::Rejected(rejection))
            }
            Action::ReadNow { ticket, confirmed } => {
                let number = self.reads.remove(&ticket.0);
                effects.extend(number.map(|(number, _)| match confirmed {
                    true => SimEffect::ReadReady(number, self.derived.last.height),
                    false => SimEffect::See(CoverageMark::ReadLost),
                }));
                self.setup.clients.borrow_mut().read_over(self.node.slot, ticket.0)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn answer(&self, call: u64, answer: &ResponseBody) -> InvariantResult {
        self.setup.clients.borrow_mut().answer(self.node.slot, call, answer)
    }
}

/// Returns the durable state that a frame implies, for the oracle.
fn claim_of(frame: &AnyFrame) -> DurabilityClaim {
    match frame {
        AnyFrame::V1(PeerFrame::Engine(message)) => DurabilityClaim::of(message),
        AnyFrame::V1(PeerFrame::Signed { block, .. }) => DurabilityClaim::Signed(block.term, *block),
        AnyFrame::V3(PeerFrameV3::Paxos(message)) => DurabilityClaim::of_paxos(message),
        _ => DurabilityClaim::Nothing,
    }
}
