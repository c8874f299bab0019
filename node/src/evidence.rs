//! Evidence of misbehaviour by other nodes, saved as files in the node directory.
//!
//! The offender is named in the log and in the node's status. The node keeps running, because a single Byzantine peer
//! must not be able to stop it. The equivocation detector finds the candidates. A certified fork or execution
//! divergence can halt the node, and is saved under another name.
//!
//! Invariants: an `evidence-*` file is written only if anyone with the genesis file can verify it. Evidence of an
//! invalid snapshot also needs a copy of the chain. There is at most one such file per node and kind of misbehaviour,
//! so an offender cannot fill the disk. Candidates that are not yet proven are lost on restart.

pub mod divergence;
pub mod equivocation;
pub mod fork;

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, fs, io, thread};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use quipu_client::protocol::MisbehavingNode;
use quipu_crypto::id::{Height, Slot};
use quipu_ledger::atomic_file::{self, WriteOptions};
use quipu_ledger::block::Block;
use quipu_ledger::evidence::{Evidence, HaltProof, Misbehaviour, Offence, SignedHeader, VerifiedEvidence};
use quipu_ledger::rules::Ancestors;
use quipu_ledger::store::{Store, StoreError};
use quipu_ledger::sync::SignedManifest;

#[doc(hidden)]
pub use crate::compat::in_evidence::*;
use crate::diagnostics::peer_names;
use crate::evidence::equivocation::EvidenceCandidate;
use crate::telemetry::status::SharedStatus;

const TASK: &str = "evidence";
/// How often the thread checks whether a quorum has certified a result that contradicts a pending header.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for such a certificate. It normally comes soon after a new leader is elected, whose blocks carry
/// the correct execution commitment.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(600);
/// The maximum number of headers that wait for a certificate.
const MAX_PENDING_HEADERS: usize = 16;
/// The prefix of evidence file names.
const PREFIX: &str = "evidence-";
/// The suffix of a file that holds the signed manifest of an invalid snapshot.
const INVALID_SNAPSHOT_SUFFIX: &str = "false_image";

/// The evidence files of a node, and the candidates that are waiting for proof.
pub struct EvidenceFiles {
    store: Store,
    dir: PathBuf,
    /// Proven misbehaviour, by offender and kind.
    proven: BTreeMap<(Slot, &'static str), MisbehavingNode>,
    /// Headers with a wrong execution result that no certificate contradicts yet.
    pending: VecDeque<(SignedHeader, Instant)>,
}

impl EvidenceFiles {
    /// Loads the evidence files from the node directory, which is the parent of the store's directory.
    #[must_use]
    pub fn open(store: Store) -> Self {
        let dir = evidence_dir(&store);
        let mut files = Self { store, dir, proven: BTreeMap::new(), pending: VecDeque::new() };
        if let Ok(Some(genesis)) = files.store.block(Height::ZERO) {
            files.load_files(&genesis);
        }
        files
    }

    /// Reads and verifies the files written by earlier runs.
    fn load_files(&mut self, genesis: &Block) {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        for path in entries.map(|entry| entry.path()).filter(|path| is_evidence(path)) {
            let verified = fs::read(&path).ok().and_then(|bytes| {
                let evidence = Evidence::decode(&bytes).ok();
                let proven = evidence.and_then(|evidence| evidence.verify(genesis).ok());
                proven.or_else(|| self.snapshot_signer(&bytes))
            });
            match verified {
                Some(verified) => self.record_offender(&verified, &path),
                None => {
                    tracing::warn!(path = %path.display(),
                        "ignoring a file that is named like evidence but is not valid evidence");
                }
            }
        }
    }

    /// Returns the signer of a snapshot manifest that this node found to be invalid during state sync.
    fn snapshot_signer(&self, bytes: &[u8]) -> Option<VerifiedEvidence> {
        let signed = SignedManifest::decode(bytes).ok()?;
        let last = self.store.header(self.store.tip().height).ok()??;
        let membership = Ancestors::membership(&self.store, last.membership)?;
        signed.accuse(&membership)
    }

    fn record_offender(&mut self, verified: &VerifiedEvidence, path: &Path) {
        let accused =
            MisbehavingNode { slot: verified.slot, lie: verified.to_string(), file: path.display().to_string() };
        self.proven.insert((verified.slot, verified.said.code()), accused);
    }

    /// Returns the nodes whose misbehaviour this node can prove.
    #[must_use]
    pub fn accused(&self) -> Vec<MisbehavingNode> {
        self.proven.values().cloned().collect()
    }

