//! Routes for a sharded namespace: its ring with this ledger's buckets, and a scan of those buckets by plain key.

use std::collections::BTreeMap;

use quipu_client::protocol::Entry;
use quipu_ledger::codec;
use quipu_ledger::link::Contact;
use quipu_ledger::operation::Namespace;
use quipu_ledger::shard::{BUCKETS, BucketSet, Outgoing, Ring, ShardRecord, Stage};
use serde::Serialize;
use serde_bytes::ByteBuf;
use utoipa::ToSchema;

use super::state::EntryView;
use crate::api::http::link_state::MAX_PAGE_BYTES;
use crate::api::http::params::Params;
use crate::api::http::policies::Records;
use crate::api::http::{Api, ApiResult, spec};
use crate::server::client_limits::MemoryReservation;
use crate::server::json::{Digest, Number};
use crate::server::problem::{NOT_SHARDED, Problem};

/// A set of buckets: 512 bytes in hex. Bucket b is bit b % 8, counted from the least significant, of byte b / 8.
#[derive(Debug, Serialize, ToSchema)]
#[schema(value_type = String, pattern = "^[0-9a-f]{1024}$")]
pub(in crate::api::http) struct Buckets(String);

/// A sharded namespace, as this ledger sees it.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct ShardsView {
    namespace: String,
    /// The network id of this ledger.
    network: Digest,
    ring: RingView,
    /// How to reach the ring's `ledgers`, and then its `former` ones.
    shards: Vec<ShardContact>,
    /// The buckets that this ledger serves. During a move they differ from what the ring plans.
    serving: Buckets,
    /// The move that this ledger is the source of; null if there is none.
    outgoing: Option<MoveView>,
    /// The number of the last message that this ledger has sent in any move.
    sent: Number,
    /// By network id, the number of the last message received from that ledger. If it exceeds that ledger's `sent`,
    /// that ledger was read earlier, or was restored from an older copy.
    received: BTreeMap<String, Number>,
    /// The state was read as it was after this block.
    height: Number,
}

/// The plan for a sharded namespace.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct RingView {
    /// Rises with every change.
    epoch: Number,
    /// The ledgers that should have buckets.
    ledgers: Vec<Digest>,
    /// The ledgers that were removed. They may still have buckets, and they keep the history of their keys.
    former: Vec<Digest>,
}

/// One ledger of a ring.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct ShardContact {
    network: Digest,
    /// The name of the link to it; null if there is none, as for this ledger itself.
    name: Option<String>,
    /// The base URLs of its HTTP API, from that link.
    urls: Vec<String>,
}

/// A move of buckets to another ledger.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct MoveView {
    target: Digest,
    /// The numbers of the frozen buckets.
    buckets: Vec<Number>,
    /// `frozen`, `shipped` or `emptied`.
    stage: &'static str,
}

/// A page of the keys that this ledger has in some of its buckets.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct ShardEntryPage {
    /// The entries, with plain keys, in ascending order, or descending with `reverse`.
    entries: Vec<EntryView>,
    /// The last key in hex. Pass it as `after` to get the next page; null on the last page.
    next: Option<String>,
    /// The requested buckets that this ledger serves. The page covers exactly these.
    buckets: Buckets,
    /// The state was read as it was after this block.
    height: Number,
}

/// Get the ring of a sharded namespace, and this ledger's buckets
#[utoipa::path(
    get,
    path = "/v1/shards/{namespace}",
    operation_id = "get_shards",
    tag = "shards",
    params(spec::DottedNamespace, spec::Consistency),
    responses(
        (status = 200, description = "The ring, and this ledger's part", body = ShardsView),
        (status = 404, description = "The namespace is not sharded"),
    ),
)]
pub(in crate::api::http) async fn get(api: Api, memory: MemoryReservation, mut params: Params) -> ApiResult {
    let namespace = params.dotted_namespace(2)?;
    let consistency = params.take_consistency()?;
    params.reject_unknown()?;
    let state = api.latest_records(consistency).await?;
    let record = shard_record(&state, &namespace)?;
    let ring = state.system_value(&Ring::key(&namespace), Ring::decode)?;
    let ring = ring.ok_or_else(|| not_sharded(&namespace))?;
    let mut shards = Vec::new();
    for network in ring.all_ledgers() {
        let contact = state.system_value(&Contact::key(network), Contact::decode)?;
        shards.push(ShardContact {
            network: network.into(),
            name: contact.as_ref().map(|contact| contact.name.as_str().to_owned()),
            urls: contact.map(|contact| contact.urls).unwrap_or_default(),
        });
    }
    memory.json(&ShardsView {
        namespace: namespace.to_string(),
        network: api.node_info.network.into(),
        ring: RingView {
            epoch: ring.epoch.into(),
            ledgers: ring.ledgers.into_iter().map(Digest::from).collect(),
            former: ring.former.into_iter().map(Digest::from).collect(),
        },
        shards,
        serving: Buckets::from(&record.serving),
        outgoing: record.outgoing.map(MoveView::from),
        sent: record.sent.into(),
        received: record.received.iter().map(|(source, number)| (source.to_string(), (*number).into())).collect(),
        height: state.height.into(),
    })
}

