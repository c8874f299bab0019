//! Validation of the BFT engine's messages.
//!
//! Invariant: every signature and certificate that reaches the engine is verified under the membership at its block. One
//! for an unknown block is dropped without blame, because the engine downloads what it lacks.

use std::sync::Arc;

use quipu_consensus::bft_message::{
    BftMessage, Branch, MAX_BRANCH_BLOCKS, MAX_BRANCH_CERTIFICATES, Phase, QuorumCertificate, Signed, Vote,
    VoterSignature,
};
use quipu_consensus::message::{Message, VoteResponse};
use quipu_crypto::id::{BlockId, Slot};
use quipu_crypto::signature;
use quipu_ledger::certificate::CommitStatement;
use quipu_ledger::evidence::SignedHeader;
use quipu_ledger::limits::MAX_BLOCK_BYTES;
use quipu_ledger::quorum::QuorumRule;
use quipu_ledger::rules::{Ancestors, ChainTip};

use super::{CommitSignature, MessageValidator, ValidationError};
use crate::limits::ENGINE_SETTINGS;
use crate::membership::keyring::voter_keys;
use crate::protocol::bft::{phase_digest, to_signature_entries};
use crate::protocol::block::ChainBlock;
use crate::protocol::peer::{BlockBytes, PeerFrame};

/// The limit of the encoded blocks in one message. It leaves room for their framing.
const MAX_BRANCH_BYTES: usize = MAX_BLOCK_BYTES + MAX_BLOCK_BYTES / 8;
const _: () = assert!(ENGINE_SETTINGS.append_bytes <= MAX_BLOCK_BYTES as u64);

impl MessageValidator {
    /// Whether this is a BFT chain, and `frame` is one that the other engines believe without proof.
    pub(crate) fn ignores(&self, frame: &PeerFrame) -> bool {
        match frame {
            PeerFrame::Engine(Message::Want(_) | Message::Found(_))
            | PeerFrame::Forward(_)
            | PeerFrame::Clock { .. }
            | PeerFrame::Certified { .. } => false,
            // Only the leader serves this. At any other node, an early time would hide the one that a client waits for.
            PeerFrame::Expire { .. } if self.local_tip.header().proposer == self.slot => false,
            PeerFrame::Engine(_)
            | PeerFrame::ReadIndex { .. }
            | PeerFrame::ReadHeight { .. }
            | PeerFrame::Expire { .. }
            | PeerFrame::Busy { .. }
            | PeerFrame::Signed { .. } => self.startup_tip.header().is_bft(),
        }
    }

    /// Validates a message from the peer `from`. Returns `None` if it does not count, or if this is no BFT chain.
    pub(crate) fn validate_bft(
        &mut self,
        stored: &dyn Ancestors,
        from: Slot,
        mut message: BftMessage<BlockBytes>,
    ) -> Result<Option<BftMessage<ChainBlock>>, ValidationError> {
        if !self.startup_tip.header().is_bft() {
            return Ok(None);
        }
        let is_proposal = matches!(message, BftMessage::Propose(_));
        let counts = match &mut message {
            BftMessage::Status(status) => self.validate_hello(from, status.incarnation).map(|()| true)?,
            BftMessage::Vote(vote) => self.validate_bft_vote(from, vote)?,
            BftMessage::Signed(signed) => self.validate_signed(from, signed)?,
            BftMessage::Certified(certificate) => self.validate_quorum(stored, certificate)?,
            BftMessage::Propose(branch) | BftMessage::Blocks(branch) => {
                let max_blocks = if is_proposal { 1 } else { MAX_BRANCH_BLOCKS };
                let bytes: usize = branch.blocks.iter().map(|block| block.as_slice().len()).sum();
                branch.blocks.len() <= max_blocks
                    && bytes <= MAX_BRANCH_BYTES
                    && branch.certificates.len() <= MAX_BRANCH_CERTIFICATES
            }
            BftMessage::Proposed(_)
            | BftMessage::Fetch(_)
            | BftMessage::ReadRequest(_)
            | BftMessage::ReadResponse(..) => true,
            _ => false,
        };
        let validate = || message.map_branch(|branch| self.validate_branch(stored, from, branch, is_proposal));
        counts.then(validate).transpose()
    }

