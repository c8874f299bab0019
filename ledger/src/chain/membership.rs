//! The network's membership: nodes, organisations, members (client accounts), namespaces and parameters.
//!
//! The membership in force at a height is that of the last membership block at or below it. Every list is sorted by its
//! first field and has no duplicates, and a slot is never reused. Changes use Raft's joint consensus, with one `Joint`
//! and one `Final` block.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Height, Incarnation, NetworkId, Slot, TimeMs};
use quipu_crypto::key::PublicKey;
use quipu_crypto::signature::Signature;
use serde::{Deserialize, Serialize};

use crate::chain::certificate::Certificate;
use crate::chain::operation::Namespace;
use crate::chain::recovery::SignedRecovery;
use crate::encoding::codec;

/// The network's complete configuration, as stored in a membership block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The nodes that replicate and execute the chain, sorted by slot.
    pub nodes: Vec<Node>,
    /// During joint consensus, all previous voters with their previous keys and incarnations. Empty otherwise.
    pub outgoing: Vec<Node>,
    /// The slot for the next new node. It is greater than every slot ever assigned.
    pub next_slot: Slot,
    /// The organisations, sorted by name.
    pub organisations: Vec<Organisation>,
    /// The listed accounts, sorted by key. From level 8 on, an organisation can revoke or replace their keys without a
    /// membership block, so only [`Members`](crate::members::Members) says who may send transactions.
    #[cfg_attr(clippy, deprecated = "an edit may have revoked a listed key; use `Members`")]
    pub members: Vec<Member>,
    /// The namespaces and their write permissions, sorted by name.
    pub namespaces: Vec<NamespaceRights>,
    /// The settings that all nodes must share.
    pub parameters: Parameters,
}

/// A node of the network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The node's permanent number, which is never reused.
    pub slot: Slot,
    /// The node's human-readable name.
    pub name: String,
    /// The name of the organisation that runs the node.
    pub organisation: String,
    /// The public key that verifies the node's signatures and authenticates its connections.
    pub key: PublicKey,
    /// The id of the node's data directory. A new data directory needs a new slot.
    pub incarnation: Incarnation,
    /// The `host:port` of the node's QUIC endpoint.
    pub address: String,
    /// Whether the node is a voter or a learner.
    pub role: NodeRole,
}

/// Whether a node votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeRole {
    /// Votes in elections and counts towards quorums.
    Voter,
    /// Replicates the chain but does not count towards any quorum.
    Learner,
}

/// An organisation that takes part in governing the network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Organisation {
    /// The organisation's unique name.
    pub name: String,
    /// The public key of its administrator, who signs the genesis and approves membership changes.
    pub key: PublicKey,
}

/// A client account that may send transactions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The public key that verifies the member's transactions.
    pub key: PublicKey,
    /// The member's unique, human-readable name.
    pub name: String,
    /// The name of the organisation that is responsible for the member.
    pub organisation: String,
    /// The member's roles, sorted and unique. A namespace can grant write access to a role.
    pub roles: Vec<String>,
}

impl Member {
    /// The role of a *hosted member*, whose key signs transactions but may not connect to a node or an archive peer.
    /// Execution treats it like any other role.
    pub const HOSTED_ROLE: &str = "quipu.hosted";

    /// Whether the member has [`Self::HOSTED_ROLE`].
    #[must_use]
    pub fn is_hosted(&self) -> bool {
        self.roles.iter().any(|role| role == Self::HOSTED_ROLE)
    }
}

/// A namespace and its write permissions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceRights {
    /// The namespace's name.
    pub name: Namespace,
    /// A member may write if any of these grants matches it. All members may read.
    pub writers: Vec<Grant>,
}

/// The members to whom a namespace grants write access.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Grant {
    /// Every member.
    Everyone,
    /// Members with this role.
    Role(String),
    /// Members of this organisation.
    Organisation(String),
    /// The member of this name.
    Member(String),
}

