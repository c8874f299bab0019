//! Parses the file of operations that `tx apply` takes, and the same operations in requests to the gateway.
//!
//! A transaction cannot be undone, so the parser guesses nothing: an unknown, repeated or misplaced field is an error.
//! An optional field that is `null` counts as omitted. Errors are raised inside the deserializer, which adds the line
//! and column.

mod instruction;
#[cfg(test)]
mod tests;

use std::fmt;

use quipu_ledger::display::escape_inline;
use quipu_ledger::limits::{MAX_KEY_BYTES, MAX_OPERATIONS};
use quipu_ledger::operation::{Condition, Namespace, Operation, Version};
use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::error::Category;

use self::instruction::{INSTRUCTIONS, NamedFields, Text};
use super::Step;
use super::text::{EncodingError, decode, read_version};

/// A message may quote the input, so it is cut to this length.
const MAX_MESSAGE_CHARS: usize = 300;

/// What is wrong with the operations. For a file, the message follows its name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseError {
    /// The file has only white space.
    #[error("is empty")]
    Empty,
    /// The file is not text.
    #[error("{0}, and write binary data as {{\"hex\": ...}}")]
    Encoding(#[from] EncodingError),
    /// The JSON or one of its operations is invalid. The message says where.
    #[error("{0}")]
    Invalid(String),
}

/// Reads a JSON list of operations in UTF-8 or UTF-16. Each comes with the line in which it starts. `namespace` is that
/// of the operations that name none.
pub fn parse_file(bytes: &[u8], namespace: &Namespace) -> Result<Vec<(usize, Step)>, ParseError> {
    let text = decode(bytes)?;
    if text.trim().is_empty() {
        return Err(ParseError::Empty);
    }
    let current = None;
    let mut list = OperationListVisitor { namespace, current };
    let mut json = serde_json::Deserializer::from_str(&text);
    let parsed = json.deserialize_seq(&mut list);
    let parsed = parsed.and_then(|operations| json.end().map(|()| operations));
    let steps = parsed.map_err(|error| explain(&error, list.current, char_at(&text, error.line(), error.column())))?;
    Ok(start_lines(&text).zip(steps).collect())
}

/// Reads the list in the field `operations` of a JSON object, and ignores its other fields.
pub fn parse_field(object: &[u8], namespace: &Namespace) -> Result<Vec<Step>, ParseError> {
    let current = None;
    let mut list = OperationListVisitor { namespace, current };
    let parsed = serde_json::Deserializer::from_slice(object).deserialize_map(FieldVisitor(&mut list));
    parsed.map_err(|error| explain(&error, list.current, None))
}

/// Reads a single operation.
pub fn parse_operation(operation: serde_json::Value, namespace: &Namespace) -> Result<Step, ParseError> {
    let current = None;
    let parsed = OperationSeed(&mut OperationListVisitor { namespace, current }, 0).deserialize(operation);
    parsed.map_err(|error| ParseError::Invalid(error.to_string().chars().take(MAX_MESSAGE_CHARS).collect()))
}

/// The line in which each object of a valid list of objects starts.
fn start_lines(text: &str) -> impl Iterator<Item = usize> {
    let mut rest = text;
    let mut line = 1_usize;
    std::iter::from_fn(move || {
        let (before, object) = rest.split_at_checked(rest.find('{')?)?;
        let mut values = serde_json::Deserializer::from_str(object).into_iter::<IgnoredAny>();
        values.next()?.ok()?;
        let (object, after) = object.split_at_checked(values.byte_offset())?;
        let start = line.saturating_add(before.matches('\n').count());
        rest = after;
        line = start.saturating_add(object.matches('\n').count());
        Some(start)
    })
}

/// The character at a position as `serde_json` reports it: lines and byte columns count from 1.
fn char_at(text: &str, line: usize, column: usize) -> Option<char> {
    let line = text.lines().nth(line.saturating_sub(1))?;
    line.get(column.saturating_sub(1)..)?.chars().next()
}

/// `operation` is the index of the operation that was being read, and `found` the character at which the parser stopped.
fn explain(error: &serde_json::Error, operation: Option<usize>, found: Option<char>) -> ParseError {
    let line = error.line();
    let column = error.column();
    let full = error.to_string();
    let problem = full.strip_suffix(&format!(" at line {line} column {column}"));
    let problem: String = problem.unwrap_or(&full).chars().take(MAX_MESSAGE_CHARS).collect();
    let operation = operation.map(|index| format!("operation {index}, ")).unwrap_or_default();
    let location = format!("{operation}line {line}, column {}", column.max(1));
    let problem = escape_inline(problem.as_bytes());
    if error.classify() == Category::Data {
        return ParseError::Invalid(format!("{location}: {problem}"));
    }
    let cause = match found {
        Some('/' | '#') => "; JSON has no comments",
        Some('`') => "; remove the Markdown code fence",
        Some('\'' | '\u{2018}' | '\u{201c}' | '\u{201e}') => "; strings need straight double quotes",
        _ => "",
    };
    ParseError::Invalid(format!("{location}: invalid JSON: {problem}{cause}"))
}

