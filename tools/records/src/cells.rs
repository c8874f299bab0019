//! CSV rows as cells, with strict quoting.
//!
//! The `csv` crate accepts any quoting, and has neither a length limit nor padded delimiters. So a scanner first finds
//! the end of each row, checks its quotes and removes padding; the crate then splits and unescapes the row.

use std::collections::VecDeque;

use csv::StringRecord;

use super::lines::{Line, Lines, is_padding, too_long};
use super::{InputError, MAX_COLUMNS, MAX_RECORD_BYTES};

const QUOTE_ADVICE: &str = "close each quoted field just before the delimiter and double the quotes inside it, or \
                            pass --no-quotes if the file does not quote fields";

/// Which spaces next to a delimiter are layout and not data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Padding {
    None,
    /// `a, b, c`
    After,
    /// `a | b | c`
    Around,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Dialect {
    pub(super) delimiter: u8,
    pub(super) quotes: bool,
    pub(super) padding: Padding,
}

/// One row.
#[derive(Clone, Debug)]
pub(super) struct Cells {
    /// The line where it starts.
    pub(super) line: u64,
    pub(super) cells: StringRecord,
    /// The row as written, if it spans several lines.
    pub(super) multiline: Option<String>,
    /// The padding that all of its delimiters have.
    pub(super) padding: Padding,
}

impl Cells {
    /// The number of cells that are not blank.
    pub(super) fn filled_count(&self) -> usize {
        self.cells.iter().filter(|cell| !is_blank(cell)).count()
    }

    /// The number of cells up to the last one that is not blank.
    pub(super) fn span(&self) -> usize {
        let trailing = self.cells.iter().rev().take_while(|cell| is_blank(cell)).count();
        self.cells.len().saturating_sub(trailing)
    }
}

pub(super) fn is_blank(cell: &str) -> bool {
    cell.chars().all(is_padding)
}

/// Why a row cannot be read.
pub(super) enum RowError {
    /// The row is malformed in this dialect. Reading can continue with the next line.
    Syntax(u64, InputError),
    /// The text itself cannot be read.
    Text(InputError),
}

impl From<RowError> for InputError {
    fn from((RowError::Syntax(_, problem) | RowError::Text(problem)): RowError) -> Self {
        problem
    }
}

pub(super) struct CellReader {
    pub(super) dialect: Dialect,
    lines: Lines,
    /// Splits and unescapes one validated row at a time.
    splitter: csv::Reader<VecDeque<u8>>,
}

impl CellReader {
    pub(super) fn new(lines: Lines, dialect: Dialect) -> Self {
        let splitter = csv::ReaderBuilder::new()
            .has_headers(false)
            .flexible(true)
            .delimiter(dialect.delimiter)
            .quoting(dialect.quotes)
            .from_reader(VecDeque::new());
        Self { dialect, lines, splitter }
    }

