//! One record of a file, with its fields by name.

use std::ops::Range;
use std::sync::Arc;

use csv::StringRecord;
use serde_json::Value;

use super::findings::listed;
use super::lines::is_padding;
use super::{InputError, json, quoted};

const MISSING_FIELD_HINT: &str =
    "if an option names this field, check its spelling and letter case there; otherwise correct the file";

/// The columns of a CSV file that are read.
#[derive(Debug)]
pub(super) struct Columns {
    pub(super) header_line: u64,
    /// The index and name of each column.
    pub(super) names: Vec<(usize, String)>,
    pub(super) keep_whitespace: bool,
}

/// One record.
#[derive(Debug)]
pub struct Row {
    /// The line where it starts, from 1.
    pub line: u64,
    content: RowContent,
}

#[derive(Debug)]
enum RowContent {
    Cells(Arc<Columns>, StringRecord),
    /// The text of a JSON object, and each member's name and the byte range of its value.
    Object(String, Vec<(String, Range<usize>)>),
}

impl Row {
    pub(super) const fn from_cells(line: u64, columns: Arc<Columns>, cells: StringRecord) -> Self {
        let content = RowContent::Cells(columns, cells);
        Self { line, content }
    }

    pub(super) const fn from_object(line: u64, text: String, members: Vec<(String, Range<usize>)>) -> Self {
        let content = RowContent::Object(text, members);
        Self { line, content }
    }

