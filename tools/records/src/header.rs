//! Detection of a CSV file's delimiter and header row.
//!
//! The user names the key column, which is better evidence than statistics: the header is the first row in which one
//! of the usual delimiters gives a cell with that name. If a second reading is plausible too, the file is refused.

use super::cells::{CellReader, Cells, Dialect, Padding, RowError};
use super::findings::listed;
use super::lines::Lines;
use super::options::parse_delimiter;
use super::row::same_name;
use super::{InputDiagnostics, InputError, RecordFileArgs, SAMPLE_BYTES, SAMPLE_ROWS, quoted};

const DELIMITERS: [u8; 4] = *b",;\t|";

/// Opens the input at its start.
pub(super) type OpenLines<'a> = &'a dyn Fn() -> Result<Lines, InputError>;

pub(super) struct CsvHeader {
    pub(super) dialect: Dialect,
    pub(super) row: Cells,
}

/// The first rows, read with one delimiter.
struct CsvSample {
    dialect: Dialect,
    rows: Vec<Cells>,
    /// The first row that could not be read, and its line.
    error: Option<(u64, InputError)>,
}

/// Finds the header. Returns `None` if the input has only blank lines.
pub(super) fn find(
    open: OpenLines<'_>,
    options: &RecordFileArgs,
    key: &str,
    findings: &mut InputDiagnostics,
) -> Result<Option<CsvHeader>, InputError> {
    let declared = declared_delimiter(open()?)?;
    let start = options.header_line.unwrap_or(if declared.is_some() { 2 } else { 1 });
    let delimiters = options.delimiter.or(declared).map_or(DELIMITERS.into(), |one| vec![one]);
    let mut samples = Vec::new();
    for delimiter in delimiters {
        samples.push(CsvSample::read(open()?.starting_at(start), delimiter, options));
    }
    let mut candidates: Vec<(&CsvSample, &Cells)> = samples
        .iter()
        .flat_map(|sample| sample.rows.iter().map(move |row| (sample, row)))
        .filter(|(_, row)| options.header_line.is_none_or(|line| row.line == line))
        .filter(|(_, row)| row.cells.iter().any(|cell| same_name(cell, key)))
        .collect();
    candidates.sort_by_key(|(_, row)| row.line);
    let Some((&(sample, row), others)) = candidates.split_first() else {
        return missing_header_error(samples, key).map_or(Ok(None), Err);
    };
    check_ambiguity(sample, row, others, key)?;
    sample.check_rows_above(row, key, findings)?;
    if let Some(other) = samples.iter().find(|other| other.also_splits(sample, row)) {
        let used = delimiter_name(sample.dialect.delimiter);
        let other = delimiter_name(other.dialect.delimiter);
        findings.warn(format!(
            "{used} is taken as the delimiter, but {other} also splits the rows evenly; --delimiter chooses"
        ));
    }
    let padding = if options.keep_whitespace { Padding::None } else { row.padding };
    Ok(Some(CsvHeader { dialect: Dialect { padding, ..sample.dialect }, row: row.clone() }))
}

fn delimiter_name(delimiter: u8) -> String {
    quoted(&char::from(delimiter).to_string())
}

/// The delimiter of a first line such as `sep=;`, which Excel understands.
fn declared_delimiter(mut lines: Lines) -> Result<Option<u8>, InputError> {
    let Some(line) = lines.next_line()?.filter(|line| line.number == 1) else {
        return Ok(None);
    };
    let text = line.content().replace('"', "").to_ascii_lowercase();
    let value = text.strip_prefix("sep=").unwrap_or_default();
    // A spreadsheet that saves the line again pads it with delimiters.
    let delimiter = value.split_at_checked(1).and_then(|(first, rest)| {
        let is_padded = rest.trim_end().chars().all(|character| first.starts_with(character));
        is_padded.then(|| parse_delimiter(first).ok()).flatten()
    });
    Ok(delimiter.or_else(|| parse_delimiter(value).ok()))
}

/// Refuses the file if another row or delimiter also gives a plausible header.
fn check_ambiguity(
    sample: &CsvSample,
    row: &Cells,
    others: &[(&CsvSample, &Cells)],
    key: &str,
) -> Result<(), InputError> {
    let key = quoted(key);
    for (other_sample, other) in others {
        let first = delimiter_name(sample.dialect.delimiter);
        let second = delimiter_name(other_sample.dialect.delimiter);
        if other.line == row.line && other.cells != row.cells {
            let text = format!("has the field {key} with either {first} or {second} as the delimiter");
            return Err(InputError::at(row.line, text).with_hint("choose one with --delimiter"));
        }
        let is_comparable = first == second || row.cells.len() == 1;
        if is_comparable && other.filled_count() > row.span() {
            let text = format!("and line {} both have the field {key}; either could be the header", other.line);
            return Err(InputError::at(row.line, text).with_hint("choose one with --header-line"));
        }
    }
    Ok(())
}

