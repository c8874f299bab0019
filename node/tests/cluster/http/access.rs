//! Tokens, logins and TLS connections for the tests.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quipu_node::config::http::Token;
use quipu_node::config::{CONFIG_FILE, ConfigFile};
use ring::digest::{SHA256, digest};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::web::{Line, Said};

pub(super) fn token(secret: &str) -> Token {
    Token {
        name: secret.to_owned(),
        sha256: digest(&SHA256, secret.as_bytes()).as_ref().try_into().unwrap(),
    }
}

/// Changes the configuration in a node's directory.
pub(super) fn edit(dir: &Path, change: impl FnOnce(&mut ConfigFile)) {
    let mut config = ConfigFile::read(dir).unwrap();
    change(&mut config);
    std::fs::write(dir.join(CONFIG_FILE), config.to_toml()).unwrap();
}

/// The certificate that `rules::certify` has written into `dir`.
pub(super) fn certificate(dir: &Path) -> CertificateDer<'static> {
    CertificateDer::from_pem_file(dir.join("http.pem")).unwrap()
}

/// Opens a TLS connection that trusts only `certificate`. Requests fail if the server has another.
pub(super) fn connect_tls(address: SocketAddr, certificate: &CertificateDer<'static>, host: &str) -> Line {
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.unwrap().with_root_certificates(roots).with_no_client_auth();
    let session = ClientConnection::new(Arc::new(config), ServerName::try_from("localhost").unwrap()).unwrap();
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    Line::over(host.to_owned(), StreamOwned::new(session, stream))
}

/// Sends a request without a body, and reads the response.
pub(super) fn request(mut line: Line, request: &str, headers: &[(&str, &str)]) -> Said {
    line.ask(request, headers, b"");
    line.answer().unwrap_or_else(|| panic!("no response to {request}"))
}

/// Logs in at `path`.
pub(super) fn log_in(mut line: Line, path: &str, secret: &str, headers: &[(&str, &str)]) -> Said {
    let headers = [headers, &[("Content-Type", "application/json")]].concat();
    line.ask(
        &format!("POST {path}"),
        &headers,
        format!(r#"{{"token": "{secret}"}}"#).as_bytes(),
    );
    line.answer().unwrap()
}

/// The `Cookie` header for the session that a login has started.
pub(super) fn cookie(login: &Said) -> &str {
    assert_eq!(login.status, 204, "{}", String::from_utf8_lossy(&login.body));
    login.header("set-cookie").unwrap().split(';').next().unwrap()
}

/// Opens an event stream, and reads its first heartbeat.
pub(super) fn subscribe(mut line: Line, path: &str, headers: &[(&str, &str)]) -> Line {
    line.ask(&format!("GET {path}"), headers, b"");
    assert_eq!(line.head().expect("no response to a subscription").status, 200);
    line.event().expect("no heartbeat");
    line
}

/// The next transaction in an event stream; `None` if the stream ends first.
pub(super) fn next_transaction(stream: &mut Line) -> Option<String> {
    let event = std::iter::from_fn(|| stream.event()).find(|event| event.name == "transaction")?;
    Some(event.data["id"].as_str().unwrap().to_owned())
}
