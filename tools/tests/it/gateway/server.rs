//! Starting and stopping, probes, metrics, TLS, keys in an agent, and the OpenAPI document.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use quipu_testkit::http::{self, Connection, Response};
use quipu_testkit::{SshAgent, find_program, reserve_address, skip, wait_until};
use rustix::process::Signal;

use super::Gateway;
use crate::run::network::Network;
use crate::run::{text, words};

fn put(gateway: &Gateway) -> Response {
    gateway.send("PUT", "/v1/state/default/a", &[], br#"{"value": "1"}"#)
}

#[test]
fn unsafe_or_unusable_settings_are_refused() {
    let network = Network::created(1);
    for (options, cause) in [
        // The missing key keeps the gateway from serving if this check is lost.
        ("--listen 0.0.0.0:0 --key missing.key", "--allow-plain-http"),
        ("--listen 127.0.0.1:0 --key missing.key", "missing.key"),
        ("--listen 127.0.0.1:0 --network genesis.toml --key client.key", "token add"),
        ("--listen 127.0.0.1:0 --tls-certificate genesis.toml --tls-key client.key", "no certificate"),
        ("--listen 7300", "HOST:PORT"),
        ("--listen 127.0.0.1:0 --key missing.key --vault vault", "--identity"),
        ("--listen 127.0.0.1:0 --key missing.key --vault . --identity client.key", "client.key"),
        ("--listen 127.0.0.1:0 --vault typo --identity client.key", "not a directory"),
        ("--retention 0s", "at least 1s"),
        ("--key missing.key --idle-timeout 3h", "from 1s to 2h"),
    ] {
        let output = network.run(&format!("gateway --dir gateway {options}")).expect(2);
        assert!(output.err.contains(cause), "{options}: {}", output.err);
    }
}

#[test]
fn it_starts_before_the_network_and_answers_its_requests_before_it_stops() {
    let network = Network::created(1);
    let gateway = Gateway::start(network.dir(), &network.path("gateway"), &[]);
    let probe = |path| http::get(gateway.address, path).status;
    assert_eq!([probe("/livez"), probe("/readyz")], [200, 503]);
    network.ok("network up --detach");
    wait_until("the gateway is ready", || probe("/readyz") == 200);

    let head = format!(
        "PUT /v1/state/default/a HTTP/1.1\r\nHost: gateway\r\nAuthorization: Bearer {}\r\nExpect: 100-continue\r\n\
         Content-Type: application/octet-stream\r\nContent-Length: 1\r\n\r\n",
        gateway.token
    );
    let callers = Vec::from_iter((0..256).map(|_| {
        let mut stream = TcpStream::connect(gateway.address).unwrap();
        let mut interim = [0; 25];
        stream.write_all(head.as_bytes()).unwrap();
        stream.read_exact(&mut interim).unwrap();
        assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");
        stream
    }));
    gateway.process.signal(Signal::TERM);
    wait_until("the gateway accepts no connections", || TcpStream::connect(gateway.address).is_err());
    callers.iter().for_each(|mut stream| stream.write_all(b"1").unwrap());
    for stream in callers {
        let response = std::io::read_to_string(stream).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
    assert!(gateway.process.wait_for_exit().success());
}

#[test]
fn it_serves_tls_and_reloads_only_a_valid_certificate() {
    if find_program("openssl").and(find_program("curl")).is_none() {
        return skip("openssl or curl is not installed");
    }
    let network = Network::created(1);

    let issue = "req -x509 -newkey ed25519 -nodes -subj /CN=gateway -addext subjectAltName=IP:127.0.0.1 \
                 -keyout tls.key -out tls.crt";
    network.tool("openssl", issue).expect(0);
    let options = words("--tls-certificate tls.crt --tls-key tls.key");
    let gateway = Gateway::start(network.dir(), &network.path("gateway"), &options);
    let request = format!("-sS --noproxy * --cacert tls.crt https://{}/livez", gateway.address);
    let probe = || network.tool("curl", &request);
    assert_eq!(probe().expect(0).out, "ok\n");
    assert!(http::request(gateway.address, "GET /livez", &[], b"").is_err());
    assert_ne!(network.tool("curl", &format!("--tls-max 1.2 {request}")).code, Some(0));

    network.write("tls.key", "");
    gateway.process.signal(Signal::HUP);
    gateway.process.wait_for_log("keeping the previous");
    probe().expect(0);
    network.tool("openssl", issue).expect(0);
    gateway.process.signal(Signal::HUP);
    gateway.process.wait_for_log("reloaded the TLS");
    probe().expect(0);
}

#[test]
fn a_request_id_leads_to_the_transaction_and_to_the_log_of_the_node() {
    let network = Network::up(1);
    let gateway = Gateway::start(network.dir(), &network.path("gateway"), &[]);
    for (id, method, token, status, message) in [
        ("first", "PUT", gateway.token.as_str(), 200, "signed"),
        ("replay", "PUT", &gateway.token, 200, "request answered"),
        ("refused", "PUT", "wrong", 401, "authentication failed"),
        ("read", "GET", &gateway.token, 200, "request answered"),
    ] {
        let bearer = format!("Bearer {token}");
        let headers = [("X-Request-Id", id), ("Idempotency-Key", "k"), ("Authorization", &bearer)];
        let response = gateway.send(method, "/v1/state/default/a", &headers, br#"{"value": "1"}"#);
        assert_eq!(response.header("x-request-id"), Some(id));
        let answer = response.expect(status);
        let log = gateway.log();
        let field = format!("request_id=\"{id}\"");
        let line = log.lines().find(|line| line.contains(message) && line.contains(&field)).expect(&log);
        if (method, status) == ("PUT", 200) {
            assert!(line.contains(&format!(" id={}", text(&answer["id"]))), "{line}");
        }
    }
    wait_until("the node logs the read", || {
        std::fs::read_to_string(network.path("node1/node.log")).unwrap().contains("request_id=\"read\"")
    });
}

#[test]
fn it_counts_requests_and_logs_failed_authentications() {
    let network = Network::created(1);
    let scraped = reserve_address();
    let options = ["--metrics", &scraped.to_string()];
    let gateway = Gateway::start(network.dir(), &network.path("gateway"), &options);
    let headers = [("Authorization", "Bearer hunter2"), ("X-Forwarded-For", "hunter2, a\u{2028}b")];
    for index in 0..30 {
        let response = gateway.send("PUT", &format!("/v1/state/default/hunter2-{index}"), &headers, b"");
        response.refused(401, "unauthorized");
    }
    let log = gateway.log();
    let line = log.lines().find(|line| line.contains("authentication failed")).unwrap();
    assert!(line.is_ascii() && line.contains("peer=127.0.0.1") && line.contains("xa8b"), "{line}");
    assert!(line.contains("unknown or has been revoked") && !log.contains("hunter2"), "{log}");

    assert_eq!(http::get(gateway.address, "/metrics").status, 401);
    for page in [gateway.get("/metrics"), http::get(scraped, "/metrics")] {
        assert_eq!(page.metric::<u64>(r#"quipu_gateway_requests_total{kind="write",status="401"}"#), 30);
        assert_eq!(page.metric::<u64>(r#"quipu_gateway_request_duration_seconds_count{kind="write"}"#), 30);
        assert_eq!(page.metric::<u8>("quipu_gateway_store_failing"), 0);
        for name in page.text().lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
            assert!(include_str!("../../../../docs/gateway.md").contains(name), "the manual lacks {name}");
        }
    }
}

#[test]
fn it_signs_with_a_key_in_the_agent_while_the_agent_has_it() {
    let Some(agent) = SshAgent::start() else { return };
    let network = Network::up(1);
    agent.add_key(&network.path("ann.pub"), "ed25519");
    network.ok("member add ann ann.pub --role writer");
    let mut command = network.plain(&["gateway", "--key", "agent:ann.pub"]);
    command.env("SSH_AUTH_SOCK", agent.socket());
    let gateway = Gateway::spawn(command, &network.path("gateway"));
    let id = text(&put(&gateway).expect(200)["id"]);
    assert_eq!(network.ok(&format!("tx show {id}"))["member"], "ann");
    agent.ssh_add(&["-D"]);
    let response = put(&gateway);
    assert_eq!(response.expect(503)["code"], "signer_unavailable");
    assert_eq!(response.header("retry-after"), Some("1"));
}

#[test]
fn the_document_is_complete_and_each_of_its_ledger_routes_needs_a_token() {
    let network = Network::created(1);
    let gateway = Gateway::start(network.dir(), &network.path("gateway"), &[]);
    let document = http::get(gateway.address, "/openapi.json").expect(200);
    for rest in document.to_string().split("\"$ref\":\"#").skip(1) {
        let pointer = rest.split('"').next().unwrap();
        assert!(document.pointer(pointer).is_some(), "{pointer}");
    }
    let paths = document["paths"].as_object().unwrap();
    assert_eq!(Vec::from_iter(paths["/v1/state/{namespace}/{key}"].as_object().unwrap().keys()), ["get", "put"]);
    for (path, item) in paths.iter().filter(|(path, _)| path.starts_with("/v1/")) {
        for (method, operation) in item.as_object().unwrap() {
            let line = format!("{} {}", method.to_uppercase(), path.replace(['{', '}'], ""));
            let response = http::request(gateway.address, &line, &[], b"");
            assert_eq!(response.unwrap().status, 401, "{method} {path}");
            assert!(operation["responses"]["401"]["content"]["application/problem+json"].is_object());
        }
    }
    // The description of an operation has the parser's fields, which its error lists.
    let problem = gateway.send("POST", "/v1/apply", &[], br#"{"operations": [{"": 1}]}"#).expect(400);
    let detail = text(&problem["detail"]);
    let mut parsed = Vec::from_iter(detail.split('`').skip(3).step_by(2));
    parsed.sort_unstable();
    let described = document["components"]["schemas"]["RequestedOperation"]["properties"].as_object();
    assert_eq!(Vec::from_iter(described.unwrap().keys()), parsed);
}

#[test]
fn it_serves_tls_1_2_on_request_and_follows_its_certificate_files() {
    if find_program("openssl").and(find_program("curl")).is_none() {
        return skip("openssl or curl is not installed");
    }
    let network = Network::created(1);
    let scraped = reserve_address();
    for name in ["old", "new"] {
        let issue = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} \
             -addext subjectAltName=IP:127.0.0.1 -keyout {name}.key -out {name}.crt"
        );
        network.tool("openssl", &issue).expect(0);
    }
    let install = |from, to| std::fs::copy(network.path(from), network.path(to)).unwrap();
    install("old.crt", "tls.crt");
    install("old.key", "tls.key");
    let options = format!("--tls-certificate tls.crt --tls-key tls.key --allow-tls12 --metrics {scraped}");
    let gateway = Gateway::start(network.dir(), &network.path("gateway"), &words(&options));
    let check = |certificate: &str, is_stale: u8| {
        for version in ["--tls-max 1.2", "--tlsv1.3"] {
            let request = format!("-sS --noproxy * {version} --cacert {certificate} https://{}/livez", gateway.address);
            network.tool("curl", &request).expect(0);
        }
        assert_eq!(http::get(scraped, "/metrics").metric::<u8>("quipu_gateway_certificate_stale"), is_stale);
    };
    check("old.crt", 0);
    install("new.crt", "tls.crt");
    gateway.process.wait_for_log("keeping the previous certificate");
    check("old.crt", 1);
    install("new.key", "tls.key");
    gateway.process.wait_for_log("loaded a changed TLS certificate");
    check("new.crt", 0);
}

#[test]
fn an_idle_connection_is_kept_for_the_given_time() {
    let network = Network::created(1);
    let gateway = Gateway::start(network.dir(), &network.path("gateway"), &["--idle-timeout", "17s"]);
    let mut connection = Connection::open(gateway.address).unwrap();
    let started = Instant::now();
    assert_eq!(connection.request("GET /livez", &[], b"").unwrap().status, 200);
    assert!(connection.is_ended());
    assert!(started.elapsed() >= Duration::from_secs(17));
}
