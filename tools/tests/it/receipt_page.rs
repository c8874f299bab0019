//! The page of `quipu receipt page`. A test of the TypeScript client checks that its committed template is current.

use std::path::Path;

use crate::run::network::Network;
use crate::run::web;

#[test]
fn a_browser_without_a_network_confirms_only_what_was_recorded() {
    let Some(chromium) = quipu_testkit::chromium() else {
        return quipu_testkit::skip("no chromium");
    };
    if !web::node_js_is_there("tests/explorer") {
        return;
    }
    let _writes = quipu_testkit::beside_writes();
    let network = Network::created(1);
    network.ok("network up --detach --witnesses 1");
    let hosting = Network::up(1);
    crate::gateway::hosted::save_receipt(&hosting, "hosted.receipt");
    hosting.down();
    let variables = [
        ("QUIPU_CHROMIUM", chromium.as_path()),
        ("QUIPU_CLI", Path::new(quipu_testkit::cli_program())),
        ("QUIPU_DIR", network.dir()),
        ("QUIPU_HOSTING_DIR", hosting.dir()),
    ];
    web::run("tests/explorer", &["node", "--test", "receipt-page.js"], &variables);
}
