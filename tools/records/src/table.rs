//! The data rows of a CSV file: selects the columns to read, and checks that every row has all of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Value, json};

use super::cells::{CellReader, Cells, Padding, is_blank};
use super::header::{self, CsvHeader, OpenLines};
use super::lines::is_padding;
use super::row::{Columns, position};
use super::suspects::RowHeuristics;
use super::{InputDiagnostics, InputError, RecordFileArgs, Row, quoted};

pub(super) struct CsvRecords {
    reader: CellReader,
    header: Cells,
    columns: Arc<Columns>,
    /// The number of fields that each row must have, and the line that set it. The first data row sets it.
    width: Option<(usize, u64)>,
    heuristics: RowHeuristics,
}

impl CsvRecords {
    pub(super) fn open(
        open: OpenLines<'_>,
        options: &RecordFileArgs,
        key: &str,
        findings: &mut InputDiagnostics,
    ) -> Result<Self, InputError> {
        let header =
            header::find(open, options, key, findings)?.ok_or_else(|| InputError::whole("holds no records"))?;
        let line = header.row.line;
        if header.dialect.padding != Padding::None {
            findings.note("spaces next to the delimiters are ignored, as in the header; --keep-whitespace keeps them");
        }
        let trim = |name| {
            if options.keep_whitespace { name } else { str::trim_matches(name, is_padding) }
        };
        if !options.keep_whitespace && has_padded_name(open, &header)? {
            findings.warn_at(line, "has white space around a column name, which is removed; see --keep-whitespace");
        }
        let names = header.row.cells.iter().map(|name| trim(name).to_owned());
        let mut columns: Vec<(usize, String)> = names.enumerate().collect();
        if !options.keep_empty_columns {
            drop_empty_columns(&mut columns, open, &header, findings)?;
        }
        let mut seen = BTreeSet::new();
        if let Some((_, duplicate)) = columns.iter().find(|(_, name)| !seen.insert(name)) {
            let text = match duplicate.as_str() {
                "" => "has more than one column without a name".to_owned(),
                _ => format!("names the field {} twice", quoted(duplicate)),
            };
            return Err(InputError::at(line, text).with_hint("give each column a name of its own"));
        }
        let names: Vec<&str> = columns.iter().map(|(_, name)| name.as_str()).collect();
        let key_index = position(&names, key, line)?;
        let missing = || InputError::at(line, format!("has no field {}", quoted(key)));
        let (key_column, _) = *key_index.and_then(|index| columns.get(index)).ok_or_else(missing)?;
        Ok(Self {
            reader: rows_below(open, &header)?,
            heuristics: RowHeuristics::new(&header, key_column, options),
            columns: Arc::new(Columns { header_line: line, names: columns, keep_whitespace: options.keep_whitespace }),
            header: header.row,
            width: None,
        })
    }

    pub(super) fn detected(&self) -> [(&'static str, Value); 3] {
        let names: Vec<&String> = self.columns.names.iter().map(|(_, name)| name).collect();
        [
            ("delimiter", json!(char::from(self.reader.dialect.delimiter))),
            ("header_line", json!(self.header.line.to_string())),
            ("columns", json!(names)),
        ]
    }

    pub(super) fn next(&mut self, findings: &mut InputDiagnostics) -> Result<Option<Row>, InputError> {
        while let Some(row) = self.reader.next()? {
            if row.filled_count() == 0 || self.heuristics.is_repeated_header(&row, findings)? {
                continue;
            }
            self.check_width(&row)?;
            self.heuristics.check(&row, findings)?;
            return Ok(Some(Row::from_cells(row.line, Arc::clone(&self.columns), row.cells)));
        }
        Ok(None)
    }

    /// Rows may differ from the header by empty fields at the end, but only if all rows do. In a single row, the
    /// difference may come from an unquoted delimiter that has shifted the values.
    fn check_width(&mut self, row: &Cells) -> Result<(), InputError> {
        let width = row.cells.len();
        let named = self.header.cells.len();
        let needed = self.columns.names.last().map_or(0, |(index, _)| index.saturating_add(1));
        let (expected, source) = match *self.width.get_or_insert((width, row.line)) {
            _ if width < needed || row.span() > named => (named, "the header".to_owned()),
            (first, _) if first == width => return Ok(()),
            (first, _) if first == named => (named, "the header".to_owned()),
            (first, line) if width == named => return Err(wrong_width(line, first, named, "the header")),
            (first, line) => (first, format!("line {line}")),
        };
        Err(wrong_width(row.line, width, expected, &source))
    }
}

fn wrong_width(line: u64, width: usize, expected: usize, source: &str) -> InputError {
    let plural = if width == 1 { "" } else { "s" };
    let cause = if width > expected {
        "put fields that contain the delimiter in double quotes"
    } else {
        "add the missing fields"
    };
    InputError::at(line, format!("has {width} field{plural}, but {source} has {expected}"))
        .with_hint(format!("{cause}; if the line is not data, pass --skip-lines {line}"))
}

/// Whether a column name has white space around it that the rows do not share. `header.row` has lost it already.
fn has_padded_name(open: OpenLines<'_>, header: &CsvHeader) -> Result<bool, InputError> {
    let row = CellReader::new(open()?.starting_at(header.row.line), header.dialect).next()?;
    let is_padded = |name: &str| name.trim_matches(is_padding) != name;
    Ok(row.is_some_and(|row| row.cells.iter().any(is_padded)))
}

/// A reader positioned after the header.
fn rows_below(open: OpenLines<'_>, header: &CsvHeader) -> Result<CellReader, InputError> {
    let mut reader = CellReader::new(open()?.starting_at(header.row.line), header.dialect);
    reader.next()?;
    Ok(reader)
}

/// Removes the columns that have neither a name nor a value in any row. That takes a pass over the input.
fn drop_empty_columns(
    columns: &mut Vec<(usize, String)>,
    open: OpenLines<'_>,
    header: &CsvHeader,
    findings: &mut InputDiagnostics,
) -> Result<(), InputError> {
    let unnamed = columns.iter().filter(|(_, name)| name.is_empty());
    let mut empty: BTreeSet<usize> = unnamed.map(|(index, _)| *index).collect();
    let mut reader = rows_below(open, header)?;
    let mut has_unnamed_field = false;
    let mut is_first_row = true;
    while !empty.is_empty()
        && let Some(row) = reader.next()?
    {
        for (index, cell) in row.cells.iter().enumerate() {
            if is_blank(cell) || !empty.remove(&index) {
                continue;
            }
            let text = format!("has a value in column {}, which has no name", index.saturating_add(1));
            // One unnamed column is usual: pandas and R write their index so. But if the first row has no value after
            // the last name, a later one is probably there because an unquoted delimiter has shifted its row.
            if has_unnamed_field || (index >= header.row.span() && !is_first_row) {
                let hint = "give the column a name, or put fields that contain the delimiter in double quotes; see \
                              also --keep-empty-columns";
                return Err(InputError::at(row.line, text).with_hint(hint));
            }
            has_unnamed_field = true;
            findings.warn(format!("line {} {text}; the field's name is \"\"", row.line));
        }
        is_first_row &= row.filled_count() == 0;
    }
    if !empty.is_empty() {
        findings.note(format!("columns without a name or values are ignored: {}", empty.len()));
    }
    columns.retain(|(index, _)| !empty.contains(index));
    Ok(())
}
