//! What a response claims about the ledger, in a form in which the responses of two nodes can be compared.

use quipu_crypto::id::{Height, TimeMs, TransactionId};

use crate::protocol::{
    AnyRequestBody, Consistency, ExtendedRequestBody, ExtendedResponseBody, Rejection, RequestBody, ResponseBody,
    Unavailable,
};

/// How to check the response to one request against other nodes.
#[derive(Clone, Debug)]
pub(super) struct Question {
    /// What the other nodes are asked.
    pub(super) request: AnyRequestBody,
    /// Whether the response must include every acknowledged write.
    pub(super) must_be_fresh: bool,
    /// Whether the check ends after a few rounds in which the voters differ, because the caller has another way.
    pub(super) has_fallback: bool,
}

impl Question {
    /// `None` if the response needs no check: it carries its own proof, or is about the node that gives it.
    pub(super) fn of(request: &AnyRequestBody) -> Option<Self> {
        let mut request = request.clone();
        let consistency = match &mut request {
            AnyRequestBody::Base(body) => prepare(body)?,
            AnyRequestBody::Extended(body) => consistency_of(body)?,
        };
        Some(Self { request, must_be_fresh: consistency == Consistency::Linearizable, has_fallback: false })
    }

    /// Asks for the outcome of a transaction, without sending it.
    pub(super) const fn about_outcome(id: TransactionId) -> Self {
        let request = AnyRequestBody::Base(RequestBody::Lookup { id, expires_at: None });
        Self { request, must_be_fresh: true, has_fallback: false }
    }

    /// The same question about the state after the block at `height`, if it can be asked.
    pub(super) fn at(&self, height: Height) -> Option<AnyRequestBody> {
        let mut request = self.request.clone();
        match &mut request {
            AnyRequestBody::Base(
                RequestBody::Get { at, .. } | RequestBody::Scan { at, .. } | RequestBody::Block { height: at },
            )
            | AnyRequestBody::Extended(
                ExtendedRequestBody::ScanRange { at, .. } | ExtendedRequestBody::StatementLines { at, .. },
            ) => _ = at.get_or_insert(height),
            AnyRequestBody::Base(RequestBody::AwaitCertified { height: awaited }) => *awaited = height,
            _ => return None,
        }
        Some(request)
    }
}

/// Turns a long poll into a request that is answered at once. Returns the request's consistency.
fn prepare(body: &mut RequestBody) -> Option<Consistency> {
    match body {
        RequestBody::Get { consistency, .. }
        | RequestBody::Scan { consistency, .. }
        | RequestBody::History { consistency, .. } => return Some(*consistency),
        RequestBody::Lookup { .. } | RequestBody::Membership => return Some(Consistency::Linearizable),
        RequestBody::Submit { .. } | RequestBody::Block { .. } => {}
        RequestBody::Await { .. } => *body = RequestBody::Block { height: None },
        RequestBody::AwaitCertified { height } => *height = Height::ZERO,
        RequestBody::Prove { .. }
        | RequestBody::ProveState { .. }
        | RequestBody::Supply(_)
        | RequestBody::Status
        | RequestBody::Measures
        | RequestBody::Change { .. }
        | RequestBody::Transfer { .. }
        | RequestBody::Backup { .. } => return None,
    }
    Some(Consistency::Local)
}

const fn consistency_of(body: &ExtendedRequestBody) -> Option<Consistency> {
    match body {
        ExtendedRequestBody::ScanRange { consistency, .. }
        | ExtendedRequestBody::Governance { consistency }
        | ExtendedRequestBody::Statement { consistency, .. }
        | ExtendedRequestBody::ScanShard { consistency, .. }
        | ExtendedRequestBody::StatementLines { consistency, .. } => Some(*consistency),
        // Their responses have no height, so only equal ones agree.
        ExtendedRequestBody::Detail { .. }
        | ExtendedRequestBody::CountKeys { .. }
        | ExtendedRequestBody::Values { .. }
        | ExtendedRequestBody::TransactionIds(_)
        | ExtendedRequestBody::MembershipSummary { .. }
        | ExtendedRequestBody::EverListed { .. }
        | ExtendedRequestBody::Blocks { .. }
        | ExtendedRequestBody::Members { .. }
        | ExtendedRequestBody::HasStayed { .. }
        | ExtendedRequestBody::HeightBefore { .. }
        | ExtendedRequestBody::MemberRecords { .. } => Some(Consistency::Local),
        ExtendedRequestBody::Levels
        | ExtendedRequestBody::Supply { .. }
        | ExtendedRequestBody::Links
        | ExtendedRequestBody::NextKey
        | ExtendedRequestBody::UseReserve
        | ExtendedRequestBody::ProveTime { .. }
        | ExtendedRequestBody::HttpUrl => None,
    }
}

