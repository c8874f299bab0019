//! A TOML table reader that collects all errors and rejects unknown fields.
//!
//! A missing or malformed field is recorded as a diagnostic, and the caller substitutes a placeholder and continues. A
//! document with any diagnostic is never returned. serde is not used because it stops at the first error.

use toml::{Table, Value};

use crate::diagnostic::{DiagnosticCollector, GenesisDiagnostic, GenesisDiagnostics, GenesisProblem, TomlLocation};
use crate::syntax::TextPosition;

/// Parses `text` as TOML.
pub(crate) fn parse(text: &str) -> Result<Table, GenesisDiagnostics> {
    text.parse::<Table>().map_err(|error| {
        let position @ TextPosition { line, column, .. } = TextPosition::of_error(text, &error);
        let message = Vec::from_iter(error.message().lines()).join(", ");
        let mut message: String = message.chars().take(200).collect();
        message.extend(position.probable_cause().map(|cause| format!("; {cause}")));
        GenesisDiagnostic { place: TomlLocation::top(), problem: GenesisProblem::Syntax { line, column, message } }
            .into()
    })
}

/// Reads the fields of one TOML table. Each field is removed when it is read, so the remaining ones are unknown.
pub(crate) struct TableReader<'a> {
    location: TomlLocation,
    table: Table,
    known_fields: Vec<&'static str>,
    diagnostics: &'a mut DiagnosticCollector,
}

impl<'a> TableReader<'a> {
    pub(crate) fn new(location: TomlLocation, table: Table, diagnostics: &'a mut DiagnosticCollector) -> Self {
        Self { location, table, known_fields: Vec::new(), diagnostics }
    }

    fn report(&mut self, field: &str, problem: GenesisProblem) {
        self.diagnostics.push(self.location.field(field), problem);
    }

    /// Removes and returns the field. If it is missing, records a diagnostic that shows `example`.
    fn take(&mut self, field: &'static str, example: &'static str) -> Option<Value> {
        self.known_fields.push(field);
        let value = self.table.remove(field);
        if value.is_none() {
            self.report(field, GenesisProblem::Missing(example));
        }
        value
    }

    fn report_wrong_type(&mut self, field: &str, found: &Value, expected: &'static str) {
        let problem = GenesisProblem::WrongType { found: describe_type(found), expected };
        self.report(field, problem);
    }

    /// Reads a string field and parses it with `read`. `example` is shown if the field is missing.
    pub(crate) fn string<T>(
        &mut self,
        field: &'static str,
        example: &'static str,
        read: impl FnOnce(&str) -> Result<T, GenesisProblem>,
    ) -> Option<T> {
        match self.take(field, example)? {
            Value::String(text) => self.ok_or_report(field, read(&text)),
            other => {
                self.report_wrong_type(field, &other, "a quoted string");
                None
            }
        }
    }

    /// Like [`Self::string`], for a field that may be omitted.
    pub(crate) fn optional_string<T>(
        &mut self,
        field: &'static str,
        read: impl FnOnce(&str) -> Result<T, GenesisProblem>,
    ) -> Option<T> {
        if self.table.contains_key(field) {
            return self.string(field, "", read);
        }
        self.known_fields.push(field);
        None
    }

    /// Reads a string, integer or date field and parses its text form with `read`.
    pub(crate) fn string_or_scalar<T>(
        &mut self,
        field: &'static str,
        example: &'static str,
        read: impl FnOnce(&str) -> Result<T, GenesisProblem>,
    ) -> Option<T> {
        match self.take(field, example)? {
            Value::String(text) => self.ok_or_report(field, read(&text)),
            Value::Integer(number) => self.ok_or_report(field, read(&number.to_string())),
            Value::Datetime(time) => self.ok_or_report(field, read(&time.to_string())),
            other => {
                self.report_wrong_type(field, &other, "a string or a number");
                None
            }
        }
    }

    fn ok_or_report<T>(&mut self, field: &str, result: Result<T, GenesisProblem>) -> Option<T> {
        result.map_err(|problem| self.report(field, problem)).ok()
    }

    /// Reads an integer field that must fit in a `u32`.
    pub(crate) fn number(&mut self, field: &'static str, example: &'static str) -> Option<u32> {
        let value = self.take(field, example)?;
        let number = value.as_integer().and_then(|number| u32::try_from(number).ok());
        if number.is_none() {
            self.report_wrong_type(field, &value, "an integer from 0 to 4294967295");
        }
        number
    }

