//! The engines of a network's nodes and the links between them, combined from the reports of all nodes.
//!
//! A link is *cut* if both of its nodes are known to be running and one of them reports that it does not reach the
//! other. A link about which neither node reports is unknown, not cut.

use std::time::Duration;

use quipu_client::protocol::{LinkTable, NodeLinks, NodeStatus, OrderingEngine};
use quipu_client::{Client, ReadError};
use quipu_crypto::id::Slot;
use quipu_ledger::quorum::QuorumRule;
use serde_json::{Value, json};

use crate::error::CliError;
use crate::output::format::with_fields;

/// What is known about the nodes of a membership.
#[derive(Clone, Debug, Default)]
pub(crate) struct Connectivity {
    nodes: Vec<ReportedNode>,
}

#[derive(Clone, Debug)]
struct ReportedNode {
    slot: Slot,
    name: String,
    links: Option<NodeLinks>,
    /// Whether the node responded, or another node reaches it.
    is_running: bool,
}

/// A node's slot and name, and its response to the request for links.
pub(crate) type NodeReport<'a> = (Slot, &'a str, Option<&'a LinkTable>);

/// What one node has reported. Each part is `None` if the node did not give it.
pub(crate) struct Probe<T> {
    pub(crate) status: Option<NodeStatus>,
    pub(crate) links: Option<LinkTable>,
    /// The result of the caller's own request.
    pub(crate) extra: Option<T>,
}

/// Asks the node in `slot` for its status and links, and runs `extra` meanwhile. Fails only if the client's signer does,
/// which must not show the node as down.
pub(crate) async fn probe<T>(
    client: &Client,
    slot: Slot,
    timeout: Duration,
    extra: impl Future<Output = Result<T, ReadError>>,
) -> Result<Probe<T>, CliError> {
    let reader = client.reader(timeout).node(slot);
    let (status, extra) = tokio::join!(reader.status(), extra);
    let links = match &status {
        Err(ReadError::Client(error)) if error.signer_error().is_some() => return Err(error.clone().into()),
        Err(ReadError::Client(_)) => None,
        // This comes last, because a node that does not know the request closes the connection.
        _ => client.node_links(slot, timeout).await.ok(),
    };
    let status = status.ok();
    let extra = extra.ok();
    Ok(Probe { status, links, extra })
}

impl ReportedNode {
    /// Whether the link to `other` works, or `None` if neither node reports its links.
    fn link(&self, other: &Self) -> Option<bool> {
        let reaches = |from: &Self, to: &Self| from.links.as_ref()?.reaches(to.slot);
        let reports = [reaches(self, other), reaches(other, self)];
        reports.into_iter().flatten().reduce(|one, other| one && other)
    }
}

