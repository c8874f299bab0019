//! The simulator's block type, which has a request number in place of transactions. Its hash covers all other fields.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{BlockId, Height, Term};

use crate::block::{Block, Configuration};

/// A block without a body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimulatedBlock {
    /// The block's height, term and hash.
    pub id: BlockId,
    /// The hash of the parent block.
    pub previous: Hash,
    /// Whether this is the opening block of its term.
    pub opening: bool,
    /// The nominal size in bytes.
    pub size: u64,
    /// The number of the client request in this block, or zero for none.
    pub payload: u64,
    /// The new configuration, if this is a membership block.
    pub configuration: Option<Configuration>,
}

impl SimulatedBlock {
    /// Block 0 of every simulated network.
    #[must_use]
    pub fn genesis() -> Self {
        Self::from_fields(Height::ZERO, Term::ZERO, Hash::ZERO, false, 1, 0, None)
    }

    /// An ordinary block on `parent`.
    #[must_use]
    pub fn child(parent: BlockId, term: Term, size: u64, payload: u64) -> Self {
        Self::from_fields(parent.height.next(), term, parent.hash, false, size, payload, None)
    }

    /// An opening block on `parent`.
    #[must_use]
    pub fn opening(parent: BlockId, term: Term) -> Self {
        Self::from_fields(parent.height.next(), term, parent.hash, true, 1, 0, None)
    }

    /// A membership block on `parent`.
    #[must_use]
    pub fn membership(parent: BlockId, term: Term, configuration: Configuration) -> Self {
        Self::from_fields(parent.height.next(), term, parent.hash, false, 1, 0, Some(configuration))
    }

    /// Whether the block's hash matches its contents.
    #[must_use]
    pub fn has_valid_hash(&self) -> bool {
        let height = self.id.height;
        let term = self.id.term;
        let members = self.configuration.clone();
        Self::from_fields(height, term, self.previous, self.opening, self.size, self.payload, members).id == self.id
    }

    fn from_fields(
        height: Height,
        term: Term,
        previous: Hash,
        opening: bool,
        size: u64,
        payload: u64,
        configuration: Option<Configuration>,
    ) -> Self {
        let members = format!("{configuration:?}");
        let hash = Hash::of(
            Context::Header,
            &[
                &height.get().to_le_bytes(),
                &term.get().to_le_bytes(),
                previous.as_bytes(),
                &[u8::from(opening)],
                &size.to_le_bytes(),
                &payload.to_le_bytes(),
                members.as_bytes(),
            ],
        );
        Self { id: BlockId { height, term, hash }, previous, opening, size, payload, configuration }
    }
}

impl Block for SimulatedBlock {
    fn id(&self) -> BlockId {
        self.id
    }

    fn previous(&self) -> Hash {
        self.previous
    }

    fn is_opening(&self) -> bool {
        self.opening
    }

    fn size(&self) -> u64 {
        self.size
    }

    fn configuration(&self) -> Option<Configuration> {
        self.configuration.clone()
    }
}
