//! The API description at `/openapi.json`: the gateway's own routes, and the reads that it shares with the node.

use std::sync::LazyLock;

use axum::body::Bytes;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use quipu_node::api::http::exact_key_parameter;
use quipu_node::server::Problem;
use utoipa::OpenApi;
use utoipa::openapi::header::HeaderBuilder;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa::openapi::{Content, OpenApi as Document, Ref, RefOr, Response};

use crate::reply::Refusal;
use crate::write::routes;
use crate::{health, private, reads};

/// Error responses of every route under `/v1`.
const COMMON_ERRORS: [(&str, &str); 6] = [
    ("400", "The request is not valid"),
    ("401", "The token is missing, unknown or expired"),
    ("403", "The token or its member key lacks permission"),
    ("404", "Not found"),
    ("429", "Too many requests; retry after the time in Retry-After"),
    ("503", "Unavailable, or the outcome is unknown; retry a write only with the same Idempotency-Key"),
];

/// Further error responses of the writes.
const WRITE_ERRORS: [(&str, &str); 4] = [
    ("408", "The request did not arrive in time"),
    ("409", "A request with this Idempotency-Key is in progress, or a key is locked or has changed; retry"),
    ("413", "The request is too large"),
    ("415", "The Content-Type is missing or not supported, or the body has a Content-Encoding"),
];

const RETRY_AFTER: &str = "Retry-After";
const WAIT: &str = "The seconds to wait before the next attempt";
const REPLAYED: &str = "`true` if this is the answer to an earlier request with the same Idempotency-Key";
/// The name, status and description of each response header. Reads have only [`RETRY_AFTER`].
const RESPONSE_HEADERS: [(&str, &str, &str); 4] = [
    ("Idempotent-Replayed", "200", REPLAYED),
    ("Idempotent-Replayed", "422", REPLAYED),
    (RETRY_AFTER, "429", WAIT),
    (RETRY_AFTER, "503", WAIT),
];

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Quipu gateway",
        description = "Signs and submits transactions for applications, and serves the reads of the node's API. Errors \
             are `application/problem+json` with a stable `code`.",
    ),
    servers((url = ".", description = "The gateway that serves this document")),
    paths(
        routes::apply, routes::put, routes::pay, routes::put_private, routes::erase_private, private::read::get,
        health::live, health::ready,
    ),
    components(schemas(Problem, Refusal)),
    security(("token" = [])),
)]
struct ApiDoc;

fn document() -> Document {
    let mut reads = reads::document();
    reads.servers = None;
    reads.security = None;
    let mut document = ApiDoc::openapi().merge_from(reads);
    let components = document.components.get_or_insert_default();
    components.security_schemes.clear();
    components.add_security_scheme("token", SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer)));
    for (path, item) in &mut document.paths.paths {
        let writes = [&mut item.post, &mut item.put, &mut item.delete].into_iter().flatten();
        for (operation, is_write) in writes.map(|it| (it, true)).chain(item.get.as_mut().map(|it| (it, false))) {
            // The other reads have it from the node's document.
            if path.ends_with("{key}") && (is_write || path.starts_with("/v1/private/")) {
                operation.parameters.get_or_insert_default().push(exact_key_parameter().into());
            }
            let is_signed = is_write && !reads::RELAYED.contains(&path.as_str());
            let common = COMMON_ERRORS.iter().filter(|_| path.starts_with("/v1/"));
            let of_writes = WRITE_ERRORS.iter().filter(|_| is_write);
            let responses = &mut operation.responses.responses;
            for (status, description) in common.chain(of_writes) {
                responses.entry((*status).to_owned()).or_insert_with(|| Response::new(*description).into());
            }
            for (name, status, description) in RESPONSE_HEADERS.into_iter().filter(|_| path.starts_with("/v1/")) {
                if let Some(RefOr::T(response)) = responses.get_mut(status).filter(|_| is_signed || name == RETRY_AFTER)
                {
                    let header = HeaderBuilder::new().description(Some(description)).build();
                    response.headers.insert(name.to_owned(), RefOr::T(header));
                }
            }
            for (status, response) in responses.range_mut("400".to_owned()..) {
                let schema = Ref::from_schema_name(if status == "422" && is_signed { "Refusal" } else { "Problem" });
                if let RefOr::T(response) = response {
                    let content = RefOr::T(Content::new(Some(schema)));
                    response.content.insert("application/problem+json".to_owned(), content);
                }
            }
        }
    }
    document
}

pub(crate) async fn serve() -> impl IntoResponse {
    static JSON: LazyLock<Bytes> = LazyLock::new(|| serde_json::to_vec(&document()).unwrap_or_default().into());
    ([(CONTENT_TYPE, "application/json")], JSON.clone())
}

#[cfg(test)]
mod tests {
    use quipu_node::api::http::node_document;

    use super::*;

    /// What openapi-generator declares beside the schemas in a Go client, and what its Java models use unqualified.
    const TAKEN: &str = "APIClient APIKey APIResponse BasicAuth Configuration GenericOpenAPIError MappedNullable \
        ServerConfiguration ServerVariable Bool Float32 Float64 Int Int32 Int64 Time AbstractOpenApiSchema ApiClient \
        ApiException ApiResponse Arrays Boolean File Integer JSON List Long Map Object Objects Pair Set String";

    #[test]
    fn no_schema_has_a_name_that_a_generated_client_needs() {
        for document in [document(), node_document()] {
            let schemas = document.components.unwrap().schemas;
            for name in schemas.keys() {
                assert!(!TAKEN.split(' ').any(|taken| taken == name), "{name}");
                // Go gets the type `NullableX` and the function `NewX` for each schema `X`.
                assert!(!name.starts_with("Nullable"), "{name}");
                assert!(!name.strip_prefix("New").is_some_and(|rest| schemas.contains_key(rest)), "{name}");
            }
        }
    }
}