    fn validate_branch(
        &mut self,
        stored: &dyn Ancestors,
        from: Slot,
        branch: Branch<BlockBytes>,
        is_proposal: bool,
    ) -> Result<Branch<ChainBlock>, ValidationError> {
        let mut decoded = Vec::new();
        for bytes in branch.blocks {
            let block = self.prechecked.decode(&bytes)?;
            let header = block.header();
            // A former leader could sign any number of valid blocks, only to have them verified.
            let oldest = if is_proposal { &self.local_tip } else { &self.match_point };
            if header.term >= oldest.id().term && (!is_proposal || header.proposer == from) {
                decoded.push(Ok((block, bytes)));
            } else if let Some(received) = SignedHeader::of(&block) {
                self.observe_header(stored, &received, block.hash());
            }
        }
        let blocks = self.validate_blocks(stored, from, decoded)?.blocks;
        let mut certificates = Vec::new();
        for certificate in branch.certificates {
            if self.validate_quorum(stored, &certificate)? {
                certificates.push(certificate);
            }
        }
        Ok(Branch { blocks, certificates })
    }

    fn tip_at(&self, block: BlockId) -> Option<Arc<ChainTip>> {
        self.find_tip(&block.hash).filter(|tip| tip.id() == block)
    }

    /// Returns whether the vote counts, and keeps only its signatures that do.
    fn validate_bft_vote(&mut self, from: Slot, vote: &mut Vote) -> Result<bool, ValidationError> {
        let Some(last) = self.tip_at(vote.last) else {
            return Ok(false);
        };
        let mut response = VoteResponse {
            term: vote.term,
            round: 0,
            granted: true,
            last: vote.last,
            signature: std::mem::take(&mut vote.signature),
        };
        self.validate_vote(from, &mut response, &last)?;
        vote.signature = response.signature;
        Ok(response.granted)
    }

    /// Returns whether the signatures are for a block that this node has proposed in its latest term. Removes them if
    /// its certificate is complete: the engine then only notes that the voter keeps up.
    fn validate_signed(&mut self, from: Slot, signed: &mut Signed) -> Result<bool, ValidationError> {
        let is_own =
            |tip: &Arc<ChainTip>| (tip.header().proposer, tip.id().term) == (self.slot, self.local_tip.id().term);
        let Some(tip) = self.tip_at(signed.block).filter(is_own) else {
            return Ok(false);
        };
        if self.quorums.covers(signed.phase, signed.block) {
            signed.signatures.clear();
            return Ok(true);
        }
        let statement = CommitSignature::statement(&tip);
        let digest = phase_digest(signed.phase, &statement);
        let keys: Vec<_> = voter_keys(from, tip.membership()).collect();
        let is_valid = keys.len() == signed.signatures.len()
            && keys.iter().zip(&signed.signatures).all(|((outgoing, key), each)| {
                (each.slot, each.outgoing) == (from, *outgoing) && signature::verify(key, &digest, &each.signature)
            });
        if !is_valid || keys.is_empty() {
            return Err(ValidationError::Signature { height: signed.block.height });
        }
        self.record_signatures(signed.phase, statement, &signed.signatures);
        Ok(true)
    }

    /// Returns whether the certificate is for a known block.
    fn validate_quorum(
        &mut self,
        stored: &dyn Ancestors,
        certificate: &QuorumCertificate,
    ) -> Result<bool, ValidationError> {
        let Some(tip) = self.tip_at(certificate.block) else {
            return Ok(false);
        };
        let statement = CommitSignature::statement(&tip);
        let entries = to_signature_entries(&certificate.signatures);
        if certificate.phase == Phase::Commit {
            return self.validate_certificate(stored, &statement.certified_by(entries), None);
        }
        let digest = statement.bft_prepare_digest();
        let checked = QuorumRule::Byzantine.check(&tip.membership().electorate(), &entries, &|_| digest, false);
        checked.map_err(|error| ValidationError::Certificate(error.into()))?;
        self.record_signatures(Phase::Prepare, statement, &certificate.signatures);
        Ok(true)
    }

    fn record_signatures(&mut self, phase: Phase, statement: CommitStatement, signatures: &[VoterSignature]) {
        for each in signatures {
            self.equivocations.record_signature(phase, each.slot, (statement, each.signature));
        }
    }
}
