//! Records in JSON: one object per line, an array of objects, or a sequence of objects that span lines.
//!
//! `serde_json` validates each record, but values are sliced from its text, so numbers keep every digit.

use std::collections::BTreeSet;
use std::ops::Range;

use serde::de::{DeserializeOwned, IgnoredAny};

use super::lines::{Lines, is_padding, too_long};
use super::nested::{Enclosing, RecordsPath};
use super::options::RecordFormat;
use super::{InputError, MAX_RECORD_BYTES, Row, quoted};

/// Bytes at the start of an input that decide its format.
const DETECTION_BYTES: usize = 8192;

type Members = Vec<(String, Range<usize>)>;

/// Detects the format from the first characters. The file's name only decides for a CSV header that starts with a
/// bracket, such as `[id],[name]`.
pub(super) fn detect(mut lines: Lines, named_csv: bool) -> Result<RecordFormat, InputError> {
    let mut sample = String::new();
    let mut first_line = 1;
    for _ in 0..MAX_RECORD_BYTES {
        match lines.next_char() {
            Ok(Some((line, character))) if sample.is_empty() => {
                first_line = line;
                sample.extend(Some(character).filter(|character| !is_padding(*character)));
            }
            Ok(Some((_, character))) if sample.len() < DETECTION_BYTES => sample.push(character),
            Err(problem) if sample.is_empty() => return Err(problem),
            // Ignore an error here: the format's reader hits it again and reports it at the right position.
            _ => break,
        }
    }
    let mut rows = sample.split(['\r', '\n']).map(str::trim);
    let first = rows.next().unwrap_or_default();
    if first.starts_with("```") {
        return Err(InputError::at(first_line, "is a Markdown code fence").with_hint("remove both fences"));
    }
    let second = sample.chars().skip(1).find(|character| !character.is_whitespace());
    let is_cut_off = first.len() == sample.trim_end().len() && sample.len() >= DETECTION_BYTES;
    let is_incomplete = |text| serde_json::from_str::<IgnoredAny>(text).is_err_and(|error| error.is_eof());
    let is_record = |row: &str| row.starts_with("{\"") && members(row.trim_end_matches(',')).is_ok();
    Ok(match (sample.chars().next(), second) {
        (Some('['), None | Some('{' | '[' | ']' | '"')) => RecordFormat::Json,
        (Some('['), _) if serde_json::from_str::<IgnoredAny>(first).is_ok() => RecordFormat::Json,
        (Some('{'), Some('"')) if is_incomplete(first) && !is_cut_off => RecordFormat::Json,
        (Some('{'), _) if second == Some('"') || !named_csv => RecordFormat::Ndjson,
        // JSON below a comment or a log line must be refused as JSON, not read as CSV with a title.
        _ if !named_csv && rows.any(is_record) => RecordFormat::Ndjson,
        _ => RecordFormat::Csv,
    })
}

pub(super) struct JsonRecords {
    lines: Lines,
    /// `None` for NDJSON.
    position: Option<JsonPosition>,
    /// The objects around the array, with `--records`.
    enclosing: Option<Enclosing>,
}

/// The parser's position between the records of a JSON document: the last token read. The numbers are the line of the
/// opening bracket.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JsonPosition {
    /// Outside of any array.
    Top,
    /// The bracket that opens the array, in this line.
    Bracket(u64),
    /// An element of that array.
    Element(u64),
    /// The comma after an element.
    Comma(u64),
}

impl JsonRecords {
    pub(super) fn new(lines: Lines, format: RecordFormat, path: Option<RecordsPath>) -> Self {
        let position = (format == RecordFormat::Json).then_some(JsonPosition::Top);
        Self { lines, position, enclosing: path.map(Enclosing::new) }
    }

    pub(super) fn next(&mut self) -> Result<Option<Row>, InputError> {
        match self.position {
            Some(position) => self.next_in_document(position),
            None => self.next_line(),
        }
    }

    fn next_line(&mut self) -> Result<Option<Row>, InputError> {
        while let Some(line) = self.lines.next_line()? {
            if !line.is_blank() {
                validate(line.content(), line.number)?;
                return row(line.content().to_owned(), line.number, "").map(Some);
            }
        }
        Ok(None)
    }

