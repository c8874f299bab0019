//! The errors of compiling, of reading JSON and of evaluating. Their wording is not part of consensus.

use std::fmt;
use std::ops::Range;

use super::value::Type;

/// Why an expression does not compile, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CompileError {
    /// The position in the source, in bytes. It is a character boundary, possibly the end.
    pub offset: usize,
    /// The line of that position, from 1.
    pub line: usize,
    /// The column of that position, in characters from 1.
    pub column: usize,
    /// What is wrong. It contains no control characters.
    pub message: String,
}

impl CompileError {
    #[cold]
    pub(super) fn new(source: &str, offset: usize, message: impl Into<String>) -> Self {
        let (before, _) = source.split_at(source.floor_char_boundary(offset));
        let column = before.chars().rev().take_while(|&c| c != '\n').count().saturating_add(1);
        Self { offset: before.len(), line: before.split('\n').count(), column, message: message.into() }
    }
}

impl fmt::Display for CompileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (line {}, column {})", self.message, self.line, self.column)
    }
}

impl std::error::Error for CompileError {}

/// Why bytes are not valid JSON for a rule, and where.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JsonError {
    pub(super) reason: &'static str,
    pub(super) offset: usize,
}

impl fmt::Display for JsonError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at byte {}", self.reason, self.offset)
    }
}

impl std::error::Error for JsonError {}

/// Why an evaluation gave no value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Error {
    /// The class of the error, which is part of consensus.
    pub kind: ErrorKind,
    /// The bytes of the source that hold the failing part.
    pub span: Range<usize>,
    /// What went wrong. It quotes neither the source nor a value, so show the span with it.
    pub message: String,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

/// The class of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// An ordinary error, such as a missing field. Only this class is ignored if another operand decides the result, as
    /// in `error || true`.
    Evaluation,
    /// The budget is exhausted.
    Budget,
    /// `get` or `raw` asked for a key that the transaction does not name.
    UndeclaredRead,
    /// The host failed. This is no verdict on the transaction.
    Fatal,
}

/// An [`Error`] that needs no allocation, because an expression can raise and ignore one at every other step.
#[derive(Clone, Copy)]
pub(super) enum Fault {
    Invalid(&'static str),
    /// What was needed, and the type that was found.
    Expected(&'static str, Type),
    /// The operation is not defined for operands of these types.
    Operands(Type, Type),
    Json(JsonError),
    Budget,
    UndeclaredRead,
    Fatal,
}

impl Fault {
    pub(super) fn kind(&self) -> ErrorKind {
        match self {
            Self::Invalid(_) | Self::Expected(..) | Self::Operands(..) | Self::Json(_) => ErrorKind::Evaluation,
            Self::Budget => ErrorKind::Budget,
            Self::UndeclaredRead => ErrorKind::UndeclaredRead,
            Self::Fatal => ErrorKind::Fatal,
        }
    }

    pub(super) fn message(self) -> String {
        let name = |found: Type| if found == Type::Null { "null" } else { found.name() };
        match self {
            Self::Invalid(reason) => reason.into(),
            Self::Expected(needed, found) => format!("expected {needed}, found {}", name(found)),
            Self::Operands(a, b) => format!("the operation is not defined for {} and {}", name(a), name(b)),
            Self::Json(error) => format!("the value is not valid JSON: {error}"),
            Self::Budget => format!("{BUDGET_TEXT}; use a simpler check or smaller values"),
            Self::UndeclaredRead => "the transaction does not name the key that is read; add a `require` for it".into(),
            Self::Fatal => "a stored value could not be read".into(),
        }
    }
}

/// The [code](error_code) of an evaluation that has run out of steps.
pub const BUDGET_EXHAUSTED: &str = "budget_exhausted";
/// Clients of release 0.5 match this text, so it must not change.
const BUDGET_TEXT: &str = "the budget of steps is exhausted";

/// The stable code for the text of an [`Error`], if it has one.
#[must_use]
pub fn error_code(text: &str) -> Option<&'static str> {
    text.contains(BUDGET_TEXT).then_some(BUDGET_EXHAUSTED)
}
