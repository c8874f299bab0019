//! The `[http]` section of `node.toml`: where the API and the explorer listen, and who may use them.
//!
//! A listener that other machines can reach needs both TLS and a token, or the node does not start. The configuration
//! holds only the SHA-256 of a token, so reading the file does not give access.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::InvalidSetting;

/// Maximum number of entries in each of `hosts`, `origins` and `tokens`.
const MAX_LIST_ENTRIES: usize = 256;
/// Upper limit of `max_connections`.
const MAX_CONNECTIONS_LIMIT: usize = 65_536;

/// The HTTP API and the explorer. Both are disabled if this section is omitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpSettings {
    /// TCP address to listen on; port 0 selects a free port.
    pub listen: SocketAddr,
    /// Host names to accept in addition to `localhost` and the listen address, such as `node1.example.org`. Requests
    /// for any other host name are rejected, which prevents DNS rebinding attacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// Other origins whose web pages may call the API (CORS), such as `https://app.example.org`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<String>,
    /// Maximum number of concurrent connections; a single client address may use at most half of them.
    #[serde(default = "default_max_connections")]
    pub max_connections: usize,
    /// Maximum requests per second from one client address, averaged over a few seconds; 0 disables the limit.
    #[serde(default = "default_requests_per_second")]
    pub requests_per_second: u32,
    /// TLS certificate and key. If omitted, the API uses plain HTTP and must listen on a loopback address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
    /// Access tokens. If there are none, every program on this machine may use the API.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tokens: Vec<Token>,
}

/// TLS certificate and private key, as PEM files. Relative paths are resolved against the node's directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tls {
    /// Path of the certificate chain: the server certificate and any intermediate certificates.
    pub certificate: PathBuf,
    /// Path of the private key. The node logs a warning if users other than its owner and group have access.
    pub key: PathBuf,
}

/// An access token that clients present to authenticate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Token {
    /// Name of the token's holder, used in the log.
    pub name: String,
    /// SHA-256 of the token, 64 hex digits.
    #[serde(with = "hex::serde")]
    pub sha256: [u8; 32],
}

const fn default_max_connections() -> usize {
    4096
}

const fn default_requests_per_second() -> u32 {
    2000
}

impl HttpSettings {
    /// Default settings that listen on 127.0.0.1 at `port`, without TLS or tokens.
    #[must_use]
    pub const fn local(port: u16) -> Self {
        Self {
            listen: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port),
            hosts: Vec::new(),
            origins: Vec::new(),
            max_connections: default_max_connections(),
            requests_per_second: default_requests_per_second(),
            tls: None,
            tokens: Vec::new(),
        }
    }

    /// The base URL of the listen address, such as `http://127.0.0.1:7400`.
    #[must_use]
    pub fn url(&self) -> String {
        format!("{}://{}", self.scheme(), self.listen)
    }

    /// The URL to open in a browser, if the listener is bound to `address`. The `hosts` of a loopback listener belong to
    /// a proxy, whose port is unknown.
    pub(crate) fn browser_url(&self, address: SocketAddr) -> String {
        let scheme = self.scheme();
        let ip = address.ip().to_canonical();
        let port = address.port();
        match self.hosts.first() {
            Some(host) if !ip.is_loopback() => format!("{scheme}://{host}:{port}"),
            _ => format!("{scheme}://{address}"),
        }
    }

    const fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    /// Validates the settings.
    ///
    /// # Errors
    /// A message that names the first invalid field and says how to correct it.
    pub fn check(&self) -> Result<(), String> {
        self.validate().map_err(|error| error.to_string())
    }

    pub(crate) fn validate(&self) -> Result<(), InvalidSetting> {
        if !self.listen.ip().to_canonical().is_loopback() && (self.tls.is_none() || self.tokens.is_empty()) {
            return Err(InvalidSetting::HttpUnprotected(self.listen));
        }
        if !(1..=MAX_CONNECTIONS_LIMIT).contains(&self.max_connections) {
            return Err(InvalidSetting::HttpConnections { max: MAX_CONNECTIONS_LIMIT });
        }
        for (field, count) in
            [("hosts", self.hosts.len()), ("origins", self.origins.len()), ("tokens", self.tokens.len())]
        {
            if count > MAX_LIST_ENTRIES {
                return Err(InvalidSetting::HttpListTooLong { field, count, max: MAX_LIST_ENTRIES });
            }
        }
        if let Some(host) = self.hosts.iter().find(|host| !is_host_name(host)) {
            return Err(InvalidSetting::HttpHost(host.clone()));
        }
        if let Some(origin) = self.origins.iter().find(|origin| !is_origin(origin)) {
            return Err(InvalidSetting::HttpOrigin(origin.clone()));
        }
        Ok(())
    }
}

fn is_host_name(host: &str) -> bool {
    let port = host.rsplit_once(':').is_some_and(|(before, _)| !before.contains(':'));
    is_authority(host, 253) && !port
}

fn is_origin(origin: &str) -> bool {
    let authority = origin.strip_prefix("http://").or(origin.strip_prefix("https://"));
    authority.is_some_and(|authority| is_authority(authority, 260))
}

/// Whether `text` has 1 to `max_bytes` of the characters with which browsers write a host and its port.
fn is_authority(text: &str, max_bytes: usize) -> bool {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.:[]".contains(&byte);
    (1..=max_bytes).contains(&text.len()) && text.bytes().all(allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open() -> HttpSettings {
        HttpSettings { listen: SocketAddr::from(([0, 0, 0, 0], 7400)), ..HttpSettings::local(7400) }
    }

    #[test]
    fn the_url_for_browsers_has_a_host_that_the_listener_accepts() {
        for (bound, host, url) in [
            ("127.0.0.1:81", Some("proxy.example"), "http://127.0.0.1:81"),
            ("0.0.0.0:81", Some("node.example"), "http://node.example:81"),
            ("[2001:db8::1]:81", None, "http://[2001:db8::1]:81"),
        ] {
            let mut settings = HttpSettings::local(0);
            settings.hosts.extend(host.map(str::to_owned));
            assert_eq!(settings.browser_url(bound.parse().unwrap()), url);
        }
    }

    #[test]
    fn a_public_listener_needs_tls_and_a_token() {
        let tls = Some(Tls { certificate: "a".into(), key: "b".into() });
        let tokens = vec![Token { name: "one".to_owned(), sha256: [0; 32] }];
        assert!(HttpSettings::local(7400).check().is_ok());
        assert!(open().check().unwrap_err().contains("other machines"));
        let half = HttpSettings { tls: tls.clone(), ..open() };
        assert!(half.check().is_err());
        let other_half = HttpSettings { tokens: tokens.clone(), ..open() };
        assert!(other_half.check().is_err());
        assert_eq!(HttpSettings { tls, tokens, ..open() }.check(), Ok(()));
    }

    #[test]
    fn names_and_origins_are_given_as_browsers_write_them() {
        let with = |host: &str, origin: &str| HttpSettings {
            hosts: vec![host.to_owned()],
            origins: vec![origin.to_owned()],
            ..HttpSettings::local(1)
        };
        assert!(with("node1.example.org", "https://app.example.org:8443").check().is_ok());
        for host in ["https://node1", "node1:80", "Node1", ""] {
            assert!(with(host, "https://a").check().is_err(), "{host}");
        }
        for origin in ["*", "https://a/", "a.org", "null", "https://"] {
            assert!(with("a", origin).check().is_err(), "{origin}");
        }
    }
}