/// The settings that all nodes must share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parameters {
    /// The maximum time from a block to the expiry of a transaction in it, in milliseconds.
    pub max_lifetime_ms: u64,
    /// Whether voters sign commit certificates.
    pub certificates: bool,
    /// The number of organisations that must approve a membership change or a forced recovery.
    pub approvals: u32,
    /// Whether nodes maintain the state journal, which state proofs need. This is fixed at genesis.
    pub state_proofs: bool,
}

impl Parameters {
    /// The latest `expires_at` with which a transaction can succeed in a block with this time.
    #[must_use]
    pub const fn end_of_lifetime(&self, time: TimeMs) -> TimeMs {
        TimeMs(time.0.saturating_add(self.max_lifetime_ms))
    }

    /// The latest `expires_at` allowed for a transaction in a block with this time.
    ///
    /// A transaction that expires beyond `max_lifetime_ms` merely fails, but its id stays in the replay-protection set
    /// until it expires, so a hard limit is needed. Twice the lifetime leaves a margin for clock skew.
    #[must_use]
    pub const fn latest_expiry(&self, time: TimeMs) -> TimeMs {
        TimeMs(time.0.saturating_add(self.max_lifetime_ms.saturating_mul(2)))
    }
}

impl Membership {
    /// One more than the greatest slot in `nodes`.
    #[must_use]
    pub fn slot_after(nodes: &[Node]) -> Slot {
        nodes.iter().map(|node| node.slot).max().unwrap_or_default().next()
    }

    /// Builds the joint membership for a change from `self` to `requested`. It has the nodes of `requested`, the
    /// current voters as `outgoing`, and the current organisations, members, rights and parameters.
    #[must_use]
    pub fn joined_with(&self, requested: &Self) -> Self {
        Self {
            nodes: requested.nodes.clone(),
            outgoing: self.voters().cloned().collect(),
            next_slot: requested.next_slot,
            ..self.clone()
        }
    }

    /// Builds the membership after a forced recovery: `survivor` is the only voter, and `learners` are the only other
    /// nodes. Rights and parameters are unchanged, and a change in progress is abandoned. Returns `None` if a slot is
    /// unknown.
    #[must_use]
    pub fn recovered(&self, survivor: Slot, learners: &[Slot]) -> Option<Self> {
        // During joint consensus, prefer a node's outgoing record, which has its previous key.
        let record_of = |slot: Slot| self.outgoing.iter().chain(&self.nodes).find(|node| node.slot == slot);
        let with_role = |slot: Slot, role| record_of(slot).map(|node| Node { role, ..node.clone() });
        let learners = learners.iter().map(|slot| with_role(*slot, NodeRole::Learner));
        let mut nodes: Vec<Node> = learners.chain([with_role(survivor, NodeRole::Voter)]).collect::<Option<_>>()?;
        nodes.sort_by_key(|node| node.slot);
        Some(Self { nodes, outgoing: Vec::new(), ..self.clone() })
    }

    /// The member that is listed with this key; see [`Self::members`].
    #[must_use]
    #[cfg_attr(clippy, deprecated = "an edit may have revoked a listed key; use `Members`")]
    #[allow(deprecated, reason = "this is the lookup among the listed members")]
    pub fn member(&self, key: &PublicKey) -> Option<&Member> {
        self.members.binary_search_by(|member| member.key.cmp(key)).ok().and_then(|index| self.members.get(index))
    }

    /// The node in this slot, ignoring `outgoing`.
    #[must_use]
    pub fn node(&self, slot: Slot) -> Option<&Node> {
        self.nodes.binary_search_by_key(&slot, |node| node.slot).ok().and_then(|index| self.nodes.get(index))
    }

    /// The records for this slot: first the one in `nodes`, then, during joint consensus, the one in `outgoing`.
    pub fn in_slot(&self, slot: Slot) -> impl Iterator<Item = &Node> {
        let nodes = self.nodes.iter().chain(&self.outgoing);
        nodes.filter(move |node| node.slot == slot)
    }

