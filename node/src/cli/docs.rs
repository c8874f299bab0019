//! The daemon's `completions` and `man` subcommands, whose output is generated from the clap definitions.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::{Args, CommandFactory as _};
use clap_complete::Shell;

use super::Cli;

const PROGRAM: &str = "quipu-node";

#[derive(Debug, Args)]
pub(super) struct Completions {
    /// The shell to generate completions for
    shell: Shell,
}

impl Completions {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut Cli::command(), PROGRAM, &mut script);
        print(&script)
    }
}

#[derive(Debug, Args)]
pub(super) struct Man {
    /// Write the pages of all commands into this directory instead
    #[arg(long)]
    dir: Option<PathBuf>,
}

impl Man {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let mut root = Cli::command();
        root.build();
        match &self.dir {
            Some(dir) => write_pages(&root, dir),
            None => print(&render_page(&root)?),
        }
    }
}

fn render_page(command: &clap::Command) -> anyhow::Result<Vec<u8>> {
    let mut page = Vec::new();
    clap_mangen::Man::new(command.clone()).render(&mut page)?;
    Ok(page)
}

fn write_pages(command: &clap::Command, dir: &Path) -> anyhow::Result<()> {
    let name = command.get_display_name().unwrap_or_else(|| command.get_name());
    let path = dir.join(format!("{name}.1"));
    let text = render_page(command)?;
    let written = std::fs::create_dir_all(dir).and_then(|()| quipu_ledger::atomic_file::replace(&path, &text));
    written.with_context(|| format!("cannot write {}", path.display()))?;
    let mut commands = command.get_subcommands().filter(|command| command.get_name() != "help");
    commands.try_for_each(|command| write_pages(command, dir))
}

fn print(bytes: &[u8]) -> anyhow::Result<()> {
    io::stdout().lock().write_all(bytes).context("cannot write to stdout")
}
