//! Adapter between the ledger's certificates and those of the BFT engine.

use quipu_consensus::bft::BftBlock;
use quipu_consensus::bft_message::{Phase, QuorumCertificate, VoterSignature};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot};
use quipu_ledger::block::Items;
use quipu_ledger::certificate::{Certificate, CommitStatement};
use quipu_ledger::membership::MembershipRecord;
use quipu_ledger::vote::SignatureEntry;

use super::block::ChainBlock;

impl BftBlock for ChainBlock {
    fn leader(&self) -> Option<Slot> {
        let header = self.block().header();
        (header.height > Height::ZERO && self.block().recovery().is_none()).then_some(header.proposer)
    }

    fn certificate(&self) -> Option<QuorumCertificate> {
        let body = self.block().body();
        let mut highest = body.certificate.as_ref();
        if let Items::Membership(record) = &body.items
            && let MembershipRecord::Final { certificate, .. } = &**record
        {
            highest = highest.into_iter().chain([certificate]).max_by_key(|each| each.height);
        }
        highest.map(to_engine_certificate)
    }
}

/// The hash that a voter signs in `phase`.
pub(crate) fn phase_digest(phase: Phase, statement: &CommitStatement) -> Hash {
    match phase {
        Phase::Prepare => statement.bft_prepare_digest(),
        Phase::Commit => statement.bft_commit_digest(),
    }
}

pub(crate) fn to_engine_certificate(certificate: &Certificate) -> QuorumCertificate {
    QuorumCertificate {
        phase: Phase::Commit,
        block: BlockId { height: certificate.height, term: certificate.view, hash: certificate.hash },
        signatures: to_voter_signatures(&certificate.signatures),
    }
}

pub(crate) fn to_voter_signatures(entries: &[SignatureEntry]) -> Vec<VoterSignature> {
    let convert = |entry: &SignatureEntry| VoterSignature {
        slot: entry.slot,
        outgoing: entry.outgoing,
        signature: entry.signature,
    };
    entries.iter().map(convert).collect()
}

pub(crate) fn to_signature_entries(signatures: &[VoterSignature]) -> Vec<SignatureEntry> {
    let convert =
        |each: &VoterSignature| SignatureEntry { slot: each.slot, outgoing: each.outgoing, signature: each.signature };
    signatures.iter().map(convert).collect()
}
