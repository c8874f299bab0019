//! Checks for CSV rows that are well-formed but probably not one record: repeated headers, totals, footers, and rows
//! that two stray quotes have merged.
//!
//! Strong evidence refuses the file. A row that could well be a record is imported with a warning, because a valid file
//! must not need an option. Only a repeat of the header or of the `sep=` line is skipped.

use std::collections::BTreeSet;

use super::cells::{Cells, is_blank};
use super::header::CsvHeader;
use super::row::normalise_name;
use super::{InputDiagnostics, InputError, RecordFileArgs, quoted};

/// Labels of a row of totals, in lower case.
const TOTALS: [&str; 12] = [
    "total",
    "totals",
    "subtotal",
    "grand total",
    "sum",
    "summe",
    "gesamt",
    "gesamtergebnis",
    "totale",
    "totaal",
    "итого",
    "合計",
];

pub(super) struct RowHeuristics {
    /// The header's cells, trimmed and in lower case.
    names: Vec<String>,
    /// The header's cells as written, without delimiters.
    written_header: String,
    key_column: usize,
    delimiter: char,
    quotes: bool,
    keep_all_rows: bool,
    allow_multiline: bool,
    /// Whether any key so far has a space inside.
    keys_have_spaces: bool,
    /// Empty before the first record.
    last_key: String,
    /// For each column, how many numbers it has had so far, and their sum.
    sums: Vec<(u64, f64)>,
}

impl RowHeuristics {
    pub(super) fn new(header: &CsvHeader, key_column: usize, options: &RecordFileArgs) -> Self {
        Self {
            names: header.row.cells.iter().take(header.row.span()).map(normalise_name).collect(),
            written_header: header.row.cells.as_slice().to_owned(),
            key_column,
            delimiter: header.dialect.delimiter.into(),
            quotes: header.dialect.quotes,
            keep_all_rows: options.keep_all_rows,
            allow_multiline: options.allow_multiline,
            keys_have_spaces: false,
            last_key: String::new(),
            sums: vec![(0, 0.0); header.row.cells.len()],
        }
    }

    /// Whether the row repeats the header. Refuses a header with other columns: the rows below it would be misread.
    pub(super) fn is_repeated_header(&self, row: &Cells, findings: &mut InputDiagnostics) -> Result<bool, InputError> {
        let key_name = self.names.get(self.key_column).map_or("", String::as_str);
        if self.keep_all_rows {
            return Ok(false);
        }
        if row.cells.len() > 1 && row.cells.as_slice() == "sep=" {
            findings.warn_at(row.line, "is a sep= line and is skipped; --keep-all-rows keeps it");
            return Ok(true);
        }
        if !row.cells.iter().any(|cell| normalise_name(cell) == key_name) {
            return Ok(false);
        }
        let cells: Vec<String> = row.cells.iter().take(row.span()).map(normalise_name).collect();
        // In a single column, another letter case is more likely a value, such as the code `ID` below `id`.
        if cells == self.names && (cells.len() > 1 || row.cells.as_slice() == self.written_header) {
            findings.warn_at(row.line, "repeats the header and is skipped; --keep-all-rows keeps it");
            return Ok(true);
        }
        let cells: BTreeSet<&String> = cells.iter().filter(|cell| !cell.is_empty()).collect();
        let shared = self.names.iter().filter(|name| cells.contains(name)).count();
        let key = normalise_name(row.cells.get(self.key_column).unwrap_or_default());
        let has_many_names = shared > 1 && shared > self.names.len() / 2;
        if has_many_names && (shared == self.names.len() || self.names.contains(&key)) {
            return Err(InputError::at(row.line, "looks like a second header, with other columns or another order")
                .with_hint("split the file there; if the line is a record, pass --keep-all-rows"));
        }
        if has_many_names {
            findings.warn_at(row.line, "has several column names as values; is it a second header?");
        } else if key == key_name {
            findings.warn_at(row.line, "has the key column's name as its key; is it a second header?");
        }
        Ok(false)
    }

    pub(super) fn check(&mut self, row: &Cells, findings: &mut InputDiagnostics) -> Result<(), InputError> {
        if row.cells.as_slice().contains('\0') {
            findings.warn_at(row.line, "contains a NUL byte, which is kept");
        }
        if self.quotes && row.cells.iter().any(|cell| cell.starts_with(" \"")) {
            findings.warn_at(row.line, "has a space before a quote, so the quote is kept as text");
        }
        if !self.allow_multiline {
            self.check_merged(row, findings)?;
        }
        if !self.keep_all_rows {
            self.check_footer(row, findings)?;
        }
        Ok(())
    }

