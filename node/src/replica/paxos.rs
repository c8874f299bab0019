//! The replica's side of the Paxos messages, above all of the chain that the engine downloads from a peer to adopt it
//! or to catch up.
//!
//! Invariant: a downloaded block reaches the engine only after the checks that a leader's block gets, whatever its
//! term. The part of a piece that waits for local execution or for a certificate is held, and passed on in order. At
//! most one piece is held, so the frame size bounds the memory.

use quipu_consensus::block::Block as _;
use quipu_consensus::input::{PaxosInput, SessionId};
use quipu_consensus::output::{PaxosOutput, StreamClass};
use quipu_consensus::paxos_message::{PaxosMessage, Suffix, SuffixRequest};
use quipu_crypto::id::{BlockId, Slot};
use quipu_ledger::evidence::SignedHeader;

use super::follower::BlockDisposition;
use super::{Output, Replica, StepContext};
use crate::protocol::block::{ChainBlock, paxos_to_wire};
use crate::protocol::peer_v3::PeerFrameV3;

/// The peer and session from which the engine last requested a piece, and the last block of the requested chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DownloadSource {
    peer: Slot,
    session: SessionId,
    target: BlockId,
}

impl DownloadSource {
    /// A request for the piece that follows `after`, unless the chain ends there.
    fn request_after(self, after: BlockId) -> Option<Output> {
        let target = self.target;
        let request = PaxosOutput {
            to: self.peer,
            session: self.session,
            class: StreamClass::Control,
            message: PaxosMessage::SuffixRequest(SuffixRequest { target, after }),
            after: None,
        };
        (after.height < target.height).then(|| send_message(request))
    }
}

/// The engine's latest download, which it may have ended since.
#[derive(Debug, Default)]
pub(super) struct Download {
    source: Option<DownloadSource>,
    /// The rest of the latest piece from `source`. A later piece replaces it, because every piece starts at a block
    /// that the engine already has.
    held: Option<Suffix<ChainBlock>>,
}

impl Replica {
    pub(super) fn on_paxos_message(
        &mut self,
        context: &mut StepContext<'_>,
        from: Slot,
        session: SessionId,
        message: PaxosMessage<ChainBlock>,
        out: &mut Vec<Output>,
    ) {
        match message {
            PaxosMessage::Suffix(suffix) => self.on_suffix(context, from, session, suffix, out),
            PaxosMessage::HeartbeatReply(mut reply) => {
                // A peer without a leader commits what it has downloaded only when it has a certificate.
                if reply.leader.is_none() && reply.commit.height < self.certified() {
                    self.send_certificate(from, session, out);
                }
                reply.commit = self.proven_reply_commit(reply.commit);
                let message = PaxosMessage::HeartbeatReply(reply);
                self.step_paxos(context, PaxosInput { from, session, message }, out);
            }
            PaxosMessage::SuffixRequest(_) => {
                self.block_requests.push(PaxosInput { from, session, message });
                self.serve_suffix_requests(context, out);
            }
            PaxosMessage::HeartbeatRequest { .. }
            | PaxosMessage::Prepare(_)
            | PaxosMessage::Promise(_)
            | PaxosMessage::RelayedHello { .. }
            | PaxosMessage::RelayedWelcome { .. } => {
                self.step_paxos(context, PaxosInput { from, session, message }, out);
            }
        }
    }

    /// Passes on the peers' requests for pieces that are within the rate limit.
    pub(super) fn serve_suffix_requests(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Output>) {
        for request in self.block_requests.take_due(context.now) {
            self.step_paxos(context, request, out);
        }
    }

    /// Sends the engine's Paxos messages. They follow the step's other outputs, so the validator learns an adopted tip
    /// before any vote for it can arrive.
    pub(super) fn send_paxos_outputs(&mut self, out: &mut Vec<Output>) {
        for mut output in self.engine.take_paxos_outputs() {
            if let PaxosMessage::Suffix(suffix) = &mut output.message {
                self.withhold_from_removed(output.to, &mut suffix.blocks);
            }
            if let PaxosMessage::SuffixRequest(request) = output.message {
                let source = Some(DownloadSource { peer: output.to, session: output.session, target: request.target });
                if self.download.source != source {
                    self.download = Download { source, held: None };
                }
                // The validator needs this tip for the response, and may have evicted it.
                let parent = self.chain.at(request.after).unwrap_or(self.chain.committed_tip());
                out.push(Output::Recall(parent.clone()));
            }
            out.push(send_message(output));
        }
    }

    /// Passes on more of the held piece after execution has advanced, or a certificate may have arrived.
    pub(super) fn retry_held_suffix(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Output>) {
        if let (Some(source), Some(suffix)) = (self.download.source, self.download.held.take()) {
            self.pass_suffix(context, source, suffix, out);
        }
    }

    /// Makes the engine give up its download if that is from `peer`, instead of waiting for a timeout.
    pub(super) fn refuse_download_from(&mut self, context: &mut StepContext<'_>, peer: Slot, out: &mut Vec<Output>) {
        let Some(source) = self.download.source.filter(|source| source.peer == peer) else {
            return;
        };
        self.download.held = None;
        let unavailable = Suffix {
            target: source.target,
            end: None,
            previous: self.committed,
            blocks: Vec::new(),
            commit: self.committed,
        };
        self.pass_part(context, source, unavailable, out);
    }

