//! The in-memory suffix of the log, and the first height of every term in the whole chain.
//!
//! Invariants:
//! - The entries cover every height in `base + 1..=tip`, and each contains its parent's hash.
//! - `terms` ascends in both term and height.
//! - The base is committed and durable. Blocks at or below it are only in the host's store.

use std::collections::VecDeque;

use quipu_crypto::id::{BlockId, Height, Term};

use crate::block::Block;

/// The part of the log that is in memory.
#[derive(Clone, Debug)]
pub(crate) struct MemoryLog<B> {
    base: BlockId,
    entries: VecDeque<LogEntry<B>>,
    terms: Vec<(Term, Height)>,
}

/// A block, with a running total of block sizes up to and including it.
#[derive(Clone, Debug)]
struct LogEntry<B> {
    block: B,
    id: BlockId,
    bytes_to_here: u64,
}

impl<B: Block> MemoryLog<B> {
    /// An empty log whose first block will follow `base`. `terms` may be incomplete, and is extended as blocks are
    /// appended.
    pub(crate) fn new(base: BlockId, terms: &[(Term, Height)]) -> Self {
        let mut log = Self { base, entries: VecDeque::new(), terms: Vec::new() };
        for (term, first) in terms.iter().filter(|(_, first)| *first <= base.height) {
            log.record_term(*term, *first);
        }
        // If `terms` lacks the base's term, the base stands in for that term's first block.
        log.record_term(base.term, base.height);
        log
    }

    fn record_term(&mut self, term: Term, first: Height) {
        if self.terms.last().is_none_or(|(last, _)| *last < term) {
            self.terms.push((term, first));
        }
    }

    /// The block before the first one in memory.
    pub(crate) fn base(&self) -> BlockId {
        self.base
    }

    /// The last block.
    pub(crate) fn tip(&self) -> BlockId {
        self.entries.back().map_or(self.base, |entry| entry.id)
    }

