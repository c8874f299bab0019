//! Harness: a cluster, the package installed for its drivers only, and a session that answers requests.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use quipu_testkit::SparkCluster;
use serde_json::Value;
use tempfile::TempDir;

use crate::packages::source;
use crate::run::said;

pub(super) struct Spark {
    pub(super) cluster: SparkCluster,
    site: PathBuf,
    dir: TempDir,
}

impl Spark {
    pub(super) fn start() -> Self {
        Self::on(SparkCluster::start)
    }

    pub(super) fn local() -> Self {
        Self::on(SparkCluster::local)
    }

    fn on(start: fn(&Path, &Path, &Path) -> std::io::Result<SparkCluster>) -> Self {
        let packages = std::env::var_os(SparkCluster::PACKAGES);
        let packages = packages.unwrap_or_else(|| panic!("{} must name Spark's folder", SparkCluster::PACKAGES));
        let dir = tempfile::tempdir().unwrap();
        let site = dir.path().join("site");
        let mut pip = Command::new("python3");
        pip.args("-m pip install --no-index --no-deps --no-build-isolation --target".split(' '));
        said(pip.arg(&site).arg(source("tools/spark"))).expect(0);
        let programs = Path::new(quipu_testkit::cli_program()).parent().unwrap();
        let cluster = start(packages.as_ref(), &dir.path().join("cluster"), programs).unwrap();
        Self { cluster, site, dir }
    }

    /// The installed `quipu-spark`, to be run in `dir`.
    pub(super) fn command(&self, dir: &Path) -> Command {
        let mut command = self.cluster.driver(self.site.join("bin/quipu-spark"), &self.site);
        command.current_dir(dir).env_remove("QUIPU_OUTPUT");
        command
    }

    /// Starts a driver in `dir`. Its log is part of the test's output.
    pub(super) fn session(&self, dir: &Path) -> Session {
        let mut python = self.cluster.driver("python3", &self.site);
        python.arg(source("tools/tests/spark/session.py")).arg(self.cluster.url());
        python.current_dir(dir).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut driver = python.spawn().unwrap();
        let answers = BufReader::new(driver.stdout.take().unwrap());
        Session { driver, answers }
    }

    /// The logs of the master, the workers and all executors.
    pub(super) fn logs(&self) -> String {
        let mut logs = String::new();
        let mut pending = vec![self.dir.path().join("cluster")];
        while let Some(path) = pending.pop() {
            if let Ok(entries) = fs::read_dir(&path) {
                pending.extend(entries.flatten().map(|entry| entry.path()));
            } else if ["log", "stdout", "stderr"].iter().any(|name| path.ends_with(name)) {
                logs += &fs::read_to_string(path).unwrap();
            }
        }
        logs
    }
}

/// A running `tools/tests/spark/session.py`.
pub(super) struct Session {
    driver: Child,
    answers: BufReader<ChildStdout>,
}

impl Session {
    pub(super) fn ask(&mut self, request: &Value) -> Value {
        self.send(request);
        self.receive()
    }

    pub(super) fn send(&mut self, request: &Value) {
        println!("{request}");
        writeln!(self.driver.stdin.as_ref().unwrap(), "{request}").unwrap();
    }

    pub(super) fn receive(&mut self) -> Value {
        let mut line = String::new();
        self.answers.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap_or_else(|_| panic!("the driver failed; it printed {line:?}"))
    }
}

impl Drop for Session {
    /// The driver's JVM ends when its Python does.
    fn drop(&mut self) {
        let _already_ended = (self.driver.kill(), self.driver.wait());
    }
}
