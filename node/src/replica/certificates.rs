//! Commit certificates. A voter signs the block that the leader selects. The leader requests and collects the
//! signatures, broadcasts the resulting certificate and includes it in its next block.
//!
//! Invariants: a signature is sent only after its block and the record of signing it are durable. Only one certificate
//! is collected at a time, and no block is proposed just to carry one.
//!
//! The engine decides which block may be signed, and the ledger decides whether a certificate is valid. Peers'
//! signatures are verified before they reach the replica.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_consensus::block::Block as _;
use quipu_consensus::engine::Role;
use quipu_consensus::input::{Input as EngineInput, PersistSeq, SessionId, Tick};
use quipu_consensus::output::StreamClass;
use quipu_crypto::id::{BlockId, Height, Slot};
use quipu_crypto::signature::Signature;
use quipu_ledger::certificate::{self, Certificate, CertificateError};
use quipu_ledger::evidence::SignedHeader;
use quipu_ledger::quorum::QuorumError;
use quipu_ledger::rules::ChainTip;
use quipu_ledger::vote::SignatureEntry;

use super::{Output, Replica, StepContext, send_control_frame};
use crate::evidence::fork::CertifiedFork;
use crate::limits::{CERTIFY_AGAIN_MS, CERTIFY_INTERVAL_MS};
use crate::protocol::block::ChainBlock;
use crate::protocol::peer::PeerFrame;
use crate::validation::CommitSignature;

/// The newest certificate, and the state of signing and collecting the next one.
#[derive(Debug)]
pub(super) struct CertificateCollector {
    /// The newest certificate. Its block is in the local chain.
    newest: Option<Certificate>,
    /// The header of that block, if the engine had the block in memory.
    header: Option<SignedHeader>,
    /// The highest certified height among the certificates carried in blocks of the local chain.
    carried: Height,
    /// The block that the engine wants signed, and the write that must be durable before the signature is sent.
    to_sign: Option<(Arc<ChainTip>, Option<PersistSeq>)>,
    /// On the leader: its own signatures, and the write that must be durable before they count.
    own_signatures: Option<(PersistSeq, Vec<CommitSignature>)>,
    /// Writes up to this one are durable.
    durable: Option<PersistSeq>,
    /// On the leader: each voter's latest signature and its block, keyed by `(slot, outgoing)`.
    signatures: BTreeMap<(Slot, bool), (BlockId, Signature)>,
    /// On the leader: when it last requested signatures.
    requested_at: Tick,
    /// Whether the last request has not produced a certificate yet.
    is_collecting: bool,
}

impl CertificateCollector {
    /// Starts from the newest certificate in the store.
    pub(super) fn new(newest: Option<Certificate>) -> Self {
        Self {
            newest,
            header: None,
            carried: Height::ZERO,
            to_sign: None,
            own_signatures: None,
            durable: None,
            signatures: BTreeMap::new(),
            requested_at: Tick(0),
            is_collecting: false,
        }
    }

    /// The height of the newest certificate. Block 0 follows from the genesis and needs none.
    pub(super) fn height(&self) -> Height {
        self.newest.as_ref().map_or(Height::ZERO, |newest| newest.height)
    }

    pub(super) fn on_persisted(&mut self, seq: PersistSeq) {
        self.durable = self.durable.max(Some(seq));
    }

    /// Handles a log truncation. A removed block may have carried the newest certificate, so it must be carried again.
    /// A dishonest voter can even have a certified block removed. A block that carried its certificate would be
    /// invalid.
    pub(super) fn on_truncate(&mut self, from: Height) {
        self.newest.take_if(|newest| newest.height >= from);
        // What the remaining blocks carry is not recorded. Assuming nothing is safe, because a certificate may be
        // carried twice.
        self.carried = Height::ZERO;
    }

    /// Discards the signatures collected in earlier terms.
    pub(super) fn begin_term(&mut self) {
        self.signatures.clear();
        self.own_signatures = None;
        self.is_collecting = false;
    }
}

impl Replica {
    /// Returns the height of this node's newest certificate.
    #[must_use]
    pub fn certified(&self) -> Height {
        self.certificates.height()
    }

    /// Whether the network produces certificates.
    pub(super) fn has_certificates(&self) -> bool {
        self.chain.tip().membership().parameters.certificates
    }

