//! Finds the array of records inside JSON objects, for `--records`. It keeps nothing of the values that it skips.

use std::io;
use std::ops::ControlFlow;
use std::str::FromStr;

use serde::de::IgnoredAny;

use super::lines::{Lines, is_padding};
use super::{InputError, quoted};

/// The longest name of a field around the records, in bytes of JSON.
const MAX_NAME_BYTES: usize = 4096;
/// How deeply a skipped value may nest. The parser needs memory for each level.
const MAX_DEPTH: usize = 10_000;

/// The names of the fields that lead to the array, from the outside in. There is at least one.
#[derive(Clone, Debug)]
pub(super) struct RecordsPath(Vec<String>);

impl FromStr for RecordsPath {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let names: Vec<String> = match text.strip_prefix('/') {
            Some(pointer) => pointer.split('/').map(|name| name.replace("~1", "/").replace("~0", "~")).collect(),
            None => text.split('.').map(str::to_owned).collect(),
        };
        if names.iter().any(String::is_empty) {
            return Err("give field names with dots between them, such as body.events");
        }
        Ok(Self(names))
    }
}

/// The reader's position in the objects around the records. A file may have several such objects in a row.
pub(super) struct Enclosing {
    path: Vec<String>,
    /// The number of objects that are open.
    depth: usize,
    /// How many names of `path` the outermost object has had so far.
    matched: usize,
    /// The line in which that object begins.
    opened: u64,
}

impl Enclosing {
    pub(super) fn new(RecordsPath(path): RecordsPath) -> Self {
        Self { path, depth: 0, matched: 0, opened: 0 }
    }

    /// Reads up to the bracket that opens the next array of records, and returns its line. `None` at the end of the file.
    /// Call it again after that array's closing bracket.
    pub(super) fn next_array(&mut self, lines: &mut Lines) -> Result<Option<u64>, InputError> {
        let mut token = next_token(lines)?;
        loop {
            let Some((line, character)) = token else {
                return if self.depth == 0 { Ok(None) } else { Err(self.unclosed()) };
            };
            token = match (self.depth, character) {
                (0, '{') => {
                    *self = Self { path: std::mem::take(&mut self.path), depth: 1, matched: 0, opened: line };
                    self.find_field(lines, true)?
                }
                (0, _) => return Err(unexpected(line, character, "a JSON object")),
                (_, ',') => self.find_field(lines, false)?,
                (_, '}') if self.matched < self.path.len() => {
                    let path = self.path.get(..=self.matched).unwrap_or_default().join(".");
                    let text = format!("opens a JSON object that has no field {}", quoted(&path));
                    return Err(InputError::at(self.opened, text).with_hint("correct --records"));
                }
                (_, '}') => {
                    self.depth = self.depth.saturating_sub(1);
                    next_token(lines)?
                }
                _ => return Err(unexpected(line, character, "a comma or '}'")),
            };
            if let Some((line, '[')) = token.filter(|_| self.depth > 0 && character != '}') {
                return Ok(Some(line));
            }
        }
    }

    /// Reads the next field, and enters it if it is on the path. Returns the bracket of the records, or else the comma
    /// or the brace after a field. `is_first` allows an empty object.
    fn find_field(&mut self, lines: &mut Lines, mut is_first: bool) -> Result<Option<(u64, char)>, InputError> {
        loop {
            let (line, name) = match self.require_token(lines)? {
                end @ (_, '}') if is_first => return Ok(Some(end)),
                (line, '"') => (line, self.read_name(lines, line)?),
                (line, other) => return Err(unexpected(line, other, "a field's name")),
            };
            match self.require_token(lines)? {
                (_, ':') => {}
                (line, other) => return Err(unexpected(line, other, "a colon")),
            }
            if self.path.get(self.depth.saturating_sub(1)) != Some(&name) {
                return skip_value(lines, &name, line);
            }
            if self.matched >= self.depth {
                return Err(InputError::at(line, format!("has the field {} twice", quoted(&name))));
            }
            self.matched = self.depth;
            match (self.require_token(lines)?, self.depth == self.path.len()) {
                (bracket @ (_, '['), true) => return Ok(Some(bracket)),
                ((_, '{'), false) => self.depth = self.depth.saturating_add(1),
                (_, is_last) => {
                    let kind = if is_last { "an array" } else { "an object" };
                    let text = format!("has a field {} that is not {kind}", quoted(&name));
                    return Err(InputError::at(line, text).with_hint("correct --records"));
                }
            }
            is_first = true;
        }
    }

