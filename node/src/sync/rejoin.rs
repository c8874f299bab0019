//! Detects that a node cannot reach its peers because keys or addresses changed while it was down or cut off.
//!
//! The node then restarts, and startup fetches the membership and chooses the key. It restarts only for a proven
//! membership that is newer than any it knows, or for a new key file. So no peer can make it restart without end.

use std::sync::Arc;

use quipu_crypto::id::{Height, Slot};
use quipu_ledger::membership::Membership;
use quipu_ledger::store::Store;

use crate::membership::MembershipAt;
use crate::membership::key_choice::NextKeyFile;
use crate::sync::membership_query::{MembershipQuery, Patience};

/// What the lag monitor needs for that check.
pub(crate) struct Rejoin {
    pub(crate) query: MembershipQuery,
    pub(crate) next_key_file: NextKeyFile,
    /// The membership that the peers proved at startup, if it was newer than the node's own.
    pub(crate) from_peers: Option<MembershipAt>,
}

impl Rejoin {
    /// The membership from the peers, until the chain in `store` has reached it.
    pub(crate) fn newer_than(&self, store: &Store) -> Option<Arc<Membership>> {
        let executed = store.view().ok()?.height();
        self.from_peers.as_ref().filter(|proven| proven.height > executed).map(|proven| Arc::clone(&proven.membership))
    }

    /// Asks the peers of the node in `slot`, which can take several seconds. Returns a message for the log if a restart
    /// can help the node.
    pub(crate) fn reason_to_restart(&self, store: &Store, slot: Slot) -> Option<&'static str> {
        let executed = store.header(store.view().ok()?.height()).ok()??;
        let trusted = store.block(executed.membership).ok()??;
        let known = self.newer_than(store);
        let known = known.as_deref().or(trusted.membership())?;
        let known_height = self.from_peers.as_ref().map_or(Height::ZERO, |it| it.height).max(executed.membership);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        match runtime.block_on(self.query.fetch(&trusted, Patience::AllPeers)) {
            Some(proven) => {
                let differs = proven.membership.nodes != known.nodes || proven.membership.outgoing != known.outgoing;
                // Startup ignores a membership that does not have this node.
                let is_useful = differs && proven.membership.node(slot).is_some();
                (proven.height > known_height && is_useful)
                    .then_some("the peers prove a newer membership with other nodes or keys; restarting to reach them")
            }
            None => (self.next_key_file.is_new() && self.next_key_file.key().is_some())
                .then_some("no peer accepts this node; restarting to try its next key"),
        }
    }
}
