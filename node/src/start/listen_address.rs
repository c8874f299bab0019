//! Which address a node listens on while it moves with a key rotation.
//!
//! The node first restarts to load its next key. If it has proposed the change itself, no peer may have the new address
//! by then, and the change may need its vote. So it keeps its address until it uses the next key.

use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, OnceLock};

use quipu_crypto::key::PublicKey;

use super::PreparedNode;

/// The addresses of a node's QUIC listener, apart from the configured one.
#[derive(Debug, Default)]
pub(super) struct ListenAddress {
    /// `KEY@ADDRESS` before the process restarted itself, if it has.
    before_restart: Option<String>,
    /// The same for the next restart.
    in_use: Arc<OnceLock<String>>,
    /// The address from before the restart, if the node keeps it.
    kept: OnceLock<SocketAddr>,
}

impl PreparedNode {
    /// Tells the node how it listened before it restarted itself. [`super::run`] sets the result, which is the argument
    /// after the next restart.
    #[doc(hidden)] // For `quipu-node run`.
    pub fn follow_restart(&mut self, listened: Option<String>) -> Arc<OnceLock<String>> {
        self.listen_address.before_restart = listened;
        Arc::clone(&self.listen_address.in_use)
    }

    /// Chooses the address, once the node knows which key it uses.
    pub(super) fn choose_listen_address(&self, key: PublicKey) {
        let ListenAddress { before_restart, in_use, kept } = &self.listen_address;
        let before_restart = before_restart.as_deref().filter(|_| self.next_key.is_some());
        if let Some(address) = before_restart.and_then(|listened| address_to_keep(listened, key)) {
            kept.get_or_init(|| address);
        }
        in_use.get_or_init(|| format!("{key}@{}", self.listen()));
    }

    pub(super) fn listen(&self) -> SocketAddr {
        self.listen_address.kept.get().copied().unwrap_or(self.config.listen)
    }
}

/// The address in `listened`, unless the node has changed its key since then, or the machine has lost that IP address.
fn address_to_keep(listened: &str, key: PublicKey) -> Option<SocketAddr> {
    let address: SocketAddr = listened.strip_prefix(&format!("{key}@"))?.parse().ok()?;
    let mut any_port = address;
    any_port.set_port(0);
    UdpSocket::bind(any_port).is_ok().then_some(address)
}

#[cfg(test)]
mod tests {
    use quipu_crypto::key::SecretKey;

    use super::address_to_keep;

    #[test]
    fn a_node_keeps_an_address_only_with_the_same_key_and_while_the_machine_has_it() {
        let [old, new] = [(); 2].map(|()| SecretKey::generate().unwrap().public());
        let listened = format!("{old}@127.0.0.1:7400");
        assert_eq!(address_to_keep(&listened, old), Some(([127, 0, 0, 1], 7400).into()));
        assert_eq!(address_to_keep(&listened, new), None);
        // This range is reserved for documentation.
        assert_eq!(address_to_keep(&format!("{old}@203.0.113.9:7400"), old), None);
    }
}
