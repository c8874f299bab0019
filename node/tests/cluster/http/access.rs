//! Tokens, logins and TLS connections for the tests.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quipu_node::config::http::Token;
use quipu_node::config::{CONFIG_FILE, ConfigFile};
use quipu_testkit::http::{Connection, Response};
use ring::digest::{SHA256, digest};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

pub(crate) fn token(secret: &str) -> Token {
    Token { name: secret.to_owned(), sha256: digest(&SHA256, secret.as_bytes()).as_ref().try_into().unwrap() }
}

/// Changes the configuration in a node's directory.
pub(crate) fn edit(dir: &Path, change: impl FnOnce(&mut ConfigFile)) {
    let mut config = ConfigFile::read(dir).unwrap();
    change(&mut config);
    std::fs::write(dir.join(CONFIG_FILE), config.to_toml()).unwrap();
}

/// The certificate that `rules::certify` has written into `dir`.
pub(super) fn certificate(dir: &Path) -> CertificateDer<'static> {
    CertificateDer::from_pem_file(dir.join("http.pem")).unwrap()
}

/// Opens a TLS connection that trusts only `certificate`. Requests fail if the server has another.
pub(super) fn connect_tls(address: SocketAddr, certificate: &CertificateDer<'static>, host: &str) -> Connection {
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.unwrap().with_root_certificates(roots).with_no_client_auth();
    let session = ClientConnection::new(Arc::new(config), ServerName::try_from("localhost").unwrap()).unwrap();
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    Connection::over(host, StreamOwned::new(session, stream))
}

/// Sends a request without a body, and reads the response.
pub(super) fn request(mut line: Connection, request: &str, headers: &[(&str, &str)]) -> Response {
    line.request(request, headers, b"").unwrap()
}

/// Logs in at `path`.
pub(super) fn log_in(mut line: Connection, path: &str, secret: &str, headers: &[(&str, &str)]) -> Response {
    let headers = [headers, &[("Content-Type", "application/json")]].concat();
    let body = format!(r#"{{"token": "{secret}"}}"#);
    line.request(&format!("POST {path}"), &headers, body.as_bytes()).unwrap()
}

/// The `Cookie` header for the session that a login has started.
pub(super) fn cookie(login: &Response) -> &str {
    assert_eq!(login.status, 204, "{}", login.text());
    login.header("set-cookie").unwrap().split(';').next().unwrap()
}

/// Opens an event stream, and reads its first heartbeat.
pub(super) fn subscribe(line: Connection, path: &str, headers: &[(&str, &str)]) -> Connection {
    let mut line = line.subscribe(path, headers);
    line.event().expect("no heartbeat");
    line
}

/// Whether an event stream has the transaction `id` before it ends.
pub(super) fn delivers(stream: &mut Connection, id: &str) -> bool {
    stream.events("transaction").any(|event| event.data["id"] == id)
}
