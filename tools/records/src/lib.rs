//! Reader for files of records: CSV, NDJSON or JSON, in any common encoding, plain or gzipped.
//!
//! Open a [`RecordInput`], then iterate over [`Rows`]. Each [`Row`] has its line number and gives its fields by name.
//! The bytes are decompressed, decoded to UTF-8 and split into lines, and then parsed as JSON or CSV.
//!
//! Memory use does not depend on the number of rows. Ambiguous input is rejected, or reported in [`InputDiagnostics`].
//! Every detected setting can be overridden in [`RecordFileArgs`].
//!
//! [`ImportEntries`] turns rows into keys and values, and [`ImportReport`] checks them all before an import.
//!
//! Only the `quipu` command uses this crate. It is not part of the public API.
#![forbid(unsafe_code)]

mod cells;
mod decode;
mod entries;
mod findings;
mod header;
mod input;
mod json;
mod lines;
mod nested;
mod options;
mod row;
mod survey;
mod suspects;
mod table;
#[cfg(test)]
mod tests;
mod unpack;

use quipu_ledger::display::quoted;
use serde_json::{Value, json};

pub use self::entries::{ImportEntries, ImportEntry};
pub use self::findings::{FileError, InputDiagnostics, InputError};
pub use self::input::RecordInput;
use self::json::JsonRecords;
use self::lines::Lines;
pub use self::lines::is_padding;
pub use self::options::RecordFileArgs;
use self::options::RecordFormat;
pub use self::row::Row;
pub use self::survey::{ImportReport, looks_rounded};
use self::table::CsvRecords;

/// Maximum length of a line or record, in bytes of UTF-8. It is above the transaction size limit, because `--value` can
/// select one small field of a large record.
const MAX_RECORD_BYTES: usize = 16 << 20;
/// Maximum number of columns in a CSV row.
const MAX_COLUMNS: usize = 65_536;
/// The header is searched for in this many non-blank rows at the start.
const SAMPLE_ROWS: usize = 100;
/// The search also ends after this many bytes.
const SAMPLE_BYTES: usize = 1 << 20;
/// Maximum number of bytes accepted from a pipe, which is copied to a temporary file.
const MAX_PIPE_BYTES: u64 = 1 << 30;
/// Largest ratio of decompressed to compressed size.
const MAX_GZIP_RATIO: u64 = 250;
/// The ratio is checked only above this decompressed size.
const GZIP_ALLOWANCE: u64 = 16 << 20;

/// The rows of an input. After an error, the iterator ends.
pub struct Rows {
    input: RecordInput,
    source: RowSource,
    detected: DetectedFormat,
    findings: InputDiagnostics,
    failed: bool,
}

enum RowSource {
    Table(Box<CsvRecords>),
    Objects(Box<JsonRecords>),
}

/// How an input is read, whether guessed or given as an option.
#[derive(Clone, Debug)]
struct DetectedFormat {
    format: RecordFormat,
    gzip: bool,
    encoding: &'static str,
    bom: bool,
}

impl Rows {
    /// Starts at the beginning of `input`. `key` is a field that every row has: it identifies the header of a CSV file.
    pub fn open(input: &RecordInput, options: &RecordFileArgs, key: &str) -> Result<Self, FileError> {
        Self::detect(input, options, key).map_err(|error| input.error(error))
    }

    fn detect(input: &RecordInput, options: &RecordFileArgs, key: &str) -> Result<Self, InputError> {
        let mut findings = InputDiagnostics::default();
        let open = || Lines::open(input, options);
        let lines = open()?;
        let format = match options.format {
            _ if options.records.is_some() => RecordFormat::Json,
            Some(format) => format,
            None => json::detect(open()?, input.is_named_csv())?,
        };
        let detected =
            DetectedFormat { format, gzip: lines.gzip, encoding: lines.text().encoding.name(), bom: lines.text().bom };
        if lines.text().looks_like_utf8 {
            let name = detected.encoding;
            findings
                .warn(format!("the text is valid UTF-8; read as {name}, its non-ASCII letters are probably garbled"));
        }
        let source = match format {
            RecordFormat::Csv => RowSource::Table(Box::new(CsvRecords::open(&open, options, key, &mut findings)?)),
            RecordFormat::Ndjson | RecordFormat::Json => {
                RowSource::Objects(Box::new(JsonRecords::new(lines, format, options.records.clone())))
            }
        };
        Ok(Self { input: input.clone(), source, detected, findings, failed: false })
    }

    /// The notes and warnings about the rows read so far. Show them to the user after the last row.
    pub fn findings(&mut self) -> &mut InputDiagnostics {
        &mut self.findings
    }

    /// How the input is read, as pairs of a JSON field name and its value.
    pub fn detected(&self) -> Vec<(&'static str, Value)> {
        let DetectedFormat { format, gzip, encoding, bom } = &self.detected;
        let mut pairs = vec![
            ("format", json!(format.name())),
            ("compression", json!(if *gzip { "gzip" } else { "none" })),
            ("encoding", json!(encoding)),
            ("byte_order_mark", json!(bom)),
        ];
        if let RowSource::Table(table) = &self.source {
            pairs.extend(table.detected());
        }
        pairs
    }
}

impl Iterator for Rows {
    type Item = Result<Row, FileError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        let row = match &mut self.source {
            RowSource::Table(table) => table.next(&mut self.findings),
            RowSource::Objects(objects) => objects.next(),
        };
        self.failed = row.is_err();
        row.map_err(|error| self.input.error(error)).transpose()
    }
}
