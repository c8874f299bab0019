//! Routes for the network's membership and for the status of its nodes.
//!
//! The statuses of the other nodes are cached for one second, so this node polls them at most once a second, however
//! many clients ask. A node that does not respond is listed as `unreachable`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::protocol::{
    ChainGovernance, ClockStatus, Consistency, DiskStatus, LinkTable, MisbehavingNode, NodeLinks, NodeStatus,
};
use quipu_crypto::id::Slot;
use quipu_ledger::governance::Level;
use quipu_ledger::members::{Members, is_placeholder};
use quipu_ledger::membership::{Grant, Member, Membership, NamespaceRights, Node, NodeRole, Organisation};
use quipu_ledger::policy::Policy;
use quipu_ledger::rule_list::CompiledRules;
use ring::digest::{SHA256, digest};
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::http::block_cache::node_name;
use crate::api::http::params::Params;
use crate::api::http::policies::is_upgraded;
use crate::api::http::{Api, ApiResult};
use crate::server::client_limits::MemoryReservation;
use crate::server::json::{Digest, Number};

/// The deadline of a status request to another node, and how long the statuses are cached.
pub(in crate::api::http) const STATUS_PERIOD: Duration = Duration::from_secs(1);

/// The network and its current membership.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct NetworkView {
    /// The network id, which is the hash of its genesis.
    network: Digest,
    name: String,
    /// The engine of the responding node: `raft`, `paxos` or `bft`. `/v1/nodes` has that of each node.
    engine: &'static str,
    /// The chain's protocol level.
    level: Number,
    /// The height of the block that holds this membership. An edit of a member does not change it.
    membership: Number,
    /// The longest allowed time between submitting a transaction and its expiry, in milliseconds.
    max_lifetime_ms: Number,
    organisations: Vec<OrganisationView>,
    nodes: Vec<NodeView>,
    /// The members in force, with their current keys. Empty with `members=false`.
    members: Vec<MemberView>,
    /// Only with `members=false`: the SHA-256 hash, in hex, of the compact JSON array that has the array
    /// `[name, organisation, key]` for each member, in the order of `members`.
    #[serde(skip_serializing_if = "Option::is_none")]
    members_digest: Option<String>,
    /// The listed members that an edit has revoked, with their listed keys. Absent if there is none, and with
    /// `members=false`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    revoked_members: Vec<MemberView>,
    /// Like `members_digest`, for `revoked_members`. Absent if no member is revoked.
    #[serde(skip_serializing_if = "Option::is_none")]
    revoked_digest: Option<String>,
    namespaces: Vec<NamespaceView>,
}

/// An organisation in the network.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct OrganisationView {
    name: String,
    /// The public key of the organisation's administrator.
    key: Digest,
}

/// A node in the membership.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct NodeView {
    slot: Number,
    name: String,
    organisation: String,
    key: Digest,
    /// The node's QUIC address, as `host:port`.
    address: String,
    role: Vote,
    /// Whether this is the current leader, according to the responding node.
    leader: bool,
}

/// Whether a node is a voter or a non-voting learner.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum Vote {
    Voter,
    Learner,
}

/// A client account that may submit transactions.
#[derive(Debug, Serialize, ToSchema)]
pub struct MemberView {
    name: String,
    organisation: String,
    key: Digest,
    roles: Vec<String>,
    /// Only if an edit has given the member its `key`: the key in the membership block, which can no longer sign.
    #[serde(skip_serializing_if = "Option::is_none")]
    listed_key: Option<Digest>,
}

/// A namespace and its write permissions.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct NamespaceView {
    name: String,
    /// The grants that allow writing: `everyone`, `role NAME`, `organisation NAME` or `member NAME`.
    writers: Vec<String>,
    /// `write-once`, `owned` or `assets`; null if the namespace has no policy.
    policy: Option<&'static str>,
    /// Only if the namespace has application rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    rules: Option<RulesSummary>,
}

