//! Fork detection: a quorum has certified a different block than the one this node committed at the same height (H-1 in
//! `docs/consensus.md`). One dishonest voter can obtain such a certificate, so the node halts only if the signers have
//! also executed the other branch. On a BFT chain it takes more dishonest voters than the chain tolerates, so the node
//! halts unless the voters have changed since.
//!
//! Blocks that extend the local chain are not tracked. For competing branches, the most recent headers are kept
//! regardless of who sent them, and a certificate for one is verified against the membership that the local chain has
//! at that height. So neither a forged certificate nor a branch with its own membership counts as a fork.
//!
//! The replica decides whether the local block is committed. An uncommitted block may legitimately be truncated.

use std::collections::VecDeque;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::block::{Block, Header};
use quipu_ledger::certificate::{self, Certificate};
use quipu_ledger::evidence::{Misbehaviour, SignedHeader};
use quipu_ledger::recovery::RecoverySummary;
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

/// The prefix of the names of the files that prove a fork.
const FILE_PREFIX: &str = "contradiction-";

/// Returns the name of a file in the node directory that records a fork, if there is one.
pub(crate) fn find_saved_fork(store: &Store) -> Option<String> {
    let entries = std::fs::read_dir(evidence::evidence_dir(store)).ok()?;
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    names.filter(|name| name.starts_with(FILE_PREFIX)).min()
}

impl CertifiedFork {
    /// Saves the evidence. Returns the reason for which the node must halt, or `None` if it can continue.
    #[must_use]
    pub fn report(&self, store: &Store) -> Option<String> {
        let must_halt =
            if self.held.is_bft() { self.is_by_current_voters(store) == Some(true) } else { self.is_executed(store) };
        if must_halt {
            return Some(self.save_evidence(store));
        }
        self.report_once(store);
        None
    }

    /// Whether the voters have neither changed nor been recovered since the fork. Otherwise one node could halt all
    /// others with a certificate that a recovery has discarded, or one of retired keys. `None` if a read fails.
    fn is_by_current_voters(&self, store: &Store) -> Option<bool> {
        let in_force = |height| store.block(store.header(height).ok()??.membership).ok()?;
        let voters = |block: &Block| Some(Vec::from_iter(block.membership()?.voters().map(|voter| voter.key)));
        let at_fork = in_force(self.certificate.membership.min(self.held.height.previous()?))?;
        let mut later = in_force(store.tip().height)?;
        while later.header().height > at_fork.header().height {
            if RecoverySummary::of(&later).is_some() || voters(&later) != voters(&at_fork) {
                return Some(false);
            }
            later = in_force(later.header().height.previous()?)?;
        }
        Some(true)
    }

    /// Whether the signers have executed blocks that the chain in `store` does not have. An honest signer never
    /// replaces those, so the two histories cannot merge again, and the node must halt.
    fn is_executed(&self, store: &Store) -> bool {
        let theirs = self.above.last().unwrap_or(&self.shown.header).executed;
        // The branches may part below the first header that a peer has shown.
        let own = store.executed_at(theirs.height).ok().flatten();
        theirs.height >= self.held.height || own.is_some_and(|own| own.results_chain != theirs.results_chain)
    }

    /// Saves and logs a fork that does not halt the node, unless one at this height is already saved.
    fn report_once(&self, store: &Store) {
        let path = evidence::evidence_dir(store).join(self.file_name());
        if !path.exists() && !path.with_extension("txt").exists() {
            let location = self.save_proof(store);
            let offenders = self.describe_offenders(store);
            let why = if self.held.is_bft() {
                "dishonest nodes or a forced recovery. The voters have changed since"
            } else {
                "a dishonest node. Nothing shows that they have executed it"
            };
            tracing::error!(
                "a majority of the voters has signed a different block at height {} than the one this node committed, \
                 which takes {why}, so this node continues. {location}{offenders}",
                self.held.height,
            );
        }
    }

    fn file_name(&self) -> String {
        format!("{FILE_PREFIX}{}", self.held.height)
    }

    /// Writes the proof of the fork, and returns a sentence that says where it is.
    fn save_proof(&self, store: &Store) -> String {
        let branch = [&self.shown.header].into_iter().chain(&self.above).cloned();
        let proof = store.overruled_block(&branch.collect::<Vec<_>>(), &self.certificate);
        evidence::save_halt_proof(store, &self.file_name(), proof, self)
    }

    /// Writes the evidence to the node directory (the parent of the store's directory). Returns a message that says why
    /// the node halts and which nodes provably equivocated.
    #[must_use]
    pub fn save_evidence(&self, store: &Store) -> String {
        let height = self.held.height;
        let location = self.save_proof(store);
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
        let descriptions = accused.iter().map(|accused| format!(". {} ({})", accused.lie, accused.file));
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
        let membership = stored.membership(last.membership).filter(|_| last.membership == certified.membership)?;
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

#[cfg(test)]
mod tests {
    use quipu_crypto::id::{Incarnation, Slot, Term, TimeMs};
    use quipu_fixtures::fixture;
    use quipu_ledger::block::BFT_HEADER_VERSION;
    use quipu_ledger::membership::SignedRequest;
    use quipu_ledger::recovery::SignedRecovery;
    use quipu_ledger::rules::ChainTip;
    use quipu_ledger::store::LogChange;

    use super::*;

    /// Whether a node of a BFT chain halts for a fork at block 1, if `second` builds its block 2.
    fn halts(voters: &[u32], second: impl Fn(&ChainTip) -> Block) -> bool {
        let genesis = fixture::genesis_in(BFT_HEADER_VERSION, 1, fixture::with_nodes(voters));
        let tip = ChainTip::genesis(&genesis).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let [held, shown] = [1, 2].map(|term| fixture::opening(&tip, Term(term), 1, voters));
        let data = dir.path().join("data");
        let options = fixture::small_store();
        let store = Store::create_with(&data, tip.network(), &genesis, Incarnation([1; 16]), &options).unwrap();
        let blocks = [held.clone(), second(&tip.check(&held).unwrap())];
        store.write_log(&blocks.map(LogChange::Append), false).unwrap();
        let fork = CertifiedFork {
            held: held.header().clone(),
            shown: SignedHeader::of(&shown).unwrap(),
            above: Vec::new(),
            certificate: fixture::certificate(shown.header(), Term(2), &fixture::by(voters)),
        };
        let reason = fork.report(&store);
        assert_eq!(find_saved_fork(&store).unwrap(), "contradiction-1");
        reason.is_some()
    }

    #[test]
    fn a_fork_halts_a_bft_node_unless_the_voters_have_changed_or_been_recovered() {
        let change = |tip: &ChainTip, voters: &[u32]| {
            let request = fixture::change_request(tip, TimeMs::ZERO, fixture::with_nodes(voters));
            let approvals = Vec::new();
            fixture::next(tip, fixture::membership_of(tip.begin_change(SignedRequest { request, approvals })))
        };
        let recover = |tip: &ChainTip| {
            let request = fixture::recovery_request(tip, TimeMs::ZERO, Slot(1));
            let approvals = Vec::new();
            fixture::recovery_block(tip, SignedRecovery { request, approvals }, 1, &fixture::node_key(1))
        };
        let four = [1, 2, 3, 4];
        assert!(halts(&four, |tip| fixture::next(tip, fixture::transactions_of(Vec::new()))));
        assert!(halts(&four, |tip| change(tip, &four)));
        assert!(!halts(&four, |tip| change(tip, &[1, 2, 3])));
        assert!(!halts(&four, recover) && !halts(&[1], recover));
    }
}
