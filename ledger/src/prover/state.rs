//! Keeps how a state proof is made from a store: which entries answer, and the trees that they stand in.
//!
//! Invariants: all of it is of one view of the store, whatever is executed meanwhile; the trees are those after the
//! height that the newest certified header names, for only their root is signed. Leaves judging to whoever gets it.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TimeMs};
use quipu_crypto::merkle::{self, InclusionProof, Tree};

use super::historical::{Found, Past, first_above};
use crate::codec;
use crate::journal::{Entry, PIECE, Piece, piece_of};
use crate::limits::MAX_PROOF_ENTRIES;
use crate::proof::{Held, PROOF_VERSION, Place, Question, Shown, StateProof};
use crate::receipt::Certification;
use crate::store::{ReadView, Store, StoreError};

/// Bytes of entries and values after which a proof goes on no further.
const PAGE_BYTES: usize = 1024 * 1024;

/// What came of making a state proof.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AssembledProof {
    /// Here it is.
    Proof(Box<StateProof>),
    /// This network keeps no state journal.
    NoJournal,
    /// No certificate covers yet what it would have to.
    NotCertified,
    /// The height is above this one, the last that is executed.
    NotExecuted(Height),
    /// Too much has changed beside the key since that height.
    TooLongAgo,
}

impl Store {
    /// Proves what the state has to say to a question: as it was after the block at `at`, or as it is now. `since` is a
    /// block that the reader trusts. At most `limit` keys.
    ///
    /// # Errors
    /// [`StoreError::NotHere`] where this node does not know so far back; else where a record is damaged.
    pub fn prove_state(
        &self,
        question: Question,
        at: Option<Height>,
        since: Option<Height>,
        limit: usize,
    ) -> Result<AssembledProof, StoreError> {
        let view = self.view()?;
        let executed = view.height();
        if at.is_some_and(|at| at > executed) {
            return Ok(AssembledProof::NotExecuted(executed));
        }
        if view.journal_size()? == 0 {
            return Ok(AssembledProof::NoJournal);
        }
        let certified = self.certified_to(executed)?.unwrap_or_default();
        let header = self.header(certified)?;
        let named = header.filter(|header| header.executed.height > Height::ZERO && Some(certified) >= since);
        let Some(header) = named else {
            return Ok(AssembledProof::NotCertified);
        };
        let is_covered = match at {
            Some(at) => at <= header.same_state_to(),
            None => !self.has_transactions_above(header.same_state_to(), executed)?,
        };
        if !is_covered {
            return Ok(AssembledProof::NotCertified);
        }
        let named = header.executed.height;
        let height = at.unwrap_or_else(|| header.same_state_to());
        let certification = self.certification(certified, certified, since)?;
        let trees = Trees::after(&view, named)?;
        let total = view.journal_size()?;
        let proving = Proving {
            past: Past::new(view, total, trees.size, height),
            trees,
            limit: limit.clamp(1, MAX_PROOF_ENTRIES.saturating_sub(1)),
        };
        let Some(shown) = proving.answer(&question)? else {
            return Ok(AssembledProof::TooLongAgo);
        };
        let trees = proving.trees;
        Ok(AssembledProof::Proof(Box::new(trees.proof(
            question,
            height,
            shown,
            certification,
        ))))
    }

    /// The time of the newest certified block that is executed here, which is the block that a new proof would use.
    ///
    /// # Errors
    /// If the certificate or the header is damaged.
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

/// The journal as it was after some height.
struct Trees {
    size: u64,
    /// Over the roots of its pieces: the upper part of the tree over all entries.
    pieces: Tree,
    bits: Vec<[u8; 32]>,
    /// Over the bits.
    tree: Tree,
}

impl Trees {
    fn after(view: &ReadView<'_>, height: Height) -> Result<Self, StoreError> {
        let total = view.journal_size()?;
        let size = first_above(view, 0, total, height)?;
        let mut pieces = view.pieces()?;
        // What was appended since is taken back.
        for (bytes, index) in view.entries(size, total)?.iter().zip(size..) {
            let entry = Entry::decode(bytes).ok();
            let before = entry.and_then(|entry| entry.supersedes).filter(|before| *before < size);
            for (index, holds) in [(index, false)].into_iter().chain(before.map(|before| (before, true))) {
                let (number, within) = piece_of(index);
                let piece = usize::try_from(number).ok().and_then(|number| pieces.get_mut(number));
                piece.into_iter().for_each(|piece| piece.mark(within, holds));
            }
        }
        pieces.truncate(usize::try_from(size.div_ceil(PIECE)).unwrap_or(usize::MAX));
        let (last, open) = piece_of(size);
        let mut roots: Vec<Hash> = pieces.iter().map(|piece| piece.root).collect();
        if open > 0 {
            let leaves: Vec<Hash> = leaves(view, last, size)?;
            roots.pop();
            roots.push(merkle::root(&leaves));
        }
        let bits: Vec<[u8; 32]> = pieces.iter().map(|piece| piece.bits).collect();
        Ok(Self {
            size,
            pieces: Tree::new(roots),
            tree: Tree::new(bits.iter().map(Piece::leaf).collect()),
            bits,
        })
    }

