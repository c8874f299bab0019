//! The bodies of the write routes. The short routes become one operation, so a single parser checks all operations.

use quipu_client::private::{MAX_READERS, Zeroizing};
use quipu_ledger::operation::Namespace;
use quipu_node::api::http::view::Text;
use quipu_node::server::{BodyFormat, Problem};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::planner::Source;

/// A message may quote the body, so it is cut to this length.
const MAX_MESSAGE_CHARS: usize = 300;

/// A request whose operations have not been parsed yet.
pub(super) struct Envelope<'a> {
    pub(super) source: Source<'a>,
    pub(super) namespace: Namespace,
    pub(super) memo: Option<String>,
    pub(super) owner: Option<String>,
}

/// The operations of one transaction.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"operations": [{"op": "put", "key": "greeting", "value": "hello"}]})))]
pub(super) struct ApplyRequest {
    #[serde(rename = "operations")]
    #[schema(value_type = Vec<RequestedOperation>, min_items = 1, max_items = 1024)]
    _operations: IgnoredAny,
    /// The namespace of the operations that name none; by default `default`.
    #[schema(value_type = Option<String>, pattern = "^[a-z0-9._-]{1,64}$")]
    namespace: Option<Namespace>,
    /// A note of at most 1,024 bytes that is signed with the transaction. A `force-transfer` needs one.
    memo: Option<String>,
    /// In an owned namespace, who gets a key that has no owner yet: the member (the default) or its organisation.
    owner: Option<String>,
}

/// An operation of `quipu tx apply`. An instruction has the arguments of that `quipu asset` command as its fields. A
/// field that the operation does not use is an error.
#[derive(ToSchema)]
#[expect(dead_code, reason = "it only describes what the planner parses")]
struct RequestedOperation {
    #[schema(
        pattern = "^(put|delete|require|hand-over|define|open|issue|transfer|hold|post|void|refund|freeze|unfreeze|\
                        force-transfer|close|set-issuer|accept-issuer|allow|revoke|draw)$"
    )]
    op: String,
    namespace: Option<String>,
    /// The key of a `put`, `delete`, `require` or `hand-over`.
    key: Option<Text>,
    /// The value of a `put`. A `require` has one of `value`, `absent`, `present` and `version`.
    value: Option<Text>,
    absent: Option<bool>,
    present: Option<bool>,
    /// `HEIGHT.POSITION`.
    version: Option<String>,
    asset: Option<String>,
    /// The instruction's id, which its owner can use only once.
    id: Option<String>,
    /// `owner` (default) or `account`.
    id_scope: Option<String>,
    /// `OWNER` or `OWNER/LABEL`, like `from`, `to` and `issuer`.
    account: Option<String>,
    from: Option<String>,
    /// The payee, or the new owner in a `hand-over`.
    to: Option<String>,
    /// A decimal string, such as `12.50`.
    amount: Option<String>,
    /// The decimal places in a `define`, which may also have `cap` and `issuer`.
    decimals: Option<u8>,
    cap: Option<String>,
    issuer: Option<String>,
    /// When a `hold` or an `allow` expires: a duration such as `10min`, or a time such as `2030-01-31T17:00:00Z`.
    deadline: Option<String>,
    /// The id of the hold that a `post` or a `void` closes.
    hold: Option<String>,
    /// The id of the payment that a `refund` returns.
    original: Option<String>,
    /// The owner of the id `original`.
    owner: Option<String>,
    /// The member or the organisation whose allowance an `allow`, a `revoke` or a `draw` means.
    spender: Option<String>,
    /// Whether the account of a `freeze` can still receive.
    debits_only: Option<bool>,
    /// Confirms that a `freeze` with `debits_only` may replace a full freeze.
    replace: Option<bool>,
    /// Whether a `set-issuer` withdraws the nomination.
    withdraw: Option<bool>,
}

/// The new value of a key.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"value": "hello"})))]
pub(super) struct PutRequest {
    #[schema(value_type = Text)]
    value: Value,
    /// A note of at most 1,024 bytes that is signed with the transaction.
    memo: Option<String>,
    /// In an owned namespace, who gets the key if it has no owner yet: the member (the default) or its organisation.
    owner: Option<String>,
}

/// A new version of a private value.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"value": "12.50 EUR"})))]
pub(super) struct PrivatePutRequest {
    value: Text,
    /// Organisations to add to the owner and the key's earlier readers.
    #[serde(default)]
    readers: Vec<String>,
}

/// A transfer.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"namespace": "cash", "asset": "EUR", "to": "bob", "amount": "12.50"})))]
pub(super) struct PaymentRequest {
    /// A namespace with the policy `assets`; by default `default`.
    #[schema(value_type = Option<String>, pattern = "^[a-z0-9._-]{1,64}$")]
    namespace: Option<Namespace>,
    asset: String,
    /// The payer's account; by default the member's own.
    from: Option<String>,
    /// The payee's account: `OWNER` or `OWNER/LABEL`.
    to: String,
    /// A decimal string, such as `12.50`.
    #[schema(value_type = String)]
    amount: Value,
    /// An id of 1 to 64 bytes, which the ledger pays only once. By default it is derived from the Idempotency-Key.
    id: Option<String>,
    /// Within what `id` is unique: `owner` (default) or `account`.
    id_scope: Option<String>,
    /// The reference that statements show, of at most 1,024 bytes.
    memo: Option<String>,
}

