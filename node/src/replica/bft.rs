//! The replica's side of the BFT engine: signing for it, carrying out its outputs, and checking the blocks that no
//! certificate covers. See `docs/bft-protocol.md`.

use bytes::Bytes;
use quipu_consensus::bft::{BftBlock as _, Signer};
use quipu_consensus::bft_message::{BftMessage, Phase, QuorumCertificate, Signed, Status, VoterSignature};
use quipu_consensus::block::Block as _;
use quipu_consensus::engine::{BftStatus, UncheckedBlock};
use quipu_consensus::input::{BftInput, PersistSeq, SessionId};
use quipu_consensus::message::VoteSignature;
use quipu_consensus::output::BftOutput;
use quipu_crypto::id::{BlockId, NetworkId, Slot, Term};
use quipu_ledger::evidence::SignedHeader;
use quipu_ledger::governance::Level;
use quipu_ledger::limits::MAX_TIME_AHEAD_MS;
use quipu_ledger::quorum::QuorumRule;

use super::time::has_expiring_items;
use super::{Output, Replica, StepContext};
use crate::diagnostics::peer_names;
use crate::membership::keyring::Keyring;
use crate::protocol::bft::{phase_digest, to_signature_entries, to_voter_signatures};
use crate::protocol::block::{ChainBlock, bft_to_wire};
use crate::protocol::peer_v3::PeerFrameV3;
use crate::validation::CommitSignature;

/// How far a block with transactions or a membership request may be behind this node's clock, in milliseconds. It keeps
/// a leader from reviving what expired long ago.
const MAX_TIME_BEHIND_MS: u64 = 30_000;
const _: () = assert!(MAX_TIME_AHEAD_MS <= MAX_TIME_BEHIND_MS);

/// Signs for the engine with the node's keys.
pub(crate) struct NodeSigner {
    pub(crate) network: NetworkId,
    pub(crate) slot: Slot,
    pub(crate) keys: Keyring,
}

impl Signer<ChainBlock> for NodeSigner {
    fn sign_block(&self, phase: Phase, block: &ChainBlock) -> Vec<VoterSignature> {
        let Some(tip) = block.tip().filter(|tip| self.keys.has_all_keys(self.slot, tip.membership())) else {
            return Vec::new();
        };
        let digest = phase_digest(phase, &CommitSignature::statement(tip));
        to_voter_signatures(&self.keys.sign(self.slot, tip.membership(), &digest))
    }

    fn sign_vote(&self, term: Term, candidate: Slot, last: BlockId) -> VoteSignature {
        self.keys.sign_vote(self.network, self.slot, term, candidate, last)
    }
}

/// The lock that the engine wants stored with the write `seq`, if any.
pub(super) fn lock_of(seq: PersistSeq, outputs: &[BftOutput<ChainBlock>]) -> Option<QuorumCertificate> {
    outputs.iter().find_map(|output| match output {
        BftOutput::Lock { seq: write, lock } if *write == seq => Some(lock.clone()),
        _ => None,
    })
}

/// Encodes the messages of one step of the engine. A proposal goes to every follower, but is encoded only once.
#[derive(Default)]
struct MessageEncoder {
    /// The last block that was proposed, and its frame.
    proposal: Option<(BlockId, Bytes)>,
}

impl MessageEncoder {
    fn encode(&mut self, message: BftMessage<ChainBlock>) -> Bytes {
        let proposed = match &message {
            BftMessage::Propose(branch) => branch.blocks.last().map(ChainBlock::id),
            _ => None,
        };
        if let Some((_, frame)) = self.proposal.as_ref().filter(|(block, _)| proposed == Some(*block)) {
            return frame.clone();
        }
        let frame = PeerFrameV3::Bft(bft_to_wire(message)).encode();
        self.proposal = proposed.map(|block| (block, frame.clone()));
        frame
    }
}

/// The outcome of a block's checks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Pass,
    /// This node has computed other results.
    WrongResults,
    /// The block names results beyond its certificate, or upgrades to a level that this node lacks.
    Refuse,
}

impl Replica {
    /// Returns the counters of the BFT engine, if this node runs it.
    #[must_use]
    pub fn bft_status(&self) -> Option<&BftStatus> {
        self.engine.bft_status()
    }

    pub(super) fn is_bft(&self) -> bool {
        self.chain.tip().header().is_bft()
    }

    pub(super) fn quorum_rule(&self) -> QuorumRule {
        QuorumRule::of(self.chain.tip().header().version)
    }

    pub(super) fn on_bft_message(
        &mut self,
        context: &mut StepContext<'_>,
        from: Slot,
        session: SessionId,
        message: BftMessage<ChainBlock>,
        out: &mut Vec<Output>,
    ) {
        if let BftMessage::Status(Status { executed, .. }) | BftMessage::Signed(Signed { executed, .. }) = &message {
            self.execution_quorum.record_report(from, *executed);
        }
        self.step_bft(context, BftInput::Receive { from, session, message }, out);
        self.check_proposals(context, out);
    }

    /// Like [`Self::step_engine`], for an input of the BFT engine.
    pub(super) fn step_bft(
        &mut self,
        context: &mut StepContext<'_>,
        input: BftInput<ChainBlock>,
        out: &mut Vec<Output>,
    ) {
        // This input bypasses the queue, so drain the queue first to keep the inputs in order.
        self.drain_engine_inputs(context, out);
        let mut outputs = Vec::new();
        self.engine.receive_bft(context.now, input, &mut outputs);
        self.on_engine_outputs(context, outputs, out);
        self.drain_engine_inputs(context, out);
    }

