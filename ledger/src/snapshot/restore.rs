//! Keeps how what has arrived becomes a store that a node can go on with: the state of the chunks, the replay memory of
//! the blocks, and then execution as always, up to the end of what is certified.
//!
//! Invariant: at the first height from the image on whose result a certified header names, the own result is compared
//! with it; before that nothing leaves this file as true. Done again after any end of the process, it ends the same.

use std::fs;
use std::io::{self, ErrorKind};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_crypto::lthash::LatticeHash;
use quipu_crypto::merkle::Frontier;

use super::backfill::header;
use super::chunk::Chunk;
use super::download::{Arrival, block};
use super::{ArrivalError, Deceit, failed};
use crate::block::Executed;
use crate::execute::{Remembered, replay_boundary};
use crate::journal::{Entry, Journal};
use crate::result::{Outcome, Reason};
use crate::store::{Executor, Store, StoreError, StoreOptions, Workers};
use crate::sync::{Manifest, SignedManifest};

/// What came of putting everything together.
pub enum Assembled {
    /// The store is complete, up to its last block.
    Whole(Arrival),
    /// The signer of the manifest has lied, and another manifest is wanted.
    Deceived(Arrival, Box<SignedManifest>, Deceit),
}

impl Arrival {
    /// Makes the state of the image, executes what follows on it, and compares. `own` is the node's own store.
    ///
    /// # Errors
    /// Where a store or a file fails.
    pub fn assemble(
        mut self,
        own: &Store,
        settings: &StoreOptions,
        workers: Workers,
    ) -> Result<Assembled, ArrivalError> {
        let Some(signed) = self.manifest().cloned().map(Box::new) else {
            return Ok(Assembled::Whole(self));
        };
        let manifest = &signed.manifest;
        if header(self.store(), manifest.height)?.hash() != manifest.block {
            let deceit = Deceit::History(manifest.height);
            self.forget_manifest()?;
            return Ok(Assembled::Deceived(self, signed, deceit));
        }
        let deceit = Deceit::State(manifest.height);
        let named = first_named(self.store(), manifest.height)?;
        match self.load(manifest)? {
            Some((executed, lattice)) if named.height > executed.height || named == executed => {
                // Only now: of a state that a header refutes no record stays behind.
                self.store().begin_at(executed, &lattice)?;
            }
            _ => {
                self.forget_manifest()?;
                return Ok(Assembled::Deceived(self, signed, deceit));
            }
        }
        let mut executor = Executor::open_with(self.store(), workers)?;
        let is_true = match self.execute_to(&mut executor, named.height) {
            Ok(()) => executor.executed() == named,
            // Records that do not fit each other are as they came: what the disk spoils fails a checksum before.
            Err(StoreError::DamagedRecord { .. }) => false,
            Err(error) => return Err(error.into()),
        };
        if !is_true {
            drop(executor);
            // What was derived from the false state goes with it.
            let mut arrival = self.begin_anew(own, settings)?;
            arrival.forget_manifest()?;
            return Ok(Assembled::Deceived(arrival, signed, deceit));
        }
        self.execute_to(&mut executor, self.tip().height)?;
        drop(executor);
        self.store().flush()?;
        Ok(Assembled::Whole(self))
    }

    fn execute_to(&self, executor: &mut Executor, last: Height) -> Result<(), StoreError> {
        while executor.executed().height < last {
            executor.execute(&block(self.store(), executor.executed().height.next())?)?;
        }
        Ok(())
    }

