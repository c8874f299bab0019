//! Access control: host names, origins, tokens, TLS, and configurations that are rejected at startup.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use quipu_node::config::http::{HttpSettings, Tls, Token};
use quipu_testkit::http::{self, Connection, get};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::Served;
use crate::processes::Processes;

const SECRET: &str = "a token that only this test knows";

fn token() -> Token {
    Token { name: "application".to_owned(), ..super::access::token(SECRET) }
}

#[test]
fn no_page_of_another_site_can_use_a_node_on_this_machine() {
    let served = Served::start(1, |http| http.origins = vec!["https://app.example.org".to_owned()]);
    let with = |headers: &[(&str, &str)]| http::request(served.address, "GET /v1/status", headers, b"").unwrap();
    with(&[("Host", "evil.example")]).refused(421, "wrong_host");
    with(&[("Origin", "https://evil.example")]).refused(403, "foreign_origin");
    let transaction = served.put("a", "b");
    let forged = [("Origin", "null"), ("Content-Type", "application/octet-stream")];
    http::request(served.address, "POST /v1/transactions", &forged, transaction.bytes())
        .unwrap()
        .refused(403, "foreign_origin");
    let friend = with(&[("Origin", "https://app.example.org")]);
    assert_eq!(friend.status, 200);
    assert_eq!(friend.header("access-control-allow-origin"), Some("https://app.example.org"));
}

#[test]
fn with_tokens_nothing_of_the_ledger_is_told_without_one() {
    let served = Served::start(1, |http| http.tokens = vec![token()]);
    let described = get(served.address, "/openapi.json").expect(200);
    let paths = described["paths"].as_object().unwrap();
    assert!(paths.contains_key("/v1/assets/{namespace}/{asset}/holds"));
    for path in paths.keys().filter(|path| path.starts_with("/v1/")) {
        get(served.address, &path.replace(['{', '}'], "")).refused(401, "unauthorized");
    }
    assert_eq!(get(served.address, "/").status, 200, "the page, where one logs in");
    let bearer = format!("Bearer {SECRET}");
    let shown = http::request(served.address, "GET /v1/status", &[("Authorization", &bearer)], b"").unwrap();
    assert_eq!(shown.status, 200);

    let json = [("Content-Type", "application/json")];
    http::request(served.address, "POST /login", &json, br#"{"token": "wrong"}"#).unwrap().refused(401, "unauthorized");
    let login = format!(r#"{{"token": "{SECRET}"}}"#);
    let login = http::request(served.address, "POST /login", &json, login.as_bytes()).unwrap();
    let cookie = login.header("set-cookie").unwrap();
    assert!(cookie.contains("HttpOnly") && cookie.contains("SameSite=Strict"), "{cookie}");
    let cookie = [("Cookie", cookie.split(';').next().unwrap())];
    assert_eq!(http::request(served.address, "GET /v1/status", &cookie, b"").unwrap().status, 200);
    assert_eq!(http::request(served.address, "POST /logout", &cookie, b"").unwrap().status, 204);
    http::request(served.address, "GET /v1/status", &cookie, b"").unwrap().refused(401, "unauthorized");
}

/// Makes a certificate for `localhost` in a node's directory.
pub(super) fn certify(dir: &Path) {
    let made = Command::new("openssl")
        .args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes".split(' '))
        .args("-days 2 -subj /CN=localhost -addext subjectAltName=DNS:localhost".split(' '))
        // One that could sign others is not taken for a server's.
        .args(["-addext", "basicConstraints=critical,CA:FALSE"])
        .args(["-keyout", "http.key", "-out", "http.pem"])
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
}

#[test]
fn a_certificate_serves_callers_that_check_it() {
    let tls = Tls { certificate: "http.pem".into(), key: "http.key".into() };
    let served = Served::start_in(1, certify, |http| {
        http.tls = Some(tls.clone());
        http.tokens = vec![token()];
    });
    let certificate = CertificateDer::from_pem_file(served.network.dir(0).join("http.pem")).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let client = |version| {
        let config = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&[version]);
        let mut config = config.unwrap().with_root_certificates(roots.clone()).with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        ClientConnection::new(Arc::new(config), ServerName::try_from("localhost").unwrap()).unwrap()
    };
    // The S3 client compiles in TLS 1.2 and HTTP/2, but the API accepts neither.
    let connect = || TcpStream::connect(served.address).unwrap();
    let refused = client(&TLS12).complete_io(&mut connect()).unwrap_err();
    assert!(refused.to_string().contains("ProtocolVersion"), "{refused}");
    let mut http2 = StreamOwned::new(client(&TLS13), connect());
    http2.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    assert_eq!(http2.conn.alpn_protocol(), None);
    let mut answer = Vec::new();
    let _closed = http2.read_to_end(&mut answer);
    assert!(answer.is_empty() || answer.starts_with(b"HTTP/1."), "{answer:?}");
    // These begin a handshake, or not even that, and never go on.
    let mut silent = [b"".as_slice(), b"\x16\x03\x01\x02\x00\x01"].map(|begun| {
        let mut line = Connection::open(served.address).unwrap();
        assert!(line.write(begun));
        line
    });
    let stream = StreamOwned::new(client(&TLS13), connect());
    let mut line = Connection::over("localhost", stream);
    let bearer = format!("Bearer {SECRET}");
    line.request("GET /v1/status", &[("Authorization", &bearer)], b"").unwrap().expect(200);
    // A client without TLS gets no answer, and does not disturb the others.
    let mut plain = Connection::open(served.address).unwrap();
    plain.send("GET /v1/status", &[], b"");
    assert!(plain.is_ended());
    assert!(silent.iter_mut().all(Connection::is_ended));
}

#[test]
fn a_node_that_others_could_use_without_a_token_does_not_start() {
    let mut network = Processes::make(
        1,
        |_| {},
        |config| {
            let listen = "0.0.0.0:0".parse().unwrap();
            config.http = Some(HttpSettings { listen, ..HttpSettings::local(0) });
        },
    );
    let log = network.refused(0);
    assert!(log.contains("http.listen: 0.0.0.0:0 can be reached from other machines"), "{log}");
}
