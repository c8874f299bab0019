//! Routes, which say that an address is dialled through a tunnel, and the TCP connection of such a tunnel.
//!
//! The routes are the same for the whole process, because they describe the network around its machine. So they also apply
//! to the clients that a node, a mirror or a command makes for itself.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use std::{fmt, io};

use parking_lot::RwLock;
use quipu_genesis::text::check_address;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

#[cfg(feature = "proxy")]
use super::proxy::{Proxy, is_excepted};
use super::wire;
use crate::transport::connect::first_to_connect;
use crate::transport::resolve::resolve;

const MAX_ROUTES: usize = 256;
/// The time for all steps up to the listener's greeting. A forwarder such as `kubectl port-forward` accepts at once, and
/// may then need much longer than a QUIC handshake to reach its target.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

static INSTALLED: RwLock<TcpRoutes> = RwLock::new(TcpRoutes(BTreeMap::new()));

/// The addresses of nodes that are reached through TCP instead of UDP. `docs/tunnels.md` describes the nodes' side.
///
/// ```
/// use quipu_client::TcpRoutes;
///
/// TcpRoutes::parse(["node.acme.example:7400=edge.acme.example:7600"])?.install();
/// # Ok::<(), quipu_client::TcpRouteError>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct TcpRoutes(BTreeMap<String, Route>);

/// Why a route or a proxy's URL is invalid. The message never has a proxy's password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TcpRouteError(pub(super) String);

impl TcpRoutes {
    /// Parses at most 256 routes of the form `ADDRESS=TCP_ADDRESS`. `ADDRESS` is a node's `host:port` as the chain or a
    /// contact spells it. It is then dialled only through a tunnel to `TCP_ADDRESS`, and is not looked up in the DNS.
    ///
    /// # Errors
    /// If a route has another form, or an address has two different routes.
    pub fn parse(texts: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, TcpRouteError> {
        let mut routes = BTreeMap::new();
        for text in texts {
            let (address, target) = parse_route(text.as_ref())?;
            let route = Route {
                target: target.clone(),
                #[cfg(feature = "proxy")]
                proxy: None,
            };
            if routes.insert(address.clone(), route).is_some_and(|other| other.target != target) {
                return Err(TcpRouteError(format!("{address} has two routes; keep one")));
            }
            if routes.len() > MAX_ROUTES {
                return Err(TcpRouteError(format!("there are more than {MAX_ROUTES} routes")));
            }
        }
        Ok(Self(routes))
    }

    /// Sends all of these routes through the proxy at `url`: `http://` or `socks5://`, and then
    /// `[USER:PASSWORD@]HOST:PORT`. The proxy looks up the names of the TCP addresses.
    ///
    /// # Errors
    /// If the URL has another form.
    #[cfg(feature = "proxy")]
    pub fn with_proxy(mut self, url: &str) -> Result<Self, TcpRouteError> {
        let proxy = Proxy::parse(url)?;
        self.0.values_mut().for_each(|route| route.proxy = Some(proxy.clone()));
        Ok(self)
    }

    /// Like [`Self::with_proxy`], with the proxy of the variable `HTTPS_PROXY`, if that is set. It leaves out the TCP
    /// addresses that are on loopback or in `NO_PROXY`. Both names may be in lower case.
    ///
    /// # Errors
    /// If a route needs the proxy, and its URL is invalid.
    #[cfg(feature = "proxy")]
    pub fn with_proxy_from_environment(mut self) -> Result<Self, TcpRouteError> {
        let Some((proxy, exceptions)) = Proxy::from_environment(|name| std::env::var(name).ok()) else {
            return Ok(self);
        };
        for route in self.0.values_mut().filter(|route| !is_excepted(&route.target, &exceptions)) {
            route.proxy = Some(proxy.clone()?);
        }
        Ok(self)
    }

    /// Makes these the routes of every client in this process, in place of any others. Open connections stay as they are.
    /// Running a node installs its own routes.
    pub fn install(self) {
        *INSTALLED.write() = self;
    }

    /// Like [`Self::install`], but keeps the routes of other addresses.
    #[doc(hidden)] // For `quipu doctor`.
    pub fn install_beside_others(self) {
        INSTALLED.write().0.extend(self.0);
    }

    /// Whether `address` has one of these routes.
    #[doc(hidden)] // For `quipu doctor`.
    #[must_use]
    pub fn has(&self, address: &str) -> bool {
        self.0.contains_key(&normalise(address))
    }

    /// The addresses that have a route, except those in `known`.
    #[doc(hidden)] // For `quipu doctor`.
    #[must_use]
    pub fn except(mut self, known: &[String]) -> Vec<String> {
        known.iter().for_each(|address| drop(self.0.remove(&normalise(address))));
        self.0.into_keys().collect()
    }
}

fn parse_route(text: &str) -> Result<(String, String), TcpRouteError> {
    let address = |text: &str| Some(normalise(text)).filter(|address| check_address(address).is_ok());
    text.split_once('=').and_then(|(from, to)| address(from).zip(address(to))).ok_or_else(|| {
        // What stands before an `@` may be a password.
        let shown = text.rsplit_once('@').map_or_else(|| text.to_owned(), |(_, rest)| format!("...@{rest}"));
        TcpRouteError(format!(
            "{shown:?} is not a route; write a node's address as the chain or a contact has it, `=`, and the TCP address \
             of its tunnel port, like node.example.org:7400=node.example.org:7600"
        ))
    })
}

fn normalise(address: &str) -> String {
    let address = address.trim();
    address.parse::<SocketAddr>().map_or_else(|_| address.to_ascii_lowercase(), |literal| literal.to_string())
}

/// The way to the tunnel port of one node.
#[derive(Clone, Debug)]
pub struct Route {
    target: String,
    #[cfg(feature = "proxy")]
    proxy: Option<Proxy>,
}

impl fmt::Display for Route {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "TCP {}", self.target)?;
        #[cfg(feature = "proxy")]
        if let Some(proxy) = &self.proxy {
            write!(formatter, " behind the proxy {}", proxy.address())?;
        }
        Ok(())
    }
}

