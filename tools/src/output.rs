//! Output of the command line: data goes to standard output as text or JSON, and everything else to standard error.
//!
//! Subcommands write through this module, except that `export` streams to standard output directly. In JSON, heights,
//! terms, counts and positions are strings, while measurements (seconds, rates, latencies) and process ids are numbers.
//! Hex has no `0x` prefix. A closed pipe never causes a panic. New commands pass a typed view to [`format::to_json`].

pub(crate) mod atomic_file;
pub(crate) mod describe;
pub(crate) mod format;
pub(crate) mod instructions;
pub(crate) mod intents;
pub(crate) mod json;
pub(crate) mod progress;
pub(crate) mod rules;
pub(crate) mod table;
pub(crate) mod text;
pub(crate) mod tolerance;
pub(crate) mod unoptimised;
mod warnings;

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use clap::ValueEnum;
use quipu_crypto::key_file::redact;
use quipu_records::InputDiagnostics;
use serde_json::{Value, json};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

use self::warnings::WARNINGS;
use crate::error::{CliError, ExitKind};

/// Output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// Machine-readable JSON.
    Json,
}

/// Standard output, unless an output file has gone there, which the result would corrupt.
fn result_stream() -> Box<dyn Write> {
    if atomic_file::has_taken_stdout() { Box::new(io::stderr().lock()) } else { Box::new(io::stdout().lock()) }
}

/// Writes a subcommand's output in the selected format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    format: OutputFormat,
    /// Whether [`Self::data`] writes a note instead of a result.
    is_step: bool,
}

impl Output {
    pub(crate) const fn new(format: OutputFormat) -> Self {
        Self { format, is_step: false }
    }

    /// The output for a subcommand that runs as a step of another one. Its result becomes a note.
    pub(crate) const fn as_notes(self) -> Self {
        Self { is_step: true, ..self }
    }

    pub(crate) fn is_json(self) -> bool {
        self.format == OutputFormat::Json
    }

    /// Writes the notes and warnings about an input.
    pub(crate) fn findings(self, findings: &InputDiagnostics) {
        for note in findings.notes() {
            self.note(format_args!("note: {note}"));
        }
        self.warn_all(findings.warnings());
    }

    /// Whether to draw progress bars: the format is text and standard error is a terminal.
    pub(crate) fn is_interactive(self) -> bool {
        !self.is_json() && io::stderr().is_terminal()
    }

    /// Writes the result: `json` on one line with the warnings so far, or `text`. A closed pipe is ignored, so that the
    /// exit code still reports the subcommand's result.
    pub(crate) fn data(self, json: &Value, text: impl Display) -> Result<(), CliError> {
        if self.is_step {
            self.note(text);
            return Ok(());
        }
        let written = if self.is_json() {
            let json = WARNINGS.lock().add_to(json);
            self.line(&json).inspect(|()| WARNINGS.lock().mark_printed(&json))
        } else {
            self.line(text)
        };
        match written {
            Err(failure) if failure.exit == ExitKind::Quiet => Ok(()),
            written => written,
        }
    }

    /// Like [`Self::data`], for a subcommand with side effects. If the write fails, the error starts with `effect`, so
    /// that the user knows that the work succeeded.
    pub(crate) fn done(self, json: &Value, text: impl Display, effect: impl Display) -> Result<(), CliError> {
        self.data(json, text)
            .map_err(|failure| CliError { message: format!("{effect}, but {}", failure.message), ..failure })
    }

    /// Writes one line of data.
    pub(crate) fn line(self, line: impl Display) -> Result<(), CliError> {
        let mut out = result_stream();
        writeln!(out, "{line}").and_then(|()| out.flush()).map_err(|error| stdout_error(&error))
    }

