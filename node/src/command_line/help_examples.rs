//! Adds examples to each command's help and man page. Both programs use it, each with its own `cli/examples.txt`.
//!
//! The file has one section per command, headed by the command's full name in brackets. Help and man pages wrap long
//! lines, which would break a pasted example, so continue a long command with a backslash. The tests check the width.

use clap::Command;
use clap::builder::StyledStr;

/// A builder method for `#[command(...)]`, so that every use of the derived command has the examples.
pub trait WithExamples {
    /// Appends the examples in `file` to the help of this command and all its subcommands.
    #[must_use]
    fn with_examples(self, file: &str) -> Self;
}

impl WithExamples for Command {
    fn with_examples(self, file: &str) -> Self {
        let name = self.get_name().to_owned();
        // Every start of a program runs this, so it reads the file only once.
        let sections = file.split("\n[").skip(1).filter_map(|section| section.split_once("]\n"));
        add_examples(self, &name, &Vec::from_iter(sections))
    }
}

/// `sections` has each command's full name, such as `quipu-node config check`, and its examples.
fn add_examples(mut command: Command, name: &str, sections: &[(&str, &str)]) -> Command {
    if let Some((_, examples)) = sections.iter().find(|(heading, _)| *heading == name) {
        let header = command.get_styles().get_header();
        let examples = examples.trim_end().replace('\n', "\n  ").replace("\n  \n", "\n\n");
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
        add_examples(subcommand, &name, sections)
    })
}
