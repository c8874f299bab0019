//! Fixture: a network for HTTP clients, whose last node requires a token. Also checks that the clients' runtimes are
//! installed.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::network::Network;
use super::text;

const TOKEN: &str = "open sesame";
const TOKEN_SHA256: &str = "41ef4bb0b23661e66301aac36066912dac037827b4ae63a7b1165a5aa93ed4eb";

/// A running network with the HTTP API enabled.
pub(crate) struct Web {
    network: Network,
    /// The nodes' addresses, separated by commas.
    nodes: String,
}

impl Web {
    /// Three nodes that run.
    pub(crate) fn up() -> Self {
        let network = Network::up(3);
        let mut settings = std::fs::OpenOptions::new();
        let mut settings = settings.append(true).open(network.path("node3/node.toml")).unwrap();
        writeln!(
            settings,
            "\n[[http.tokens]]\nname = \"tests\"\nsha256 = \"{TOKEN_SHA256}\""
        )
        .unwrap();
        network.quipu(&["network", "stop", "node3"]).expect(0);
        network.quipu(&["network", "start", "node3"]).expect(0);
        network.leader();
        let nodes: Vec<String> = network.status().iter().map(|node| text(&node["http"])).collect();
        Self {
            nodes: nodes.join(","),
            network,
        }
    }

    /// Compiles the TypeScript client in `folder` if its source has changed. Compiling it every time would truncate
    /// files that another test is importing.
    pub(crate) fn compile_client(&self, folder: &str) {
        let script = r#"changed=$(find src -newer dist/index.js) && test -z "$changed" || npm run prepare"#;
        self.run(folder, &["sh", "-c", script], &[]);
    }

    /// Runs a program in a folder below `tools/`; it must succeed. What it says is printed.
    pub(crate) fn run(&self, folder: &str, words: &[&str], variables: &[(&str, &Path)]) {
        let [program, words @ ..] = words else {
            panic!("no program")
        };
        let mut command = Command::new(program);
        command
            .args(words)
            .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder))
            .env("QUIPU_NODES", &self.nodes)
            .env("QUIPU_DIR", self.network.dir())
            .env("QUIPU_TOKEN", TOKEN)
            .envs(variables.iter().copied());
        let output = command.output().unwrap();
        println!("{}", String::from_utf8_lossy(&output.stdout));
        println!("{}", String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{program} in {folder} fails");
    }
}

/// Python, with the packages that programs in it need.
pub(crate) fn python_is_there() -> bool {
    python_runs("import tomllib, blake3, cryptography")
        || missing("python3 of 3.11 or later with blake3 and cryptography")
}

/// Python, with what it takes to build, install and type-check the client's package.
pub(crate) fn python_build_tools_are_there() -> bool {
    python_is_there() && (python_runs("import pip, hatchling, mypy") || missing("pip, hatchling and mypy"))
}

fn python_runs(program: &str) -> bool {
    let output = Command::new("python3").args(["-c", program]).output();
    output.is_ok_and(|output| output.status.success())
}

/// Node.js, with the packages that stand beside the lock file in a folder below `tools/`.
pub(crate) fn node_js_is_there(folder: &str) -> bool {
    let packages = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder).join("node_modules");
    let mut node = Command::new("node");
    node.args(["-e", "process.exit(parseInt(process.versions.node) < 20 ? 1 : 0)"]);
    let is_new = node.output().is_ok_and(|output| output.status.success());
    let is_there = is_new && program("npm").is_some() && packages.is_dir();
    is_there || missing("Node.js of 20 or later with the packages of its lock files")
}

/// The path of a headless browser, if one is installed.
pub(crate) fn chromium() -> Option<PathBuf> {
    program("chromium").or_else(|| {
        missing("chromium");
        None
    })
}

fn program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|folder| folder.join(name))
        .find(|file| file.is_file())
}

/// Counts the test as skipped, or fails it under CI. Always false.
fn missing(what: &str) -> bool {
    quipu_testkit::skip(&format!("no {what}"));
    false
}
