//! Keeps the proposers' signatures of headers that were read alone, until a certificate makes up for them.
//!
//! Invariant: every header is under a valid certificate of a later one, whose hash binds it, or its proposer's
//! signature was checked. What waits for a certificate is bounded.

use std::collections::VecDeque;
use std::sync::Arc;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_crypto::signature::Signature;

use super::report::{Finding, Kind};
use super::threads::Threads;
use crate::block::Header;
use crate::certificate::{self, Certificate};
use crate::membership::Membership;
use crate::rules::{Fault, ProposerClaims};

/// Signatures that are checked together.
const PIECE: usize = 512;
/// As many pieces wait for a certificate: 32,768 signatures, 5 MiB.
const MOST: usize = 64;

/// Signatures that nobody has checked yet.
#[derive(Default)]
pub(super) struct Claims {
    /// Each with the height of its last, in order.
    pieces: VecDeque<(Height, ProposerClaims)>,
    /// The newest certificate that was seen, with what it is judged by.
    newest: Option<(Certificate, Header, Arc<Membership>)>,
}

impl Claims {
    /// Takes note of a header that was signed under `membership`.
    pub(super) fn push(
        &mut self,
        membership: &Membership,
        header: &Header,
        hash: Hash,
        signature: Option<Signature>,
    ) -> Result<(), Fault> {
        if self.pieces.back().is_none_or(|(_, piece)| piece.len() >= PIECE) {
            self.pieces.push_back((header.height, ProposerClaims::default()));
        }
        if let Some((last, piece)) = self.pieces.back_mut() {
            piece.push(membership, header, hash, signature)?;
            *last = header.height;
        }
        Ok(())
    }

    /// Takes note of a certificate of the block with this header.
    pub(super) fn certified_by(&mut self, certificate: Certificate, header: &Header, membership: &Arc<Membership>) {
        self.newest = Some((certificate, header.clone(), Arc::clone(membership)));
    }

    /// Whether no signature waits.
    pub(super) fn are_none(&self) -> bool {
        self.pieces.is_empty()
    }

    /// Whether it is time to [`Self::settle`].
    pub(super) fn are_many(&self) -> bool {
        self.pieces.len() >= MOST
    }

    /// Judges the newest certificate, and checks what it does not make up for. Gives the height that it certifies.
    pub(super) fn settle(&mut self, threads: &Threads) -> (Option<Height>, Vec<Finding>) {
        let mut findings = Vec::new();
        let certified = self.newest.take().and_then(|(certificate, header, membership)| {
            match certificate::judge(&certificate, &header, &membership) {
                Ok(()) => Some(header.height),
                Err(fault) => {
                    findings.push(Kind::WrongCertificate.at_height(header.height, format!("its certificate: {fault}")));
                    None
                }
            }
        });
        while self.pieces.front().is_some_and(|(last, _)| Some(*last) <= certified) {
            self.pieces.pop_front();
        }
        if let (Some((_, piece)), Some(certified)) = (self.pieces.front_mut(), certified) {
            piece.forget(certified);
        }
        let checked = threads.each(self.pieces.drain(..).collect(), |(_, piece)| piece.check());
        let wrong = checked.into_iter().find_map(Result::err);
        findings.extend(wrong.map(|(height, fault)| Finding::broken(height, &fault)));
        (certified, findings)
    }
}
