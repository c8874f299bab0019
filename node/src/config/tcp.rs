//! The `[tcp]` section of `node.toml`.

use std::fmt;
use std::net::SocketAddr;

use quipu_client::TcpRoutes;
use serde::{Deserialize, Serialize};

use super::ConfigFile;
use super::invalid::InvalidSetting;

/// [Tunnels](tunnels.md), which carry QUIC through TCP where UDP is blocked or lossy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TcpConfig {
    /// TCP address on which this node accepts tunnels from peers and clients, such as `0.0.0.0:7600`. It needs a port of its
    /// own, because the HTTP API usually has the number of the UDP port.
    listen: Option<SocketAddr>,
    /// At most 256 entries `ADDRESS=TCP_ADDRESS`. This node dials `ADDRESS`, as the chain or a contact spells it, only
    /// through a tunnel to `TCP_ADDRESS`. A reload applies the list to new connections.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    routes: Vec<String>,
    /// The proxy for all routes: `http://HOST:PORT` or `socks5://HOST:PORT`, perhaps with `USER:PASSWORD@` before the host.
    /// A reload applies it to new connections.
    proxy: Option<ProxyUrl>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
struct ProxyUrl(String);

impl fmt::Debug for ProxyUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&without_credentials(&self.0))
    }
}

impl TcpConfig {
    /// The address on which the node accepts tunnels.
    #[must_use]
    pub const fn listen(&self) -> Option<SocketAddr> {
        self.listen
    }

    /// The routes, with their proxy. There are none if the section is invalid, which reading `node.toml` rules out.
    #[must_use]
    pub fn routes(&self) -> TcpRoutes {
        self.parse_routes().unwrap_or_default()
    }

    /// These settings with the routes and the proxy of `other`.
    pub(crate) fn with_routes_of(&self, other: &Self) -> Self {
        Self { listen: self.listen, ..other.clone() }
    }

    /// Whether the proxy's URL has a user and a password.
    pub(super) fn has_credentials(&self) -> bool {
        self.proxy.as_ref().is_some_and(|url| url.0.contains('@'))
    }

    fn parse_routes(&self) -> Result<TcpRoutes, InvalidSetting> {
        let routes = TcpRoutes::parse(&self.routes).map_err(|error| InvalidSetting::Tcp { field: "routes", error })?;
        match &self.proxy {
            Some(url) => routes.with_proxy(&url.0).map_err(|error| InvalidSetting::Tcp { field: "proxy", error }),
            None => Ok(routes),
        }
    }

    pub(super) fn check(&self, config: &ConfigFile) -> Result<(), InvalidSetting> {
        let others = [("http", config.http.as_ref().map(|http| http.listen)), ("operations", config.operations.listen)];
        for (section, other) in others {
            if let Some((address, other)) = self.listen.zip(other)
                && (covers(address, other) || covers(other, address))
            {
                return Err(InvalidSetting::TunnelAddressInUse { address, section });
            }
        }
        self.parse_routes().map(drop)
    }
}

/// Whether a listener on `wider` also has the address `other`.
pub(crate) fn covers(wider: SocketAddr, other: SocketAddr) -> bool {
    let has_ip = wider.ip() == other.ip() || (wider.ip().is_unspecified() && (wider.is_ipv6() || other.is_ipv4()));
    has_ip && wider.port() == other.port() && wider.port() != 0
}

/// A proxy's URL without its user and password.
pub(super) fn without_credentials(url: &str) -> String {
    let Some((before, host)) = url.rsplit_once('@') else { return url.to_owned() };
    before.split_once("://").map_or_else(|| host.to_owned(), |(scheme, _)| format!("{scheme}://{host}"))
}

/// An error message without the passwords of the proxies that it quotes, wherever in the file those were written.
pub(super) fn hide_passwords(message: &str) -> String {
    let hide = |line: &str| {
        let (before, host) = line.rsplit_once('@')?;
        let start =
            before.find("://").or_else(|| before.find(['=', '"']).filter(|_| line.to_lowercase().contains("prox")))?;
        Some(format!("{}...@{host}", before.get(..=start)?))
    };
    Vec::from_iter(message.split('\n').map(|line| hide(line).unwrap_or_else(|| line.to_owned()))).join("\n")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    fn read(rest: &str) -> Result<String, String> {
        let text = format!(
            "listen = '127.0.0.1:7400'\nhttp.listen = '127.0.0.1:7400'\noperations.listen = '[::]:7500'\n{rest}"
        );
        let parsed = crate::config::parse(&text, Path::new("node.toml"), Path::new(""));
        parsed.map(|(_, extra)| format!("{extra:?}")).map_err(|error| error.to_string())
    }

    #[test]
    fn the_tunnel_port_cannot_be_that_of_another_listener() {
        for (address, section) in
            [("127.0.0.1:7400", "http"), ("0.0.0.0:7400", "http"), ("10.0.0.1:7500", "operations")]
        {
            let error = read(&format!("tcp.listen = '{address}'")).unwrap_err();
            assert!(error.contains(&format!("tcp.listen: {address} is already used by [{section}]")), "{error}");
        }
        for address in ["10.0.0.1:7400", "[::1]:7400", "0.0.0.0:7600"] {
            read(&format!("tcp.listen = '{address}'")).unwrap();
        }
        assert!(read("tcp.routes = ['a:1']").unwrap_err().contains("tcp.routes: \"a:1\" is not a route"));
    }

    #[test]
    fn no_message_has_the_password_of_a_proxy() {
        for url in ["http://me:hunter2@gate:1", "me:hunter2@gate:1", "ftp://me:hunter2@gate", "http://me:hunter2@@gate"]
        {
            for line in [
                "[tcp]\nproxy = 'URL'",
                "[tcp]\nproxy = URL",
                "[tcp]\nProxy = 'URL'",
                "proxy = 'URL'",
                "tcp.proxy = ['URL']",
            ] {
                let (Ok(printed) | Err(printed)) = read(&line.replace("URL", url));
                assert!(!printed.contains("hunter2"), "{printed}");
            }
        }
        for line in
            ["proxy = {host = 'gate:1', pass = 'hunter2'}", "url = 'me:hunter2@gate:1'", "proxy = 'me:hunter2%40gate"]
        {
            let error = read(&format!("[tcp]\n{line}")).unwrap_err();
            assert!(error.contains("line 5") && !error.contains("hunter2"), "{error}");
        }
        assert!(read("tcp.proxy = 'ftp://gate'").unwrap_err().contains("tcp.proxy: the proxy's URL must be"));
    }
}
