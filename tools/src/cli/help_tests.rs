//! Checks the help of every command: its description, options and examples.

use clap::{Command, CommandFactory as _};

use super::Cli;

const PROGRAM: &str = "quipu";

/// The longest line that `man` leaves intact in a terminal of 80 columns.
const MAX_EXAMPLE_WIDTH: usize = 70;

/// Every visible command with its full name, except clap's own `help`.
fn commands() -> Vec<(String, Command)> {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let mut pending = vec![(PROGRAM.to_owned(), root)];
    let mut commands = Vec::new();
    while let Some((name, command)) = pending.pop() {
        let visible = command.get_subcommands().filter(|child| !child.is_hide_set());
        pending.extend(visible.map(|child| (format!("{name} {}", child.get_name()), child.clone())));
        commands.push((name, command));
    }
    commands
}

/// The text below the heading of the examples, which must be the same for `-h` and `--help`.
fn examples(name: &str, mut command: Command) -> String {
    let [short, long] = [command.render_help(), command.render_long_help()].map(|help| {
        let help = help.to_string();
        let (_, examples) = help
            .split_once("\nExamples:\n")
            .unwrap_or_else(|| panic!("{name} has no examples"));
        examples.to_owned()
    });
    assert_eq!(short, long, "{name}");
    short
}

#[test]
fn every_command_and_option_has_a_description() {
    for (name, command) in commands() {
        assert!(command.get_about().is_some(), "{name}");
        for argument in command.get_arguments() {
            assert!(argument.get_help().is_some(), "{name}: {}", argument.get_id());
        }
    }
}

#[test]
fn every_command_has_examples_that_parse_and_invoke_it() {
    for (name, command) in commands() {
        let script = examples(&name, command).replace("\\\n", "");
        let script = script.replace("\"$TX_ID\"", &"7c".repeat(32));
        let script = script.replace("\"$INTENT_ID\"", &"9f".repeat(32));
        let lines = script.lines().map(str::trim);
        let calls: Vec<&str> = lines.filter(|line| line.starts_with(PROGRAM)).collect();
        assert!(!calls.is_empty(), "{name} has no examples");
        for call in calls {
            let words = call.split_whitespace().take_while(|word| !["|", ">"].contains(word));
            let parsed = Cli::command().try_get_matches_from(words);
            let parsed = parsed.unwrap_or_else(|error| panic!("{call}: {error}"));
            let mut invoked = vec![PROGRAM];
            let mut matches = &parsed;
            while let Some((subcommand, inner)) = matches.subcommand() {
                invoked.push(subcommand);
                matches = inner;
            }
            let expected: Vec<&str> = name.split(' ').collect();
            assert!(invoked.starts_with(&expected), "{name}: {call}");
        }
    }
}

#[test]
fn examples_are_too_short_to_be_wrapped() {
    for (name, command) in commands() {
        for line in examples(&name, command.term_width(0)).lines() {
            assert!(line.len() <= MAX_EXAMPLE_WIDTH, "{name}: {line}");
        }
    }
}

#[test]
fn the_examples_file_has_one_section_per_command() {
    let lines = include_str!("examples.txt").lines();
    let mut sections: Vec<&str> = lines
        .filter_map(|line| line.strip_prefix('[')?.strip_suffix(']'))
        .collect();
    let mut names: Vec<String> = commands().into_iter().map(|(name, _)| name).collect();
    sections.sort_unstable();
    names.sort_unstable();
    assert_eq!(sections, names);
}

#[test]
fn only_the_global_options_are_under_their_heading() {
    for (name, command) in commands() {
        let under_heading = command
            .get_arguments()
            .filter(|argument| argument.get_help_heading() == Some("Global options"));
        let options: Vec<&str> = under_heading.map(|argument| argument.get_id().as_str()).collect();
        assert_eq!(
            options,
            ["output", "network", "contacts", "timeout", "connect_key"],
            "{name}"
        );
        let global = command.get_arguments().filter(|argument| argument.is_global_set());
        assert_eq!(global.count(), options.len(), "{name}");
    }
}