/// Reads the list of operations.
struct OperationListVisitor<'a> {
    /// The namespace of operations that name none.
    namespace: &'a Namespace,
    /// The index of the operation that is being read.
    current: Option<usize>,
}

impl<'de> Visitor<'de> for &mut OperationListVisitor<'_> {
    type Value = Vec<Step>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of operations in [ and ]")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let mut operations = Vec::new();
        while let Some(operation) = items.next_element_seed(OperationSeed(self, operations.len()))? {
            operations.push(operation);
        }
        if operations.is_empty() {
            return Err(Error::custom("the list has no operations"));
        }
        Ok(operations)
    }
}

impl<'de> DeserializeSeed<'de> for &mut OperationListVisitor<'_> {
    type Value = Vec<Step>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_seq(self)
    }
}

/// Finds the list of operations in an object.
struct FieldVisitor<'l, 'a>(&'l mut OperationListVisitor<'a>);

impl<'de> Visitor<'de> for FieldVisitor<'_, '_> {
    type Value = Vec<Step>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with \"operations\"")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut steps = None;
        while let Some(name) = map.next_key::<String>()? {
            if name == "operations" {
                steps = Some(map.next_value_seed(&mut *self.0)?);
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        steps.ok_or_else(|| Error::missing_field("operations"))
    }
}

/// Reads the operation with this index. Unlike a derived deserializer, it does not accept a list of field values.
struct OperationSeed<'l, 'a>(&'l mut OperationListVisitor<'a>, usize);

