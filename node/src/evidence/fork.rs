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
        let proof = store.overruled_block(&branch.collect::<Vec<_>>(), &self.certificate);
        let location = evidence::save_halt_proof(store, &format!("contradiction-{height}"), proof, self);
        format!(
            "a majority of the voters has signed a different block at height {height} than the one this \
                 node committed: {} is certified, but this node has {}. One of the two histories is false, and \
                 this node cannot tell which. {location}. Compare the copies of several organisations before \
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
        let mut candidates = vec![EvidenceCandidate::Block(Box::new(self.shown.clone()))];
        if let Ok(Some(local)) = store.certificate(self.certificate.height) {
            let equivocations = Misbehaviour::in_certificates(self.held.network, &local, &self.certificate);
            candidates.extend(equivocations.into_iter().map(EvidenceCandidate::from));
        }
        for candidate in candidates {
            if let Err(error) = files.examine(candidate) {
                tracing::error!(%error, "cannot save evidence of misbehaviour");
            }
        }
        let accused = files.accused();
        let descriptions = accused
            .iter()
            .map(|accused| format!(". {} ({})", accused.lie, accused.file));
        descriptions.collect()
    }
}

/// Tracks the headers that peers sent for branches that compete with the local chain.
#[derive(Debug, Default)]
pub struct ForkTracker {
    /// Oldest first.
    headers: VecDeque<(Hash, SignedHeader)>,
    fork: Option<CertifiedFork>,
}

impl ForkTracker {
    /// Records a header received from a peer, if it conflicts with the local chain or extends a tracked branch. `hash`
    /// is the header's hash, and `tip_height` is the height of the local tip.
    pub fn observe_header(&mut self, stored: &dyn Ancestors, tip_height: Height, hash: Hash, received: &SignedHeader) {
        let local_hash = |height| stored.header(height).map(|(local_hash, _)| local_hash);
        let is_in_local_chain =
            |(hash, received): &(Hash, SignedHeader)| local_hash(received.header.height) == Some(*hash);
        if self.headers.front().is_some_and(is_in_local_chain) {
            // The local chain has legitimately switched to the tracked branch, so that branch no longer competes.
            self.headers.clear();
        }
        let header = &received.header;
        let differs = || local_hash(header.height).is_some_and(|local_hash| local_hash != hash);
        let is_competing = self.header(&header.previous).is_some() || (header.height <= tip_height && differs());
        if is_competing && self.header(&hash).is_none() {
            self.headers.push_back((hash, received.clone()));
            if self.headers.len() > MAX_TRACKED_HEADERS {
                self.headers.pop_front();
            }
        }
    }

    fn header(&self, hash: &Hash) -> Option<&SignedHeader> {
        let found = self.headers.iter().find(|(known, _)| known == hash);
        found.map(|(_, signed)| signed)
    }

    /// Checks whether a certificate from a peer, sent alone or in a block, proves a fork. Call [`Self::take`] for the
    /// result.
    pub fn observe_certificate(&mut self, stored: &dyn Ancestors, tip_height: Height, certificate: &Certificate) {
        if let Some(fork) = self.find_fork(stored, tip_height, certificate) {
            self.fork = Some(fork);
        }
    }

    fn find_fork(
        &self,
        stored: &dyn Ancestors,
        tip_height: Height,
        certificate: &Certificate,
    ) -> Option<CertifiedFork> {
        let certified = self.header(&certificate.hash)?;
        let ancestors = std::iter::successors(Some(certified), |shown| self.header(&shown.header.previous));
        let mut branch: Vec<&SignedHeader> = ancestors.collect();
        let shown = branch.pop()?.clone();
        let certified = &certified.header;
        // The tracked block may have replaced the local one in the meantime.
        let differs = |(hash, _): &(Hash, Header)| *hash != shown.header.hash();
        let (_, held) = stored.header(shown.header.height).filter(differs)?;
        let (_, last) = stored.header(certificate.height.min(tip_height))?;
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
        self.fork.take()
    }
}
