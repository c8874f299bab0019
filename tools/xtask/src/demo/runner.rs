//! Runs the demo's commands and prints them with their output.
//!
//! Every `quipu` command has a timeout. Its output goes to a temporary file, because a node that it starts would keep a
//! pipe open.

use std::cell::Cell;
use std::fs::File;
use std::io::{BufRead, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use quipu_testkit::Process;
use serde_json::Value;

use super::{nodes, text};
use crate::command;

/// The number of output lines that are printed for each command.
const MAX_LINES: usize = 24;
/// How long one command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone)]
pub(crate) struct Runner {
    root: PathBuf,
    quipu: PathBuf,
    network: String,
    heading: Cell<u32>,
}

/// A command that runs in the background. Dropping this kills it.
pub(super) struct BackgroundCommand {
    process: Process,
    output: File,
    command_line: String,
}

impl Runner {
    pub(crate) fn new(root: &Path, programs: &Path, folder: &Path) -> Self {
        Runner {
            root: root.to_owned(),
            quipu: programs.join("quipu"),
            network: folder.join("network").display().to_string(),
            heading: Cell::new(0),
        }
    }

    /// A runner for another network, in the folder `name` beside this one's.
    pub(super) fn with_network(&self, name: &str) -> Self {
        Runner { network: Path::new(&self.network).with_file_name(name).display().to_string(), ..self.clone() }
    }

    pub(crate) fn heading(&self, title: &str) {
        self.heading.set(self.heading.get().saturating_add(1));
        println!("\n== {}. {title}", self.heading.get());
    }

    /// The folder of the network.
    pub(crate) fn network(&self) -> &str {
        &self.network
    }

    pub(crate) fn in_network(&self, path: &str) -> String {
        format!("{}/{path}", self.network)
    }

    fn variables(&self) -> [(&'static str, String); 2] {
        [("QUIPU_NETWORK", self.network.clone()), ("QUIPU_KEY", self.in_network("client.key"))]
    }

    /// The shell lines that a user needs before the commands.
    pub(super) fn exports(&self) -> Vec<String> {
        let programs = self.quipu.parent().unwrap_or(Path::new(".")).to_string_lossy();
        let path = format!("export PATH={}:\"$PATH\"", command::shell_quote(&programs));
        let others = self.variables().map(|(name, value)| format!("export {name}={}", command::shell_quote(&value)));
        std::iter::once(path).chain(others).collect()
    }

    fn quipu(&self, arguments: &[&str]) -> Command {
        let mut quipu = Command::new(&self.quipu);
        quipu.args(arguments).envs(self.variables()).current_dir(&self.root);
        quipu
    }

    /// Runs `quipu`, shows command and output, and expects success.
    pub(crate) fn show(&self, arguments: &[&str]) -> anyhow::Result<()> {
        self.show_failing(arguments, 0)
    }

    /// Runs `quipu`, shows command and output, and expects an exit code.
    pub(super) fn show_failing(&self, arguments: &[&str], code: i32) -> anyhow::Result<()> {
        self.show_failing_either(arguments, code, code)
    }

    /// Like [`Self::show_failing`], but also accepts the exit code `other`.
    pub(super) fn show_failing_either(&self, arguments: &[&str], code: i32, other: i32) -> anyhow::Result<()> {
        let running = self.spawn(arguments)?;
        let (exit, output) = running.finish()?;
        print!("{output}");
        let code = if exit == Some(other) { other } else { code };
        expect_exit(&format!("quipu {}", arguments.join(" ")), exit, code)
    }

    /// Prints and runs a program other than `quipu`.
    pub(super) fn shell(&self, words: &[&str]) -> anyhow::Result<()> {
        let (program, arguments) = words.split_first().context("the command is empty")?;
        let mut command = Command::new(program);
        println!("$ {}", command::display(command.args(arguments)));
        ensure!(command::succeeds(&mut command)?, "`{}` failed", words.join(" "));
        Ok(())
    }

    /// Sends SIGKILL to a process.
    pub(super) fn kill(&self, pid: u64) -> anyhow::Result<()> {
        // Use the shell's built-in `kill`, because not every machine has the program.
        let command = format!("kill -9 {pid}");
        println!("$ {command}");
        ensure!(command::succeeds(Command::new("sh").args(["-c", &command]))?, "`{command}` failed");
        Ok(())
    }

    /// Prints a `quipu` command and starts it in the background.
    pub(super) fn spawn(&self, arguments: &[&str]) -> anyhow::Result<BackgroundCommand> {
        let mut quipu = self.quipu(arguments);
        println!("$ {}", command::display(&quipu));
        let output = tempfile::tempfile()?;
        quipu.stdout(output.try_clone()?).stderr(output.try_clone()?);
        Ok(BackgroundCommand {
            process: self.start(&mut quipu)?,
            output,
            command_line: format!("quipu {}", arguments.join(" ")),
        })
    }

    fn start(&self, quipu: &mut Command) -> anyhow::Result<Process> {
        let child = quipu.stdin(Stdio::null()).spawn().map(Process::adopt);
        child.with_context(|| format!("cannot start {}", self.quipu.display()))
    }

    /// Runs `quipu` without printing anything, and returns its JSON output.
    pub(super) fn json(&self, arguments: &[&str]) -> anyhow::Result<Value> {
        self.json_failing(arguments, 0)
    }

    pub(super) fn json_failing(&self, arguments: &[&str], code: i32) -> anyhow::Result<Value> {
        let mut quipu = self.quipu(arguments);
        quipu.args(["--output", "json"]);
        let mut output = tempfile::tempfile()?;
        let mut errors = tempfile::tempfile()?;
        quipu.stdout(output.try_clone()?).stderr(errors.try_clone()?);
        let command_line = command::display(&quipu);
        let exit = wait(&self.start(&mut quipu)?, &command_line)?;
        let output = read_all(&mut output)?;
        let errors = read_all(&mut errors)?;
        expect_exit(&command_line, exit, code).with_context(|| errors.clone())?;
        serde_json::from_str(&output).with_context(|| format!("`{command_line}` printed no JSON: {output}{errors}"))
    }

    /// The greatest height that a running node knows.
    pub(super) fn height(&self) -> anyhow::Result<u64> {
        let status = self.json(&["network", "status"])?;
        let heights = nodes(&status).filter_map(|node| text(node, "/height").ok()?.parse().ok());
        Ok(heights.max().unwrap_or(0))
    }

    pub(super) fn wait_until(&self, what: &str, is_done: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
        command::wait_until(what, COMMAND_TIMEOUT, Duration::from_millis(20), is_done)
    }

    /// Returns the last record of `file` in which `field` equals `value`.
    pub(super) fn last_record(&self, file: &str, field: &str, value: &str) -> anyhow::Result<Value> {
        let records = self.records(file)?;
        let last = records.into_iter().rfind(|record| record.get(field).and_then(Value::as_str) == Some(value));
        last.with_context(|| format!("{file} has no record whose {field} is {value}"))
    }

    /// Returns a unique string from each record of `files`.
    pub(super) fn needles(&self, files: &[&str]) -> anyhow::Result<Vec<String>> {
        let mut needles = Vec::new();
        for file in files {
            needles.extend(self.records(file)?.iter().filter_map(|record| text(record, "/sha256").ok()));
        }
        Ok(needles)
    }

    pub(super) fn records(&self, file: &str) -> anyhow::Result<Vec<Value>> {
        let lines = std::io::BufReader::new(File::open(self.root.join(file))?).lines();
        lines.map(|line| Ok(serde_json::from_str(&line?)?)).collect()
    }

    /// Writes `times` copies of `files` into one file, and returns its path.
    pub(super) fn write_repeated(&self, files: &[&str], times: usize) -> anyhow::Result<String> {
        let mut once = Vec::new();
        for file in files {
            once.extend(std::fs::read(self.root.join(file))?);
        }
        let path = self.in_network("many.ndjson");
        let mut many = File::create(&path)?;
        for _ in 0..times {
            many.write_all(&once)?;
        }
        Ok(path)
    }
}

impl BackgroundCommand {
    pub(super) fn is_running(&self) -> bool {
        self.process.exit_status().is_none()
    }

    /// Waits for the command to succeed, and returns its output.
    pub(super) fn expect_success(self) -> anyhow::Result<String> {
        let command_line = self.command_line.clone();
        let (exit, output) = self.finish()?;
        expect_exit(&command_line, exit, 0).with_context(|| output.clone())?;
        Ok(output)
    }

    fn finish(mut self) -> anyhow::Result<(Option<i32>, String)> {
        let exit = wait(&self.process, &self.command_line)?;
        Ok((exit, truncate(&read_all(&mut self.output)?)))
    }
}

fn expect_exit(command_line: &str, exit: Option<i32>, code: i32) -> anyhow::Result<()> {
    let exit = exit.with_context(|| format!("`{command_line}` was killed by a signal"))?;
    ensure!(exit == code, "`{command_line}` should exit with {code}, but exits with {exit}");
    Ok(())
}

/// Waits for a command's exit code, for at most [`COMMAND_TIMEOUT`].
fn wait(process: &Process, command_line: &str) -> anyhow::Result<Option<i32>> {
    let what = format!("`{command_line}` ends");
    let has_ended = || Ok(process.exit_status().is_some());
    command::wait_until(&what, COMMAND_TIMEOUT, Duration::from_millis(5), has_ended)?;
    Ok(process.wait_for_exit().code())
}

fn read_all(file: &mut File) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The first lines of an output, and how many more there are.
fn truncate(output: &str) -> String {
    let mut lines: Vec<String> = output.lines().take(MAX_LINES).map(str::to_owned).collect();
    let rest = output.lines().count().saturating_sub(MAX_LINES);
    if rest > 0 {
        lines.push(format!("... ({rest} more lines)"));
    }
    lines.into_iter().map(|line| line + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_output_is_shortened() {
        assert_eq!(truncate("a\nb\n"), "a\nb\n");
        let long = truncate(&"line\n".repeat(MAX_LINES + 3));
        assert_eq!(long.lines().count(), MAX_LINES + 1);
        assert!(long.ends_with("... (3 more lines)\n"));
    }

    #[test]
    fn commands_are_awaited_and_their_exit_is_checked() {
        let folder = tempfile::tempdir().unwrap();
        let script = "#!/bin/sh\necho '{\"a\": \"1\"}'\nexit ${1#exit}\n";
        crate::setup::write_script(&folder.path().join("quipu"), script).unwrap();
        let runner = Runner::new(folder.path(), folder.path(), folder.path());
        assert_eq!(text(&runner.json(&["exit0"]).unwrap(), "/a").unwrap(), "1");
        assert!(runner.json_failing(&["exit3"], 3).is_ok());
        let error = runner.show(&["exit3"]).unwrap_err();
        assert_eq!(error.to_string(), "`quipu exit3` should exit with 0, but exits with 3");
        let running = runner.spawn(&["exit0"]).unwrap();
        assert!(running.expect_success().unwrap().contains("\"a\""));
    }
}
