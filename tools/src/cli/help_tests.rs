//! Checks the help of every command: its description, options and examples.

use clap::CommandFactory as _;
use quipu_testkit::help;

use super::Cli;

#[test]
fn every_command_has_descriptions_and_valid_examples() {
    help::check(&Cli::command(), include_str!("examples.txt"), |script| {
        let script = script.replace("\"$TX_ID\"", &"7c".repeat(32));
        script.replace("\"$INTENT_ID\"", &"9f".repeat(32))
    });
}

#[test]
fn only_the_global_options_are_under_their_heading() {
    for (name, command) in help::commands(&Cli::command()) {
        let under_heading =
            command.get_arguments().filter(|argument| argument.get_help_heading() == Some("Global options"));
        let options: Vec<&str> = under_heading.map(|argument| argument.get_id().as_str()).collect();
        assert_eq!(options, ["output", "network", "contacts", "tcp_routes", "timeout", "connect_key"], "{name}");
        let global = command.get_arguments().filter(|argument| argument.is_global_set());
        assert_eq!(global.count(), options.len(), "{name}");
    }
}

#[test]
fn every_command_is_in_exactly_one_group() {
    let mut root = Cli::command();
    root.build();
    let mut commands = Vec::from_iter(root.get_subcommands().map(clap::Command::get_name));
    let mut grouped = super::groups::GROUPS.map(|(_, names)| names).concat();
    commands.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, commands);
}