impl Route {
    /// The installed route of `address`, if it has one.
    #[must_use]
    pub fn of(address: &str) -> Option<Self> {
        INSTALLED.read().0.get(&normalise(address)).cloned()
    }

    /// The address to which this machine connects, which is the only one that it looks up.
    pub(crate) fn first_hop(&self) -> &str {
        #[cfg(feature = "proxy")]
        if let Some(proxy) = &self.proxy {
            return proxy.address();
        }
        &self.target
    }

    /// Connects, and exchanges the greetings.
    ///
    /// # Errors
    /// A message that names the step that has failed.
    pub async fn open(&self) -> Result<TcpStream, String> {
        #[cfg(feature = "proxy")]
        if let Some(refusal) = self.proxy.as_ref().and_then(Proxy::recent_refusal) {
            return Err(refusal);
        }
        let deadline = Instant::now().checked_add(OPEN_TIMEOUT).expect("the timeout is short");
        let late = |what: &str| format!("{what} within {OPEN_TIMEOUT:?}");
        let hop = self.first_hop();
        let addresses = resolve(&[hop.to_owned()], OPEN_TIMEOUT).await.map_err(|error| error.to_string())?;
        let connected = timeout_at(deadline, first_to_connect(addresses, TcpStream::connect)).await;
        let mut stream = connected.map_err(|_| late(&format!("no TCP connection to {hop}")))?.map_err(|errors| {
            format!("cannot connect to {hop}: {}", errors.first().map(ToString::to_string).unwrap_or_default())
        })?;
        #[cfg(feature = "proxy")]
        if let Some(proxy) = &self.proxy {
            let answer = timeout_at(deadline, proxy.connect(stream, &self.target)).await;
            stream = answer.map_err(|_| late("the proxy has not reached it"))??;
        }
        let greet = async {
            stream.write_all(wire::GREETING).await?;
            wire::read_greeting(&mut stream).await
        };
        let reason = match timeout_at(deadline, greet).await {
            Ok(Ok(())) => return Ok(stream),
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => "it answers in another protocol".to_owned(),
            Ok(Err(_)) => "it closes the connection unanswered".to_owned(),
            Err(_) => late("it does not answer"),
        };
        Err(format!(
            "{reason}, so that is not a tunnel port, or its node is not running; see tcp.listen in its node.toml"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_one_route_however_it_is_spelt() {
        let routes =
            TcpRoutes::parse([" Node.Example:7400 = edge:1", "node.example:7400=EDGE:1", "[0:0::1]:2=[::1]:3"]);
        assert_eq!(routes.unwrap().except(&["[::0:1]:2".to_owned()]), ["node.example:7400"]);
        assert!(TcpRoutes::parse(["a:1=b:1", "A:1=c:1"]).unwrap_err().to_string().contains("two routes"));
        let many = |count| TcpRoutes::parse((1..=count).map(|port| format!("a:{port}=b:1")));
        assert!(many(256).is_ok() && many(257).is_err());
        for wrong in ["", "a:1", "a=b:1", "a:1=b", "a:1=b:0", "a:1=0.0.0.0:1", "a:1=b:1=c:1", "a:1=http://u:secret@b:1"]
        {
            let error = TcpRoutes::parse([wrong]).unwrap_err().to_string();
            assert!(error.contains("is not a route") && !error.contains("secret"), "{error}");
        }
    }

    proptest::proptest! {
        /// The target goes into a request to a proxy.
        #[test]
        fn a_target_is_only_a_host_and_a_port(text in "a:1=[a.\\[\\]:@/ \r\n=é]{0,5}:[0-9+]{0,3}|.{0,30}") {
            if let Ok((_, target)) = parse_route(&text) {
                assert!(target.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte)), "{target}");
            }
        }
    }
}
