//! Construction of state proofs from a store.
//!
//! A proof is of one height, even while execution continues. The journal's trees are
//! rolled back to the executed height in the newest certified header, because only that root is signed. The proof is
//! checked against that root, so a damaged store causes an error and not a proof that fails at the verifier.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TimeMs};
use quipu_crypto::merkle::{self, InclusionProof, Tree};

use super::historical::{HistoricalEntry, HistoricalReader, first_entry_above};
use crate::encoding::codec;
use crate::encoding::limits::MAX_PROOF_ENTRIES;
use crate::proofs::journal::{JournalEntry, SUBTREE_ENTRIES, Subtree, subtree_of};
use crate::proofs::proof::{EntryInclusion, EntryValidity, PROOF_VERSION, ProofEntry, StateProof, StateQuery};
use crate::proofs::receipt::Certification;
use crate::storage::store::{ReadView, Store, StoreError};

/// A proof stops growing once its entries and values reach this many bytes.
const PAGE_BYTES: usize = 1024 * 1024;

/// The outcome of building a state proof.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AssembledProof {
    /// The proof was built.
    Proof(Box<StateProof>),
    /// The network was founded without state proofs.
    NoJournal,
    /// No certificate covers the requested state yet.
    NotCertified,
    /// The requested height has not been executed. Contains the last executed height.
    NotExecuted(Height),
    /// The key or its neighbours have changed too often since the requested height for the search to finish.
    TooLongAgo,
}

/// The state that a proof is to show.
#[derive(Clone, Copy)]
enum WantedState {
    /// The state after the block at this height.
    At(Height),
    /// The newest certified state, if it includes every transaction up to this height.
    Covering(Height),
}

impl Store {
    /// Builds a proof for at most `limit` keys of a query, as of the block at `at` or, if that is `None`, the latest
    /// state. `since` is the height of a block that the verifier already trusts.
    ///
    /// # Errors
    /// [`StoreError::NotHere`] if this node lacks the history for that height, or another error if a record is corrupt.
    pub fn prove_state(
        &self,
        query: StateQuery,
        at: Option<Height>,
        since: Option<Height>,
        limit: usize,
    ) -> Result<AssembledProof, StoreError> {
        let view = self.view()?;
        let wanted = at.map_or(WantedState::Covering(view.height()), WantedState::At);
        self.prove_wanted_state(view, query, wanted, since, limit)
    }

    /// Like [`Self::prove_state`], for the newest certified state, provided that it includes every transaction up to
    /// the block at `height`.
    ///
    /// While writes continue, the latest state is never certified. A caller that repeats this call with one `height`
    /// gets a proof as soon as the certificates have reached that block.
    ///
    /// # Errors
    /// As for [`Self::prove_state`].
    pub fn prove_state_covering(
        &self,
        query: StateQuery,
        height: Height,
        since: Option<Height>,
        limit: usize,
    ) -> Result<AssembledProof, StoreError> {
        self.prove_wanted_state(self.view()?, query, WantedState::Covering(height), since, limit)
    }

    fn prove_wanted_state(
        &self,
        view: ReadView<'_>,
        query: StateQuery,
        wanted: WantedState,
        since: Option<Height>,
        limit: usize,
    ) -> Result<AssembledProof, StoreError> {
        let executed = view.height();
        let (WantedState::At(needed) | WantedState::Covering(needed)) = wanted;
        if needed > executed {
            return Ok(AssembledProof::NotExecuted(executed));
        }
        if view.journal_size()? == 0 {
            return Ok(AssembledProof::NoJournal);
        }
        let certified = self.certified_to(executed)?.unwrap_or_default();
        let header = self.header(certified)?;
        let Some(header) = header.filter(|header| header.executed.height > Height::ZERO && Some(certified) >= since)
        else {
            return Ok(AssembledProof::NotCertified);
        };
        let newest = header.same_state_to();
        let height = match wanted {
            WantedState::At(at) if at <= newest => at,
            WantedState::Covering(last) if !self.has_transactions_above(newest, last)? => newest,
            WantedState::At(_) | WantedState::Covering(_) => return Ok(AssembledProof::NotCertified),
        };
        let root_height = header.executed.height;
        let certification = self.certification(certified, certified, since)?;
        let trees = JournalTrees::at_height(self, root_height)?;
        let total = view.journal_size()?;
        let builder = StateProofBuilder {
            reader: HistoricalReader::new(view, total, trees.size, height),
            trees,
            limit: limit.clamp(1, MAX_PROOF_ENTRIES.saturating_sub(1)),
        };
        let Some(entries) = builder.collect_entries(&query)? else {
            return Ok(AssembledProof::TooLongAgo);
        };
        let proof = builder.trees.build_proof(query, height, entries, certification);
        if let Err(error) = proof.verify_entries(&header.executed.state_root) {
            tracing::error!(%error, "the stored state does not match the certified state root; run `quipu verify` on this node");
            return Err(builder.reader.view.unprovable_error(&proof.question.start_key()));
        }
        Ok(AssembledProof::Proof(Box::new(proof)))
    }

