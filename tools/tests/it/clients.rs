//! The Python and TypeScript clients against the ledger's test vectors and a running network.

use crate::organisations::Network;
use crate::run::web::{Web, node_js_is_there, python_is_there};

const TYPESCRIPT: &str = "clients/typescript";

#[test]
fn clients_in_other_languages_sign_read_watch_and_verify() {
    let (python, node_js) = (python_is_there(), node_js_is_there(TYPESCRIPT));
    let web = Web::up();
    let short_lifetime = Network::found_with(&["acme", "bank"], &["--max-lifetime", "10s"]);
    short_lifetime.until(&["tx", "put", "ready", "yes"]);
    let variables = [("QUIPU_SHORT_DIR", short_lifetime.dir.path())];
    if python {
        web.run("clients/python", &["python3", "-B", "-m", "unittest", "-v"], &variables);
    }
    if node_js {
        web.compile_client(TYPESCRIPT);
        let tests = "node --test --test-concurrency=1 test/*.test.js";
        web.run(TYPESCRIPT, &["sh", "-c", tests], &variables);
    }
}
