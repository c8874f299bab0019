//! A browser without a screen looks at every page of the explorer, as a node of a live network serves it. How the pages
//! looked is kept in `explorer` in cargo's folder for the files of tests, `target/tmp`.

use std::path::Path;

use crate::run::web::{Web, chromium, node_js_is_there};

const TYPESCRIPT: &str = "clients/typescript";
const TESTS: &str = "tests/explorer";

#[test]
fn a_browser_finds_and_proves_what_is_in_the_ledger() {
    let Some(chromium) = chromium().filter(|_| node_js_is_there(TYPESCRIPT) && node_js_is_there(TESTS)) else {
        return;
    };
    let web = Web::up();
    // The tests write with the client.
    web.run(TYPESCRIPT, &["npm", "run", "prepare"], &[]);
    let screenshots = Path::new(env!("CARGO_TARGET_TMPDIR")).join("explorer");
    let variables = [
        ("QUIPU_CHROMIUM", chromium.as_path()),
        ("QUIPU_SCREENSHOTS", screenshots.as_path()),
    ];
    web.run(TESTS, &["node", "--test", "--test-concurrency=1"], &variables);
}
