//! The `[proxy]` section of `node.toml`, and the client address of a request that came through a reverse proxy.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use axum::http::HeaderMap;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::invalid::{InvalidSetting, check_range};

/// Maximum number of entries in `trusted`.
const MAX_TRUSTED: usize = 256;
/// Upper limit of `idle_seconds`.
const MAX_IDLE_SECONDS: u64 = 2 * 60 * 60;

/// Reverse proxies and load balancers in front of the HTTP API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Proxy {
    /// Addresses or CIDR ranges of the proxies whose `X-Forwarded-For` header is trusted, such as `["127.0.0.1",
    /// "10.0.0.0/8"]`. Quotas then apply to the client address in that header. For all other connections, they apply to
    /// the peer address.
    trusted: Vec<AddressRange>,
    /// Whether `[http.tls]` accepts TLS 1.2 in addition to TLS 1.3.
    allow_tls12: bool,
    /// How long a connection may take to send the head of its next request, in seconds: from 1 to 7200. Set it above
    /// the time for which the proxy keeps idle connections.
    idle_seconds: u64,
}

impl Default for Proxy {
    fn default() -> Self {
        Self { trusted: Vec::new(), allow_tls12: false, idle_seconds: 15 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
struct AddressRange(IpNet);

impl TryFrom<String> for AddressRange {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let single = text.parse::<IpAddr>().map(|address| address.to_canonical().into());
        single.or_else(|_| text.parse()).map(Self).map_err(|_| {
            format!("'{text}' is not an IP address or a CIDR range; write it like 127.0.0.1, ::1 or 10.0.0.0/8")
        })
    }
}

impl From<AddressRange> for String {
    fn from(range: AddressRange) -> Self {
        range.0.to_string()
    }
}

impl Proxy {
    /// Settings that trust no proxy's headers. Returns `None` unless `idle_time` is 1 to 7200 whole seconds.
    #[must_use]
    pub fn new(allow_tls12: bool, idle_time: Duration) -> Option<Self> {
        let proxy = Self { trusted: Vec::new(), allow_tls12, idle_seconds: idle_time.as_secs() };
        (proxy.idle_time() == idle_time && proxy.check().is_ok()).then_some(proxy)
    }

    pub(crate) const fn allows_tls12(&self) -> bool {
        self.allow_tls12
    }

    pub(crate) const fn idle_time(&self) -> Duration {
        Duration::from_secs(self.idle_seconds)
    }

    pub(crate) fn check(&self) -> Result<(), InvalidSetting> {
        if self.trusted.len() > MAX_TRUSTED {
            return Err(InvalidSetting::TooManyProxies { max: MAX_TRUSTED });
        }
        check_range("proxy.idle_seconds", self.idle_seconds, 1..=MAX_IDLE_SECONDS)
    }

    fn is_trusted(&self, address: IpAddr) -> bool {
        self.trusted.iter().any(|range| range.0.contains(&address))
    }

    /// The address of the client that sent a request which arrived from `peer`.
    ///
    /// Each proxy appends its own peer to `X-Forwarded-For`, and the client can put anything before that. So the list
    /// is read from the end, and only as long as the hop that wrote the entry is trusted.
    pub(crate) fn client_address(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        let values = headers.get_all("x-forwarded-for").iter().rev();
        let mut entries = values.flat_map(|value| value.as_bytes().rsplit(|byte| *byte == b','));
        let mut client = peer.to_canonical();
        while self.is_trusted(client)
            && let Some(previous) = entries.next().and_then(parse_entry)
        {
            client = previous;
        }
        client
    }
}

/// Parses an address. Some proxies add a port, or brackets around IPv6.
fn parse_entry(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry.trim_ascii()).ok()?;
    let with_port = text.parse::<SocketAddr>().map(|address| address.ip());
    let address = with_port.or_else(|_| text.trim_matches(['[', ']']).parse()).ok()?;
    Some(address.to_canonical())
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn client(peer: &str, values: &[&[u8]]) -> String {
        let proxy: Proxy = toml::from_str(r#"trusted = ["127.0.0.1", "10.0.0.0/8", "fd00::/8"]"#).unwrap();
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append("x-forwarded-for", HeaderValue::from_bytes(value).unwrap());
        }
        proxy.client_address(peer.parse().unwrap(), &headers).to_string()
    }

    #[test]
    fn the_client_is_the_last_address_that_is_not_a_trusted_proxy() {
        assert_eq!(client("192.0.2.1", &[b"192.0.2.2"]), "192.0.2.1");
        assert_eq!(client("127.0.0.1", &[]), "127.0.0.1");
        assert_eq!(client("::ffff:127.0.0.1", &[b"192.0.2.2:4000"]), "192.0.2.2");
        assert_eq!(client("fd00::1", &[b"[2001:db8::1]"]), "2001:db8::1");
        assert_eq!(client("127.0.0.1", &[b"192.0.2.9, 192.0.2.2", b"10.1.1.1"]), "192.0.2.2");
        assert_eq!(client("127.0.0.1", &[b"192.0.2.9, unknown, 10.1.1.1"]), "10.1.1.1");
    }

    #[test]
    fn a_host_name_is_refused_with_the_forms_that_are_accepted() {
        let error = toml::from_str::<Proxy>(r#"trusted = ["proxy.example.org"]"#).unwrap_err();
        assert!(error.to_string().contains("10.0.0.0/8"), "{error}");
    }

    proptest::proptest! {
        #[test]
        fn an_idle_time_is_applied_or_refused(seconds in proptest::prop_oneof![0..3_u32, 7199..7203_u32, 0_u32..]) {
            let proxy: Proxy = toml::from_str(&format!("allow_tls12 = true\nidle_seconds = {seconds}")).unwrap();
            assert_eq!(proxy.check().is_ok(), (1..=7200).contains(&seconds));
            assert_eq!(Proxy::new(true, Duration::from_secs(seconds.into())), proxy.check().ok().map(|()| proxy));
        }

        #[test]
        fn nothing_that_a_client_sends_changes_its_address(forged in "[ -~]{0,40}|[0-9., ]{0,40}") {
            let appended = format!("{forged}, 192.0.2.2");
            assert_eq!(client("127.0.0.1", &[appended.as_bytes()]), "192.0.2.2");
            assert_eq!(client("127.0.0.1", &[forged.as_bytes(), b"192.0.2.2"]), "192.0.2.2");
            client("127.0.0.1", &[forged.as_bytes()]).parse::<IpAddr>().unwrap();
        }
    }
}
