//! The page of `quipu receipt page`. A test of the TypeScript client checks that its committed template is current.

use std::path::{Path, PathBuf};

use crate::run::network::Network;
use crate::run::web;

/// Chromium, if the machine has it and Node.js.
fn browser() -> Option<PathBuf> {
    let chromium = quipu_testkit::chromium();
    if chromium.is_none() {
        quipu_testkit::skip("no chromium");
    }
    chromium.filter(|_| web::node_js_is_there("tests/explorer"))
}

/// Runs a test file of `tests/explorer`, which also gets the paths of the browser and of `quipu`.
pub(crate) fn run_in_browser(file: &str, variables: &[(&str, &Path)]) {
    let Some(chromium) = browser() else { return };
    let programs = [("QUIPU_CHROMIUM", chromium.as_path()), ("QUIPU_CLI", Path::new(quipu_testkit::cli_program()))];
    web::run("tests/explorer", &["node", "--test", file], &[&programs, variables].concat());
}

#[test]
fn a_browser_without_a_network_confirms_only_what_was_recorded() {
    if browser().is_none() {
        return;
    }
    let _writes = quipu_testkit::beside_writes();
    let network = Network::created(1);
    network.ok("network up --detach --witnesses 1");
    let hosting = Network::up(1);
    crate::gateway::hosted::save_receipt(&hosting, "hosted.receipt");
    hosting.down();
    run_in_browser("receipt-page.js", &[("QUIPU_DIR", network.dir()), ("QUIPU_HOSTING_DIR", hosting.dir())]);
}