impl ApplyRequest {
    pub(super) fn decode(body: &[u8]) -> Result<Envelope<'_>, Problem> {
        let request: Self = object(body)?;
        Ok(Envelope {
            source: Source::List(without_bom(body)),
            namespace: or_default(request.namespace),
            memo: request.memo,
            owner: request.owner,
        })
    }
}

impl PutRequest {
    pub(super) fn decode(
        namespace: Namespace,
        key: &[u8],
        format: BodyFormat,
        body: &[u8],
    ) -> Result<Envelope<'static>, Problem> {
        let Self { value, memo, owner } = match format {
            BodyFormat::Json => object(body)?,
            BodyFormat::Bytes => Self { value: json!(Text::from(body)), ..Self::default() },
        };
        Ok(Envelope {
            source: Source::One(json!({"op": "put", "key": Text::from(key), "value": value})),
            namespace,
            memo,
            owner,
        })
    }
}

impl PrivatePutRequest {
    /// Returns the value, and the readers of the body and of the `query`. No error quotes the body, as serde's do.
    pub(super) fn decode(
        format: BodyFormat,
        body: Vec<u8>,
        query: Option<&str>,
    ) -> Result<(Zeroizing<Vec<u8>>, Vec<String>), Problem> {
        let expected = "the body must be a JSON object with `value` (a string or {\"hex\": \"00ff\"}), and optionally \
            `readers` (a list of strings)";
        let (value, mut readers) = match format {
            BodyFormat::Bytes => (Some(body), Vec::new()),
            BodyFormat::Json => match object(&Zeroizing::new(body)).map(|put: Self| (put.value, put.readers)) {
                Ok((Text::Text(text), readers)) => (Some(text.into()), readers),
                Ok((Text::Hex { hex }, readers)) => (hex::decode(hex).ok(), readers),
                _ => (None, Vec::new()),
            },
        };
        readers.extend(query.unwrap_or_default().split_terminator(',').map(str::to_owned));
        if readers.len() > MAX_READERS {
            return Err(Problem::invalid(format!("a value has at most {MAX_READERS} readers")));
        }
        Ok((value.ok_or_else(|| Problem::invalid(expected))?.into(), readers))
    }
}

impl PaymentRequest {
    pub(super) fn decode(body: &[u8]) -> Result<Envelope<'_>, Problem> {
        let payment: Self = object(body)?;
        Ok(Envelope {
            source: Source::One(json!({
                "op": "transfer", "asset": payment.asset, "from": payment.from, "to": payment.to,
                "amount": payment.amount, "id": payment.id, "id_scope": payment.id_scope,
            })),
            namespace: or_default(payment.namespace),
            memo: payment.memo,
            owner: None,
        })
    }
}

fn or_default(namespace: Option<Namespace>) -> Namespace {
    namespace.unwrap_or_else(|| Namespace::new("default").expect("`default` is a valid name"))
}

fn without_bom(body: &[u8]) -> &[u8] {
    body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body)
}

fn object<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    let body = without_bom(body);
    // A derived deserializer would also take a list of the fields' values.
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(Problem::invalid("the body must be a JSON object in UTF-8"));
    }
    serde_json::from_slice(body).map_err(|error| {
        let message = String::from_iter(error.to_string().chars().take(MAX_MESSAGE_CHARS));
        Problem::invalid(format!("invalid JSON body: {message}"))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_error_quotes_a_private_body(
            secret in "[1-9][0-9]{10}",
            shape in prop::sample::select(&[
                r#"{"value": @}"#, r#"{"@": 1}"#, r#"{"value": "", "readers": "@"}"#, r#"{"value": {"hex": "@"}}"#,
                r#"{"value": "@""#, r#"["@"]"#,
            ][..]),
        ) {
            let decode = |shape: &str| PrivatePutRequest::decode(BodyFormat::Json, shape.replace('@', &secret).into(), None);
            let value = decode(r#"{"value": "@"}"#).unwrap().0;
            let problem = decode(shape).unwrap_err();
            prop_assert_eq!((value.as_slice(), problem.status()), (secret.as_bytes(), 400));
            prop_assert!(!json!(problem).to_string().contains(&secret));
        }

        #[test]
        fn a_damaged_body_is_read_or_gets_a_short_400(at in 0..40_usize, junk in "(?s).{0,4}|[a-z]{2000}") {
            for valid in [r#"{"operations": []}"#, r#"{"value": "v"}"#, r#"{"asset": "A", "to": "b", "amount": "1"}"#] {
                let mut body = valid.to_owned();
                body.insert_str(at.min(valid.len()), &junk);
                let body = body.as_bytes();
                let put = PutRequest::decode(or_default(None), b"k", BodyFormat::Json, body);
                let results = [ApplyRequest::decode(body), PaymentRequest::decode(body), put];
                for problem in results.into_iter().filter_map(Result::err) {
                    prop_assert_eq!(problem.status(), 400);
                    prop_assert!(json!(problem).to_string().len() < 1000);
                }
            }
        }
    }
}
