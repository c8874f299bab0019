//! The arena that holds values during evaluation, with their weights, equality and order.
//!
//! A value is a [`Cell`] of 16 bytes that points into a few growing buffers. Nothing is allocated, counted or freed for
//! a single value. The buffers only grow by work that was charged, so the budget bounds them.
#![expect(clippy::indexing_slicing, reason = "a cell is made from what was appended to a buffer, and none shrinks")]

use std::cmp::Ordering;
use std::ops::Range;

use super::budget::steps_for;
use super::decimal::Decimal;
use super::error::Fault;
use super::value::{Type, Value};

const MAX_DEPTH: u64 = 64;
/// Up to this many entries are sorted by comparing whole keys.
const SMALL_MAP: usize = 12;
const TOO_DEEP: Fault = Fault::Invalid("the value is more than 64 deep");

/// A value in a [`Heap`].
///
/// Each payload is one 64-bit integer, so the compiler passes a cell in two registers. A `bool` would prevent that.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cell {
    Null,
    False,
    True,
    Int(i64),
    Decimal(usize),
    String(Span),
    Bytes(Span),
    List(Span),
    /// Its items are keys and values in turn, in key order.
    Map(Span),
    Type(Type),
}

impl Cell {
    pub(super) fn type_of(self) -> Type {
        match self {
            Self::Null => Type::Null,
            Self::False | Self::True => Type::Bool,
            Self::Int(_) => Type::Int,
            Self::Decimal(_) => Type::Decimal,
            Self::String(_) => Type::String,
            Self::Bytes(_) => Type::Bytes,
            Self::List(_) => Type::List,
            Self::Map(_) => Type::Map,
            Self::Type(_) => Type::Type,
        }
    }

    pub(super) fn bool(value: bool) -> Self {
        if value { Self::True } else { Self::False }
    }

    /// The error for finding this value in place of `needed`.
    pub(super) fn is_not(self, needed: &'static str) -> Fault {
        Fault::Expected(needed, self.type_of())
    }
}

/// A range of a buffer in one word: the start in the upper half, then the bit [`LITERAL`], then the length.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span(u64);

/// Marks a string or bytes in the program's pool, as opposed to the heap's own.
const LITERAL: u64 = 1 << 31;

#[expect(clippy::as_conversions, reason = "the budget keeps buffers below 4 GiB, and values below 2 GiB")]
impl Span {
    pub(super) fn new(range: Range<usize>) -> Self {
        Self(0).slice(range)
    }

    pub(super) fn len(self) -> usize {
        (self.0 % LITERAL) as usize
    }

    pub(super) fn range(self) -> Range<usize> {
        let start = (self.0 >> 32) as usize;
        start..start.wrapping_add(self.len())
    }

    /// A part of this span, in the same buffer.
    pub(super) fn slice(self, part: Range<usize>) -> Self {
        let start = self.range().start.wrapping_add(part.start) as u64;
        Self(start << 32 | self.0 & LITERAL | part.len() as u64)
    }

    fn is_literal(self) -> bool {
        self.0 & LITERAL != 0
    }
}

/// The contents of strings and bytes.
#[derive(Clone, Debug, Default)]
pub(super) struct Pool {
    pub(super) strings: String,
    bytes: Vec<u8>,
    /// [`LITERAL`] or 0.
    mark: u64,
}

impl Pool {
    pub(super) const fn for_literals() -> Self {
        Self { strings: String::new(), bytes: Vec::new(), mark: LITERAL }
    }

    pub(super) fn string(&self, text: Span) -> &str {
        &self.strings[text.range()]
    }

    /// Adds the string that `write` appends.
    pub(super) fn write_string(&mut self, write: impl FnOnce(&mut String)) -> Span {
        let start = self.strings.len();
        write(&mut self.strings);
        Span(self.mark).slice(start..self.strings.len())
    }

    pub(super) fn add_string(&mut self, text: &str) -> Span {
        self.write_string(|strings| strings.push_str(text))
    }

    pub(super) fn add_bytes(&mut self, bytes: &[u8]) -> Span {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        Span(self.mark).slice(start..self.bytes.len())
    }
}

