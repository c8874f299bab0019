//! JSON formatting and command-line parsing of scalar values.
//!
//! In JSON, bytes are a string if they are valid UTF-8 and hex otherwise, so both forms decode to the same bytes.

use std::path::Path;

use quipu_client::SeedNode;
pub(crate) use quipu_client::plan::text::{read_duration, read_version};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TimeMs};
use quipu_crypto::key_file;
use quipu_genesis::text::{period_bound_warning, read_period_bound};
use quipu_ledger::codec::DecodeError;
use quipu_ledger::operation::Namespace;
use quipu_node::api::http::view::Text;
use serde::Serialize;
use serde_json::Value;

use crate::error::CliError;
pub(crate) use crate::error::time_text;
use crate::output::describe::quoted;

/// The JSON of a view, with its fields sorted by name, as in all output of the command line.
pub(crate) fn to_json(view: impl Serialize) -> Value {
    serde_json::to_value(view).expect("the maps in a view have only strings as keys")
}

/// The JSON of a view without the fields that only the HTTP API has.
pub(crate) fn without(view: impl Serialize, names: &[&str]) -> Value {
    let mut json = to_json(view);
    if let Value::Object(fields) = &mut json {
        fields.retain(|name, _| !names.contains(&name.as_str()));
    }
    json
}

/// A few fields of a view, to add to another object. They are null if the view is `None`.
pub(crate) fn pick<const N: usize>(view: impl Serialize, names: [&'static str; N]) -> [(&'static str, Value); N] {
    let mut view = to_json(view);
    names.map(|name| (name, view.get_mut(name).map(Value::take).unwrap_or_default()))
}

/// Bytes in JSON: text, or `{"hex": "..."}`.
pub(crate) fn bytes_json(bytes: &[u8]) -> Value {
    to_json(Text::from(bytes))
}

/// Adds `fields` to a JSON object.
pub(crate) fn with_fields<const N: usize>(mut object: Value, fields: [(&str, Value); N]) -> Value {
    if let Value::Object(map) = &mut object {
        map.extend(fields.map(|(name, value)| (name.to_owned(), value)));
    }
    object
}

/// Parses bytes given on the command line, as hex if `hex` is set and as text otherwise.
pub(crate) fn read_bytes(text: &str, hex: bool) -> Result<Vec<u8>, CliError> {
    if hex {
        return hex::decode(text).map_err(|error| {
            CliError::usage(format!("{} is not hex: {error}", quoted(text.as_bytes())))
                .hint("omit --hex to pass it as text")
        });
    }
    Ok(text.as_bytes().to_vec())
}

/// Reads the name of a namespace.
pub(crate) fn read_namespace(text: &str) -> Result<Namespace, DecodeError> {
    Namespace::new(text)
}

/// Reads a date or a time. It refuses a number of which the HTTP API, which was released with those, only warns.
pub(crate) fn read_time(text: &str) -> Result<TimeMs, &'static str> {
    let time = read_period_bound(text)?;
    if text.parse() == Ok(time) && period_bound_warning(time).is_some() {
        return Err("this takes a time, not a height; give a date such as 2030-01-31, or a time with its offset");
    }
    Ok(time)
}

/// The seed nodes in one `--contact` value.
#[derive(Clone, Debug)]
pub(crate) struct Contacts(pub(crate) Vec<SeedNode>);

/// Parses a comma-separated list of `KEY@HOST:PORT`. An empty value, such as an empty environment variable, gives an
/// empty list.
pub(crate) fn read_contacts(text: &str) -> Result<Contacts, String> {
    let entries = text.split(',').filter(|text| !text.trim().is_empty());
    let contacts = entries.map(|text| read_contact(text.trim()));
    contacts.collect::<Result<_, _>>().map(Contacts)
}

/// Reads `KEY@HOST:PORT`. `KEY` is 64 hex digits, or the path of a public key file.
pub(crate) fn read_contact(text: &str) -> Result<SeedNode, String> {
    SeedNode::try_from(text.to_owned()).or_else(|error| {
        let parts = text.rsplit_once('@').filter(|(file, _)| Path::new(file).is_file());
        let (file, address) = parts.ok_or(error)?;
        let key = key_file::read_public(Path::new(file)).map_err(|error| error.to_string())?;
        let key = key.ok_or_else(|| format!("{file} is a private key; give the node's public key"))?;
        SeedNode::try_from(format!("{key}@{address}"))
    })
}

/// Reads `HEIGHT:HASH`.
pub(crate) fn read_block_ref(text: &str) -> Result<(Height, Hash), String> {
    let read = |text: &str| {
        let (height, hash) = text.split_once(':')?;
        Some((height.parse().ok()?, hash.parse().ok()?))
    };
    read(text).ok_or_else(|| "a block is HEIGHT:HASH, the hash in 64 hex digits".to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn bytes_are_text_where_they_can_be() {
        assert_eq!(bytes_json(b"caf\xc3\xa9"), json!("caf\u{e9}"));
        assert_eq!(bytes_json(&[0xff, 0]), json!({"hex": "ff00"}));
    }

    #[test]
    fn words_of_the_command_line_are_read_strictly() {
        assert_eq!(read_duration("90"), Ok(std::time::Duration::from_secs(90)));
        assert_eq!(read_duration("500ms"), Ok(std::time::Duration::from_millis(500)));
        assert!(read_duration("soon").is_err());
        assert!(read_duration("99999999999999999999h").is_err());
        assert!(read_version("1.2").is_ok());
        assert!(read_version("1").is_err());
        assert!(read_block_ref("1:zz").is_err());
    }
}
