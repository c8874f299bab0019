//! In-memory index from block hash to height, for the newest blocks.
//!
//! The store has no such index, and without this one every request for an unknown hash would read 100,000 headers. The
//! index is filled on demand. It covers only executed blocks, which never change, so each hash is read once.

use std::collections::VecDeque;

use quipu_client::protocol::Unavailable;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use tokio::sync::Mutex;

use crate::api::service::ClientService;

/// The number of newest blocks that can be found by hash.
pub(super) const INDEXED_BLOCKS: u64 = 100_000;
/// The number of hashes that are read before the task yields.
const READ_BATCH: u64 = 1000;

/// Finds the newest blocks by hash.
#[derive(Default)]
pub(super) struct BlockHashIndex(Mutex<HashWindow>);

/// The hashes of consecutive blocks, starting at height `first`.
#[derive(Default)]
struct HashWindow {
    first: u64,
    hashes: VecDeque<Hash>,
}

impl BlockHashIndex {
    /// Returns the height of the block with `hash`, if it is in the index. `newest` is the last executed height.
    pub(super) async fn find(
        &self,
        service: &ClientService,
        hash: Hash,
        newest: Height,
    ) -> Result<Option<Height>, Unavailable> {
        let mut window = self.0.lock().await;
        let end = newest.get().saturating_add(1);
        window.evict_below(end.saturating_sub(INDEXED_BLOCKS));
        while window.end() < end {
            let heights = window.end()..end.min(window.end().saturating_add(READ_BATCH));
            let read = |height| Ok(service.store.block_id(Height(height))?.map(|id| id.hash));
            let Some(read) = service.read_store(|| heights.map(read).collect::<Result<Option<Vec<_>>, _>>())? else {
                break;
            };
            window.hashes.extend(read);
            tokio::task::yield_now().await;
        }
        let index = window.hashes.iter().position(|indexed| *indexed == hash);
        Ok(index.map(|index| Height(window.first.saturating_add(to_u64(index)))))
    }
}

impl HashWindow {
    /// Evicts the hashes below height `first`.
    fn evict_below(&mut self, first: u64) {
        while self.first < first && self.hashes.pop_front().is_some() {
            self.first = self.first.saturating_add(1);
        }
        self.first = self.first.max(first);
    }

    fn end(&self) -> u64 {
        self.first.saturating_add(to_u64(self.hashes.len()))
    }
}

fn to_u64(length: usize) -> u64 {
    u64::try_from(length).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_run_goes_with_the_chain_and_has_no_gap() {
        let mut run = HashWindow::default();
        run.hashes.extend((0..10).map(|byte| Hash::from_bytes([byte; 32])));
        run.evict_below(4);
        assert_eq!((run.first, run.end(), run.hashes[0]), (4, 10, Hash::from_bytes([4; 32])));
        run.evict_below(3);
        assert_eq!((run.first, run.end()), (4, 10), "what is forgotten stays so");
        run.evict_below(500);
        assert_eq!((run.first, run.end()), (500, 500));
    }
}
