//! `completions` and `man`. Both are generated from the clap definition, so they always match it.

use std::path::{Path, PathBuf};

use clap::Args;
use clap_complete::Shell;

use crate::error::CliError;
use crate::output::{Output, atomic_file};

/// Print a shell completion script.
#[derive(Args, Debug)]
pub(crate) struct Completions {
    /// The shell to generate completions for.
    shell: Shell,
}

impl Completions {
    pub(crate) fn run(&self, mut root: clap::Command, output: Output) -> Result<(), CliError> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut root, "quipu", &mut script);
        output.bytes(&script)
    }
}

/// Print the man page of a subcommand, or write all man pages to a directory.
#[derive(Args, Debug)]
pub(crate) struct Man {
    /// The subcommand, such as `tx put` (default: the whole program).
    verb: Vec<String>,
    /// Write all pages into this directory instead.
    #[arg(long, value_name = "DIR", conflicts_with = "verb")]
    dir: Option<PathBuf>,
}

impl Man {
    pub(crate) fn run(&self, mut root: clap::Command, output: Output) -> Result<(), CliError> {
        root.build();
        if let Some(dir) = &self.dir {
            return write_all(&root, dir);
        }
        let mut command = &root;
        for word in &self.verb {
            command = command.find_subcommand(word).ok_or_else(|| {
                CliError::usage(format!("there is no subcommand '{}'", self.verb.join(" ")))
                    .hint("`quipu help` lists the subcommands")
            })?;
        }
        output.bytes(&render_page(command)?)
    }
}

fn render_page(command: &clap::Command) -> Result<Vec<u8>, CliError> {
    let mut page = Vec::new();
    clap_mangen::Man::new(command.clone()).render(&mut page)?;
    Ok(page)
}

fn write_all(command: &clap::Command, dir: &Path) -> Result<(), CliError> {
    let name = command.get_display_name().unwrap_or_else(|| command.get_name());
    let path = dir.join(format!("{name}.1"));
    std::fs::create_dir_all(dir).map_err(|error| CliError::file(dir, "create", &error))?;
    atomic_file::write(&path, &render_page(command)?)?;
    let mut subcommands = command.get_subcommands().filter(|subcommand| subcommand.get_name() != "help");
    subcommands.try_for_each(|subcommand| write_all(subcommand, dir))
}
