//! The changes that consecutive blocks make to the tables. Building them needs no database.

mod balances;
pub(crate) mod json;

use std::collections::BTreeMap;
use std::convert::Infallible;

use quipu_analytics::tables::{Cell, ColumnType, RowSink, Table, write_rows};
use quipu_ledger::recorded::{ChainContext, RecordedBlock};

pub(crate) use self::balances::{BalanceChanges, HOLD_KEY};
use crate::position::Position;
use crate::row::{Row, escaped};
use crate::schema::{CHAIN_TABLES, Column, Dialect, OMISSIONS};

/// The most transactions in a batch, and also the most blocks.
const MAX_TRANSACTIONS: usize = 10_000;
const MAX_BLOCKS_BYTES: usize = 16 * 1024 * 1024;
/// A batch ends with the block that brings its rows to this size. A small write's rows are many times its own size.
const FULL_ROWS_BYTES: usize = 32 * 1024 * 1024;

/// Whole blocks of one ledger, which one SQL transaction writes.
pub struct Batch {
    pub(crate) start: Position,
    end: Position,
    transactions: usize,
    blocks_bytes: usize,
    pub(crate) changes: Changes,
}

impl Batch {
    /// An empty batch, which can be committed only while the ledger is at `start`.
    #[must_use]
    pub fn new(start: Position) -> Self {
        let changes = Changes {
            dialect: start.dialect,
            ledger: start.name.clone(),
            appended: BTreeMap::new(),
            state: BTreeMap::new(),
            balances: BalanceChanges::default(),
            omissions: Vec::new(),
            bytes: 0,
            buffer: Row::default(),
        };
        Self { end: start.clone(), start, transactions: 0, blocks_bytes: 0, changes }
    }

    /// Adds the next block, which the caller has verified. `after` is the context after it.
    ///
    /// # Panics
    /// If the block is not at the next height of [`Self::end`], or the context is that of another block.
    pub fn push(&mut self, recorded: &RecordedBlock, after: ChainContext) {
        assert_eq!(recorded.height(), self.end.next_height(), "a batch has no gaps");
        assert_eq!(recorded.block().id(), after.tip().id(), "the context is the block's");
        let Ok(()) = write_rows(&mut self.changes, recorded, self.end.context());
        self.end.context = Some(after);
        (self.transactions, self.blocks_bytes) = self.size_with(recorded);
    }

    /// Whether the batch stays within its limits with this block. An empty batch has room for any block.
    #[must_use]
    pub fn has_room_for(&self, recorded: &RecordedBlock) -> bool {
        let (transactions, bytes) = self.size_with(recorded);
        let is_full = self.blocks() >= MAX_TRANSACTIONS as u64 || self.changes.bytes >= FULL_ROWS_BYTES;
        !is_full && transactions <= MAX_TRANSACTIONS && bytes <= MAX_BLOCKS_BYTES
    }

    /// Whether the batch has no block.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.blocks() == 0
    }

    /// The number of blocks.
    #[must_use]
    pub fn blocks(&self) -> u64 {
        self.end.next_height().since(self.start.next_height())
    }

    /// The number of transactions, applied or not.
    #[must_use]
    pub const fn transactions(&self) -> u64 {
        self.transactions as u64
    }

    /// The ledger's position once the batch is committed.
    #[must_use]
    pub const fn end(&self) -> &Position {
        &self.end
    }

    fn size_with(&self, recorded: &RecordedBlock) -> (usize, usize) {
        let transactions = self.transactions.saturating_add(recorded.outcomes().len());
        (transactions, self.blocks_bytes.saturating_add(recorded.block().size()))
    }
}

