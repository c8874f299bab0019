//! Keeps a replica's part in commit certificates: signing what the leader names, and as leader asking for signatures,
//! gathering them, carrying what they make in the next block and telling everybody.
//!
//! Invariants: a signature leaves only when its block and the record of it are durable; one certificate at a time is
//! under way, and no block is cut for one. Which block may be signed is the engine's to say, what a certificate proves
//! the ledger's; signatures of others were verified before they come here.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_consensus::block::Block as _;
use quipu_consensus::engine::Role;
use quipu_consensus::input::{Input, PersistSeq, SessionId, Tick};
use quipu_consensus::output::Class;
use quipu_crypto::id::{BlockId, Height, Slot};
use quipu_crypto::signature::Signature;
use quipu_ledger::certificate::{self, Certificate, CertificateFault};
use quipu_ledger::evidence::SignedHeader;
use quipu_ledger::quorum::QuorumFault;
use quipu_ledger::rules::ChainTip;
use quipu_ledger::vote::SignatureEntry;

use super::{Action, Moment, Replica, frame};
use crate::evidence::fork::Contradiction;
use crate::limits::{CERTIFY_AGAIN_MS, CERTIFY_INTERVAL_MS};
use crate::protocol::block::ChainBlock;
use crate::protocol::peer::PeerFrame;
use crate::validation::Signed;

/// What a replica knows of certificates.
#[derive(Debug)]
pub(super) struct Certifying {
    /// The newest one: it is of this chain, and final.
    newest: Option<Certificate>,
    /// The header that it is of, where the engine had its block.
    header: Option<SignedHeader>,
    /// Blocks of this chain carry certificates up to that of this height.
    carried: Height,
    /// What the engine wants signed, and the write that the signature waits for.
    wanted: Option<(Arc<ChainTip>, Option<PersistSeq>)>,
    /// At a leader: its own signatures, while they wait.
    own: Option<(PersistSeq, Vec<Signed>)>,
    /// Writes up to this one are durable.
    durable: Option<PersistSeq>,
    /// At a leader: the last signature of each voter, (slot, outgoing), and of which block it is.
    signatures: BTreeMap<(Slot, bool), (BlockId, Signature)>,
    /// At a leader: when it last asked.
    asked_at: Tick,
    /// Whether what it asked for has not come.
    under_way: bool,
}

impl Certifying {
    /// Begins with the newest certificate in the store.
    pub(super) fn new(newest: Option<Certificate>) -> Self {
        Self {
            newest,
            header: None,
            carried: Height::ZERO,
            wanted: None,
            own: None,
            durable: None,
            signatures: BTreeMap::new(),
            asked_at: Tick(0),
            under_way: false,
        }
    }

    /// The height of the newest certificate. Block 0 follows from the genesis and needs none.
    pub(super) fn height(&self) -> Height {
        self.newest.as_ref().map_or(Height::ZERO, |newest| newest.height)
    }

    pub(super) fn persisted(&mut self, seq: PersistSeq) {
        self.durable = self.durable.max(Some(seq));
    }

    /// Blocks were cut off; one of them may have carried the newest certificate.
    pub(super) fn truncated(&mut self) {
        self.carried = Height::ZERO;
    }

    /// Another term has begun: nothing that was signed in an earlier one is of use.
    pub(super) fn begin_term(&mut self) {
        self.signatures.clear();
        self.own = None;
        self.under_way = false;
    }
}

impl Replica {
    /// The height up to which this node has a certificate.
    #[must_use]
    pub fn certified(&self) -> Height {
        self.certifying.height()
    }

    /// The engine may have this block signed; [`Self::sign`] does.
    pub(super) fn sign_later(&mut self, block: BlockId, after: Option<PersistSeq>) {
        let appended = self.engine.block(block.height).and_then(ChainBlock::tip);
        let tip = appended.unwrap_or(self.chain.tip());
        // Of a block that the store alone has, nothing more is signed after a start: the others do.
        if tip.id() == block && tip.membership().parameters.certificates {
            self.certifying.wanted = Some((Arc::clone(tip), after));
        }
    }

    /// The newest certificate.
    pub(super) const fn newest_certificate(&self) -> Option<&Certificate> {
        self.certifying.newest.as_ref()
    }

    /// Makes the signature that was asked for. Call it when everything that [`Self::flow`] gave is under way: the disk
    /// syncs meanwhile, and nobody waits for the signature.
    pub fn sign(&mut self, out: &mut Vec<Action>) {
        let Some((tip, after)) = self.certifying.wanted.take() else {
            return;
        };
        let digest = Signed::statement(&tip).digest();
        let entries = self.keys.sign(self.slot, tip.membership(), &digest).into_iter();
        if self.role == Role::Leader {
            let signed = |entry| Signed {
                tip: Arc::clone(&tip),
                entry,
            };
            self.certifying.own = Some((after.unwrap_or(PersistSeq(0)), entries.map(signed).collect()));
        } else if let Some((leader, session)) = self.leader_session() {
            out.extend(entries.map(|entry| {
                let signed = PeerFrame::Signed {
                    block: tip.id(),
                    outgoing: entry.outgoing,
                    signature: entry.signature,
                };
                Action::Send {
                    to: leader,
                    session,
                    class: Class::Control,
                    frame: crate::protocol::peer::encode_frame(&signed),
                    after,
                }
            }));
        }
    }

    /// At a leader: the own signature counts once the own disk has what it speaks of.
    pub(super) fn count_own_signature(&mut self, moment: &mut Moment<'_>, out: &mut Vec<Action>) {
        let durable = self.certifying.durable.unwrap_or(PersistSeq(0));
        if let Some((_, own)) = self.certifying.own.take_if(|(after, _)| *after <= durable) {
            own.into_iter()
                .for_each(|signed| self.signature_received(moment, signed, out));
        }
    }

