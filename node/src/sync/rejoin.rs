//! Detects that a node cannot reach its peers because keys or addresses changed while it was down or cut off.
//!
//! The node then restarts, and startup fetches the membership and chooses the key. It restarts only for a proven
//! membership that is newer than any it knows, or for a new key file. So no peer can make it restart without end.
//!
//! The same proof shows whether a forced recovery has discarded blocks of this node.

use std::sync::Arc;

use parking_lot::Mutex;
use quipu_crypto::id::{Height, Slot};
use quipu_ledger::block::Block;
use quipu_ledger::membership::Membership;
use quipu_ledger::store::Store;

use crate::membership::MembershipAt;
use crate::membership::key_choice::NextKeyFile;
use crate::sync::membership_query::{MembershipQuery, OwnChain, Patience};

/// From how many of its last memberships a node asks for the proof of a forced recovery. A change makes two.
const MAX_PROOF_STARTS: usize = 7;

/// What the peers' answers mean for a node.
pub(crate) enum Finding {
    /// A restart can help the node. This is the message for the log.
    Restart(&'static str),
    /// The node has executed another block at the height of this forced recovery.
    Abandoned(Height),
}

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

    /// Asks the peers of the node in `slot`, which can take several seconds.
    pub(crate) fn ask_peers(&self, store: &Store, slot: Slot) -> Option<Finding> {
        let executed = store.header(store.view().ok()?.height()).ok()??;
        let trusted = store.block(executed.membership).ok()??;
        let known = self.newer_than(store);
        let known = known.as_deref().or(trusted.membership())?;
        let known_height = self.from_peers.as_ref().map_or(Height::ZERO, |it| it.height).max(executed.membership);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        // The recovery may have discarded this node's last memberships too, and no proof starts from those.
        let earlier =
            |block: &Block| store.block(store.header(block.header().height.previous()?).ok()??.membership).ok()?;
        let starts = std::iter::successors(Some(trusted.clone()), earlier);
        let mut has_answer = false;
        let own = OwnChain { store, peer_term: Mutex::new(executed.term) };
        for start in starts.take(MAX_PROOF_STARTS) {
            let answers = runtime.block_on(self.query.answers(&start, Patience::AllPeers, Some(&own)));
            if let Some(height) = answers.iter().find_map(|proven| proven.discarded_by) {
                return Some(Finding::Abandoned(height));
            }
            if let Some(proven) = answers.iter().map(|proven| &proven.membership).max_by_key(|proven| proven.height) {
                has_answer = true;
                let differs = proven.membership.nodes != known.nodes || proven.membership.outgoing != known.outgoing;
                // Startup ignores a membership that does not have this node.
                if proven.height > known_height && differs && proven.membership.node(slot).is_some() {
                    let cause = "the peers prove a newer membership with other nodes or keys; restarting to reach them";
                    return Some(Finding::Restart(cause));
                }
            }
            // Only a peer in a later term than any that is proven can have a chain without this start.
            if *own.peer_term.lock() <= answers.iter().map(|proven| proven.term).fold(executed.term, Ord::max) {
                break;
            }
        }
        (!has_answer && self.next_key_file.is_new() && self.next_key_file.key().is_some())
            .then_some(Finding::Restart("no peer accepts this node; restarting to try its next key"))
    }
}