    /// Examines a candidate and saves it if it is proof. Returns the verified evidence if it is new.
    ///
    /// # Errors
    /// Fails if the store cannot be read or the file cannot be written.
    pub fn examine(&mut self, candidate: EvidenceCandidate) -> Result<Option<VerifiedEvidence>, EvidenceFilesError> {
        match candidate {
            EvidenceCandidate::Lie(misbehaviour) => self.save_if_new(*misbehaviour),
            EvidenceCandidate::Block(received) => {
                let local = self.store.block(received.header.height)?;
                let local = local.as_ref().and_then(SignedHeader::of);
                local
                    .and_then(|local| Misbehaviour::in_headers(local, *received))
                    .map_or(Ok(None), |misbehaviour| self.save_if_new(misbehaviour))
            }
            EvidenceCandidate::Result(header) => {
                self.pending.push_back((*header, Instant::now()));
                if self.pending.len() > MAX_PENDING_HEADERS {
                    self.pending.pop_front();
                }
                Ok(None)
            }
        }
    }

    /// Rechecks the pending headers against the certificates now in the store, and returns the new evidence.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a file cannot be written.
    pub fn recheck_pending(&mut self) -> Result<Vec<VerifiedEvidence>, EvidenceFilesError> {
        let mut new_evidence = Vec::new();
        for _ in 0..self.pending.len() {
            let Some((header, since)) = self.pending.pop_front() else {
                break;
            };
            match self.store.false_result(header.clone())? {
                Some(misbehaviour) => {
                    let saved = self.save_if_new(misbehaviour);
                    new_evidence.extend(saved.inspect_err(|_| self.pending.push_back((header, since)))?);
                }
                None if since.elapsed() < CERTIFICATE_TIMEOUT => self.pending.push_back((header, since)),
                None => {}
            }
        }
        Ok(new_evidence)
    }

    fn save_if_new(&mut self, misbehaviour: Misbehaviour) -> Result<Option<VerifiedEvidence>, EvidenceFilesError> {
        let Some(genesis) = self.store.header(Height::ZERO)? else {
            return Ok(None);
        };
        // Skip known misbehaviour early, so that repeating it causes little work.
        let is_known = |offence: Offence| self.proven.contains_key(&(misbehaviour.by, offence.code()));
        if misbehaviour.check_conflict(genesis.network).map_or(true, is_known) {
            return Ok(None);
        }
        let Some((evidence, verified)) = self.store.evidence(misbehaviour)? else {
            return Ok(None);
        };
        let path = self.dir.join(format!("{PREFIX}{}-{}", verified.slot, verified.said.code()));
        atomic_file::write(&path, &evidence.encode(), WriteOptions::default())
            .map_err(|source| EvidenceFilesError::File { path: path.clone(), source })?;
        tracing::error!(slot = %verified.slot, peer_name = peer_names::get(verified.slot), file = %path.display(),
            "{verified}. No honest node does this; anyone with the genesis file can verify the evidence file");
        self.record_offender(&verified, &path);
        Ok(Some(verified))
    }

