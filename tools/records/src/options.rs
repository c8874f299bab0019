//! Command-line options that override what the reader detects.

use std::ops::RangeInclusive;

use clap::{Args, ValueEnum};

use super::decode::Encoding;
use super::nested::RecordsPath;

/// How to read a file of records. The default detects everything from the content.
#[derive(Args, Clone, Debug, Default)]
pub struct RecordFileArgs {
    /// The file's format (default: detected from the content).
    #[arg(long, value_enum)]
    pub(super) format: Option<RecordFormat>,
    /// The file's compression (default: detected from the content).
    #[arg(long, value_enum)]
    pub(super) compression: Option<Compression>,
    /// The file's character encoding, such as windows-1252, shift_jis or utf-16le (default: UTF-8, or UTF-16 or UTF-32
    /// if detected).
    #[arg(long, value_name = "NAME", value_parser = Encoding::from_label)]
    pub(super) encoding: Option<Encoding>,
    /// Ignore these lines, such as a footer: a list of N, N-M or N- (to the end), separated by commas.
    #[arg(long, value_name = "LINES", value_delimiter = ',', value_parser = parse_lines)]
    pub(super) skip_lines: Vec<RangeInclusive<u64>>,
    /// JSON: the records are in this array inside an object, such as `epcisBody.eventList`. Write `/a/b.c` if a name has a dot.
    #[arg(long, value_name = "PATH", conflicts_with = "format")]
    pub(super) records: Option<RecordsPath>,
    /// CSV: the character between fields, or `tab` (default: detected among comma, semicolon, tab and `|`).
    #[arg(long, value_name = "CHAR", value_parser = parse_delimiter)]
    pub(super) delimiter: Option<u8>,
    /// CSV: the line with the column names; lines above it are ignored (default: the first row that names the key).
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) header_line: Option<u64>,
    /// CSV: treat double quotes as ordinary characters.
    #[arg(long)]
    pub(super) no_quotes: bool,
    /// CSV: accept a quoted field of several lines even if each line looks like a record.
    #[arg(long)]
    pub(super) allow_multiline: bool,
    /// CSV: keep white space around keys, column names and delimiters.
    #[arg(long)]
    pub keep_whitespace: bool,
    /// CSV: read rows that look like a repeated header, a total or a footer as records.
    #[arg(long)]
    pub(super) keep_all_rows: bool,
    /// CSV: keep a column that has neither a name nor values.
    #[arg(long)]
    pub(super) keep_empty_columns: bool,
}

/// Format of a file of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum RecordFormat {
    /// One JSON object per line.
    Ndjson,
    /// Delimited text, with the field names in a header row.
    Csv,
    /// A JSON array of objects, or objects that span several lines.
    Json,
}

impl RecordFormat {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Ndjson => "ndjson",
            Self::Csv => "csv",
            Self::Json => "json",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Compression {
    /// Not compressed.
    None,
    /// Compressed with gzip.
    Gzip,
}

pub(super) fn parse_delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("give `tab`, or one ASCII character other than a double quote".to_owned()),
    }
}

fn parse_lines(text: &str) -> Result<RangeInclusive<u64>, String> {
    let number = |text: &str| text.trim().parse::<u64>().ok().filter(|line| *line > 0);
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let last = if last.is_empty() { Some(u64::MAX) } else { number(last) };
    let range = number(first).zip(last).map(|(first, last)| first..=last);
    range.filter(|range| !range.is_empty()).ok_or_else(|| "give line numbers from 1, such as 7, 7-9 or 7-".to_owned())
}
