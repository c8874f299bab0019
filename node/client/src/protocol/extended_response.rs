//! The responses to [`ExtendedRequestBody`](super::ExtendedRequestBody) that no variant of [`ResponseBody`] can
//! express.
//!
//! [`ResponseBody`] cannot gain variants, because applications match on it. These responses therefore travel encoded,
//! as the opaque bytes of [`ResponseBody::Proof`]. Failures are still [`ResponseBody::Unavailable`].

use quipu_crypto::id::{BlockId, Height, Slot, TimeMs, TransactionId};
use quipu_crypto::key::PublicKey;
use quipu_ledger::asset::{Posting, StatementLine};
use quipu_ledger::codec;
use quipu_ledger::governance::{Governance, Level};
use quipu_ledger::membership::{Member, Membership};
use quipu_ledger::operation::{Namespace, Version};
use quipu_ledger::policy::Policy;
use quipu_ledger::shard::BucketSet;
use quipu_ledger::sync::BackfillBlock;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{Entry, LinkTable, MAX_RANGE_BLOCKS, MAX_RESPONSE_BYTES, MAX_VALUE_KEYS, ResponseBody};

/// The response to the extended request of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ExtendedResponseBody {
    /// The level and the policies.
    Governance(ChainGovernance),
    /// The levels of the responding node.
    Levels(NodeLevels),
    /// The code of the detail, if a policy refused the transaction. It is text, because later levels add codes.
    /// The name of a rule can follow; see [`DetailText`](quipu_ledger::rule_list::DetailText).
    Detail(Option<String>),
    /// One page of postings, or `None` if the account is not open.
    Statement(Option<StatementPage>),
    /// The engines and links that the responding node knows.
    Links(LinkTable),
    /// One page of a shard's keys.
    ShardPage(ShardPage),
    /// A number of keys, and the last of them if there may be more.
    KeyCount(u64, Option<ByteBuf>),
    /// One page of lines, or `None` if the account was never opened.
    StatementLines(Option<StatementLinesPage>),
    /// The values of the first keys, in their order; `None` for an absent key.
    Values(#[serde(deserialize_with = "codec::at_most::<_, _, MAX_VALUE_KEYS>")] Vec<Option<ByteBuf>>),
    /// The first two ids, which suffice to tell whether the prefix is unique.
    TransactionIds(#[serde(deserialize_with = "codec::at_most::<_, _, 2>")] Vec<TransactionId>),
    /// The URL, or `None` if the node serves no HTTP.
    HttpUrl(Option<String>),
    /// The current membership.
    MembershipSummary(MembershipSummary),
    /// For each entry, in their order, the height of a membership block that lists it. It is the last such block, unless
    /// one above the requested height lists the entry too.
    EverListed(#[serde(deserialize_with = "codec::at_most::<_, _, MAX_VALUE_KEYS>")] Vec<Option<Height>>),
    /// The blocks, lowest first.
    Blocks(#[serde(deserialize_with = "codec::at_most::<_, _, MAX_RANGE_BLOCKS>")] Vec<BackfillBlock>),
    /// The records, in the order of their keys.
    Members(#[serde(deserialize_with = "codec::at_most::<_, _, MAX_VALUE_KEYS>")] Vec<Member>),
    /// The answer.
    HasStayed(bool),
    /// The records after the node's last executed block.
    MemberRecords {
        /// The height of the membership block that is in force with them.
        membership: Height,
        /// The encoded [`MemberRecords`](quipu_ledger::members::MemberRecords).
        records: ByteBuf,
        /// False if they are only those that decide about the requested keys.
        is_complete: bool,
    },
    /// The height of the block.
    HeightBefore(Height),
    /// The key, or `None` if the node has no next key that it can read.
    NextKey(Option<PublicKey>),
    /// Whether the node's disk is full, so that the request had an effect.
    UseReserve(bool),
    /// The encoded proof.
    TimeProof(ByteBuf),
}

/// What most commands need of the current membership, without its lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipSummary {
    pub(crate) block: BlockId,
    pub(crate) max_lifetime_ms: u64,
    nodes_digest: [u8; 32],
    /// The time of the node's last executed block.
    pub(crate) time: TimeMs,
}

impl MembershipSummary {
    /// Summarises the `membership` in `block`, for a node whose last executed block has this `time`.
    #[must_use]
    pub fn new(block: BlockId, membership: &Membership, time: TimeMs) -> Self {
        let max_lifetime_ms = membership.parameters.max_lifetime_ms;
        Self { block, max_lifetime_ms, nodes_digest: nodes_digest(membership), time }
    }

    /// Whether the summarised membership has the same nodes, roles, keys and addresses as `other`.
    pub(crate) fn has_nodes_of(&self, other: &Membership) -> bool {
        self.nodes_digest == nodes_digest(other)
    }
}

fn nodes_digest(membership: &Membership) -> [u8; 32] {
    let digest = ring::digest::digest(&ring::digest::SHA256, &codec::encode(&membership.nodes));
    digest.as_ref().try_into().expect("a SHA-256 has 32 bytes")
}

/// One page of the keys that a shard has in some of its buckets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardPage {
    /// The requested buckets that the shard serves. The page covers exactly these.
    pub buckets: BucketSet,
    /// The entries, with plain keys.
    pub entries: Vec<Entry>,
    /// The `after` for the next page, or `None` on the last page.
    pub next: Option<ByteBuf>,
}

/// The protocol level and the policies of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChainGovernance {
    /// This is in force after the block at this height.
    pub height: Height,
    /// The chain's level.
    pub level: Level,
    /// False if a membership has listed the system namespace, which keeps the chain at level 0 for ever.
    pub is_upgradable: bool,
    /// The sequence number that the next governance request must have.
    pub next_sequence: u64,
    /// The namespaces that have a policy, sorted by name.
    pub policies: Vec<(Namespace, Policy)>,
}

/// The protocol levels of one node, as it reports them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeLevels {
    /// The highest level that the node's program implements.
    pub highest: Level,
    /// The chain's level after the last block that the node has executed.
    pub chain: Level,
    /// The highest level of each peer that the node is connected to, sorted by slot.
    pub peers: Vec<(Slot, Level)>,
}