/// List this ledger's keys of a sharded namespace
///
/// The keys of the served buckets are merged in the order of their plain keys. Each page shows the latest state.
#[utoipa::path(
    get,
    path = "/v1/shards/{namespace}/keys",
    operation_id = "list_shard_keys",
    tag = "shards",
    params(
        spec::DottedNamespace,
        ("prefix" = Option<String>, Query, description = "The prefix of the plain keys, as percent-encoded bytes"),
        ("end" = Option<String>, Query,
            description = "Only keys that sort before this one, in either direction; percent-encoded bytes"),
        ("reverse" = Option<bool>, Query, description = "Lists the keys in descending order; default false"),
        ("after" = Option<String>, Query, pattern = "^([0-9a-f]{2})*$",
            description = "Only keys that follow this plain key, which is in hex, such as the `next` of any shard"),
        ("buckets" = Option<String>, Query, pattern = "^[0-9a-f]{1024}$",
            description = "Only the keys in this set of buckets; default: all"),
        spec::Limit, spec::Consistency,
    ),
    responses(
        (status = 200, description = "The entries; a short page may still have a `next`", body = ShardEntryPage),
        (status = 404, description = "The namespace is not sharded"),
    ),
)]
pub(in crate::api::http) async fn keys(api: Api, memory: MemoryReservation, mut params: Params) -> ApiResult {
    let namespace = params.dotted_namespace(2)?;
    let range = params.take_range(&namespace)?;
    let after = params.take_bytes("after")?.map(hex::decode).transpose();
    let after = after.map_err(|_| Problem::invalid("'after' must be a key in hex, such as the `next` of a page"))?;
    let wanted = params.take_bytes("buckets")?;
    let wanted = wanted.as_deref().map(parse_buckets).transpose()?;
    let limit = params.take_limit()?;
    let consistency = params.take_consistency()?;
    params.reject_unknown()?;
    let state = api.latest_records(consistency).await?;
    let serving = shard_record(&state, &namespace)?.serving;
    let is_wanted = |bucket: &_| wanted.as_ref().is_none_or(|wanted| wanted.contains(*bucket));
    let covered: BucketSet = serving.iter().filter(is_wanted).collect();
    let limits = (usize::try_from(limit).unwrap_or(1), MAX_PAGE_BYTES);
    let page = state.read(|view| view.scan_buckets(&range, &covered, after.as_deref(), limits))?;
    let entries = page.items.into_iter().map(Entry::from);
    memory.json(&ShardEntryPage {
        entries: entries.map(|entry| EntryView::new(namespace.as_str(), &entry)).collect(),
        next: page.next.map(hex::encode),
        buckets: Buckets::from(&covered),
        height: state.height.into(),
    })
}

fn shard_record(state: &Records<'_>, namespace: &Namespace) -> Result<ShardRecord, Problem> {
    let record = state.system_value(&ShardRecord::key(namespace), ShardRecord::decode)?;
    record.ok_or_else(|| not_sharded(namespace))
}

fn not_sharded(namespace: &Namespace) -> Problem {
    Problem::new(NOT_SHARDED, format!("there is no sharded namespace '{namespace}'"))
}

/// A bucket set is encoded as the byte string of its bits, so it converts to and from those bytes through the codec.
fn parse_buckets(digits: &[u8]) -> Result<BucketSet, Problem> {
    let encoded = hex::decode(digits).map(|bytes| codec::encode(&ByteBuf::from(bytes)));
    let set = codec::decode(&encoded.unwrap_or_default(), BUCKETS.into());
    set.map_err(|_| Problem::invalid("'buckets' must be 1024 hex digits, with one bit for each bucket"))
}

impl From<&BucketSet> for Buckets {
    fn from(set: &BucketSet) -> Self {
        let bytes: ByteBuf = codec::decode(&codec::encode(set), BUCKETS.into()).unwrap_or_default();
        Self(hex::encode(bytes))
    }
}

impl From<Outgoing> for MoveView {
    fn from(outgoing: Outgoing) -> Self {
        let numbers = outgoing.buckets.iter().map(|bucket| u32::from(bucket.number()));
        Self {
            target: outgoing.target.into(),
            buckets: numbers.map(Number::from).collect(),
            stage: match outgoing.stage {
                Stage::Frozen => "frozen",
                Stage::Shipped(_) => "shipped",
                Stage::Emptied => "emptied",
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_512_bytes_are_a_set_and_each_bit_is_its_bucket(bytes in vec(any::<u8>(), 511..=513)) {
            let digits = hex::encode(&bytes);
            let set = parse_buckets(digits.as_bytes());
            prop_assert_eq!(set.is_ok(), bytes.len() == 512);
            if let Ok(set) = set {
                let bits = (0..4096).filter(|bit| bytes[bit / 8] >> (bit % 8) & 1 == 1);
                prop_assert!(set.iter().map(|bucket| usize::from(bucket.number())).eq(bits));
                prop_assert_eq!(Buckets::from(&set).0, digits);
            }
        }

        #[test]
        fn other_text_is_no_set(text in vec(any::<u8>(), 0..1024)) {
            prop_assert!(parse_buckets(&text).is_err());
        }
    }
}
