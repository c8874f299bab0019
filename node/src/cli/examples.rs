//! Adds the examples in `examples.txt` to each command's help and man page.
//!
//! The file has one section per command, headed by the command's full name in brackets. Help and man pages wrap long
//! lines, which would break a pasted example, so continue a long command with a backslash. The tests check the width.

use clap::Command;
use clap::builder::StyledStr;

const EXAMPLES: &str = include_str!("examples.txt");

/// A builder method for `#[command(...)]`, so that every use of the derived command has the examples.
pub(super) trait WithExamples {
    /// Appends the examples to the help of this command and all its subcommands.
    fn with_examples(self) -> Self;
}

impl WithExamples for Command {
    fn with_examples(self) -> Self {
        let name = self.get_name().to_owned();
        add_examples(self, &name)
    }
}

fn add_examples(mut command: Command, name: &str) -> Command {
    if let Some(examples) = section(name) {
        let header = command.get_styles().get_header();
        let examples = examples.replace('\n', "\n  ").replace("\n  \n", "\n\n");
        let examples = format!("{header}Examples:{header:#}\n  {examples}");
        let append = |notes: &StyledStr| format!("{notes}\n\n{examples}");
        if let Some(long) = command.get_after_long_help().map(append) {
            command = command.after_long_help(long);
        }
        let short = command.get_after_help().map(append);
        command = command.after_help(short.unwrap_or(examples));
    }
    command.mut_subcommands(|subcommand| {
        let name = format!("{name} {}", subcommand.get_name());
        add_examples(subcommand, &name)
    })
}

/// The examples of the command with this full name, such as `quipu-node config check`.
fn section(name: &str) -> Option<&'static str> {
    let (_, rest) = EXAMPLES.split_once(&format!("\n[{name}]\n"))?;
    rest.split("\n[").next().map(str::trim_end)
}