/// What a client must know about the rules of a namespace before it writes there.
#[derive(Debug, Serialize, ToSchema)]
struct RulesSummary {
    count: Number,
    /// Whether a rule calls `get` or `raw`, so that transactions must declare reads.
    reads: bool,
}

/// The status of every node.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct NodesView {
    nodes: Vec<StatusView>,
}

/// The status of a node. For an unreachable node, only the network, name and slot are known, and the
/// engine and links if another node relays them.
#[derive(Debug, Serialize, ToSchema)]
pub struct StatusView {
    network: Digest,
    name: String,
    slot: Number,
    /// `leader`, `follower`, `candidate`, `learner`, `waiting` or `recovering`; `unreachable` if it did not respond.
    role: String,
    /// `raft`, `paxos` or `bft`; null if unknown.
    engine: Option<&'static str>,
    /// The names of the nodes to which this node's link has worked in both directions within the last few seconds;
    /// null if unknown.
    reaches: Option<Vec<String>>,
    term: Option<Number>,
    /// The name of the current leader, according to this node.
    leader: Option<String>,
    /// The height of the last block in the node's log, which may be uncommitted.
    height: Option<Number>,
    /// The height of the last block that the node has executed.
    executed: Option<Number>,
    /// The height of the last block for which the node has a certificate.
    certified: Option<Number>,
    /// The hash of the last block in the node's log.
    tip: Option<Digest>,
    /// The number of transactions that are waiting for a block.
    waiting: Option<Number>,
    /// The version of the node's software.
    version: Option<String>,
    disk: Option<DiskView>,
    clock: Option<ClockView>,
    /// The nodes against which this node holds evidence of misbehaviour.
    accused: Vec<AccusedView>,
}

/// The disk space of a node.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct DiskView {
    /// Free space, in bytes.
    free: Number,
    /// The node stops accepting blocks when it has fewer free bytes than this.
    floor: Number,
    /// Whether the node has stopped accepting blocks for lack of space.
    full: bool,
}

/// The skew of a node's clock against those of the voters.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct ClockView {
    /// Milliseconds by which the clock is ahead of the median; negative if it is behind.
    #[schema(pattern = "^-?[0-9]+$")]
    ahead_ms: String,
    /// Whether the skew is too large for the node to stand for election.
    wrong: bool,
}

/// A node that has provably misbehaved.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct AccusedView {
    slot: Number,
    /// A description of the misbehaviour.
    lie: String,
}

/// Get the network and its membership
#[utoipa::path(
    get,
    path = "/v1/network",
    operation_id = "get_network",
    tag = "network",
    params(("members" = Option<bool>, Query, description = "If false, the list `members` is empty; default true")),
    responses((status = 200, description = "The current membership (a linearizable read)", body = NetworkView)),
)]
pub(in crate::api::http) async fn network(api: Api, memory: MemoryReservation, mut params: Params) -> ApiResult {
    let lists_members = params.take_parsed::<bool>("members")?.unwrap_or(true);
    params.reject_unknown()?;
    let (executed, records) = {
        let state = api.latest_records(Consistency::Linearizable).await?;
        (state.height, state.member_records()?)
    };
    let height = api.blocks.memberships.height_before(executed.next())?.unwrap_or_default();
    let membership = api.blocks.memberships.get(height)?;
    let leader = api.service.status.get().leader;
    // The read above has confirmed that this node is up to date.
    let governance = match is_upgraded(&api.service.store) {
        true => Some(api.governance(Consistency::Local).await?),
        false => None,
    };
    let level = governance.as_ref().map_or(Level::INITIAL, |governance| governance.level);
    let rules = api.rules_in_force()?;
    let namespace = |rights: &NamespaceRights| {
        NamespaceView::new(rights, governance.as_ref(), rules.get(&rights.name).map(Arc::as_ref))
    };
    let node = |node: &Node| NodeView {
        slot: node.slot.into(),
        name: node.name.clone(),
        organisation: node.organisation.clone(),
        key: node.key.into(),
        address: node.address.clone(),
        role: match node.role {
            NodeRole::Voter => Vote::Voter,
            NodeRole::Learner => Vote::Learner,
        },
        leader: leader == Some(node.slot),
    };
    let members = Members::new(Arc::clone(&membership), records);
    let revoked =
        || members.listed().filter(|(_, key)| key.as_ref().is_none_or(is_placeholder)).map(|(member, _)| member);
    let has_revoked = revoked().next().is_some();
    memory.json(&NetworkView {
        network: api.node_info.network.into(),
        name: api.node_info.name.clone(),
        engine: api.service.status.engine().name(),
        level: level.0.into(),
        membership: height.into(),
        max_lifetime_ms: membership.parameters.max_lifetime_ms.into(),
        organisations: membership.organisations.iter().map(OrganisationView::from).collect(),
        nodes: membership.nodes.iter().map(node).collect(),
        members: if lists_members { views_in_force(&members) } else { Vec::new() },
        members_digest: (!lists_members).then(|| members_digest(in_force(&members))),
        revoked_members: if lists_members { revoked().map(MemberView::from).collect() } else { Vec::new() },
        revoked_digest: (!lists_members && has_revoked).then(|| members_digest(revoked())),
        namespaces: membership.namespaces.iter().map(namespace).collect(),
    })
}

