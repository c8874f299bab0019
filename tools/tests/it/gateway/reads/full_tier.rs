//! Fuzzing of all routes from the gateway's OpenAPI description, and the memory of large scans.

use std::fs;
use std::process::Command;

use super::{Api, apply, populated, put, start};
use crate::gateway::{Gateway, private, two_shards};
use crate::run::network::Network;
use crate::run::web::python_imports;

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

/// `names` continues the section `[parameters]`. Further options may follow the `phases`.
fn fuzz(api: &Api, names: &str, phases: &str) {
    let folder = tempfile::tempdir().unwrap();
    // Requests must not wait for transactions that do not exist, and a stream does not end.
    fs::write(folder.path().join("schemathesis.toml"), format!("[parameters]\ntimeout = 0\n{names}")).unwrap();
    let line = format!(
        "-m schemathesis.cli run http://{}/openapi.json --checks {CHECKS} --phases {phases} --max-examples 25 \
         --exclude-path /v1/events --seed {} --generation-database none --suppress-health-check all \
         --request-timeout 120 --no-color --continue-on-failure --header",
        api.address,
        quipu_testkit::first_seed(),
    );
    let mut python = Command::new("python3");
    python.args(line.split(' ')).arg(format!("Authorization: {}", api.authorization));
    let output = python.current_dir(folder.path()).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    println!("{report}");
    assert!(output.status.success() && report.contains(" passed"));
}

#[test]
#[ignore = "full tier: searches random requests"]
fn schemathesis_finds_no_server_error_in_the_private_routes() {
    if !python_imports("schemathesis") {
        return;
    }
    let (_network, gateway) = private::start();
    let api = Api::of(&gateway);
    let phases = "examples,coverage,fuzzing --include-tag private";
    let namespace = "'path.namespace' = 'deals'";
    // An erasure is final, so the run with a fixed key has none.
    fuzz(&api, &format!("{namespace}\n'path.key' = 'k'"), &format!("{phases} --exclude-method DELETE"));
    fuzz(&api, namespace, phases);
    fuzz(&api, "", phases);
    assert!(gateway.log().contains("private read caller"));
}

#[test]
#[ignore = "full tier: searches random requests"]
fn schemathesis_finds_no_server_error() {
    if !python_imports("schemathesis") {
        return;
    }
    let (network, gateway, _) = populated();
    let mixed = apply(&gateway, &[put("default", "key", "new"), put("land", "key", "new")]);
    fuzz(&Api::of(&gateway), "", "examples,coverage,fuzzing");
    let names = format!("\"path.id\" = {}{NAMES}", mixed["id"]);
    fuzz(&Api::limited(&network, &gateway, "default,cash"), &names, "fuzzing");

    let network = Network::sharded(2);
    let gateway = start(&network, "");
    apply(&gateway, &[put("default", "key", "value")]);
    fuzz(&Api::of(&gateway), NAMES, "fuzzing");
}

#[test]
#[ignore = "full tier: searches a large amount of data"]
fn concurrent_scans_of_shards_take_bounded_memory() {
    let network = two_shards();
    let gateway = Gateway::start(network.dir(), &network.path("gateway"), &["--timeout", "2min"]);
    for key in 0..100 {
        apply(&gateway, &[put("default", &key.to_string(), &"v".repeat(120_000))]);
    }
    // Together, these merge 1,100 MiB.
    std::thread::scope(|threads| {
        for _ in 0..96 {
            threads.spawn(|| assert!(Api::of(&gateway).ok("/v1/state/default")["next"].is_string()));
        }
    });
    let process = procfs::process::Process::new(gateway.process.id().try_into().unwrap());
    let peak_mib = process.unwrap().status().unwrap().vmhwm.unwrap() / 1024;
    println!("peak memory: {peak_mib} MiB");
    assert!(peak_mib < 700);
}
