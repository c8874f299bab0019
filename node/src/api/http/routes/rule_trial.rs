//! The route that evaluates application rules on unsigned operations, for clients that have no evaluator.
//!
//! A request has the limits and the step budget of a transaction, and loads at most [`MAX_LOADED_BYTES`]. At most
//! [`MAX_CONCURRENT_TRIALS`] are parsed and evaluated at once, on threads that may block.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderMap;
use quipu_client::protocol::{Rejection, Unavailable};
use quipu_client::rules::{MAX_LOADED_BYTES, RulesError};
use quipu_crypto::key::PublicKey;
use quipu_ledger::governance::Level;
use quipu_ledger::limits::{MAX_KEY_BYTES, MAX_LEGS, MAX_MEMO_BYTES, MAX_OPERATIONS, MAX_TRANSACTION_BYTES};
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::policy::Detail;
use quipu_ledger::rule_list::{DryRun, DryRunInput, Lookup, dry_run_with, owned_namespace};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::api::http::operation::OperationKind;
use crate::api::http::params::{self, Params};
use crate::api::http::policies::Records;
use crate::api::http::rule_lists::RuleRefusalView;
use crate::api::http::{Api, ApiResult, spec};
use crate::api::service::{check_served, value_before};
use crate::server::body::{self, BodyFormat};
use crate::server::client_limits::MemoryReservation;
use crate::server::json::{Number, Text};
use crate::server::problem::{Problem, READ_ON_OTHER_SHARD, TOO_LARGE, WRONG_MEDIA_TYPE};
use crate::telemetry::access_log::CurrentAccess;

pub(in crate::api::http) const MAX_CONCURRENT_TRIALS: usize = 2;
/// How long a request waits for its turn before the node answers *busy*.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// Room for the largest transaction, even if JSON needs six bytes for each of its bytes.
const MAX_BODY_BYTES: usize = 8 * MAX_TRANSACTION_BYTES;

/// Either `sender` and `operations` for a transaction, or `legs` for the part of an intent on this ledger.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api::http) struct TrialRequest {
    /// A member's public key, in hex.
    sender: Option<String>,
    operations: Option<Vec<TrialOperation>>,
    /// The transaction's memo; empty by default. An intent has none.
    memo: Option<Text>,
    legs: Option<Vec<TrialLeg>>,
}

/// The operations of one signer of an intent.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct TrialLeg {
    /// A member's public key, in hex.
    sender: String,
    operations: Vec<TrialOperation>,
}

/// An operation, as a transaction shows it.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct TrialOperation {
    kind: OperationKind,
    namespace: String,
    /// In a sharded namespace, the stored key.
    key: Text,
    /// Only in a `put`.
    value: Option<Text>,
    /// Only in a `require`. It is optional, and is not checked.
    #[schema(value_type = Option<Value>)]
    condition: Option<IgnoredAny>,
}

/// What the rules make of the operations, once they have a `require` for each of `reads`.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct TrialView {
    /// `pass` or `refused`.
    verdict: &'static str,
    /// `rule_failed`, or `undeclared_read` if a read cannot be declared; null for a pass.
    detail: Option<&'static str>,
    /// Only with `rule_failed`.
    rule: Option<RuleRefusalView>,
    /// The index of the refused operation, counted from 0 through all legs.
    failed_operation: Option<Number>,
    /// The keys that the rules read, and that no operation names.
    reads: Vec<MissingRead>,
    /// The steps that the rules took.
    steps: Number,
    /// The steps that they may take.
    budget: Number,
    /// The state was read as it was after this block.
    height: Number,
}

/// A `require` to append.
#[derive(Debug, Serialize, ToSchema)]
struct MissingRead {
    /// The index of the leg that needs it; 0 for a transaction.
    leg: Number,
    namespace: String,
    /// In a sharded namespace, the stored key.
    key: Text,
    /// Whether its condition is `present` or `absent`.
    present: bool,
}

type Leg = (PublicKey, Vec<Operation>);

