//! A real nginx on loopback, in a temporary directory.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use quipu_testkit::http::Connection;
use quipu_testkit::{Process, reserve_address};
use tempfile::TempDir;

use super::access::{certificate, connect_tls};
use super::rules::certify;

/// A running nginx. It is killed when dropped.
pub(super) struct Nginx {
    pub(super) address: SocketAddr,
    _process: Process,
    dir: TempDir,
}

impl Nginx {
    /// Starts nginx with `site` in its `http` block, after replacing the port 443, the certificate files and the node's
    /// address that the manual uses. Returns `None`, and skips the test, if nginx is not installed.
    pub(super) fn start(site: &str, node: SocketAddr) -> Option<Self> {
        let Some(program) = quipu_testkit::find_program("nginx") else {
            quipu_testkit::skip("nginx is not installed; see `cargo xtask setup`");
            return None;
        };
        let dir = tempfile::tempdir().unwrap();
        let address = reserve_address();
        certify(dir.path());
        let site = site
            .replace("127.0.0.1:7400", &node.to_string())
            .replace("listen 443", &format!("listen {address}"))
            .replace("/etc/ssl/certs/ledger.pem", "http.pem")
            .replace("/etc/ssl/private/ledger.key", "http.key");
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let temporary = temporary.map(|kind| format!("{kind}_temp_path {kind};")).concat();
        // The tests' client speaks only TLS 1.3, which older versions of nginx do not enable by default.
        let config = format!(
            "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}\n\
             http {{ access_log off; ssl_protocols TLSv1.3; {temporary}\n{site}\n}}\n"
        );
        fs::write(dir.path().join("nginx.conf"), config).unwrap();
        let mut command = Command::new(program);
        command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(dir.path());
        let process = Process::spawn(command, &dir.path().join("nginx.log"));
        process.wait_until("nginx listens", || TcpStream::connect(address).is_ok());
        Some(Self { address, _process: process, dir })
    }

    /// Opens a TLS connection whose requests have this `Host` header.
    pub(super) fn connect(&self, host: &str) -> Connection {
        connect_tls(self.address, &certificate(self.dir.path()), host)
    }
}
