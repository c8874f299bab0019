//! Keeps the evidence that a node has against others, in files of its directory: who lied is named in the log and in
//! the node's status, and the node goes on, for one liar must not stop it.
//!
//! Invariants: a file is written only when it convinces whoever has the genesis; one of each kind for each node, so a
//! liar fills no disk. What waits to be proven is dropped at a start. Leaves noticing to [`crate::evidence::equivocation`], and the
//! one lie at which a node must stop to [`crate::evidence::fork`].

pub mod divergence;
pub mod equivocation;
pub mod fork;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use quipu_client::protocol::Accused;
use quipu_crypto::id::{Height, Slot};
use quipu_ledger::block::Block;
use quipu_ledger::evidence::{Evidence, Guilty, Lie, Overruled, Said, SignedHeader};
use quipu_ledger::rules::Ancestors;
use quipu_ledger::store::{Store, StoreError};
use quipu_ledger::sync::SignedManifest;

use crate::evidence::equivocation::Suspicion;
use crate::telemetry::status::SharedStatus;

/// How often it looks whether a majority has certified the truth meanwhile.
const LOOK: Duration = Duration::from_secs(1);
/// How long it waits for that: the next leader names results soon, if there is one.
const PATIENCE: Duration = Duration::from_secs(600);
/// Headers that wait for it.
const MOST_WAITING: usize = 16;
/// What the names of its files begin with.
const PREFIX: &str = "evidence-";
/// What the name of one ends with that is the manifest of a false image of the state.
const IMAGE: &str = "false_image";

/// The files of a node.
pub struct Files {
    store: Store,
    dir: PathBuf,
    /// By node and kind of lie.
    known: BTreeMap<(Slot, &'static str), Accused>,
    /// False results that no certificate shows to be false yet.
    waiting: VecDeque<(SignedHeader, Instant)>,
}

impl Files {
    /// Those of the node whose store this is, in the directory around it.
    #[must_use]
    pub fn open(store: Store) -> Self {
        let dir = dir(&store);
        let mut files = Self {
            store,
            dir,
            known: BTreeMap::new(),
            waiting: VecDeque::new(),
        };
        if let Ok(Some(genesis)) = files.store.block(Height::ZERO) {
            files.read(&genesis);
        }
        files
    }

    /// What earlier runs have kept.
    fn read(&mut self, genesis: &Block) {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        for path in entries.map(|entry| entry.path()).filter(|path| is_evidence(path)) {
            let guilty = fs::read(&path).ok().and_then(|bytes| {
                let evidence = Evidence::decode(&bytes).ok();
                let proven = evidence.and_then(|evidence| evidence.verify(genesis).ok());
                proven.or_else(|| self.signer_of_image(&bytes))
            });
            match guilty {
                Some(guilty) => self.note(&guilty, &path),
                None => tracing::warn!(path = %path.display(), "this file is no evidence, whatever its name says"),
            }
        }
    }

    /// Whose word an image of the state is that this node found to be false when it was brought up.
    fn signer_of_image(&self, bytes: &[u8]) -> Option<Guilty> {
        let signed = SignedManifest::decode(bytes).ok()?;
        let last = self.store.header(self.store.tip().height).ok()??;
        let membership = Ancestors::membership(&self.store, last.membership)?;
        signed.accuse(&membership)
    }

    fn note(&mut self, guilty: &Guilty, path: &Path) {
        let accused = Accused {
            slot: guilty.slot,
            lie: guilty.to_string(),
            file: path.display().to_string(),
        };
        self.known.insert((guilty.slot, guilty.said.code()), accused);
    }

    /// Who has lied, as far as this node can prove it.
    #[must_use]
    pub fn accused(&self) -> Vec<Accused> {
        self.known.values().cloned().collect()
    }

    /// Looks into a suspicion; whom it proves guilty of something new.
    ///
    /// # Errors
    /// Where the store or the file fails.
    pub fn take(&mut self, suspicion: Suspicion) -> Result<Option<Guilty>, FilesError> {
        match suspicion {
            Suspicion::Lie(lie) => self.keep(*lie),
            Suspicion::Block(shown) => {
                let held = self.store.block(shown.header.height)?;
                let held = held.as_ref().and_then(SignedHeader::of);
                held.and_then(|held| Lie::in_headers(held, *shown))
                    .map_or(Ok(None), |lie| self.keep(lie))
            }
            Suspicion::Result(said) => {
                self.waiting.push_back((*said, Instant::now()));
                if self.waiting.len() > MOST_WAITING {
                    self.waiting.pop_front();
                }
                Ok(None)
            }
        }
    }

