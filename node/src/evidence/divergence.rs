//! Keeps what must stop a node that is wrong itself: a majority has certified another result of execution than it
//! found.
//!
//! Invariant: from such a node nobody may read, and it cannot go on: it would refuse every later block. Its state was
//! damaged, or its program is another one. Leaves one wrong leader, whom no certificate supports, to `replica`.

use quipu_ledger::block::{Executed, Header};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::store::Store;

use crate::evidence;

/// Two results of executing the same blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Divergence {
    /// What this node has found.
    pub found: Executed,
    /// The header that names the other one.
    pub named: Header,
    /// Those that follow on it, up to the certified one; none where it is that itself.
    pub above: Vec<Header>,
    /// What a majority has signed.
    pub certificate: Certificate,
}

impl Divergence {
    /// Keeps both for good, with the last block that was executed, and says why the node stops.
    #[must_use]
    pub fn keep(&self, store: &Store) -> String {
        let (height, other) = (self.found.height, &self.named.executed);
        let branch = [&self.named].into_iter().chain(&self.above).cloned();
        let shown = store.overruled_result(self.found, &branch.collect::<Vec<_>>(), &self.certificate);
        let kept = evidence::keep_overruled(store, &format!("divergence-{height}"), shown, self);
        format!(
            "a majority of the voters has certified another result of executing the chain up to block {height} than \
             this node has found: state {} and results {}, not {} and {}. {kept}. The state here is wrong: check this \
             copy with `quipu verify`, then put the data directory aside and let the node fetch everything anew",
            other.state_digest, other.results_chain, self.found.state_digest, self.found.results_chain,
        )
    }
}
