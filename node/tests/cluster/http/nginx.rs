//! A real nginx on loopback, in a temporary directory.

use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command};

use tempfile::TempDir;

use super::access::{certificate, connect_tls};
use super::rules::certify;
use super::web::Line;
use crate::processes::free_address;
use crate::waiting::eventually;

/// A running nginx. It is killed when dropped.
pub(super) struct Nginx {
    pub(super) address: SocketAddr,
    process: Child,
    dir: TempDir,
}

impl Nginx {
    /// Starts nginx with `site` in its `http` block, after replacing the port 443, the certificate files and the node's
    /// address that the manual uses. Returns `None`, and skips the test, if nginx is not installed.
    pub(super) fn start(site: &str, node: SocketAddr) -> Option<Self> {
        let (dir, address) = (tempfile::tempdir().unwrap(), free_address());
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
        let mut command = Command::new("nginx");
        command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(dir.path());
        let process = match command.spawn() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                quipu_testkit::skip("nginx is not on the PATH; see `cargo xtask setup`");
                return None;
            }
            process => process.unwrap(),
        };
        let mut nginx = Self { address, process, dir };
        eventually("nginx listens", || {
            assert_eq!(nginx.process.try_wait().unwrap(), None, "nginx has exited");
            TcpStream::connect(address).is_ok()
        });
        Some(nginx)
    }

    /// Opens a TLS connection whose requests have this `Host` header.
    pub(super) fn connect(&self, host: &str) -> Line {
        connect_tls(self.address, &certificate(self.dir.path()), host)
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = (self.process.kill(), self.process.wait());
    }
}
