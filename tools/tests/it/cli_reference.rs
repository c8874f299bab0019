//! Generates `docs/cli.md` and a page for each group of commands from the `--help` of both programs, and checks that
//! the files are current.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::run::{node_program, said};

const REGENERATE: &str = "cargo test --release -p quipu-tools --test cli cli_reference -- --ignored";

const INTRODUCTION: &str = "\
# Command-line reference

`quipu` is the client, audit and administration tool, and [`quipu-node`](cli-node.md) is the node. These pages are
generated from their `--help`. The options listed under [`quipu`](#quipu) are global: they apply to all its commands.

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
a symbolic link is followed. Pipes and `/dev/stdout` are written directly. If a file goes to `/dev/stdout`, the
command prints its result to standard error. A file is overwritten in place if it is a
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
    /// The subcommands under each heading.
    groups: Vec<(String, Vec<Entry>)>,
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
        let entries = if in_commands { &mut help.groups.last_mut().unwrap().1 } else { &mut help.options };
        if indent == 0 && line.ends_with(':') {
            in_commands = line.to_lowercase().ends_with("commands:");
            help.groups.extend(in_commands.then(|| (line.replace(':', ""), Vec::new())));
        } else if indent == 0 {
            help.epilogue = rest[rest.find(line).unwrap()..].to_owned();
            break;
        } else if indent <= 6 {
            let (name, description) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
            entries.push((name.to_owned(), description.trim().to_owned()));
        } else {
            let description = &mut entries.last_mut().unwrap().1;
            let starts_line = ["Possible values:", "- "].iter().any(|start| line.trim().starts_with(start));
            let separator = if starts_line { "<br>" } else { " " };
            *description = format!("{description}{separator}{}", line.trim()).trim().to_owned();
        }
    }
    for (_, commands) in &mut help.groups {
        commands.retain(|(name, _)| name != "help");
    }
    help.options.retain(|(name, _)| !name.ends_with("--help") && !name.ends_with("--version"));
    help
}

/// One command's part of the reference.
struct Section {
    /// The title of its page.
    page: String,
    name: String,
    help: Help,
}

/// Appends the section of a command, and those of its subcommands. `global` options are described at the top only.
fn collect(sections: &mut Vec<Section>, program: &Path, name: &str, page: &str, global: &[Entry]) {
    let mut command = Command::new(program);
    command.args(name.split(' ').skip(1)).arg("--help").env_clear().env("COLUMNS", "100");
    let mut help = parse(&said(&mut command).expect(0).out);
    help.options.retain(|option| !global.iter().any(|(name, _)| *name == option.0));
    let groups = help.groups.clone();
    let global = if name.contains(' ') { global } else { &help.options }.to_vec();
    sections.push(Section { page: page.to_owned(), name: name.to_owned(), help });
    for (heading, commands) in &groups {
        let page = if name == "quipu" { heading } else { page };
        for (command, _) in commands {
            collect(sections, program, &format!("{name} {command}"), page, &global);
        }
    }
}

/// The file of the page with this title. The main page has none.
fn file(title: &str) -> String {
    title.split_once(' ').map_or("cli.md".to_owned(), |(word, _)| format!("cli-{}.md", word.to_lowercase()))
}

/// The options that at least four commands describe alike. Of an option with several meanings, the most common one.
fn shared_options(sections: &[Section]) -> Vec<&Entry> {
    let mut counts = BTreeMap::<&Entry, usize>::new();
    for option in sections.iter().flat_map(|section| &section.help.options) {
        *counts.entry(option).or_default() += 1;
    }
    counts.retain(|(name, _), count| name.starts_with('-') && *count >= 4);
    let mut shared = Vec::from_iter(counts.keys().copied());
    shared.sort_by_key(|option| (&option.0, std::cmp::Reverse(counts[option])));
    shared.dedup_by_key(|option| option.0.clone());
    shared
}

fn table(heading: &str, rows: impl Iterator<Item = Entry>) -> String {
    let cell = |text: String| text.replace('|', "\\|");
    let rows = String::from_iter(rows.map(|(name, text)| format!("| {} | {} |\n", cell(name), cell(text))));
    if rows.is_empty() { rows } else { format!("\n| {heading} | Meaning |\n| --- | --- |\n{rows}") }
}

fn option_table(options: &[&Entry]) -> String {
    table("Argument", options.iter().map(|(name, text)| (format!("`{name}`"), text.clone())))
}

fn describe(Section { name, help, .. }: &Section, shared: &[&Entry]) -> String {
    let level = "#".repeat(name.split(' ').count().max(2));
    let mut text = format!("\n{level} `{name}`\n\n{}\n\n```text\n{}\n```\n", help.about, help.usage);
    for (heading, commands) in &help.groups {
        let page = if name == "quipu" { file(heading) } else { String::new() };
        let link = |command: &str| format!("[`{command}`]({page}#{}-{command})", name.replace(' ', "-"));
        text += &table(heading, commands.iter().map(|(command, about)| (link(command), about.clone())));
    }
    let (common, own): (Vec<_>, Vec<_>) = help.options.iter().partition(|option| shared.contains(option));
    text += &option_table(&own);
    if !common.is_empty() {
        let names = Vec::from_iter(common.iter().map(|(name, _)| format!("`{name}`")));
        text += &format!("\n[Shared options](cli.md#shared-options): {}.\n", names.join(", "));
    }
    // The introduction has the exit codes.
    if !help.epilogue.is_empty() && !help.epilogue.starts_with("Exit codes") {
        text += &format!("\n```text\n{}```\n", help.epilogue);
    }
    text + &format!("\n```sh\n{}\n```\n", help.examples)
}

/// The path and the text of each page.
fn reference() -> BTreeMap<PathBuf, String> {
    let mut sections = Vec::new();
    collect(&mut sections, Path::new(quipu_testkit::cli_program()), "quipu", "", &[]);
    collect(&mut sections, &node_program(), "quipu-node", "Node commands", &[]);
    let path = |title: &str| Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(file(title));
    let shared = shared_options(&sections);
    let mut pages = BTreeMap::from([(path(""), INTRODUCTION.to_owned())]);
    for section in &sections {
        let opening =
            format!("# {}\n\nThis page is part of the generated [command-line reference](cli.md).\n", section.page);
        *pages.entry(path(&section.page)).or_insert(opening) += &describe(section, &shared);
    }
    *pages.get_mut(&path("")).unwrap() +=
        &format!("\n## Shared options\n\nEach command lists those that it takes.\n{}", option_table(&shared));
    pages
}

#[test]
fn the_cli_reference_is_current() {
    for (path, text) in reference() {
        let is_current = std::fs::read_to_string(&path).is_ok_and(|stored| stored == text);
        assert!(is_current, "{} is out of date; regenerate it: {REGENERATE}", path.display());
    }
}

#[test]
#[ignore = "writes docs/cli*.md"]
fn write_the_cli_reference() {
    for (path, text) in reference() {
        std::fs::write(path, text).unwrap();
    }
}
