//! Keeps the one lie that must stop an honest node: a majority has signed another block than the one that is committed
//! here (H-1).
//!
//! Invariants: nothing is noted of blocks that go on where this chain ends; of others the last few headers are, whoever
//! sent them, and a certificate of one is judged by the membership that is in force here at its height. So neither a
//! false certificate, nor one of a branch with members of its own, proves anything. Leaves what is committed here to
//! the replica: a block that is not may be cut lawfully.

use std::collections::VecDeque;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::block::Header;
use quipu_ledger::certificate::{self, Certificate};
use quipu_ledger::evidence::{Lie, SignedHeader};
use quipu_ledger::rules::Ancestors;
use quipu_ledger::store::Store;

use crate::evidence::equivocation::Suspicion;
use crate::evidence::{self, Files};

/// Headers that are remembered: more than one message carries.
const MOST: usize = 1024;

/// Two blocks of one height, one of them here and the other one certified, by itself or by one that stands on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contradiction {
    /// The block here.
    pub held: Header,
    /// The other one.
    pub shown: SignedHeader,
    /// Those that follow on the other one, up to the certified block; none where it is that itself.
    pub above: Vec<Header>,
    /// What a majority has signed.
    pub certificate: Certificate,
}

impl Contradiction {
    /// Keeps the evidence for good, in the node's directory around the one of its store, and says why the node stops
    /// and who is proven to have lied.
    #[must_use]
    pub fn keep(&self, store: &Store) -> String {
        let height = self.held.height;
        let branch = [&self.shown.header].into_iter().chain(&self.above).cloned();
        let found = store.overruled_block(&branch.collect::<Vec<_>>(), &self.certificate);
        let kept = evidence::keep_overruled(store, &format!("contradiction-{height}"), found, self);
        format!(
            "a majority of the voters has signed another block {height} than the one that was committed here: {} is \
             certified, {} is here. One of the two histories is false, and this node cannot know which. {kept}. \
             Compare the copies of several organisations before any node goes on{}",
            self.shown.header.hash(),
            self.held.hash(),
            self.liars(store),
        )
    }

    /// Who has signed both histories, in words. In different terms, nobody need have lied alone.
    fn liars(&self, store: &Store) -> String {
        let mut files = Files::open(store.clone());
        let mut suspicions = vec![Suspicion::Block(Box::new(self.shown.clone()))];
        if let Ok(Some(own)) = store.certificate(self.certificate.height) {
            let lies = Lie::in_certificates(self.held.network, &own, &self.certificate);
            suspicions.extend(lies.into_iter().map(Suspicion::from));
        }
        for suspicion in suspicions {
            if let Err(error) = files.take(suspicion) {
                tracing::error!(%error, "evidence could not be kept");
            }
        }
        let accused = files.accused();
        let said = accused
            .iter()
            .map(|accused| format!(". {} ({})", accused.lie, accused.file));
        said.collect()
    }
}

/// What peers have shown in the place of blocks that are here, and on top of that.
#[derive(Debug, Default)]
pub struct Others {
    /// The youngest last.
    headers: VecDeque<(Hash, SignedHeader)>,
    found: Option<Contradiction>,
}

impl Others {
    /// A peer has sent this header of the block `hash`; the chain here ends at `end`.
    pub fn see(&mut self, stored: &dyn Ancestors, end: Height, hash: Hash, shown: &SignedHeader) {
        let held = |height| stored.header(height).map(|(held, _)| held);
        let is_here = |(hash, shown): &(Hash, SignedHeader)| held(shown.header.height) == Some(*hash);
        if self.headers.front().is_some_and(is_here) {
            // The chain here has given way to it, lawfully: what follows on it is no other any more.
            self.headers.clear();
        }
        let header = &shown.header;
        let differs = || held(header.height).is_some_and(|held| held != hash);
        let is_other = self.header(&header.previous).is_some() || (header.height <= end && differs());
        if is_other && self.header(&hash).is_none() {
            self.headers.push_back((hash, shown.clone()));
            if self.headers.len() > MOST {
                self.headers.pop_front();
            }
        }
    }

    fn header(&self, hash: &Hash) -> Option<&SignedHeader> {
        let found = self.headers.iter().find(|(known, _)| known == hash);
        found.map(|(_, shown)| shown)
    }

    /// A peer has sent a certificate, by itself or in a block.
    pub fn judge(&mut self, stored: &dyn Ancestors, end: Height, certificate: &Certificate) {
        if let Some(found) = self.contradiction(stored, end, certificate) {
            self.found = Some(found);
        }
    }

    fn contradiction(&self, stored: &dyn Ancestors, end: Height, certificate: &Certificate) -> Option<Contradiction> {
        let certified = self.header(&certificate.hash)?;
        let below = std::iter::successors(Some(certified), |shown| self.header(&shown.header.previous));
        let mut branch: Vec<&SignedHeader> = below.collect();
        let shown = branch.pop()?.clone();
        let certified = &certified.header;
        // It may have taken the place of the one that was here.
        let other = |(hash, _): &(Hash, Header)| *hash != shown.header.hash();
        let (_, held) = stored.header(shown.header.height).filter(other)?;
        let (_, last) = stored.header(certificate.height.min(end))?;
        let membership = stored
            .membership(last.membership)
            .filter(|_| last.membership == certified.membership)?;
        certificate::judge(certificate, certified, &membership).ok()?;
        Some(Contradiction {
            held,
            shown,
            above: branch.into_iter().rev().map(|above| above.header.clone()).collect(),
            certificate: certificate.clone(),
        })
    }

    /// What was found since this was last asked.
    pub fn take(&mut self) -> Option<Contradiction> {
        self.found.take()
    }
}
