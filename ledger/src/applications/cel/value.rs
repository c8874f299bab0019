//! Values as callers see them: owned trees. During evaluation, they live in the heap instead.

use std::fmt;

use super::decimal::Decimal;

/// An input or result of an expression. It displays as CEL text, with unprintable characters escaped.
///
/// Its `==` is structural. Unlike the language's, it distinguishes the int 2 from the decimal 2.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are named after the language's types")]
pub enum Value {
    Null,
    Bool(bool),
    Int(i64),
    Decimal(Decimal),
    String(String),
    Bytes(Vec<u8>),
    List(Vec<Value>),
    /// Keys and their values. A result has them in key order, and an input may have any order.
    Map(Vec<(Value, Value)>),
    Type(Type),
}

impl Value {
    /// A map with string keys.
    pub fn record(fields: impl IntoIterator<Item = (&'static str, Value)>) -> Self {
        Self::Map(fields.into_iter().map(|(name, value)| (name.into(), value)).collect())
    }

    /// What the function `type` gives for this value.
    pub fn type_of(&self) -> Type {
        match self {
            Self::Null => Type::Null,
            Self::Bool(_) => Type::Bool,
            Self::Int(_) => Type::Int,
            Self::Decimal(_) => Type::Decimal,
            Self::String(_) => Type::String,
            Self::Bytes(_) => Type::Bytes,
            Self::List(_) => Type::List,
            Self::Map(_) => Type::Map,
            Self::Type(_) => Type::Type,
        }
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::String(text.into())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::String(text)
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |value| fmt::from_fn(move |f| <Self as fmt::Display>::fmt(value, f));
        match self {
            Self::Null => f.write_str("null"),
            Self::Bool(value) => write!(f, "{value}"),
            Self::Int(value) => write!(f, "{value}"),
            Self::Decimal(value) => write!(f, "decimal('{value}')"),
            Self::String(text) => write!(f, "'{}'", fmt::from_fn(|f| text.chars().try_for_each(|c| escape(c, f)))),
            Self::Bytes(bytes) => write!(f, "b'{}'", bytes.escape_ascii()),
            Self::List(items) => f.debug_list().entries(items.iter().map(shown)).finish(),
            Self::Map(entries) => f.debug_map().entries(entries.iter().map(|(k, v)| (shown(k), shown(v)))).finish(),
            Self::Type(value) => f.write_str(value.name()),
        }
    }
}

fn escape(c: char, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match c {
        '\\' | '\'' | '\n' | '\r' | '\t' => write!(f, "{}", c.escape_debug()),
        _ if c == '"' || c.escape_debug().len() == 1 => write!(f, "{c}"),
        ..='\u{ffff}' => write!(f, "\\u{:04x}", u32::from(c)),
        _ => write!(f, "\\U{:08x}", u32::from(c)),
    }
}

/// The type of a [`Value`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "the variants are named after the language's types")]
#[repr(u64)] // for the layout of `heap::Cell`
pub enum Type {
    // The order of `Bool`, `Int` and `String` is the order of a map's keys.
    Null,
    Bool,
    Int,
    Decimal,
    String,
    Bytes,
    List,
    Map,
    Type,
}

impl Type {
    /// The name of the type in an expression.
    pub fn name(self) -> &'static str {
        match self {
            Self::Null => "null_type",
            Self::Bool => "bool",
            Self::Int => "int",
            Self::Decimal => "decimal",
            Self::String => "string",
            Self::Bytes => "bytes",
            Self::List => "list",
            Self::Map => "map",
            Self::Type => "type",
        }
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        [Self::Null, Self::Bool, Self::Int, Self::Decimal, Self::String, Self::Bytes, Self::List, Self::Map, Self::Type]
            .into_iter()
            .find(|candidate| candidate.name() == name)
    }
}
