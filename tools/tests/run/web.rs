//! Fixture: a network for HTTP clients, whose last node requires a token. Also checks that the clients' runtimes are
//! installed.

use std::path::Path;

use quipu_testkit::can_run;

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
            let timing = "[timing]\nelection_ms = 1000\nheartbeat_ms = 250";
            network.configure(node, |config| format!("{config}\n{timing}\n{more}\n"));
        }
        let up = network.ok("network up --detach");
        let nodes: Vec<String> = listed(&up).iter().map(|node| text(&node["http"])).collect();
        Self { nodes: nodes.join(","), network }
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
    let mut command = quipu_testkit::tool(words[0]);
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder));
    let output = command.args(&words[1..]).envs(variables.iter().copied()).output().unwrap();
    println!("{}", String::from_utf8_lossy(&output.stdout));
    println!("{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{} in {folder} fails", words[0]);
}

/// Compiles the TypeScript client and its examples if their source has changed. Compiling them every time, or twice at
/// once, would truncate files that another test is importing.
pub(crate) fn compile_client() {
    let script =
        r#"changed=$(find src example -newer dist/example/built.json) && test -z "$changed" || npm run prepare"#;
    run("clients/typescript", &["flock", "package.json", "sh", "-c", script], &[]);
}

/// Python, with the packages that programs in it need.
pub(crate) fn python_is_there() -> bool {
    python_imports("tomllib, blake3, cryptography")
}

/// Python, with what it takes to build, install and type-check the client's package.
pub(crate) fn python_build_tools_are_there() -> bool {
    python_is_there() && python_imports("pip, hatchling, mypy")
}

/// Python, with these modules, which are separated by commas.
pub(crate) fn python_imports(modules: &str) -> bool {
    let reason = format!("no Python 3.11 or later with {modules}");
    can_run("python3", &["-c", &format!("import {modules}")], &reason)
}

/// Node.js, with the packages that stand beside the lock file in a folder below `tools/`.
pub(crate) fn node_js_is_there(folder: &str) -> bool {
    let packages = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder).join("node_modules");
    let reason = "no Node.js of 20 or later with the packages of its lock files";
    if quipu_testkit::find_program("npm").is_none() || !packages.is_dir() {
        quipu_testkit::skip(reason);
        return false;
    }
    let is_new = "process.exit(parseInt(process.versions.node) < 20 ? 1 : 0)";
    can_run("node", &["-e", is_new], reason)
}
