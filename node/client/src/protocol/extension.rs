//! Requests that were added after `quipu-client/1`. [`RequestBody`] cannot gain variants, because applications match on
//! it.
//!
//! A client offers all ALPNs, and the node picks the newest that it knows. `quipu-client/2` is `/1` with one more kind
//! of request: its number, the byte [`EXTENSION_TAG`] in place of the variant of [`RequestBody`], and an
//! [`ExtendedRequestBody`]. A client sends that only if `/2` was negotiated, because a node closes the connection on a
//! request that it cannot decode. For the same reason, a variant that is added after a release needs another ALPN.

use quipu_crypto::id::{Height, Incarnation, TimeMs};
use quipu_crypto::key::PublicKey;
use quipu_ledger::asset::{Account, StatementFilter};
use quipu_ledger::codec::{self, DecodeError};
use quipu_ledger::governance::Level;
use quipu_ledger::id_prefix::IdPrefix;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::{Namespace, Version};
use quipu_ledger::policy::{Name, Owner};
use quipu_ledger::range::KeyRange;
use quipu_ledger::shard::BucketSet;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{CLIENT_ALPN, Consistency, MAX_REQUEST_BYTES, Request, RequestBody, SyncRequest};

/// ALPN of client connections that also carry [`ExtendedRequestBody`].
pub const CLIENT_ALPN_2: &[u8] = b"quipu-client/2";
/// ALPN of client connections that also carry [`ExtendedRequestBody::StatementLines`] and
/// [`ExtendedRequestBody::Values`].
pub const CLIENT_ALPN_3: &[u8] = b"quipu-client/3";
/// ALPN of client connections that also carry [`ExtendedRequestBody::TransactionIds`] and
/// [`ExtendedRequestBody::HttpUrl`].
pub const CLIENT_ALPN_4: &[u8] = b"quipu-client/4";
/// ALPN of client connections that also carry the *shortcuts*, which are the variants from
/// [`ExtendedRequestBody::MembershipSummary`] to [`ExtendedRequestBody::HeightBefore`]. Each saves bytes or round trips, and a client gets the same answer from
/// an older node by other requests.
pub const CLIENT_ALPN_5: &[u8] = b"quipu-client/5";
/// ALPN of client connections that also carry [`ExtendedRequestBody::NextKey`] to [`ExtendedRequestBody::ProveTime`].
const CLIENT_ALPN_6: &[u8] = b"quipu-client/6";
/// The ALPNs of all versions of the client protocol, newest first.
#[doc(hidden)] // For nodes.
pub const CLIENT_ALPNS: [&[u8]; 6] =
    [CLIENT_ALPN_6, CLIENT_ALPN_5, CLIENT_ALPN_4, CLIENT_ALPN_3, CLIENT_ALPN_2, CLIENT_ALPN];
/// Maximum number of blocks in the response to [`ExtendedRequestBody::Blocks`].
pub const MAX_RANGE_BLOCKS: usize = 2048;
/// Maximum number of keys in [`ExtendedRequestBody::Values`], and of items in the list of a shortcut.
pub const MAX_VALUE_KEYS: usize = 2048;
/// Marks an extended request. No variant of [`RequestBody`] has this index.
const EXTENSION_TAG: u8 = 0x7f;