    /// These follow the step's other outputs, so the validator learns a proposed block before its signatures can
    /// arrive.
    pub(super) fn on_bft_outputs(&mut self, outputs: Vec<BftOutput<ChainBlock>>, out: &mut Vec<Output>) {
        let mut encoder = MessageEncoder::default();
        let mut reached = None;
        for output in outputs {
            match output {
                BftOutput::Send { to, session, class, message } => {
                    if matches!(message, BftMessage::Fetch(_)) {
                        // The validator may need this tip for the response, and may have evicted it.
                        out.push(Output::Recall(self.chain.committed_tip().clone()));
                    }
                    if let BftMessage::Certified(QuorumCertificate { phase, block, .. }) = message
                        && reached.replace((phase, block)) != Some((phase, block))
                    {
                        out.push(Output::QuorumReached { phase, block });
                    }
                    out.push(Output::Send { to, session, class, frame: encoder.encode(message), after: None });
                }
                // The lock has gone into its write.
                BftOutput::Lock { .. } => {}
                BftOutput::Certified(certificate) => {
                    // If the step has committed twice, only its last certificate is needed.
                    if let Some(tip) = self.chain.at(certificate.block) {
                        let entries = to_signature_entries(&certificate.signatures);
                        self.store_certificate(&CommitSignature::statement(tip).certified_by(entries), out);
                    }
                }
                BftOutput::TermEnded { term, complaint, by } => {
                    let node = self.chain.tip().membership().in_slot(by).next();
                    let asked_first = node.map_or_else(|| by.to_string(), |node| node.name.clone());
                    tracing::info!(%term, reason = complaint.name(), asked_first, "the term has ended");
                }
                // `BftOutput` is non-exhaustive. Ignoring an output could be unsafe, so the node stops.
                _ => {
                    out.push(Output::Halt(
                        "the BFT engine asked for an action that this node does not know".to_owned(),
                    ));
                }
            }
        }
    }

    /// Gives the engine a verdict on each block for which there is one.
    pub(super) fn check_proposals(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Output>) {
        while let Some(unchecked) = self.engine.unchecked_block()
            && let Some(verdict) = self.judge(context, &unchecked)
        {
            let block = unchecked.block.block();
            let leader = block.header().proposer;
            match verdict {
                Verdict::Pass => {}
                Verdict::WrongResults => {
                    out.push(Output::Distrusted { leader, said: SignedHeader::of(block).map(Box::new) });
                }
                Verdict::Refuse => tracing::error!(%leader, leader_name = peer_names::get(leader), block = %block.id(),
                    "refused a block that names uncertified results, or needs a protocol level that this node lacks"),
            }
            let block = block.id();
            let has_passed = verdict == Verdict::Pass;
            self.restart_pacing();
            self.step_bft(context, BftInput::Checked { block, has_passed }, out);
        }
    }

    /// Returns `None` if the block must wait for this node's execution or clock, or for a certificate.
    fn judge(&self, context: &StepContext<'_>, unchecked: &UncheckedBlock<'_, ChainBlock>) -> Option<Verdict> {
        let block = unchecked.block;
        let header = unchecked.block.block().header();
        let parent = match unchecked.parent {
            Some(parent) => parent.block().header(),
            None => self.chain.at_height(block.id().height.previous()?)?.header(),
        };
        let raised = self.governance.at_tip().after_append(block.block(), block.tip()?.membership());
        if raised.is_some_and(|raised| raised.level() > Level::HIGHEST) {
            return Some(Verdict::Refuse);
        }
        if header.executed != parent.executed {
            // A node executes only blocks that a commit certificate covers. Unless the block carries one for the height
            // of its results, this node might never be able to check them.
            if block.certificate().is_none_or(|carried| carried.block.height < header.executed.height) {
                return Some(Verdict::Refuse);
            }
            match self.execution_quorum.commitment_at(header.executed.height) {
                Some(own) if *own != header.executed => return Some(Verdict::WrongResults),
                // This node has not executed that height. It waits, unless enough voters have appended the block that
                // an honest one must have checked the results.
                None if !unchecked.is_vouched_for => return None,
                _ => {}
            }
        }
        // A block that repeats its parent's time does not move the chain's time, so a chain that is ahead can grow.
        let is_ahead = header.time != parent.time && self.is_too_far_ahead(context, header);
        // A transaction fails permanently if it expires more than the maximum lifetime after its block's time. A leader
        // could cause that by backdating the block, so a block with such a transaction gets the tighter limit.
        let latest = block.tip()?.membership().parameters.end_of_lifetime(header.time);
        let outlives = || block.block().transactions().iter().any(|each| each.body().expires_at > latest);
        let lags_by = |limit_ms| self.time(context.now).since(header.time) > self.timing.scaled(limit_ms);
        // A waiting block is judged in every iteration, so its transactions are read only if the answer depends on them.
        let is_behind = has_expiring_items(&block.block().body().items)
            && (lags_by(MAX_TIME_BEHIND_MS) || (lags_by(MAX_TIME_AHEAD_MS) && outlives()));
        let must_wait = !block.is_opening() && (self.must_pace(header.height) || self.shuns(header.proposer));
        (!is_ahead && !is_behind && !must_wait).then_some(Verdict::Pass)
    }
}