    /// Reads a boolean field.
    pub(crate) fn boolean(&mut self, field: &'static str, example: &'static str) -> Option<bool> {
        let value = self.take(field, example)?;
        if value.as_bool().is_none() {
            self.report_wrong_type(field, &value, "true or false");
        }
        value.as_bool()
    }

    /// Reads an array of strings and parses each with `read`. Elements that fail to parse are reported and omitted.
    pub(crate) fn strings<T>(
        &mut self,
        field: &'static str,
        example: &'static str,
        read: impl Fn(&str) -> Result<T, GenesisProblem>,
    ) -> Vec<T> {
        let values = match self.take(field, example) {
            Some(Value::Array(values)) => values,
            Some(other) => {
                self.report_wrong_type(field, &other, "a list of strings, like [\"a\", \"b\"]");
                return Vec::new();
            }
            None => return Vec::new(),
        };
        let mut parsed = Vec::new();
        for value in values {
            match value {
                Value::String(text) => parsed.extend(self.ok_or_report(field, read(&text))),
                other => {
                    self.report_wrong_type(field, &other, "a list of strings, like [\"a\", \"b\"]");
                    break;
                }
            }
        }
        parsed
    }

    /// Reads the `format` field, which must be from 1 to `latest`. `example` is shown if it is missing.
    ///
    /// An unsupported format is returned as the file's only diagnostic, because the other fields cannot be interpreted.
    pub(crate) fn format(&mut self, latest: u8, example: &'static str) -> Result<u8, GenesisDiagnostics> {
        match self.take("format", example) {
            Some(Value::Integer(found)) => {
                let supported = u8::try_from(found).ok().filter(|format| (1..=latest).contains(format));
                let location = self.location.field("format");
                let problem = GenesisProblem::UnknownFormat { found, latest };
                return supported.ok_or_else(|| GenesisDiagnostic { place: location, problem }.into());
            }
            Some(other) => self.report_wrong_type("format", &other, "an integer"),
            None => {}
        }
        // A placeholder that requires no further fields.
        Ok(1)
    }

    /// Takes the required table `[field]`. Records a diagnostic and returns `None` if it is missing or is not a table.
    pub(crate) fn table(&mut self, field: &'static str, example: &'static str) -> Option<Table> {
        match self.take(field, example)? {
            Value::Table(table) => Some(table),
            other => {
                self.report_wrong_type(field, &other, "a table in [brackets]");
                None
            }
        }
    }

    /// Reads the optional array of tables `[[field]]`, calling `read` with the index and a reader for each table.
    pub(crate) fn tables<T>(
        &mut self,
        field: &'static str,
        mut read: impl FnMut(usize, &mut TableReader<'_>) -> T,
    ) -> Vec<T> {
        self.known_fields.push(field);
        let values = match self.table.remove(field) {
            None => return Vec::new(),
            Some(Value::Array(values)) => values,
            Some(other) => {
                self.report_wrong_type(field, &other, "tables in [[double brackets]]");
                return Vec::new();
            }
        };
        let mut entries = Vec::new();
        for (index, value) in values.into_iter().enumerate() {
            let Value::Table(table) = value else {
                self.report_wrong_type(field, &value, "tables in [[double brackets]]");
                continue;
            };
            // An approval has no name, so diagnostics identify it by its organisation.
            let name = table.get("name").or_else(|| table.get("organisation")).and_then(Value::as_str);
            let location = TomlLocation::entry(field, index, name.unwrap_or_default());
            entries.push(self.read_nested(location, table, |fields| read(index, fields)));
        }
        entries
    }

    /// Reads the nested `table` at `location` with `read`, then reports its unknown fields.
    pub(crate) fn read_nested<T>(
        &mut self,
        location: TomlLocation,
        table: Table,
        read: impl FnOnce(&mut TableReader<'_>) -> T,
    ) -> T {
        let mut fields = TableReader::new(location, table, self.diagnostics);
        let value = read(&mut fields);
        fields.finish();
        value
    }

    /// Reports every field that was not read as unknown.
    pub(crate) fn finish(self) {
        for field in self.table.keys() {
            let problem = GenesisProblem::UnknownField(self.known_fields.join(", "));
            self.diagnostics.push(self.location.field(field.as_str()), problem);
        }
    }
}

fn describe_type(value: &Value) -> &'static str {
    match value {
        Value::String(_) => "a string",
        Value::Integer(_) => "an integer",
        Value::Float(_) => "a floating-point number",
        Value::Boolean(_) => "a boolean",
        Value::Datetime(_) => "a date",
        Value::Array(_) => "a list",
        Value::Table(_) => "a table",
    }
}
