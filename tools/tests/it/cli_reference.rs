//! Generates `docs/cli.md` from the `--help` of both programs, and checks that the file is current.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::run::{node_program, said};

const REGENERATE: &str = "cargo test --release -p quipu-tools --test cli cli_reference -- --ignored";

const INTRODUCTION: &str = "\
# Command-line reference

`quipu` is the client, audit and administration tool, and `quipu-node` is the node. This page is generated from their
`--help`. The options listed under [`quipu`](#quipu) are global: they apply to all its commands.

Most examples assume that `QUIPU_NETWORK` names a development network, whose keys are used by default. On any other
network, pass a member's key with `--key`, and approve membership changes with `--administrator`.

Data goes to standard output, and everything else to standard error. With `--output json`, a command prints JSON, and an
error is an object with a stable `code`. Exit codes are stable too; the wording of messages is not.

In JSON, warnings are strings in a top-level list `warnings`. Progress and hints are left out.

| The command | The list is in |
| --- | --- |
| prints an object as its result | that object |
| fails first | the object on standard error, next to `error` |
| prints an array, a stream or raw bytes, or warns after its result | an object on standard error, when the command ends |
| runs until it is stopped | a line on standard error for each warning, at once; an error is the last line |

So `quipu --output json ... 2>&1 | jq -r '.warnings?[]?'` shows all warnings of a command that prints JSON. The gateway
has a [log](gateway.md) instead. `quipu-node` has no JSON output, and warns on standard error.

A failed or killed command leaves the file that it was replacing whole. The new file keeps the owner, mode and ACL, and
a symbolic link is followed. Pipes and `/dev/stdout` are written directly. A file is overwritten in place if it is a
mount point, if you cannot write to its directory, or if that is the only way to keep its owner. A failed write is then
undone, but a killed one is not.

| exit code | meaning |
| --- | --- |
| 0 | success |
| 1 | any failure that has no code of its own |
| 2 | wrong command line |
| 3 | verification failed |
| 4 | not found |
| 5 | the network is unavailable, or the command timed out |
| 6 | the ledger rejected the transaction, or executed it without effect |
| 7 | the chain has a protocol level that this version of `quipu` does not implement |
";

/// A subcommand, argument or option: how it is written, and its description.
type Entry = (String, String);

/// The output of `--help`.
#[derive(Default)]
struct Help {
    about: String,
    usage: String,
    commands: Vec<Entry>,
    options: Vec<Entry>,
    epilogue: String,
    examples: String,
}

fn parse(text: &str) -> Help {
    let (text, examples) = text.split_once("\nExamples:\n").unwrap();
    let examples = examples.lines().map(|line| line.strip_prefix("  ").unwrap_or(line));
    let (about, rest) = text.split_once("Usage: ").unwrap();
    let (usage, rest) = rest.split_once("\n\n").unwrap();
    let mut help = Help {
        about: about.trim().to_owned(),
        usage: usage.to_owned(),
        examples: examples.collect::<Vec<_>>().join("\n"),
        ..Help::default()
    };
    let mut in_commands = false;
    for line in rest.lines().filter(|line| !line.trim().is_empty()) {
        let indent = line.len() - line.trim_start().len();
        let entries = if in_commands {
            &mut help.commands
        } else {
            &mut help.options
        };
        if indent == 0 && line.ends_with(':') {
            in_commands = line == "Commands:";
        } else if indent == 0 {
            help.epilogue = rest[rest.find(line).unwrap()..].to_owned();
            break;
        } else if indent <= 6 {
            let (name, description) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
            entries.push((name.to_owned(), description.trim().to_owned()));
        } else {
            let description = &mut entries.last_mut().unwrap().1;
            let starts_line = ["Possible values:", "- "]
                .iter()
                .any(|start| line.trim().starts_with(start));
            let separator = if starts_line { "<br>" } else { " " };
            *description = format!("{description}{separator}{}", line.trim()).trim().to_owned();
        }
    }
    help.commands.retain(|(name, _)| name != "help");
    help.options
        .retain(|(name, _)| !name.ends_with("--help") && !name.ends_with("--version"));
    help
}

/// Appends the section of a command, and those of its subcommands. `global` options are described at the top only.
fn describe(page: &mut String, program: &Path, words: &[&str], global: &[Entry]) {
    let mut command = Command::new(program);
    command
        .args(&words[1..])
        .arg("--help")
        .env_clear()
        .env("COLUMNS", "100");
    let help = parse(&said(&mut command).expect(0).out);
    let (level, name) = ("#".repeat(words.len() + 1), words.join(" "));
    *page += &format!("\n{level} `{name}`\n\n{}\n\n```text\n{}\n```\n", help.about, help.usage);
    let is_global = |option: &Entry| global.iter().any(|(name, _)| *name == option.0);
    let options = help.options.iter().filter(|option| !is_global(option));
    let options = options.map(|(option, text)| format!("| `{}` | {} |\n", cell(option), cell(text)));
    let link = |command: &str| format!("[`{command}`](#{}-{command})", words.join("-"));
    let commands = help.commands.iter();
    let commands = commands.map(|(command, text)| format!("| {} | {} |\n", link(command), cell(text)));
    for (heading, rows) in [
        ("command", commands.collect::<String>()),
        ("argument", options.collect()),
    ] {
        if !rows.is_empty() {
            *page += &format!("\n| {heading} | meaning |\n| --- | --- |\n{rows}");
        }
    }
    // The introduction has the exit codes.
    if !help.epilogue.is_empty() && !help.epilogue.starts_with("Exit codes") {
        *page += &format!("\n```text\n{}```\n", help.epilogue);
    }
    *page += &format!("\nExamples:\n\n```sh\n{}\n```\n", help.examples);
    let global = if words.len() == 1 { &help.options } else { global };
    for (command, _) in &help.commands {
        describe(page, program, &[words, &[command]].concat(), global);
    }
}

fn cell(text: &str) -> String {
    text.replace('|', "\\|")
}

fn reference() -> String {
    let mut page = INTRODUCTION.to_owned();
    describe(&mut page, Path::new(env!("CARGO_BIN_EXE_quipu")), &["quipu"], &[]);
    describe(&mut page, &node_program(), &["quipu-node"], &[]);
    page
}

fn path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/cli.md")
}

#[test]
fn the_cli_reference_is_current() {
    let is_current = std::fs::read_to_string(path()).unwrap() == reference();
    assert!(is_current, "docs/cli.md is out of date; regenerate it: {REGENERATE}");
}

#[test]
#[ignore = "writes docs/cli.md"]
fn write_the_cli_reference() {
    std::fs::write(path(), reference()).unwrap();
}
