//! The reads of the node's HTTP API, limited to the caller's namespaces.
//!
//! A node builds its answers from its store, so the gateway forwards a read to a node instead of building it again.
//! Only the routes in [`ROUTES`] are forwarded: a route that a later node adds stays closed until it is listed there.

mod agreement;
mod claim;
mod events;
mod evidence;
mod nodes;
mod own_reads;
mod past;
mod reader;
mod relay;
mod sender_filter;
mod settings;
mod sharded;
mod sharded_history;
mod target;
mod visibility;

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::Response;
use axum::routing::{get, post};
use futures_util::FutureExt as _;
use quipu_client::protocol::Consistency;
use quipu_crypto::id::TransactionId;
use quipu_ledger::operation::Namespace;
use quipu_node::api::http::{Params, node_document};
use quipu_node::server::{MemoryReservation, Problem};
use utoipa::PartialSchema as _;
use utoipa::openapi::path::{ParameterBuilder, ParameterIn};
use utoipa::openapi::{AllOfBuilder, HttpMethod, ObjectBuilder, OpenApi, RefOr, Required, Schema, Type};

use self::own_reads::Treatment;
pub(crate) use self::past::height_at;
use self::reader::Reader;
use self::relay::Relayed;
use self::sender_filter::SenderFilter;
pub(crate) use self::settings::{ReadSettings, Upstreams};
use self::target::Target;
use self::visibility::Visibility;
use crate::auth::Caller;
use crate::config::Access;
use crate::own_part::OwnPart;
use crate::state::Gateway;
use crate::{hosted, lockout};

/// What a route returns, which decides who may call it and where it is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Value,
    Scan,
    History,
    /// A proof also shows the neighbouring keys, which may be in any namespace.
    Proof,
    /// Other data of the namespace in the path.
    Records,
    /// A transaction, its receipt or its sender proof.
    Transaction,
    Events,
    /// Facts about the network, without keys or values.
    Network,
    /// Data of any namespace.
    Ledger,
}

const SUBMISSIONS: &str = "/v1/transactions";
/// A GET of this path reads the rules of the namespace `try`.
const TRIALS: &str = "/v1/rules/try";
const SENDER_PROOFS: &str = "/v1/transactions/{id}/sender";
/// The paths that take a POST from a hosted member.
pub(crate) const RELAYED: [&str; 2] = [SUBMISSIONS, TRIALS];

const ROUTES: [(&str, Kind, Treatment); 34] = [
    ("/v1/state/{namespace}", Kind::Scan, Treatment::Scan),
    ("/v1/state/{namespace}/{*key}", Kind::Value, Treatment::Key),
    ("/v1/history/{namespace}/{*key}", Kind::History, Treatment::Key),
    ("/v1/proof/{namespace}/{*key}", Kind::Proof, Treatment::Refused),
    ("/v1/owners/{namespace}/{*key}", Kind::Records, Treatment::Refused),
    ("/v1/assets/{namespace}", Kind::Records, Treatment::Assets),
    ("/v1/assets/{namespace}/{asset}", Kind::Records, Treatment::Assets),
    ("/v1/assets/{namespace}/{asset}/accounts", Kind::Records, Treatment::Accounts),
    ("/v1/assets/{namespace}/{asset}/accounts/{account}", Kind::Records, Treatment::Owner(5)),
    ("/v1/assets/{namespace}/{asset}/accounts/{account}/statement", Kind::Records, Treatment::Owner(5)),
    ("/v1/assets/{namespace}/{asset}/holds", Kind::Records, Treatment::Refused),
    ("/v1/assets/{namespace}/{asset}/allowances", Kind::Records, Treatment::Refused),
    ("/v1/instructions/{namespace}/{owner}/{id}", Kind::Records, Treatment::Owner(3)),
    ("/v1/rules/{namespace}", Kind::Records, Treatment::Common),
    (TRIALS, Kind::Records, Treatment::Common),
    ("/v1/shards/{namespace}", Kind::Records, Treatment::Common),
    ("/v1/shards/{namespace}/keys", Kind::Records, Treatment::Refused),
    ("/v1/transactions/{id}", Kind::Transaction, Treatment::Refused),
    ("/v1/transactions/{id}/receipt", Kind::Transaction, Treatment::Refused),
    (SENDER_PROOFS, Kind::Transaction, Treatment::Refused),
    ("/v1/events", Kind::Events, Treatment::Events),
    ("/v1/network", Kind::Network, Treatment::Refused),
    ("/v1/governance", Kind::Network, Treatment::Refused),
    ("/v1/status", Kind::Network, Treatment::Refused),
    ("/v1/nodes", Kind::Network, Treatment::Refused),
    ("/v1/links", Kind::Network, Treatment::Refused),
    ("/v1/blocks", Kind::Network, Treatment::Refused),
    ("/v1/blocks/{block}", Kind::Ledger, Treatment::Refused),
    ("/v1/transactions", Kind::Ledger, Treatment::Refused),
    ("/v1/activity", Kind::Ledger, Treatment::Refused),
    ("/v1/governance/history", Kind::Ledger, Treatment::Refused),
    ("/v1/assets", Kind::Ledger, Treatment::Refused),
    ("/v1/intents", Kind::Ledger, Treatment::Refused),
    ("/v1/intents/{id}", Kind::Ledger, Treatment::Refused),
];

