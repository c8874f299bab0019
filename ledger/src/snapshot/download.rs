//! Keeps a store in the making, beside the one that a node has: what arrived of headers, chunks and blocks, and what is
//! wanted next.
//!
//! Invariants: everything that was judged is kept in the folder, so that after any end of the process only the rest is
//! fetched; chunks are kept by their hash, whoever's manifest listed them; nothing here touches the node's own store
//! before `install`. Leaves whom to ask to the node.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height};
use quipu_crypto::key::PublicKey;

use super::backfill::{Past, expect_block, header};
use super::chunk::Chunk;
use super::{ArrivalError, Deceit, failed};
use crate::block::Block;
use crate::execute::replay_boundary;
use crate::rules::ChainTip;
use crate::store::{BlockDamage, Executor, Gap, LogChange, Store, StoreError, StoreOptions};
use crate::sync::{HeaderRun, PastBlock, SignedManifest};

/// The store in the making.
const STORE: &str = "store";
/// The manifest whose chunks are fetched.
const MANIFEST: &str = "manifest";
/// The chunks.
const CHUNKS: &str = "chunks";

/// What is to be fetched next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// A manifest, from anybody.
    Manifest,
    /// The chunk with this hash.
    Chunk(Hash),
    /// The headers from this height on.
    Headers(Height),
    /// The blocks from the second height down to the first, with their results.
    Blocks(Height, Height),
    /// Nothing: [`Arrival::assemble`] it.
    Nothing,
}

/// A store in the making. What is fetched, in this order:
///
/// 1. a *state image*: the state after some height, in chunks, with a manifest that its sender has signed;
/// 2. the *headers* of the whole chain, in runs that end under a certificate each, by a membership that is followed
///    from genesis on, up to one that names what came of the image's height or of a later one;
/// 3. the *blocks* of the time in which transactions are remembered, with their results: of them the replay memory is
///    made anew;
/// 4. then [`Self::assemble`] executes what follows on the image and compares, and [`Self::install`] puts the new store
///    in the place of the old one. What lies below, the node fetches while it takes part already ([`Past`]).
pub struct Arrival {
    dir: PathBuf,
    store: Store,
    tip: ChainTip,
    manifest: Option<SignedManifest>,
    /// Of its chunks, those that are not here.
    missing: BTreeSet<Hash>,
    past: Past,
    /// Executed height of the node's own store, on which this one builds.
    base: Height,
    /// What the node knows to be committed: the new store has to reach as far.
    committed: Height,
    /// How long a transaction may be remembered after its block, by the membership that allows most, ms.
    memory_ms: u64,
}

impl Arrival {
    /// Goes on in `dir`, or begins there, for the node whose store is `own`.
    ///
    /// # Errors
    /// Where a store or a file fails.
    pub fn open(dir: &Path, own: &Store, settings: &StoreOptions) -> Result<Self, ArrivalError> {
        let place = dir.join(STORE);
        fs::create_dir_all(dir.join(CHUNKS)).map_err(failed(dir))?;
        let begun = Store::open_with(&place, settings).ok();
        let store = match begun.filter(|store| is_begun(store, own)) {
            Some(store) => store,
            None => begin(&place, own, settings)?,
        };
        let base = match store.gap() {
            Some(gap) => gap.first.previous().unwrap_or_default(),
            None => store.view()?.height(),
        };
        let mut arrival = Self {
            memory_ms: store.longest_memory()?,
            tip: chain_tip(&store, store.tip().height)?,
            past: Past::new(store.clone()),
            dir: dir.to_owned(),
            store,
            manifest: None,
            missing: BTreeSet::new(),
            base,
            committed: committed(own)?,
        };
        if let Ok(bytes) = fs::read(dir.join(MANIFEST)) {
            arrival.manifest = SignedManifest::decode(&bytes).ok();
            arrival.look_for_chunks();
        }
        Ok(arrival)
    }

    /// The last header that is here.
    #[must_use]
    pub fn tip(&self) -> BlockId {
        self.tip.id()
    }

    /// The manifest in use.
    #[must_use]
    pub const fn manifest(&self) -> Option<&SignedManifest> {
        self.manifest.as_ref()
    }

    /// What is to be fetched next.
    ///
    /// # Errors
    /// Where the store fails.
    pub fn wanted(&self) -> Result<Wanted, ArrivalError> {
        let Some(image) = self.manifest.as_ref().map(|signed| signed.manifest.height) else {
            return Ok(Wanted::Manifest);
        };
        if let Some(hash) = self.missing.first() {
            return Ok(Wanted::Chunk(*hash));
        }
        // The image can be judged once a certified header names what came of its height or of a later one.
        let tip = self.tip.id().height;
        if self.tip.header().executed.height < image || tip <= self.base || tip < self.committed {
            return Ok(Wanted::Headers(tip.next()));
        }
        let named = self.tip.header().executed.height;
        let mut above = self.tip.id().height;
        while above > named.max(self.base) {
            if !self.store.has_body(above)? {
                return Ok(Wanted::Blocks(named.max(self.base).next(), above));
            }
            above = above.previous().unwrap_or_default();
        }
        match self.past.wanted() {
            Some((first, last)) if !self.remembers_enough(image)? => Ok(Wanted::Blocks(first, last)),
            _ => Ok(Wanted::Nothing),
        }
    }