    fn next_in_document(&mut self, mut position: JsonPosition) -> Result<Option<Row>, InputError> {
        loop {
            if let Some(enclosing) = self.enclosing.as_mut().filter(|_| position == JsonPosition::Top) {
                let Some(line) = enclosing.next_array(&mut self.lines)? else { break };
                position = JsonPosition::Bracket(line);
            }
            let Some((line, character)) = self.lines.next_char()? else { break };
            position = match (position, character) {
                _ if is_padding(character) => position,
                (JsonPosition::Top, '[') => JsonPosition::Bracket(line),
                (JsonPosition::Element(opened), ',') => JsonPosition::Comma(opened),
                (JsonPosition::Bracket(_) | JsonPosition::Element(_), ']') => JsonPosition::Top,
                (JsonPosition::Top, '{') => return self.read_object(line, JsonPosition::Top),
                (JsonPosition::Bracket(opened) | JsonPosition::Comma(opened), '{') => {
                    return self.read_object(line, JsonPosition::Element(opened));
                }
                _ => {
                    let expected = match (position, character) {
                        (JsonPosition::Element(_), _) => "where a comma or ']' is expected",
                        (JsonPosition::Comma(_), ']') => "after a trailing comma",
                        _ => "where a JSON object is expected",
                    };
                    let text = format!("has {} {expected}", quoted(&character.to_string()));
                    return Err(InputError::at(line, text));
                }
            };
        }
        match position {
            JsonPosition::Top => Ok(None),
            JsonPosition::Bracket(opened) | JsonPosition::Element(opened) | JsonPosition::Comma(opened) => {
                Err(InputError::at(opened, "opens a JSON array that is never closed")
                    .with_hint("is the file truncated?"))
            }
        }
    }

    /// Reads the rest of an object whose opening brace is in `line`.
    fn read_object(&mut self, line: u64, after: JsonPosition) -> Result<Option<Row>, InputError> {
        let mut text = "{".to_owned();
        let mut depth = 1_usize;
        let mut in_string = false;
        let mut escaped = false;
        while depth > 0
            && let Some((_, character)) = self.lines.next_char()?
        {
            text.push(character);
            if text.len() > MAX_RECORD_BYTES {
                validate_start(&text, line)?;
                return Err(too_long(line, "opens a JSON object that is not closed within"));
            }
            match character {
                _ if escaped => escaped = false,
                '\\' => escaped = in_string,
                '"' => in_string = !in_string,
                '{' if !in_string => depth = depth.saturating_add(1),
                '}' if !in_string => depth = depth.saturating_sub(1),
                _ => {}
            }
        }
        self.position = Some(after);
        validate(&text, line)?;
        row(compact(&text).map_err(|error| InputError::at(line, error))?, line, "").map(Some)
    }
}

/// Reports a syntax error in the start of a record, which explains more than its length does.
fn validate_start(text: &str, line: u64) -> Result<(), InputError> {
    match serde_json::from_str::<IgnoredAny>(text) {
        Err(error) if !error.is_eof() => Err(syntax_error(text, line, &error)),
        _ => Ok(()),
    }
}

fn validate(text: &str, line: u64) -> Result<(), InputError> {
    serde_json::from_str::<IgnoredAny>(text).map_err(|error| syntax_error(text, line, &error))?;
    if !text.trim_start().starts_with('{') {
        return Err(
            InputError::at(line, "is not a JSON object").with_hint("for an array of objects, pass --format json")
        );
    }
    Ok(())
}

/// Describes a syntax error in the record `text`, which starts in `line`.
fn syntax_error(text: &str, line: u64, error: &serde_json::Error) -> InputError {
    let message = error.to_string();
    let cause = message.rsplit_once(" at line ").map_or(&*message, |(cause, _)| cause);
    let lines_in = if error.is_eof() { 0 } else { error.line().saturating_sub(1) };
    let at = line.saturating_add(lines_in as u64);
    let line_start: usize = text.split_inclusive('\n').take(lines_in).map(str::len).sum();
    let offset = line_start.saturating_add(error.column().saturating_sub(1));
    let (before, after) = text.split_at_checked(offset).unwrap_or_default();
    let cause = if after.starts_with("NaN") || after.starts_with("Infinity") {
        "NaN and Infinity are not JSON numbers"
    } else if before.trim_end().ends_with(',') && after.starts_with(['}', ']']) {
        "trailing comma"
    } else {
        cause
    };
    let cause = match text.trim() {
        text if text.starts_with("//") || text.starts_with('#') => "it is a comment".to_owned(),
        text if text.starts_with('\0') => "it contains NUL bytes".to_owned(),
        text if text.ends_with("},") && error.is_syntax() => {
            format!("{cause}; remove the comma at the end of the line")
        }
        _ if error.is_eof() => "the record that starts there is incomplete".to_owned(),
        _ if at > line => format!("{cause}, in the record that starts in line {line}"),
        _ => format!("{cause}, at byte {} of the record", error.column()),
    };
    InputError::at(at, format!("is not JSON: {cause}"))
}

