//! Checks the help of every command of a program: its description, options and examples.

use clap::Command;

/// The longest line that `man` leaves intact in a terminal of 80 columns.
const MAX_EXAMPLE_WIDTH: usize = 70;

/// Every visible command of `program` with its full name, except clap's own `help`.
#[must_use]
pub fn commands(program: &Command) -> Vec<(String, Command)> {
    let mut root = program.clone().disable_help_subcommand(true);
    root.build();
    let mut pending = vec![(program.get_name().to_owned(), root)];
    let mut commands = Vec::new();
    while let Some((name, command)) = pending.pop() {
        let visible = command.get_subcommands().filter(|child| !child.is_hide_set());
        pending.extend(visible.map(|child| (format!("{name} {}", child.get_name()), child.clone())));
        commands.push((name, command));
    }
    commands
}

/// Runs all checks. `file` is the program's `examples.txt`, and `expand` replaces the shell variables in an example.
pub fn check(program: &Command, file: &str, expand: impl Fn(String) -> String) {
    let commands = commands(program);
    for (name, command) in &commands {
        assert_described(name, command);
        assert_examples_invoke(program, name, &expand(examples(name, command.clone())));
        for line in examples(name, command.clone().term_width(0)).lines() {
            assert!(line.len() <= MAX_EXAMPLE_WIDTH, "{name}: {line}");
        }
    }
    let mut sections = Vec::from_iter(file.lines().filter_map(|line| line.strip_prefix('[')?.strip_suffix(']')));
    let mut names = Vec::from_iter(commands.iter().map(|(name, _)| name.as_str()));
    sections.sort_unstable();
    names.sort_unstable();
    assert_eq!(sections, names, "the examples file has one section per command");
}

/// The text below the heading of the examples, which must be the same for `-h` and `--help`.
fn examples(name: &str, mut command: Command) -> String {
    let [short, long] = [command.render_help(), command.render_long_help()].map(|help| {
        let help = help.to_string();
        let (_, examples) = help.split_once("\nExamples:\n").unwrap_or_else(|| panic!("{name} has no examples"));
        examples.to_owned()
    });
    assert_eq!(short, long, "{name}");
    short
}

fn assert_described(name: &str, command: &Command) {
    assert!(command.get_about().is_some(), "{name}");
    for argument in command.get_arguments() {
        assert!(argument.get_help().is_some(), "{name}: {}", argument.get_id());
    }
}

/// Asserts that `script` calls the program, and that each call parses and invokes the command `name`.
fn assert_examples_invoke(program: &Command, name: &str, script: &str) {
    let script = script.replace("\\\n", "");
    let lines = script.lines().map(str::trim);
    let calls: Vec<&str> = lines.filter(|line| line.starts_with(program.get_name())).collect();
    assert!(!calls.is_empty(), "{name} has no examples");
    for call in calls {
        let words = call.split_whitespace().take_while(|word| !["|", ">"].contains(word));
        let parsed = program.clone().try_get_matches_from(words);
        let parsed = parsed.unwrap_or_else(|error| panic!("{call}: {error}"));
        let mut invoked = vec![program.get_name()];
        let mut matches = &parsed;
        while let Some((subcommand, inner)) = matches.subcommand() {
            invoked.push(subcommand);
            matches = inner;
        }
        let expected: Vec<&str> = name.split(' ').collect();
        assert!(invoked.starts_with(&expected), "{name}: {call}");
    }
}
