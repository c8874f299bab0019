//! A local network for a benchmark, controlled through the `quipu` program.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use serde_json::Value;

use crate::command;

/// How long a node may take to start, to become idle or to stop. With a large state, each can take minutes.
pub(super) const PATIENCE: Duration = Duration::from_secs(600);

/// [`PATIENCE`] as an option of `quipu`.
pub(super) fn patient_timeout() -> String {
    format!("--timeout={}s", PATIENCE.as_secs())
}

/// A network's folder, and the program that runs it. Create it under a `CleanupGuard`, which stops it after a failure.
pub(super) struct Network {
    pub(super) quipu: PathBuf,
    pub(super) dir: PathBuf,
    engine: Option<String>,
    /// A library to load into its nodes.
    pub(super) preload: Option<PathBuf>,
}

impl Network {
    pub(super) fn new(quipu: &Path, dir: PathBuf) -> Self {
        let quipu = quipu.to_owned();
        Self { quipu, dir, engine: None, preload: None }
    }

    /// Sets the engine of the nodes. `None` leaves the choice to the program, which may have no such option.
    pub(super) fn with_engine(self, engine: Option<&str>) -> Self {
        let engine = engine.map(str::to_owned);
        Self { engine, ..self }
    }

    /// Creates and starts the network, and returns the output of `quipu network up`.
    pub(super) fn start(&self, nodes: &str) -> anyhow::Result<Value> {
        let dir = self.dir.to_string_lossy();
        let timeout = patient_timeout();
        let mut arguments = vec!["network", "up", "--nodes", nodes, "--detach", "--dir", &dir, &timeout];
        arguments.extend(self.engine.iter().flat_map(|engine| ["--engine", engine]));
        self.run(&arguments)
    }

    /// Like [`Self::start`], with each node's `node.toml` changed by `edit`.
    pub(super) fn start_configured(&self, nodes: &str, edit: impl Fn(String) -> String) -> anyhow::Result<Value> {
        self.start(nodes)?;
        self.stop()?;
        for entry in std::fs::read_dir(&self.dir)? {
            let path = entry?.path().join("node.toml");
            if path.exists() {
                std::fs::write(&path, edit(std::fs::read_to_string(&path)?))?;
            }
        }
        self.start(nodes)
    }

    pub(super) fn stop(&self) -> anyhow::Result<()> {
        self.run(&["network", "down"]).map(drop)
    }

    /// Runs `quipu bench` with `options`, which are separated by spaces, and returns its report.
    pub(super) fn bench(&self, options: &str) -> anyhow::Result<Value> {
        self.run(&Vec::from_iter(std::iter::once("bench").chain(options.split_whitespace())))
    }

    /// Returns a `quipu` command for this network, with JSON output.
    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.quipu);
        command.args(["--output", "json"]).args(arguments).stdin(Stdio::null());
        command.env("QUIPU_NETWORK", &self.dir).env_remove("QUIPU_KEY");
        if arguments.first() == Some(&"network") {
            command.envs(self.preload.iter().map(|library| ("LD_PRELOAD", library)));
        }
        command
    }

    /// Runs `quipu`, and returns its JSON output.
    pub(super) fn run(&self, arguments: &[&str]) -> anyhow::Result<Value> {
        let mut command = self.command(arguments);
        // Use files, because a node that the command starts would keep a pipe open.
        let output = tempfile::NamedTempFile::new()?;
        let errors = tempfile::NamedTempFile::new()?;
        command.stdout(output.reopen()?).stderr(errors.reopen()?);
        let command_line = command::display(&command);
        if !command::succeeds(&mut command)? {
            let errors = std::fs::read_to_string(errors.path()).unwrap_or_default();
            bail!("`{command_line}` failed: {}", errors.trim());
        }
        let output = std::fs::read_to_string(output.path())?;
        serde_json::from_str(&output).with_context(|| format!("`{command_line}` printed no JSON: {output}"))
    }
}
