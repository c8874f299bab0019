//! The route that lists the ledgers to which this one is linked.

use quipu_ledger::link::{CONTACT_PREFIX, Contact, LINK_PREFIX, Link};
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::http::link_state::RecordQuery;
use crate::api::http::params::Params;
use crate::api::http::{Api, ApiResult, spec};
use crate::server::client_limits::MemoryReservation;
use crate::server::json::{Digest, Number};
use crate::server::problem::{INTERNAL, Problem};

/// A page of links.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct LinkPage {
    /// The network id of this ledger.
    network: Digest,
    /// The links, sorted by network id.
    links: Vec<LinkView>,
    /// Pass this as `after` to get the next page; null on the last page.
    next: Option<String>,
    /// The state was read as it was after this block.
    height: Number,
}

/// A linked ledger, as the administrators of this one approved it.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct LinkView {
    network: Digest,
    name: String,
    /// The base URLs of its HTTP API.
    urls: Vec<String>,
    /// Its nodes when it was linked.
    nodes: Vec<LinkedNode>,
    /// The height, on that ledger, of the membership block whose voters the link trusts.
    membership_height: Number,
}

/// A node of a linked ledger.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct LinkedNode {
    key: Digest,
    /// Its QUIC address.
    address: String,
}

/// List the linked ledgers
#[utoipa::path(
    get,
    path = "/v1/links",
    operation_id = "list_links",
    tag = "intents",
    params(
        ("after" = Option<String>, Query, pattern = "^[0-9a-f/]*$", description = "The `next` of the previous page"),
        spec::Limit, spec::Consistency,
    ),
    responses((status = 200, description = "The links; a short page may still have a `next`", body = LinkPage)),
)]
pub(in crate::api::http) async fn list(api: Api, memory: MemoryReservation, mut params: Params) -> ApiResult {
    let query = RecordQuery::from_params(&mut params)?;
    let state = api.latest_records(query.consistency).await?;
    let (contacts, next) = state.list_system(CONTACT_PREFIX, &query, Contact::decode)?;
    let mut links = Vec::new();
    for listed in contacts {
        let key = format!("{LINK_PREFIX}{}", listed.name);
        let contact = listed.value;
        let link = state.system_value(key.as_bytes(), Link::decode)?;
        let link = link.ok_or_else(|| Problem::new(INTERNAL, format!("the system record '{key}' is missing")))?;
        let nodes = contact.nodes.into_iter().map(|(key, address)| LinkedNode { key: key.into(), address });
        links.push(LinkView {
            network: link.network.into(),
            name: contact.name.as_str().to_owned(),
            urls: contact.urls,
            nodes: nodes.collect(),
            membership_height: link.membership.height.into(),
        });
    }
    memory.json(&LinkPage { network: api.node_info.network.into(), links, next, height: state.height.into() })
}
