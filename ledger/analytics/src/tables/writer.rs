//! Writing blocks to a new directory of tables, or continuing an earlier export.

use std::collections::BTreeSet;
use std::path::Path;

use quipu_crypto::id::{BlockId, Height, NetworkId};
use quipu_ledger::recorded::{ChainContext, ContextError, RecordedBlock};
use quipu_ledger::rules::ChainTip;

use super::directory::Directory;
use super::error::TablesError;
use super::file::{RangeFiles, read_block_hash};
use super::range::HeightRange;
use super::rows::write_rows;
use super::schema::{Format, Table};
use super::state::ExportState;

/// Writes a chain as tables.
///
/// The caller pushes blocks in order from [`Self::next_height`], and then calls [`Self::finish`]. If its source ends
/// below [`Self::height`], it calls [`Self::finish_behind`] instead. After an error it drops the writer.
///
/// A Parquet file cannot be extended, so a writer starts again at the first block of the last range, or at block 0 if a
/// file is missing. It publishes nothing before it has reached the last block of the earlier export and found it equal.
///
/// Tables of an earlier format continue in it, because their source may have pruned its old blocks.
/// [`Self::open_upgrading`] writes them again in the current one.
pub struct TableWriter {
    /// The files of the range with the last pushed block, unless that range is complete already.
    files: Option<RangeFiles>,
    directory: Directory,
    /// The format of the files in the directory.
    published: Format,
    /// The format of new files.
    format: Format,
    /// The context after the last block of the earlier export.
    earlier: Option<ChainContext>,
    missing: BTreeSet<(HeightRange, Table)>,
    /// The context before the range with the last pushed block.
    range_start: Option<ChainContext>,
    /// The context after the last pushed block.
    context: Option<ChainContext>,
    added_blocks: u64,
    added_transactions: u64,
}

/// What a [`TableWriter`] has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TablesSummary {
    /// The last block in the tables. `None` if there has never been a block to write.
    pub last: Option<BlockId>,
    /// The number of blocks that the tables did not have before.
    pub added_blocks: u64,
    /// The number of transactions in those blocks.
    pub added_transactions: u64,
    /// The number of files that were missing, and have been written again.
    pub restored_files: usize,
    /// Whether the ledger has a sharded namespace, of which the tables then have only a part.
    pub is_shard: bool,
    /// Whether the tables have the columns for queries over several ledgers.
    pub has_ledger_columns: bool,
    /// Whether there are the tables of refunds, statuses and issuers.
    pub has_level_4_tables: bool,
}

impl TableWriter {
    /// Locks the directory `path`, which must be absent, empty or an earlier export of `network`.
    ///
    /// # Errors
    /// If the directory cannot be used, is locked, or has other contents.
    pub fn open(path: &Path, network: NetworkId) -> Result<Self, TablesError> {
        Self::open_with(path, network, |_, _| false)
    }

    /// Like [`Self::open`], but if the tables are a shard's and lack the columns for several ledgers, the writer starts
    /// at block 0 and replaces all files in one commit.
    ///
    /// # Errors
    /// Like [`Self::open`].
    pub fn open_adding_columns(path: &Path, network: NetworkId) -> Result<Self, TablesError> {
        Self::open_with(path, network, |format, is_shard| format == Format::Basic && is_shard)
    }

    /// Like [`Self::open_adding_columns`], and also adds the tables for protocol level 4 to those of format 2.
    ///
    /// # Errors
    /// Like [`Self::open`].
    pub fn open_upgrading(path: &Path, network: NetworkId) -> Result<Self, TablesError> {
        Self::open_with(path, network, |format, is_shard| format == Format::Linked || is_shard)
    }

    fn open_with(path: &Path, network: NetworkId, upgrades: fn(Format, bool) -> bool) -> Result<Self, TablesError> {
        let directory = Directory::open(path)?;
        let state = directory.state()?;
        let published = state.as_ref().map_or(Format::Level4, |state| state.format);
        let is_shard = state.as_ref().is_some_and(|state| state.end.governance().is_shard());
        let format = if upgrades(published, is_shard) { Format::Level4 } else { published };
        let (start, earlier, missing) = match state {
            Some(ExportState { end, .. }) if end.tip().network() != network => {
                let tables = end.tip().network();
                return Err(TablesError::OtherNetwork { tables, network });
            }
            Some(ExportState { range_start, end, .. }) => {
                let missing = directory.missing_files(HeightRange::of(end.height()), published)?;
                let is_enough = missing.iter().all(|(range, _)| range.last() >= end.height());
                (range_start.filter(|_| is_enough && format == published), Some(end), missing)
            }
            None => (None, None, BTreeSet::new()),
        };
        Ok(Self {
            files: None,
            directory,
            published,
            format,
            earlier,
            missing,
            range_start: start.clone(),
            context: start,
            added_blocks: 0,
            added_transactions: 0,
        })
    }

