//! Fixture: a network for HTTP clients, whose last node requires a token. Also checks that the clients' runtimes are
//! installed.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use super::network::{Network, listed};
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
        let network = Network::created(3);
        let token = format!("[[http.tokens]]\nname = \"tests\"\nsha256 = \"{TOKEN_SHA256}\"");
        for (node, more) in [("node1", ""), ("node2", ""), ("node3", &token)] {
            // No test waits for an election, and fewer heartbeats save a third of an idle node's CPU time.
            let config = File::options().append(true).open(network.path(node).join("node.toml"));
            writeln!(
                config.unwrap(),
                "\n[timing]\nelection_ms = 1000\nheartbeat_ms = 250\n{more}"
            )
            .unwrap();
        }
        let up = network.ok("network up --detach");
        let nodes: Vec<String> = listed(&up).iter().map(|node| text(&node["http"])).collect();
        Self {
            nodes: nodes.join(","),
            network,
        }
    }

    /// Like [`run`], with the variables that lead to this network.
    pub(crate) fn run(&self, folder: &str, words: &[&str], variables: &[(&str, &Path)]) {
        let own = [
            ("QUIPU_NODES", Path::new(&self.nodes)),
            ("QUIPU_DIR", self.network.dir()),
            ("QUIPU_TOKEN", Path::new(TOKEN)),
        ];
        run(folder, words, &[&own, variables].concat());
    }
}

/// Runs a program in a folder below `tools/`, and prints its output. It must succeed.
pub(crate) fn run(folder: &str, words: &[&str], variables: &[(&str, &Path)]) {
    let mut command = Command::new(words[0]);
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder));
    let output = command
        .args(&words[1..])
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    println!("{}", String::from_utf8_lossy(&output.stdout));
    println!("{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{} in {folder} fails", words[0]);
}

/// Compiles the TypeScript client and its examples if their source has changed. Compiling them every time, or twice at
/// once, would truncate files that another test is importing.
pub(crate) fn compile_client() {
    let script =
        r#"changed=$(find src example -newer dist/example/built.json) && test -z "$changed" || npm run prepare"#;
    run(
        "clients/typescript",
        &["flock", "package.json", "sh", "-c", script],
        &[],
    );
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
    let is_there = is_new && quipu_testkit::find_program("npm").is_some() && packages.is_dir();
    is_there || missing("Node.js of 20 or later with the packages of its lock files")
}

/// Counts the test as skipped, or fails it under CI. Always false.
fn missing(what: &str) -> bool {
    quipu_testkit::skip(&format!("no {what}"));
    false
}
