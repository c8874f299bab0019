//! The lines of QUIC clients' reads in the access log.
//!
//! Requests that hand out nothing of the ledger have no line. So writes, status checks and changes of the membership go
//! on while the log cannot be written, if the client can do the reads that prepare them on another node. Two kinds of
//! reads go on too, although their lines are lost:
//! - A node needs its reads to join, catch up and repair, and replication gives it the whole chain anyway.
//! - An administrator must be able to revoke a stolen key, whose thief could otherwise prevent that by filling the logs.

use std::fmt::Display;
use std::net::SocketAddr;

use quipu_client::protocol::{
    AnyRequestBody, ExtendedRequestBody, MEMBERSHIP_PROOF, RequestBody, ResponseBody, SyncRequest, Unavailable,
};
use quipu_crypto::key::PublicKey;
use quipu_ledger::members::Members;
use quipu_ledger::membership::{Membership, Node};
use quipu_ledger::proof::StateQuery;
use quipu_ledger::range::KeyRange;
use quipu_ledger::state::StateKey;
use serde_bytes::ByteBuf;
use tokio::sync::watch;

use crate::telemetry::access_log::{Access, AccessLine, AccessLog};

/// The access log, and the members in force, by which it names a key.
#[derive(Clone)]
pub(crate) struct ReadLog {
    pub(crate) log: AccessLog,
    pub(crate) members: watch::Receiver<Members>,
}

impl ReadLog {
    /// Starts the line of a request, unless it is no read.
    pub(super) fn begin(&self, key: PublicKey, peer: SocketAddr, request: &AnyRequestBody) -> Option<LoggedRead> {
        if !is_read(request) {
            return None;
        }
        let access = self.log.begin("quic", peer);
        let mut line = access.line();
        let members = self.members.borrow().clone();
        name_caller(&members, key, &mut line);
        let operation = match request {
            AnyRequestBody::Base(request) => describe(request, &mut line),
            AnyRequestBody::Extended(request) => describe_extended(request, &mut line),
        };
        line.set("operation", operation);
        drop(line);
        let membership = members.membership();
        let is_administrator = membership.organisations.iter().any(|listed| listed.key == key);
        Some(LoggedRead { access, is_essential: is_administrator || find_node(membership, key).is_some() })
    }
}

/// A read in progress.
pub(super) struct LoggedRead {
    pub(super) access: Access,
    /// Whether the read is served even if its line is lost.
    is_essential: bool,
}

/// Returns the response once its line is written, or else a refusal after which a client tries another node.
pub(super) async fn serve(read: LoggedRead, respond: impl Future<Output = ResponseBody>) -> ResponseBody {
    let LoggedRead { access, is_essential } = read;
    // Of the variants that released clients know, this is the one that is retried elsewhere and can give a reason.
    let refusal = || ResponseBody::Unavailable(Unavailable::Store("it cannot write its access log".to_owned()));
    let is_log_failing = access.is_log_failing();
    if is_log_failing && !is_essential {
        access.finish("refused");
        return refusal();
    }
    let response = respond.await;
    if let ResponseBody::Value { height, .. }
    | ResponseBody::Entries { height, .. }
    | ResponseBody::Versions { height, .. }
    | ResponseBody::Block { height, .. } = &response
    {
        access.line().set("height", height);
    }
    let queued = access.finish(if matches!(response, ResponseBody::Unavailable(_)) { "refused" } else { "ok" });
    let is_logged = !is_log_failing && queued.wait().await;
    if is_logged || is_essential { response } else { refusal() }
}

/// Only the exceptions are listed, so a new kind of request is logged unless it is added here.
const fn is_read(request: &AnyRequestBody) -> bool {
    !matches!(
        request,
        AnyRequestBody::Base(
            RequestBody::Submit { .. }
                | RequestBody::Change { .. }
                | RequestBody::Transfer { .. }
                | RequestBody::Status
                | RequestBody::Measures
                | RequestBody::AwaitCertified { .. }
        ) | AnyRequestBody::Extended(
            ExtendedRequestBody::Levels
                | ExtendedRequestBody::Links
                | ExtendedRequestBody::HttpUrl
                | ExtendedRequestBody::NextKey
                | ExtendedRequestBody::UseReserve
        )
    )
}