    /// Takes the headers that follow on the tip.
    ///
    /// # Errors
    /// [`Deceit::Headers`] where they do not, or are not final.
    pub fn add_headers(&mut self, run: HeaderRun) -> Result<(), ArrivalError> {
        let judged = run.judge(&self.tip, &self.store).map_err(Deceit::from)?;
        let (tip, links) = (judged.tip.id(), &judged.links);
        self.store.append_headers(links, &judged.certificate, tip)?;
        self.tip = judged.tip;
        self.memory_ms = self.store.longest_memory()?;
        self.past.forget();
        let last = self.tip.header().executed;
        let first = self.base.next();
        self.store
            .set_gap((last.height >= first).then_some(Gap { first, last }))?;
        Ok(())
    }

    /// Begins with an image that `sender` offers. Chunks that are here already count.
    ///
    /// # Errors
    /// [`Deceit::Manifest`] where it is not one of this network, signed by whoever sent it: under a key that belongs to
    /// nobody one could lie again and again.
    pub fn add_manifest(&mut self, signed: SignedManifest, sender: &PublicKey) -> Result<(), ArrivalError> {
        let is_own = signed.signer == *sender && signed.is_signed();
        if signed.manifest.network != self.store.network() || !is_own {
            return Err(Deceit::Manifest.into());
        }
        let path = self.dir.join(MANIFEST);
        write(&path, &signed.encode())?;
        self.manifest = Some(signed);
        self.look_for_chunks();
        Ok(())
    }

    /// Takes the bytes of a chunk.
    ///
    /// # Errors
    /// [`Deceit::Chunk`] where they do not have that hash.
    pub fn add_chunk(&mut self, hash: Hash, bytes: &[u8]) -> Result<(), ArrivalError> {
        if Chunk::hash(bytes) != hash {
            return Err(Deceit::Chunk(hash).into());
        }
        write(&self.chunk_file(hash), bytes)?;
        self.missing.remove(&hash);
        Ok(())
    }

    /// Takes blocks, from the upper end of the range that was wanted down.
    ///
    /// # Errors
    /// [`Deceit::Block`] or [`Deceit::Results`] where the chain has others.
    pub fn add_blocks(&mut self, past: Vec<PastBlock>) -> Result<(), ArrivalError> {
        let Wanted::Blocks(first, last) = self.wanted()? else {
            return Ok(());
        };
        if last <= self.tip.header().executed.height {
            return self.past.add(past);
        }
        let mut blocks = Vec::new();
        let mut height = last;
        for PastBlock { block, .. } in past {
            if height < first {
                break;
            }
            blocks.push(expect_block(&self.store, height, &block)?);
            height = height.previous().unwrap_or_default();
        }
        Ok(self.store.put_bodies(&blocks)?)
    }

    /// Forgets what waits for its judgement: what follows comes from somebody else.
    pub fn forget_pending(&mut self) {
        self.past.forget();
    }

    /// Takes the place of the node's own store, in `data`; both must be open nowhere else. `beside` are the files that
    /// lie there and are not the store's.
    ///
    /// # Errors
    /// [`ArrivalError::Conflict`]; or where a file fails: then the node has the old store or the new one.
    pub fn install(self, own: Store, data: &Path, beside: &[&str]) -> Result<(), ArrivalError> {
        let committed = committed(&own)?;
        if self.store.block_id(committed)? != own.block_id(committed)? {
            return Err(ArrivalError::Conflict(committed));
        }
        self.store.take_promises(&own)?;
        self.store.flush()?;
        let Self { dir, store, past, .. } = self;
        drop((store, past, own));
        super::install::exchange(&dir.join(STORE), data, beside)?;
        fs::remove_dir_all(&dir).map_err(failed(&dir))
    }

    /// Bytes that are free for all of it.
    ///
    /// # Errors
    /// Where the file system does not answer.
    pub fn free_space(&self) -> Result<u64, StoreError> {
        self.store.free_space()
    }

    /// How many chunks the image has, and how many of them are missing.
    #[must_use]
    pub fn chunks(&self) -> (usize, usize) {
        let all = self.manifest.as_ref().map_or(0, |signed| signed.manifest.chunks.len());
        (all, self.missing.len())
    }

    /// Begins with another manifest, which is wanted next; chunks that both have in common stay.
    ///
    /// # Errors
    /// Where its file cannot be removed.
    pub fn forget_manifest(&mut self) -> Result<(), ArrivalError> {
        let path = self.dir.join(MANIFEST);
        fs::remove_file(&path).map_err(failed(&path))?;
        self.manifest = None;
        self.missing.clear();
        Ok(())
    }

