//! Sampling for `top`: polls all nodes and computes the changes since the previous poll.
//!
//! A rate is the difference between two counter readings of the same process, divided by the time between them.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use quipu_client::protocol::metrics::{LatencyHistogramSample, StageLatencySample};
use quipu_client::protocol::{NodeMetrics, NodeStatus};
use quipu_crypto::id::{Slot, Term};
use serde_json::{Value, json};

use crate::error::CliError;
use crate::rpc::connectivity::{Connectivity, Probe, probe};
use crate::rpc::node_list::NodeList;
use crate::session::Session;

/// Default timeout of each request to a node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of throughput samples kept for the chart.
pub(super) const RATE_HISTORY_LEN: usize = 240;

/// Everything that one screen shows.
#[derive(Clone, Debug, Default)]
pub(super) struct TopView {
    pub(super) network: String,
    pub(super) nodes: Vec<TopNodeView>,
    /// The highest executed height of the previous poll, which a node is behind if it has not reached it. The nodes
    /// answer one poll at different moments, so on a busy ledger its heights are not comparable.
    pub(super) reference_height: u64,
    /// Transactions executed per second, one value per poll, newest last.
    pub(super) rates: VecDeque<u64>,
    /// The leader's pipeline stages, in the order in which a transaction passes through them.
    pub(super) stages: Vec<StageView>,
    pub(super) connectivity: Connectivity,
}

/// One node's row. `status` and `activity` are `None` if the node did not respond.
#[derive(Clone, Debug, Default)]
pub(super) struct TopNodeView {
    pub(super) slot: Slot,
    pub(super) name: String,
    pub(super) status: Option<NodeStatus>,
    pub(super) activity: Option<NodeActivity>,
}

/// A node's activity since the previous poll.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct NodeActivity {
    /// Transactions executed per second.
    pub(super) rate: u64,
    /// The p50 and p99 latency of transactions submitted to this node, from receipt to response, in microseconds.
    pub(super) latency: Option<(u64, u64)>,
    /// CPU usage in percent of one core.
    pub(super) cpu_percent: u64,
    /// Resident memory in bytes.
    pub(super) memory: u64,
}

/// The p50 and p99 queue time and service time of a pipeline stage since the previous poll, in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StageView {
    pub(super) name: String,
    pub(super) queue_time: Option<(u64, u64)>,
    pub(super) service_time: Option<(u64, u64)>,
}

/// Polls the nodes and keeps their previous metrics.
pub(super) struct NodeSampler {
    network: String,
    pub(super) list: NodeList,
    pub(super) timeout: Duration,
    previous: HashMap<Slot, (Instant, NodeMetrics)>,
    /// The highest executed height of the last poll.
    highest: u64,
    rates: VecDeque<u64>,
}

impl NodeSampler {
    pub(super) async fn new(session: &Session) -> Result<Self, CliError> {
        let timeout = session.timeout.unwrap_or(REQUEST_TIMEOUT);
        Ok(Self {
            network: session.genesis.network_id().to_string(),
            list: NodeList::read(session, timeout).await?,
            timeout,
            previous: HashMap::new(),
            highest: 0,
            rates: VecDeque::new(),
        })
    }

    /// Takes up the nodes that were added, moved or removed meanwhile.
    pub(super) async fn update_nodes(&mut self, list: NodeList) {
        if !list.is_assumed && list.membership.nodes != self.list.membership.nodes {
            let former = std::mem::replace(&mut self.list, list);
            // An assumed list has the session's client, which is still needed.
            if !former.is_assumed {
                former.client.close().await;
            }
        }
    }