/// A request that needs [`CLIENT_ALPN_2`]. Like every request, it is safe to send twice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ExtendedRequestBody {
    /// Like [`RequestBody::Scan`] and with the same responses, but with an end key and in either direction.
    ScanRange {
        /// The keys to list, and their order.
        range: KeyRange,
        /// Lists only the keys that follow this one in that order.
        after: Option<ByteBuf>,
        /// Reads the state as it was after this block, instead of the latest state.
        at: Option<Height>,
        /// The maximum number of entries.
        limit: u32,
        /// The consistency level.
        consistency: Consistency,
    },
    /// Reads the chain's protocol level and its policies.
    Governance {
        /// The consistency level.
        consistency: Consistency,
    },
    /// Reads the protocol levels of the responding node.
    Levels,
    /// Reads the precise cause with which a policy refused a transaction.
    Detail {
        /// The height and position of the transaction.
        version: Version,
    },
    /// Reads one page of an account's postings, oldest first.
    Statement {
        /// A namespace with the assets policy.
        namespace: Namespace,
        /// The account whose postings to list.
        account: Account,
        /// The account's asset.
        asset: Name,
        /// Returns only the postings of later transactions. Pass the `next` of the previous page.
        after: Option<Version>,
        /// The page ends with the transaction that brings it to this many postings. The node clamps the number to
        /// between 1 and [`MAX_PAGE_ENTRIES`](super::MAX_PAGE_ENTRIES).
        limit: u32,
        /// The consistency level.
        consistency: Consistency,
    },
    /// Like [`RequestBody::Supply`] and with the same responses, but states the caller's level. A node supplies
    /// snapshots and blocks only to callers that implement the level of its log.
    Supply {
        /// The highest protocol level that the caller implements.
        level: Level,
        /// The data that the caller wants.
        request: SyncRequest,
    },
    /// Reads what the responding node knows about the engines of the nodes and the links between them.
    Links,
    /// Lists the keys of a sharded namespace, without their bucket prefix and merged over buckets.
    ScanShard {
        /// The keys to list, and their order.
        range: KeyRange,
        /// The buckets to read. The node leaves out those that its ledger does not serve.
        buckets: BucketSet,
        /// Lists only the keys that follow this one in that order.
        after: Option<ByteBuf>,
        /// The maximum number of entries.
        limit: u32,
        /// The consistency level.
        consistency: Consistency,
    },
    /// Counts a namespace's keys, up to a limit that the node chooses. The read is linearizable.
    CountKeys {
        /// The namespace.
        namespace: Namespace,
        /// Counts only the stored keys after this one. Pass the key from the previous response.
        after: Option<ByteBuf>,
    },
    /// Like [`Self::Statement`], but with references, filters and the kinds of level 4. It needs [`CLIENT_ALPN_3`].
    StatementLines {
        /// A namespace with the assets policy.
        namespace: Namespace,
        /// The account whose lines to list.
        account: Account,
        /// The account's asset.
        asset: Name,
        /// The lines to list, and their order.
        filter: StatementFilter,
        /// Lists only the transactions that follow this one in that order.
        after: Option<Version>,
        /// Lists only the blocks up to this height.
        at: Option<Height>,
        /// As in [`Self::Statement`].
        limit: u32,
        /// The consistency level.
        consistency: Consistency,
    },
    /// Reads the values of many keys, for the evaluation of rules. The read is linearizable, and ignores which buckets a
    /// shard serves. The response covers the first keys, and at least one. It needs [`CLIENT_ALPN_3`].
    Values {
        /// The bytes of each [`StateKey`](quipu_ledger::state::StateKey).
        #[serde(deserialize_with = "codec::at_most::<_, _, MAX_VALUE_KEYS>")]
        keys: Vec<ByteBuf>,
        /// Reads the state as it was before the transaction at this position, instead of the latest state.
        before: Option<Version>,
    },
    /// Lists up to two executed transactions whose ids start with a prefix. The read is linearizable. It needs
    /// [`CLIENT_ALPN_4`].
    TransactionIds(IdPrefix),
    /// Reads the URL of the responding node's HTTP API and explorer. It needs [`CLIENT_ALPN_4`].
    HttpUrl,
    /// Reads what a client needs of the current membership, without its lists.
    MembershipSummary {
        /// The consistency level.
        consistency: Consistency,
    },
    /// Asks whether any membership so far has listed each of `entries`.
    EverListed {
        /// What to look for.
        #[serde(deserialize_with = "codec::at_most::<_, _, MAX_VALUE_KEYS>")]
        entries: Vec<Listed>,
        /// Considers only the memberships up to this height.
        up_to: Height,
    },
    /// Reads blocks and their outcomes from `first` upwards, as many as fit into about 1 MiB. The response is empty if the
    /// node has not executed `last`, or has pruned `first`.
    Blocks {
        /// The height of the first block.
        first: Height,
        /// The height of the last one.
        last: Height,
    },
    /// Reads some members as a membership block lists them, whatever edits have done to their keys.
    Members {
        /// The height of a membership block.
        membership: Height,
        /// The members' keys. Those that the block does not list are left out of the response.
        #[serde(deserialize_with = "codec::at_most::<_, _, MAX_VALUE_KEYS>")]
        keys: Vec<PublicKey>,
    },
    /// Asks whether every membership in a range of blocks lists an organisation.
    HasStayed {
        /// The organisation's name.
        organisation: String,
        /// The block before the range.
        since: Height,
        /// The last block of the range.
        up_to: Height,
    },
    /// Reads the delegations and the replaced keys. The read is linearizable. If the records exceed a page, the response
    /// is [`Unavailable::Invalid`](super::Unavailable::Invalid), and the client scans the system namespace.
    MemberRecords {
        /// If there are many records, the node sends only those that decide about these keys. Without keys, it sends all.
        #[serde(deserialize_with = "codec::at_most::<_, _, MAX_VALUE_KEYS>")]
        keys: Vec<PublicKey>,
    },
    /// Finds the last block before a time, or else block 0. The node searches its headers, which are never pruned.
    HeightBefore {
        /// The block's time is less than this.
        time: TimeMs,
        /// Considers only the blocks up to this executed one, so that all nodes give the same answer.
        up_to: Height,
    },
    /// Reads the public key to which the responding node could switch in a key rotation. It needs `quipu-client/6`.
    NextKey,
    /// Lets a node with a full disk take blocks for a few seconds, so that a member can be revoked. Only an organisation's
    /// administrator may send this. It needs `quipu-client/6`.
    UseReserve,
    /// Requests the [`TimeProof`](quipu_ledger::time_proof::TimeProof) of a state proof. It needs `quipu-client/6`.
    ProveTime {
        /// The height of the state.
        height: Height,
        /// The height of the state proof's certified block, which must be greater.
        certified: Height,
    },
}