    /// Each field's name and its text as written.
    fn fields(&self) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        match &self.content {
            RowContent::Cells(columns, cells) => Box::new(
                (columns.names.iter()).map(|(index, name)| (name.as_str(), cells.get(*index).unwrap_or_default())),
            ),
            RowContent::Object(text, members) => Box::new(
                (members.iter()).map(|(name, range)| (name.as_str(), text.get(range.clone()).unwrap_or_default())),
            ),
        }
    }

    /// The names of the fields, in the order of the file.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.fields().map(|(name, _)| name)
    }

    /// The line that names the fields.
    fn names_line(&self) -> u64 {
        match &self.content {
            RowContent::Cells(columns, _) => columns.header_line,
            RowContent::Object(..) => self.line,
        }
    }

    /// How the file spells the field `name`: exactly so, or else in another letter case if only one field matches.
    pub fn find(&self, name: &str) -> Result<Option<&str>, InputError> {
        let index = position(&self.names().collect::<Vec<_>>(), name, self.names_line())?;
        Ok(index.and_then(|index| self.names().nth(index)))
    }

    /// The innermost JSON object on the way to `path`, such as `metadata.id`, as a row whose fields are named by their
    /// whole paths. Returns `None` if the path leads into no field, and so can only name a field of this row.
    ///
    /// A name may itself contain dots, so the longest name that matches wins at each level.
    pub(super) fn nested(&self, path: &str) -> Result<Option<Self>, InputError> {
        let is_csv = matches!(self.content, RowContent::Cells(..));
        if is_csv || !path.contains('.') || self.names().any(|name| name == path) {
            return Ok(None);
        }
        let parents =
            self.fields().filter(|&(name, _)| path.strip_prefix(name).is_some_and(|rest| rest.starts_with('.')));
        let Some((parent, written)) = parents.max_by_key(|(name, _)| name.len()) else {
            return Ok(None);
        };
        if !written.starts_with('{') {
            let text = format!("has no field {}, because {} is not an object", quoted(path), quoted(parent));
            return Err(InputError::at(self.line, text).with_hint(MISSING_FIELD_HINT));
        }
        let object = json::row(written.to_owned(), self.line, &format!("{parent}."))?;
        let deeper = object.nested(path)?;
        Ok(Some(deeper.unwrap_or(object)))
    }

    /// The field with exactly this name; see [`Self::find`]. A CSV cell or a JSON string gives its text, and
    /// `{"hex": ...}` the bytes. Other JSON values are returned as written, except `null`, which is refused.
    pub fn bytes(&self, name: &str) -> Result<Vec<u8>, InputError> {
        let written = self.raw_field(name)?;
        match self.content {
            RowContent::Cells(..) => Ok(written.into()),
            RowContent::Object(..) => json::bytes(written)
                .map_err(|problem| InputError::at(self.line, format!("has a field {} that {problem}", quoted(name)))),
        }
    }

    /// The field as a key, and whether white space was removed around it. That is done only in CSV.
    pub fn key(&self, name: &str) -> Result<(Vec<u8>, bool), InputError> {
        let written = self.raw_field(name)?;
        let refuse = |problem| Err(InputError::at(self.line, format!("has a field {} that {problem}", quoted(name))));
        match &self.content {
            RowContent::Cells(columns, _) if columns.keep_whitespace => Ok((written.into(), false)),
            RowContent::Cells(..) if written.contains('\0') => {
                refuse("contains a NUL byte; --keep-whitespace keeps it")
            }
            RowContent::Cells(..) => {
                let key = written.trim_matches(is_padding);
                Ok((key.into(), key.len() < written.len()))
            }
            RowContent::Object(..) if json::is_key(written) => Ok((self.bytes(name)?, false)),
            RowContent::Object(..) => refuse("is neither text nor a number"),
        }
    }

    /// Whether the field is a JSON number, whose notation does not depend on a locale.
    pub fn is_json_number(&self, name: &str) -> bool {
        let is_number = |written: &str| written.starts_with(|first| matches!(first, '-' | '0'..='9'));
        matches!(self.content, RowContent::Object(..)) && self.raw_field(name).is_ok_and(is_number)
    }

    /// Whether the field is a JSON `null`.
    pub fn is_json_null(&self, name: &str) -> bool {
        matches!(self.content, RowContent::Object(..)) && self.raw_field(name).is_ok_and(|written| written == "null")
    }

    fn raw_field(&self, name: &str) -> Result<&str, InputError> {
        let field = self.fields().find(|(field_name, _)| *field_name == name);
        field.map(|(_, written)| written).ok_or_else(|| {
            let text = format!("has no field {}; it has {}", quoted(name), listed(self.names()));
            let has_inner = matches!(self.content, RowContent::Object(..))
                && self.fields().any(|(_, written)| written.starts_with(['{', '[']));
            let inner = if has_inner {
                "; if the records are in an array inside this object, name it with --records"
            } else {
                ""
            };
            InputError::at(self.names_line(), text).with_hint(format!("{MISSING_FIELD_HINT}{inner}"))
        })
    }

    /// The whole record as a JSON object. The fields of a CSV row become strings, in the order of the file.
    pub fn into_json(self) -> String {
        if let RowContent::Object(text, _) = self.content {
            return text;
        }
        let members = self.fields();
        let members = members.map(|(name, cell)| format!("{}:{}", Value::from(name), Value::from(cell)));
        format!("{{{}}}", members.collect::<Vec<_>>().join(","))
    }
}

/// Normalises a field name: trimmed and in lower case.
pub(super) fn normalise_name(name: &str) -> String {
    name.trim_matches(is_padding).to_lowercase()
}

pub(super) fn same_name(one: &str, other: &str) -> bool {
    one == other || (!other.is_empty() && normalise_name(one) == normalise_name(other))
}

/// The index of `target` in `names`, which are in `line`. An exact match wins over all others.
pub(super) fn position(names: &[&str], target: &str, line: u64) -> Result<Option<usize>, InputError> {
    let matches: Vec<(usize, &str)> =
        names.iter().copied().enumerate().filter(|(_, name)| same_name(name, target)).collect();
    match (matches.iter().find(|(_, name)| *name == target), matches.as_slice()) {
        (Some((index, _)), _) | (None, [(index, _)]) => Ok(Some(*index)),
        (None, []) => Ok(None),
        (None, _) => {
            let names = listed(matches.iter().map(|(_, name)| *name));
            let text = format!("has several fields that match {}: {names}", quoted(target));
            Err(InputError::at(line, text).with_hint("spell the name exactly as the file does"))
        }
    }
}