    /// The height of the last block that the tables had when they were opened.
    #[must_use]
    pub fn height(&self) -> Option<Height> {
        self.earlier.as_ref().map(ChainContext::height)
    }

    /// Whether the writer replaces all files, in order to add columns or tables.
    #[must_use]
    pub fn is_adding_columns(&self) -> bool {
        self.format != self.published
    }

    /// The height of the block to push next.
    #[must_use]
    pub fn next_height(&self) -> Height {
        self.context.as_ref().map_or(Height::ZERO, |last| last.height().next())
    }

    /// Adds the next block. A block that completes a range publishes its files.
    ///
    /// # Errors
    /// If the block does not continue the tables' chain, or a file cannot be written.
    pub fn push(&mut self, recorded: &RecordedBlock) -> Result<(), TablesError> {
        let after = self.follow(recorded)?;
        let height = recorded.height();
        let range = HeightRange::of(recorded.height());
        if height == range.first() {
            self.range_start.clone_from(&self.context);
            if self.height() < Some(range.last()) || self.is_missing(range) || self.is_adding_columns() {
                self.files = Some(RangeFiles::create(self.directory.stage(range)?, self.format)?);
            }
        }
        if let Some(files) = &mut self.files {
            write_rows(files, recorded, self.context.as_ref())?;
        }
        if self.height() < Some(height) {
            let count = u64::try_from(recorded.outcomes().len()).unwrap_or(u64::MAX);
            self.added_blocks = self.added_blocks.saturating_add(1);
            self.added_transactions = self.added_transactions.saturating_add(count);
        }
        self.context = Some(after);
        if height == range.last() {
            self.end_range()?;
        }
        Ok(())
    }

    /// Publishes the files of the last range, unless they would not change.
    ///
    /// # Errors
    /// If a file cannot be written. Like [`Self::finish_behind`] if the blocks ended before those of the tables.
    pub fn finish(mut self) -> Result<TablesSummary, TablesError> {
        match self.context.as_ref().map(|last| last.tip().id()) {
            Some(last) if Some(last.height) < self.height() => return self.finish_behind(last),
            _ if self.files.is_some() => self.end_range()?,
            _ => {}
        }
        Ok(self.summary(self.context.as_ref(), self.format))
    }

    /// Changes nothing, and checks that the tables have `last`, the last block of a source that ends before they do.
    ///
    /// # Errors
    /// If the tables have another block at that height, or a file is missing.
    pub fn finish_behind(self, last: BlockId) -> Result<TablesSummary, TablesError> {
        if let Some((&(range, table), needed)) = self.missing.first().zip(self.height()) {
            let file = self.directory.file(range, table);
            return Err(TablesError::Missing { file, needed });
        }
        let range = HeightRange::of(last.height);
        let row = usize::try_from(last.height.since(range.first())).unwrap_or(usize::MAX);
        if read_block_hash(&self.directory.file(range, Table::Blocks), row)? != last.hash.to_string() {
            return Err(TablesError::OtherChain(last.height));
        }
        Ok(self.summary(self.earlier.as_ref(), self.published))
    }

    /// The context after `recorded`, which is checked against the earlier export.
    fn follow(&self, recorded: &RecordedBlock) -> Result<ChainContext, TablesError> {
        let height = recorded.height();
        let after = ChainContext::after(self.context.as_ref(), recorded).map_err(|source| match source {
            ContextError::Invalid(_) if Some(height) <= self.height() => TablesError::OtherChain(height),
            source => TablesError::Block { height, source },
        })?;
        match &self.earlier {
            Some(end) if end.height() == height && end.digest() != after.digest() => {
                Err(TablesError::OtherChain(height))
            }
            _ => Ok(after),
        }
    }

    fn is_missing(&self, range: HeightRange) -> bool {
        Table::ALL.iter().any(|table| self.missing.contains(&(range, *table)))
    }

    /// Completes the open files. Commits all staged ones if they change the tables and the chain is known to be theirs.
    fn end_range(&mut self) -> Result<(), TablesError> {
        self.files.take().map(RangeFiles::finish).transpose()?;
        let is_changed = self.added_blocks > 0 || !self.missing.is_empty() || self.is_adding_columns();
        match &self.context {
            Some(end) if is_changed && Some(end.height()) >= self.height() => self.directory.commit(&ExportState {
                format: self.format,
                range_start: self.range_start.clone(),
                end: end.clone(),
            }),
            _ => Ok(()),
        }
    }

    fn summary(&self, last: Option<&ChainContext>, format: Format) -> TablesSummary {
        TablesSummary {
            last: last.map(ChainContext::tip).map(ChainTip::id),
            added_blocks: self.added_blocks,
            added_transactions: self.added_transactions,
            restored_files: self.missing.len(),
            is_shard: last.is_some_and(|last| last.governance().is_shard()),
            has_ledger_columns: format != Format::Basic,
            has_level_4_tables: format == Format::Level4,
        }
    }
}