/// An answer depends on the token, so no cache may keep it. A browser must not take a raw value for a page.
pub(crate) const RESPONSE_HEADERS: [(&str, &str); 2] =
    [("cache-control", "no-store"), ("x-content-type-options", "nosniff")];

/// The schema, name, type and description of each field that the gateway adds to a node's answers.
const ADDED_FIELDS: [(&str, &str, Type, &str); 4] = [
    ("Transaction", "redacted", Type::Boolean, "True if operations that the caller may not see are omitted."),
    ("ValueView", "shard", Type::String, "The shard to which the heights refer."),
    ("HistoryPage", "shard", Type::String, "The shard to which the heights refer, unless an entry names its own."),
    ("VersionView", "shard", Type::String, "The shard that has this version, if the key has moved between shards."),
];

impl Kind {
    const fn needs_all_namespaces(self) -> bool {
        matches!(self, Self::Proof | Self::Ledger)
    }

    /// What the parameter `shard` does, if the route has it.
    const fn shard_parameter(self) -> Option<&'static str> {
        match self {
            Self::History => Some("The name or network id of a shard; default: all that have had the key"),
            Self::Transaction => Some("The name or network id of a shard; default: all are searched"),
            Self::Events => Some("The name or network id of a shard; required if `namespace` is sharded"),
            _ => None,
        }
    }
}

pub(crate) fn routes() -> Router<Gateway> {
    let relayed = Router::new()
        .route(SUBMISSIONS, post(async |request: Relayed| (RESPONSE_HEADERS, Box::pin(request.submit()).await)))
        .route(TRIALS, post(async |request: Relayed| (RESPONSE_HEADERS, Box::pin(request.try_rules()).await)));
    ROUTES.into_iter().fold(relayed, |router, (path, kind, treatment)| {
        let handler = move |State(gateway), caller, memory, params, uri, headers| async move {
            (RESPONSE_HEADERS, serve((kind, treatment), gateway, caller, memory, params, uri, headers).await)
        };
        router.route(path, get(handler))
    })
}

