//! Fuzzing of all routes from the gateway's OpenAPI description, and tests that wait for a timeout.

use std::fs;
use std::process::Command;

use rustix::process::Signal;

use super::{Api, apply, populated, put, start};
use crate::run::network::{Network, signal};
use crate::run::text;

const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance,\
                      unsupported_method,ignored_auth";

/// Generated names seldom exist, so some runs use these.
const NAMES: &str = r#"
"path.namespace" = "default"
"path.key" = "key"
[[operations]]
include-path-regex = "^/v1/(assets|instructions)/"
[operations.parameters]
"path.namespace" = "cash"
"path.asset" = "EUR"
"path.account" = "client/shop"
"path.owner" = "client"
"path.id" = "first"
"#;

/// `names` continues the section `[parameters]`.
fn fuzz(api: &Api, names: &str, phases: &str) {
    let folder = tempfile::tempdir().unwrap();
    // Requests must not wait for transactions that do not exist, and a stream does not end.
    fs::write(
        folder.path().join("schemathesis.toml"),
        format!("[parameters]\ntimeout = 0\n{names}"),
    )
    .unwrap();
    let line = format!(
        "-m schemathesis.cli run http://{}/openapi.json --checks {CHECKS} --phases {phases} --max-examples 25 \
         --exclude-path /v1/events --seed {} --generation-database none --suppress-health-check all \
         --request-timeout 120 --no-color --continue-on-failure --header",
        api.address,
        quipu_testkit::first_seed(),
    );
    let mut python = Command::new("python3");
    python
        .args(line.split(' '))
        .arg(format!("Authorization: {}", api.authorization));
    let output = python.current_dir(folder.path()).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    println!("{report}");
    assert!(output.status.success() && report.contains(" passed"));
}

#[test]
#[ignore = "takes minutes"]
fn schemathesis_finds_no_server_error() {
    let probe = Command::new("python3").args(["-c", "import schemathesis"]).output();
    if !probe.is_ok_and(|output| output.status.success()) {
        return quipu_testkit::skip("no Python with schemathesis");
    }
    let (network, gateway, _) = populated();
    let mixed = apply(&gateway, &[put("default", "key", "new"), put("land", "key", "new")]);
    fuzz(&Api::of(&gateway), "", "examples,coverage,fuzzing");
    let names = format!("\"path.id\" = {}{NAMES}", mixed["id"]);
    fuzz(&Api::limited(&network, &gateway, "default,cash"), &names, "fuzzing");

    let network = Network::none();
    network.ok("network up --shards 2 --nodes 1 --detach");
    let gateway = start(&network, "");
    apply(&gateway, &[put("default", "key", "value")]);
    fuzz(&Api::of(&gateway), NAMES, "fuzzing");
}

#[test]
#[ignore = "waits for the timeouts of a silent node"]
fn reads_and_streams_leave_a_frozen_node() {
    let network = Network::up(3);
    let gateway = start(&network, "");
    let api = Api::of(&gateway);
    let mut events = api.watch("only=transactions&from=1", "");
    let serving = text(&api.ok("/v1/status")["name"]);
    signal(
        network.status().iter().find(|node| node["name"] == serving).unwrap(),
        Signal::STOP,
    );
    let written = apply(&gateway, &[put("default", "key", "value")]);
    assert_eq!(api.ok("/v1/state/default/key")["value"], "value");
    assert_eq!(events.next().unwrap().1["id"], written["id"]);
}