impl<'de> DeserializeSeed<'de> for OperationSeed<'_, '_> {
    type Value = Step;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Step, D::Error> {
        self.0.current = Some(self.1);
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for OperationSeed<'_, '_> {
    type Value = Step;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with \"op\" and \"key\"")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Step, A::Error> {
        let Self(list, index) = self;
        if index >= MAX_OPERATIONS {
            return Err(Error::custom(format!("a transaction has at most {MAX_OPERATIONS} operations")));
        }
        let fields = Fields::deserialize(MapAccessDeserializer::new(map))?;
        let operation = fields.into_step(list.namespace).map_err(Error::custom)?;
        list.current = None;
        Ok(operation)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    op: String,
    key: Option<Bytes>,
    namespace: Option<Namespace>,
    value: Option<Bytes>,
    absent: Option<bool>,
    present: Option<bool>,
    version: Option<JsonVersion>,
    asset: Option<Text>,
    id: Option<Text>,
    account: Option<Text>,
    from: Option<Text>,
    to: Option<Text>,
    amount: Option<Text>,
    decimals: Option<Text>,
    cap: Option<Text>,
    issuer: Option<Text>,
    deadline: Option<Text>,
    hold: Option<Text>,
    original: Option<Text>,
    owner: Option<Text>,
    spender: Option<Text>,
    id_scope: Option<Text>,
    debits_only: Option<bool>,
    replace: Option<bool>,
    withdraw: Option<bool>,
}

impl Fields {
    /// An error says why the fields do not form an operation.
    fn into_step(mut self, default: &Namespace) -> Result<Step, String> {
        let op = self.op.clone();
        let namespace = self.namespace.take().unwrap_or_else(|| default.clone());
        let fields = vec![
            ("asset", self.asset.take()),
            ("id", self.id.take()),
            ("account", self.account.take()),
            ("from", self.from.take()),
            ("to", self.to.take()),
            ("amount", self.amount.take()),
            ("decimals", self.decimals.take()),
            ("cap", self.cap.take()),
            ("issuer", self.issuer.take()),
            ("deadline", self.deadline.take()),
            ("hold", self.hold.take()),
            ("original", self.original.take()),
            ("owner", self.owner.take()),
            ("spender", self.spender.take()),
            ("id_scope", self.id_scope.take()),
            ("debits_only", self.debits_only.map(Text::from)),
            ("replace", self.replace.map(Text::from)),
            ("withdraw", self.withdraw.map(Text::from)),
        ];
        let mut named = NamedFields { op: &op, fields };
        let is_bare = self.value.is_none() && self.absent.or(self.present).is_none() && self.version.is_none();
        let step = match op.as_str() {
            "put" | "delete" | "require" => Step::Operation(self.into_operation(namespace)?),
            "hand-over" if is_bare => {
                let key = self.take_key()?;
                let to = named.required("to")?;
                Step::HandOver { namespace, key, to }
            }
            op if INSTRUCTIONS.contains(&op) && is_bare && self.key.is_none() => {
                Step::Instruction(named.draft(namespace)?)
            }
            op if INSTRUCTIONS.contains(&op) || op == "hand-over" => {
                return Err(format!("`{op}` has no `value` and no condition, and only a hand-over has a `key`"));
            }
            op => {
                let known = INSTRUCTIONS.join(", ");
                return Err(format!("unknown op `{op}`, expected put, delete, require, hand-over, {known}"));
            }
        };
        named.finish()?;
        Ok(step)
    }

    fn take_key(&mut self) -> Result<Vec<u8>, String> {
        let Bytes(key) = self.key.take().ok_or("missing field `key`")?;
        if key.is_empty() || key.len() > MAX_KEY_BYTES {
            return Err(format!("the key has {} bytes; a key has 1 to {MAX_KEY_BYTES}", key.len()));
        }
        Ok(key)
    }

    /// `op` must be a put, a delete or a require.
    fn into_operation(mut self, namespace: Namespace) -> Result<Operation, String> {
        let key = self.take_key()?;
        let value = self.value.map(|value| value.0);
        if self.absent == Some(false) || self.present == Some(false) {
            return Err("`absent` and `present` can only be true; use the other one, or omit the field".to_owned());
        }
        let conditions = [
            self.absent.map(|_| Condition::Absent),
            self.present.map(|_| Condition::Present),
            self.version.map(|version| Condition::Version(version.0)),
        ];
        let mut conditions = conditions.into_iter().flatten();
        match (self.op.as_str(), value) {
            ("require", value) => {
                let mut conditions = conditions.chain(value.map(Condition::Value));
                match (conditions.next(), conditions.next()) {
                    (Some(condition), None) => Ok(Operation::Require { namespace, key, condition }),
                    _ => Err("a require needs exactly one of `absent`, `present`, `value` and `version`".to_owned()),
                }
            }
            (op, _) if conditions.next().is_some() => {
                Err(format!("a {op} has no condition; write the condition as a require before it"))
            }
            ("put", Some(value)) => Ok(Operation::Put { namespace, key, value }),
            ("put", None) => Err("a put needs a `value`".to_owned()),
            (_, None) => Ok(Operation::Delete { namespace, key }),
            (_, Some(_)) => Err("a delete has no `value`; to check the value, add a require before it".to_owned()),
        }
    }
}

/// A key or a value: a string, or `{"hex": "..."}`.
struct Bytes(Vec<u8>);

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(BytesVisitor).map(Self)
    }
}

struct BytesVisitor;

impl<'de> Visitor<'de> for BytesVisitor {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string in quotes, or {\"hex\": \"...\"}")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Vec<u8>, E> {
        Ok(text.as_bytes().to_vec())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Vec<u8>, A::Error> {
        let not_hex =
            || Error::custom("an object here must be {\"hex\": \"...\"}; to store JSON, write it as a string");
        if map.next_key::<String>()?.as_deref() != Some("hex") {
            return Err(not_hex());
        }
        let digits: String = map.next_value()?;
        if map.next_key::<String>()?.is_some() {
            return Err(not_hex());
        }
        hex::decode(digits).map_err(|error| Error::custom(format!("`hex` is not hex: {error}")))
    }
}

/// A version: `"HEIGHT.POSITION"`, or the object that `quipu get --output json` prints. A JSON number is refused,
/// because 12.1 and 12.10 are the same number but different versions.
struct JsonVersion(Version);

impl<'de> Deserialize<'de> for JsonVersion {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(VersionVisitor).map(Self)
    }
}

struct VersionVisitor;

impl<'de> Visitor<'de> for VersionVisitor {
    type Value = Version;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a version in quotes, like \"12.0\"")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Version, E> {
        read_version(text).map_err(E::custom)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Version, A::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Parts {
            height: serde_json::Value,
            position: serde_json::Value,
        }
        let Parts { height, position } = Parts::deserialize(MapAccessDeserializer::new(map))?;
        let [height, position] = [height, position].map(|part| match part {
            serde_json::Value::String(digits) => digits,
            other => other.to_string(),
        });
        self.visit_str(&format!("{height}.{position}"))
    }
}
