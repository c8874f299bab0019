//! Harness that runs the `quipu` binary and captures its output.
#![allow(dead_code, reason = "each file takes what it needs")]
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "test code: a panic is a finding"
)]

pub(crate) mod agent;
mod background;
pub(crate) mod bursts;
pub(crate) mod daemon;
pub(crate) mod folder;
pub(crate) mod founding;
pub(crate) mod network;
pub(crate) mod web;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

/// The exit code and output of a finished command.
pub(crate) struct CommandOutput {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl From<Output> for CommandOutput {
    fn from(output: Output) -> Self {
        let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        let code = output.status.code();
        Self { code, out, err }
    }
}

impl CommandOutput {
    #[track_caller]
    pub(crate) fn expect(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "stdout: {}\nstderr: {}", self.out, self.err);
        self
    }

    /// Checks the exit code and the code of the error object. Returns the error's message.
    #[track_caller]
    pub(crate) fn fails(self, exit: i32, code: &str) -> String {
        let (found, message) = self.expect(exit).error();
        assert_eq!(found, code, "{message}");
        message
    }

    /// Checks the exit code, and that standard error contains `part`.
    #[track_caller]
    pub(crate) fn complains(self, exit: i32, part: &str) {
        assert_has(&self.expect(exit).err, part);
    }

    /// Standard output as one object.
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        assert_eq!(self.out.lines().count(), 1, "not one line: {}\nstderr: {}", self.out, self.err);
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {}", self.out))
    }

    /// The error object in the last line of standard error.
    #[track_caller]
    pub(crate) fn error_object(&self) -> Value {
        let line = self.err.lines().last().unwrap_or_default();
        let mut parsed: Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        parsed["error"].take()
    }

    /// The code and the message of the error object.
    #[track_caller]
    pub(crate) fn error(&self) -> (String, String) {
        let error = self.error_object();
        (text(&error["code"]), text(&error["message"]))
    }
}

#[track_caller]
pub(crate) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("not text: {value}")).to_owned()
}

/// A number that the output gives as text.
#[track_caller]
pub(crate) fn number(value: &Value) -> u64 {
    text(value).parse().unwrap()
}

/// Access to a JSON array of objects.
pub(crate) trait Rows {
    fn rows(&self) -> &Vec<Value>;

    /// The text of one field in each object.
    #[track_caller]
    fn column(&self, field: &str) -> Vec<String> {
        self.rows().iter().map(|row| text(&row[field])).collect()
    }

    /// The first object whose `field` has this text.
    #[track_caller]
    fn row(&self, field: &str, value: &str) -> &Value {
        let found = self.rows().iter().find(|row| row[field] == value);
        found.unwrap_or_else(|| panic!("no {field} is {value}: {:?}", self.rows()))
    }
}

impl Rows for Value {
    #[track_caller]
    fn rows(&self) -> &Vec<Value> {
        self.as_array().unwrap_or_else(|| panic!("not an array: {self}"))
    }
}

#[track_caller]
pub(crate) fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}

/// Splits a command line at spaces.
pub(crate) fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Builds a `quipu` command that runs in `dir`, without the environment variables that select a network or key.
pub(crate) fn command(dir: &Path, words: &[impl AsRef<OsStr>]) -> Command {
    let mut command = Command::new(quipu_testkit::cli_program());
    for name in [
        "QUIPU_NETWORK",
        "QUIPU_KEY",
        "QUIPU_OUTPUT",
        "QUIPU_PASSPHRASE",
        "QUIPU_NODE_BIN",
        "QUIPU_CONNECT_KEY",
        "QUIPU_TCP_ROUTES",
        "SSH_AUTH_SOCK",
    ] {
        command.env_remove(name);
    }
    command.env("XDG_CACHE_HOME", dir.join(".cache"));
    command.args(words).current_dir(dir).stdin(Stdio::null());
    command
}

/// Runs `quipu` with `words`.
pub(crate) fn quipu(dir: &Path, words: &[impl AsRef<OsStr>]) -> CommandOutput {
    said(&mut command(dir, words))
}

pub(crate) fn said(command: &mut Command) -> CommandOutput {
    command.output().unwrap().into()
}

/// The same with `--output json`.
pub(crate) fn quipu_json(dir: &Path, words: &[&str]) -> CommandOutput {
    quipu(dir, &[&["--output", "json"], words].concat())
}

/// The daemon.
pub(crate) fn node_program() -> PathBuf {
    quipu_testkit::node_program().into()
}
