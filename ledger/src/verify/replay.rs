//! Keeps the store into which a chain is executed again: thrown away afterwards, or kept as a node's data.
//!
//! Invariant: it holds nothing but blocks that were found good, in order, and what follows from them.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::path::Path;

use quipu_crypto::id::{Height, Incarnation};
use quipu_crypto::multiset_checksum::TallyKey;

use super::digest;
use super::report::{Finding, Kind, VerifyError};
use super::scratch::Checked;
use crate::block::{Block, Executed, Header};
use crate::certificate::Certificate;
use crate::store::{Counts, Executor, Known, LogChange, Store, StoreError, StoreOptions, Unread, Workers};

/// The store and who executes.
pub(super) struct Replay {
    pub(super) store: Store,
    executor: Executor,
    /// Quadruples from the height on that the last header named.
    known: VecDeque<Executed>,
    named: Height,
    /// Who verifies has the bodies elsewhere; a node needs them.
    keeps_bodies: bool,
    /// What was executed before this verification began: good blocks, so their signatures were checked.
    pub(super) checked: Checked,
}

impl Replay {
    /// In a scratch directory: goes on with what an earlier replay has left there, where that is sound and not beyond
    /// `last`, the height at which a copy is to be compared. Where none is, nobody asks for what execution never reads.
    pub(super) fn scratch(dir: &Path, genesis: &Block, last: Option<Height>) -> Result<Self, VerifyError> {
        let (dir, settings) = (dir.join("replay"), settings());
        if let Some(left) = Self::left(&dir, &settings, last) {
            return Ok(left);
        }
        remove(&dir)?;
        let unread = match last {
            Some(_) => {
                let key = TallyKey::draw().map_err(|error| VerifyError::Scratch(error.to_string()))?;
                Unread::Counted(Counts::new(key))
            }
            None => Unread::Dropped,
        };
        Self::new(&dir, genesis, Incarnation::default(), &settings, unread)
    }

    /// In a scratch directory, with every record.
    pub(super) fn whole(dir: &Path, genesis: &Block) -> Result<Self, VerifyError> {
        remove(dir)?;
        Self::new(dir, genesis, Incarnation::default(), &settings(), Unread::Stored)
    }

    /// What lies in `dir`. Its state must have the digest that later headers are compared with.
    fn left(dir: &Path, settings: &StoreOptions, last: Option<Height>) -> Option<Self> {
        let store = Store::open_with(dir, settings).ok()?;
        let executor = Executor::open_with(&store, Workers::new(0).ok()?).ok()?;
        let checked = executor.last();
        let lacks = last.is_some() && matches!(executor.unread(), Unread::Dropped);
        if lacks || last.is_some_and(|last| last < checked.height) {
            return None;
        }
        let genesis = store.header(Height::ZERO).ok()??;
        let digest = digest::of((&genesis, executor.membership()), |family| store.records(family));
        if digest.ok()?.ok()? != executor.executed().state_digest {
            return None;
        }
        let from = checked.height.next();
        store.write_log(&[LogChange::Truncate { from }], false).ok()?;
        let known = VecDeque::from([store.executed_at(Height::ZERO).ok()??]);
        Some(Self {
            store,
            executor,
            known,
            named: Height::ZERO,
            keeps_bodies: false,
            checked: Checked {
                height: checked.height,
                hash: checked.hash,
            },
        })
    }

    /// In a directory that becomes a node's.
    pub(super) fn kept(dir: &Path, genesis: &Block, incarnation: Incarnation) -> Result<Self, VerifyError> {
        let kept = Self::new(dir, genesis, incarnation, &StoreOptions::default(), Unread::Stored)?;
        Ok(Self {
            keeps_bodies: true,
            ..kept
        })
    }