    /// The node with this key.
    #[must_use]
    pub fn node_by_key(&self, key: &PublicKey) -> Option<&Node> {
        self.nodes.iter().find(|node| node.key == *key)
    }

    /// The voters, ignoring `outgoing`.
    pub fn voters(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.role == NodeRole::Voter)
    }

    /// The entry of `namespace`, if it is listed.
    #[must_use]
    pub fn rights(&self, namespace: &Namespace) -> Option<&NamespaceRights> {
        let found = self.namespaces.binary_search_by(|rights| rights.name.cmp(namespace));
        self.namespaces.get(found.ok()?)
    }

    /// Whether `member` may write in `namespace`.
    #[must_use]
    pub fn may_write(&self, member: &Member, namespace: &Namespace) -> bool {
        let Some(rights) = self.rights(namespace) else {
            return false;
        };
        rights.writers.iter().any(|grant| match grant {
            Grant::Everyone => true,
            Grant::Role(role) => member.roles.contains(role),
            Grant::Organisation(name) => member.organisation == *name,
            Grant::Member(name) => member.name == *name,
        })
    }
}

/// The single item of a membership block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipRecord {
    /// The initial membership, in block 0.
    Genesis(Membership),
    /// The first step of a change, which enters joint consensus: decisions need a majority of both the old and the new
    /// voters. Members, rights and parameters do not change until the `Final` block.
    Joint {
        /// The joint membership, as built by [`Membership::joined_with`].
        membership: Membership,
        /// The change request with its approvals.
        request: SignedRequest,
    },
    /// The second step of a change, which leaves joint consensus and puts the requested membership in force.
    Final {
        /// The requested membership.
        membership: Membership,
        /// The height of the `Joint` block.
        joint: Height,
        /// The hash of the request in the `Joint` block.
        request: Hash,
        /// A certificate under the joint membership, which proves that the `Joint` block is committed.
        certificate: Certificate,
    },
    /// A forced recovery after loss of quorum: the organisations approved continuing from one surviving node's chain.
    /// Any blocks committed beyond that node's tip are lost.
    Recovery {
        /// The new membership with the survivor as the only voter, as built by [`Membership::recovered`].
        membership: Membership,
        /// The recovery request with its approvals.
        request: SignedRecovery,
    },
}

impl MembershipRecord {
    /// The membership that is in force from this record on.
    #[must_use]
    pub const fn membership(&self) -> &Membership {
        match self {
            Self::Genesis(membership)
            | Self::Joint { membership, .. }
            | Self::Final { membership, .. }
            | Self::Recovery { membership, .. } => membership,
        }
    }

    /// The height of the previous membership block, or `None` for the genesis.
    #[must_use]
    pub const fn before(&self) -> Option<Height> {
        match self {
            Self::Genesis(_) => None,
            Self::Joint { request, .. } => Some(request.request.expected_height),
            Self::Final { joint, .. } => Some(*joint),
            Self::Recovery { request, .. } => Some(request.request.expected_height),
        }
    }
}

/// A request for a membership change, which the organisations' administrators sign.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeRequest {
    /// The network that the request is for.
    pub network: NetworkId,
    /// A random value that makes the request unique.
    pub nonce: [u8; 16],
    /// The `Joint` block's time must be earlier than this.
    pub expires_at: TimeMs,
    /// The height of the membership block to replace. It must be the one in force at the `Joint` block's parent, so a
    /// request can be applied only once.
    pub expected_height: Height,
    /// The hash of that membership block.
    pub expected_hash: Hash,
    /// The requested membership. Its `outgoing` list must be empty.
    pub membership: Membership,
}

impl ChangeRequest {
    /// The hash that administrators sign.
    #[must_use]
    pub fn hash(&self) -> Hash {
        Hash::of(Context::MembershipRequest, &[&codec::encode(self)])
    }
}

/// A membership change request with the organisations' approvals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedRequest {
    /// The requested change.
    pub request: ChangeRequest,
    /// Each approving organisation's name and its administrator's signature, sorted by name and unique.
    pub approvals: Vec<(String, Signature)>,
}
