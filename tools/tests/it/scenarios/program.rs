//! The runners of the Python and TypeScript clients, which read a step and write its answer as one line of JSON each.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use serde_json::Value;

use super::Runner;
use crate::run::web::{compile_client, node_js_is_there, python_is_there};

pub(super) struct Program {
    child: Child,
    answers: BufReader<ChildStdout>,
}

impl Program {
    pub(super) fn python(dir: &Path, host: Option<&str>) -> Option<Self> {
        let client = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/python");
        let packages = std::env::var("PYTHONPATH").unwrap_or_default();
        let mut command = quipu_testkit::tool("python3");
        command.arg("-B").env("PYTHONPATH", format!("{}:{packages}", client.display()));
        python_is_there().then(|| Self::spawn(command, "runner.py", dir, host))
    }

    pub(super) fn typescript(dir: &Path, host: Option<&str>) -> Option<Self> {
        node_js_is_there("clients/typescript").then(|| {
            compile_client();
            Self::spawn(quipu_testkit::tool("node"), "runner.mjs", dir, host)
        })
    }

    fn spawn(mut command: Command, file: &str, dir: &Path, host: Option<&str>) -> Self {
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios").join(file)).arg(dir).args(host);
        let mut child = command.current_dir(dir).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let answers = BufReader::new(child.stdout.take().unwrap());
        Self { child, answers }
    }
}

impl Runner for Program {
    fn run(&mut self, step: &Value) -> Value {
        writeln!(self.child.stdin.as_ref().unwrap(), "{step}").unwrap();
        let mut line = String::new();
        self.answers.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap_or_else(|_| panic!("the runner has ended at {step}"))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _has_exited = self.child.kill().and_then(|()| self.child.wait());
    }
}