    /// Removes all chunks that the manifest in use does not list: liars may have listed them, and they take room.
    ///
    /// # Errors
    /// Where their folder fails.
    pub fn forget_other_chunks(&self) -> Result<(), ArrivalError> {
        let listed = self.manifest.iter().flat_map(|signed| &signed.manifest.chunks);
        let listed: BTreeSet<PathBuf> = listed.map(|hash| self.chunk_file(*hash)).collect();
        let chunks = self.dir.join(CHUNKS);
        for entry in fs::read_dir(&chunks).map_err(failed(&chunks))? {
            let path = entry.map_err(failed(&chunks))?.path();
            if !listed.contains(&path) {
                fs::remove_file(&path).map_err(failed(&path))?;
            }
        }
        Ok(())
    }

    /// Begins the store in the making anew, on the node's own one.
    pub(super) fn begin_anew(self, own: &Store, settings: &StoreOptions) -> Result<Self, ArrivalError> {
        let Self { dir, store, past, .. } = self;
        drop((store, past));
        let place = dir.join(STORE);
        fs::remove_dir_all(&place).map_err(failed(&place))?;
        Self::open(&dir, own, settings)
    }

    pub(super) const fn store(&self) -> &Store {
        &self.store
    }

    pub(super) fn chunk_file(&self, hash: Hash) -> PathBuf {
        self.dir.join(CHUNKS).join(hash.to_string())
    }

    fn look_for_chunks(&mut self) {
        let listed = self.manifest.iter().flat_map(|signed| &signed.manifest.chunks);
        let missing = listed.filter(|hash| !self.chunk_file(**hash).exists());
        self.missing = missing.copied().collect();
    }

    /// Whether all blocks are here whose transactions may still be remembered after `image`, and what came of that.
    fn remembers_enough(&self, image: Height) -> Result<bool, StoreError> {
        match self.store.gap() {
            Some(gap) => Ok(gap.last.height < image && self.is_forgotten(gap.last.height, image)?),
            None => Ok(true),
        }
    }

    /// Whether nothing of the block at `height` is in the replay memory after `image` any more.
    pub(super) fn is_forgotten(&self, height: Height, image: Height) -> Result<bool, StoreError> {
        let latest = header(&self.store, height)?.time.plus(self.memory_ms);
        Ok(latest <= replay_boundary(header(&self.store, image)?.time))
    }
}

/// What the node of a store knows to be committed, of what it has.
pub(super) fn committed(own: &Store) -> Result<Height, StoreError> {
    Ok(own.commit_hint()?.min(own.tip().height))
}

/// Whether `store` was begun for the node of `own`, and is further. After a kill it may be the one instead that a new
/// one has taken the place of: nobody has shown the end of that to be final.
fn is_begun(store: &Store, own: &Store) -> bool {
    let tip = store.tip();
    let certificate = store.certificate(tip.height).ok().flatten();
    let same = (store.network(), store.incarnation()) == (own.network(), own.incarnation());
    same && tip.height > own.tip().height && certificate.is_some_and(|certificate| certificate.hash == tip.hash)
}

/// A store that begins as a copy of the node's own one, up to what that has executed. Where that has a gap itself, the
/// copy begins at block 0: there is never more than one gap.
fn begin(place: &Path, own: &Store, settings: &StoreOptions) -> Result<Store, ArrivalError> {
    if place.exists() {
        fs::remove_dir_all(place).map_err(failed(place))?;
    }
    let store = if own.gap().is_some() {
        let genesis = block(own, Height::ZERO)?;
        Store::create_with(place, own.network(), &genesis, own.incarnation(), settings)?
    } else {
        own.checkpoint(place)?;
        Store::open_with(place, settings)?
    };
    let executed = Executor::open(&store)?.executed().height;
    let from = executed.next();
    store.write_log(&[LogChange::Truncate { from }], true)?;
    // What is derived has no log: without this, a kill would take block 0's records back, and nobody makes them again.
    store.flush()?;
    Ok(store)
}

/// The chain of a store up to `height`.
pub(super) fn chain_tip(store: &Store, height: Height) -> Result<ChainTip, ArrivalError> {
    let header = header(store, height)?;
    let in_force = block(store, header.membership)?;
    let hash = header.hash();
    let restored = ChainTip::restore(header, hash, store.frontier_to(height)?, &in_force);
    let damage = BlockDamage::NoMembership;
    Ok(restored.map_err(|_| StoreError::DamagedBlock { height, damage })?)
}

pub(super) fn block(store: &Store, height: Height) -> Result<Block, StoreError> {
    let damage = BlockDamage::NoHeader;
    store.block(height)?.ok_or(StoreError::DamagedBlock { height, damage })
}

/// Writes a file so that it is there whole or not at all.
fn write(path: &Path, bytes: &[u8]) -> Result<(), ArrivalError> {
    let draft = path.with_extension("new");
    let _leftover = fs::remove_file(&draft);
    let write = || {
        let mut file = fs::File::create(&draft)?;
        file.write_all(bytes)?;
        file.sync_data()?;
        fs::rename(&draft, path)
    };
    write().map_err(failed(path))
}
