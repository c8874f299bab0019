//! The pass that checks every record before anything is sent, and its report, which `--dry-run` prints.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::NetworkId;
use quipu_crypto::key::PublicKey;
use quipu_ledger::limits::{MAX_SHARDED_KEY_BYTES, MAX_SHARDED_VALUE_BYTES, MAX_TRANSACTION_BYTES};
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Owner;
use quipu_ledger::transaction::{TRANSACTION_VERSION, TransactionBody};
use quipu_ledger::{codec, display};
use serde_json::{Value, json};

use super::entries::{ImportEntries, ImportEntry};
use crate::error::CliError;
use crate::output::format::{bytes_json, with_fields};
use crate::records::{InputDiagnostics, InputError, RecordInput, quoted};
use crate::rpc::chain_time;
use crate::rpc::claims::owners_of;

/// Bytes that the signature adds to a transaction's body.
const SIGNATURE_BYTES: usize = 64;
/// Records shown from each end of the input.
const SHOWN_RECORDS: usize = 3;
/// Characters shown of a key or value in text output.
const SHOWN_CHARS: usize = 200;

/// What a valid input contains.
pub(crate) struct ImportReport {
    pub(super) records: u64,
    distinct_keys: usize,
    /// The first key that is repeated with another value, and its line.
    pub(super) first_conflict: Option<String>,
    /// The entry whose transaction would be the largest with a claim.
    largest: Option<ImportEntry>,
    /// The line of the first record that is too large for a sharded namespace.
    first_unshardable: Option<u64>,
    first: Vec<ImportEntry>,
    last: VecDeque<ImportEntry>,
    detected: Vec<(&'static str, Value)>,
    pub(crate) findings: InputDiagnostics,
}

impl ImportReport {
    /// Reads all entries. Fails at the first one that could not be sent.
    pub(crate) fn run(
        input: &RecordInput,
        mut entries: ImportEntries,
        namespace: &Namespace,
    ) -> Result<Self, CliError> {
        let (mut records, mut first, mut last) = (0_u64, Vec::new(), VecDeque::new());
        // A 128-bit hash stands for each key, so that memory does not depend on the length of the keys.
        let (hasher, mut keys) = (RandomState::new(), HashMap::new());
        let (mut first_repeat, mut first_rounded) = (None, None);
        let (mut first_conflict, mut largest) = (None, None::<ImportEntry>);
        let mut first_unshardable = None;
        // A claim repeats the key twice.
        let size = |entry: &ImportEntry| entry.key.len().saturating_mul(3).saturating_add(entry.value.len());
        for entry in entries.by_ref() {
            let entry = entry?;
            check_size(&entry, namespace, &[]).map_err(|problem| input.to_cli_error(problem))?;
            records = records.saturating_add(1);
            let example = || {
                format!(
                    "{} in line {}",
                    quoted(&String::from_utf8_lossy(&entry.key)),
                    entry.line
                )
            };
            let value = hasher.hash_one(&entry.value);
            if let Some(earlier) = keys.insert([0_u8, 1].map(|half| hasher.hash_one((half, &entry.key))), value) {
                first_repeat.get_or_insert_with(example);
                if earlier != value {
                    first_conflict.get_or_insert_with(example);
                }
            }
            if largest.as_ref().is_none_or(|largest| size(largest) < size(&entry)) {
                largest = Some(entry.clone());
            }
            if entry.key.len() > MAX_SHARDED_KEY_BYTES || entry.value.len() > MAX_SHARDED_VALUE_BYTES {
                first_unshardable.get_or_insert(entry.line);
            }
            if looks_rounded(&entry.key) {
                first_rounded.get_or_insert_with(example);
            }
            if first.len() < SHOWN_RECORDS {
                first.push(entry.clone());
            }
            if last.len() == SHOWN_RECORDS {
                last.pop_front();
            }
            last.push_back(entry);
        }
        if records == 0 {
            return Err(input.to_cli_error(InputError::whole("holds no records")));
        }
        input.check_unchanged()?;
        let (mut findings, distinct_keys) = (entries.rows.findings().clone(), keys.len());
        if let Some(example) = first_repeat {
            let plural = if distinct_keys == 1 { "" } else { "s" };
            findings.warn(format!(
                "{records} records, {distinct_keys} distinct key{plural}: a later record overwrites an earlier one, \
                 first {example}"
            ));
        }
        if let Some(example) = first_rounded {
            findings.warn(format!(
                "keys look rounded by a spreadsheet, such as {example}; format the column as text and export again"
            ));
        }
        Ok(Self {
            records,
            distinct_keys,
            first_conflict,
            largest,
            first_unshardable,
            first,
            last,
            detected: entries.rows.detected(),
            findings,
        })
    }