/// The node's description of the forwarded routes, with what the gateway does differently.
pub(crate) fn document() -> OpenApi {
    let mut document = node_document();
    let mut described = std::mem::take(&mut document.paths.paths);
    for path in RELAYED {
        if let Some(mut operation) = described.get_mut(path).and_then(|item| item.post.take()) {
            operation.description.get_or_insert_default().insert_str(0, "Only for a hosted member.\n\n");
            document.paths.add_path_operation(path, vec![HttpMethod::Post], operation);
        }
    }
    if let Some(mut item) = described.get("/v1/transactions/{id}/receipt").cloned()
        && let Some(operation) = &mut item.get
    {
        operation.operation_id = Some("get_sender_proof".to_owned());
        operation.summary = Some("Get the sender proof for a receipt".to_owned());
        operation.description = Some(
            "It names a sender that is not in the genesis. Only for hosted members and tokens for all namespaces."
                .to_owned(),
        );
        operation.parameters.get_or_insert_default().truncate(1);
        if let Some(RefOr::T(response)) = operation.responses.responses.get_mut("200") {
            "The sender proof".clone_into(&mut response.description);
        }
        described.insert(SENDER_PROOFS.to_owned(), item);
    }
    for (path, kind, _) in ROUTES {
        let path = path.replace('*', "");
        let Some(mut operation) = described.remove(&path).and_then(|item| item.get) else {
            continue;
        };
        if matches!(kind, Kind::Value | Kind::Scan | Kind::History) {
            operation.description = Some("Keys of a sharded namespace are plain keys, without a bucket.".to_owned());
        }
        if kind.needs_all_namespaces() {
            let description = operation.description.get_or_insert_default();
            description.insert_str(0, "Needs a token for all namespaces.\n\n");
        }
        if let Some(description) = kind.shard_parameter() {
            let shard = ParameterBuilder::new().name("shard").parameter_in(ParameterIn::Query);
            let shard = shard.required(Required::False).description(Some(description));
            let shard = shard.schema(Some(String::schema())).build();
            operation.parameters.get_or_insert_default().push(shard.into());
        }
        document.paths.add_path_operation(path, vec![HttpMethod::Get], operation);
    }
    let schemas = &mut document.components.get_or_insert_default().schemas;
    if let Some(RefOr::T(Schema::Object(asset))) = schemas.get_mut("AssetView") {
        // A caller with an own part does not get it.
        asset.required.retain(|field| field != "issued");
    }
    for (name, field, kind, description) in ADDED_FIELDS {
        let property = ObjectBuilder::new().schema_type(kind).description(Some(description));
        schemas.entry(name.to_owned()).and_modify(|schema| {
            let added = ObjectBuilder::new().property(field, property);
            *schema = AllOfBuilder::new().item(schema.clone()).item(added).into();
        });
    }
    document
}

async fn serve(
    (kind, treatment): (Kind, Treatment),
    gateway: Gateway,
    caller: Caller,
    memory: MemoryReservation,
    mut params: Params,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    // A hosted member's client verifies receipts from the genesis block on.
    let is_genesis = caller.hosted_member().is_some() && uri.path() == "/v1/blocks/0";
    if kind.needs_all_namespaces() && !is_genesis {
        caller.require_all(Access::Read)?;
    }
    let namespace = match kind {
        Kind::Events => params.take_namespace()?,
        Kind::Transaction | Kind::Network | Kind::Ledger => None,
        _ => Some(params.dotted_namespace(2)?),
    };
    let places = gateway.shares.for_read(&caller, kind == Kind::Events)?;
    let received_at = Instant::now();
    let member = gateway.member(&caller, received_at).await?;
    let target = Target::new(&uri, &headers, params.raw);
    // These reads must work without a leader.
    let is_local = target.is_local() || kind == Kind::Network;
    let consistency = if is_local { Consistency::Local } else { Consistency::Linearizable };
    let is_member =
        lockout::require_member(gateway.clone(), caller.clone(), Arc::clone(&member), consistency, received_at);
    let mut reader = Reader {
        nodes: gateway.upstreams.own.clone(),
        target,
        visibility: Visibility::new(caller, member),
        is_strict: matches!(kind, Kind::Value | Kind::Transaction),
        gateway,
        memory,
        _places: places,
    };
    // The check runs beside the read. A failed read waits for it too, because "not found" is an answer.
    let reading = Box::pin(async move {
        let visibility = &mut reader.visibility;
        visibility.part = OwnPart::read(&visibility.caller, &visibility.member, received_at, consistency).await?;
        read(kind, treatment, reader, namespace, params, uri).await
    });
    let reading = reading.map(Ok::<_, Problem>);
    let ((), response) = tokio::try_join!(is_member, reading)?;
    response
}