    /// Schedules a block that the engine wants signed. [`Self::sign_scheduled_block`] creates the signature.
    pub(super) fn schedule_signature(&mut self, block: BlockId, after: Option<PersistSeq>) {
        let appended = self.engine.block(block.height).and_then(ChainBlock::tip);
        let tip = appended.unwrap_or(self.chain.tip());
        // After a restart, a block that is only in the store is not signed. The other voters sign it.
        if tip.id() == block && tip.membership().parameters.certificates {
            self.certificates.to_sign = Some((Arc::clone(tip), after));
        }
    }

    pub(super) const fn newest_certificate(&self) -> Option<&Certificate> {
        self.certificates.newest.as_ref()
    }

    pub(super) fn sign_scheduled_block(&mut self, out: &mut Vec<Output>) {
        let Some((tip, after)) = self.certificates.to_sign.take() else {
            return;
        };
        let digest = CommitSignature::statement(&tip).digest();
        let entries = self.keys.sign(self.slot, tip.membership(), &digest).into_iter();
        if self.role == Role::Leader {
            let signed = |entry| CommitSignature { tip: Arc::clone(&tip), entry };
            self.certificates.own_signatures = Some((after.unwrap_or(PersistSeq(0)), entries.map(signed).collect()));
        } else if let Some((leader, session)) = self.leader_session() {
            out.extend(entries.map(|entry| {
                let signed =
                    PeerFrame::Signed { block: tip.id(), outgoing: entry.outgoing, signature: entry.signature };
                Output::Send {
                    to: leader,
                    session,
                    class: StreamClass::Control,
                    frame: crate::protocol::peer::encode_frame(&signed),
                    after,
                }
            }));
        }
    }

    /// On the leader: counts its own signatures once the signed block is locally durable.
    pub(super) fn count_own_signature(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Output>) {
        // Writes are numbered from 1, so 0 stands for "no write", here and in `sign_scheduled_block`.
        let durable = self.certificates.durable.unwrap_or(PersistSeq(0));
        if let Some((_, own)) = self.certificates.own_signatures.take_if(|(after, _)| *after <= durable) {
            own.into_iter().for_each(|signed| self.on_commit_signature(context, signed, out));
        }
    }

    /// On the leader: records a voter's verified signature, and creates a certificate once a quorum has signed the
    /// block.
    pub(super) fn on_commit_signature(
        &mut self,
        context: &mut StepContext<'_>,
        signed: CommitSignature,
        out: &mut Vec<Output>,
    ) {
        let CommitSignature { tip, entry } = signed;
        let block = tip.id();
        // A signature for a block of another term is stale. Every block of the current term was proposed by this
        // leader.
        if self.role != Role::Leader || block.term != self.chain.tip().id().term || block.height <= self.certified() {
            return;
        }
        let signatures = &mut self.certificates.signatures;
        signatures.insert((entry.slot, entry.outgoing), (block, entry.signature));
        let of_block = signatures.iter().filter(|(_, (signed_block, _))| *signed_block == block);
        let entry = |((slot, outgoing), (_, signature)): (&(Slot, bool), &(BlockId, Signature))| SignatureEntry {
            slot: *slot,
            outgoing: *outgoing,
            signature: *signature,
        };
        let certificate = CommitSignature::statement(&tip).certified_by(of_block.map(entry).collect());
        // The signatures are already verified, so `true` skips that step. `NoMajority` is the normal result until
        // enough have arrived.
        match certificate::verify_with_voter_set(&certificate, tip.header(), &tip.membership().electorate(), true) {
            Ok(()) => self.on_certificate_formed(context, &certificate, out),
            Err(CertificateError::Quorum(QuorumError::NoMajority { .. })) => {}
            Err(error) => {
                tracing::error!(%block, fault = %error, "verified signatures do not form a valid certificate");
            }
        }
    }

    fn on_certificate_formed(
        &mut self,
        context: &mut StepContext<'_>,
        certificate: &Certificate,
        out: &mut Vec<Output>,
    ) {
        let height = certificate.height;
        self.certificates.is_collecting = false;
        self.store_certificate(certificate, out);
        for (peer, session) in &self.sessions {
            self.send_certificate(*peer, *session, out);
        }
        self.step_engine(context, EngineInput::Certified { height }, out);
    }

    /// Sends a peer the newest certificate. The peer may have missed it, or may have lacked its block at the time.
    pub(super) fn send_certificate(&self, to: Slot, session: SessionId, out: &mut Vec<Output>) {
        if let Some(newest) = self.certificates.newest.clone() {
            let certified = PeerFrame::Certified {
                certificate: Box::new(newest),
                header: self.certificates.header.clone().map(Box::new),
            };
            out.push(send_control_frame(to, session, &certified));
        }
    }

