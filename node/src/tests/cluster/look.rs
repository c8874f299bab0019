//! Read-only accessors and assertions for the nodes of a cluster.

use super::*;

impl Cluster {
    /// Whether a node leads.
    pub(crate) fn leads(&self, node: usize) -> bool {
        let running = self.members[node].running.as_ref();
        running.is_some_and(|running| running.node.replica().leads())
    }

    pub(crate) fn confirmed(&self, node: usize, ticket: Ticket) -> bool {
        *self.members[node].reads.get(&ticket).expect("the read was answered")
    }

    pub(crate) fn receipt(&self, node: usize, ticket: Ticket) -> TransactionStatus {
        *self.members[node].receipts.get(&ticket).expect("the transaction was answered")
    }

    pub(crate) fn rejection(&self, node: usize, ticket: Ticket) -> Option<&Rejection> {
        self.members[node].rejections.get(&ticket)
    }

    pub(crate) fn value(&self, node: usize, key: &str) -> Option<Vec<u8>> {
        let store = &self.members[node].running.as_ref().unwrap().store;
        let namespace = Namespace::new("default").unwrap();
        store.view().unwrap().get(&namespace, key.as_bytes()).unwrap().map(|entry| entry.value)
    }

    pub(crate) fn tip(&self, node: usize) -> Height {
        self.members[node].running.as_ref().unwrap().store.tip().height
    }

    pub(crate) fn block(&self, node: usize, height: Height) -> Block {
        self.store(node).block(height).unwrap().unwrap()
    }

    pub(crate) fn header(&self, node: usize, height: Height) -> Header {
        self.members[node].running.as_ref().unwrap().store.header(height).unwrap().unwrap()
    }

    /// Asserts that all running nodes have the same chain and execution commitment.
    pub(crate) fn assert_converged(&self) {
        let ends: BTreeMap<usize, _> = (0..self.members.len())
            .filter_map(|node| {
                let running = self.members[node].running.as_ref()?;
                Some((node, (running.store.tip(), running.executor.executed())))
            })
            .collect();
        let first = ends.values().next().unwrap();
        assert!(ends.values().all(|end| end == first), "{ends:#?}");
    }

    pub(crate) fn store(&self, node: usize) -> &Store {
        &self.members[node].running.as_ref().unwrap().store
    }

    /// A node's latest execution commitment.
    pub(crate) fn executed(&self, node: usize) -> ExecutionCommitment {
        self.members[node].running.as_ref().unwrap().node.replica().executed()
    }

    /// The highest height for which a node knows a certificate.
    pub(crate) fn certified(&self, node: usize) -> Height {
        self.members[node].running.as_ref().unwrap().node.replica().certified()
    }

    pub(crate) fn key(&self, node: usize) -> &SecretKey {
        &self.members[node].key
    }

    /// The end of a node's chain.
    pub(crate) fn chain_tip(&self, node: usize) -> ChainTip {
        let store = self.store(node);
        let header = store.header(store.tip().height).unwrap().unwrap();
        ChainTip::restore(header, store.tip().hash, store.frontier().unwrap(), &self.genesis.block()).unwrap()
    }
}