    /// The next row. Blank lines are skipped.
    pub(super) fn next(&mut self) -> Result<Option<Cells>, RowError> {
        let mut line = loop {
            match self.lines.next_line().map_err(RowError::Text)? {
                Some(line) if line.is_blank() => {}
                Some(line) => break line,
                None => return Ok(None),
            }
        };
        let first = line.number;
        let syntax = |problem| RowError::Syntax(first, problem);
        let mut scanner = Scanner::new(self.dialect);
        let mut written = String::new();
        scanner.scan(line.content(), first).map_err(syntax)?;
        while scanner.state == ScanState::Quoted {
            written.extend([&line.text, line.end]);
            scanner.row.extend(line.end.bytes());
            let next = self.lines.next_line().map_err(RowError::Text)?;
            line = scanner.check_continuation(next, written.len()).map_err(syntax)?;
            scanner.scan(&line.text, line.number).map_err(syntax)?;
        }
        scanner.end_field();
        // The leading newline keeps the `csv` crate from treating U+FEFF in the first field as a byte order mark.
        let queue = self.splitter.get_mut();
        queue.push_back(b'\n');
        queue.extend(&scanner.row);
        queue.push_back(b'\n');
        let mut cells = StringRecord::new();
        let split = self.splitter.read_record(&mut cells);
        split.map_err(|error| syntax(InputError::at(first, format!("is not CSV: {error}"))))?;
        Ok(Some(Cells {
            line: first,
            cells,
            multiline: (line.number > first).then(|| written + &line.text),
            padding: scanner.padding(),
        }))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScanState {
    FieldStart,
    Unquoted,
    Quoted,
    /// After a quote in a quoted field: it closes the field, unless another quote follows.
    Quote,
    /// In the padding after a closing quote.
    Closed,
}

/// Checks the quoting of one row, and copies the row without padding.
struct Scanner {
    dialect: Dialect,
    state: ScanState,
    row: Vec<u8>,
    /// The line where the current quoted field was opened.
    opened: u64,
    previous: u8,
    delimiters: usize,
    /// The number of delimiters that are followed by a field without a space.
    tight_after: usize,
    /// The number of delimiters that follow a space.
    spaced_before: usize,
}

impl Scanner {
    const fn new(dialect: Dialect) -> Self {
        Self {
            dialect,
            state: ScanState::FieldStart,
            row: Vec::new(),
            opened: 0,
            previous: b'\n',
            delimiters: 0,
            tight_after: 0,
            spaced_before: 0,
        }
    }

    fn scan(&mut self, text: &str, line: u64) -> Result<(), InputError> {
        let Dialect { delimiter, quotes, padding } = self.dialect;
        for byte in text.bytes() {
            let previous = std::mem::replace(&mut self.previous, byte);
            if self.state == ScanState::FieldStart && previous == delimiter && byte != b' ' && byte != delimiter {
                self.tight_after = self.tight_after.saturating_add(1);
            }
            self.state = match (self.state, byte) {
                (ScanState::Quoted, b'"') => ScanState::Quote,
                (ScanState::Quoted, _) | (ScanState::Quote, b'"') => ScanState::Quoted,
                _ if byte == delimiter => {
                    self.end_field();
                    self.count_delimiter(previous, line)?;
                    ScanState::FieldStart
                }
                (ScanState::FieldStart, b' ') if padding != Padding::None => continue,
                (ScanState::Quote | ScanState::Closed, b' ') if padding != Padding::None => {
                    self.state = ScanState::Closed;
                    continue;
                }
                (ScanState::FieldStart, b'"') if quotes => {
                    self.opened = line;
                    ScanState::Quoted
                }
                (ScanState::FieldStart | ScanState::Unquoted, _) => ScanState::Unquoted,
                (ScanState::Quote | ScanState::Closed, _) => return Err(self.text_after_quote(line)),
            };
            self.row.push(byte);
        }
        Ok(())
    }

    fn end_field(&mut self) {
        let Dialect { delimiter, padding, .. } = self.dialect;
        if self.state == ScanState::Unquoted && padding == Padding::Around && delimiter != b' ' {
            while self.row.pop_if(|last| *last == b' ').is_some() {}
        }
    }

    fn count_delimiter(&mut self, previous: u8, line: u64) -> Result<(), InputError> {
        self.delimiters = self.delimiters.saturating_add(1);
        self.spaced_before = self.spaced_before.saturating_add(usize::from(previous == b' '));
        if self.delimiters >= MAX_COLUMNS {
            let text = format!("has more than {MAX_COLUMNS} fields, the limit for a row");
            return Err(InputError::at(line, text));
        }
        Ok(())
    }

    /// The padding that the row has, not counting delimiters at its end.
    fn padding(&self) -> Padding {
        let delimiter = self.dialect.delimiter;
        let trailing = self.row.iter().rev().take_while(|byte| **byte == delimiter).count();
        if self.delimiters <= trailing || self.tight_after > 0 {
            Padding::None
        } else if self.spaced_before > 0 {
            Padding::Around
        } else {
            Padding::After
        }
    }

    /// Checks the line that continues an open quoted field after `length` bytes of the row.
    fn check_continuation(&self, line: Option<Line>, length: usize) -> Result<Line, InputError> {
        let problem = match line {
            Some(line) if length.saturating_add(line.text.len()) <= MAX_RECORD_BYTES => return Ok(line),
            Some(_) => too_long(self.opened, "opens a quoted field that is not closed within"),
            None => InputError::at(self.opened, "opens a quoted field that is never closed"),
        };
        Err(problem.with_hint(QUOTE_ADVICE))
    }

    fn text_after_quote(&self, line: u64) -> InputError {
        let text = if line == self.opened {
            format!("has text after a closing quote in field {}", self.delimiters.saturating_add(1))
        } else {
            format!("opens a quoted field that is not closed: the next quote, in line {line}, has text after it")
        };
        InputError::at(self.opened, text).with_hint(QUOTE_ADVICE)
    }
}
