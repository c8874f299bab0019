//! Keeps the journal's two trees: over all entries, which only grows, and over their bits, which fall.
//!
//! Invariants: a piece has [`PIECE`] entries, a power of two, so the root of a full piece is a node of the tree; of the
//! entries themselves nothing is kept in memory but the right edge. A bit is set while its entry holds; bits beyond the
//! last entry are not. In memory, an entry takes half a byte. Leaves the pieces' bytes on disk to `store`.

use std::collections::BTreeMap;

use quipu_crypto::hash::{Context, HASH_LENGTH, Hash};
use quipu_crypto::merkle::{self, Frontier, Tree};

use super::{Current, Entry};

/// Entries in a piece.
pub const PIECE: u64 = 256;
/// Bytes that have a bit for each of them.
const BITS: usize = 32;

/// What is kept of a piece of the journal beside its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Which of its entries hold: that of index `i` in the piece has bit `i % 8`, the lowest first, of byte `i / 8`.
    pub bits: [u8; BITS],
    /// The root over its entries, once it is full; zero before.
    pub root: Hash,
}

impl Default for Piece {
    fn default() -> Self {
        Self {
            bits: [0; BITS],
            root: Hash::ZERO,
        }
    }
}

impl Piece {
    /// Length of [`Self::to_bytes`].
    pub const LENGTH: usize = BITS + HASH_LENGTH;

    /// The bits, then the root.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; Self::LENGTH] {
        let mut bytes = [0; Self::LENGTH];
        let (bits, root) = bytes.split_at_mut(BITS);
        bits.copy_from_slice(&self.bits);
        root.copy_from_slice(self.root.as_bytes());
        bytes
    }

    /// Reads [`Self::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (bits, root) = bytes.split_first_chunk::<BITS>()?;
        let root = Hash::from_bytes(root.try_into().ok()?);
        Some(Self { bits: *bits, root })
    }

    /// Its leaf in the tree of bits.
    #[must_use]
    pub fn leaf(bits: &[u8; BITS]) -> Hash {
        merkle::leaf(Context::JournalBits, bits)
    }

    /// Whether the entry of this index in the piece holds.
    #[must_use]
    pub fn holds(bits: &[u8; BITS], index: u64) -> bool {
        let (byte, mask) = place(index);
        bits.get(byte).is_some_and(|byte| byte & mask != 0)
    }

    /// Says of the entry of this index in the piece whether it holds.
    pub(crate) fn mark(&mut self, index: u64, holds: bool) {
        let (byte, mask) = place(index);
        if let Some(byte) = self.bits.get_mut(byte) {
            *byte = if holds { *byte | mask } else { *byte & !mask };
        }
    }
}

/// The byte and the bit in it of an entry.
fn place(index: u64) -> (usize, u8) {
    let within = index.rem_euclid(PIECE);
    let byte = usize::try_from(within.div_euclid(8)).unwrap_or(usize::MAX);
    (byte, 1 << within.rem_euclid(8))
}

/// The number of a piece, and where an entry stands in it.
pub(crate) const fn piece_of(index: u64) -> (u64, u64) {
    (index.div_euclid(PIECE), index.rem_euclid(PIECE))
}

/// What stands for the whole journal in the executed quadruple: how many entries it has, the root over them, and the
/// root over their bits.
#[must_use]
pub fn state_root(size: u64, entries: &Hash, bits: &Hash) -> Hash {
    Hash::of(
        Context::StateRoot,
        &[&size.to_le_bytes(), entries.as_bytes(), bits.as_bytes()],
    )
}

/// The two trees of the journal, up to the last executed block.
#[derive(Clone, Debug)]
pub struct Journal {
    pieces: Vec<Piece>,
    /// Over the roots of full pieces.
    full: Frontier,
    /// Over the entries after them.
    open: Frontier,
    bits: Tree,
    size: u64,
}