/// During a rotation, a node's old key is only among the outgoing nodes.
fn find_node(membership: &Membership, key: PublicKey) -> Option<&Node> {
    membership.nodes.iter().chain(&membership.outgoing).find(|node| node.key == key)
}

fn name_caller(members: &Members, key: PublicKey, line: &mut AccessLine) {
    let membership = members.membership();
    if let Some(member) = members.get(&key) {
        line.set("caller", format_args!("member:{}", member.name));
    } else if let Some(organisation) = membership.organisations.iter().find(|listed| listed.key == key) {
        line.set("caller", format_args!("administrator:{}", organisation.name));
    } else if let Some(node) = find_node(membership, key) {
        line.set("caller", format_args!("node:{}", node.name));
    }
    line.set("public_key", key);
}

/// Adds what the request selects to `line`, and returns the name of the operation.
fn describe(request: &RequestBody, line: &mut AccessLine) -> &'static str {
    match request {
        RequestBody::Get { namespace, key, at, consistency: _ } => {
            set_key(line, namespace.as_str(), key);
            set_optional(line, "at", *at);
            "get"
        }
        RequestBody::Scan { namespace, prefix, after, at, limit, consistency: _ } => {
            set_prefix(line, namespace.as_str(), prefix, after.as_ref());
            set_optional(line, "at", *at);
            set(line, "limit", limit);
            "scan"
        }
        RequestBody::History { namespace, key, after, limit, consistency: _ } => {
            set_key(line, namespace.as_str(), key);
            set_optional(line, "after", *after);
            set(line, "limit", limit);
            "history"
        }
        RequestBody::Lookup { id, expires_at: _ } => {
            set(line, "id", id);
            "lookup"
        }
        RequestBody::Block { height } => {
            set_optional(line, "block", *height);
            "block"
        }
        RequestBody::Await { after } => {
            set(line, "after", after);
            "watch"
        }
        RequestBody::Prove { id, .. } if *id == MEMBERSHIP_PROOF => "membership_proof",
        RequestBody::Prove { id, newest: _, since: _ } => {
            set(line, "id", id);
            "receipt"
        }
        RequestBody::ProveState { question, at, since: _, limit, consistency: _ } => {
            match question {
                StateQuery::Key(key) => set_key(line, key.namespace(), key.key()),
                StateQuery::Prefix { namespace, prefix, after } => {
                    set_prefix(line, namespace.as_str(), prefix, after.as_ref());
                    set(line, "limit", limit);
                }
            }
            set_optional(line, "at", *at);
            "proof"
        }
        RequestBody::Supply(request) => describe_sync(request, line),
        RequestBody::Membership => "membership",
        RequestBody::Backup { .. } => "backup",
        RequestBody::Submit { .. }
        | RequestBody::Change { .. }
        | RequestBody::Transfer { .. }
        | RequestBody::Status
        | RequestBody::Measures
        | RequestBody::AwaitCertified { .. } => "other",
    }
}

