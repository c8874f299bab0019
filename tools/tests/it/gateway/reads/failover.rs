//! The nodes behind the gateway: their credentials, their failures, and servers that are not nodes.

use quipu_testkit::ScriptedServer;
use rustix::process::Signal;
use serde_json::json;

use super::{Api, apply, put, start};
use crate::run::network::{Network, signal};
use crate::run::text;

#[test]
fn reads_and_streams_outlive_their_node() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    let network = Network::up(3);
    let gateway = start(&network, "");
    let nodes = network.status();
    let api = Api::of(&gateway);
    let kill_serving_node = || {
        let serving = api.ok("/v1/status");
        let node = nodes.iter().find(|node| node["name"] == serving["name"]);
        signal(node.unwrap(), Signal::KILL);
    };
    let mut events = api.watch("only=transactions", "");
    for round in 0..10 {
        if round == 5 {
            kill_serving_node();
        }
        let written = apply(&gateway, &[put("default", "key", &round.to_string())]);
        let block = api.ok(&format!("/v1/blocks/{}", text(&written["height"])));
        assert_eq!(block["transactions"][0]["id"], written["id"]);
        assert_eq!(api.ok("/v1/state/default/key")["value"], round.to_string());
        assert_eq!(events.next().unwrap().1["id"], written["id"]);
    }
    kill_serving_node();
    // The last node has no leader, and the gateway has not seen this namespace yet.
    assert_eq!(api.ok("/v1/state/other?consistency=local")["entries"], json!([]));
    network.down();
    assert_eq!(events.next(), None);
    assert_eq!(api.get("/v1/status", &[]).json()["code"], "unavailable");
}

/// A server that claims to be a node of `network`, and gives `answer` to every other request.
fn scripted(network: &str, answer: String) -> ScriptedServer {
    let status = json!({"network": network}).to_string();
    let status = ScriptedServer::answer(200, "Content-Type: application/json\r\n", &status);
    ScriptedServer::start(move |_, head| Some(if head.contains("/v1/status") { &status } else { &answer }.clone()))
        .unwrap()
}

