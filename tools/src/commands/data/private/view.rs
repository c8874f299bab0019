//! The text and JSON that several `private` subcommands print.

use quipu_client::Applied;
use quipu_client::private::Access;
use quipu_ledger::display::quote_word;
use quipu_ledger::operation::Namespace;
use serde::Serialize;
use serde_json::Value;

use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{to_json, with_fields};

#[derive(Serialize)]
struct AccessView<'a> {
    namespace: &'a str,
    key: &'a str,
    owner: &'a str,
    readers: &'a [String],
}

pub(super) fn access_json(namespace: &Namespace, key: &str, access: &Access) -> Value {
    to_json(AccessView { namespace: namespace.as_str(), key, owner: &access.owner, readers: &access.readers })
}

pub(super) fn access_text(access: &Access) -> String {
    format!("owner {}; readers {}", quote_word(&access.owner), names_text(&access.readers))
}

pub(super) fn names_text(names: &[String]) -> String {
    Vec::from_iter(names.iter().map(|name| quote_word(name))).join(", ")
}

/// Prints the result of a write, with its transaction if it needed one.
pub(super) fn print_write(output: Output, applied: Option<Applied>, json: Value, text: &str) -> Result<(), CliError> {
    let id = applied.and_then(|applied| applied.id).map(|id| id.to_string());
    let height = applied.map(|applied| applied.version.height.to_string());
    let position = applied.map(|applied| applied.version.position.to_string());
    let text = match (&id, &height, &position) {
        (Some(id), Some(height), Some(position)) => {
            format!("{id}  height {height}  position {position}  applied\n{text}")
        }
        _ => format!("already recorded in the chain\n{text}"),
    };
    let fields = [("id", id), ("height", height), ("position", position)].map(|(name, text)| (name, to_json(text)));
    output.done(&with_fields(json, fields), text, "the command has succeeded")
}
