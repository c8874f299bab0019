//! The `[index]` section of `node.toml`.

use quipu_ledger::store::Store;
use serde::{Deserialize, Serialize};

/// The key index, by which a node finds a key's entry in the state journal. A network without state proofs has none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct IndexConfig {
    /// Memory for the index, in MiB. A key takes about 12 bytes. Beyond the limit, the node logs a warning and keeps the
    /// rest in a temporary file, which makes writes slower. About one key in 90 always stays in memory.
    memory_mib: usize,
}

impl Default for IndexConfig {
    fn default() -> Self {
        Self { memory_mib: Store::DEFAULT_INDEX_MEMORY >> 20 }
    }
}

impl IndexConfig {
    /// The limit in bytes.
    #[must_use]
    pub const fn memory(&self) -> usize {
        self.memory_mib.saturating_mul(1 << 20)
    }
}