/// The row of a valid JSON object. Its fields are named like the object's members, with `name_prefix` in front.
pub(super) fn row(text: String, line: u64, name_prefix: &str) -> Result<Row, InputError> {
    let mut members = members(&text).map_err(|error| InputError::at(line, error))?;
    for (name, _) in &mut members {
        name.insert_str(0, name_prefix);
    }
    let mut seen = BTreeSet::new();
    if let Some((twice, _)) = members.iter().find(|(name, _)| !seen.insert(name)) {
        return Err(InputError::at(line, format!("has the field {} twice", quoted(twice))));
    }
    Ok(Row::from_object(line, text, members))
}

/// Why a valid JSON value cannot be used. The message completes a sentence about its line or field.
#[derive(Debug, thiserror::Error)]
pub(super) enum ValueError {
    #[error("is not JSON: a \\u escape is half of a surrogate pair")]
    LoneSurrogate,
    #[error("is not hex: {0}")]
    Hex(hex::FromHexError),
    #[error("is null")]
    Null,
}

/// Parses the value at the start of `text`, and returns it with the text after it.
fn split_value<T: DeserializeOwned>(text: &str) -> Result<(T, &str), ValueError> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter();
    match values.next() {
        Some(Ok(value)) => Ok((value, text.get(values.byte_offset()..).unwrap_or_default())),
        // This is the only error that can remain after validation.
        _ => Err(ValueError::LoneSurrogate),
    }
}

/// The members of a valid JSON object, each with the byte range of its value in `text`.
fn members(text: &str) -> Result<Members, ValueError> {
    let offset = |rest: &str| text.len().saturating_sub(rest.len());
    let mut members = Vec::new();
    let mut rest = text;
    while let Some(member) = rest.trim_start().strip_prefix(['{', ','])
        && !member.trim_start().starts_with('}')
    {
        let (name, after_name) = split_value::<String>(member)?;
        let value = after_name.trim_start().trim_start_matches(':').trim_start();
        (IgnoredAny, rest) = split_value(value)?;
        members.push((name, offset(value)..offset(rest)));
    }
    Ok(members)
}

/// Valid JSON without white space between tokens and without needless escapes. Numbers and order are unchanged.
fn compact(text: &str) -> Result<String, ValueError> {
    let mut compact = String::with_capacity(text.len());
    let mut rest = text;
    loop {
        let (tokens, string) = rest.split_at(rest.find('"').unwrap_or(rest.len()));
        compact.extend(tokens.split_ascii_whitespace());
        if string.is_empty() {
            return Ok(compact);
        }
        let value: serde_json::Value;
        (value, rest) = split_value(string)?;
        compact.push_str(&value.to_string());
    }
}

/// The digits of `{"hex": "..."}`, which is how `quipu scan` writes bytes that are not text.
fn hex_digits(value: &str) -> Option<String> {
    match members(value).ok()?.as_slice() {
        [(name, range)] if name == "hex" => serde_json::from_str(value.get(range.clone())?).ok(),
        _ => None,
    }
}

/// Whether a valid JSON value can be a key: a string, a number or bytes.
pub(super) fn is_key(value: &str) -> bool {
    value.starts_with(|first: char| matches!(first, '"' | '-' | '0'..='9')) || hex_digits(value).is_some()
}

/// The bytes to store for a valid JSON value. An error continues the sentence "has a field that ...".
pub(super) fn bytes(value: &str) -> Result<Vec<u8>, ValueError> {
    if value.starts_with('"') {
        return split_value::<String>(value).map(|(text, _)| text.into_bytes());
    }
    match hex_digits(value) {
        Some(digits) => hex::decode(digits).map_err(ValueError::Hex),
        None if value == "null" => Err(ValueError::Null),
        None => Ok(value.into()),
    }
}
