//! `rules eval`: the value of one expression.

use std::path::Path;

use clap::Args;
use quipu_ledger::cel::{self, Budget, EVAL_STEPS, MAX_SOURCE_BYTES, Value};
use serde::Serialize;

use super::document::Position;
use crate::error::CliError;
use crate::input;
use crate::output::Output;
use crate::output::format::to_json;

/// Room for the longest expression in UTF-16, with a byte order mark and a line break.
const MAX_INPUT_BYTES: usize = 2 * (MAX_SOURCE_BYTES + 3);

#[derive(Args, Debug)]
pub(crate) struct Eval {
    /// The expression, at most 4,096 bytes. It may begin with a hyphen; `-` alone reads it from standard input.
    #[arg(value_name = "EXPR", allow_hyphen_values = true)]
    expression: String,
    /// Give a variable a JSON value. Can be repeated.
    #[arg(long = "bind", value_name = "NAME=JSON", value_parser = read_binding)]
    bindings: Vec<(String, Value)>,
}

#[derive(Serialize)]
#[serde(tag = "type", content = "value", rename_all = "lowercase")]
enum ValueView<'v> {
    Null(()),
    Bool(bool),
    Int(String),
    Decimal(String),
    String(&'v str),
    Bytes(String),
    Type(&'static str),
    List(Vec<Self>),
    Map(Vec<EntryView<'v>>),
}

#[derive(Serialize)]
struct EntryView<'v> {
    key: ValueView<'v>,
    value: ValueView<'v>,
}

impl<'v> From<&'v Value> for ValueView<'v> {
    fn from(value: &'v Value) -> Self {
        let entry = |(key, value): &'v (Value, Value)| EntryView { key: key.into(), value: value.into() };
        match value {
            Value::Null => Self::Null(()),
            Value::Bool(value) => Self::Bool(*value),
            Value::Int(number) => Self::Int(number.to_string()),
            Value::Decimal(number) => Self::Decimal(number.to_string()),
            Value::String(text) => Self::String(text),
            Value::Bytes(bytes) => Self::Bytes(hex::encode(bytes)),
            Value::Type(kind) => Self::Type(kind.name()),
            Value::List(items) => Self::List(items.iter().map(Self::from).collect()),
            Value::Map(entries) => Self::Map(entries.iter().map(entry).collect()),
        }
    }
}

fn read_binding(text: &str) -> Result<(String, Value), String> {
    let (name, json) = text.split_once('=').ok_or("write the name, `=` and a JSON value")?;
    let value = Value::from_json(json.as_bytes());
    let value = value.map_err(|error| format!("invalid JSON: {error}; a string needs double quotes"))?;
    Ok((name.to_owned(), value))
}

fn unsupported(problem: impl std::fmt::Display) -> CliError {
    CliError::general("unsupported", format!("unsupported: {problem}"))
}

impl Eval {
    pub(super) fn run(&self, output: Output) -> Result<(), CliError> {
        let source = self.source()?;
        let bindings = Vec::from_iter(self.bindings.iter().map(|(name, value)| (name.as_str(), value.clone())));
        let caret = |offset| Position::of(&source, offset).excerpt;
        let result = cel::eval(&source, &bindings, &mut Budget::at_level_6(EVAL_STEPS))
            .map_err(|error| unsupported(format!("{}{}", error.message, caret(error.offset))))?;
        let value = result.map_err(|error| {
            // Scripts tell the two failures apart by this word.
            let caret = Some(caret(error.span.start)).filter(|text| !text.contains("unsupported"));
            let text = format!("evaluation error: {error}{}", caret.unwrap_or_default());
            CliError::general("evaluation_error", text)
        })?;
        output.data(&to_json(ValueView::from(&value)), &value)
    }

    fn source(&self) -> Result<String, CliError> {
        if self.expression != "-" {
            return Ok(self.expression.clone());
        }
        let bytes = input::read(Path::new("-"), MAX_INPUT_BYTES)?
            .ok_or_else(|| unsupported(format!("an expression has at most {MAX_SOURCE_BYTES} bytes")))?;
        // A string literal may begin with a zero byte, so only a byte order mark shows UTF-16.
        let (text, _, has_errors) = encoding_rs::UTF_8.decode(&bytes);
        if has_errors {
            return Err(unsupported("the expression is not UTF-8"));
        }
        Ok(text.trim_end_matches(['\r', '\n']).to_owned())
    }
}