    /// Loads the chunks and makes the replay memory; answers with the quadruple after the image's height and the sum
    /// behind it, or `None` where the chunks are not what a state is made of.
    fn load(&self, manifest: &Manifest) -> Result<Option<(Executed, LatticeHash)>, ArrivalError> {
        let store = self.store();
        store.clear_state()?;
        let (mut lattice, mut last) = (LatticeHash::new(), None);
        let digesting = header(store, Height::ZERO)?.digesting();
        let (state, journal) = manifest.parts();
        for hash in state {
            let bytes = self.chunk(*hash)?;
            let Ok(records) = Chunk::decode(&bytes) else {
                return Ok(None);
            };
            // Keys in order, or one could stand there twice and count twice.
            if records.first().map(|(key, _)| key) <= last.as_ref() {
                return Ok(None);
            }
            for (key, stored) in &records {
                lattice.add_element(&digesting.element(key, stored.as_ref()));
            }
            store.put_state(&records)?;
            last = records.into_iter().next_back().map(|(key, _)| key);
        }
        let Some(state_root) = self.load_journal(journal, manifest.height)? else {
            return Ok(None);
        };
        self.remember(manifest.height)?;
        let executed = Executed {
            height: manifest.height,
            state_digest: lattice.digest(),
            results_chain: store.executed_at(manifest.height)?.unwrap_or_default().results_chain,
            state_root,
        };
        Ok(Some((executed, lattice)))
    }

    /// The bytes of a chunk. They were right when they came: where they are not now, this disk is wrong; nobody is to
    /// blame for it.
    fn chunk(&self, hash: Hash) -> Result<Vec<u8>, ArrivalError> {
        let path = self.chunk_file(hash);
        let bytes = fs::read(&path).map_err(failed(&path))?;
        if Chunk::hash(&bytes) != hash {
            fs::remove_file(&path).map_err(failed(&path))?;
            return Err(failed(&path)(io::Error::new(ErrorKind::InvalidData, "it is damaged")));
        }
        Ok(bytes)
    }

    /// Makes the state journal of its entries: everything else of it follows from them. Gives what stands for it.
    fn load_journal(&self, chunks: &[Hash], height: Height) -> Result<Option<Hash>, ArrivalError> {
        let mut journal = Journal::restore(Vec::new(), Frontier::new());
        for hash in chunks {
            let Ok(entries) = Chunk::decode_entries(&self.chunk(*hash)?) else {
                return Ok(None);
            };
            let follow = entries
                .iter()
                .map(|(index, _)| *index)
                .eq((journal.size()..).take(entries.len()));
            if !follow {
                return Ok(None);
            }
            let entries: Vec<Entry> = entries.into_iter().map(|(_, entry)| entry).collect();
            self.store().put_entries(&mut journal, &entries)?;
        }
        let genesis = block(self.store(), Height::ZERO)?;
        let kept = genesis.membership().is_some_and(|first| first.parameters.state_proofs);
        Ok(match (kept, height) {
            (false, _) => (journal.size() == 0).then_some(Hash::ZERO),
            // No header names this one, but it is the same in every network.
            (true, Height::ZERO) => (journal.root() == Journal::default().root()).then_some(Hash::ZERO),
            (true, _) => Some(journal.root()),
        })
    }

    /// Makes the replay memory as it is after `image`, of the blocks before it.
    fn remember(&self, image: Height) -> Result<(), ArrivalError> {
        let store = self.store();
        let boundary = replay_boundary(header(store, image)?.time);
        let mut at = Some(image);
        while let Some(height) = at {
            if self.is_forgotten(height, image)? {
                break;
            }
            let results = store.view()?.results(height)?;
            let outcomes = results.map(|results| results.outcomes).unwrap_or_default();
            let block = block(store, height)?;
            let known = block.transactions().iter().zip(&outcomes);
            let known =
                known.filter(|(_, outcome)| !matches!(outcome, Outcome::Failed(Reason::Expired | Reason::Duplicate)));
            let entries = known.map(|(transaction, _)| Remembered::of(transaction));
            let entries: Vec<Remembered> = entries.filter(|entry| entry.expires_at > boundary).collect();
            store.put_recent(&entries)?;
            at = height.previous();
        }
        Ok(())
    }
}

/// The first quadruple of `height` or a later one that a header names.
fn first_named(store: &Store, height: Height) -> Result<Executed, StoreError> {
    let mut at = height.next();
    loop {
        let named = header(store, at)?.executed;
        if named.height >= height {
            return Ok(named);
        }
        at = at.next();
    }
}
