//! The changes that a block makes to a key, which execution produces and the state journal records.

use crate::chain::state::{PriorValue, StateKey, StoredRef};

/// The net change that a block made to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange<'b> {
    /// The key that was written.
    pub key: StateKey,
    /// The key's value before the block, if it had one.
    pub before: Option<PriorValue>,
    /// The key's value after the block. Both `before` and `after` are `None` if the block deleted an absent key.
    pub after: Option<StoredRef<'b>>,
    /// One entry for each transaction that wrote the key, in block order. These form the key's history.
    pub written: Vec<KeyWrite>,
}

/// An applied transaction's write to one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyWrite {
    /// Position of the transaction in the block.
    pub position: u32,
    /// The index of the transaction's last operation that writes the key.
    pub operation: u32,
    /// Whether that operation is a delete.
    pub deleted: bool,
}
