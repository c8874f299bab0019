//! The key and value that an import writes for each row of its input.

use quipu_ledger::limits::MAX_KEY_BYTES;
use quipu_ledger::operation::{Namespace, Operation};

use crate::{FileError, InputError, RecordFileArgs, RecordInput, Row, Rows, quoted};

/// One record, as the ledger will store it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportEntry {
    /// The line where the record starts, from 1.
    pub line: u64,
    /// The ledger key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
}

impl ImportEntry {
    /// The put that stores it in `namespace`.
    pub fn into_operations(self, namespace: &Namespace) -> Vec<Operation> {
        vec![Operation::Put { namespace: namespace.clone(), key: self.key, value: self.value }]
    }
}

/// One pass over the entries of an input.
pub struct ImportEntries {
    pub(super) rows: Rows,
    input: RecordInput,
    key: String,
    /// `None` stores the whole record.
    value: Option<String>,
    /// Whether `key` and `value` have been replaced by the first row's spelling, which all rows must then use.
    resolved: bool,
}

impl ImportEntries {
    /// Starts at the beginning of `input`. `key` and `value` name fields; without `value`, the whole record is stored.
    pub fn open(
        input: &RecordInput,
        options: &RecordFileArgs,
        key: &str,
        value: Option<&str>,
    ) -> Result<Self, FileError> {
        Ok(Self {
            rows: Rows::open(input, options, key)?,
            input: input.clone(),
            key: key.to_owned(),
            value: value.map(str::to_owned),
            resolved: false,
        })
    }

    fn resolve(&mut self, row: &Row) -> Result<(), InputError> {
        for name in [Some(&mut self.key), self.value.as_mut()].into_iter().flatten() {
            if let Some(spelled) = row.find(name)?.filter(|spelled| spelled != name) {
                let note = format!("the field {} is used for {}", quoted(spelled), quoted(name));
                self.rows.findings().note(note);
                spelled.clone_into(name);
            }
        }
        self.resolved = true;
        Ok(())
    }

    fn entry(&mut self, row: Row) -> Result<ImportEntry, InputError> {
        if !self.resolved {
            self.resolve(&row)?;
        }
        let line = row.line;
        let (key, trimmed) = row.key(&self.key)?;
        if key.is_empty() {
            let text = format!("has an empty key: the field {} is empty", quoted(&self.key));
            return Err(InputError::at(line, text).with_hint(format!("fill it in, or pass --skip-lines {line}")));
        }
        if key.len() > MAX_KEY_BYTES {
            let field = quoted(&self.key);
            let length = key.len();
            let text = format!("has a field {field} of {length} bytes; a key has at most {MAX_KEY_BYTES}");
            return Err(InputError::at(line, text));
        }
        if trimmed {
            let text = "has white space around its key, which is removed; --keep-whitespace keeps it";
            self.rows.findings().warn_at(line, text);
        } else if str::from_utf8(&key).is_ok_and(|key| key.trim() != key) {
            let text = "has white space around its key, which is kept";
            self.rows.findings().warn_at(line, text);
        }
        let value = match &self.value {
            Some(field) => row.bytes(field)?,
            None => row.into_json().into_bytes(),
        };
        Ok(ImportEntry { line, key, value })
    }
}

impl Iterator for ImportEntries {
    type Item = Result<ImportEntry, FileError>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.rows.next()?;
        Some(row.and_then(|row| self.entry(row).map_err(|problem| self.input.error(problem))))
    }
}
