//! Keeps the description of the API, made from the routes themselves, at `/openapi.json`.
//!
//! Invariant: every route says what it answers where all goes well; what may go wrong is the same everywhere, and is
//! added here.

use std::sync::LazyLock;

use axum::body::Bytes;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use utoipa::openapi::security::{ApiKey, ApiKeyValue, HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::openapi::{ContentBuilder, OpenApi as Document, Ref, RefOr, ResponseBuilder};
use utoipa::{Modify, OpenApi};

use super::problem::Problem;
use super::routes::{blocks, events, history, login, network, search, state, transactions};

/// What a caller may hear from every route.
const EVERYWHERE: [(&str, &str); 6] = [
    ("400", "The request is not valid"),
    ("403", "The caller may not do this, or its page may not"),
    ("421", "The node is not called so"),
    ("429", "Too many requests; come again after Retry-After"),
    ("500", "The node could not do it; its log says why"),
    ("503", "The node cannot do it now; come again after Retry-After"),
];

/// What it may hear where it sends a body.
const OF_BODIES: [(&str, &str); 3] = [
    ("408", "The request did not arrive in time"),
    ("413", "The request is too long"),
    ("415", "The body is of a type that is not taken"),
];

/// What it may hear from what tells of the ledger.
const OF_MEMBERS: [(&str, &str); 1] = [("401", "A token is needed")];

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Quipu node",
        description = "What a node of a Quipu network serves over HTTP. Whole numbers are strings of digits, bytes are \
                       text where they are UTF-8 and else `{\"hex\": \"...\"}`. What goes wrong is told as \
                       `application/problem+json` with a stable `code`.",
    ),
    servers((url = ".", description = "The node that serves this document, also under a sub-path of a proxy")),
    paths(
        transactions::submit, search::by_id_prefix, transactions::get, transactions::receipt,
        blocks::list, blocks::get,
        state::list, state::get, history::history, state::proof,
        network::network, network::nodes, network::status,
        events::follow,
        login::log_in, login::log_out,
    ),
    components(schemas(Problem)),
    modifiers(&Refusals),
    security(("token" = []), ("session" = [])),
)]
struct Described;

struct Refusals;

impl Modify for Refusals {
    fn modify(&self, document: &mut Document) {
        let components = document.components.get_or_insert_default();
        let token = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).build();
        components.add_security_scheme("token", SecurityScheme::Http(token));
        let cookie = ApiKey::Cookie(ApiKeyValue::new(super::auth::COOKIE));
        components.add_security_scheme("session", SecurityScheme::ApiKey(cookie));
        for (path, item) in &mut document.paths.paths {
            let of_members: &[_] = if path.starts_with("/v1/") { &OF_MEMBERS } else { &[] };
            for operation in [&mut item.get, &mut item.post].into_iter().flatten() {
                let of_bodies: &[_] = if operation.request_body.is_some() {
                    &OF_BODIES
                } else {
                    &[]
                };
                let responses = &mut operation.responses.responses;
                for (status, description) in EVERYWHERE.iter().chain(of_members).chain(of_bodies) {
                    let told = || RefOr::T(ResponseBuilder::new().description(*description).build());
                    responses.entry((*status).to_owned()).or_insert_with(told);
                }
                for (_, response) in responses.iter_mut().filter(|(status, _)| status.as_str() >= "400") {
                    if let RefOr::T(response) = response {
                        let problem = ContentBuilder::new()
                            .schema(Some(Ref::from_schema_name("Problem")))
                            .build();
                        response
                            .content
                            .insert("application/problem+json".to_owned(), RefOr::T(problem));
                    }
                }
            }
        }
    }
}

/// The document.
pub(super) fn document() -> Document {
    Described::openapi()
}

/// `GET /openapi.json`
pub(super) async fn serve() -> Response {
    static WRITTEN: LazyLock<Bytes> = LazyLock::new(|| serde_json::to_vec(&document()).unwrap_or_default().into());
    ([(header::CONTENT_TYPE, "application/json")], WRITTEN.clone()).into_response()
}