/// Try operations against the rules
///
/// Evaluates the rules on the current state, and lists the reads to declare. It changes nothing, and checks no grants,
/// policies or conditions.
#[utoipa::path(
    post,
    path = "/v1/rules/try",
    operation_id = "try_rules",
    tag = "rules",
    params(spec::Consistency),
    request_body = TrialRequest,
    responses(
        (status = 200, description = "The verdict, and the reads to declare", body = TrialView),
        (status = 409, description = "This shard does not serve the key of an operation"),
        (status = 422, description = "A rule reads a key that this shard does not serve"),
    ),
)]
pub(in crate::api::http) async fn post(
    api: Api,
    mut memory: MemoryReservation,
    mut params: Params,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let consistency = params.take_consistency()?;
    params.reject_unknown()?;
    if body::body_format(&headers)? != BodyFormat::Json {
        return Err(Problem::new(WRONG_MEDIA_TYPE, "the body must be application/json"));
    }
    let bytes = body::read(body, MAX_BODY_BYTES, &mut memory).await?;
    api.service.prepare_read(consistency).await?;
    let permit = tokio::time::timeout(QUEUE_TIMEOUT, api.trial_permits.acquire()).await;
    let _permit = permit.map_err(|_| Unavailable::Busy)?;
    tokio::task::block_in_place(|| {
        let (legs, memo) = parse(&bytes)?;
        let records = api.records(None)?;
        let run = evaluate(&api, &records, &legs, &memo)?;
        memory.json(&TrialView::new(&run, legs.len(), records.height.into()))
    })
}

fn bytes_of(text: Text) -> Result<Vec<u8>, Problem> {
    match text {
        Text::Text(text) => Ok(text.into_bytes()),
        Text::Hex { hex } => hex::decode(hex).map_err(|error| Problem::invalid(format!("'hex' is invalid: {error}"))),
    }
}

/// The legs and the memo of a request.
fn parse(bytes: &[u8]) -> Result<(Vec<Leg>, Vec<u8>), Problem> {
    let request: TrialRequest = body::json(bytes)?;
    let memo = request.memo.map(bytes_of).transpose()?.unwrap_or_default();
    if memo.len() > MAX_MEMO_BYTES {
        return Err(Problem::invalid(format!("'memo' has more than {MAX_MEMO_BYTES} bytes")));
    }
    if request.legs.is_some() && !memo.is_empty() {
        return Err(Problem::invalid("an intent has no memo; give 'memo' only with 'operations'"));
    }
    let legs = match (request.sender, request.operations, request.legs) {
        (Some(sender), Some(operations), None) => vec![TrialLeg { sender, operations }],
        (None, None, Some(legs)) if legs.len() <= MAX_LEGS => legs,
        _ => {
            return Err(Problem::invalid(format!("give either 'sender' and 'operations', or 1 to {MAX_LEGS} 'legs'")));
        }
    };
    let count = legs.iter().flat_map(|leg| &leg.operations).count();
    if !(1..=MAX_OPERATIONS).contains(&count) {
        return Err(Problem::invalid(format!("give 1 to {MAX_OPERATIONS} operations, not {count}")));
    }
    let mut room = MAX_TRANSACTION_BYTES;
    let parse_leg = |leg: TrialLeg| {
        let sender = leg.sender.parse().map_err(|error| Problem::invalid(format!("'sender' is invalid: {error}")))?;
        let operations = leg.operations.into_iter().map(|operation| operation.parse(&mut room));
        Ok((sender, operations.collect::<Result<_, _>>()?))
    };
    Ok((legs.into_iter().map(parse_leg).collect::<Result<_, Problem>>()?, memo))
}

impl TrialOperation {
    /// Takes the bytes of the key and the value from `room`.
    fn parse(self, room: &mut usize) -> Result<Operation, Problem> {
        let mut bytes = |text| {
            let bytes = bytes_of(text)?;
            let too_large = || format!("the keys and values have more than {MAX_TRANSACTION_BYTES} bytes");
            *room = room.checked_sub(bytes.len()).ok_or_else(|| Problem::new(TOO_LARGE, too_large()))?;
            Ok::<_, Problem>(bytes)
        };
        let namespace = params::namespace(self.namespace.as_bytes())?;
        let key = bytes(self.key)?;
        if !(1..=MAX_KEY_BYTES).contains(&key.len()) {
            return Err(Problem::invalid(format!("a key has 1 to {MAX_KEY_BYTES} bytes")));
        }
        let condition = Condition::Present;
        match (self.kind, self.value.map(bytes).transpose()?, self.condition) {
            (OperationKind::Put, Some(value), None) => Ok(Operation::Put { namespace, key, value }),
            (OperationKind::Delete, None, None) => Ok(Operation::Delete { namespace, key }),
            (OperationKind::Require, None, _) => Ok(Operation::Require { namespace, key, condition }),
            _ => Err(Problem::invalid("a put, and only a put, has a 'value', and only a require has a 'condition'")),
        }
    }
}