    /// A voter's signature, verified: with those of a majority it makes a certificate.
    pub(super) fn signature_received(&mut self, moment: &mut Moment<'_>, signed: Signed, out: &mut Vec<Action>) {
        let Signed { tip, entry } = signed;
        let block = tip.id();
        // What another term's leader asked for comes too late. All blocks of the own term are this leader's own.
        if self.role != Role::Leader || block.term != self.chain.tip().id().term || block.height <= self.certified() {
            return;
        }
        let signatures = &mut self.certifying.signatures;
        signatures.insert((entry.slot, entry.outgoing), (block, entry.signature));
        let of_block = signatures.iter().filter(|(_, (of, _))| *of == block);
        let entry = |((slot, outgoing), (_, signature)): (&(Slot, bool), &(BlockId, Signature))| SignatureEntry {
            slot: *slot,
            outgoing: *outgoing,
            signature: *signature,
        };
        let certificate = Signed::statement(&tip).certified_by(of_block.map(entry).collect());
        match certificate::judge_unless(&certificate, tip.header(), &tip.membership().electorate(), true) {
            Ok(()) => self.certificate_stands(moment, &certificate, out),
            Err(CertificateFault::Quorum(QuorumFault::NoMajority { .. })) => {}
            Err(fault) => tracing::error!(%block, %fault, "signatures that were verified make no certificate"),
        }
    }

    fn certificate_stands(&mut self, moment: &mut Moment<'_>, certificate: &Certificate, out: &mut Vec<Action>) {
        let height = certificate.height;
        self.certifying.under_way = false;
        self.take_certificate(certificate, out);
        for (peer, session) in &self.sessions {
            self.tell_certificate(*peer, *session, out);
        }
        self.feed(moment, Input::Certified { height }, out);
    }

    /// Tells a peer of the newest certificate: it may have missed it, or have lacked the block.
    pub(super) fn tell_certificate(&self, to: Slot, session: SessionId, out: &mut Vec<Action>) {
        if let Some(newest) = self.certifying.newest.clone() {
            let certified = PeerFrame::Certified {
                certificate: Box::new(newest),
                header: self.certifying.header.clone().map(Box::new),
            };
            out.push(frame(to, session, &certified));
        }
    }

    /// A peer has a valid certificate: of a block of this chain, or of one that was refused here.
    pub(super) fn certified_elsewhere(&mut self, certificate: &Certificate, out: &mut Vec<Action>) {
        if !self.certified_refused(certificate, out) {
            self.take_certificate(certificate, out);
        }
    }

    /// A valid certificate: the newest one is kept, where its block is here.
    pub(super) fn take_certificate(&mut self, certificate: &Certificate, out: &mut Vec<Action>) {
        let (height, hash) = (certificate.height, certificate.hash);
        let block = BlockId {
            height,
            term: certificate.view,
            hash,
        };
        // One of a block that is yet to come is told again.
        if height > self.certified() && height <= self.chain.tip().id().height && self.has(block) {
            let own = self.engine.block(height).filter(|own| own.id() == block);
            self.certifying.header = own.and_then(|own| SignedHeader::of(own.block()));
            self.certifying.newest = Some(certificate.clone());
            out.push(Action::Certify(certificate.clone()));
        }
    }

    /// A majority has signed another block than the one that the store had. What is committed here cannot give way to
    /// it; what is not can, and may have already, before the store has heard of it.
    pub(super) fn contradicted(&self, found: Box<Contradiction>, out: &mut Vec<Action>) {
        let height = found.held.height;
        let replaced = self
            .engine
            .block(height)
            .is_some_and(|own| own.id().hash == found.shown.header.hash());
        if height <= self.committed.height && !replaced {
            out.push(Action::Contradicted(found));
        }
    }

    /// Blocks were appended that carry this certificate last; it was judged with its block.
    pub(super) fn certificate_carried(&mut self, certificate: &Certificate, out: &mut Vec<Action>) {
        self.certifying.carried = certificate.height.max(self.certifying.carried);
        self.take_certificate(certificate, out);
    }

    /// The certificate that the next block carries: the newest, where no block does yet.
    pub(super) fn certificate_to_carry(&self) -> Option<Certificate> {
        let newest = self.certifying.newest.as_ref();
        newest.filter(|newest| newest.height > self.certifying.carried).cloned()
    }

    /// A leader proposes a block: has that one signed, where it is time. Like this a block that comes alone is
    /// certified as soon as it is committed.
    pub(super) fn certify_next(&mut self, now: Tick) {
        let certifying = &mut self.certifying;
        let patience = if certifying.under_way {
            self.timing.scaled(CERTIFY_AGAIN_MS)
        } else {
            CERTIFY_INTERVAL_MS
        };
        let asked = certifying.asked_at != Tick(0);
        if !self.chain.tip().membership().parameters.certificates
            || (asked && now.since(certifying.asked_at) < patience)
        {
            return;
        }
        certifying.asked_at = now;
        certifying.under_way = true;
        self.own_inputs.push_back(Input::Certify);
    }

    /// A leader that proposes nothing has its last block signed.
    pub(super) fn certify_last(&mut self, moment: &mut Moment<'_>, out: &mut Vec<Action>) {
        if self.role == Role::Leader && self.chain.tip().id().height > self.certified() {
            self.certify_next(moment.now);
            self.drain(moment, out);
        }
    }
}