    /// Reads the rest of a name whose opening quote is in `line`.
    fn read_name(&self, lines: &mut Lines, line: u64) -> Result<String, InputError> {
        let mut text = String::from('"');
        let mut is_escaped = false;
        while text.len() <= MAX_NAME_BYTES {
            let (_, character) = lines.next_char()?.ok_or_else(|| self.unclosed())?;
            text.push(character);
            if character == '"' && !is_escaped {
                return serde_json::from_str(&text).map_err(|_| InputError::at(line, "has a name that is not JSON"));
            }
            is_escaped = character == '\\' && !is_escaped;
        }
        Err(InputError::at(line, format!("has a field's name of more than {MAX_NAME_BYTES} bytes")))
    }

    fn require_token(&self, lines: &mut Lines) -> Result<(u64, char), InputError> {
        next_token(lines)?.ok_or_else(|| self.unclosed())
    }

    fn unclosed(&self) -> InputError {
        InputError::at(self.opened, "opens a JSON object that is never closed").with_hint("is the file truncated?")
    }
}

fn next_token(lines: &mut Lines) -> Result<Option<(u64, char)>, InputError> {
    loop {
        match lines.next_char()? {
            Some((_, character)) if is_padding(character) => {}
            token => return Ok(token),
        }
    }
}

/// Checks and skips the value of the field `name`, which is in `line`. Returns the character that ends it.
fn skip_value(lines: &mut Lines, name: &str, line: u64) -> Result<Option<(u64, char)>, InputError> {
    let mut value = SkippedValue { lines, depth: 0, in_string: false, is_escaped: false, end: None };
    let checked = serde_json::from_reader::<_, IgnoredAny>(&mut value);
    match value.end.transpose()? {
        // The caller reports that the file is truncated.
        Some(None) => Ok(None),
        Some(end) if checked.is_ok() => Ok(end),
        _ => Err(InputError::at(line, format!("has a field {} whose value is not JSON", quoted(name)))),
    }
}

/// The text of one value, for a parser that must not read beyond it.
struct SkippedValue<'a> {
    lines: &'a mut Lines,
    depth: usize,
    in_string: bool,
    is_escaped: bool,
    /// What follows the value, once that has been read. The character is `None` at the end of the file.
    end: Option<Result<Option<(u64, char)>, InputError>>,
}

impl SkippedValue<'_> {
    /// The next character as one byte. It is only checked, so any letter can stand for those beyond ASCII.
    fn next_byte(&mut self) -> Result<ControlFlow<Option<(u64, char)>, u8>, InputError> {
        let Some((line, character)) = self.lines.next_char()? else { return Ok(ControlFlow::Break(None)) };
        match character {
            _ if self.is_escaped => self.is_escaped = false,
            '\\' => self.is_escaped = self.in_string,
            '"' => self.in_string = !self.in_string,
            _ if self.in_string => {}
            ',' | ':' | '}' | ']' if self.depth == 0 => return Ok(ControlFlow::Break(Some((line, character)))),
            '{' | '[' if self.depth == MAX_DEPTH => {
                return Err(InputError::at(line, format!("has more than {MAX_DEPTH} levels of brackets")));
            }
            '{' | '[' => self.depth = self.depth.saturating_add(1),
            '}' | ']' => self.depth = self.depth.saturating_sub(1),
            _ if is_padding(character) => return Ok(ControlFlow::Continue(b' ')),
            _ => {}
        }
        Ok(ControlFlow::Continue(u8::try_from(character).ok().filter(u8::is_ascii).unwrap_or(b'x')))
    }
}

impl io::Read for SkippedValue<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(first) = buffer.first_mut().filter(|_| self.end.is_none()) else { return Ok(0) };
        self.end = Some(match self.next_byte() {
            Ok(ControlFlow::Continue(byte)) => {
                *first = byte;
                return Ok(1);
            }
            Ok(ControlFlow::Break(end)) => Ok(end),
            Err(error) => Err(error),
        });
        Ok(0)
    }
}

fn unexpected(line: u64, character: char, expected: &str) -> InputError {
    InputError::at(line, format!("has {} where {expected} is expected", quoted(&character.to_string())))
}
