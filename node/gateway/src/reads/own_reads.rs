//! Reads in a namespace of which the caller has only its [own part](crate::own_part).
//!
//! The request is checked before a node is asked, so another's key gets the same 403 whether or not it exists. A list is
//! narrowed at the node and never filtered here, because the cursor of a filtered page would name another's key.

use axum::http::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use quipu_ledger::asset::{InstructionId, decode};
use quipu_node::api::http::Params;
use quipu_node::server::Problem;
use serde_json::Value;

use super::nodes::unavailable;
use super::reader::Reader;
use super::target::Target;
use super::visibility::{operation_of, parse, remove_values};
use crate::own_part::{Division, OwnPart};

/// How a route treats a namespace in the caller's `own`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    /// 403. This is also for the routes that name no namespace.
    Refused,
    /// The answer is the same for every caller.
    Common,
    /// The key must be the caller's.
    Key,
    /// The prefix is narrowed to the caller's keys.
    Scan,
    /// The answer loses `issued`, whose change is the amount of a rival's payment to or from the issuer.
    Assets,
    /// The parameter `owner` is set to the member.
    Accounts,
    /// The segment of the path at this index, from 0, must be the member or one of its accounts.
    Owner(usize),
    /// The filters `account` and `owner` must be the member's, or the ids of events would show when a rival's matched.
    Events,
}

/// Fails with 403 unless the read stays within the part, or else narrows `target` to that.
pub(super) fn restrict(
    part: &OwnPart,
    division: Division,
    treatment: Treatment,
    params: &mut Params,
    target: &mut Target,
) -> Result<(), Problem> {
    let prefix = part.prefix().into_bytes();
    match (treatment, division) {
        (Treatment::Common, _) => {}
        (Treatment::Key, Division::Keys) if params.segment(3, "key")?.starts_with(&prefix) => {}
        (Treatment::Scan, Division::Keys) => match params.take_bytes("prefix")?.unwrap_or_default() {
            wider if prefix.starts_with(&wider) => target.set_parameter("prefix", &encode(&prefix)),
            narrower if narrower.starts_with(&prefix) => {}
            _ => return Err(part.foreign()),
        },
        (Treatment::Assets, _) => restrict_path(part, None, target)?,
        (Treatment::Owner(index), _) => restrict_path(part, Some(index), target)?,
        (Treatment::Accounts, _) => {
            restrict_path(part, None, target)?;
            target.set_parameter("owner", &encode(part.qualified(part.name())?.as_bytes()));
            restrict_parameter(part, "owner", params, target)?;
        }
        (Treatment::Events, _) => {
            restrict_parameter(part, "account", params, target)?;
            restrict_parameter(part, "owner", params, target)?;
        }
        _ => return Err(part.foreign()),
    }
    Ok(())
}

fn restrict_parameter(part: &OwnPart, name: &str, params: &mut Params, target: &mut Target) -> Result<(), Problem> {
    if let Some(given) = params.take_bytes(name)? {
        let given = String::from_utf8(given).ok();
        // An owner's name can have a slash, so `farm/a` is not an account of `farm` here.
        let given = given.filter(|it| name != "owner" || !it.contains('/')).ok_or_else(|| part.foreign())?;
        target.set_parameter(name, &encode(part.qualified(&given)?.as_bytes()));
    }
    Ok(())
}

/// Checks a path below `/v1/ROUTE/NAMESPACE`, which has an owner or an account at the index `owner`.
fn restrict_path(part: &OwnPart, owner: Option<usize>, target: &mut Target) -> Result<(), Problem> {
    let mut path = String::new();
    for (index, segment) in target.path.split('/').skip(1).enumerate() {
        let decoded = percent_decode_str(segment).decode_utf8().map_err(|_| part.foreign())?;
        // A slash in an asset's name would lead to another route behind a proxy that decodes paths. One in an owner's
        // name would mean another member.
        if index == 3 && decoded.contains('/') {
            return Err(part.foreign());
        }
        path.push('/');
        if owner == Some(index) {
            path.push_str(&encode(part.qualified(&decoded)?.as_bytes()));
        } else {
            path.push_str(segment);
        }
    }
    target.path = path;
    Ok(())
}

fn encode(bytes: &[u8]) -> String {
    percent_encode(bytes, NON_ALPHANUMERIC).to_string()
}

/// An asset, or a page of assets, without `issued`.
pub(super) fn without_issued(json: &[u8]) -> Result<Vec<u8>, Problem> {
    let remove = |asset: &mut Value| drop(asset.as_object_mut().map(|fields| fields.remove("issued")));
    let mut answer = parse(json)?;
    remove(&mut answer);
    answer.get_mut("assets").and_then(Value::as_array_mut).into_iter().flatten().for_each(remove);
    Ok(answer.to_string().into_bytes())
}

/// A page of a history in which each entry has what is needed to select its visible operations. A node lists only the
/// first ones, which may all be foreign, and omits the values, which name the accounts of an instruction.
pub(super) async fn with_all_operations(reader: &mut Reader, part: &OwnPart, json: &[u8]) -> Result<Vec<u8>, Problem> {
    let mut page = parse(json)?;
    for entry in page.get_mut("entries").and_then(Value::as_array_mut).into_iter().flatten() {
        let text = |field| entry.get(field).and_then(Value::as_str).map(str::to_owned);
        let Some((id, count)) = text("id").zip(text("operation_count")) else { continue };
        let Some(listed) = entry.get_mut("operations").and_then(Value::as_array_mut) else { continue };
        let mut is_enough = listed.len().to_string() == count;
        for operation in Vec::from_iter(listed.iter().filter_map(operation_of)) {
            is_enough &= part.division(operation.namespace()).await? != Some(Division::Instructions);
        }
        if is_enough {
            continue;
        }
        let transaction = reader.fetch_transaction(&id).await?;
        let (StatusCode::OK, Value::Array(all)) = (transaction.status, transaction.field("operations")) else {
            return Err(unavailable("no node gives a transaction of this history"));
        };
        // The page must stay small until the caller's operations are selected.
        let is_needed =
            |operation: &Value| operation_of(operation).is_some_and(|it| decode::<InstructionId>(it.key()).is_ok());
        *listed = all;
        listed.iter_mut().filter(|operation| !is_needed(operation)).for_each(remove_values);
    }
    Ok(page.to_string().into_bytes())
}
