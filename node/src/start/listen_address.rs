//! Which addresses a node listens on while it moves with a key rotation.
//!
//! The node first restarts to load its next key. If it has proposed the change itself, no peer may have the new address
//! by then, and the change may need its vote. So it keeps its addresses until it uses the next key. It also accepts
//! tunnels at the new TCP address, because a peer's operator can change a route at any time.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quipu_crypto::key::PublicKey;
use tokio::net::TcpListener;

use super::PreparedNode;
use crate::config::tcp::covers;
use crate::config::{CONFIG_FILE, ConfigError};

/// Where a node listens, which can differ from its configuration.
#[derive(Debug, Default)]
pub(super) struct ListenAddress {
    /// `KEY@UDP_ADDRESS@TCP_ADDRESS` before the process restarted itself, if it has. The last is empty without tunnels.
    before_restart: Option<String>,
    /// The same for the next restart.
    in_use: Arc<OnceLock<String>>,
    /// The UDP address from before the restart, if the node keeps it.
    kept: OnceLock<SocketAddr>,
    /// The listeners for tunnels, at the configured address and at the one from before the restart.
    for_tunnels: Mutex<Vec<Arc<TcpListener>>>,
}

impl PreparedNode {
    /// Tells the node how it listened before it restarted itself. [`super::run`] sets the result, which is the argument
    /// after the next restart.
    #[doc(hidden)] // For `quipu-node run`.
    pub fn follow_restart(&mut self, listened: Option<String>) -> Arc<OnceLock<String>> {
        self.listen_address.before_restart = listened;
        Arc::clone(&self.listen_address.in_use)
    }

    /// Chooses the addresses, once the node knows which key it uses.
    pub(super) fn choose_listen_address(&self, key: PublicKey) {
        let ListenAddress { before_restart, in_use, kept, .. } = &self.listen_address;
        let before_restart = before_restart.as_deref().filter(|_| self.next_key.is_some());
        let (udp, tcp) = before_restart.map(|listened| addresses_to_keep(listened, key)).unwrap_or_default();
        if let Some(address) = udp {
            kept.get_or_init(|| address);
        }
        if let Some(address) = tcp
            && let Err(error) = self.keep_tunnel_address(address)
        {
            tracing::warn!(%address, %error, "cannot accept tunnels at the earlier tcp.listen until the key changes");
        }
        let tcp = tcp.or(self.extra.tcp.listen()).map(|address| address.to_string()).unwrap_or_default();
        in_use.get_or_init(|| format!("{key}@{}@{tcp}", self.listen()));
    }

    /// Binds `tcp.listen`, if it is set.
    pub(super) fn listen_for_tunnels(&self) -> Result<(), ConfigError> {
        let Some(address) = self.extra.tcp.listen() else { return Ok(()) };
        self.add_tunnel_listener(address).map_err(|error| ConfigError::Invalid {
            path: self.dir.join(CONFIG_FILE),
            message: format!(
                "tcp.listen: cannot listen on TCP {address}: {error}; choose another address, or stop what has it"
            ),
        })
    }

    fn keep_tunnel_address(&self, earlier: SocketAddr) -> io::Result<()> {
        let configured = self.extra.tcp.listen();
        if configured.is_some_and(|configured| covers(configured, earlier)) {
            return Ok(());
        }
        // The HTTP API binds its address later, and must get it.
        if self.config.http.iter().any(|http| covers(http.listen, earlier) || covers(earlier, http.listen)) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        // Two listeners cannot share an address, and the earlier one then does the job of both.
        let Some(replaced) = configured.filter(|configured| covers(earlier, *configured)) else {
            return self.add_tunnel_listener(earlier);
        };
        self.listen_address.for_tunnels.lock().clear();
        self.add_tunnel_listener(earlier).or_else(|error| self.add_tunnel_listener(replaced).and(Err(error)))
    }

    fn add_tunnel_listener(&self, address: SocketAddr) -> io::Result<()> {
        let (address, listener) = crate::server::listener::bind(address)?;
        tracing::info!(%address, "listening for tunnels");
        self.listen_address.for_tunnels.lock().push(Arc::new(listener));
        Ok(())
    }

    pub(super) fn listen(&self) -> SocketAddr {
        self.listen_address.kept.get().copied().unwrap_or(self.config.listen)
    }

    pub(super) fn tunnel_listeners(&self) -> Vec<Arc<TcpListener>> {
        self.listen_address.for_tunnels.lock().clone()
    }
}

/// The UDP and the TCP address in `listened`, unless the node has changed its key since then.
fn addresses_to_keep(listened: &str, key: PublicKey) -> (Option<SocketAddr>, Option<SocketAddr>) {
    let addresses = listened.strip_prefix(&format!("{key}@")).and_then(|addresses| addresses.split_once('@'));
    addresses.map(|(udp, tcp)| (local_address(udp), local_address(tcp))).unwrap_or_default()
}

/// Parses an address. `None` also if the machine has lost that IP address.
fn local_address(text: &str) -> Option<SocketAddr> {
    let address: SocketAddr = text.parse().ok()?;
    let mut any_port = address;
    any_port.set_port(0);
    UdpSocket::bind(any_port).is_ok().then_some(address)
}

#[cfg(test)]
mod tests {
    use quipu_crypto::key::SecretKey;

    use super::addresses_to_keep;

    #[test]
    fn a_node_keeps_an_address_only_with_the_same_key_and_while_the_machine_has_it() {
        let [old, new] = [(); 2].map(|()| SecretKey::generate().unwrap().public());
        let [udp, tcp] = [7400, 7600].map(|port| Some(([127, 0, 0, 1], port).into()));
        let listened = format!("{old}@127.0.0.1:7400@127.0.0.1:7600");
        assert_eq!(addresses_to_keep(&listened, old), (udp, tcp));
        assert_eq!(addresses_to_keep(&listened, new), (None, None));
        assert_eq!(addresses_to_keep(&format!("{old}@127.0.0.1:7400@"), old), (udp, None));
        // This range is reserved for documentation.
        assert_eq!(addresses_to_keep(&format!("{old}@203.0.113.9:7400@127.0.0.1:7600"), old), (None, tcp));
    }
}