impl ExtendedRequestBody {
    /// Whether the request is one of the shortcuts of [`CLIENT_ALPN_5`].
    #[doc(hidden)] // For nodes.
    #[must_use]
    pub const fn is_shortcut(&self) -> bool {
        matches!(
            self,
            Self::MembershipSummary { .. }
                | Self::EverListed { .. }
                | Self::Blocks { .. }
                | Self::Members { .. }
                | Self::HasStayed { .. }
                | Self::MemberRecords { .. }
                | Self::HeightBefore { .. }
        )
    }
}

/// Something that a membership can list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Listed {
    /// The name of a member.
    Member(String),
    /// The key of a member.
    MemberKey(PublicKey),
    /// The name of an organisation.
    Organisation(String),
    /// The name of an organisation, with the key of its administrator.
    Administrator(String, PublicKey),
    /// The key of a node.
    NodeKey(PublicKey),
    /// The data directory of a node.
    Directory(Incarnation),
    /// A namespace.
    Namespace(Namespace),
}

impl Listed {
    /// Everything of these kinds in `membership`.
    #[allow(deprecated, reason = "this describes a membership block")]
    pub fn all_in(membership: &Membership) -> impl Iterator<Item = Self> {
        let Membership { members, organisations, nodes, namespaces, .. } = membership;
        let members = members.iter().flat_map(|it| [Self::Member(it.name.clone()), Self::MemberKey(it.key)]);
        let organisations = (organisations.iter())
            .flat_map(|it| [Self::Organisation(it.name.clone()), Self::Administrator(it.name.clone(), it.key)]);
        let nodes = nodes.iter().flat_map(|it| [Self::NodeKey(it.key), Self::Directory(it.incarnation)]);
        let namespaces = namespaces.iter().map(|it| Self::Namespace(it.name.clone()));
        members.chain(organisations).chain(nodes).chain(namespaces)
    }
}