/// The members in force, in the order of [`Members::iter`].
fn views_in_force(members: &Members) -> Vec<MemberView> {
    let listed_keys = members.listed().filter_map(|(listed, key)| Some((key?, listed.key)));
    let listed_keys = BTreeMap::from_iter(listed_keys.filter(|(key, listed)| key != listed));
    let view = |member: &Member| MemberView {
        listed_key: listed_keys.get(&member.key).copied().map(Digest::from),
        ..MemberView::from(member)
    };
    in_force(members).map(view).collect()
}

fn in_force(members: &Members) -> impl Iterator<Item = &Member> {
    members.iter().filter(|member| !is_placeholder(&member.key))
}

/// The hash with which a client revalidates its copy of the members. The membership's height would not do: an edit does
/// not change it, and a list that a dishonest node had sent with the true height would be confirmed by honest nodes.
#[expect(single_use_lifetimes, reason = "`impl Trait` cannot have an anonymous lifetime")]
fn members_digest<'m>(members: impl Iterator<Item = &'m Member>) -> String {
    let rows: Vec<_> = members.map(|member| (&member.name, &member.organisation, Digest::from(member.key))).collect();
    let json = serde_json::to_vec(&rows).unwrap_or_default();
    hex::encode(digest(&SHA256, &json))
}

/// Get the status of this node
#[utoipa::path(
    get,
    path = "/v1/status",
    operation_id = "get_status",
    tag = "network",
    responses((status = 200, description = "The status that this node reports", body = StatusView)),
)]
pub(in crate::api::http) async fn status(api: Api, memory: MemoryReservation, params: Params) -> ApiResult {
    params.reject_unknown()?;
    let status = api.service.status.get();
    let members = api.service.members.now();
    let view = StatusView::new(&status, Some(&members));
    memory.json(&view.with_links(status.slot, &api.service.status.links(), &members))
}

/// Get the status of all nodes
#[utoipa::path(
    get,
    path = "/v1/nodes",
    operation_id = "list_nodes",
    tag = "network",
    responses((status = 200, description = "Each node's own report, cached for one second", body = NodesView)),
)]
pub(in crate::api::http) async fn nodes(api: Api, memory: MemoryReservation, params: Params) -> ApiResult {
    params.reject_unknown()?;
    let own = api.service.status.get();
    let members = api.service.members.now();
    let others = api.peer_statuses.get_or_fetch(&api.service.members, |slot| slot != own.slot).await;
    let links = api.service.status.links();
    let status = |node: &Node| {
        let others = others.iter().find(|status| status.slot == node.slot);
        let status = if node.slot == own.slot { Some(&own) } else { others };
        status
            .map_or_else(
                || StatusView::unreachable(own.network.into(), node),
                |status| StatusView::new(status, Some(&members)),
            )
            .with_links(node.slot, &links, &members)
    };
    let nodes = members.nodes.iter().map(status).collect();
    memory.json(&NodesView { nodes })
}

