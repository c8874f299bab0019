//! The parameters that several routes have in common, as the OpenAPI document describes them.
//!
//! The comment of a field is its description there. The routes read the values through [`Params`](super::Params).
#![expect(dead_code, reason = "the types only describe parameters")]

use utoipa::IntoParams;

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct Namespace {
    /// The namespace
    #[param(pattern = "^[a-z0-9._-]{1,64}$")]
    namespace: String,
}

/// A namespace in which `=.` stands for `.`, and `=..` for `..`.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct DottedNamespace {
    /// The namespace
    #[param(pattern = r"^([a-z0-9._-]{1,64}|=\.\.?)$")]
    namespace: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct Key {
    /// The key as percent-encoded bytes; write a slash as %2F
    key: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct Asset {
    /// The asset's name, percent-encoded; `=.` is a dot, and `=..` two
    asset: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct After {
    /// The `next` of the previous page; the read continues at the height of that page
    #[param(pattern = "^([0-9a-f]{2})*(-[0-9]+)?$")]
    after: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Before {
    /// The `next` of the previous page, or any HEIGHT.POSITION; returns only what precedes it in the chain
    #[param(pattern = r"^[0-9]+\.[0-9]+$")]
    before: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct At {
    /// Reads the state after the block at this height, at this RFC 3339 time, or when this date begins in UTC;
    /// default: latest
    at: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Period {
    /// Only from this block time on: Unix milliseconds or seconds, an RFC 3339 time, or a date (midnight UTC)
    since: Option<String>,
    /// Only before this block time, in the same forms
    until: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Limit {
    /// Page size; default 100
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<u32>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Consistency {
    /// `linearizable` (default), or `local`, which may be stale
    #[param(pattern = "^(linearizable|local)$")]
    consistency: Option<String>,
}
