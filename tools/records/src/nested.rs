//! Finds the array of records inside JSON objects, for `--records`. It keeps nothing of the values that it skips.

use std::str::FromStr;

use super::lines::{Lines, is_padding};
use super::{InputError, quoted};

/// The longest name of a field around the records, in bytes of JSON.
const MAX_NAME_BYTES: usize = 4096;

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
                return skip_value(lines);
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

/// Skips a value, of which it checks only the brackets and quotes, and returns the character that ends it.
fn skip_value(lines: &mut Lines) -> Result<Option<(u64, char)>, InputError> {
    let mut depth = 0_usize;
    let mut in_string = false;
    let mut is_escaped = false;
    while let Some((line, character)) = lines.next_char()? {
        match character {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = in_string,
            '"' => in_string = !in_string,
            _ if in_string => {}
            ',' | ':' | '}' | ']' if depth == 0 => return Ok(Some((line, character))),
            '{' | '[' => depth = depth.saturating_add(1),
            '}' | ']' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    Ok(None)
}

fn unexpected(line: u64, character: char, expected: &str) -> InputError {
    InputError::at(line, format!("has {} where {expected} is expected", quoted(&character.to_string())))
}