/// Like [`describe`]. The enum is `non_exhaustive`, so it is the lint that finds a missing variant.
#[deny(clippy::wildcard_enum_match_arm)]
fn describe_extended(request: &ExtendedRequestBody, line: &mut AccessLine) -> &'static str {
    match request {
        ExtendedRequestBody::ScanRange { range, after, at, limit, consistency: _ } => {
            set_range(line, range, after.as_ref(), *limit);
            set_optional(line, "at", *at);
            "scan"
        }
        ExtendedRequestBody::ScanShard { range, buckets: _, after, limit, consistency: _ } => {
            set_range(line, range, after.as_ref(), *limit);
            "scan_shard"
        }
        ExtendedRequestBody::CountKeys { namespace, after } => {
            set_prefix(line, namespace.as_str(), &[], after.as_ref());
            "count_keys"
        }
        ExtendedRequestBody::Values { keys, before } => {
            // The node reads nothing for a malformed key.
            for key in keys.iter().filter_map(|key| StateKey::from_bytes(key).ok()) {
                line.add_key(key.namespace(), key.key());
            }
            set_optional(line, "before", *before);
            "values"
        }
        ExtendedRequestBody::Statement { namespace, account, asset, after, limit, .. }
        | ExtendedRequestBody::StatementLines { namespace, account, asset, after, limit, .. } => {
            set(line, "namespace", namespace);
            set(line, "asset", asset);
            set(line, "account", account);
            set_optional(line, "after", *after);
            set(line, "limit", limit);
            if let ExtendedRequestBody::StatementLines { filter, at, .. } = request {
                set_optional(line, "since", filter.since);
                set_optional(line, "until", filter.until);
                set_optional(line, "reverse", filter.reverse.then_some(true));
                set_optional(line, "at", *at);
            }
            "statement"
        }
        ExtendedRequestBody::Blocks { first, last } => {
            set(line, "first", first);
            set(line, "last", last);
            "blocks"
        }
        ExtendedRequestBody::Supply { level: _, request } => describe_sync(request, line),
        ExtendedRequestBody::Detail { version } => {
            set(line, "version", version);
            "refusal_detail"
        }
        ExtendedRequestBody::TransactionIds(prefix) => {
            set(line, "prefix", prefix);
            "transaction_ids"
        }
        ExtendedRequestBody::Governance { .. } => "governance",
        ExtendedRequestBody::HeightBefore { .. } => "height_before",
        ExtendedRequestBody::ProveTime { .. } => "time_proof",
        ExtendedRequestBody::MembershipSummary { .. }
        | ExtendedRequestBody::EverListed { .. }
        | ExtendedRequestBody::Members { .. }
        | ExtendedRequestBody::HasStayed { .. }
        | ExtendedRequestBody::MemberRecords { .. } => "membership",
        ExtendedRequestBody::Levels
        | ExtendedRequestBody::Links
        | ExtendedRequestBody::HttpUrl
        | ExtendedRequestBody::NextKey
        | ExtendedRequestBody::UseReserve => "other",
        _ => "unknown",
    }
}

fn describe_sync(request: &SyncRequest, line: &mut AccessLine) -> &'static str {
    match request {
        SyncRequest::Image => "snapshot",
        SyncRequest::Chunk { hash } => {
            set(line, "chunk", hash);
            "snapshot"
        }
        SyncRequest::Headers { first } => {
            set(line, "first", first);
            "headers"
        }
        SyncRequest::Blocks { first, last } => {
            set(line, "first", first);
            set(line, "last", last);
            "blocks"
        }
    }
}

fn set(line: &mut AccessLine, name: &str, value: impl Display) {
    line.set_target(name, value.to_string());
}

fn set_optional(line: &mut AccessLine, name: &str, value: Option<impl Display>) {
    if let Some(value) = value {
        set(line, name, value);
    }
}

fn set_key(line: &mut AccessLine, namespace: &str, key: &[u8]) {
    line.set_target("namespace", namespace);
    line.set_target_key("key", key);
}

fn set_prefix(line: &mut AccessLine, namespace: &str, prefix: &[u8], after: Option<&ByteBuf>) {
    line.set_target("namespace", namespace);
    line.set_target_key("prefix", prefix);
    if let Some(after) = after {
        line.set_target_key("after", after);
    }
}

fn set_range(line: &mut AccessLine, range: &KeyRange, after: Option<&ByteBuf>, limit: u32) {
    set_prefix(line, range.namespace.as_str(), &range.prefix, after);
    if let Some(end) = &range.end {
        line.set_target_key("end", end);
    }
    set_optional(line, "reverse", range.reverse.then_some(true));
    set(line, "limit", limit);
}
