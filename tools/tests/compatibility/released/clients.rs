//! The live test suites of the released Python and TypeScript clients, run against today's nodes.

use super::source;
use crate::run::web::Web;

#[test]
#[ignore = "full tier: needs the released programs"]
fn python_client_works_with_current_nodes() {
    run_suite(
        "tools/clients/python",
        &["python3", "-B", "-m", "unittest", "-v", "test_live"],
    );
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn typescript_client_works_with_current_nodes() {
    source("tools/clients/typescript/dist/index.js");
    run_suite("tools/clients/typescript", &["node", "--test", "test/live.test.js"]);
}

fn run_suite(folder: &str, command: &[&str]) {
    // The path is absolute, so `Web::run` does not resolve it against today's source tree.
    let folder = source(folder);
    Web::up().run(folder.to_str().unwrap(), command, &[]);
}
