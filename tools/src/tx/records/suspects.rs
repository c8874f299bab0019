//! Checks for CSV rows that are well-formed but probably not one record: repeated headers, totals, footers, and rows
//! that two stray quotes have merged.
//!
//! Strong evidence refuses the file and weak evidence gives a warning. Only an exact repeat of the header is skipped.

use std::collections::BTreeSet;

use super::cells::{Cells, is_blank};
use super::header::Header;
use super::row::fold;
use super::{Findings, Problem, ReadOptions, quoted};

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

pub(super) struct Suspects {
    /// The header's cells, folded.
    names: Vec<String>,
    key_column: usize,
    delimiter: char,
    keep_all_rows: bool,
    allow_multiline: bool,
    /// Whether any key so far reads like a sentence. `None` before the first record.
    wordy_keys: Option<bool>,
}

impl Suspects {
    pub(super) fn new(header: &Header, key_column: usize, options: &ReadOptions) -> Self {
        Self {
            names: header.row.cells.iter().take(header.row.span()).map(fold).collect(),
            key_column,
            delimiter: header.dialect.delimiter.into(),
            keep_all_rows: options.keep_all_rows,
            allow_multiline: options.allow_multiline,
            wordy_keys: None,
        }
    }

    /// Whether the row repeats the header. Refuses a header with other columns: the rows below it would be misread.
    pub(super) fn is_repeated_header(&self, row: &Cells, findings: &mut Findings) -> Result<bool, Problem> {
        let key_name = self.names.get(self.key_column).map_or("", String::as_str);
        if self.keep_all_rows || !row.cells.iter().any(|cell| fold(cell) == key_name) {
            return Ok(false);
        }
        let cells: Vec<String> = row.cells.iter().take(row.span()).map(fold).collect();
        if cells == self.names {
            findings.warn_at(row.line, "repeats the header and is skipped; --keep-all-rows keeps it");
            return Ok(true);
        }
        let cells: BTreeSet<&String> = cells.iter().filter(|cell| !cell.is_empty()).collect();
        let shared = self.names.iter().filter(|name| cells.contains(name)).count();
        if shared > 1 && shared > self.names.len() / 2 {
            return Err(Problem::at(
                row.line,
                "looks like a second header, with other columns or another order",
            )
            .advise("split the file there; if the line is a record, pass --keep-all-rows"));
        }
        if row.cells.get(self.key_column).is_some_and(|key| fold(key) == key_name) {
            findings.warn_at(row.line, "has the key column's name as its key; is it a second header?");
        }
        Ok(false)
    }

    pub(super) fn check(&mut self, row: &Cells, findings: &mut Findings) -> Result<(), Problem> {
        if row.cells.as_slice().contains('\0') {
            findings.warn_at(row.line, "contains a NUL byte, which is kept");
        }
        if !self.allow_multiline {
            self.check_merged(row, findings)?;
        }
        if !self.keep_all_rows {
            self.check_footer(row, findings)?;
        }
        Ok(())
    }

    fn check_footer(&mut self, row: &Cells, findings: &mut Findings) -> Result<(), Problem> {
        let (line, filled) = (row.line, row.filled());
        let label = row.cells.iter().find(|cell| !is_blank(cell)).unwrap_or_default();
        let key = row.cells.get(self.key_column).unwrap_or_default().trim();
        let is_total = TOTALS.contains(&fold(label).trim_end_matches(':'));
        let is_wordy = key.contains(' ') || key.starts_with('#');
        let has_gaps = filled < self.names.iter().filter(|name| !name.is_empty()).count();
        let is_ruler = key.len() > 1 && row.cells.as_slice().bytes().all(|byte| b"-=+:` ".contains(&byte));
        let kind = if is_total && has_gaps {
            "a row of totals"
        } else if is_ruler {
            "a dividing line"
        } else if filled == 1 && has_gaps && is_wordy && self.wordy_keys == Some(false) {
            "a footer or a comment"
        } else {
            if is_total {
                findings.warn_at(
                    line,
                    "may be a row of totals, but is read as a record; see --skip-lines",
                );
            }
            self.wordy_keys = Some(is_wordy || self.wordy_keys == Some(true));
            return Ok(());
        };
        let advice = format!("pass --skip-lines {line} to ignore it, or --keep-all-rows if it is a record");
        Err(Problem::at(line, format!("looks like {kind}: {}", quoted(label))).advise(advice))
    }

    /// A stray opening quote and a stray closing quote in a later line form a valid field that swallows the rows
    /// between them. The sign is that each line, read without quoting, has exactly the fields of a row.
    fn check_merged(&self, row: &Cells, findings: &mut Findings) -> Result<(), Problem> {
        let Some(written) = &row.multiline else {
            return Ok(());
        };
        let lines = || written.split(['\r', '\n']).filter(|line| !is_blank(line));
        let count = lines().count();
        if count < 2 || lines().any(|line| line.split(self.delimiter).count() != row.cells.len()) {
            return Ok(());
        }
        let keys = lines().map(|line| line.split(self.delimiter).nth(self.key_column).unwrap_or_default());
        let shapes: BTreeSet<String> = keys.map(shape).collect();
        if shapes.len() == 1 && (count > 2 || shapes.iter().all(|shape| shape.contains('9'))) {
            let text = format!("opens a quoted field that joins {count} lines, each of which looks like a record");
            return Err(Problem::at(row.line, text)
                .advise("correct the stray quotes, or pass --allow-multiline if the lines are one record"));
        }
        let text = "starts a record of several lines that each have all fields; check it for stray quotes";
        findings.warn_at(row.line, text);
        Ok(())
    }
}

/// The pattern of a key, with `a` for a run of letters and `9` for a run of digits: `INV-204` gives `a-9`.
fn shape(key: &str) -> String {
    let mut classes: Vec<char> = (key.trim().trim_matches('"').chars())
        .map(|letter| match letter {
            _ if letter.is_numeric() => '9',
            _ if letter.is_alphabetic() => 'a',
            _ => letter,
        })
        .collect();
    classes.dedup();
    classes.into_iter().collect()
}