impl Connectivity {
    /// Combines the reports. What a node says about itself takes precedence over what others relay.
    pub(crate) fn new(reports: &[NodeReport<'_>]) -> Self {
        let reports = reports.iter().copied();
        let own = reports.clone().filter_map(|(slot, _, table)| table?.get(slot));
        let relayed = reports.clone().filter_map(|(.., table)| table);
        let table: LinkTable = own.chain(relayed.flat_map(LinkTable::nodes)).collect();
        let nodes = reports.map(|(slot, name, _)| ReportedNode {
            slot,
            name: name.to_owned(),
            links: table.get(slot).cloned(),
            is_running: table.get(slot).is_some() || table.is_reached(slot),
        });
        Self { nodes: nodes.collect() }
    }

    /// Forgets a node that is known to have stopped. Its peers take a few seconds to notice.
    pub(crate) fn set_stopped(&mut self, slot: Slot) {
        for node in self.nodes.iter_mut().filter(|node| node.slot == slot) {
            node.links = None;
            node.is_running = false;
        }
    }

    fn links(&self, slot: Slot) -> Option<&NodeLinks> {
        self.nodes.iter().find(|node| node.slot == slot)?.links.as_ref()
    }

    pub(crate) fn engine(&self, slot: Slot) -> Option<OrderingEngine> {
        self.links(slot).map(|links| links.engine)
    }

    /// The names of the nodes that the node in `slot` reaches, if it reports them.
    pub(crate) fn reaches(&self, slot: Slot) -> Option<Vec<&str>> {
        let peers = self.links(slot)?.peers()?;
        let reached = self.nodes.iter().filter(|node| peers.contains(&node.slot));
        Some(reached.map(|node| node.name.as_str()).collect())
    }

    /// The engines in use, each with the names of its nodes.
    pub(crate) fn engines(&self) -> Vec<(OrderingEngine, Vec<&str>)> {
        let nodes = self.nodes.iter();
        group(nodes.filter_map(|node| Some((node.links.as_ref()?.engine, node.name.as_str()))))
    }

    fn running(&self) -> impl Iterator<Item = &ReportedNode> {
        self.nodes.iter().filter(|node| node.is_running)
    }

    /// The names of the running nodes whose link to `node` is in this state.
    fn peers(&self, node: &ReportedNode, state: Option<bool>) -> Vec<&str> {
        let peers = self.running().filter(|peer| peer.slot != node.slot && node.link(peer) == state);
        peers.map(|peer| peer.name.as_str()).collect()
    }

    /// Each cut link, once.
    pub(crate) fn cut_links(&self) -> Vec<[&str; 2]> {
        let pairs = self.running().flat_map(|one| self.running().map(move |other| (one, other)));
        let cut = pairs.filter(|(one, other)| one.slot < other.slot && one.link(other) == Some(false));
        cut.map(|(one, other)| [one.name.as_str(), other.name.as_str()]).collect()
    }

    /// Whether some voter may reach a quorum of the `voters`, counting itself and the links that are unknown.
    pub(crate) fn may_reach_quorum(&self, voters: &[Slot], rule: QuorumRule) -> bool {
        let running = || self.running().filter(|node| voters.contains(&node.slot));
        running().any(|node| {
            let reached = running().filter(|peer| peer.slot == node.slot || node.link(peer) != Some(false));
            reached.count() >= rule.size(voters.len())
        })
    }

    /// Adds the fields `engine` and `reaches` to the JSON object of a node.
    pub(crate) fn extend_json(&self, slot: Slot, node: Value) -> Value {
        let engine = self.engine(slot).map(OrderingEngine::name);
        with_fields(node, [("engine", json!(engine)), ("reaches", json!(self.reaches(slot)))])
    }

    /// The state of the links in a few words, or `None` if fewer than two nodes are running.
    pub(crate) fn summary(&self) -> Option<String> {
        let running = self.running().count();
        let links = running.saturating_mul(running.saturating_sub(1)) / 2;
        let has_unknown = !self.with_unknown_links().is_empty();
        (links > 0).then(|| match self.cut_links().len() {
            0 if has_unknown => "none is known to be cut".to_owned(),
            0 if running == self.nodes.len() => format!("all {running} nodes reach each other"),
            0 => format!("{running} of {} nodes reach each other", self.nodes.len()),
            cut => format!("{cut} of {links} cut"),
        })
    }

    fn with_unknown_links(&self) -> Vec<&str> {
        let nodes = self.running().filter(|node| !self.peers(node, None).is_empty());
        nodes.map(|node| node.name.as_str()).collect()
    }

    /// The cut links in words. Nodes in the same position share a line, so a star or a partition takes few lines.
    pub(crate) fn cut_lines(&self) -> Vec<String> {
        let nodes = self.running().map(|node| (self.peers(node, Some(false)), node));
        let by_missing = group(nodes.filter(|(missing, _)| !missing.is_empty()));
        let described = by_missing.iter().flat_map(|(missing, nodes)| {
            nodes.iter().map(move |node| {
                let reached = self.peers(node, Some(true));
                let is_shorter = nodes.len() == 1 && reached.len() < missing.len();
                let text = match is_shorter && self.peers(node, None).is_empty() {
                    true if reached.is_empty() => "no working link".to_owned(),
                    true => format!("linked only to {}", reached.join(", ")),
                    false => format!("cut off from {}", missing.join(", ")),
                };
                (text, node.name.as_str())
            })
        });
        let lines = group(described).into_iter();
        lines.map(|(text, names)| format!("{}: {text}", names.join(", "))).collect()
    }

    /// The summary and its details. Each line starts with a line break.
    pub(crate) fn text(&self) -> String {
        let Some(summary) = self.summary() else {
            return String::new();
        };
        let absent = self.nodes.iter().filter(|node| !node.is_running);
        let absent: Vec<&str> = absent.map(|node| node.name.as_str()).collect();
        let mut lines = self.cut_lines();
        for (names, text) in [
            (absent, "stopped, or reached by no node that reports its links"),
            (self.with_unknown_links(), "links to each other are unknown"),
        ] {
            lines.extend((!names.is_empty()).then(|| format!("{}: {text}", names.join(", "))));
        }
        lines.insert(0, format!("\nlinks: {summary}"));
        lines.join("\n  ")
    }
}

/// Groups values by their keys, in the order in which the keys first appear.
fn group<K: PartialEq, V>(pairs: impl Iterator<Item = (K, V)>) -> Vec<(K, Vec<V>)> {
    let mut groups: Vec<(K, Vec<V>)> = Vec::new();
    for (key, value) in pairs {
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, values)) => values.push(value),
            None => groups.push((key, vec![value])),
        }
    }
    groups
}