impl From<&Owner> for Listed {
    fn from(owner: &Owner) -> Self {
        match owner {
            Owner::Member(name) => Self::Member(name.as_str().to_owned()),
            Owner::Organisation(name) => Self::Organisation(name.as_str().to_owned()),
        }
    }
}

/// A request body of either protocol version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AnyRequestBody {
    /// A request of `quipu-client/1`.
    Base(RequestBody),
    /// A request that needs `quipu-client/2`.
    Extended(ExtendedRequestBody),
}

impl AnyRequestBody {
    /// The bytes that follow the number in a request.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Base(body) => codec::encode(body),
            Self::Extended(body) => codec::encode(&(EXTENSION_TAG, body)),
        }
    }

    /// Decodes a request into its number and its body.
    pub fn decode_request(bytes: &[u8]) -> Result<(u64, Self), DecodeError> {
        match codec::decode(bytes, MAX_REQUEST_BYTES) {
            Ok(Request { number, call }) => Ok((number, Self::Base(call))),
            Err(error) => match codec::decode::<(u64, u8, ExtendedRequestBody)>(bytes, MAX_REQUEST_BYTES) {
                Ok((number, EXTENSION_TAG, call)) => Ok((number, Self::Extended(call))),
                _ => Err(error),
            },
        }
    }

    /// The oldest ALPN under which a node can decode the request, or `None` if every node can. The ALPNs differ only in
    /// their last digit, so they compare as their versions do.
    pub(crate) const fn oldest_protocol(&self) -> Option<&'static [u8]> {
        let Self::Extended(body) = self else { return None };
        Some(match body {
            ExtendedRequestBody::NextKey | ExtendedRequestBody::UseReserve | ExtendedRequestBody::ProveTime { .. } => {
                CLIENT_ALPN_6
            }
            _ if body.is_shortcut() => CLIENT_ALPN_5,
            ExtendedRequestBody::TransactionIds(_) | ExtendedRequestBody::HttpUrl => CLIENT_ALPN_4,
            ExtendedRequestBody::StatementLines { .. } | ExtendedRequestBody::Values { .. } => CLIENT_ALPN_3,
            _ => CLIENT_ALPN_2,
        })
    }

    /// Whether the request is one of the shortcuts of [`CLIENT_ALPN_5`].
    pub(crate) const fn is_shortcut(&self) -> bool {
        matches!(self, Self::Extended(body) if body.is_shortcut())
    }

    /// Whether the request is a long poll.
    pub const fn is_long_poll(&self) -> bool {
        matches!(self, Self::Base(body) if body.waits())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn request(number: u64, prefix: Vec<u8>, end: Option<Vec<u8>>) -> (AnyRequestBody, Vec<u8>) {
        let mut range = KeyRange::new(Namespace::new("n").unwrap(), prefix);
        range.end = end;
        range.reverse = true;
        let call = AnyRequestBody::Extended(ExtendedRequestBody::ScanRange {
            range,
            after: None,
            at: Some(Height(9)),
            limit: 5,
            consistency: Consistency::Local,
        });
        let bytes = [codec::encode(&number), call.encode()].concat();
        (call, bytes)
    }

    #[test]
    fn the_encoding_of_a_range_scan_is_fixed() {
        let (_, bytes) = request(3, b"a".to_vec(), Some(b"b".to_vec()));
        assert_eq!(bytes, b"\x03\x7f\x00\x01n\x01a\x01\x01b\x01\x00\x01\x09\x05\x01");
    }

    proptest! {
        #[test]
        fn a_request_has_exactly_one_encoding(
            number: u64, prefix: Vec<u8>, end: Option<Vec<u8>>, index: prop::sample::Index, byte: u8,
        ) {
            let (call, mut bytes) = request(number, prefix, end);
            prop_assert_eq!(AnyRequestBody::decode_request(&bytes), Ok((number, call)));
            *index.get_mut(&mut bytes) = byte;
            if let Ok((number, call)) = AnyRequestBody::decode_request(&bytes) {
                prop_assert_eq!([codec::encode(&number), call.encode()].concat(), bytes);
            }
        }
    }
}
