//! Checks the help of every command: its description, options and examples.

use clap::CommandFactory as _;
use quipu_testkit::help;

use super::Cli;

#[test]
fn every_command_has_descriptions_and_valid_examples() {
    help::check(&Cli::command(), include_str!("examples.txt"), |script| script);
}