/// Says why no row names the key, from the row that looks most like a header.
fn missing_header_error(samples: Vec<CsvSample>, key: &str) -> Option<InputError> {
    let tables = samples.iter().filter_map(CsvSample::first_table_row);
    let table = tables.min_by_key(|row| (row.line, std::cmp::Reverse(row.filled_count())));
    let first = samples.iter().find_map(|sample| sample.rows.iter().find(|row| row.filled_count() > 0));
    let table_line = table.map_or(u64::MAX, |row| row.line);
    let missing = table.or(first).map(|row| {
        if row.cells.as_slice().contains('\0') {
            return InputError::at(row.line, "contains NUL bytes, so it is binary data or in an unknown encoding")
                .with_hint("give a CSV or JSON file, or name its encoding with --encoding");
        }
        let text = format!("has no field {}; it has {}", quoted(key), listed(row.cells.iter()));
        InputError::at(row.line, text).with_hint(
            "the file needs a header row that names this field; see also --delimiter, --header-line, --format",
        )
    });
    let errors = samples.into_iter().filter_map(|sample| sample.error);
    let error = errors.filter(|(line, _)| *line < table_line).min_by_key(|(line, _)| *line);
    error.map(|(_, problem)| problem).or(missing)
}

impl CsvSample {
    fn read(lines: Lines, delimiter: u8, options: &RecordFileArgs) -> Self {
        let dialect = Dialect {
            delimiter,
            quotes: !options.no_quotes,
            padding: if options.keep_whitespace { Padding::None } else { Padding::Around },
        };
        let mut reader = CellReader::new(lines, dialect);
        let mut rows = Vec::new();
        let mut error = None;
        let mut bytes = 0_usize;
        for _ in 0..SAMPLE_ROWS {
            match reader.next() {
                Ok(Some(row)) => {
                    bytes = bytes.saturating_add(row.cells.as_slice().len());
                    rows.push(row);
                }
                Err(RowError::Syntax(line, problem)) => error = error.or(Some((line, problem))),
                Err(RowError::Text(problem)) => {
                    // The header may be in the unreadable part, so this error comes before any other.
                    error = Some((0, problem));
                    break;
                }
                Ok(None) => break,
            }
            if bytes > SAMPLE_BYTES {
                break;
            }
        }
        Self { dialect, rows, error }
    }

    /// The first row that has several values, and as many cells as the row after it.
    fn first_table_row(&self) -> Option<&Cells> {
        let widths = self.rows.iter().skip(1).map(|next| Some(next.cells.len()));
        let mut pairs = self.rows.iter().zip(widths.chain([None]));
        let found =
            pairs.find(|(row, next)| row.filled_count() > 1 && next.is_none_or(|width| width == row.cells.len()));
        found.map(|(row, _)| row)
    }

    /// Whether this sample's delimiter, which was not chosen, gives the header and all rows below it equal widths.
    fn also_splits(&self, chosen: &Self, header: &Cells) -> bool {
        let mut rows = self.rows.iter().skip_while(|row| row.line != header.line);
        let width = rows.next().map_or(0, |row| row.cells.len());
        self.dialect.delimiter != chosen.dialect.delimiter
            && self.error.is_none()
            && width > 1
            && rows.all(|row| row.cells.len() == width)
    }

    /// Checks that the rows above the header are titles. A row with as many values as the header may be data, unless
    /// it is a `#` comment, or a label with a value that an empty row sets apart.
    fn check_rows_above(&self, header: &Cells, key: &str, findings: &mut InputDiagnostics) -> Result<(), InputError> {
        let above: Vec<&Cells> = self.rows.iter().take_while(|row| row.line < header.line).collect();
        let last = above.iter().rfind(|row| row.filled_count() > 0);
        let set_apart = last.is_some_and(|row| row.line.saturating_add(1) < header.line);
        // A key name in another letter case may be a value, such as the code `ID`, so titles must be clearer then.
        let is_exact = header.cells.iter().any(|cell| cell.trim() == key);
        let is_title = |row: &Cells| {
            let text = row.cells.as_slice();
            let is_shorter = row.filled_count() < header.filled_count();
            if is_exact {
                is_shorter || text.starts_with('#') || (set_apart && row.filled_count() <= 2)
            } else {
                row.filled_count() == 0
                    || text.starts_with("# ")
                    || (is_shorter && (set_apart || row.filled_count() == 1))
            }
        };
        let line = header.line;
        if let Some(row) = above.iter().find(|row| !is_title(row)) {
            let key = quoted(key);
            let names = listed(row.cells.iter());
            let text = format!("has no field {key}; it has {names}. Line {line} has it, but may be data");
            let hint = format!("if line {line} is the header, pass --header-line {line}");
            return Err(InputError::at(row.line, text).with_hint(hint));
        }
        let malformed_above = self.error.as_ref().is_some_and(|(at, _)| (1..line).contains(at));
        if last.is_some() || malformed_above {
            findings.note(format!("the header is in line {line}; the lines above it are ignored"));
        }
        Ok(())
    }
}