    /// Handles a valid certificate from a peer. It is for a block of the local chain, or for one that this node
    /// rejected.
    pub(super) fn on_peer_certificate(&mut self, certificate: &Certificate, out: &mut Vec<Output>) {
        // The certificate may be for a block that this node refused for its time, and that is not in the local chain.
        self.future.on_certificate(certificate);
        // The message validator also accepts certificates for blocks that this node has since replaced. So compare the
        // hash even below the commit height, where `has_block` assumes a match.
        let local = self.engine.block(certificate.height).map(ChainBlock::id);
        let is_local = local.unwrap_or(self.committed).hash == certificate.hash;
        // `halt_if_diverged` must come first: it looks for rejected blocks, for which `is_local` is false.
        if !self.halt_if_diverged(certificate, out) && is_local {
            self.store_certificate(certificate, out);
        }
    }

    /// Stores a valid certificate if it is the newest so far and its block is in the local chain.
    pub(super) fn store_certificate(&mut self, certificate: &Certificate, out: &mut Vec<Output>) {
        let height = certificate.height;
        let hash = certificate.hash;
        let block = BlockId { height, term: certificate.view, hash };
        // A certificate for a block that has not arrived yet can be ignored, because peers resend it.
        if height > self.certified() && height <= self.chain.tip().id().height && self.has_block(block) {
            let local = self.engine.block(height).filter(|local| local.id() == block);
            self.certificates.header = local.and_then(|local| SignedHeader::of(local.block()));
            self.certificates.newest = Some(certificate.clone());
            out.push(Output::Certify(certificate.clone()));
        }
    }

    /// Handles a certificate that conflicts with a block in the store, and reports it if that block is committed.
    /// An uncommitted block may be replaced, and the engine may already have replaced it before the store was updated.
    pub(super) fn on_certified_fork(&self, fork: Box<CertifiedFork>, out: &mut Vec<Output>) {
        let height = fork.held.height;
        let replaced = self.engine.block(height).is_some_and(|local| local.id().hash == fork.shown.header.hash());
        if height <= self.committed.height && !replaced {
            out.push(Output::Contradicted(fork));
        }
    }

    /// Handles the last certificate in newly appended blocks. It was verified together with its block.
    pub(super) fn on_carried_certificate(&mut self, certificate: &Certificate, out: &mut Vec<Output>) {
        self.certificates.carried = certificate.height.max(self.certificates.carried);
        self.store_certificate(certificate, out);
    }

    /// Returns the certificate for the next block: the newest one, unless a block already carries it. The BFT
    /// engine needs it in every block.
    pub(super) fn certificate_to_carry(&self) -> Option<Certificate> {
        let newest = self.certificates.newest.as_ref();
        newest.filter(|newest| newest.height > self.certificates.carried || self.is_bft()).cloned()
    }

    /// On the leader: requests signatures for the block being proposed, if a request is due. This way an isolated block
    /// is certified as soon as it is committed.
    pub(super) fn request_signatures_if_due(&mut self, now: Tick) {
        let collector = &self.certificates;
        // A new request selects a newer block, and only each voter's latest signature is kept. So an unfinished request
        // gets much more time. Otherwise slow voters might never have signed the same block as the others.
        let interval_ms =
            if collector.is_collecting { self.timing.scaled(CERTIFY_AGAIN_MS) } else { CERTIFY_INTERVAL_MS };
        let has_requested = collector.requested_at != Tick(0);
        if !has_requested || now.since(collector.requested_at) >= interval_ms {
            self.request_signatures(now);
        }
    }

    /// On the leader: requests signatures for the block being proposed, if the network has certificates.
    pub(super) fn request_signatures(&mut self, now: Tick) {
        // The BFT engine collects its own certificates.
        if self.has_certificates() && !self.is_bft() {
            self.certificates.requested_at = now;
            self.certificates.is_collecting = true;
            self.engine_inputs.push_back(EngineInput::Certify);
        }
    }

    /// On an idle leader: requests signatures for the tip, if it is not certified yet.
    pub(super) fn certify_tip(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Output>) {
        if self.role == Role::Leader && self.chain.tip().id().height > self.certified() {
            self.request_signatures_if_due(context.now);
            self.drain_engine_inputs(context, out);
        }
    }
}
