//! Which peers the nodes of a [`Lab`] report as reachable in their metrics.

use quipu_testkit::wait_until;

use super::Lab;
use super::switch::Ground;
use super::topology::Topology;
use crate::operations;

impl Lab {
    /// Waits until each node reports exactly its neighbours in `topology` as reachable.
    pub(crate) fn wait_for_reachability(&self, topology: &Topology) {
        let members = &self.processes.genesis.membership().nodes;
        for node in 0..self.nodes() {
            let sample = |peer: usize| {
                let name = &members[peer].name;
                let value = u8::from(topology.links(node, peer));
                format!("quipu_peer_reachable{{peer=\"{name}\"}} {value}")
            };
            let samples: Vec<String> = (0..self.nodes()).filter(|peer| *peer != node).map(sample).collect();
            self.wait_for_samples(node, &samples);
        }
    }

    /// Waits until one scrape of a node has all these lines.
    fn wait_for_samples(&self, node: usize, samples: &[String]) {
        let ground = self.ground.clone();
        let address = self.admin_addresses[node];
        let samples = samples.to_vec();
        // The switch carries no TCP, so a thread of its own moves to the node's site.
        let scraper = std::thread::spawn(move || {
            if let Ground::Spaces(spaces) = ground {
                spaces.enter(node);
            }
            wait_until(&format!("node {node} reports {samples:?}"), || {
                let metrics = operations::metrics(address).unwrap_or_default();
                samples.iter().all(|sample| metrics.lines().any(|line| line == sample))
            });
        });
        scraper.join().unwrap();
    }
}
