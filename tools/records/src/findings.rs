//! Diagnostics of the record reader: errors that reject the input, and notes and warnings that do not.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use quipu_ledger::display::quoted;

/// Why an input is rejected. [`RecordInput::error`](crate::RecordInput::error) adds the file's name.
#[derive(Debug)]
pub enum InputError {
    /// The operating system could not read it.
    Io(io::Error),
    /// Its content is wrong or ambiguous.
    Content {
        /// The line, from 1, unless the error concerns the whole input.
        line: Option<u64>,
        /// The rest of a sentence that begins with the line, or with the file's name.
        text: String,
        /// What the user can do about it.
        advice: String,
    },
}

/// An [`InputError`], and the input that it is in.
#[derive(Debug)]
pub struct FileError {
    /// The path, or "standard input".
    pub name: PathBuf,
    /// What is wrong.
    pub problem: InputError,
}

impl FileError {
    pub(super) fn new(name: &Path, problem: InputError) -> Self {
        let name = name.to_owned();
        Self { name, problem }
    }

    /// What the user can do about it. It is empty if the input could not be read.
    pub fn hint(&self) -> String {
        match &self.problem {
            InputError::Io(_) => String::new(),
            InputError::Content { advice, .. } => format!("nothing was sent; {advice}"),
        }
    }
}

impl Display for FileError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}: {}", self.name.display(), self.problem)
    }
}

impl InputError {
    /// An error in one line. `text` continues the sentence "line N ...".
    pub fn at(line: u64, text: impl Display) -> Self {
        Self::whole(text).in_line(line)
    }

    /// An error that concerns the whole input.
    pub fn whole(text: impl Display) -> Self {
        Self::Content { line: None, text: text.to_string(), advice: "correct the file".to_owned() }
    }

    /// Replaces the default hint, "correct the file".
    pub fn with_hint(mut self, hint: impl Display) -> Self {
        if let Self::Content { advice, .. } = &mut self {
            *advice = hint.to_string();
        }
        self
    }

    pub(super) const fn in_line(mut self, number: u64) -> Self {
        if let Self::Content { line, .. } = &mut self {
            *line = Some(number);
        }
        self
    }
}

/// An `InputError` passes through `Read` implementations inside an `io::Error`.
impl From<InputError> for io::Error {
    fn from(problem: InputError) -> Self {
        Self::other(problem)
    }
}

impl From<io::Error> for InputError {
    fn from(error: io::Error) -> Self {
        error.downcast().unwrap_or_else(Self::Io)
    }
}

impl Display for InputError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Io(error) => error.fmt(formatter),
            Self::Content { line: None, text, .. } => formatter.write_str(text),
            Self::Content { line: Some(line), text, .. } => write!(formatter, "line {line} {text}"),
        }
    }
}

impl std::error::Error for InputError {}

/// A list of names for a message.
pub(super) fn listed(names: impl Iterator<Item = impl AsRef<str>>) -> String {
    let mut shown: Vec<String> = names.take(21).map(|name| quoted(name.as_ref())).collect();
    if let Some(last) = shown.get_mut(20) {
        "...".clone_into(last);
    }
    shown.join(", ")
}

/// Notes on how the input was read, and warnings about likely mistakes. A warning that repeats on many lines is
/// reported once, with a count.
#[derive(Clone, Debug, Default)]
pub struct InputDiagnostics {
    notes: Vec<String>,
    warnings: Vec<String>,
    repeated: Vec<RepeatedWarning>,
}

#[derive(Clone, Debug)]
struct RepeatedWarning {
    text: &'static str,
    first_line: u64,
    more: u64,
}

impl InputDiagnostics {
    /// Adds a note.
    pub fn note(&mut self, text: impl Display) {
        self.notes.push(text.to_string());
    }

    /// Adds a warning.
    pub fn warn(&mut self, text: impl Display) {
        self.warnings.push(text.to_string());
    }

    /// Warns about a line. `text` continues the sentence "line N ...".
    pub fn warn_at(&mut self, line: u64, text: &'static str) {
        match self.repeated.iter_mut().find(|warning| warning.text == text) {
            Some(warning) => warning.more = warning.more.saturating_add(1),
            None => self.repeated.push(RepeatedWarning { text, first_line: line, more: 0 }),
        }
    }

    /// The notes, in the order in which they were added.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// The warnings, with those about lines last.
    pub fn warnings(&self) -> Vec<String> {
        let repeated = self.repeated.iter().map(|RepeatedWarning { text, first_line, more }| match more {
            0 => format!("line {first_line} {text}"),
            more => format!("line {first_line} (and {more} more) {text}"),
        });
        self.warnings.iter().cloned().chain(repeated).collect()
    }
}