/// One page of an account's statement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatementPage {
    /// The postings, oldest first.
    pub postings: Vec<Posting>,
    /// The `after` for the next page, or `None` on the last page.
    pub next: Option<Version>,
    /// The height of the last executed block.
    pub height: Height,
}

/// Like [`StatementPage`], with references.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatementLinesPage {
    /// The lines, in the requested order.
    pub lines: Vec<StatementLine>,
    /// The `after` for the next page, or `None` on the last page.
    pub next: Option<Version>,
    /// The height of the last executed block.
    pub height: Height,
}

impl ExtendedResponseBody {
    /// The response that carries this one.
    #[must_use]
    pub fn to_response(&self) -> ResponseBody {
        let receipt = codec::encode(self).into();
        ResponseBody::Proof { receipt }
    }

    /// The inverse of [`Self::to_response`]. `None` for any other response.
    #[must_use]
    pub fn from_response(response: &ResponseBody) -> Option<Self> {
        match response {
            ResponseBody::Proof { receipt } => codec::decode(receipt, MAX_RESPONSE_BYTES).ok(),
            _ => None,
        }
    }
}

impl ChainGovernance {
    /// Describes `governance`, which is that after the block at `height`.
    #[must_use]
    pub fn new(governance: &Governance, next_sequence: u64, height: Height) -> Self {
        let policies = governance.policies();
        Self {
            height,
            level: governance.level(),
            is_upgradable: governance.is_upgradable(),
            next_sequence,
            policies: policies.map(|(name, policy)| (name.clone(), policy)).collect(),
        }
    }

    /// The policy of `namespace`, if it has one.
    #[must_use]
    pub fn policy(&self, namespace: &Namespace) -> Option<Policy> {
        let found = self.policies.iter().find(|(name, _)| name == namespace);
        found.map(|(_, policy)| *policy)
    }
}

impl NodeLevels {
    /// The levels of a node that runs this version.
    #[must_use]
    pub const fn new(chain: Level, peers: Vec<(Slot, Level)>) -> Self {
        let highest = Level::HIGHEST;
        Self { highest, chain, peers }
    }
}
