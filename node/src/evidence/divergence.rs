//! Execution divergence: a quorum has certified a different execution result than this node computed.
//!
//! Either the node's state is corrupt or it runs different software. It must halt: clients must not read from it, and
//! it would reject every later block. A wrong result from a single leader, without a certificate, is handled by the
//! replica and does not halt the node.

use quipu_ledger::block::{ExecutionCommitment, Header};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::store::Store;

use crate::evidence;

/// Two different results of executing the same blocks: this node's, and a certified one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Divergence {
    /// The execution commitment that this node computed.
    pub found: ExecutionCommitment,
    /// The header that contains the other execution commitment.
    pub named: Header,
    /// The descendants of that header, up to the certified one. Empty if that header itself is certified.
    pub above: Vec<Header>,
    /// The certificate that a quorum signed.
    pub certificate: Certificate,
}

impl Divergence {
    /// Writes the evidence to the node directory, and returns a message that says why the node halts.
    #[must_use]
    pub fn save_evidence(&self, store: &Store) -> String {
        let height = self.found.height;
        let certified = &self.named.executed;
        let branch = [&self.named].into_iter().chain(&self.above).cloned();
        let proof = store.overruled_result(self.found, &branch.collect::<Vec<_>>(), &self.certificate);
        let location = evidence::save_halt_proof(store, &format!("divergence-{height}"), proof, self);
        format!(
            "a majority of the voters has certified a different result of executing the chain up to block \
                 {height}: state {} and results {}, but this node computed {} and {}. {location}. This node's state \
                 is wrong: check its data with `quipu verify`, then move the data directory aside and let the \
                 node sync again from its peers",
            certified.state_digest, certified.results_chain, self.found.state_digest, self.found.results_chain,
        )
    }
}
