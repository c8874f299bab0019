//! The decoded text of an input, by line or by character, with line numbers as an editor shows them.
//!
//! LF, CRLF and CR each end a line. Lines named by `--skip-lines` are counted but not returned.

use std::ops::RangeInclusive;

use super::decode::TextDecoder;
use super::{InputError, MAX_RECORD_BYTES, RecordFileArgs, RecordInput, unpack};

/// The byte order mark. Concatenated files have one at the start of each part.
pub(super) const BOM: char = '\u{feff}';

pub(super) struct Lines {
    pub(super) gzip: bool,
    text: TextDecoder,
    chunk: String,
    /// Offset in `chunk` of the next character.
    offset: usize,
    /// Line of the next character.
    number: u64,
    /// The last character was a CR, so an LF after it ends no further line.
    after_cr: bool,
    skipped: Vec<RangeInclusive<u64>>,
}

pub(super) struct Line {
    pub(super) number: u64,
    pub(super) text: String,
    /// The line end as written; empty at the end of the input.
    pub(super) end: &'static str,
}

impl Line {
    /// The text without a byte order mark.
    pub(super) fn content(&self) -> &str {
        self.text.trim_start_matches(BOM)
    }

    pub(super) fn is_blank(&self) -> bool {
        self.text.chars().all(is_padding)
    }
}

/// White space, the invisible characters that copying from web pages leaves, and the end-of-file mark of DOS.
pub fn is_padding(character: char) -> bool {
    character.is_whitespace() || matches!(character, BOM | '\u{200b}' | '\u{2060}' | '\u{1a}')
}

/// The error for a line or record that exceeds `MAX_RECORD_BYTES`.
pub(super) fn too_long(line: u64, what: &str) -> InputError {
    let limit = MAX_RECORD_BYTES >> 20;
    InputError::at(line, format!("{what} {limit} MiB, the limit for a record"))
}

impl Lines {
    pub(super) fn open(input: &RecordInput, options: &RecordFileArgs) -> Result<Self, InputError> {
        let unpacked = unpack::open(input, options.compression)?;
        Ok(Self {
            gzip: unpacked.gzip,
            text: TextDecoder::new(unpacked, options.encoding)?,
            chunk: String::new(),
            offset: 0,
            number: 1,
            after_cr: false,
            skipped: options.skip_lines.clone(),
        })
    }

    pub(super) const fn text(&self) -> &TextDecoder {
        &self.text
    }

    /// Also skips all lines above `line`.
    pub(super) fn starting_at(mut self, line: u64) -> Self {
        self.skipped.push(0..=line.saturating_sub(1));
        self
    }

    fn is_skipped(&self, line: u64) -> bool {
        self.skipped.iter().any(|range| range.contains(&line))
    }

    /// The unread text of the current chunk; empty only at the end of the input.
    fn rest(&mut self) -> Result<&str, InputError> {
        while self.offset >= self.chunk.len() {
            let Some(chunk) = self.text.next(self.number)? else {
                break;
            };
            self.chunk = chunk;
            self.offset = 0;
        }
        Ok(self.chunk.get(self.offset..).unwrap_or_default())
    }

    fn take_char(&mut self) -> Result<Option<char>, InputError> {
        let Some(character) = self.rest()?.chars().next() else {
            return Ok(None);
        };
        self.offset = self.offset.saturating_add(character.len_utf8());
        if character == '\r' || (character == '\n' && !self.after_cr) {
            self.number = self.number.saturating_add(1);
        }
        self.after_cr = character == '\r';
        Ok(Some(character))
    }

    /// The next character and its line. Do not mix with `next_line`.
    pub(super) fn next_char(&mut self) -> Result<Option<(u64, char)>, InputError> {
        loop {
            let line = self.number;
            match self.take_char()? {
                Some(_) if self.is_skipped(line) => {}
                character => return Ok(character.map(|character| (line, character))),
            }
        }
    }

    pub(super) fn next_line(&mut self) -> Result<Option<Line>, InputError> {
        loop {
            match self.take_line()? {
                Some(line) if self.is_skipped(line.number) => {}
                line => return Ok(line),
            }
        }
    }

    fn take_line(&mut self) -> Result<Option<Line>, InputError> {
        let number = self.number;
        let mut text = String::new();
        loop {
            let rest = self.rest()?;
            let length = rest.bytes().position(|byte| byte == b'\n' || byte == b'\r');
            let part = rest.get(..length.unwrap_or(rest.len())).unwrap_or_default();
            let taken = part.len();
            let done = length.is_some() || rest.is_empty();
            text.push_str(part);
            self.offset = self.offset.saturating_add(taken);
            if text.len() > MAX_RECORD_BYTES {
                return Err(too_long(number, "is longer than"));
            }
            if done {
                break;
            }
        }
        self.after_cr = false;
        let end = match self.take_char()? {
            None if text.is_empty() => return Ok(None),
            None => "",
            Some('\n') => "\n",
            Some(_) if self.rest()?.starts_with('\n') => self.take_char().map(|_| "\r\n")?,
            Some(_) => "\r",
        };
        Ok(Some(Line { number, text, end }))
    }
}