impl Default for Journal {
    /// After block 0: with the entry from before all keys to the end.
    fn default() -> Self {
        let mut journal = Self::restore(Vec::new(), Frontier::new());
        let first = Entry::first();
        journal.append([(&first, first.encode().as_slice())]);
        journal
    }
}

impl Journal {
    /// Takes up a journal where it was left: all its pieces, and the tree over the entries in the last one, where that
    /// is not full.
    #[must_use]
    pub fn restore(pieces: Vec<Piece>, open: Frontier) -> Self {
        let count = u64::try_from(pieces.len()).unwrap_or(u64::MAX);
        let whole = if open.count() == 0 {
            count
        } else {
            count.saturating_sub(1)
        };
        let mut journal = Self {
            bits: Tree::new(pieces.iter().map(|piece| Piece::leaf(&piece.bits)).collect()),
            full: Frontier::new(),
            open,
            size: whole.saturating_mul(PIECE),
            pieces,
        };
        let roots = journal.pieces.iter().map(|piece| piece.root).zip(0..whole);
        roots.for_each(|(root, _)| journal.full.push(root));
        journal.size = journal.size.saturating_add(journal.open.count());
        journal
    }

    /// The tree over the entries behind the last full piece.
    #[must_use]
    pub const fn open(&self) -> &Frontier {
        &self.open
    }

    /// Number of entries.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// Appends entries, each with its encoding. Gives the pieces that changed, by number.
    pub fn append<'e>(&mut self, entries: impl IntoIterator<Item = (&'e Entry, &'e [u8])>) -> BTreeMap<u64, Piece> {
        let mut changed = BTreeMap::new();
        for (entry, bytes) in entries {
            let (piece, _) = piece_of(self.size);
            if let Some(index) = entry.supersedes {
                self.mark(index, false, &mut changed);
            }
            self.mark(self.size, entry.holds(), &mut changed);
            self.open.push(Entry::leaf(bytes));
            if self.open.count() == PIECE {
                let root = std::mem::take(&mut self.open).root();
                self.full.push(root);
                if let Some(piece) = self.piece(piece) {
                    piece.root = root;
                }
            }
            self.size = self.size.saturating_add(1);
        }
        for (number, piece) in &mut changed {
            *piece = self.piece(*number).copied().unwrap_or_default();
        }
        let leaves = changed.iter().filter_map(|(number, piece)| {
            let number = usize::try_from(*number).ok()?;
            Some((number, Piece::leaf(&piece.bits)))
        });
        self.bits.set(leaves);
        changed
    }

    /// Appends entries that came of `current`, and keeps that up with them: all there is to do without a store.
    pub fn keep(&mut self, current: &mut Current, entries: &[Entry]) {
        current.follow(self.size, entries);
        let encoded: Vec<Vec<u8>> = entries.iter().map(Entry::encode).collect();
        self.append(entries.iter().zip(encoded.iter().map(Vec::as_slice)));
    }

    fn mark(&mut self, index: u64, holds: bool, changed: &mut BTreeMap<u64, Piece>) {
        let (number, within) = piece_of(index);
        if let Some(piece) = self.piece(number) {
            piece.mark(within, holds);
            changed.entry(number).or_default();
        }
    }

    /// The piece of this number, made where it is the next one.
    fn piece(&mut self, number: u64) -> Option<&mut Piece> {
        let number = usize::try_from(number).ok()?;
        if number == self.pieces.len() {
            self.pieces.push(Piece::default());
        }
        self.pieces.get_mut(number)
    }

    /// What stands for all of it in the executed quadruple.
    #[must_use]
    pub fn root(&self) -> Hash {
        state_root(self.size, &self.entries_root(), &self.bits.root())
    }

    /// The root over the entries.
    #[must_use]
    pub fn entries_root(&self) -> Hash {
        let mut entries = self.full.clone();
        if self.open.count() > 0 {
            entries.push(self.open.root());
        }
        entries.root()
    }

    /// The tree over the bits of each piece.
    #[must_use]
    pub const fn bits(&self) -> &Tree {
        &self.bits
    }
}