async fn read(
    kind: Kind,
    treatment: Treatment,
    mut reader: Reader,
    namespace: Option<Namespace>,
    mut params: Params,
    uri: Uri,
) -> Result<Response, Problem> {
    let mut has_shard = false;
    if kind.shard_parameter().is_some()
        && let Some(name) = params.take_bytes("shard")?
    {
        reader.target.remove_parameter("shard");
        reader.select_shard(&String::from_utf8_lossy(&name)).await?;
        has_shard = true;
    }
    let mut is_divided = false;
    if let Some(namespace) = &namespace {
        is_divided = require_scope(kind, treatment, &mut reader, namespace, &mut params).await?;
        if kind != Kind::Records
            && let Some(shards) = reader.shards(namespace).await?
        {
            match kind {
                Kind::Value => return sharded::value(&shards, params, reader.memory).await,
                Kind::Scan => return sharded::scan(&shards, params, reader).await,
                Kind::Proof => return sharded::proof(&shards, params, reader.memory).await,
                Kind::History => return sharded_history::serve(&shards, params, reader, has_shard).await,
                _ if has_shard => {}
                _ => return Err(reader.shard_required().await?),
            }
        }
    }
    let sender_of = uri.path().strip_suffix("/sender").filter(|_| kind == Kind::Transaction);
    if let Some(transaction) = sender_of {
        params.reject_unknown()?;
        // The proof can be a whole membership block, which names every namespace.
        if reader.visibility.caller.hosted_member().is_none() {
            reader.visibility.caller.require_all(Access::Read)?;
        }
        reader.target.path = format!("{transaction}/receipt");
    }
    let is_receipt = reader.target.path.ends_with("/receipt");
    if kind == Kind::Transaction && !has_shard && reader.target.has_parameter("wait") {
        reader.locate_transaction().await?;
    }
    let senders = if kind == Kind::Events { SenderFilter::take(&mut reader, &mut params)? } else { None };
    if let Some(senders) = &senders
        && let Some(refusal) = senders.refusal(&mut reader).await?
    {
        return refusal.into_response(reader.memory);
    }
    let mut answer = reader.fetch().await?;
    if kind == Kind::Transaction && !has_shard && answer.status == StatusCode::NOT_FOUND {
        answer = reader.search_shards().await?.unwrap_or(answer);
    }
    if let Some(stream) = answer.stream.take() {
        let mut response = events::relay(reader, stream, senders);
        if answer.is_unconfirmed {
            nodes::warn_of_unconfirmed(&mut response);
        }
        return Ok(response);
    }
    if answer.status == StatusCode::OK {
        match kind {
            Kind::Transaction if is_receipt || params.raw => {
                let id = str::from_utf8(params.segment(2, "id")?).ok().and_then(|id| id.parse().ok());
                let id = TransactionId(id.ok_or_else(|| Problem::invalid("'id' must have 64 hex digits"))?);
                Box::pin(evidence::require(&mut reader, id, &answer.body, is_receipt)).await?;
                if sender_of.is_some() {
                    return Box::pin(evidence::sender_proof(reader, id)).await;
                }
            }
            Kind::Transaction => {
                let visible = reader.visibility.transaction(&answer.body).await?;
                answer.body = visible.ok_or_else(visibility::foreign_transaction)?;
            }
            Kind::History => {
                if let Some(part) = reader.visibility.part.clone() {
                    answer.body = Box::pin(own_reads::with_all_operations(&mut reader, &part, &answer.body)).await?;
                }
                answer.body = reader.visibility.history(&answer.body).await?;
            }
            Kind::Network => {
                let lists_namespaces = matches!(uri.path(), "/v1/network" | "/v1/governance");
                let also = if lists_namespaces { reader.visibility.caller.own() } else { &[] };
                answer.body = reader.visibility.listing(&answer.body, also).await?;
            }
            _ if is_divided && treatment == Treatment::Assets => answer.body = own_reads::without_issued(&answer.body)?,
            _ => {}
        }
    }
    answer.into_response(reader.memory)
}

/// Fails with 403 unless the caller may make this read in `namespace`. Returns whether it has only an own part there, to
/// which the read is then narrowed.
async fn require_scope(
    kind: Kind,
    treatment: Treatment,
    reader: &mut Reader,
    namespace: &Namespace,
    params: &mut Params,
) -> Result<bool, Problem> {
    let Reader { visibility, target, .. } = reader;
    let is_hosted_value = kind == Kind::Value && visibility.caller.hosted_member().is_some();
    let key = params.segment(3, "key").ok().filter(|_| is_hosted_value);
    let policy_of = key.and_then(|key| hosted::policy_of(namespace, key));
    let treatment = if policy_of.is_some() { Treatment::Common } else { treatment };
    let namespace = policy_of.as_ref().unwrap_or(namespace);
    if let Some(part) = visibility.part.as_ref().filter(|_| !visibility.is_on_other_shard())
        && let Some(division) = part.usable_division(namespace).await?
    {
        return own_reads::restrict(part, division, treatment, params, target).map(|()| true);
    }
    visibility.require(namespace).await.map(|()| false)
}