    fn new(
        dir: &Path,
        genesis: &Block,
        incarnation: Incarnation,
        settings: &StoreOptions,
        unread: Unread,
    ) -> Result<Self, VerifyError> {
        let network = genesis.header().network;
        let store = Store::create_with(dir, network, genesis, incarnation, settings)
            .map_err(|error| VerifyError::Scratch(error.to_string()))?;
        let workers = Workers::new(0).map_err(|error| scratch(&error))?;
        let executor = Executor::open_to(&store, workers, unread).map_err(|error| scratch(&error))?;
        let known = VecDeque::from([executor.executed()]);
        Ok(Self {
            store,
            executor,
            known,
            named: Height::ZERO,
            keeps_bodies: false,
            checked: Checked {
                height: Height::ZERO,
                hash: genesis.hash(),
            },
        })
    }

    /// The records that execution reads again, and what was counted of the others, where they are not stored.
    pub(super) fn known(&mut self) -> Result<(Known<'_>, Option<&Counts>), VerifyError> {
        self.executor.known().map_err(|error| scratch(&error))
    }

    /// Executes blocks, and keeps the certificates of them; the findings are of headers that name another result.
    pub(super) fn execute(
        &mut self,
        blocks: &[Block],
        certificates: &[Certificate],
    ) -> Result<Vec<Finding>, VerifyError> {
        let new = |block: &&Block| block.header().height > self.checked.height;
        let new: Vec<Block> = blocks.iter().filter(new).cloned().collect();
        let appended = if self.keeps_bodies {
            let append = new.into_iter().map(LogChange::Append);
            let certify = certificates.iter().cloned().map(LogChange::Certify);
            self.store.write_log(&append.chain(certify).collect::<Vec<_>>(), false)
        } else {
            self.store.append_bare(&new)
        };
        appended.map_err(|error| scratch(&error))?;
        let mut findings = Vec::new();
        for block in blocks {
            let height = block.header().height;
            findings.extend(self.check_named(block.header()));
            let executed = if height > self.checked.height {
                self.executor.execute(block).map(|done| Some(done.executed))
            } else {
                self.store.executed_at(height)
            };
            self.known.extend(executed.map_err(|error| scratch(&error))?);
        }
        Ok(findings)
    }

    /// Ends a store that becomes a node's: all of it is on the disk then. Of others, [`Self::flush`] keeps what is to
    /// be kept.
    pub(super) fn finish(&mut self) -> Result<(), VerifyError> {
        if self.keeps_bodies { self.flush() } else { Ok(()) }
    }

    /// Brings all of it to the disk.
    pub(super) fn flush(&mut self) -> Result<(), VerifyError> {
        self.executor.settle().map_err(|error| scratch(&error))?;
        self.store.flush().map_err(|error| scratch(&error))
    }

    /// A repeated quadruple was judged when it was first named, and the rules let it repeat only byte for byte.
    fn check_named(&mut self, header: &Header) -> Option<Finding> {
        let named = header.executed;
        if named.height == self.named {
            return None;
        }
        self.named = named.height;
        while self.known.front().is_some_and(|known| known.height < named.height) {
            self.known.pop_front();
        }
        let known = self.known.front()?;
        let what = if known.state_digest != named.state_digest {
            "state digest"
        } else if known.results_chain != named.results_chain {
            "link of the results chain"
        } else if known == &named {
            return None;
        } else {
            "state root"
        };
        let detail = format!(
            "the {what} that it names for height {} is not what replaying gives",
            named.height
        );
        Some(Kind::WrongExecuted.at_height(header.height, detail))
    }
}

/// Few and large tables: they are read for a short while.
fn settings() -> StoreOptions {
    StoreOptions {
        block_cache: 64 * 1024 * 1024,
        write_buffers: 64 * 1024 * 1024,
        max_wal: 1024 * 1024 * 1024,
        ..StoreOptions::default()
    }
}

/// Removes what is left of a store, where anything is.
pub(super) fn remove(dir: &Path) -> Result<(), VerifyError> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(VerifyError::Scratch(error.to_string())),
        _ => Ok(()),
    }
}

fn scratch(error: &StoreError) -> VerifyError {
    VerifyError::Scratch(error.to_string())
}