impl StatusView {
    /// The view of a node's own report. `engine` and `reaches` are null, and without `members` so is `leader`.
    pub fn new(status: &NodeStatus, members: Option<&Membership>) -> Self {
        Self {
            network: status.network.into(),
            name: status.name.clone(),
            slot: status.slot.into(),
            role: status.role.clone(),
            engine: None,
            reaches: None,
            term: Some(status.term.into()),
            leader: status.leader.and_then(|leader| node_name(members?, leader)),
            height: Some(status.tip.height.into()),
            executed: Some(status.executed.height.into()),
            certified: Some(status.certified.into()),
            tip: Some(status.tip.hash.into()),
            waiting: Some(status.waiting.into()),
            version: Some(status.version.clone()),
            disk: Some((&status.disk).into()),
            clock: Some((&status.clock).into()),
            accused: status.accused.iter().map(AccusedView::from).collect(),
        }
    }

    fn with_links(self, slot: Slot, links: &LinkTable, members: &Membership) -> Self {
        let names = |peers: &[Slot]| {
            let reached = members.nodes.iter().filter(|node| peers.contains(&node.slot));
            reached.map(|node| node.name.clone()).collect()
        };
        Self {
            engine: links.get(slot).map(|links| links.engine.name()),
            reaches: links.get(slot).and_then(NodeLinks::peers).map(names),
            ..self
        }
    }

    fn unreachable(network: Digest, node: &Node) -> Self {
        Self {
            network,
            name: node.name.clone(),
            slot: node.slot.into(),
            role: "unreachable".to_owned(),
            engine: None,
            reaches: None,
            term: None,
            leader: None,
            height: None,
            executed: None,
            certified: None,
            tip: None,
            waiting: None,
            version: None,
            disk: None,
            clock: None,
            accused: Vec::new(),
        }
    }
}

impl From<&Organisation> for OrganisationView {
    fn from(organisation: &Organisation) -> Self {
        Self { name: organisation.name.clone(), key: organisation.key.into() }
    }
}

impl From<&Member> for MemberView {
    fn from(member: &Member) -> Self {
        Self {
            name: member.name.clone(),
            organisation: member.organisation.clone(),
            key: member.key.into(),
            roles: member.roles.clone(),
            listed_key: None,
        }
    }
}

impl NamespaceView {
    fn new(namespace: &NamespaceRights, governance: Option<&ChainGovernance>, rules: Option<&CompiledRules>) -> Self {
        let writer = |grant: &Grant| match grant {
            Grant::Everyone => "everyone".to_owned(),
            Grant::Role(name) => format!("role {name}"),
            Grant::Organisation(name) => format!("organisation {name}"),
            Grant::Member(name) => format!("member {name}"),
        };
        Self {
            name: namespace.name.to_string(),
            writers: namespace.writers.iter().map(writer).collect(),
            rules: rules
                .map(|rules| RulesSummary { count: rules.list().0.len().into(), reads: rules.reads_other_keys() }),
            policy: governance.and_then(|governance| governance.policy(&namespace.name)).map(Policy::name),
        }
    }
}

impl From<&DiskStatus> for DiskView {
    fn from(disk: &DiskStatus) -> Self {
        Self { free: disk.free.into(), floor: disk.floor.into(), full: disk.full }
    }
}

impl From<&ClockStatus> for ClockView {
    fn from(clock: &ClockStatus) -> Self {
        Self { ahead_ms: clock.ahead_ms.to_string(), wrong: clock.wrong }
    }
}

impl From<&MisbehavingNode> for AccusedView {
    fn from(accused: &MisbehavingNode) -> Self {
        Self { slot: accused.slot.into(), lie: accused.lie.clone() }
    }
}