    /// Looks again at what no certificate has shown yet; whom one proves guilty now.
    ///
    /// # Errors
    /// Where the store or the file fails.
    pub fn look_again(&mut self) -> Result<Vec<Guilty>, FilesError> {
        let mut found = Vec::new();
        for (said, since) in std::mem::take(&mut self.waiting) {
            match self.store.false_result(said.clone())? {
                Some(lie) => found.extend(self.keep(lie)?),
                None if since.elapsed() < PATIENCE => self.waiting.push_back((said, since)),
                None => {}
            }
        }
        Ok(found)
    }

    fn keep(&mut self, lie: Lie) -> Result<Option<Guilty>, FilesError> {
        let Some(genesis) = self.store.header(Height::ZERO)? else {
            return Ok(None);
        };
        // Whoever repeats a lie keeps nobody busy.
        let is_known = |said: Said| self.known.contains_key(&(lie.by, said.code()));
        if lie.judge(genesis.network).map_or(true, is_known) {
            return Ok(None);
        }
        let Some((evidence, guilty)) = self.store.evidence(lie)? else {
            return Ok(None);
        };
        let path = self.dir.join(format!("{PREFIX}{}-{}", guilty.slot, guilty.said.code()));
        write(&path, &evidence.encode()).map_err(|source| FilesError::File {
            path: path.clone(),
            source,
        })?;
        tracing::error!(slot = %guilty.slot, file = %path.display(),
            "{guilty}. No honest node does that: the file proves it to everybody who has the genesis");
        self.note(&guilty, &path);
        Ok(Some(guilty))
    }

    /// Serves until whoever notices lies is gone.
    pub fn run(mut self, suspicions: &Receiver<Suspicion>, status: &Arc<SharedStatus>) {
        loop {
            status.set(|node| node.accused = self.accused());
            let looked = match suspicions.recv_timeout(LOOK) {
                Ok(suspicion) => self.take(suspicion).map(|_| ()),
                Err(RecvTimeoutError::Timeout) => self.look_again().map(|_| ()),
                Err(RecvTimeoutError::Disconnected) => return,
            };
            if let Err(error) = looked {
                tracing::error!(%error, "evidence could not be kept");
            }
        }
    }
}

/// Why evidence could not be kept.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    /// The store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The file.
    #[error("{}: {source}", path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
}

/// The directory of the node whose store this is: evidence lies beside the chain, which may be copied and replaced.
pub(crate) fn dir(store: &Store) -> PathBuf {
    store.dir().parent().unwrap_or_else(|| store.dir()).to_owned()
}

fn is_evidence(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    name.is_some_and(|name| name.starts_with(PREFIX) && !name.ends_with(".new"))
}

/// Keeps the manifest of a false image of the state, which the node in slot `by` has signed.
pub(crate) fn keep_image(dir: &Path, by: Slot, signed: &SignedManifest) -> Result<(), FilesError> {
    let path = dir.join(format!("{PREFIX}{by}-{IMAGE}"));
    write(&path, &signed.encode()).map_err(|source| FilesError::File {
        path: path.clone(),
        source,
    })?;
    tracing::error!(slot = %by, file = %path.display(), "the file shows that to everybody who has the chain");
    Ok(())
}

/// Keeps what proves to everybody why this node stops, and says where. `stop` is that in the program's own words: for
/// people alone, where this node does not have what it takes to prove it.
pub(crate) fn keep_overruled(
    store: &Store,
    name: &str,
    found: Result<Option<Overruled>, StoreError>,
    stop: &dyn fmt::Debug,
) -> String {
    let path = dir(store).join(name);
    let (path, bytes, use_of_it) = match found {
        Ok(Some(overruled)) => (path, overruled.encode(), "is for `quipu evidence verify`".to_owned()),
        other => {
            let why = other.err().map_or_else(
                || "what was signed does not follow on a block that is here".to_owned(),
                |error| error.to_string(),
            );
            let text = format!("{stop:#?}\n").into_bytes();
            (
                path.with_extension("txt"),
                text,
                format!("tells it, but proves nothing: {why}"),
            )
        }
    };
    match write(&path, &bytes) {
        Ok(()) => format!("The file {} {use_of_it}", path.display()),
        Err(error) => format!("The evidence could not be written: {error}; it is {stop:?}"),
    }
}

/// Writes a file that is there whole or not at all, also after a power cut.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let draft = path.with_extension("new");
    let _leftover = fs::remove_file(&draft);
    let mut file = File::create(&draft)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&draft, path)?;
    File::open(path.parent().unwrap_or(path))?.sync_all()
}