    /// The time of the newest certified block that this node has executed, which is the block that a new proof would
    /// use.
    ///
    /// # Errors
    /// If the certificate or the header is corrupt.
    pub fn certified_time(&self) -> Result<Option<TimeMs>, StoreError> {
        let Some(certified) = self.certified_to(self.view()?.height())? else {
            return Ok(None);
        };
        Ok(self.header(certified)?.map(|header| header.time))
    }

    /// Whether a block above `height`, up to `last`, has transactions. The search stops at `height`, because readers
    /// that ask for fresh proofs can leave a long run of empty blocks below it.
    fn has_transactions_above(&self, height: Height, last: Height) -> Result<bool, StoreError> {
        for above in (height.next().get()..=last.get()).rev().map(Height) {
            if self.header(above)?.is_none_or(|header| header.has_transactions()) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// The journal's Merkle trees as they were at some height.
struct JournalTrees {
    size: u64,
    /// The upper part of the entry tree, whose leaves are the roots of the subtrees.
    subtree_roots: Tree,
    bits: Vec<[u8; 32]>,
    /// The Merkle tree over `bits`.
    bits_tree: Tree,
}

impl JournalTrees {
    fn at_height(store: &Store, height: Height) -> Result<Self, StoreError> {
        let (total, mut subtrees) =
            store.read_index(|index| Ok((index.trees().size(), index.trees().subtrees().to_vec())))?;
        // A view that is taken now has all of those entries.
        let view = &store.view()?;
        let size = first_entry_above(view, 0, total, height)?;
        // Undo the entries that were appended after `height`.
        for (bytes, index) in view.entries(size, total)?.iter().zip(size..) {
            let entry = JournalEntry::decode(bytes).ok();
            let before = entry.and_then(|entry| entry.supersedes).filter(|before| *before < size);
            for (index, active) in [(index, false)].into_iter().chain(before.map(|before| (before, true))) {
                let (number, within) = subtree_of(index);
                let subtree = usize::try_from(number).ok().and_then(|number| subtrees.get_mut(number));
                subtree.into_iter().for_each(|subtree| subtree.set_active(within, active));
            }
        }
        subtrees.truncate(usize::try_from(size.div_ceil(SUBTREE_ENTRIES)).unwrap_or(usize::MAX));
        let (last, open) = subtree_of(size);
        let mut roots: Vec<Hash> = subtrees.iter().map(|subtree| subtree.root).collect();
        if open > 0 {
            let leaves: Vec<Hash> = subtree_leaves(view, last, size)?;
            roots.pop();
            roots.push(merkle::root(&leaves));
        }
        let bits: Vec<[u8; 32]> = subtrees.iter().map(|subtree| subtree.bits).collect();
        Ok(Self {
            size,
            subtree_roots: Tree::new(roots),
            bits_tree: Tree::new(bits.iter().map(Subtree::leaf).collect()),
            bits,
        })
    }

    /// Builds the inclusion proof for the entry at `index`.
    fn prove_inclusion(
        &self,
        view: &ReadView<'_>,
        index: u64,
        entry: &JournalEntry,
    ) -> Result<EntryInclusion, StoreError> {
        let (number, within) = subtree_of(index);
        let below = merkle::prove_inclusion(&subtree_leaves(view, number, self.size)?, within);
        let above = usize::try_from(number).ok().and_then(|number| self.subtree_roots.prove(number));
        let path = [below, above].into_iter().flatten().flat_map(|proof| proof.path);
        Ok(EntryInclusion { entry: entry.encode(), index, path: path.collect() })
    }

    fn prove_validity(&self, view: &ReadView<'_>, found: &HistoricalEntry) -> Result<EntryValidity, StoreError> {
        if let Some(later) = found.superseded_by.filter(|later| *later < self.size) {
            return Ok(EntryValidity::Until(self.prove_inclusion(view, later, &view.entry(later)?)?));
        }
        let number = usize::try_from(subtree_of(found.index).0).unwrap_or(usize::MAX);
        let bits = self.bits.get(number).copied().unwrap_or_default();
        let path = self.bits_tree.prove(number).map_or_else(Vec::new, |proof: InclusionProof| proof.path);
        Ok(EntryValidity::Still { bits, path })
    }

    fn build_proof(
        &self,
        query: StateQuery,
        height: Height,
        entries: Vec<ProofEntry>,
        certification: Certification,
    ) -> StateProof {
        StateProof {
            version: PROOF_VERSION,
            question: query,
            height,
            size: self.size,
            bits: self.bits_tree.root(),
            shown: entries,
            certification,
        }
    }
}

/// The leaves of subtree `number` as of the time when the journal had `size` entries.
fn subtree_leaves(view: &ReadView<'_>, number: u64, size: u64) -> Result<Vec<Hash>, StoreError> {
    let from = number.saturating_mul(SUBTREE_ENTRIES);
    let to = from.saturating_add(SUBTREE_ENTRIES).min(size);
    Ok(view.entries(from, to)?.iter().map(|entry| JournalEntry::leaf(entry)).collect())
}

/// Collects the entries of one state proof.
struct StateProofBuilder<'s> {
    reader: HistoricalReader<'s>,
    trees: JournalTrees,
    limit: usize,
}

impl StateProofBuilder<'_> {
    /// The entries that cover the query, or `None` if finding even one would take more reads of the journal than a
    /// single proof is allowed.
    fn collect_entries(&self, query: &StateQuery) -> Result<Option<Vec<ProofEntry>>, StoreError> {
        let start_key = query.start_key();
        let deadline = self.reader.view.store().page_deadline();
        let is_single_key = matches!(query, StateQuery::Key(_));
        let Some(first) = self.reader.find(&start_key, !is_single_key)? else {
            return Ok(None);
        };
        let mut next = first.entry.link.next.clone();
        let mut entries = vec![self.prove_entry(&first, &start_key)?];
        let mut bytes = 0_usize;
        while let Some(key) = next.filter(|key| !is_single_key && query.matches_key(key)) {
            if entries.len() > self.limit || bytes >= PAGE_BYTES || (entries.len() > 1 && deadline.has_passed()) {
                break;
            }
            let Some(found) = self.reader.find(key.as_bytes(), true)? else {
                // A short page is still a valid proof, and the next page gets a new budget of steps.
                return Ok((entries.len() > 1).then_some(entries));
            };
            let entry = self.prove_entry(&found, &start_key)?;
            bytes = bytes.saturating_add(codec::encode(&entry).len());
            entries.push(entry);
            next = found.entry.link.next;
        }
        Ok(Some(entries))
    }

    /// Builds a proof entry with its Merkle paths. The value is included if the key is `start_key` or greater.
    fn prove_entry(&self, found: &HistoricalEntry, start_key: &[u8]) -> Result<ProofEntry, StoreError> {
        let key = found.entry.key.as_ref().filter(|key| key.as_bytes() >= start_key);
        let value = key.map(|key| self.reader.value(key, found.entry.link.version)).transpose()?;
        Ok(ProofEntry {
            entry: self.trees.prove_inclusion(&self.reader.view, found.index, &found.entry)?,
            held: self.trees.prove_validity(&self.reader.view, found)?,
            value: value.flatten(),
        })
    }
}