#[cfg(test)]
pub(crate) mod tests {
    use quipu_crypto::id::{Height, Term};

    use super::*;

    /// The status of a sound node in term 3, whose leader is in slot 2.
    pub(crate) fn node_status(slot: u32, role: &str, executed: u64) -> NodeStatus {
        let mut status = NodeStatus {
            network: Default::default(),
            slot: Slot(slot),
            name: format!("node{slot}"),
            role: role.to_owned(),
            term: Term(3),
            leader: Some(Slot(2)),
            tip: Default::default(),
            commit: Height(executed),
            executed: Default::default(),
            waiting: 5,
            version: String::new(),
            disk: Default::default(),
            clock: Default::default(),
            certified: Height(executed.saturating_sub(1)),
            arriving: None,
            accused: Vec::new(),
        };
        status.executed.height = Height(executed);
        status
    }

    fn from_entries(entries: &[Option<NodeLinks>]) -> Connectivity {
        let table: LinkTable = entries.iter().flatten().collect();
        let names: Vec<(u32, String)> = (1..).zip(entries).map(|(slot, _)| (slot, format!("n{slot}"))).collect();
        let reports = names.iter().map(|(slot, name)| (Slot(*slot), name.as_str(), (*slot == 1).then_some(&table)));
        Connectivity::new(&Vec::from_iter(reports))
    }

    /// Nodes `n1` to `nCOUNT`, with the links for which `works` is true. Its first argument is the lower slot.
    pub(crate) fn network(count: u32, engine: OrderingEngine, works: impl Fn(u32, u32) -> bool) -> Connectivity {
        let entry = |slot: u32| {
            let peers = (1..=count).filter(|peer| *peer != slot && works(slot.min(*peer), slot.max(*peer)));
            Some(NodeLinks::new(Slot(slot), engine, peers.map(Slot)))
        };
        from_entries(&Vec::from_iter((1..=count).map(entry)))
    }

    #[test]
    fn regular_topologies_of_64_nodes_take_few_lines() {
        let text = |works: fn(u32, u32) -> bool| network(64, OrderingEngine::Raft, works).text();
        let names = |first: u32, last: u32| Vec::from_iter((first..=last).map(|slot| format!("n{slot}"))).join(", ");
        assert_eq!(text(|_, _| true), "\nlinks: all 64 nodes reach each other");
        assert_eq!(
            text(|low, high| (low, high) != (2, 7)),
            "\nlinks: 1 of 2016 cut\n  n2: cut off from n7\n  n7: cut off from n2"
        );
        assert_eq!(
            text(|low, _| low == 1),
            format!("\nlinks: 1953 of 2016 cut\n  {}: linked only to n1", names(2, 64))
        );
        let left = names(1, 32);
        let right = names(33, 64);
        assert_eq!(
            text(|low, high| (low > 32) == (high > 32)),
            format!("\nlinks: 1024 of 2016 cut\n  {left}: cut off from {right}\n  {right}: cut off from {left}")
        );
    }

    #[test]
    fn unknown_links_and_absent_nodes_are_not_cut() {
        let released = |slot| Some(NodeLinks::unreported(Slot(slot), OrderingEngine::Raft));
        let current = NodeLinks::new(Slot(1), OrderingEngine::Paxos, [Slot(2), Slot(3)]);
        let network = from_entries(&[Some(current), released(2), released(3), None]);
        assert!(network.cut_links().is_empty());
        assert_eq!(
            network.text(),
            "\nlinks: none is known to be cut\n  n4: stopped, or reached by no node that reports its links\n  n2, n3: \
             links to each other are unknown"
        );
        let json = |slot| network.extend_json(Slot(slot), json!({}));
        assert_eq!(json(1), json!({"engine": "paxos", "reaches": ["n2", "n3"]}));
        assert_eq!(json(2), json!({"engine": "raft", "reaches": null}));
        assert_eq!(json(4), json!({"engine": null, "reaches": null}));
    }
}
