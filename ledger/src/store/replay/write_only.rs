//! Keeps what becomes of records that execution never reads again: histories, the index of transactions, the journal's
//! entries. They are most of what a block leaves.
//!
//! Invariants: a node stores them, for it answers with them; a verifier counts the same records instead, and compares
//! the tally with that of a copy. Counted or not, execution goes on in the same way. Leaves comparing to
//! `crate::verify`.

use quipu_crypto::merkle::{Frontier, MAX_PATH};
use quipu_crypto::multiset_checksum::{Tally, TallyKey};
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::store::db::Database;
use crate::store::error::StoreError;
use crate::store::read_meta;
use crate::store::schema::Family;

/// The key in `meta` of [`Left`]. Only a verifier's own store has it, which is no node's.
pub(crate) const LEFT: &[u8] = b"left";

/// The families of such records.
const UNREAD: [Family; 3] = [Family::History, Family::Transactions, Family::Journal];

/// What becomes of them.
#[derive(Debug)]
pub(crate) enum Unread {
    /// They are stored.
    Stored,
    /// They are counted.
    Counted(Counts),
    /// Nobody asks for them.
    Dropped,
}

/// The tallies of what was not stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Counts {
    key: TallyKey,
    /// In the order of [`UNREAD`].
    tallies: [Tally; UNREAD.len()],
    #[serde(skip)]
    record: Vec<u8>,
}

/// What a verifier keeps in place of the records, to go on from there.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Left {
    counts: Option<Counts>,
    /// Over the journal's entries behind its last full piece.
    pub(crate) open: Frontier,
}

impl Counts {
    /// Of nothing yet.
    pub(crate) fn new(key: TallyKey) -> Self {
        Self {
            key,
            tallies: <[Tally; UNREAD.len()]>::default(),
            record: Vec::new(),
        }
    }

    /// Under the same key, of nothing yet.
    pub(crate) fn anew(&self) -> Self {
        Self::new(self.key)
    }

    /// Counts a record of one of [`UNREAD`].
    pub(crate) fn add(&mut self, family: Family, key: &[u8], value: &[u8]) {
        self.record.clear();
        // Keys have at most some 1100 bytes.
        let length = u16::try_from(key.len()).unwrap_or(u16::MAX);
        self.record.extend_from_slice(&length.to_le_bytes());
        self.record.extend_from_slice(key);
        self.record.extend_from_slice(value);
        let at = UNREAD.iter().position(|unread| *unread == family);
        if let Some(tally) = at.and_then(|at| self.tallies.get_mut(at)) {
            tally.add(&self.key, &self.record);
        }
    }

    /// What was counted of a family.
    pub(crate) fn of(&self, family: Family) -> Option<Tally> {
        let at = UNREAD.iter().position(|unread| *unread == family)?;
        self.tallies.get(at).copied()
    }
}

impl Unread {
    /// What it takes to go on from here, where the records themselves are not there.
    pub(crate) fn left(&self, open: Option<&Frontier>) -> Option<Left> {
        let counts = match self {
            Self::Stored => return None,
            Self::Counted(counts) => Some(counts.clone()),
            Self::Dropped => None,
        };
        let open = open.cloned().unwrap_or_default();
        Some(Left { counts, open })
    }
}

impl Left {
    /// None where the records are there.
    pub(crate) fn read(database: &Database) -> Result<Option<Self>, StoreError> {
        // Two numbers for each path of hashes, a key, and the tallies.
        const CAP: usize = 32 + MAX_PATH * 32 + 128;
        read_meta(database, LEFT, |bytes| codec::decode(bytes, CAP))
    }

    /// What is to become of later records.
    pub(crate) fn unread(self) -> Unread {
        self.counts.map_or(Unread::Dropped, Unread::Counted)
    }
}
