//! Helpers for running other programs: cargo, git, short queries, and long commands whose output is shown and captured.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

/// Environment variables for a command.
pub(crate) type Environment = BTreeMap<String, String>;

/// Returns a cargo command that runs in `root` with `variables` added to the environment.
pub(crate) fn cargo(root: &Path, variables: &Environment) -> Command {
    let mut command = quipu_testkit::cargo(root);
    command.envs(variables);
    command
}

/// Returns a cargo command that builds and runs an example. The caller adds the example's arguments.
pub(crate) fn example(root: &Path, package: &str, name: &str) -> Command {
    let mut command = quipu_testkit::cargo(root);
    command.args(["run", "--release", "--package", package, "--example", name, "--"]);
    command
}

/// Runs `cargo tree` with `arguments`, and returns its output with one unindented package on each line.
pub(crate) fn cargo_tree(root: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    let mut tree = quipu_testkit::cargo(root);
    stdout(tree.args(["tree", "--locked", "--prefix", "none"]).args(arguments))
}

/// Runs a command that must succeed, and returns its standard output.
pub(crate) fn stdout(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot start `{}`", display(command)))?;
    ensure!(output.status.success(), "`{}` failed; see above", display(command));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a program and returns its trimmed standard output, or `None` if it is missing, fails or prints nothing.
pub(crate) fn output_of<I: AsRef<OsStr>>(program: &str, arguments: impl IntoIterator<Item = I>) -> Option<String> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    (output.status.success() && !text.is_empty()).then_some(text)
}

/// The standard output of git in `root`, as [`output_of`] returns it.
pub(crate) fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    let folder = [OsStr::new("-C"), root.as_os_str()];
    output_of("git", folder.into_iter().chain(arguments.iter().map(OsStr::new)))
}

/// Every file of the checkout that git tracks or would add, relative to `root`.
pub(crate) fn git_files(root: &Path) -> anyhow::Result<Vec<String>> {
    let arguments = ["ls-files", "-z", "--cached", "--others", "--exclude-standard", "--deduplicate"];
    let list = git(root, &arguments).context("`git ls-files` lists no files; the checks need a git checkout")?;
    // A file that is deleted but not yet committed is still listed.
    Ok(list.split('\0').filter(|path| root.join(path).is_file()).map(str::to_owned).collect())
}

/// Prints and runs a command that must succeed.
pub(crate) fn run(command: &mut Command) -> anyhow::Result<()> {
    println!("$ {}", display(command));
    ensure!(succeeds(command)?, "`{}` failed; see above", display(command));
    Ok(())
}

/// Starts a command at the lowest CPU priority, and discards its output.
pub(crate) fn spawn_in_background(mut command: Command) -> anyhow::Result<Child> {
    println!("$ {} &", display(&command));
    let starter = std::thread::spawn(move || {
        // On Linux this affects only this thread and what it starts. If it fails, the command merely takes more CPU.
        let _ = rustix::process::nice(19);
        command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()
    });
    Ok(starter.join().ok().context("the thread that starts the command panicked")??)
}

/// Formats a command as a user would type it.
pub(crate) fn display(command: &Command) -> String {
    let program = Path::new(command.get_program()).file_name().unwrap_or(command.get_program());
    let words = std::iter::once(program).chain(command.get_args());
    words.map(|word| shell_quote(&word.to_string_lossy())).collect::<Vec<_>>().join(" ")
}

/// Quotes a word for a POSIX shell, if it needs quoting.
pub(crate) fn shell_quote(word: &str) -> String {
    let plain = |character: char| character.is_alphanumeric() || "-_=./:,+@%".contains(character);
    if !word.is_empty() && word.chars().all(plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// Runs a command to completion, and returns whether it succeeded.
pub(crate) fn succeeds(command: &mut Command) -> anyhow::Result<bool> {
    let status = command.status().with_context(|| format!("cannot start `{}`", display(command)))?;
    Ok(status.success())
}

/// Runs a command, printing its standard output and standard error as they arrive. Returns whether it succeeded, and
/// the lines of both streams.
pub(crate) fn run_captured(command: &mut Command) -> anyhow::Result<(bool, Vec<String>)> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("cannot start `{}`", display(command)))?;
    let output = child.stdout.take().context("standard output is not piped")?;
    let errors = child.stderr.take().context("standard error is not piped")?;
    let reader = std::thread::spawn(move || echo_lines(errors));
    let mut lines = echo_lines(output);
    lines.extend(reader.join().unwrap_or_default());
    Ok((child.wait()?.success(), lines))
}

/// Calls `is_done` every `interval` until it returns true. Fails if it fails, or after `timeout`.
pub(crate) fn wait_until(
    what: &str,
    timeout: Duration,
    interval: Duration,
    mut is_done: impl FnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let started = Instant::now();
    while !is_done()? {
        ensure!(started.elapsed() < timeout, "timed out after {timeout:?} waiting until {what}");
        std::thread::sleep(interval);
    }
    Ok(())
}

fn echo_lines(from: impl Read) -> Vec<String> {
    let mut lines = Vec::new();
    let mut from = BufReader::new(from);
    let mut line = Vec::new();
    while from.read_until(b'\n', &mut line).is_ok_and(|read| read > 0) {
        // Keep reading even if our own standard output is closed.
        let _ = std::io::stdout().write_all(&line);
        lines.push(String::from_utf8_lossy(&line).trim_end().to_owned());
        line.clear();
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_shown_as_it_can_be_typed() {
        let mut command = Command::new("/usr/bin/git");
        command.args(["commit", "-m", "it's done", ""]);
        assert_eq!(display(&command), r"git commit -m 'it'\''s done' ''");
    }

    #[test]
    fn output_is_passed_on_and_kept() {
        let (ok, mut lines) = run_captured(Command::new("sh").args(["-c", "echo one; echo two >&2; exit 3"])).unwrap();
        lines.sort();
        assert!(!ok);
        assert_eq!(lines, ["one", "two"]);
    }

    #[test]
    fn a_missing_or_failing_program_has_no_output() {
        assert_eq!(output_of("no-such-program-here", ["x"]), None);
        assert_eq!(output_of("sh", ["-c", "echo yes; exit 1"]), None);
        assert_eq!(output_of("sh", ["-c", "echo ' yes '"]), Some("yes".to_owned()));
    }
}
