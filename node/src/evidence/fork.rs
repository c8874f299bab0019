//! Fork detection: a quorum has certified a different block than the one this node committed at the same height (H-1 in
//! `docs/consensus.md`). This misbehaviour, unlike that of a single peer, must halt an honest node.
//!
//! Blocks that extend the local chain are not tracked. For competing branches, the most recent headers are kept
//! regardless of who sent them, and a certificate for one is verified against the membership that the local chain has
//! at that height. So neither a forged certificate nor a branch with its own membership counts as a fork.
//!
//! The replica decides whether the local block is committed. An uncommitted block may legitimately be truncated.

use std::collections::VecDeque;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::block::Header;
use quipu_ledger::certificate::{self, Certificate};
use quipu_ledger::evidence::{Misbehaviour, SignedHeader};
use quipu_ledger::rules::Ancestors;
use quipu_ledger::store::Store;

use crate::evidence::equivocation::EvidenceCandidate;
use crate::evidence::{self, EvidenceFiles};

/// The maximum number of tracked headers. It exceeds the number that one message carries.
const MAX_TRACKED_HEADERS: usize = 1024;

/// Two blocks at the same height: one in the local chain, and another that is certified, directly or through a
/// descendant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertifiedFork {
    /// The header of the local block.
    pub held: Header,
    /// The header of the conflicting block.
    pub shown: SignedHeader,
    /// The descendants of the conflicting block, up to the certified one. Empty if the conflicting block itself is
    /// certified.
    pub above: Vec<Header>,
    /// The certificate that a quorum signed for the conflicting branch.
    pub certificate: Certificate,
}

impl CertifiedFork {
    /// Writes the evidence to the node directory (the parent of the store's directory). Returns a message that says why
    /// the node halts and which nodes provably equivocated.
    #[must_use]
    pub fn save_evidence(&self, store: &Store) -> String {
        let height = self.held.height;
        let branch = [&self.shown.header].into_iter().chain(&self.above).cloned();
        let found = store.overruled_block(&branch.collect::<Vec<_>>(), &self.certificate);
        let kept = evidence::save_halt_proof(store, &format!("contradiction-{height}"), found, self);
        format!(
            "a majority of the voters has signed a different block at height {height} than the one this \
                 node committed: {} is certified, but this node has {}. One of the two histories is false, and \
                 this node cannot tell which. {kept}. Compare the copies of several organisations before \
                 restarting any node{}",
            self.shown.header.hash(),
            self.held.hash(),
            self.describe_offenders(store),
        )
    }

    /// Saves evidence against the nodes that signed both histories, and describes all known offenders. If the two
    /// blocks are from different terms, there may be no provable equivocation by a single node.
    fn describe_offenders(&self, store: &Store) -> String {
        let mut files = EvidenceFiles::open(store.clone());
        let mut suspicions = vec![EvidenceCandidate::Block(Box::new(self.shown.clone()))];
        if let Ok(Some(own)) = store.certificate(self.certificate.height) {
            let lies = Misbehaviour::in_certificates(self.held.network, &own, &self.certificate);
            suspicions.extend(lies.into_iter().map(EvidenceCandidate::from));
        }
        for suspicion in suspicions {
            if let Err(error) = files.examine(suspicion) {
                tracing::error!(%error, "cannot save evidence of misbehaviour");
            }
        }
        let accused = files.accused();
        let said = accused
            .iter()
            .map(|accused| format!(". {} ({})", accused.lie, accused.file));
        said.collect()
    }
}

/// Tracks the headers that peers sent for branches that compete with the local chain.
#[derive(Debug, Default)]
pub struct ForkTracker {
    /// Oldest first.
    headers: VecDeque<(Hash, SignedHeader)>,
    found: Option<CertifiedFork>,
}

impl ForkTracker {
    /// Records a header received from a peer, if it conflicts with the local chain or extends a tracked branch. `hash`
    /// is the header's hash, and `end` is the height of the local tip.
    pub fn observe_header(&mut self, stored: &dyn Ancestors, end: Height, hash: Hash, shown: &SignedHeader) {
        let held = |height| stored.header(height).map(|(held, _)| held);
        let is_here = |(hash, shown): &(Hash, SignedHeader)| held(shown.header.height) == Some(*hash);
        if self.headers.front().is_some_and(is_here) {
            // The local chain has legitimately switched to the tracked branch, so that branch no longer competes.
            self.headers.clear();
        }
        let header = &shown.header;
        let differs = || held(header.height).is_some_and(|held| held != hash);
        let is_other = self.header(&header.previous).is_some() || (header.height <= end && differs());
        if is_other && self.header(&hash).is_none() {
            self.headers.push_back((hash, shown.clone()));
            if self.headers.len() > MAX_TRACKED_HEADERS {
                self.headers.pop_front();
            }
        }
    }

    fn header(&self, hash: &Hash) -> Option<&SignedHeader> {
        let found = self.headers.iter().find(|(known, _)| known == hash);
        found.map(|(_, shown)| shown)
    }

    /// Checks whether a certificate from a peer, sent alone or in a block, proves a fork. Call [`Self::take`] for the
    /// result.
    pub fn observe_certificate(&mut self, stored: &dyn Ancestors, end: Height, certificate: &Certificate) {
        if let Some(found) = self.find_fork(stored, end, certificate) {
            self.found = Some(found);
        }
    }

    fn find_fork(&self, stored: &dyn Ancestors, end: Height, certificate: &Certificate) -> Option<CertifiedFork> {
        let certified = self.header(&certificate.hash)?;
        let below = std::iter::successors(Some(certified), |shown| self.header(&shown.header.previous));
        let mut branch: Vec<&SignedHeader> = below.collect();
        let shown = branch.pop()?.clone();
        let certified = &certified.header;
        // The tracked block may have replaced the local one in the meantime.
        let other = |(hash, _): &(Hash, Header)| *hash != shown.header.hash();
        let (_, held) = stored.header(shown.header.height).filter(other)?;
        let (_, last) = stored.header(certificate.height.min(end))?;
        let membership = stored
            .membership(last.membership)
            .filter(|_| last.membership == certified.membership)?;
        certificate::verify(certificate, certified, &membership).ok()?;
        Some(CertifiedFork {
            held,
            shown,
            above: branch.into_iter().rev().map(|above| above.header.clone()).collect(),
            certificate: certificate.clone(),
        })
    }

    /// Returns the fork detected since the last call, if any.
    pub fn take(&mut self) -> Option<CertifiedFork> {
        self.found.take()
    }
}
