//! Which address a node listens on while it moves with a key rotation.
//!
//! The node first restarts to load its next key. If it has proposed the change itself, no peer may have the new address
//! by then, and the change may need its vote. So it keeps its address until it uses the next key.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use quipu_crypto::key::PublicKey;

use super::PreparedNode;

/// The addresses of a node's QUIC listener, apart from the configured one.
#[derive(Debug, Default)]
pub(super) struct ListenAddress {
    /// Set if the process has restarted itself.
    before_restart: Option<SocketAddr>,
    chosen: Arc<OnceLock<SocketAddr>>,
}

impl PreparedNode {
    /// Tells the node where it listened before it restarted itself. [`super::run`] sets the result, for the next restart.
    #[doc(hidden)] // For `quipu-node run`.
    pub fn follow_restart(&mut self, listened: Option<SocketAddr>) -> Arc<OnceLock<SocketAddr>> {
        self.listen_address.before_restart = listened;
        Arc::clone(&self.listen_address.chosen)
    }

    /// Chooses the address, once the node knows which key it uses.
    pub(super) fn choose_listen_address(&self, key_in_use: PublicKey) {
        let is_rotating = self.next_key.as_ref().is_some_and(|next| next.public() != key_in_use);
        let kept = self.listen_address.before_restart.filter(|_| is_rotating);
        self.listen_address.chosen.get_or_init(|| kept.unwrap_or(self.config.listen));
    }

    pub(super) fn listen(&self) -> SocketAddr {
        self.listen_address.chosen.get().copied().unwrap_or(self.config.listen)
    }
}
