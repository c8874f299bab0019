//! The API description at `/openapi.json`, generated from the annotations of the routes.
//!
//! Each route declares its own responses. The error responses that routes have in common are added here.

use std::sync::LazyLock;

use axum::body::Bytes;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use utoipa::openapi::path::{Parameter, ParameterBuilder, ParameterIn};
use utoipa::openapi::security::{ApiKey, ApiKeyValue, HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::openapi::{ContentBuilder, OpenApi as Document, Ref, RefOr, Required, ResponseBuilder};
use utoipa::{Modify, OpenApi, PartialSchema as _};

use super::routes::{
    accounts, activity, allowances, assets, blocks, events, governance, governance_history, history, instructions,
    intents, links, login, network, owners, rule_trial, rules, search, shards, state, statement, transactions,
};
use crate::server::problem::Problem;
use crate::server::url::EXACT_KEY;

/// Error responses of every route.
const COMMON_ERRORS: [(&str, &str); 6] = [
    ("400", "The request is not valid"),
    ("403", "The origin is not allowed, or the sender lacks permission"),
    ("421", "The Host header is not allowed"),
    ("429", "Too many requests; retry after the time in Retry-After"),
    ("500", "Internal error; see the node's log"),
    (
        "503",
        "Temporarily unavailable; retry after the time in Retry-After. With the code outcome_unknown, a write may have been accepted",
    ),
];

/// Error responses of the routes that take a body.
const BODY_ERRORS: [(&str, &str); 3] = [
    ("408", "The request did not arrive in time"),
    ("413", "The request is too large"),
    ("415", "The Content-Type is missing or not supported, or the body has a Content-Encoding"),
];

/// Error responses of the routes that require a token.
const AUTH_ERRORS: [(&str, &str); 1] = [("401", "The token is missing or unknown")];

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Quipu node",
        description = "The HTTP API of a Quipu node. Heights, counts and times are decimal strings. Bytes are a \
             string if they are valid UTF-8, otherwise `{\"hex\": \"...\"}`. Errors are \
             `application/problem+json` with a stable `code`.",
    ),
    servers((url = ".", description = "The node that serves this document, also under a sub-path of a proxy")),
    paths(
        transactions::submit, search::by_id_prefix, transactions::get, transactions::receipt, activity::list,
        blocks::list, blocks::get,
        state::list, state::get, history::history, state::proof, owners::get,
        assets::find, assets::list, assets::get, accounts::list, accounts::get, statement::get, accounts::holds,
        allowances::list,
        instructions::get,
        rules::get, rule_trial::post,
        links::list, intents::list, intents::get, shards::get, shards::keys,
        network::network, network::nodes, network::status, governance::get, governance_history::list,
        events::follow,
        login::log_in, login::log_out,
    ),
    components(schemas(Problem)),
    modifiers(&SecurityAndErrors),
    security(("token" = []), ("session" = [])),
)]
struct ApiDoc;

struct SecurityAndErrors;

impl Modify for SecurityAndErrors {
    fn modify(&self, document: &mut Document) {
        let components = document.components.get_or_insert_default();
        let token = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).build();
        components.add_security_scheme("token", SecurityScheme::Http(token));
        let cookie = ApiKey::Cookie(ApiKeyValue::new(super::auth::SESSION_COOKIE));
        components.add_security_scheme("session", SecurityScheme::ApiKey(cookie));
        for (path, item) in &mut document.paths.paths {
            let auth_errors: &[_] = if path.starts_with("/v1/") { &AUTH_ERRORS } else { &[] };
            for operation in [&mut item.get, &mut item.post].into_iter().flatten() {
                if path.ends_with("{key}") {
                    operation.parameters.get_or_insert_default().push(exact_key_parameter().into());
                }
                let body_errors: &[_] = if operation.request_body.is_some() { &BODY_ERRORS } else { &[] };
                let responses = &mut operation.responses.responses;
                for (status, description) in COMMON_ERRORS.iter().chain(auth_errors).chain(body_errors) {
                    let new_response = || RefOr::T(ResponseBuilder::new().description(*description).build());
                    responses.entry((*status).to_owned()).or_insert_with(new_response);
                }
                for (_, response) in responses.iter_mut().filter(|(status, _)| status.as_str() >= "400") {
                    if let RefOr::T(response) = response {
                        let problem = ContentBuilder::new().schema(Some(Ref::from_schema_name("Problem"))).build();
                        response.content.insert("application/problem+json".to_owned(), RefOr::T(problem));
                    }
                }
            }
        }
    }
}

/// Describes the query parameter that every route with a key in its path has.
pub fn exact_key_parameter() -> Parameter {
    let description = "The key, if the path has `-` in its place. A proxy may change a key in the path, but not here.";
    let parameter = ParameterBuilder::new().name(EXACT_KEY).parameter_in(ParameterIn::Query);
    parameter.required(Required::False).description(Some(description)).schema(Some(String::schema())).build()
}

/// Generates the API description.
pub fn document() -> Document {
    let mut document = ApiDoc::openapi();
    // A literal path hides the template that matches it, so the namespace `try` needs an operation of its own.
    let paths = &mut document.paths.paths;
    let template = paths.get("/v1/rules/{namespace}").and_then(|item| item.get.clone());
    if let Some((mut get, item)) = template.zip(paths.get_mut("/v1/rules/try")) {
        get.operation_id = Some("get_rules_of_namespace_try".to_owned());
        get.summary = Some("Get the rules of the namespace named `try`".to_owned());
        get.parameters.get_or_insert_default().remove(0);
        item.get = Some(get);
    }
    document
}

/// `GET /openapi.json`
pub(super) async fn serve() -> Response {
    static WRITTEN: LazyLock<Bytes> = LazyLock::new(|| serde_json::to_vec(&document()).unwrap_or_default().into());
    ([(header::CONTENT_TYPE, "application/json")], WRITTEN.clone()).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::access::QUERY_PARAMETERS;

    /// The parameters that do not select what is read.
    const NOT_LOGGED: [&str; 6] = ["consistency", "max_age", "members", "newest", "timeout", "wait"];

    #[test]
    fn the_access_log_knows_every_query_parameter() {
        let document = serde_json::to_value(document()).unwrap();
        let operations =
            document["paths"].as_object().unwrap().values().flat_map(|item| item.as_object().unwrap().values());
        let parameters = operations.filter_map(|operation| operation["parameters"].as_array()).flatten();
        let names = parameters.filter(|parameter| parameter["in"] == "query").map(|parameter| &parameter["name"]);
        let known = [QUERY_PARAMETERS.as_slice(), &NOT_LOGGED, &[EXACT_KEY]].concat();
        let unknown = Vec::from_iter(names.filter(|name| !known.contains(&name.as_str().unwrap())));
        assert!(unknown.is_empty(), "add {unknown:?} to QUERY_PARAMETERS or to NOT_LOGGED");
    }
}