#[test]
fn configured_nodes_are_tried_with_the_gateways_own_token() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    let network = Network::created(1);
    let openssl = |line| network.tool("openssl", line).expect(0);
    openssl(
        "req -x509 -newkey ed25519 -nodes -subj /CN=n -addext subjectAltName=IP:127.0.0.1 -keyout tls.key -out tls.pem",
    );
    network.write("node.token", "abc\n");
    network.ok("network up --detach");
    network.down();
    let secured = network.read_text("node1/node.toml")
        + "\n[http.tls]\ncertificate = '../tls.pem'\nkey = '../tls.key'\n[[http.tokens]]\nname = 'gateway'\n\
           sha256 = 'ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad'";
    network.write("node1/node.toml", secured);
    let up = network.ok("network up --detach");
    let id = text(&up["network"]);
    let url = text(&up["nodes"][0]["http"]);
    let written = network.ok("tx put key value");

    for (config, cause) in [("token_file = '../node.token'", "certificate"), ("ca = '../tls.pem'", "token_file")] {
        let refused = start(&network, &format!("[reads]\n{config}")).get("/v1/status");
        assert_eq!(refused.status, 503);
        assert!(text(&refused.json()["detail"]).contains(cause), "{}", refused.json());
    }

    let before_the_node = |servers: &[ScriptedServer]| {
        let urls = json!(Vec::from_iter(servers.iter().map(|server| &server.endpoint).chain([&url])));
        start(&network, &format!("[reads]\nurls = {urls}\ntoken_file = '../node.token'\nca = '../tls.pem'"))
    };
    let answer = |status, kind, body| ScriptedServer::answer(status, &format!("Content-Type: {kind}\r\n"), body);
    let elsewhere = scripted(&id, String::new());
    let faulty = [
        scripted("another", answer(200, "application/json", "{}")),
        scripted(&id, answer(200, "text/html", "Log in")),
        scripted(&id, answer(200, "application/json", "{cut off}").replace("off}", "")),
        scripted(&id, answer(404, "application/problem+json", r#"{"code":"not_known_here"}"#)),
        scripted(&id, answer(503, "application/problem+json", r#"{"code":"busy"}"#)),
        scripted(&id, ScriptedServer::answer(307, &format!("Location: {}\r\n", elsewhere.endpoint), "")),
    ];
    let gateway = before_the_node(&faulty);
    assert_eq!(Api::of(&gateway).get("/v1/state/default/key", &[("Cookie", &gateway.token)]).json()["value"], "value");
    for requests in faulty.iter().map(|server| server.requests().concat()) {
        assert!(requests.contains("Bearer abc") && !requests.contains(&gateway.token), "{requests}");
    }
    assert!(elsewhere.requests().is_empty());
    drop(gateway);

    let torn = answer(200, "text/event-stream", "id: 0\n\nevent: transaction\nid: 99.0\ndata: {");
    let gateway = before_the_node(&[scripted(&id, torn)]);
    assert_eq!(Api::of(&gateway).watch("only=transactions", "").next().unwrap().1["id"], written["id"]);
    drop(gateway);

    // A node that lags and cannot catch up would deny that the block exists.
    let status = json!({"network": id}).to_string();
    let lagging = ScriptedServer::start(move |_, head| {
        let (status, kind, body) = match head.split(' ').nth(1)? {
            "/v1/status" => (200, "json", status.as_str()),
            "/v1/governance" => (503, "problem+json", r#"{"code":"no_leader"}"#),
            _ => (404, "problem+json", r#"{"code":"not_found"}"#),
        };
        Some(ScriptedServer::answer(status, &format!("Content-Type: application/{kind}\r\n"), body))
    });
    assert_eq!(before_the_node(&[lagging.unwrap()]).get("/v1/blocks/1").status, 200);
}

#[test]
fn a_token_for_another_machine_without_tls_gets_a_warning() {
    let network = Network::created(1);
    network.write("node.token", "abc");
    // The gateway contacts these only for a read.
    let urls = "['http://plain.invalid', 'https://secure.invalid', 'http://127.0.0.1:1']";
    let log = start(&network, &format!("[reads]\nurls = {urls}\ntoken_file = '../node.token'")).log();
    let warnings = Vec::from_iter(log.lines().filter(|line| line.contains("without TLS")));
    assert!(matches!(warnings[..], [line] if line.contains("plain.invalid")), "{log}");
}

#[test]
fn unusable_settings_are_refused_at_the_start() {
    let network = Network::created(1);
    for (settings, cause) in [
        ("urls = ['localhost:1']", "https://HOST:PORT"),
        ("urls = ['http://user:hunter2@127.0.0.1:1']", "without a user"),
        ("token_file = 'hunter2'", "cannot read `token_file`"),
        ("token_file = 'genesis.toml'", "one line"),
        ("ca = 'genesis.toml'", "no certificate"),
        ("shards.east.token_file = 'token'", "[reads.shards.east] needs `urls`"),
    ] {
        network.write("reads.toml", format!("[reads]\n{settings}"));
        let refused = network.run("gateway --dir gateway --config reads.toml --listen 127.0.0.1:0");
        let error = format!("{:?}", refused.expect(2).error());
        assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn reads_and_streams_leave_a_frozen_node() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    let network = Network::up(3);
    let gateway = start(&network, "");
    let api = Api::of(&gateway);
    let mut events = api.watch("only=transactions&from=1", "");
    let serving = text(&api.ok("/v1/status")["name"]);
    signal(network.status().iter().find(|node| node["name"] == serving).unwrap(), Signal::STOP);
    let written = apply(&gateway, &[put("default", "key", "value")]);
    assert_eq!(api.ok("/v1/state/default/key")["value"], "value");
    assert_eq!(events.next().unwrap().1["id"], written["id"]);
}