    fn entry(&self, height: Height) -> Option<&LogEntry<B>> {
        // The base has no entry: the first one is at `base + 1`.
        let offset = height.get().checked_sub(self.base.height.get())?.checked_sub(1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// The block at `height`, if it is in memory.
    pub(crate) fn block(&self, height: Height) -> Option<&B> {
        self.entry(height).map(|entry| &entry.block)
    }

    /// The id at `height`, if that is the base or a block in memory.
    pub(crate) fn id(&self, height: Height) -> Option<BlockId> {
        if height == self.base.height { Some(self.base) } else { self.entry(height).map(|entry| entry.id) }
    }

    /// The term at `height`, anywhere in the chain.
    pub(crate) fn term(&self, height: Height) -> Option<Term> {
        self.term_start(height).map(|(term, _)| term)
    }

    /// The term at `height`, and the first height of that term.
    pub(crate) fn term_start(&self, height: Height) -> Option<(Term, Height)> {
        if height > self.tip().height {
            return None;
        }
        let after = self.terms.partition_point(|(_, first)| *first <= height);
        self.terms.get(after.checked_sub(1)?).copied()
    }

    /// The last height at or below `limit` whose term is at most `term`.
    pub(crate) fn last_height_up_to_term(&self, term: Term, limit: Height) -> Height {
        let limit = limit.min(self.tip().height);
        let after = self.terms.partition_point(|(each, _)| *each <= term);
        match self.terms.get(after) {
            Some((_, next_term_start)) => limit.min(next_term_start.previous().unwrap_or(Height::ZERO)),
            None => limit,
        }
    }

    /// Whether the log contains block `id`. Below the base, only height and term are compared (log matching).
    pub(crate) fn contains(&self, id: BlockId) -> bool {
        match self.id(id.height) {
            Some(local) => local == id,
            None => id.height < self.base.height && self.term(id.height) == Some(id.term),
        }
    }

    /// Whether `block` is a valid child of the tip.
    pub(crate) fn can_append(&self, block: &B) -> bool {
        is_child_of(self.tip(), block)
    }

    /// Appends `block`, which must be a child of the tip.
    pub(crate) fn append(&mut self, block: B) {
        let id = block.id();
        let before = self.entries.back().map_or(0, |entry| entry.bytes_to_here);
        let bytes_to_here = before.saturating_add(block.size());
        self.record_term(id.term, id.height);
        self.entries.push_back(LogEntry { block, id, bytes_to_here });
    }

    /// Removes the blocks at `from` and above. Never removes the base.
    pub(crate) fn truncate(&mut self, from: Height) {
        let keep = from.since(self.base.height.next());
        self.entries.truncate(usize::try_from(keep).unwrap_or(usize::MAX));
        let tip = self.tip().height;
        self.terms.retain(|(_, first)| *first <= tip);
    }

    /// The total size of the in-memory blocks above `height`.
    pub(crate) fn bytes_above(&self, height: Height) -> u64 {
        let all = self.entries.back().map_or(0, |entry| entry.bytes_to_here);
        // The running totals still include evicted blocks, so the total at the base need not be zero.
        let before = |entry: &LogEntry<B>| entry.bytes_to_here.checked_sub(entry.block.size());
        let first = self.entries.front().map_or(Some(0), before).expect("a running total includes its own block");
        // No caller passes a height above the tip, so a height without an entry is at or below the base.
        let upto = self.entry(height).map_or(first, |entry| entry.bytes_to_here);
        all.checked_sub(upto).expect("running totals never decrease")
    }

    /// Returns consecutive blocks from `first` on and their total size, which is at most `max_bytes` unless the first
    /// block alone is larger.
    pub(crate) fn batch(&self, first: Height, max_bytes: u64) -> (Vec<B>, u64) {
        let mut blocks = Vec::new();
        let mut bytes = 0_u64;
        let mut height = first;
        while let Some(entry) = self.entry(height) {
            let total = bytes.saturating_add(entry.block.size());
            if !blocks.is_empty() && total > max_bytes {
                break;
            }
            blocks.push(entry.block.clone());
            bytes = total;
            height = height.next();
        }
        (blocks, bytes)
    }

    /// Evicts the oldest blocks until those at or below `evictable` take up at most `cache_bytes`.
    pub(crate) fn trim(&mut self, evictable: Height, cache_bytes: u64) {
        let limit = self.bytes_above(evictable).saturating_add(cache_bytes);
        while self.bytes_above(self.base.height) > limit {
            match self.entries.front() {
                Some(entry) if entry.id.height <= evictable => self.base = entry.id,
                _ => break,
            }
            self.entries.pop_front();
        }
    }
}

/// Whether `block` is a valid child of `parent`: it has the next height, the parent's hash and no lower term.
pub(crate) fn is_child_of<B: Block>(parent: BlockId, block: &B) -> bool {
    let id = block.id();
    // `next` saturates, so without the first comparison a block at `Height::MAX` could follow one at that height.
    parent.height < id.height
        && parent.height.next() == id.height
        && parent.hash == block.previous()
        && parent.term <= id.term
}

/// Whether `blocks` form a chain that starts with a child of `parent`.
pub(crate) fn is_chain<B: Block>(parent: BlockId, blocks: &[B]) -> bool {
    let mut last = parent;
    blocks.iter().all(|block| {
        let linked = is_child_of(last, block);
        last = block.id();
        linked
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulator::block::SimulatedBlock;

    fn log(terms: &[u64]) -> MemoryLog<SimulatedBlock> {
        let genesis = SimulatedBlock::genesis();
        let mut log = MemoryLog::new(genesis.id(), &[]);
        for term in terms {
            log.append(SimulatedBlock::child(log.tip(), Term(*term), 10, 0));
        }
        log
    }

    #[test]
    fn knows_where_each_term_begins_also_after_a_cut_and_below_memory() {
        let mut log = log(&[1, 1, 2, 2, 4]);
        assert_eq!(log.term_start(Height(4)), Some((Term(2), Height(3))));
        assert_eq!(log.term_start(Height(6)), None);
        assert_eq!(log.last_height_up_to_term(Term(3), Height(5)), Height(4));
        assert_eq!(log.last_height_up_to_term(Term(0), Height(5)), Height(0));
        assert_eq!(log.last_height_up_to_term(Term(9), Height(9)), Height(5));
        log.truncate(Height(4));
        assert_eq!(log.tip().height, Height(3));
        assert_eq!(log.term_start(Height(3)), Some((Term(2), Height(3))));
        log.trim(Height(2), 0);
        assert_eq!((log.base().height, log.tip().height), (Height(2), Height(3)));
        assert_eq!(log.term(Height(1)), Some(Term(1)));
        assert!(log.contains(BlockId { height: Height(1), term: Term(1), ..BlockId::default() }));
    }

    #[test]
    fn batches_and_sums_are_counted_in_bytes() {
        let mut log = log(&[1, 1, 1, 1]);
        assert_eq!(log.bytes_above(Height(1)), 30);
        assert_eq!(log.batch(Height(2), 20).0.len(), 2);
        assert_eq!(log.batch(Height(2), 5).0.len(), 1, "one block always fits");
        log.trim(Height(3), 10);
        assert_eq!(log.base().height, Height(2));
        assert_eq!(log.bytes_above(Height(2)), 20);
        assert_eq!(log.bytes_above(Height(3)), 10);
    }
}
