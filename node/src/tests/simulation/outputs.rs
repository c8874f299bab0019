//! What leaves a simulated node's event loop: writes, frames, work for its threads, and responses.
//!
//! Each is checked on its way: no block is written to a full disk, none names results that were not computed, and none
//! is executed too early.

use quipu_client::protocol::Rejection;
use quipu_consensus::output::LogOperation;
use quipu_ledger::block::Header;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::rules::Ancestors;

use super::super::clients::block_of;
use super::super::image::{LogWrite, place};
use super::super::wall_clock::correct_before_a_second_voter;
use super::*;
use crate::event_loop::environment::OutboundFrame;
use crate::limits::{ENGINE_SETTINGS, READ_WAIT_MS};
use crate::protocol::any_frame::{AnyFrame, Versions};
use crate::protocol::peer_v3::PeerFrameV3;
use crate::storage::log_writer::{LogJob, LogWriteRequest};
use crate::tests::node::Work;

impl Host {
    /// Carries out the work of one iteration, in order.
    pub(super) fn perform_work(&mut self, disk: &Image, effects: &mut Effects) -> InvariantResult {
        let commit = self.node.replica().status().commit;
        let mut has_ticked = false;
        self.report_commit(commit, effects);
        for work in std::mem::take(&mut self.node.environment().work) {
            match work {
                Work::Write(LogJob::Write { request, lock }) => {
                    self.write_log(request, lock, effects)?;
                    self.report_commit(commit, effects);
                }
                Work::Write(LogJob::Certify(certificate)) => {
                    self.check_certificate(disk, &certificate)?;
                    effects.push(SimEffect::See(CoverageMark::Certified));
                    self.write(None, Write::Certificate(Rc::new(certificate)), false, effects);
                }
                Work::Read(request) => {
                    effects.push(SimEffect::See(CoverageMark::Fetched));
                    self.fetching.push(request);
                }
                Work::Execute(request) => {
                    self.check_dispatch(request.height, commit.height)?;
                    self.executing.push(request);
                }
                Work::Send(outbound) => self.send(&outbound, effects)?,
                Work::Membership(committed) => {
                    if committed.height > Height::ZERO && committed.membership.outgoing.is_empty() {
                        effects.push(SimEffect::See(CoverageMark::ChangeEnded));
                    }
                }
                Work::Report(incident) => return violation("honest", format!("{}: {incident:?}", self.slot)),
                Work::Tick => has_ticked = true,
            }
        }
        self.collect_reads(has_ticked, effects)?;
        self.collect_responses(disk, effects)
    }

    /// Reports a new commit point to the simulator as soon as the log has that block. The oracle must know that a
    /// membership block is committed before it sees the next one written.
    fn report_commit(&mut self, commit: BlockId, effects: &mut Effects) {
        if commit.height > self.committed && self.log.get(&commit.height).is_some_and(|(id, _)| *id == commit) {
            self.committed = commit.height;
            effects.push(SimEffect::Commit(commit));
        }
    }

    fn send(&self, outbound: &OutboundFrame, effects: &mut Effects) -> InvariantResult {
        let frame = AnyFrame::decode(&outbound.frame, Versions::ALL).unwrap();
        if let AnyFrame::V3(PeerFrameV3::Bft(message)) = &frame {
            self.setup.clients.borrow_mut().record.signatures.on_send(self.slot, message, &self.records)?;
        }
        // The simulator holds nothing back. The loop's own barrier has released this frame.
        let message = Frame(Rc::new(frame));
        effects.push(SimEffect::Send { to: outbound.to, session: outbound.session, message, after: None });
        Ok(())
    }

    fn write_log(
        &mut self,
        request: LogWriteRequest,
        mut lock: Option<QuorumCertificate>,
        effects: &mut Effects,
    ) -> InvariantResult {
        for operation in &request.operations {
            match operation {
                LogOperation::Append(_) if self.disk_full => {
                    return violation("D-8", format!("{} appends without room on its disk", self.slot));
                }
                LogOperation::Append(blocks) => {
                    for block in blocks {
                        self.check_named_results(block.block().header())?;
                        let id = block.block().id();
                        self.log.insert(id.height, (id, block.block().header().executed.height));
                        correct_before_a_second_voter(&self.setup, block.block());
                    }
                }
                LogOperation::Truncate { from } => drop(self.log.split_off(from)),
                LogOperation::Restore(_) => effects.push(SimEffect::See(CoverageMark::Repaired)),
                _ => {}
            }
        }
        if self.setup.mutant == Some(Mutant::LockOneWriteLate) {
            std::mem::swap(&mut lock, &mut self.late_lock);
        }
        let write = Write::Log(Rc::new(LogWrite { operations: request.operations, lock }));
        self.write(Some(request.seq), write, request.sync, effects);
        Ok(())
    }

