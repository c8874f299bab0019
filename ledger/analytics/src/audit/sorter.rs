//! An external merge sort of rows, each a key and a value of bytes.
//!
//! Rows vary from 50 bytes to 256 KiB, so memory is budgeted in bytes and rows share one buffer. The sorting crates count
//! items, and allocate for each.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Seek as _, Write as _};
use std::path::PathBuf;

/// How many runs are merged at once. It bounds the open files and their buffers.
const FAN_IN: usize = 64;
/// The size of a row's prefix: the lengths of its key (2 bytes) and its value (4 bytes).
const PREFIX_BYTES: usize = 6;

/// A key and its value.
pub(super) type Row = (Vec<u8>, Vec<u8>);

/// Appends the encoding of a row to `bytes`.
pub(super) fn encode_row(bytes: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let key_length = u16::try_from(key.len()).expect("a row's key is a state key and a few bytes");
    let value_length = u32::try_from(value.len()).expect("a row's value is smaller than a packet");
    for part in [&key_length.to_le_bytes()[..], &value_length.to_le_bytes(), key, value] {
        bytes.extend_from_slice(part);
    }
}

/// The lengths of the key and the value.
fn decode_prefix([a, b, value @ ..]: [u8; PREFIX_BYTES]) -> (usize, usize) {
    let value = usize::try_from(u32::from_le_bytes(value)).unwrap_or(usize::MAX);
    (u16::from_le_bytes([a, b]).into(), value)
}

/// Splits the first row off `bytes`, and returns its key, its value and the rest.
pub(super) fn split_row(bytes: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (prefix, rest) = bytes.split_first_chunk()?;
    let (key_length, value_length) = decode_prefix(*prefix);
    let (key, rest) = rest.split_at_checked(key_length)?;
    let (value, rest) = rest.split_at_checked(value_length)?;
    Some((key, value, rest))
}

/// The first eight bytes of a key, padded with zeros. They decide most comparisons without a read of the rows.
fn key_head(key: &[u8]) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|at| key.get(at).copied().unwrap_or_default()))
}

pub(super) struct Sorter {
    scratch: PathBuf,
    budget: usize,
    /// The encoded rows that have not been spilled.
    buffer: Vec<u8>,
    /// The [`key_head`] of each of those rows, and where the row starts.
    offsets: Vec<(u64, usize)>,
    /// The sorted files by level. A file of one level is the merge of [`FAN_IN`] files of the level below.
    levels: Vec<Vec<File>>,
}

impl Sorter {
    pub(super) const fn new(scratch: PathBuf, budget: usize) -> Self {
        Self { scratch, budget, buffer: Vec::new(), offsets: Vec::new(), levels: Vec::new() }
    }

    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.offsets.push((key_head(key), self.buffer.len()));
        encode_row(&mut self.buffer, key, value);
        let used = self.buffer.len().saturating_add(size_of_val(self.offsets.as_slice()));
        if used >= self.budget { self.spill() } else { Ok(()) }
    }

    /// Returns all rows in the order of their keys and then their values, whatever the order of their arrival was.
    pub(super) fn finish(mut self) -> io::Result<SortedRows> {
        self.spill()?;
        SortedRows::merge(self.levels.into_iter().flatten())
    }

    fn spill(&mut self) -> io::Result<()> {
        let buffer = &self.buffer;
        let row =
            |(_, offset): (u64, usize)| buffer.get(offset..).and_then(split_row).map(|(key, value, _)| (key, value));
        self.offsets.sort_unstable_by(|left, right| left.0.cmp(&right.0).then_with(|| row(*left).cmp(&row(*right))));
        let mut run = self.new_run()?;
        let mut encoded = Vec::new();
        for (key, value) in self.offsets.drain(..).filter_map(row) {
            encoded.clear();
            encode_row(&mut encoded, key, value);
            run.write_all(&encoded)?;
        }
        self.buffer.clear();
        self.add_run(0, run)
    }

    fn new_run(&self) -> io::Result<BufWriter<File>> {
        Ok(BufWriter::with_capacity(256 * 1024, tempfile::tempfile_in(&self.scratch)?))
    }

    fn add_run(&mut self, level: usize, run: BufWriter<File>) -> io::Result<()> {
        if self.levels.len() <= level {
            self.levels.push(Vec::new());
        }
        let files = self.levels.get_mut(level).expect("levels are added one at a time");
        files.push(run.into_inner()?);
        if files.len() < FAN_IN {
            return Ok(());
        }
        let rows = SortedRows::merge(files.drain(..))?;
        let mut merged = self.new_run()?;
        let mut encoded = Vec::new();
        for row in rows {
            let (key, value) = row?;
            encoded.clear();
            encode_row(&mut encoded, &key, &value);
            merged.write_all(&encoded)?;
        }
        self.add_run(level.saturating_add(1), merged)
    }
}

/// The merge of sorted files.
pub(super) struct SortedRows {
    runs: Vec<BufReader<File>>,
    /// The next row of each run that has one, with the run's index.
    heads: BinaryHeap<Reverse<(Row, usize)>>,
}

impl SortedRows {
    fn merge(files: impl Iterator<Item = File>) -> io::Result<Self> {
        let mut runs = Vec::new();
        let mut heads = BinaryHeap::new();
        for (index, mut file) in files.enumerate() {
            file.rewind()?;
            let mut run = BufReader::with_capacity(64 * 1024, file);
            heads.extend(read_row(&mut run)?.map(|row| Reverse((row, index))));
            runs.push(run);
        }
        Ok(Self { runs, heads })
    }
}

impl Iterator for SortedRows {
    type Item = io::Result<Row>;

    fn next(&mut self) -> Option<Self::Item> {
        let Reverse((row, index)) = self.heads.pop()?;
        Some(read_row(self.runs.get_mut(index)?).map(|next| {
            self.heads.extend(next.map(|next| Reverse((next, index))));
            row
        }))
    }
}

fn read_row(run: &mut impl BufRead) -> io::Result<Option<Row>> {
    if run.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut prefix = [0; PREFIX_BYTES];
    run.read_exact(&mut prefix)?;
    let (key_length, value_length) = decode_prefix(prefix);
    let mut key = vec![0; key_length];
    let mut value = vec![0; value_length];
    run.read_exact(&mut key)?;
    run.read_exact(&mut value)?;
    Ok(Some((key, value)))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn sort(rows: &[Row], budget: usize) -> (Vec<Row>, Vec<usize>) {
        let mut sorter = Sorter::new(std::env::temp_dir(), budget);
        for (key, value) in rows {
            sorter.push(key, value).unwrap();
            assert!(sorter.buffer.len() < budget);
        }
        let files = sorter.levels.iter().map(Vec::len).collect();
        (sorter.finish().unwrap().map(Result::unwrap).collect(), files)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn any_budget_gives_the_rows_in_order(
            rows in vec((vec(0_u8..2, 0..12), vec(any::<u8>(), 0..40)), 0..200),
            budget in 1_usize..2000,
        ) {
            let mut expected = rows.clone();
            expected.sort();
            prop_assert_eq!(sort(&rows, budget).0, expected);
        }
    }

    #[test]
    fn runs_are_merged_before_they_use_many_files() {
        let rows: Vec<Row> = (0..=200_u8).rev().map(|key| (vec![key], vec![key])).collect();
        let (sorted, files) = sort(&rows, 1);
        assert_eq!(files, [9, 3]);
        assert!(sorted.iter().eq(rows.iter().rev()));
    }
}