fn evaluate(api: &Api, records: &Records<'_>, legs: &[Leg], memo: &[u8]) -> Result<DryRun, Problem> {
    let members = api.service.members.in_force();
    let mut senders = Vec::new();
    let mut written = BTreeSet::new();
    for (sender, operations) in legs {
        senders.push((members.get(sender).ok_or(Rejection::UnknownMember)?, operations.as_slice()));
        for operation in operations {
            CurrentAccess::note(|line| line.add_key(operation.namespace().as_str(), operation.key()));
            let refusal = records.read(|view| check_served(view, operation.namespace(), operation.key(), None))?;
            refusal.map_or(Ok(()), Err)?;
            written.extend(operation.writes().then(|| operation.namespace()));
        }
    }
    let mut rules = BTreeMap::new();
    for namespace in written {
        let namespace = owned_namespace(namespace).unwrap_or_else(|| namespace.clone());
        rules.extend(api.rule_list(records, &namespace)?.map(|(list, _)| (namespace, list)));
    }
    let input = DryRunInput {
        legs: &senders,
        rules: &rules,
        time: api.service.status.time().plus(api.service.status.chain_ahead_ms()),
        declare_reads: true,
        trace: false,
    };
    let run = run_on_store(records, &input, api.service.store.level_at(records.height), memo)?;
    for read in run.reads.iter().filter(|read| read.is_sharded) {
        if records.read(|view| check_served(view, &read.namespace, &read.key, None))?.is_some() {
            let error = RulesError::OtherShard(read.namespace.clone(), read.key.get(2..).unwrap_or_default().to_vec());
            return Err(Problem::new(READ_ON_OTHER_SHARD, error.to_string()));
        }
    }
    Ok(run)
}

fn run_on_store(records: &Records<'_>, input: &DryRunInput<'_>, level: Level, memo: &[u8]) -> Result<DryRun, Problem> {
    let mut room = MAX_LOADED_BYTES;
    let mut failure = None;
    let run = dry_run_with(input, level, memo, &mut |key| {
        if failure.is_none() {
            CurrentAccess::note(|line| line.add_key(key.namespace(), key.key()));
            match records.read(|view| value_before(view, key, None)) {
                Ok(value) if let Some(left) = room.checked_sub(value.as_ref().map_or(0, Vec::len)) => {
                    room = left;
                    return value.into();
                }
                Ok(_) => failure = Some(Problem::new(TOO_LARGE, RulesError::TooLarge.to_string())),
                Err(problem) => failure = Some(problem),
            }
        }
        Lookup::Unknown
    });
    failure.map_or(Ok(run), Err)
}

impl TrialView {
    fn new(run: &DryRun, legs: usize, height: Number) -> Self {
        let reads = (0..legs).flat_map(|leg| {
            run.requires(leg).map(move |require| MissingRead {
                leg: leg.into(),
                namespace: require.namespace().to_string(),
                key: require.key().into(),
                present: matches!(require, Operation::Require { condition, .. } if condition == Condition::Present),
            })
        });
        let refusal = run.refusal.as_ref();
        let failed = refusal.filter(|refusal| refusal.detail == Detail::RuleFailed);
        Self {
            verdict: refusal.map_or("pass", |_| "refused"),
            detail: refusal.map(|refusal| refusal.detail.code()),
            rule: failed.map(|refusal| RuleRefusalView {
                namespace: Some(refusal.namespace.to_string()),
                name: refusal.rule.name.clone(),
                message: Some(refusal.rule.message.clone()),
                error: refusal.error.clone(),
                error_code: refusal.error.as_deref().and_then(quipu_ledger::cel::error_code),
            }),
            failed_operation: refusal.map(|refusal| refusal.operation.into()),
            reads: reads.collect(),
            steps: run.steps.into(),
            budget: run.budget.into(),
            height,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quipu_crypto::key::SecretKey;
    use quipu_ledger::operation::Namespace;
    use serde_json::json;

    use super::*;
    use crate::api::http::operations_json;

    proptest! {
        #[test]
        fn operations_are_read_as_a_transaction_shows_them(
            key in prop::collection::vec(any::<u8>(), 1..4), value: String, index: prop::sample::Index, byte: u8,
        ) {
            let sender = SecretKey::from_seed([1; 32]).public();
            let namespace = Namespace::new("n").unwrap();
            let operations = vec![
                Operation::Put { namespace: namespace.clone(), key: key.clone(), value: value.into() },
                Operation::Delete { namespace: namespace.clone(), key: key.clone() },
                Operation::Require { namespace, key, condition: Condition::Present },
            ];
            let request = json!({"sender": sender.to_string(), "operations": operations_json(&operations)});
            let mut bytes = request.to_string().into_bytes();
            prop_assert_eq!(parse(&bytes).unwrap().0, [(sender, operations)]);
            *index.get_mut(&mut bytes) = byte;
            for (_, operations) in parse(&bytes).unwrap_or_default().0 {
                prop_assert!(operations.iter().all(|operation| !operation.key().is_empty()));
            }
        }
    }
}