    /// Fails if a record does not fit in a transaction that also claims its key for `owner`.
    pub(super) fn check_size_with_claim(
        &self,
        input: &RecordInput,
        namespace: &Namespace,
        owner: &Owner,
    ) -> Result<(), CliError> {
        let Some(entry) = &self.largest else { return Ok(()) };
        let claim = owner.claim(&owners_of(namespace)?, &entry.key);
        check_size(entry, namespace, &claim).map_err(|problem| input.to_cli_error(problem))
    }

    /// Fails if a record is too large for a sharded namespace.
    pub(super) fn check_sharded_sizes(&self, input: &RecordInput) -> Result<(), CliError> {
        let Some(line) = self.first_unshardable else {
            return Ok(());
        };
        let text = format!(
            "is too large for a sharded namespace, whose keys have at most {MAX_SHARDED_KEY_BYTES} bytes and values \
             at most {MAX_SHARDED_VALUE_BYTES}"
        );
        let problem = InputError::at(line, text).with_hint("shorten the record, or store one field with --value");
        Err(input.to_cli_error(problem))
    }

    /// Adds the counts and findings to a JSON object.
    pub(super) fn add_to(&self, object: Value) -> Value {
        let fields = [
            ("records", json!(self.records.to_string())),
            ("distinct_keys", json!(self.distinct_keys.to_string())),
            ("notes", json!(self.findings.notes())),
            ("warnings", json!(self.findings.warnings())),
        ];
        with_fields(object, fields)
    }

    pub(super) fn json(&self) -> Value {
        let record = |entry: &ImportEntry| {
            let (key, value) = (bytes_json(&entry.key), bytes_json(&entry.value));
            json!({"line": entry.line.to_string(), "key": key, "value": value})
        };
        self.add_to(json!({
            "dry_run": true,
            "detected": self.detected.iter().cloned().collect::<Value>(),
            "first": self.first.iter().map(record).collect::<Value>(),
            "last": self.last.iter().map(record).collect::<Value>(),
        }))
    }

    pub(super) fn text(&self) -> String {
        let mut lines = Vec::new();
        let mut add = |name: &str, value: String| lines.push(format!("{name:<16} {value}"));
        for (name, value) in &self.detected {
            let text = match value {
                Value::String(text) if *name == "delimiter" => quoted(text),
                Value::String(text) => text.clone(),
                Value::Bool(present) => (if *present { "yes" } else { "no" }).to_owned(),
                list => shortened(list.to_string().as_bytes()),
            };
            add(&name.replace('_', " "), text);
        }
        add("records", self.records.to_string());
        add("distinct keys", self.distinct_keys.to_string());
        let count = usize::try_from(self.records).unwrap_or(usize::MAX);
        let overlap = self.first.len().saturating_add(self.last.len()).saturating_sub(count);
        let records = self.first.iter().chain(self.last.iter().skip(overlap));
        for (index, ImportEntry { line, key, value }) in records.enumerate() {
            if index == SHOWN_RECORDS && count > 2 * SHOWN_RECORDS {
                add("...", format!("{} more", count.saturating_sub(2 * SHOWN_RECORDS)));
            }
            add(
                &format!("line {line}"),
                format!("{} = {}", shortened(key), shortened(value)),
            );
        }
        lines.push("dry run: nothing was sent".to_owned());
        lines.join("\n")
    }
}

fn shortened(bytes: &[u8]) -> String {
    let mut text = display::escape_inline(bytes);
    if let Some((end, _)) = text.char_indices().nth(SHOWN_CHARS) {
        text.replace_range(end.., "...");
    }
    text
}

/// Checks the size of the entry's transaction. The network, sender and nonce have fixed sizes, so none is needed.
fn check_size(entry: &ImportEntry, namespace: &Namespace, claim: &[Operation]) -> Result<(), InputError> {
    if entry.value.len() < MAX_TRANSACTION_BYTES / 2 {
        return Ok(());
    }
    let body = TransactionBody {
        version: TRANSACTION_VERSION,
        network: NetworkId(Hash::from_bytes(Default::default())),
        sender: PublicKey::from_bytes(Default::default()),
        nonce: Default::default(),
        expires_at: chain_time::expiry(None, Duration::ZERO),
        operations: [claim, &entry.clone().into_operations(namespace)].concat(),
        memo: Vec::new(),
    };
    let length = codec::encode(&body).len().saturating_add(SIGNATURE_BYTES);
    if length > MAX_TRANSACTION_BYTES {
        let text = format!("makes a transaction of {length} bytes; at most {MAX_TRANSACTION_BYTES} are allowed");
        return Err(InputError::at(entry.line, text).with_hint("shorten the record, or store one field with --value"));
    }
    Ok(())
}

/// Whether a key is a number as spreadsheets display long ones, such as `4.00638E+12`.
pub(crate) fn looks_rounded(key: &[u8]) -> bool {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let key = str::from_utf8(key).unwrap_or_default();
    let parts = key.split_once("E+").or_else(|| key.split_once("e+"));
    parts.is_some_and(|(mantissa, exponent)| mantissa.splitn(2, ['.', ',']).all(is_digits) && is_digits(exponent))
}
