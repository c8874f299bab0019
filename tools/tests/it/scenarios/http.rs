//! The runners of the node's HTTP API and of the gateway, which have the same routes for reads.

use std::collections::BTreeMap;
use std::path::Path;

use quipu_testkit::http::{self, Connection, Response};
use serde_json::{Value, json};

use super::ledger::MEMBERS;
use super::rust::Rust;
use super::{Runner, bytes, read_result, stream_result};
use crate::gateway::Gateway;
use crate::run::network::Network;
use crate::run::{command, text, words};

pub(super) struct Http {
    address: String,
    server: Server,
}

enum Server {
    /// A node takes only signed transactions, and this signs them.
    Node(Rust),
    /// With the `Authorization` header of each member.
    Gateway(#[expect(dead_code, reason = "it stops when it is dropped")] Box<Gateway>, BTreeMap<&'static str, String>),
}

/// Percent-encodes every byte.
fn encoded(data: &Value) -> String {
    bytes(data).iter().flat_map(|byte| ["%".to_owned(), hex::encode_upper([*byte])]).collect()
}

impl Http {
    pub(super) fn node(address: &str, keys: &Path, ledger: &Path) -> Self {
        Self { address: address.to_owned(), server: Server::Node(Rust::new(keys, ledger)) }
    }

    pub(super) fn gateway(network: &Network) -> Self {
        let token = |member| {
            let rights = "--namespace default --namespace cash --namespace deals --access write --private write";
            let added = network.run_text(&format!("gateway token add {member} --dir gw --key {member}.key {rights}"));
            (member, format!("Bearer {}", added.expect(0).out.trim()))
        };
        let tokens = MEMBERS.map(token).into();
        let line = words("gateway --network . --vault vault --identity our.age");
        let gateway = Gateway::spawn(command(network.dir(), &line), &network.path("gw"));
        Self { address: gateway.address.to_string(), server: Server::Gateway(Box::new(gateway), tokens) }
    }

    fn headers(&self, step: &Value) -> Vec<(&str, &str)> {
        match &self.server {
            Server::Node(_) => Vec::new(),
            Server::Gateway(_, tokens) => vec![("Authorization", &tokens[step["as"].as_str().unwrap()])],
        }
    }

    fn send(&self, step: &Value, line: &str, kind: &str, body: &[u8]) -> Response {
        let headers = [self.headers(step), vec![("Content-Type", kind)]].concat();
        http::request(&self.address, line, &headers, body).unwrap()
    }

    fn request(&self, step: &Value) -> Response {
        let namespace = text(&step["namespace"]);
        let options = ["at", "since", "until", "prefix"].into_iter().filter(|name| !step[name].is_null());
        let mut query = Vec::from_iter(options.map(|name| format!("{name}={}", encoded(&step[name]))));
        query.extend((step["reverse"] == true).then(|| "reverse=true".to_owned()));
        query
            .extend(step.get("key").filter(|_| step["do"] != "apply").map(|key| format!("exact_key={}", encoded(key))));
        let account = || format!("assets/{namespace}/{}/accounts/{}", text(&step["asset"]), encoded(&step["account"]));
        let apply = |operations| json!({"namespace": namespace, "operations": operations, "memo": step["memo"].as_str().unwrap_or("")});
        let (method, route, body) = match (step["do"].as_str().unwrap(), &self.server) {
            ("apply", Server::Node(signer)) => {
                return self.send(step, "POST /v1/transactions", "application/octet-stream", &signer.sign(step));
            }
            ("apply", _) => ("POST", "apply".to_owned(), apply(step["operations"].clone())),
            ("instruct", _) => ("POST", "apply".to_owned(), apply(json!([step["instruction"]]))),
            ("get", _) => ("GET", format!("state/{namespace}/-"), Value::Null),
            ("scan", _) => ("GET", format!("state/{namespace}"), Value::Null),
            ("history", _) => ("GET", format!("history/{namespace}/-"), Value::Null),
            ("balance", _) => ("GET", account(), Value::Null),
            ("statement", _) => ("GET", account() + "/statement", Value::Null),
            ("private_put", _) => ("PUT", format!("private/{namespace}/-"), json!({"value": step["value"]})),
            ("private_get", _) => ("GET", format!("private/{namespace}/-"), Value::Null),
            ("private_erase", _) => ("DELETE", format!("private/{namespace}/-"), Value::Null),
            _ => panic!("unknown step {step}"),
        };
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.send(step, &format!("{method} /v1/{route}?{}", query.join("&")), "application/json", body.as_bytes())
    }
}

impl Runner for Http {
    fn run(&mut self, step: &Value) -> Value {
        if !step["count"].is_null() {
            let path = format!("/v1/events?namespace={}&from={}", text(&step["namespace"]), text(&step["from"]));
            let mut stream = Connection::open(&self.address).unwrap();
            stream.send(&format!("GET {path}"), &self.headers(step), b"");
            if stream.head().unwrap().status == 400 {
                return json!({"error": "invalid_request"});
            }
            // A timeout ends the events, so that a missing one shows as a difference.
            let events = std::iter::from_fn(|| stream.event().ok()).filter(|event| event.name == "transaction");
            return json!({"result": stream_result(step, events.map(|event| event.data))});
        }
        let response = self.request(step);
        let json = response.json();
        let mut warnings = json["warnings"].as_array().cloned().unwrap_or_default();
        warnings.extend(json.get("warning").cloned());
        match json["code"].as_str() {
            // A node reports a failed transaction with the status 200.
            None if json["status"] == "failed" => json!({"error": json.get("detail").unwrap_or(&json["reason"])}),
            None => json!({"result": read_result(step, &json), "warnings": warnings}),
            Some("not_found") if step["do"] != "private_erase" => json!({"result": read_result(step, &Value::Null)}),
            Some(code) => json!({"error": code, "message": json["detail"]}),
        }
    }
}