/// The encoded rows of a batch.
pub(crate) struct Changes {
    dialect: Dialect,
    ledger: String,
    pub(crate) appended: BTreeMap<Table, Vec<Row>>,
    /// The last write of each namespace and key. Sorted, so that the database visits each page of its index once.
    pub(crate) state: BTreeMap<[Vec<u8>; 2], StateChange>,
    pub(crate) balances: BalanceChanges,
    /// The rows of `json_omissions`.
    pub(crate) omissions: Vec<Row>,
    bytes: usize,
    /// Rows are encoded here, so that each needs only one allocation.
    buffer: Row,
}

pub(crate) enum StateChange {
    /// Holds the new row of `state`.
    Put(Row),
    /// Holds the primary key.
    Delete(Row),
}

impl RowSink for Changes {
    type Error = Infallible;

    fn push<'a>(&mut self, table: Table, parts: &[&[Cell<'a>]], appended: &[&[Cell<'a>]]) -> Result<(), Infallible> {
        let Some(sql_table) = CHAIN_TABLES.get(&table) else {
            return Ok(());
        };
        let cells = NamedCells { columns: &sql_table.columns, cells: [parts, appended].concat().concat() };
        self.encode(table, &cells);
        let row = self.copy_row();
        self.appended.entry(table).or_default().push(row);
        match table {
            Table::Writes => self.change_state(&cells),
            Table::Accounts | Table::Postings | Table::Holds => self.balances.add(&self.ledger, table, &cells),
            _ => {}
        }
        Ok(())
    }
}

impl Changes {
    /// Fills the buffer. Every difference between a row of the mirror and that of the Parquet export is made here.
    fn encode(&mut self, table: Table, cells: &NamedCells<'_>) {
        self.buffer.clear();
        for (column, cell) in cells.columns.iter().zip(&cells.cells) {
            let cell = match (table, column.name) {
                (Table::Writes, "key") => cells.get("plain_key"),
                (Table::Writes, "key_text") => cells.get("plain_key_text"),
                _ => *cell,
            };
            match cell {
                _ if column.name == "ledger" => self.buffer.push_field(Some(self.ledger.as_bytes())),
                Cell::Binary(text) if column.name.ends_with("_text") => {
                    self.buffer.push_field(Some(text).filter(|text| !text.contains(&0)));
                }
                Cell::Binary(name) if column.kind == ColumnType::Text => self.buffer.push_field(Some(&escaped(name))),
                _ => self.buffer.push(self.dialect, cell),
            }
        }
    }

    /// Records the write whose row is in the buffer.
    fn change_state(&mut self, cells: &NamedCells<'_>) {
        let namespace = cells.name("namespace");
        let key = cells.bytes("plain_key");
        let change = if let Cell::Binary(value) = cells.get("value") {
            let json = json::field(self.dialect, value);
            if let Some(Err(reason)) = json {
                self.omissions.push(OMISSIONS.row_beside(&self.buffer, self.dialect, &[Cell::text(reason)]));
            }
            self.buffer.push_field(json.and_then(Result::ok).as_deref());
            StateChange::Put(self.copy_row())
        } else {
            StateChange::Delete(Row::of(&[self.ledger.as_bytes(), &namespace, key]))
        };
        self.state.insert([namespace, key.to_vec()], change);
    }

    fn copy_row(&mut self) -> Row {
        self.bytes = self.bytes.saturating_add(self.buffer.bytes().len());
        self.buffer.clone()
    }
}

/// The cells of a row, by the names of their columns.
struct NamedCells<'a> {
    columns: &'a [Column],
    cells: Vec<Cell<'a>>,
}

impl<'a> NamedCells<'a> {
    fn get(&self, name: &str) -> Cell<'a> {
        let found = self.columns.iter().zip(&self.cells).find(|(column, _)| column.name == name);
        found.map_or(Cell::Null, |(_, cell)| *cell)
    }

    fn bytes(&self, column: &str) -> &'a [u8] {
        if let Cell::Binary(bytes) = self.get(column) { bytes } else { &[] }
    }

    /// A name as the tables store it.
    fn name(&self, column: &str) -> Vec<u8> {
        escaped(self.bytes(column)).into_owned()
    }
}
