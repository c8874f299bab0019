//! A headless browser checks every page of the explorer on a live network. Outside the quick tier it also saves
//! screenshots to `target/tmp/explorer`; they are for people to look at, and no assertion reads them.
//!
//! The same run of `node --test` includes the unit tests of the explorer's JSON formatting and diff.

use std::path::Path;

use quipu_testkit::by_tier;

use crate::run::network::Network;
use crate::run::web::{Web, compile_client, node_js_is_there};

const TYPESCRIPT: &str = "clients/typescript";
const TESTS: &str = "tests/explorer";
/// The quick tier leaves out provenance, governance, filters, policies, payments, private values and linked ledgers.
const QUICK_FILES: &str = "explorer.test.js values.test.js";

#[test]
fn a_browser_finds_and_proves_what_is_in_the_ledger() {
    quipu_testkit::needs_quiet("it looks for its own transactions among the newest few");
    let Some(chromium) = quipu_testkit::chromium() else {
        return quipu_testkit::skip("no chromium");
    };
    if !node_js_is_there(TYPESCRIPT) || !node_js_is_there(TESTS) {
        return;
    }
    let (shards, web) = std::thread::scope(|scope| {
        let shards = scope.spawn(|| by_tier(false, true).then(|| Network::sharded(2)));
        let web = Web::up();
        (shards.join().unwrap(), web)
    });
    // The tests write with the client.
    compile_client();
    let screenshots = Path::new(env!("CARGO_TARGET_TMPDIR")).join("explorer");
    let mut variables =
        vec![("QUIPU_CHROMIUM", chromium.as_path()), ("QUIPU_CLI", Path::new(quipu_testkit::cli_program()))];
    variables.extend(shards.iter().map(|shards| ("QUIPU_SHARDS", shards.dir())));
    variables.extend(by_tier(None, Some(("QUIPU_SCREENSHOTS", screenshots.as_path()))));
    let files = by_tier(QUICK_FILES, "");
    let command = format!("node --test --test-concurrency=1 {files}");
    web.run(TESTS, &Vec::from_iter(command.split_whitespace()), &variables);
}

#[test]
fn a_browser_reads_a_busy_ledger_through_a_proxy() {
    let Some(chromium) = quipu_testkit::chromium() else {
        return quipu_testkit::skip("no chromium");
    };
    if !node_js_is_there(TYPESCRIPT) || !node_js_is_there(TESTS) {
        return;
    }
    compile_client();
    let _writes = quipu_testkit::beside_writes();
    Web::up().run(TESTS, &["node", "--test", "proxy.test.js"], &[("QUIPU_CHROMIUM", &chromium)]);
}