pub(super) struct Heap<'a> {
    /// The pool of the running program. No cell that points into it is used after that run.
    pub(super) literals: &'a Pool,
    pub(super) pool: Pool,
    /// A stack of the items of unfinished lists and maps.
    pub(super) pending: Vec<Cell>,
    /// The items of each list and map, followed by an int that holds its weight and, in the low byte, its depth.
    cells: Vec<Cell>,
    decimals: Vec<Decimal>,
}

impl Heap<'_> {
    pub(super) fn new() -> Self {
        let literals = const { &Pool::for_literals() };
        Self { literals, pool: Pool::default(), pending: Vec::new(), cells: Vec::new(), decimals: Vec::new() }
    }

    fn pool_of(&self, text: Span) -> &Pool {
        if text.is_literal() { self.literals } else { &self.pool }
    }

    pub(super) fn string(&self, text: Span) -> &str {
        self.pool_of(text).string(text)
    }

    /// The bytes of a string. Unlike [`Self::string`], it need not check character boundaries.
    pub(super) fn utf8(&self, text: Span) -> &[u8] {
        &self.pool_of(text).strings.as_bytes()[text.range()]
    }

    pub(super) fn bytes(&self, text: Span) -> &[u8] {
        &self.pool_of(text).bytes[text.range()]
    }

    pub(super) fn string_or_bytes(&self, cell: Cell) -> Option<&[u8]> {
        match cell {
            Cell::String(text) => Some(self.utf8(text)),
            Cell::Bytes(text) => Some(self.bytes(text)),
            _ => None,
        }
    }

    pub(super) fn items(&self, items: Span) -> &[Cell] {
        &self.cells[items.range()]
    }

    pub(super) fn item(&self, index: usize) -> Cell {
        self.cells[index]
    }

    pub(super) fn decimal(&self, index: usize) -> Decimal {
        self.decimals[index]
    }

    /// An int or decimal as a decimal.
    pub(super) fn number(&self, cell: Cell) -> Option<Decimal> {
        match cell {
            Cell::Int(number) => Some(number.into()),
            Cell::Decimal(index) => Some(self.decimal(index)),
            _ => None,
        }
    }

    /// The int that equals `cell`, if any.
    pub(super) fn exact_int(&self, cell: Cell) -> Option<i64> {
        match cell {
            Cell::Int(number) => Some(number),
            Cell::Decimal(index) => self.decimal(index).exact_int(),
            _ => None,
        }
    }

    pub(super) fn add_decimal(&mut self, number: Decimal) -> Cell {
        let cell = Cell::Decimal(self.decimals.len());
        self.decimals.push(number);
        cell
    }

    pub(super) fn join_strings(&mut self, parts: [Span; 2]) -> Cell {
        Cell::String(self.pool.write_string(|strings| {
            for part in parts {
                match part.is_literal() {
                    true => strings.push_str(self.literals.string(part)),
                    false => strings.extend_from_within(part.range()),
                }
            }
        }))
    }

    pub(super) fn join_bytes(&mut self, parts: [Span; 2]) -> Cell {
        let joined = parts.map(|part| self.bytes(part)).concat();
        Cell::Bytes(self.pool.add_bytes(&joined))
    }

    /// Adds the items of a list to the pending ones.
    pub(super) fn push_items(&mut self, items: Span) {
        self.pending.extend_from_slice(&self.cells[items.range()]);
    }

    /// The weight of a list or map of the pending items from `start` on.
    pub(super) fn pending_weight(&self, start: usize) -> u64 {
        self.pending[start..].iter().fold(1, |sum, item| sum.wrapping_add(self.weight(*item)))
    }

    /// Makes a list of the pending items from `start` on.
    #[inline]
    pub(super) fn finish_list(&mut self, start: usize) -> Result<Cell, Fault> {
        self.finish(start).map(Cell::List).ok_or(TOO_DEEP)
    }

    /// Makes a map of the pending keys and values from `start` on.
    #[inline]
    pub(super) fn finish_map(&mut self, start: usize) -> Result<Cell, Fault> {
        let is_key = |cell: &Cell| matches!(cell.type_of(), Type::Bool | Type::Int | Type::String);
        let (entries, _) = self.pending[start..].as_chunks();
        if let Some([key, _]) = entries.iter().find(|[key, _]| !is_key(key)) {
            return Err(key.is_not("a bool, int or string as a map's key"));
        }
        if entries.len() > 1 && !self.sort_entries(start) {
            return Err(Fault::Invalid("the map has a repeated key"));
        }
        self.finish(start).map(Cell::Map).ok_or(TOO_DEEP)
    }

    #[inline]
    fn finish(&mut self, start: usize) -> Option<Span> {
        let first = self.cells.len();
        let mut weight = 1_u64;
        let mut depth = 0;
        for index in start..self.pending.len() {
            let item = self.pending[index];
            let measures = self.weight_and_depth(item);
            weight = weight.wrapping_add(measures.0);
            depth = measures.1.max(depth);
            self.cells.push(item);
        }
        self.pending.truncate(start);
        let items = Span::new(first..self.cells.len());
        self.cells.push(Cell::Int((weight << 8 | depth.wrapping_add(1)).cast_signed()));
        (depth < MAX_DEPTH).then_some(items)
    }

    #[inline]
    fn weight_and_depth(&self, cell: Cell) -> (u64, u64) {
        match cell {
            Cell::String(text) | Cell::Bytes(text) => (steps_for(text.len()).wrapping_add(1), 0),
            Cell::List(items) | Cell::Map(items) if let Cell::Int(both) = self.cells[items.range().end] => {
                (both.cast_unsigned() >> 8, both.cast_unsigned() & 0xff)
            }
            _ => (1, 0),
        }
    }

    pub(super) fn weight(&self, cell: Cell) -> u64 {
        self.weight_and_depth(cell).0
    }

    /// Sorts the pending entries from `start` on, and returns whether their keys are distinct.
    fn sort_entries(&mut self, start: usize) -> bool {
        let mut pending = std::mem::take(&mut self.pending);
        let (entries, _) = pending[start..].as_chunks_mut();
        if entries.len() <= SMALL_MAP {
            entries.sort_unstable_by(|[a, _], [b, _]| self.key_order(*a, *b));
        } else {
            self.sort_by_words(entries);
        }
        let distinct = entries.is_sorted_by(|[a, _], [b, _]| self.key_order(*a, *b).is_lt());
        self.pending = pending;
        distinct
    }

    /// Sorts by the keys' first 8 bytes as a number, then each run of equal ones by the next 8, and so on.
    /// Comparing whole keys would make a large JSON object several times as slow as its steps allow.
    fn sort_by_words(&self, entries: &mut [[Cell; 2]]) {
        let mut keyed: Vec<_> = entries.iter().map(|entry| (0, *entry)).collect();
        let mut runs = vec![(keyed.as_mut_slice(), 0)];
        while let Some((run, offset)) = runs.pop() {
            for (word, [key, _]) in &mut *run {
                let name = if let Cell::String(text) = key { self.utf8(*text) } else { &[] };
                let rest = name.get(offset..).unwrap_or_default();
                *word = u64::from_be_bytes(std::array::from_fn(|index| rest.get(index).copied().unwrap_or(0)));
            }
            run.sort_unstable_by_key(|(word, _)| *word);
            for equal in run.chunk_by_mut(|a, b| a.0 == b.0) {
                if equal.len() > SMALL_MAP && equal[0].0 != 0 {
                    runs.push((equal, offset.saturating_add(8)));
                } else {
                    equal.sort_unstable_by(|(_, [a, _]), (_, [b, _])| self.key_order(*a, *b));
                }
            }
        }
        entries.iter_mut().zip(keyed).for_each(|(entry, (_, sorted))| *entry = sorted);
    }

    #[inline(always)]
    pub(super) fn key_order(&self, a: Cell, b: Cell) -> Ordering {
        match (a, b) {
            (Cell::String(a), Cell::String(b)) => self.utf8(a).cmp(self.utf8(b)),
            _ => self.order(a, b).unwrap_or_else(|| a.type_of().cmp(&b.type_of())),
        }
    }

    /// The value of the map's key that equals `key`.
    pub(super) fn lookup(&self, map: Span, key: Cell) -> Option<Cell> {
        let key = if let Cell::Decimal(_) = key { Cell::Int(self.exact_int(key)?) } else { key };
        // The standard binary search has no branches, so the processor would wait for each comparison of strings.
        let (mut entries, _) = self.items(map).as_chunks();
        while let (before, [[middle, value], after @ ..]) = entries.split_at(entries.len() / 2) {
            match self.key_order(key, *middle) {
                Ordering::Less => entries = before,
                Ordering::Equal => return Some(*value),
                Ordering::Greater => entries = after,
            }
        }
        None
    }

    /// The order of two values, if they have one.
    pub(super) fn order(&self, a: Cell, b: Cell) -> Option<Ordering> {
        Some(match (a, b) {
            (Cell::False | Cell::True, Cell::False | Cell::True) => {
                matches!(a, Cell::True).cmp(&matches!(b, Cell::True))
            }
            (Cell::Int(a), Cell::Int(b)) => a.cmp(&b),
            (Cell::String(a), Cell::String(b)) => self.utf8(a).cmp(self.utf8(b)),
            (Cell::Bytes(a), Cell::Bytes(b)) => self.bytes(a).cmp(self.bytes(b)),
            _ => self.number(a)?.cmp(&self.number(b)?),
        })
    }

    /// Whether two values are equal. The time is proportional to the smaller weight.
    pub(super) fn equal(&self, a: Cell, b: Cell) -> bool {
        match (a, b) {
            (Cell::Null, Cell::Null) => true,
            (Cell::Type(a), Cell::Type(b)) => a == b,
            (Cell::Int(int), other) | (other, Cell::Int(int)) => self.exact_int(other) == Some(int),
            (Cell::List(a), Cell::List(b)) | (Cell::Map(a), Cell::Map(b)) => {
                let a = self.items(a);
                let b = self.items(b);
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| self.equal(*a, *b))
            }
            _ => self.order(a, b) == Some(Ordering::Equal),
        }
    }

    /// Copies in a value that is inside `enclosing` lists and maps.
    pub(super) fn import(&mut self, value: &Value, enclosing: u64) -> Result<Cell, Fault> {
        let start = self.pending.len();
        let mut push = |item| self.import(item, enclosing.saturating_add(1)).map(|cell| self.pending.push(cell));
        Ok(match value {
            _ if enclosing > MAX_DEPTH => return Err(TOO_DEEP),
            Value::Null => Cell::Null,
            Value::Bool(value) => Cell::bool(*value),
            Value::Int(number) => Cell::Int(*number),
            Value::Decimal(number) => self.add_decimal(*number),
            Value::String(text) => Cell::String(self.pool.add_string(text)),
            Value::Bytes(bytes) => Cell::Bytes(self.pool.add_bytes(bytes)),
            Value::Type(value) => Cell::Type(*value),
            Value::List(items) => {
                items.iter().try_for_each(push)?;
                self.finish_list(start)?
            }
            Value::Map(entries) => {
                entries.iter().try_for_each(|(key, value)| push(key).and_then(|()| push(value)))?;
                self.finish_map(start)?
            }
        })
    }

    /// Copies a value out.
    pub(super) fn export(&self, cell: Cell) -> Value {
        self.export_start(cell, &mut { usize::MAX })
    }

    /// Copies out the start of a value. Each value uses 1 of `room`, and a text is cut to the length that is left.
    pub(super) fn export_start(&self, cell: Cell, room: &mut usize) -> Value {
        *room = room.saturating_sub(1);
        match cell {
            Cell::Null => Value::Null,
            Cell::False => Value::Bool(false),
            Cell::True => Value::Bool(true),
            Cell::Int(number) => Value::Int(number),
            Cell::Decimal(index) => Value::Decimal(self.decimal(index)),
            Cell::String(text) => Value::String(self.string(text).chars().take(*room).collect()),
            Cell::Bytes(text) => Value::Bytes(self.bytes(text).iter().copied().take(*room).collect()),
            Cell::Type(value) => Value::Type(value),
            Cell::List(items) => {
                let export = |item: &Cell| (*room > 0).then(|| self.export_start(*item, room));
                Value::List(self.items(items).iter().map_while(export).collect())
            }
            Cell::Map(items) => {
                let export = |pair: &[Cell; 2]| (*room > 0).then(|| pair.map(|c| self.export_start(c, room)).into());
                Value::Map(self.items(items).as_chunks().0.iter().map_while(export).collect())
            }
        }
    }
}