    fn check_footer(&mut self, row: &Cells, findings: &mut InputDiagnostics) -> Result<(), InputError> {
        let line = row.line;
        let filled = row.filled_count();
        let label = row.cells.iter().find(|cell| !is_blank(cell)).unwrap_or_default();
        let key = row.cells.get(self.key_column).unwrap_or_default().trim();
        let has_gaps = filled < self.names.iter().filter(|name| !name.is_empty()).count();
        let folded = normalise_name(label);
        let is_total = TOTALS.contains(&folded.trim_end_matches(':'));
        let first_word = folded.split([' ', ':']).next().unwrap_or_default();
        let is_first = self.last_key.is_empty();
        // Detect a row with a single value whose pattern differs from that of the previous key.
        let is_odd = has_gaps || (key.contains(' ') && !self.keys_have_spaces);
        let is_lone = filled == 1 && is_odd && !is_first && key_pattern(key) != key_pattern(&self.last_key);
        let is_divider = key.len() > 1 && row.cells.as_slice().bytes().all(|byte| b"-=+:` ".contains(&byte));
        let underlines = |cell: &str| cell.is_empty() || cell.contains("--") || cell.contains("==");
        let refuse = |what| {
            let hint = format!("pass --skip-lines {line} to ignore it, or --keep-all-rows if it is a record");
            Err(InputError::at(line, format!("{what}: {}", quoted(label))).with_hint(hint))
        };
        if is_total && key.is_empty() {
            return refuse("looks like a row of totals");
        } else if is_total && key == label.trim() && self.has_column_sum(row) {
            return refuse("is a row of totals");
        } else if is_divider && is_first && filled > 1 && !has_gaps && row.cells.iter().all(underlines) {
            return refuse("looks like a dividing line");
        } else if is_divider {
            findings.warn_at(line, "may be a dividing line, but is read as a record; see --skip-lines");
        } else if is_total || (has_gaps && TOTALS.contains(&first_word)) {
            findings.warn_at(line, "may be a row of totals, but is read as a record; see --skip-lines");
        } else if is_lone {
            findings.warn_at(line, "has only one value and may be a footer, but is read as a record; see --skip-lines");
        }
        for ((count, sum), cell) in self.sums.iter_mut().zip(&row.cells) {
            if let Some(number) = number(cell) {
                *count = count.saturating_add(1);
                *sum += number;
            }
        }
        self.keys_have_spaces |= key.contains(' ');
        key.clone_into(&mut self.last_key);
        Ok(())
    }

    /// Whether a cell equals the sum of several numbers above it. A sum of zero is no evidence.
    fn has_column_sum(&self, row: &Cells) -> bool {
        self.sums.iter().zip(&row.cells).any(|((count, sum), cell)| {
            *count > 1 && number(cell).is_some_and(|number| (number - sum).abs() < sum.abs() * 1e-9)
        })
    }

    /// A stray opening quote and a stray closing quote in a later line form a valid field that swallows the rows
    /// between them. The sign is that each line, read without quoting, has the fields of a row, or more if a value
    /// contains the delimiter.
    fn check_merged(&self, row: &Cells, findings: &mut InputDiagnostics) -> Result<(), InputError> {
        let Some(written) = &row.multiline else {
            return Ok(());
        };
        let lines = || written.split(['\r', '\n']).filter(|line| !is_blank(line));
        let widths = || lines().map(|line| line.split(self.delimiter).count());
        let count = lines().count();
        let width = row.cells.len();
        if count < 2 || widths().any(|fields| fields < width) {
            return Ok(());
        }
        let is_exact = widths().all(|fields| fields == width);
        // Extra delimiters may come before or after the key, so its place is counted from either end.
        let after_key = width.saturating_sub(self.key_column).saturating_sub(1);
        let from_start = common_key_pattern(lines().filter_map(|line| line.split(self.delimiter).nth(self.key_column)));
        let from_end = common_key_pattern(lines().filter_map(|line| line.rsplit(self.delimiter).nth(after_key)));
        let patterns: Vec<String> = from_start.into_iter().chain(from_end).collect();
        // With two columns, the lines of an address or a letter have all fields by chance.
        let is_strong = |pattern: &String| match (width > 2, pattern.contains('9')) {
            (true, has_digits) => has_digits || (is_exact && count > 2),
            (false, has_digits) => has_digits && is_exact && pattern != "9",
        };
        if patterns.iter().any(is_strong) {
            let text = format!("opens a quoted field that joins {count} lines, each of which looks like a record");
            return Err(InputError::at(row.line, text)
                .with_hint("correct the stray quotes, or pass --allow-multiline if the lines are one record"));
        }
        if is_exact || !patterns.is_empty() {
            let text = "starts a record of several lines that each have all fields; check it for stray quotes";
            findings.warn_at(row.line, text);
        }
        Ok(())
    }
}

/// A cell as a number, with a point or a comma as the decimal separator.
fn number(cell: &str) -> Option<f64> {
    let cell = cell.trim();
    let is_numeric = cell.ends_with(|last: char| last.is_ascii_digit());
    is_numeric.then(|| cell.replace(',', ".").parse().ok()).flatten()
}

/// The pattern of the keys, if they all have the same one.
fn common_key_pattern(keys: impl Iterator<Item = impl AsRef<str>>) -> Option<String> {
    let mut patterns = keys.map(|key| key_pattern(key.as_ref()));
    patterns.next().filter(|first| patterns.all(|pattern| pattern == *first))
}

/// The pattern of a key, with `a` for a run of letters and `9` for a run of digits: `INV-204` gives `a-9`.
fn key_pattern(key: &str) -> String {
    let mut classes: Vec<char> = (key.trim().trim_matches('"').chars())
        .map(|character| match character {
            _ if character.is_numeric() => '9',
            _ if character.is_alphabetic() => 'a',
            _ => character,
        })
        .collect();
    classes.dedup();
    classes.into_iter().collect()
}