    /// Polls all nodes concurrently. Fails only if the ssh-agent does, which must not show the nodes as down.
    pub(super) async fn sample(&mut self) -> Result<TopView, CliError> {
        let NodeList { membership, client, .. } = &self.list;
        let probes = membership.nodes.iter().map(async |node| {
            let reader = client.reader(self.timeout).node(node.slot);
            probe(client, node.slot, self.timeout, reader.metrics()).await
        });
        let probes = try_join_all(probes).await?;
        let probed = membership.nodes.iter().zip(&probes);
        let mut nodes = Vec::new();
        let mut stages = Vec::new();
        let mut leader_term = Term::default();
        for (node, Probe { status, extra, .. }) in probed.clone() {
            let mut activity = None;
            if let Some(now) = extra
                && let Some((sampled_at, then)) = self.previous.insert(node.slot, (Instant::now(), now.clone()))
                // If CPU time has decreased, the node has restarted and its counters are not comparable.
                && then.usage.user_ms <= now.usage.user_ms
            {
                activity = Some(activity_between(&then, now, sampled_at.elapsed()));
                if let Some(status) = status.as_ref().filter(|status| status.leader == Some(status.slot))
                    && status.term >= leader_term
                {
                    stages = stages_between(&then, now);
                    leader_term = status.term;
                }
            }
            nodes.push(TopNodeView { slot: node.slot, name: node.name.clone(), status: status.clone(), activity });
        }
        let rates = nodes.iter().filter_map(|node| Some(node.activity?.rate));
        self.rates.push_back(rates.max().unwrap_or(0));
        while self.rates.len() > RATE_HISTORY_LEN {
            self.rates.pop_front();
        }
        let reports = probed.map(|(node, probe)| (node.slot, node.name.as_str(), probe.links.as_ref()));
        let heights = nodes.iter().filter_map(|node| Some(node.status.as_ref()?.executed.height.get()));
        Ok(TopView {
            network: self.network.clone(),
            reference_height: std::mem::replace(&mut self.highest, heights.max().unwrap_or(0)),
            connectivity: Connectivity::new(&Vec::from_iter(reports)),
            nodes,
            rates: self.rates.clone(),
            stages,
        })
    }
}

fn stage<'a>(metrics: &'a NodeMetrics, name: &str) -> Option<&'a StageLatencySample> {
    metrics.stages.as_slice().iter().find(|stage| stage.name == name)
}

fn quantiles(times: &LatencyHistogramSample) -> Option<(u64, u64)> {
    (times.count > 0).then(|| (times.quantile(0.5), times.quantile(0.99)))
}

pub(super) fn activity_between(then: &NodeMetrics, now: &NodeMetrics, elapsed: Duration) -> NodeActivity {
    let ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX).max(1);
    let service = |name| {
        let then = stage(then, name)?;
        let now = stage(now, name)?;
        Some(now.service.since(&then.service))
    };
    let executed = service("execution").map_or(0, |times| times.count);
    let used = |metrics: &NodeMetrics| metrics.usage.user_ms.saturating_add(metrics.usage.system_ms);
    NodeActivity {
        rate: executed.saturating_mul(1_000).checked_div(ms).unwrap_or(0),
        latency: service("node").and_then(|times| quantiles(&times)),
        cpu_percent: used(now).saturating_sub(used(then)).saturating_mul(100).checked_div(ms).unwrap_or(0),
        memory: now.usage.resident,
    }
}

fn stages_between(then: &NodeMetrics, now: &NodeMetrics) -> Vec<StageView> {
    let both = now.stages.as_slice().iter().filter_map(|now| Some((stage(then, &now.name)?, now)));
    let views = both.map(|(then, now)| StageView {
        name: now.name.clone(),
        queue_time: quantiles(&now.queue.since(&then.queue)),
        service_time: quantiles(&now.service.since(&then.service)),
    });
    views.filter(|view| view.queue_time.is_some() || view.service_time.is_some()).collect()
}

impl TopView {
    pub(super) fn json(&self) -> Value {
        let highest = self.reference_height;
        let nodes = self.nodes.iter().map(|node| {
            let status = node.status.as_ref();
            let of = |field: fn(&NodeStatus) -> String| status.map(field);
            let latency = node.activity.and_then(|activity| activity.latency);
            let fields = json!({
                "name": node.name,
                "role": of(|status| status.role.clone()),
                "term": of(|status| status.term.to_string()),
                "executed": of(|status| status.executed.height.to_string()),
                "behind": status.map(|status| highest.saturating_sub(status.executed.height.get()).to_string()),
                "certified": of(|status| status.certified.to_string()),
                "waiting": of(|status| status.waiting.to_string()),
                "rate": node.activity.map(|activity| activity.rate),
                "latency_us": latency.map(|(p50, p99)| json!({"p50": p50, "p99": p99})),
                "processor_percent": node.activity.map(|activity| activity.cpu_percent),
                "memory": node.activity.map(|activity| activity.memory.to_string()),
            });
            self.connectivity.extend_json(node.slot, fields)
        });
        let nodes = Vec::from_iter(nodes);
        let cut_links = self.connectivity.cut_links();
        json!({"network": self.network, "nodes": nodes, "cut_links": cut_links})
    }
}
