//! Fuzzing from the OpenAPI description: no response is a server error or is missing from the description.

use std::process::Command;

use quipu_ledger::asset::AssetAction;
use quipu_ledger::policy::{Owner, Policy};
use quipu_node::clock;
use quipu_testkit::by_tier;

use super::bank::{Bank, pay, text};
use crate::governed::{instruct, name, namespace, payment};

/// What is checked of each answer.
const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,\
                      response_headers_conformance,response_schema_conformance,unsupported_method,\
                      allow_header_conformance,negative_data_rejection";

/// The statuses that count as the rejection of invalid data: Schemathesis's defaults, and 413. The node refuses a body
/// above its limit before it reads the fields.
const REJECTIONS: &str = r#"
[checks.negative_data_rejection]
expected-statuses = [400, 401, 403, 404, 405, 406, 409, 413, 415, 422, 428, 429, "5xx"]
"#;

/// The names that exist, for the routes that need a policy or have filters.
const NAMES_BY_ROUTE: &str = r#"
[[operations]]
include-path-regex = "^/v1/(assets|instructions)/"
[operations.parameters]
"path.namespace" = "cash"
"path.asset" = "EUR"
"path.account" = "client/a"
"path.owner" = "client"
"path.id" = "hold"
[[operations]]
include-path-regex = "^/v1/owners/"
[operations.parameters]
"path.namespace" = "land"
"path.key" = "key"
[[operations]]
include-path = "/v1/activity"
[operations.parameters]
"query.namespace" = "cash"
"query.member" = "client"
"#;

#[test]
fn every_answer_is_one_that_the_description_has() {
    // It leaves what it has found where it runs.
    let folder = tempfile::tempdir().unwrap();
    let python = |words: &[&str]| {
        let mut python = Command::new("python3");
        python.current_dir(folder.path());
        python.args(["-m", "schemathesis.cli"]).args(words);
        python.output().unwrap()
    };
    let probe = "import importlib.metadata as m; m.version('schemathesis')";
    if !quipu_testkit::can_run("python3", &["-c", probe], "no Python with schemathesis") {
        return;
    }
    let bank = Bank::start(|http| http.requests_per_second = 0).open();
    bank.runtime.block_on(bank.governor.add_namespace("land", Policy::Owned));
    bank.apply(Owner::Member(name("client")).claim(&namespace("land.owner"), b"key").into());
    let payment = payment("a", "b", 1);
    let deadline = clock::wall().plus(600_000);
    bank.apply(instruct("hold", AssetAction::Hold { payment, deadline }));
    let known = bank.send(pay("refused", "a", "b", 9999));
    let served = &bank.served;
    served.submit(&served.put("key", "value"));
    served.submit(&served.put("other key", "value"));
    // Requests must not wait for transactions that do not exist.
    let patience = "[parameters]\ntimeout = 0\n".to_owned();
    // What is made up is seldom there: so once more with names of what is.
    let names =
        format!("\"path.id\" = \"{}\"\n\"path.namespace\" = \"default\"\n\"path.key\" = \"key\"\n", text(&known["id"]))
            + NAMES_BY_ROUTE;
    let all = [
        "--phases",
        // The coverage phase takes most of the time. It tries the boundary values of every parameter.
        by_tier("examples,fuzzing", "examples,coverage,fuzzing"),
        "--max-examples",
        by_tier("2", "25"),
    ];
    let there = ["--phases", "fuzzing", "--mode", "positive", "--max-examples", by_tier("2", "10")];
    let seed = quipu_testkit::first_seed().to_string();
    let mut runs = vec![(patience.clone(), all.as_slice())];
    runs.extend(by_tier(false, true).then(|| (patience + &names, there.as_slice())));
    for (config, phases) in runs {
        std::fs::write(folder.path().join("config.toml"), config + REJECTIONS).unwrap();
        let url = format!("http://{}/openapi.json", served.address);
        let mut words = vec!["--config-file", "config.toml", "run", &url, "--checks", CHECKS];
        // A stream does not end.
        words.extend(["--exclude-path", "/v1/events", "--seed", &seed, "--generation-database", "none"]);
        // The generator discards values that cannot be a path segment, and with three segments that is most examples.
        words.extend(["--suppress-health-check", "filter_too_much"]);
        words.extend(["--no-color", "--continue-on-failure"]);
        let found = python(&[&words, phases].concat());
        let text = String::from_utf8_lossy(&found.stdout);
        assert!(found.status.success(), "{text}\n{}", String::from_utf8_lossy(&found.stderr));
        assert!(text.contains(" passed"), "{text}");
    }
}
