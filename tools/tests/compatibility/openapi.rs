//! The OpenAPI documents of the node and the gateway keep everything that those of the latest release have.
//!
//! A generated client makes a type of each schema's name and a method of each operation's id, so those are promises
//! too. The fixtures are what the release's programs serve at `/openapi.json`.

use std::path::Path;

use quipu_testkit::{Process, http, reserve_address};
use serde_json::{Value, json};

use crate::run::network::{Network, listed};
use crate::run::{text, words};

const RELEASED: &str = "tests/compatibility/fixtures/0fa70c4c-openapi";

/// The keywords that are not compared: prose, the program's version, and constraints, which name nothing.
const MAY_CHANGE: [&str; 9] =
    ["info", "summary", "description", "example", "examples", "required", "minimum", "maximum", "maxItems"];

/// The keywords whose keys are names that we chose, such as a field `description`.
const NAMED: [&str; 3] = ["properties", "schemas", "headers"];

#[test]
fn no_route_field_or_schema_of_the_release_has_vanished() {
    let network = Network::created(1);
    let node = text(&listed(&network.ok("network up --detach"))[0]["http"]);
    let gateway = reserve_address().to_string();
    let command = network.command(&words(&format!("gateway --dir gateway --listen {gateway}")));
    let process = Process::spawn(command, &network.path("gateway.log"));
    process.wait_for_log("the gateway has started");

    for (name, address) in [("node.json", node.trim_start_matches("http://")), ("gateway.json", &gateway)] {
        let released = std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join(RELEASED).join(name)).unwrap();
        let released: Value = serde_json::from_slice(&released).unwrap();
        assert!(released["paths"]["/v1/state/{namespace}/{key}"].is_object(), "{name}");
        let lost = vanished(&released, &http::get(address, "/openapi.json").expect(200), name);
        assert!(lost.is_empty(), "programs that were written for the release may use these: {lost:#?}");
    }
}

/// Lists the places in `old` that `new` lacks. `place` names `old`, as keys that are separated by spaces.
fn vanished(old: &Value, new: &Value, place: &str) -> Vec<String> {
    let new_items = new.as_array().map_or(std::slice::from_ref(new), Vec::as_slice);
    match old {
        Value::Object(fields) => {
            let has_names = NAMED.iter().any(|keyword| place.ends_with(&format!(" {keyword}")));
            let promised = fields.iter().filter(|(key, _)| has_names || !MAY_CHANGE.contains(&key.as_str()));
            Vec::from_iter(promised.flat_map(|(key, old)| {
                let place = format!("{place} {key}");
                new.get(key).map_or_else(|| vec![place.clone()], |new| vanished(old, new, &place))
            }))
        }
        // The order of parameters and variants means nothing, so each is compared with the one that is most like it.
        Value::Array(items) => Vec::from_iter(items.iter().flat_map(|old| {
            let differences = new_items.iter().map(|new| vanished(old, new, place));
            differences.min_by_key(Vec::len).unwrap_or_else(|| vec![format!("{place} {old}")])
        })),
        // A single type may become a list that has it.
        _ if new_items.contains(old) => Vec::new(),
        _ => vec![format!("{place} {old}")],
    }
}

#[test]
fn the_comparison_finds_each_kind_of_loss_and_allows_additions() {
    let old = json!({
        "paths": {"/a": {"get": {
            "summary": "Reads.", "operationId": "read", "parameters": [{"name": "x"}, {"name": "y"}],
        }}},
        "schemas": {"A": {"properties": {"description": {"type": "string", "enum": ["on", "off"]}}}},
    });
    let compare = |from: &str, to: &str| {
        assert!(old.to_string().contains(from), "{from}");
        vanished(&old, &serde_json::from_str(&old.to_string().replace(from, to)).unwrap(), "api").join("; ")
    };
    assert_eq!(compare("/a", "/b"), "api paths /a");
    assert_eq!(compare("get", "put"), "api paths /a get");
    assert_eq!(compare("read", "fetch"), r#"api paths /a get operationId "read""#);
    assert_eq!(compare(r#",{"name":"y"}"#, ""), r#"api paths /a get parameters name "y""#);
    assert_eq!(compare(r#""A""#, r#""B""#), "api schemas A");
    assert_eq!(compare("description", "details"), "api schemas A properties description");
    assert_eq!(compare("string", "integer"), r#"api schemas A properties description type "string""#);
    assert_eq!(compare(r#","off""#, ""), r#"api schemas A properties description enum "off""#);

    assert_eq!(compare("Reads.", "Reads a value."), "");
    assert_eq!(compare(r#"{"name":"x"}"#, r#"{"name":"w"},{"name":"x","in":"query"}"#), "");
}