    /// The entry of this index, and its way to the root over all entries.
    fn place(&self, view: &ReadView<'_>, index: u64, entry: &Entry) -> Result<Place, StoreError> {
        let (number, within) = piece_of(index);
        let below = merkle::prove_inclusion(&leaves(view, number, self.size)?, within);
        let above = usize::try_from(number)
            .ok()
            .and_then(|number| self.pieces.prove(number));
        let path = [below, above].into_iter().flatten().flat_map(|proof| proof.path);
        Ok(Place {
            entry: entry.encode(),
            index,
            path: path.collect(),
        })
    }

    fn held(&self, view: &ReadView<'_>, found: &Found) -> Result<Held, StoreError> {
        if let Some(later) = found.later.filter(|later| *later < self.size) {
            return Ok(Held::Until(self.place(view, later, &view.entry(later)?)?));
        }
        let number = usize::try_from(piece_of(found.index).0).unwrap_or(usize::MAX);
        let bits = self.bits.get(number).copied().unwrap_or_default();
        let path = self
            .tree
            .prove(number)
            .map_or_else(Vec::new, |proof: InclusionProof| proof.path);
        Ok(Held::Still { bits, path })
    }

    fn proof(&self, question: Question, height: Height, shown: Vec<Shown>, certification: Certification) -> StateProof {
        StateProof {
            version: PROOF_VERSION,
            question,
            height,
            size: self.size,
            bits: self.tree.root(),
            shown,
            certification,
        }
    }
}

/// The leaves of a piece, as far as there were entries when there were `size`.
fn leaves(view: &ReadView<'_>, number: u64, size: u64) -> Result<Vec<Hash>, StoreError> {
    let from = number.saturating_mul(PIECE);
    let to = from.saturating_add(PIECE).min(size);
    Ok(view.entries(from, to)?.iter().map(|entry| Entry::leaf(entry)).collect())
}

/// One proof in the making.
struct Proving<'s> {
    past: Past<'s>,
    trees: Trees,
    limit: usize,
}

impl Proving<'_> {
    /// The entries that answer; `None` where one lies too far back.
    fn answer(&self, question: &Question) -> Result<Option<Vec<Shown>>, StoreError> {
        let begin = question.begins();
        let by_key = matches!(question, Question::Key(_));
        let Some(first) = self.past.find(&begin, !by_key)? else {
            return Ok(None);
        };
        let mut next = first.entry.link.next.clone();
        let mut shown = vec![self.show(&first, &begin)?];
        let mut bytes = 0_usize;
        while let Some(key) = next.filter(|key| !by_key && question.asks(key)) {
            if shown.len() > self.limit || bytes >= PAGE_BYTES {
                break;
            }
            let Some(found) = self.past.find(key.as_bytes(), true)? else {
                // A short page is still a valid proof, and the next page gets a new budget of steps.
                return Ok((shown.len() > 1).then_some(shown));
            };
            let one = self.show(&found, &begin)?;
            bytes = bytes.saturating_add(codec::encode(&one).len());
            shown.push(one);
            next = found.entry.link.next;
        }
        Ok(Some(shown))
    }

    /// An entry with its ways, and with its value where its key is one from `begin` on.
    fn show(&self, found: &Found, begin: &[u8]) -> Result<Shown, StoreError> {
        let key = found.entry.key.as_ref().filter(|key| key.as_bytes() >= begin);
        let value = key
            .map(|key| self.past.value(key, found.entry.link.version))
            .transpose()?;
        Ok(Shown {
            entry: self.trees.place(&self.past.view, found.index, &found.entry)?,
            held: self.trees.held(&self.past.view, found)?,
            value: value.flatten(),
        })
    }
}
