//! Who may call a running gateway: the tokens of `quipu gateway token`, and those of a real OpenID provider.

use std::fs;
use std::net::TcpStream;
use std::path::Path;

use quipu_testkit::http::{self, Response};
use quipu_testkit::{Process, find_program, reserve_address, wait_for};
use serde_json::json;

use super::Gateway;
use crate::run::network::Network;
use crate::run::{text, words};

/// A put that always has the same idempotency key.
fn put(gateway: &Gateway, token: &str, namespace: &str) -> Response {
    let headers = [("Authorization", &*format!("Bearer {token}")), ("Idempotency-Key", "one")];
    wait_for("a final answer", || {
        let response = gateway.send("PUT", &format!("/v1/state/{namespace}/k"), &headers, br#"{"value": "v"}"#);
        if [409, 503].contains(&response.status) { Err(response) } else { Ok(response) }
    })
}

#[test]
fn tokens_are_added_limited_and_revoked_while_the_gateway_runs() {
    let network = Network::up(1);
    let gateway = Gateway::start(network.dir(), &network.path("gw"), &[]);
    let run = |line: &str| network.run(&format!("gateway token {line} --dir gw"));
    let add = |line: &str| text(&run(&format!("add {line} --namespace default")).expect(0).json()["token"]);

    let shop = add("shop --key client.key --access write");
    let first = put(&gateway, &shop, "default").expect(200);
    let foreign = put(&gateway, &shop, "other");
    assert_eq!(foreign.expect(403)["code"], "forbidden");
    assert_eq!(foreign.header("www-authenticate"), Some(r#"Bearer error="insufficient_scope""#));
    assert_ne!(put(&gateway, &gateway.token, "default").expect(200)["id"], first["id"]);

    run("revoke shop").expect(0);
    let refused = put(&gateway, &shop, "default");
    assert_eq!((refused.status, refused.header("www-authenticate")), (401, Some(r#"Bearer error="invalid_token""#)));
    assert_eq!(http::get(gateway.address, "/v1/status").header("www-authenticate"), Some("Bearer"));
    let renewed = add("shop --key client.key --access write");
    assert_eq!(put(&gateway, &renewed, "default").expect(200), first);

    let reader = add("reader --key client.key --access read --requests-per-second 1");
    put(&gateway, &reader, "default").expect(403);
    let limited = (0..1000).map(|_| put(&gateway, &reader, "default")).find(|response| response.status == 429);
    assert_eq!(limited.unwrap().header("retry-after"), Some("1"));

    run("add shop --key client.key --access read --namespace default").expect(2);
    run("add other --key client.key --access read --namespace de*").expect(2);
    assert_ne!(run("add other --key genesis.toml --access read --namespace default").code, Some(0));
    let list = run("list").expect(0);
    let entry = |name, access, rate: Option<u32>| {
        let key = network.path("client.key");
        json!({"name": name, "key": key, "namespaces": ["default"], "access": access, "requests_per_second": rate})
    };
    assert_eq!(list.json()["tokens"], json!([entry("shop", "write", None), entry("reader", "read", Some(1))]));

    let path = network.path("gw/gateway.toml");
    let config = fs::read_to_string(&path).unwrap();
    let mistake = run(&format!("revoke {renewed}")).expect(4);
    fs::write(&path, format!("tokens = ['{renewed}']")).unwrap();
    put(&gateway, &renewed, "default").expect(200);
    let written = [gateway.log(), config, mistake.err].concat();
    assert!(written.contains("token:shop") && written.contains("cannot reload"), "{written}");
    for token in [&shop, &renewed, &reader, &gateway.token] {
        assert!(!written.contains(&token[4..20]), "{written}");
    }
}

#[test]
fn a_replaced_key_file_no_longer_signs() {
    let network = Network::up(1);
    for name in ["valid", "old", "new"] {
        network.ok(&format!("key generate {name}.key"));
        network.ok(&format!("member add {name} {name}.key --role writer"));
    }
    let install = |file| fs::rename(network.path(file), network.path("app.key")).unwrap();
    install("valid.key");
    let [first, second, third] = ["first", "second", "third"].map(|name| {
        let grant = "--key app.key --access write --namespace default,quipu.system";
        text(&network.ok(&format!("gateway token add {name} --dir gw {grant}"))["token"])
    });
    let gateway = Gateway::start(&network.path("genesis.toml"), &network.path("gw"), &[]);
    let signer = |token| {
        let id = text(&put(&gateway, token, "default").expect(200)["id"]);
        text(&network.ok(&format!("tx show {id}"))["member"])
    };
    let wait_for_readiness = |status| {
        wait_for("the readiness to change", || match gateway.get("/readyz") {
            response if response.status == status => Ok(()),
            response => Err(response),
        });
    };
    assert_eq!(signer(&first), "valid");
    // The ledger still accepts the first key, so only the change of the file can make the gateway drop it.
    install("old.key");
    assert_eq!(signer(&second), "old");
    network.ok("member revoke old");
    wait_for_readiness(503);
    install("new.key");
    wait_for_readiness(200);
    assert_eq!(signer(&third), "new");
    assert_eq!(put(&gateway, &second, "quipu.system").expect(403)["code"], "forbidden");
    assert!(gateway.log().contains("no `urls` in [reads]"));
}

#[test]
fn a_real_provider_is_trusted_over_tls_and_may_change_its_key() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/oidc");
    if !package.join("node_modules").is_dir() || ["node", "openssl", "curl"].map(find_program).contains(&None) {
        return quipu_testkit::skip("no Node.js, openssl or curl, or no npm packages in tools/tests/oidc");
    }
    let network = Network::up(1);
    let address = reserve_address();
    let tool = |program, line: &str| network.tool(program, line).expect(0).out;
    tool(
        "openssl",
        "req -x509 -newkey ed25519 -nodes -keyout tls.key -out tls.crt -subj /CN=issuer \
         -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
    );
    let config = format!(
        "[oidc]\nissuer = 'https://{address}'\naudience = 'urn:gateway'\n[[oidc.callers]]\n\
         claims = {{ client_id = 'shop', scope = 'ledger' }}\n\
         key = 'client.key'\nnamespaces = ['default']\naccess = 'write'"
    );
    network.write("sso.toml", config);
    // The gateway starts before the provider does.
    let mut command = network.plain(&words("gateway --config sso.toml --access-log access.log"));
    command.env("SSL_CERT_FILE", "tls.crt");
    let gateway = Gateway::spawn(command, &network.path("gw"));

    let mut node = quipu_testkit::tool("node");
    node.arg(package.join("provider.mjs"))
        .args([&address.port().to_string(), "tls.crt", "tls.key"])
        .current_dir(network.dir());
    let mut provider = Process::spawn(node, &network.path("provider.log"));
    let login = |client, audience| {
        wait_for("the provider", || TcpStream::connect(address));
        let request = format!(
            "-sS --noproxy * --cacert tls.crt -u {client}:secret https://{address}/token \
             -d grant_type=client_credentials&scope=ledger&resource={audience}"
        );
        text(&tool("curl", &request).parse::<serde_json::Value>().unwrap()["access_token"])
    };
    let old = login("shop", "urn:gateway");
    let first = put(&gateway, &old, "default").expect(200);
    put(&gateway, &old, "other").expect(403);
    put(&gateway, &login("stranger", "urn:gateway"), "default").expect(403);
    assert!(network.read_text("access.log").lines().last().unwrap().contains("#stranger"), "the refused user is named");
    put(&gateway, &login("shop", "urn:other"), "default").expect(401);

    let mut distrustful = Gateway::start(network.dir(), &network.path("gw2"), &["--config", "sso.toml"]);
    distrustful.token.clone_from(&old);
    distrustful.get("/v1/state/default/k").refused(503, "issuer_unavailable");
    distrustful.process.wait_for_log("certificate");

    provider.kill();
    assert_eq!(put(&gateway, &old, "default").expect(200), first);
    provider.restart();
    assert_eq!(put(&gateway, &login("shop", "urn:gateway"), "default").expect(200), first);
    put(&gateway, &old, "default").expect(401);
    let log = gateway.log();
    assert!(log.contains(&format!("oidc:https://{address}#shop")) && !log.contains("eyJ"), "{log}");
}