    fn on_suffix(
        &mut self,
        context: &mut StepContext<'_>,
        peer: Slot,
        session: SessionId,
        suffix: Suffix<ChainBlock>,
        out: &mut Vec<Output>,
    ) {
        let target = suffix.target;
        let source = DownloadSource { peer, session, target };
        // `follow_mismatched_branch` requests such pieces on its own, so they might not belong to the engine's
        // download.
        if self.is_mismatched_tip(suffix.previous) {
            self.follow_mismatched_branch(source, &suffix.blocks, out);
        } else if self.download.source == Some(source) {
            let last = suffix.blocks.last().map(ChainBlock::id);
            if self.future.has(suffix.previous) && !self.has_block(suffix.previous) {
                // This piece follows blocks that were refused for their time, so the engine cannot take it. It may
                // carry the certificate that releases them.
                self.track_future_blocks(context, suffix.previous, &suffix.blocks);
                self.retry_held_suffix(context, out);
            } else {
                self.pass_suffix(context, source, suffix, out);
            }
            // Held blocks that are too far ahead of the clock need a certificate. A later block carries it, and there
            // may be no leader to send that block, so request the next piece.
            let held = self.download.held.as_ref().and_then(|held| held.blocks.last());
            if held.is_some_and(|held| self.future.awaits_certificate(held.id()))
                && let Some(last) = last.filter(|last| self.future.has(*last))
            {
                out.extend(source.request_after(last));
            }
        }
    }

    /// Passes the acceptable prefix of `suffix` to the engine, and holds the rest if it may pass later.
    fn pass_suffix(
        &mut self,
        context: &mut StepContext<'_>,
        source: DownloadSource,
        mut suffix: Suffix<ChainBlock>,
        out: &mut Vec<Output>,
    ) {
        let (passed, stopped_by) = self.check_blocks(context, suffix.previous, &suffix.blocks, suffix.commit);
        let blocks: Vec<ChainBlock> = suffix.blocks.drain(..passed).collect();
        let last = blocks.last().map_or(suffix.previous, ChainBlock::id);
        // The source need not be an elected leader, so its commit height counts only as far as it is proven.
        let commit = self.proven_commit(suffix.commit, &blocks, &suffix.blocks);
        self.pass_part(context, source, Suffix { blocks, commit, ..suffix }, out);
        suffix.previous = last;
        // The engine takes no blocks of a download that it has ended.
        if !self.has_block(last) || self.download.source != Some(source) {
            return;
        }
        match stopped_by {
            BlockDisposition::Pass => {}
            BlockDisposition::Defer | BlockDisposition::TooFarAhead => self.download.held = Some(suffix),
            BlockDisposition::Mismatch => {
                self.on_downloaded_mismatch(source, &suffix.blocks, out);
                self.refuse_download_from(context, source.peer, out);
            }
        }
    }

    /// Handles blocks of which the first has another execution commitment than this node computed. Its proposer is
    /// responsible for that, and not the peer that passed it on.
    fn on_downloaded_mismatch(&mut self, source: DownloadSource, blocks: &[ChainBlock], out: &mut Vec<Output>) {
        let Some(first) = blocks.first() else { return };
        let was_reported = self.is_mismatched(first.id());
        self.track_mismatch(blocks);
        if !was_reported && self.is_mismatched(first.id()) {
            out.push(Output::Distrusted {
                leader: first.block().header().proposer,
                said: SignedHeader::of(first.block()).map(Box::new),
            });
        }
        self.follow_mismatched_branch(source, blocks, out);
    }

    /// Adds `blocks` to the rejected branch and requests their successors. If this node is the one that is wrong, a
    /// later block carries the certificate that proves it, and no leader may be there to send that block.
    fn follow_mismatched_branch(&mut self, source: DownloadSource, blocks: &[ChainBlock], out: &mut Vec<Output>) {
        self.extend_mismatched_branch(blocks, out);
        let Some(last) = blocks.last() else { return };
        if self.has_certificates() && self.is_mismatched_tip(last.id()) {
            out.extend(source.request_after(last.id()));
        }
    }

    fn pass_part(
        &mut self,
        context: &mut StepContext<'_>,
        source: DownloadSource,
        part: Suffix<ChainBlock>,
        out: &mut Vec<Output>,
    ) {
        let input = PaxosInput { from: source.peer, session: source.session, message: PaxosMessage::Suffix(part) };
        self.step_paxos(context, input, out);
    }

    /// Like [`Self::step_engine`], for a Paxos message.
    fn step_paxos(&mut self, context: &mut StepContext<'_>, input: PaxosInput<ChainBlock>, out: &mut Vec<Output>) {
        self.drain_engine_inputs(context, out);
        let mut outputs = Vec::new();
        self.engine.receive_paxos(context.now, context.entropy, input, &mut outputs);
        self.on_engine_outputs(context, outputs, out);
        self.drain_engine_inputs(context, out);
    }
}

fn send_message(output: PaxosOutput<ChainBlock>) -> Output {
    Output::Send {
        to: output.to,
        session: output.session,
        class: output.class,
        frame: PeerFrameV3::Paxos(paxos_to_wire(output.message)).encode(),
        after: output.after,
    }
}
