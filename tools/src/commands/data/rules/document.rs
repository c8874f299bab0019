//! Reads the values of a TOML document with their positions, so that each error can point into the file.
//!
//! Serde is not used, because it would round decimal numbers to binary floating point.

use std::fmt::Display;

use quipu_genesis::syntax::TextPosition;
use ratatui::text::Span;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::commands::governance::reconfigure::printable;
use crate::output::describe::quoted;

/// Characters of a line that are shown on each side of an error.
const EXCERPT_CHARS: usize = 100;

pub(super) type Node<'t> = Spanned<DeValue<'t>>;

/// What is wrong with a document, and at which byte.
#[derive(Debug)]
pub(super) struct Problem {
    pub(super) offset: usize,
    pub(super) message: String,
}

pub(super) fn problem<T>(at: &Spanned<T>, message: impl Display) -> Problem {
    Problem { offset: at.span().start, message: message.to_string() }
}

/// A place in a text. Lines and columns count from 1.
pub(super) struct Position {
    pub(super) line: usize,
    pub(super) column: usize,
    /// The line and a caret below the place, each after a line feed. Safe to print.
    pub(super) excerpt: String,
}

impl Position {
    pub(super) fn of(text: &str, offset: usize) -> Self {
        let at = TextPosition::of(text, offset);
        let shown = |text: &str, skipped| {
            printable(&String::from_iter(text.chars().skip(skipped).take(EXCERPT_CHARS)).replace('\t', " "))
        };
        let line = at.line;
        let column = at.column;
        let skipped = at.before.chars().count().saturating_sub(EXCERPT_CHARS);
        let left = format!("{line:>4} | {}", shown(at.before, skipped));
        let right = shown(at.after, 0);
        let indent = Span::raw(&left).width();
        let excerpt = format!("\n{left}{right}\n{:indent$}^", "");
        Self { line, column, excerpt }
    }
}

/// A table that has only known fields.
pub(super) struct Fields<'t>(&'t Node<'t>);

impl<'t> Fields<'t> {
    pub(super) fn of(node: &'t Node<'t>, known: &[&str]) -> Result<Self, Problem> {
        let Some(key) = table(node)?.keys().find(|key| !known.contains(&key.get_ref().as_ref())) else {
            return Ok(Self(node));
        };
        let name = quoted(key.get_ref().as_bytes());
        Err(problem(key, format!("unknown field {name}; expected {}", known.join(", "))))
    }

    pub(super) fn get(&self, name: &str) -> Option<&'t Node<'t>> {
        self.0.get_ref().get(name)
    }

    pub(super) fn required(&self, name: &str) -> Result<&'t Node<'t>, Problem> {
        self.get(name).ok_or_else(|| problem(self.0, format!("the field `{name}` is missing")))
    }

    pub(super) fn optional<T>(
        &self,
        name: &str,
        read: fn(&'t Node<'t>) -> Result<T, Problem>,
    ) -> Result<Option<T>, Problem> {
        self.get(name).map(read).transpose()
    }
}

pub(super) fn table<'t>(node: &'t Node<'t>) -> Result<&'t DeTable<'t>, Problem> {
    node.get_ref().as_table().ok_or_else(|| problem(node, "expected a table, such as [rule.NAME] or { field = value }"))
}

pub(super) fn array<'t>(node: &'t Node<'t>) -> Result<&'t [Node<'t>], Problem> {
    let items = node.get_ref().as_array().map(AsRef::as_ref);
    items.ok_or_else(|| problem(node, "expected a list, such as [\"a\", \"b\"] or [[test]]"))
}

pub(super) fn string(node: &Node<'_>) -> Result<String, Problem> {
    let text = node.get_ref().as_str().map(str::to_owned);
    text.ok_or_else(|| problem(node, "expected a string in quotes"))
}

/// A string, or `{ hex = "00ff" }`.
pub(super) fn bytes(node: &Node<'_>) -> Result<Vec<u8>, Problem> {
    if !node.get_ref().is_table() {
        return string(node).map(String::into_bytes);
    }
    let digits = Fields::of(node, &["hex"])?.required("hex")?;
    hex::decode(string(digits)?).map_err(|error| problem(digits, format!("this is not hex: {error}")))
}

/// The value as JSON text, with exact numbers. The TOML parser limits the depth.
pub(super) fn json(node: &Node<'_>) -> Result<String, Problem> {
    let quote = |text: &str| serde_json::Value::from(text).to_string();
    let join = |items: Result<Vec<String>, Problem>| items.map(|items| items.join(","));
    Ok(match node.get_ref() {
        DeValue::String(text) => quote(text),
        DeValue::Datetime(time) => quote(&time.to_string()),
        DeValue::Boolean(value) => value.to_string(),
        DeValue::Integer(number) => {
            i128::from_str_radix(number.as_str(), number.radix()).map_err(|error| problem(node, error))?.to_string()
        }
        DeValue::Float(number) if number.as_str().contains('n') => return Err(problem(node, "JSON has no inf or nan")),
        DeValue::Float(number) => number.as_str().trim_start_matches('+').to_owned(),
        DeValue::Array(items) => format!("[{}]", join(items.iter().map(json).collect())?),
        DeValue::Table(fields) => {
            let fields = fields.iter().map(|(name, value)| Ok(format!("{}:{}", quote(name.get_ref()), json(value)?)));
            format!("{{{}}}", join(fields.collect())?)
        }
    })
}

/// Where byte `offset` of the string `node` is written in `text`, past the quotes and escapes before it.
pub(super) fn offset_in_string(text: &str, node: &Node<'_>, offset: usize) -> Option<usize> {
    let literal = text.get(node.span())?;
    let mut rest = match literal.split_at_checked(3) {
        Some(("\"\"\"" | "'''", rest)) => rest.strip_prefix('\n').unwrap_or(rest),
        _ => literal.get(1..)?,
    };
    let mut before = node.get_ref().as_str()?.get(..offset)?.chars();
    loop {
        let escaped = rest.strip_prefix('\\').filter(|_| literal.starts_with('"'));
        let length = match escaped.and_then(|escaped| escaped.chars().next()) {
            // A backslash at the end of a line stands for nothing.
            Some(' ' | '\t' | '\n') => {
                rest = escaped?.trim_ascii_start();
                continue;
            }
            Some('x') => 4,
            Some('u') => 6,
            Some('U') => 10,
            Some(_) => 2,
            None => rest.chars().next()?.len_utf8(),
        };
        if before.next().is_none() {
            return node.span().end.checked_sub(rest.len());
        }
        rest = rest.get(length..)?;
    }
}