    /// Writes raw bytes of data.
    pub(crate) fn bytes(self, bytes: &[u8]) -> Result<(), CliError> {
        let mut out = result_stream();
        out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| stdout_error(&error))
    }

    /// Writes progress or a hint to standard error. Does nothing in JSON mode, so it is not for warnings.
    pub(crate) fn note(self, note: impl Display) {
        if !self.is_json() {
            // A failure to write a note must not stop the command.
            let _ = writeln!(io::stderr().lock(), "{note}");
        }
    }

    /// Reports a warning, once. Call it before [`Self::data`], so that in JSON the warning is a part of the result.
    pub(crate) fn warn(self, warning: impl Display) {
        let warning = warning.to_string();
        if !self.is_json() {
            if WARNINGS.lock().is_new(&warning) {
                self.note(format_args!("warning: {warning}"));
            }
            return;
        }
        WARNINGS.lock().hold(warning);
        if WARNINGS.lock().at_once {
            self.flush_warnings();
        }
    }

    /// Makes a command that runs until it is stopped write each warning immediately.
    pub(crate) fn warn_at_once(self) {
        WARNINGS.lock().at_once = true;
        self.flush_warnings();
    }

    /// Writes the warnings that no result has carried to standard error, as an object of their own.
    pub(crate) fn flush_warnings(self) {
        let held = std::mem::take(&mut WARNINGS.lock().held);
        if !held.is_empty() {
            let _ = writeln!(io::stderr().lock(), "{}", json!({"warnings": held}));
        }
    }

    /// Reports as warnings what the libraries of Quipu log at the levels `warn` and `error`.
    pub(crate) fn warn_of_logs(self) {
        let lines = tracing_subscriber::fmt::layer().with_writer(move || LogAsWarning(self));
        let lines = lines.without_time().with_level(false).with_target(false).with_ansi(false);
        let filter = Targets::new().with_target("quipu", LevelFilter::WARN);
        tracing_subscriber::registry().with(filter).with(lines).init();
    }

    pub(crate) fn warn_all(self, warnings: impl IntoIterator<Item: Display>) {
        warnings.into_iter().for_each(|warning| self.warn(warning));
    }

    /// The exit code for a usage error that has already been printed.
    pub(crate) fn usage_exit(self) -> ExitCode {
        ExitCode::from(exit_code(ExitKind::Usage))
    }

    /// Prints the error to standard error and returns its exit code.
    pub(crate) fn report_error(self, failure: &CliError) -> ExitCode {
        if failure.exit == ExitKind::Quiet {
            self.flush_warnings();
        } else {
            // Any error may quote an argument or a line that is a secret key by mistake.
            let failure =
                &failure.clone().with_message(redact::error(&failure.message)).hint(redact::keys(&failure.hint));
            let object = WARNINGS.lock().add_to(&error_object(failure)).into_owned();
            let mut err = io::stderr().lock();
            // If this write fails, the exit code still reports the error.
            let _ = if self.is_json() {
                writeln!(err, "{object}")
            } else if failure.hint.is_empty() {
                writeln!(err, "error: {}", failure.message)
            } else {
                writeln!(err, "error: {}\nhint: {}", failure.message, failure.hint)
            };
        }
        ExitCode::from(exit_code(failure.exit))
    }
}

/// Receives each log line in one write.
struct LogAsWarning(Output);

impl Write for LogAsWarning {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.warn(String::from_utf8_lossy(line).trim());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The error for a failed write to standard output. A closed pipe ends the program silently with exit code 0.
pub(crate) fn stdout_error(error: &io::Error) -> CliError {
    match error.kind() {
        io::ErrorKind::BrokenPipe => CliError::new(ExitKind::Quiet, "closed", "the output pipe was closed"),
        _ => CliError::general("io", format!("standard output cannot be written: {error}")),
    }
}

/// The numeric exit code.
const fn exit_code(exit: ExitKind) -> u8 {
    match exit {
        ExitKind::Quiet => 0,
        ExitKind::Failure => 1,
        ExitKind::Usage => 2,
        ExitKind::Verification => 3,
        ExitKind::NotFound => 4,
        ExitKind::Unavailable => 5,
        ExitKind::Rejected => 6,
        ExitKind::UpgradeNeeded => 7,
    }
}

fn error_object(failure: &CliError) -> Value {
    let hint = (!failure.hint.is_empty()).then_some(&failure.hint);
    let error = json!({"code": failure.code, "message": failure.message, "hint": hint});
    json!({"error": json::with_detail(error, failure.detail, failure.rule.as_deref())})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_one_object() {
        let failure = CliError::new(ExitKind::NotFound, "not_found", "no \"x\"").hint("look elsewhere");
        insta::assert_snapshot!(
            error_object(&failure),
            @r#"{"error":{"code":"not_found","hint":"look elsewhere","message":"no \"x\""}}"#
        );
        let bare = CliError::usage("nothing");
        insta::assert_snapshot!(error_object(&bare), @r#"{"error":{"code":"usage","hint":null,"message":"nothing"}}"#);
    }
}
