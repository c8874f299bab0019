//! The fields of a line in the access log, and their encoding.
//!
//! Invariants:
//! - A line is printable ASCII, so no reader takes a caller's text for a line break or a terminal's command.
//! - No field name comes from a caller, and no name appears twice in an object.
//! - What a caller asks for stays inside `target` and `keys`, apart from the fields that say who the caller is.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;

use quipu_ledger::limits::MAX_KEY_BYTES;
use serde::ser::{SerializeMap as _, Serializer as _};
use serde_json::ser::Formatter;
use serde_json::{Serializer, Value, json};

/// A longer batch is spread over several lines, so that a line is bounded and still no key is left out.
const MAX_KEYS_PER_LINE: usize = 16;

/// What the access log says about one request. It must never be given a value, a token or the text of an error.
#[derive(Debug)]
pub struct AccessLine {
    /// In the order in which they were first set.
    fields: Vec<(&'static str, Value)>,
    target: BTreeMap<String, Value>,
    /// Namespaces and keys.
    keys: BTreeSet<(Vec<u8>, Vec<u8>)>,
}

impl AccessLine {
    /// A line that has only the current time.
    pub(super) fn now() -> Self {
        let time = format!("{:.3}", jiff::Timestamp::now());
        Self { fields: vec![("time", time.into())], target: BTreeMap::new(), keys: BTreeSet::new() }
    }

    /// The line that follows a failure of the log.
    pub(super) fn gap(lost_requests: u64) -> Self {
        let mut line = Self::now();
        line.set("operation", "gap");
        line.set_number("lost_requests", lost_requests);
        line
    }

    /// Sets a field at the top level.
    pub fn set(&mut self, name: &'static str, text: impl Display) {
        self.set_value(name, text.to_string().into());
    }

    pub(crate) fn set_number(&mut self, name: &'static str, number: u64) {
        self.set_value(name, number.into());
    }

    fn set_value(&mut self, name: &'static str, value: Value) {
        match self.fields.iter_mut().find(|(known, _)| *known == name) {
            Some((_, old)) => *old = value,
            None => self.fields.push((name, value)),
        }
    }

    /// Sets a field of `target`. The caller must bound `bytes`, and `name` must not come from the request.
    pub fn set_target(&mut self, name: &str, bytes: impl AsRef<[u8]>) {
        self.target.insert(name.to_owned(), text_or_hex(bytes.as_ref()));
    }

    /// Sets a field of `target` to a key, or to a bound of a range of keys.
    pub(crate) fn set_target_key(&mut self, name: &str, key: &[u8]) {
        self.set_target(name, bounded(key));
    }

    /// Adds one of the keys of a batch.
    pub fn add_key(&mut self, namespace: &str, key: &[u8]) {
        self.keys.insert((bounded(namespace.as_bytes()).to_vec(), bounded(key).to_vec()));
    }

    /// The line with its line break, or several lines that differ only in `keys`.
    pub(super) fn encode(&self) -> Vec<u8> {
        let key_json = |(namespace, key): &(Vec<u8>, Vec<u8>)| {
            let namespace = text_or_hex(namespace);
            json!({"namespace": namespace, "key": text_or_hex(key)})
        };
        let keys = Vec::from_iter(self.keys.iter().map(key_json));
        let mut parts = keys.chunks(MAX_KEYS_PER_LINE);
        let first = parts.next().unwrap_or_default();
        let mut output = Vec::with_capacity(512);
        for part in std::iter::once(first).chain(parts) {
            self.write(part, &mut output).expect("JSON values can be written to memory");
            output.push(b'\n');
        }
        output
    }

    fn write(&self, keys: &[Value], output: &mut Vec<u8>) -> serde_json::Result<()> {
        let mut serializer = Serializer::with_formatter(output, AsciiFormatter);
        let mut object = (&mut serializer).serialize_map(None)?;
        for (name, value) in &self.fields {
            object.serialize_entry(name, value)?;
        }
        if !self.target.is_empty() {
            object.serialize_entry("target", &self.target)?;
        }
        if !keys.is_empty() {
            object.serialize_entry("keys", keys)?;
        }
        object.end()
    }
}

/// Cuts `key` one byte beyond the longest valid key. The result is no valid key either, and it compares with every
/// valid key as the whole does. So it still says which keys a request has selected.
fn bounded(key: &[u8]) -> &[u8] {
    key.get(..=MAX_KEY_BYTES).unwrap_or(key)
}

/// Bytes in the form that the HTTP API gives them.
fn text_or_hex(bytes: &[u8]) -> Value {
    str::from_utf8(bytes).map_or_else(|_| json!({"hex": hex::encode(bytes)}), Value::from)
}

/// Compact JSON that also escapes what JSON lets stand, such as U+2028 and the C1 controls.
struct AsciiFormatter;

impl Formatter for AsciiFormatter {
    fn write_string_fragment<W: ?Sized + io::Write>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()> {
        let is_printable = |byte: &u8| (b' '..=b'~').contains(byte);
        if fragment.as_bytes().iter().all(is_printable) {
            return writer.write_all(fragment.as_bytes());
        }
        fragment.encode_utf16().try_for_each(|unit| match u8::try_from(unit).ok().filter(is_printable) {
            Some(byte) => writer.write_all(&[byte]),
            None => write!(writer, "\\u{unit:04x}"),
        })
    }
}