    /// Runs the evidence thread until every sender of candidates is dropped.
    pub fn run(mut self, candidates: &Receiver<EvidenceCandidate>, status: &Arc<SharedStatus>) {
        let mut recheck_at = Instant::now();
        loop {
            status.set(|node| node.accused = self.accused());
            let candidate = match receive_until_recheck(candidates, &mut recheck_at) {
                Ok(candidate) => Some(candidate),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            while let Some(backoff) = self.attempt(candidate.clone()) {
                thread::sleep(backoff);
            }
        }
    }

    /// Examines `candidate`, or else the pending headers. If a proof cannot be written, returns how long to wait before
    /// trying again. A candidate that cannot be checked is dropped, so that it does not hold up the others.
    fn attempt(&mut self, candidate: Option<EvidenceCandidate>) -> Option<Duration> {
        let result = match candidate {
            Some(candidate) => self.examine(candidate).map(drop),
            None => self.recheck_pending().map(drop),
        };
        let tasks = self.store.tasks();
        match result {
            Ok(()) | Err(EvidenceFilesError::Store(StoreError::NotHere { .. })) => tasks.succeeded(TASK),
            Err(error @ EvidenceFilesError::Store(_)) => _ = tasks.failed(TASK, &error),
            Err(error) => return Some(tasks.failed(TASK, &error)),
        }
        None
    }
}

/// Waits for a candidate. Times out when `recheck_at` is reached, even if candidates are waiting, and sets the next
/// time.
fn receive_until_recheck<T>(candidates: &Receiver<T>, recheck_at: &mut Instant) -> Result<T, RecvTimeoutError> {
    let now = Instant::now();
    let received = match recheck_at.checked_duration_since(now) {
        Some(left) if !left.is_zero() => candidates.recv_timeout(left),
        _ => Err(RecvTimeoutError::Timeout),
    };
    received.inspect_err(|_| *recheck_at = Instant::now().checked_add(RECHECK_INTERVAL).unwrap_or(now))
}

/// An error while saving evidence.
#[derive(Debug, thiserror::Error)]
pub enum EvidenceFilesError {
    /// The store could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The evidence file could not be written.
    #[error("{}: {source}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// Returns the node directory. Evidence is kept outside the store's directory, which may be copied or replaced.
pub(crate) fn evidence_dir(store: &Store) -> PathBuf {
    store.dir().parent().unwrap_or_else(|| store.dir()).to_owned()
}

fn is_evidence(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    name.is_some_and(|name| name.starts_with(PREFIX) && !name.ends_with(".new"))
}

/// Saves the manifest of an invalid snapshot, signed by the node in slot `by`.
pub(crate) fn save_invalid_snapshot(dir: &Path, by: Slot, signed: &SignedManifest) -> Result<(), EvidenceFilesError> {
    let path = dir.join(format!("{PREFIX}{by}-{INVALID_SNAPSHOT_SUFFIX}"));
    atomic_file::write(&path, &signed.encode(), WriteOptions::default())
        .map_err(|source| EvidenceFilesError::File { path: path.clone(), source })?;
    tracing::error!(slot = %by, peer_name = peer_names::get(by), file = %path.display(),
        "saved evidence of an invalid snapshot; anyone with a copy of the chain can verify it");
    Ok(())
}

/// Saves a proof of why this node halts, and returns a sentence that says where it is. If the node lacks the data for a
/// proof, it saves the `Debug` output of `conflict` instead, for a person to read.
pub(crate) fn save_halt_proof(
    store: &Store,
    name: &str,
    proof: Result<Option<HaltProof>, StoreError>,
    conflict: &dyn fmt::Debug,
) -> String {
    let path = evidence_dir(store).join(name);
    let (path, bytes, usage) = match proof {
        Ok(Some(overruled)) => (path, overruled.encode(), "can be checked with `quipu evidence verify`".to_owned()),
        other => {
            let reason = other.err().map_or_else(
                || "the certified branch does not extend a block that this node has".to_owned(),
                |error| error.to_string(),
            );
            let text = format!("{conflict:#?}\n").into_bytes();
            (path.with_extension("txt"), text, format!("describes the conflict, but is not a proof: {reason}"))
        }
    };
    // The proof and its description share one temporary file, so that either write removes a leftover of the other.
    let temporary = path.with_extension("new");
    let options = WriteOptions { temporary: Some(&temporary), ..WriteOptions::default() };
    match atomic_file::write(&path, &bytes, options) {
        Ok(()) => format!("The file {} {usage}", path.display()),
        Err(error) => format!("The evidence could not be written: {error}. Details: {conflict:?}"),
    }
}

#[cfg(test)]
mod tests {
    use quipu_ledger::block::{Body, Header, Items};

    use super::*;
    use crate::network::tests::key;
    use crate::sync::peer_set::tests::chain::Chain;

    #[test]
    fn a_proof_that_cannot_be_written_is_tried_again() {
        let chain = Chain::new();
        let last = chain.blocks.last().unwrap().header();
        let time = last.time.plus(1);
        let items = Items::Transactions(Vec::new());
        let certificate = None;
        let twin = quipu_ledger::rules::seal(Header { time, ..*last }, Body { items, certificate }, &key(1));
        let candidate = EvidenceCandidate::Block(Box::new(SignedHeader::of(&twin.unwrap()).unwrap()));
        let mut files = EvidenceFiles::open(chain.store.clone());
        files.dir.push("missing");
        let error = || chain.store.tasks().statuses()[TASK].error.clone();
        assert!(files.attempt(Some(candidate.clone())).is_some() && error().is_some());
        fs::create_dir(&files.dir).unwrap();
        assert_eq!((files.attempt(Some(candidate)), error()), (None, None));
        assert_eq!(files.accused().len(), 1);
    }

    /// Regression: only an idle second led to a recheck, so a node that kept misbehaving was never proven wrong.
    #[test]
    fn a_steady_stream_of_candidates_does_not_postpone_the_recheck() {
        let (sender, candidates) = crossbeam_channel::unbounded();
        sender.send(1).unwrap();
        let due = Instant::now();
        let mut recheck_at = due;
        assert_eq!(receive_until_recheck(&candidates, &mut recheck_at), Err(RecvTimeoutError::Timeout));
        assert!(recheck_at >= due + RECHECK_INTERVAL);

        let later = due + Duration::from_secs(3_600);
        recheck_at = later;
        assert_eq!(receive_until_recheck(&candidates, &mut recheck_at), Ok(1));
        assert_eq!(recheck_at, later);
    }
}
