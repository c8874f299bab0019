//! Every operation in the gateway's OpenAPI document, and a client that is generated from it.

use serde_json::{Value, json};

use super::Gateway;

const BYTES: &str = "application/octet-stream";

/// Checks that generated clients can read every response, and that every write refuses headers that it cannot honour.
pub(super) fn check_description(gateway: &Gateway) {
    let document = gateway.get("/openapi.json").expect(200);
    let answers = &document["paths"]["/v1/apply"]["post"]["responses"];
    assert!(answers["200"]["headers"]["Idempotent-Replayed"].is_object());
    assert!(answers["503"]["headers"]["Retry-After"].is_object());
    for (name, schema) in document["components"]["schemas"].as_object().unwrap() {
        let is_request = ["RequestedOperation", "TrialOperation", "TrialRequest"].contains(&name.as_str());
        assert!(is_request || !has_optional_text(schema), "{name} must use NullableText");
    }
    for (path, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            for body in [&operation["requestBody"], &operation["responses"]["200"]] {
                if let Some(bytes) = body["content"].get(BYTES) {
                    let schema = &bytes["schema"];
                    assert_eq!(json!([schema["type"], schema["format"]]), json!(["string", "binary"]), "{path}");
                }
            }
            if method == "get" {
                continue;
            }
            let path = path.replace("{namespace}", "deals").replace("{key}", "price");
            for (name, value, status) in [("If-None-Match", "*", 400), ("Content-Encoding", "gzip", 415)] {
                let refusal = gateway.send(&method.to_uppercase(), &path, &[(name, value)], br#"{"value": "v"}"#);
                let detail = refusal.expect(status)["detail"].to_string();
                assert!(detail.contains(name), "{method} {path}: {detail}");
            }
        }
    }
}

/// Whether a part of `schema` is `Text` or null, which a generated Java client cannot read.
fn has_optional_text(schema: &Value) -> bool {
    match schema {
        Value::Array(items) => {
            items.iter().any(|item| item["$ref"] == "#/components/schemas/Text" || has_optional_text(item))
        }
        Value::Object(fields) => fields.values().any(has_optional_text),
        _ => false,
    }
}

mod full_tier {
    use std::process::Command;
    use std::{env, fs};

    use quipu_testkit::{find_program, skip};

    use super::Gateway;
    use crate::run::network::Network;
    use crate::run::{said, text, words};

    const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/openapi/use_client.py");

    #[test]
    #[ignore = "needs openapi-generator and Java"]
    fn a_generated_client_uses_every_operation() {
        let (Ok(packages), Some(_)) = (env::var("QUIPU_TEST_OPENAPI_GENERATOR"), find_program("java")) else {
            return skip("openapi-generator or Java is not installed");
        };
        let network = Network::sharded(2);
        network.ok_all(&[
            "namespace add local --writers everyone",
            "namespace add cash --policy assets --writers everyone",
            "namespace add deeds --policy owned --writers everyone",
            "private init --namespace deals --identity our.age",
        ]);
        network.write("allow.toml", r#"rule.allow = { on = ["allow"], check = "true", message = "Allowed." }"#);
        network.ok("rules set allow.toml --namespace cash");
        fs::create_dir(network.path("vault")).unwrap();
        let gateway = Gateway::start(network.dir(), &network.path("gw"), &words("--vault vault --identity our.age"));
        let grant =
            network.ok("gateway token add all --dir gw --key client.key --namespace * --access write --private write");
        network.write("openapi.json", gateway.get("/openapi.json").body);
        let mut generate = Command::new("java");
        generate.args(["-jar", &format!("{packages}/openapi_generator_cli/openapi-generator.jar")]);
        generate.args(words("generate --input-spec openapi.json --generator-name python --output generated"));
        said(generate.current_dir(network.dir())).expect(0);
        let mut python = Command::new("python3");
        python.args(["-B", SCRIPT, "openapi.json", &gateway.url()]);
        python.env("PYTHONPATH", format!("{packages}:generated"));
        python.env("QUIPU_TOKEN", text(&grant["token"]));
        said(python.current_dir(network.dir())).expect(0);
        network.ok("proof verify proof --genesis .");
        network.ok("receipt verify receipt --genesis .");
    }
}