/// A response, split into the height of the node's state and what every node at that height must say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    content: ResponseBody,
    /// Zero if the response has none.
    pub(super) height: Height,
}

impl Claim {
    /// `None` if the response claims nothing about the ledger, because the node could not serve the request.
    pub(super) fn of(response: &ResponseBody) -> Option<Self> {
        let mut content = response.clone();
        let height = match &mut content {
            // These two end a request, so a liar must not be able to cause them alone.
            ResponseBody::Unavailable(Unavailable::NotAllowed) => Height::ZERO,
            ResponseBody::Unavailable(Unavailable::Invalid(reason)) => {
                reason.clear();
                Height::ZERO
            }
            ResponseBody::Unavailable(_) | ResponseBody::Pending | ResponseBody::Rejected(Rejection::Busy { .. }) => {
                return None;
            }
            ResponseBody::Possible { time, height } => {
                *time = TimeMs::ZERO;
                std::mem::take(height)
            }
            ResponseBody::Never { height }
            | ResponseBody::NotFound { height }
            | ResponseBody::Value { height, .. }
            | ResponseBody::Entries { height, .. }
            | ResponseBody::Versions { height, .. }
            | ResponseBody::Block { height, .. }
            | ResponseBody::Certified { height } => std::mem::take(height),
            ResponseBody::Rejected(rejection) => {
                remove_clock(rejection);
                Height::ZERO
            }
            other => match ExtendedResponseBody::from_response(other) {
                // Honest nodes differ in that time. It only decides whether the client asks for a proof of the time.
                Some(ExtendedResponseBody::MembershipSummary(mut summary)) => {
                    summary.time = TimeMs::ZERO;
                    *other = ExtendedResponseBody::MembershipSummary(summary).to_response();
                    Height::ZERO
                }
                Some(mut extended) => match take_extended_height(&mut extended) {
                    Some(height) => {
                        *other = extended.to_response();
                        height
                    }
                    None => Height::ZERO,
                },
                None => Height::ZERO,
            },
        };
        Some(Self { content, height })
    }

    /// Whether a node that says `other` has reached this claim's height, and says the same.
    pub(super) fn is_confirmed_by(&self, other: &Self) -> bool {
        other.height >= self.height && (other.content == self.content || self.is_continued_by(other))
    }

    /// Whether this is the last page of a key's history, and `other` differs only in versions of later blocks.
    fn is_continued_by(&self, other: &Self) -> bool {
        let (ResponseBody::Versions { versions, next: None, .. }, ResponseBody::Versions { versions: longer, .. }) =
            (&self.content, &other.content)
        else {
            return false;
        };
        let first_added = longer.strip_prefix(versions.as_slice()).and_then(<[_]>::first);
        first_added.is_some_and(|added| added.version.height > self.height)
    }

    pub(super) fn has_same_content(&self, other: &Self) -> bool {
        other.content == self.content
    }
}

/// Each node rejects by its own clock.
const fn remove_clock(rejection: &mut Rejection) {
    match rejection {
        Rejection::Expired { now, .. } => *now = TimeMs::ZERO,
        Rejection::ExpiryTooFar { latest, .. } => *latest = TimeMs::ZERO,
        _ => {}
    }
}

fn take_extended_height(response: &mut ExtendedResponseBody) -> Option<Height> {
    Some(std::mem::take(match response {
        ExtendedResponseBody::Governance(governance) => &mut governance.height,
        ExtendedResponseBody::Statement(Some(page)) => &mut page.height,
        ExtendedResponseBody::StatementLines(Some(page)) => &mut page.height,
        _ => return None,
    }))
}
