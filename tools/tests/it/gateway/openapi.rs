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
        assert!(is_request || !has_optional_text(schema), "{name} must use TextOrNull");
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

    use quipu_testkit::{find_program, http, skip};

    use super::Gateway;
    use crate::run::network::{Network, listed};
    use crate::run::{said, text, words};

    const PROGRAMS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/openapi");

    /// A generated Go client checks patterns with this module. A stand-in spares the test a download.
    const GO_FILES: [(&str, &str); 3] = [
        (
            "go/go.mod",
            "module clients\ngo 1.23\nrequire gopkg.in/validator.v2 v2.0.1\n\
             replace gopkg.in/validator.v2 => ./validator\n",
        ),
        ("go/validator/go.mod", "module gopkg.in/validator.v2\ngo 1.23\n"),
        ("go/validator/validator.go", "package validator\nfunc Validate(any) error { return nil }\n"),
    ];
    /// The generator's jar has all else that a generated Java client needs.
    const JAVA_ANNOTATION: &str =
        "package javax.annotation; public @interface Generated { String value(); String date(); String comments(); }";

    /// Generates clients from `gateway.json` and `node.json` in the network's folder, and runs programs that use them.
    struct Clients<'a> {
        network: &'a Network,
        /// The folder with the generator and the libraries of its Python clients.
        packages: String,
        /// Of the gateway and of a node.
        urls: [String; 2],
        token: String,
    }

    impl Clients<'_> {
        fn jar(&self) -> String {
            format!("{}/openapi_generator_cli/openapi-generator.jar", self.packages)
        }

        #[track_caller]
        fn run(&self, command: &mut Command) {
            said(command.current_dir(self.network.dir()).env("QUIPU_TOKEN", &self.token)).expect(0);
        }

        fn generate(&self, options: &str) {
            self.run(Command::new("java").args(["-jar", &self.jar(), "generate"]).args(words(options)));
        }

        fn use_python(&self) {
            self.generate("--input-spec gateway.json --generator-name python --output generated");
            let mut python = Command::new("python3");
            python.args(["-B", &format!("{PROGRAMS}/use_client.py"), "gateway.json", &self.urls[0]]);
            self.run(python.env("PYTHONPATH", format!("{}:generated", self.packages)));
        }

        fn use_go(&self) {
            for name in ["gateway", "node"] {
                self.generate(&format!(
                    "--input-spec {name}.json --generator-name go --output go/{name} --package-name {name} \
                     --additional-properties withGoMod=false"
                ));
            }
            fs::create_dir(self.network.path("go/validator")).unwrap();
            for (name, content) in GO_FILES {
                self.network.write(name, content);
            }
            fs::copy(format!("{PROGRAMS}/use_client.go"), self.network.path("go/use_client.go")).unwrap();
            self.run(quipu_testkit::tool("go").args(words("-C go build -o use_client .")).env("GOPROXY", "off"));
            self.run(Command::new(self.network.path("go/use_client")).args(&self.urls).env("no_proxy", "*"));
        }

        fn use_java(&self) {
            for name in ["gateway", "node"] {
                self.generate(&format!(
                    "--input-spec {name}.json --generator-name java --library native --output java \
                     --invoker-package {name} --api-package {name}.api --model-package {name}.model \
                     --additional-properties openApiNullable=false,useSingleRequestParameter=true,sourceFolder=sources \
                     --parameter-name-mappings wait=waitFor"
                ));
            }
            self.network.write("java/sources/Generated.java", JAVA_ANNOTATION);
            let classes = format!("classes:{}", self.jar());
            let mut javac = Command::new("javac");
            javac.args(["-proc:none", "-encoding", "UTF-8", "-d", "classes", "-cp", &classes]);
            let sources = self.network.tool("find", "java/sources -name *.java").expect(0).out;
            self.run(javac.args(sources.lines()).arg(format!("{PROGRAMS}/UseClient.java")));
            self.run(Command::new("java").args(["-cp", &classes, "UseClient"]).args(&self.urls));
        }
    }

    #[test]
    #[ignore = "full tier: needs openapi-generator, a JDK and Go"]
    fn generated_clients_compile_and_work_in_python_go_and_java() {
        let compilers = find_program("javac").and(find_program("go"));
        let (Ok(packages), Some(_)) = (env::var("QUIPU_TEST_OPENAPI_GENERATOR"), compilers) else {
            return skip("openapi-generator, a JDK or Go is not installed");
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
        network.write("gateway.json", gateway.get("/openapi.json").body);
        let node = text(&listed(&network.ok("network status --network shard1"))[0]["http"]);
        let address = node.trim_start_matches("http://");
        network.write("node.json", http::get(address, "/openapi.json").body);
        let clients =
            Clients { network: &network, packages, urls: [gateway.url(), node], token: text(&grant["token"]) };
        // The Python program uses every operation, and records the answers that the other two decode.
        clients.use_python();
        network.ok("proof verify proof --genesis .");
        network.ok("receipt verify receipt --genesis .");
        clients.use_go();
        clients.use_java();
    }
}