    fn check_certificate(&self, disk: &Image, certificate: &Certificate) -> InvariantResult {
        // On its way to the disk still, the membership is not at hand.
        let known = disk.links.get(place(certificate.membership)).map(|link| link.id);
        let is_stored = known == self.log.get(&certificate.membership).map(|(id, _)| *id);
        let Some(members) = Ancestors::membership(disk, certificate.membership).filter(|_| is_stored) else {
            return Ok(());
        };
        self.setup.clients.borrow_mut().record.certified(self.slot, certificate, &self.setup.founding.genesis, &members)
    }

    /// P6: a block is executed only when it is committed and durable. With BFT, a durable lock must cover it too.
    fn check_dispatch(&self, height: Height, committed: Height) -> InvariantResult {
        let durable = if self.is_bft() { self.durable.min(self.records.locked_up_to) } else { self.durable };
        if height > committed || height > durable {
            return violation(
                "P6",
                format!("{} executes {height}, committed {committed}, durable {durable}", self.slot),
            );
        }
        Ok(())
    }

    /// Checks a block that enters the log. If it advances the execution commitment, a majority must have executed that
    /// height while the genesis membership is in force. So must this node, except with BFT, where `f + 1` voters suffice.
    fn check_named_results(&self, header: &Header) -> InvariantResult {
        let names = header.executed.height;
        if names == self.log[&self.tip()].1 {
            return Ok(());
        }
        let executed = self.derived.borrow().last.height;
        let clients = self.setup.clients.borrow();
        let has = |other: &Slot| clients.record.reached.get(other).is_some_and(|height| *height >= names);
        let too_few = if self.is_bft() { (clients.slots.len() - 1) / 3 } else { clients.slots.len() / 2 };
        let is_vouched_for = clients.slots.iter().filter(|other| has(other)).count() > too_few;
        // Whose majority it is later on, the rules say.
        let founded = header.membership == Height::ZERO;
        if (names > executed && !self.is_bft()) || (founded && !is_vouched_for) {
            let detail =
                format!("{} takes {}, which names {names}; it has executed {executed}", self.slot, header.height);
            return violation("named", detail);
        }
        Ok(())
    }

    /// Passes on the responses to reads. After a tick, no read may be left that has timed out.
    fn collect_reads(&mut self, has_ticked: bool, effects: &mut Effects) -> InvariantResult {
        let is_bft = self.node.replica().engine_kind() == EngineKind::Bft;
        let limit_ms = if is_bft { ENGINE_SETTINGS.stall_ms } else { READ_WAIT_MS };
        for mut read in std::mem::take(&mut self.reads) {
            let Ok(is_confirmed) = read.response.try_recv() else {
                if let Some(since) = read.since.filter(|since| has_ticked && self.now - since >= limit_ms) {
                    let detail = format!("read {} waits at {} since {since}, it is {}", read.call, self.slot, self.now);
                    return violation("answer", detail);
                }
                self.reads.push(read);
                continue;
            };
            effects.push(match is_confirmed {
                true => SimEffect::ReadReady(read.number, self.derived.borrow().last.height),
                false => SimEffect::See(CoverageMark::ReadLost),
            });
            self.setup.clients.borrow_mut().read_over(self.slot, read.call)?;
        }
        Ok(())
    }

    /// Passes on the responses to transactions and to membership requests.
    pub(super) fn collect_responses(&self, disk: &Image, effects: &mut Effects) -> InvariantResult {
        let mut clients = self.setup.clients.borrow_mut();
        for (call, body) in self.responses.1.try_iter() {
            let Some(call) = call else {
                let has_begun = matches!(body, ResponseBody::Changing { .. });
                effects.extend(has_begun.then_some(SimEffect::See(CoverageMark::ChangeBegun)));
                continue;
            };
            match &body {
                ResponseBody::Executed(receipt) => {
                    let link = &disk.links[place(receipt.version.height)];
                    let id = block_of(receipt.version.height, receipt.block, link.id.term);
                    effects.extend(clients.request_of_call(call).map(|request| SimEffect::Acknowledge(request, id)));
                }
                ResponseBody::Rejected(Rejection::Expired { .. }) => clients.refused_for_ever(self.slot, call)?,
                _ => {}
            }
            clients.answer(self.slot, call, &body)?;
        }
        Ok(())
    }
}
