//! Retry and failover policy of one request. It performs no I/O: the router makes the attempts and reports them here.
//!
//! Invariants:
//! - Once a node may have accepted a transaction, a rejection by another node is not final, because that node may not
//!   know of the earlier attempt. Rejections that depend only on the transaction's bytes are the exception.
//! - An attempt that cannot have reached the ledger never leads to [`ClientError::Unresolved`].

use std::time::Duration;

use quipu_crypto::id::TransactionId;
use quipu_crypto::key::PublicKey;
use quipu_crypto::signer::SignerError;

use super::remote_node::AttemptError;
use crate::protocol::{CloseCode, Rejection, ResponseBody, Unavailable};
use crate::transport::resolve::DnsError;
use crate::transport::tunnel::Route;
use crate::{ClientError, Endpoint};

/// The result of the latest attempt at one node.
#[derive(Clone, Debug, PartialEq, Eq)]
enum NodeAttemptState {
    Untried,
    /// The node is unreachable or did not respond.
    Unreachable(String),
    /// The node presented an unexpected key.
    KeyMismatch(String),
    /// The node belongs to another network.
    OtherNetwork(String),
    /// The node is reachable, but cannot serve the request now.
    Unavailable(String),
    /// The node lacks the block that a read needs.
    Pruned(String),
    /// The node's own chain does not list it.
    Removed(String),
    /// The client's key is not in the node's membership.
    UnknownClientKey,
    /// The node and the client disagree about the protocol.
    Protocol(String),
    /// The node rejected a transaction that another node may have accepted.
    Rejected(Box<Rejection>),
    /// The client's own signer did not sign the handshake.
    Signer(SignerError),
}

/// What to do after an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RetryAction {
    /// Return this response to the caller.
    Return(ResponseBody),
    /// Try the next node.
    TryNextNode,
    /// The node is busy, and asks for a retry after this many milliseconds.
    RetryAfter(u64),
}

/// What the attempts of one request have shown so far.
#[derive(Debug)]
pub(crate) struct RetryState<'a> {
    nodes: Vec<(&'a Endpoint, NodeAttemptState)>,
    /// The transaction's id, if the request is a submission.
    transaction: Option<TransactionId>,
    /// Whether a node may have accepted the transaction.
    maybe_accepted: bool,
    /// The latest non-final response. It is returned if no node gives a better one.
    last_response: Option<ResponseBody>,
    /// Whether a *busy* response is returned to the caller instead of being retried.
    returns_busy: bool,
    /// Whether *pruned* is returned without waiting for the nodes that are down.
    returns_pruned: bool,
}

impl<'a> RetryState<'a> {
    pub(crate) fn new(nodes: impl Iterator<Item = &'a Endpoint>, transaction: Option<TransactionId>) -> Self {
        Self {
            nodes: nodes.map(|node| (node, NodeAttemptState::Untried)).collect(),
            transaction,
            maybe_accepted: false,
            last_response: None,
            returns_busy: false,
            returns_pruned: false,
        }
    }

    /// Sets whether a *busy* response is returned to the caller. That applies only while no node may have accepted the
    /// transaction.
    #[must_use]
    pub(crate) const fn with_return_busy(mut self, returns_busy: bool) -> Self {
        self.returns_busy = returns_busy;
        self
    }

    /// Sets whether *pruned* is returned once every node that responds has said so.
    #[must_use]
    pub(crate) const fn with_return_pruned(mut self, returns_pruned: bool) -> Self {
        self.returns_pruned = returns_pruned;
        self
    }

    /// Whether the caller wants *busy* responses instead of retries.
    pub(crate) const fn returns_busy(&self) -> bool {
        self.returns_busy
    }

    /// Carries over from earlier attempts whether a node may have accepted the transaction.
    #[must_use]
    pub(crate) const fn with_maybe_accepted(mut self, maybe_accepted: bool) -> Self {
        self.maybe_accepted = maybe_accepted;
        self
    }

    /// Whether a node may have accepted the transaction.
    pub(crate) const fn is_maybe_accepted(&self) -> bool {
        self.maybe_accepted
    }

    /// Whether to retry with `remaining` left until the deadline.
    ///
    /// A submission that the deadline interrupts has an unknown outcome. So a transaction that was refused, and that no
    /// node may have accepted, is sent again only if at least `reserve` remains for the response.
    pub(crate) fn has_time_to_retry(&self, remaining: Duration, reserve: Duration) -> bool {
        let is_refused = self.transaction.is_some() && !self.maybe_accepted && self.last_response.is_some();
        !is_refused || remaining >= reserve
    }

    /// Records that the deadline interrupted an attempt at `node`. `sent` is whether the request had been sent, and
    /// `dns` is the error if the node's name has not been resolved.
    pub(crate) fn on_deadline(&mut self, node: usize, sent: bool, dns: Option<DnsError>) {
        self.maybe_accepted |= sent;
        if self.nodes.get(node).is_some_and(|(_, state)| *state == NodeAttemptState::Untried) {
            let what = if sent { "no response" } else { "no connection" };
            let what = dns.map_or_else(|| format!("{what} before the deadline"), |dns| dns.to_string());
            self.set_node_state(node, NodeAttemptState::Unreachable(what));
        }
    }

    /// Appends `reason`, which says why the client could not follow a key rotation, to the error of each node that
    /// presented an unexpected key.
    pub(crate) fn explain_key_mismatches(&mut self, reason: &str) {
        for (_, state) in &mut self.nodes {
            if let NodeAttemptState::KeyMismatch(detail) = state {
                *detail = format!("{detail}, and {reason}");
            }
        }
    }

    /// Records the result of an attempt at `node` and decides what to do next. `sent` is whether the request was sent.
    pub(crate) fn on_attempt_result(
        &mut self,
        node: usize,
        sent: bool,
        result: Result<ResponseBody, AttemptError>,
    ) -> RetryAction {
        let failure = match result {
            Ok(response) => return self.on_response(node, response),
            Err(failure) => failure,
        };
        self.maybe_accepted |= sent;
        let state = match failure {
            AttemptError::Closed(CloseCode::Stranger) => NodeAttemptState::UnknownClientKey,
            AttemptError::Protocol(detail) => NodeAttemptState::Protocol(detail),
            AttemptError::Signer(error) => NodeAttemptState::Signer(error),
            AttemptError::Closed(_) => NodeAttemptState::Unavailable(failure.to_string()),
            AttemptError::KeyMismatch(..) => NodeAttemptState::KeyMismatch(failure.to_string()),
            AttemptError::OtherNetwork(_) => NodeAttemptState::OtherNetwork(failure.to_string()),
            AttemptError::TimedOut(_) | AttemptError::Unreachable(_) | AttemptError::Tunnel(_) => {
                NodeAttemptState::Unreachable(failure.to_string())
            }
        };
        self.set_node_state(node, state);
        RetryAction::TryNextNode
    }

    /// Makes [`Self::give_up`] report the protocol error of `node`, whatever other nodes have responded.
    pub(crate) fn end_with_protocol_error(&mut self, node: usize, detail: String) {
        self.nodes.iter_mut().for_each(|(_, state)| *state = NodeAttemptState::Untried);
        self.last_response = None;
        self.set_node_state(node, NodeAttemptState::Protocol(detail));
    }

    fn on_response(&mut self, node: usize, response: ResponseBody) -> RetryAction {
        match &response {
            ResponseBody::Rejected(Rejection::Busy { .. }) | ResponseBody::Unavailable(Unavailable::Busy)
                if self.returns_busy && !self.maybe_accepted =>
            {
                RetryAction::Return(response)
            }
            ResponseBody::Unavailable(reason) => {
                // A node sends these two before it starts on the request. After any other, the effect is unknown.
                self.maybe_accepted |= !matches!(reason, Unavailable::Busy | Unavailable::DiskFull { .. });
                if matches!(reason, Unavailable::Invalid(_) | Unavailable::NotAllowed) && self.transaction.is_none() {
                    return RetryAction::Return(response);
                }
                let state = match reason {
                    Unavailable::NotKnownHere { .. } if self.transaction.is_none() => NodeAttemptState::Pruned,
                    Unavailable::NotAMember => NodeAttemptState::Removed,
                    _ => NodeAttemptState::Unavailable,
                };
                self.set_node_state(node, state(reason.to_string()));
                // The answer of a node that has left says less than any other.
                if *reason != Unavailable::NotAMember || self.last_response.is_none() {
                    self.last_response = Some(response);
                }
                RetryAction::TryNextNode
            }
            ResponseBody::Rejected(Rejection::Busy { retry_after_ms }) => {
                let wait = *retry_after_ms;
                self.set_node_state(node, NodeAttemptState::Unavailable("busy".to_owned()));
                self.last_response = Some(response);
                RetryAction::RetryAfter(wait)
            }
            ResponseBody::Rejected(rejection) if self.maybe_accepted && !is_stateless_rejection(rejection) => {
                self.set_node_state(node, NodeAttemptState::Rejected(Box::new(rejection.clone())));
                RetryAction::TryNextNode
            }
            ResponseBody::Pending if self.transaction.is_some() => {
                self.maybe_accepted = true;
                self.set_node_state(node, NodeAttemptState::Unavailable("accepted, not executed yet".to_owned()));
                self.last_response = Some(response);
                RetryAction::TryNextNode
            }
            _ => RetryAction::Return(response),
        }
    }

    /// Whether retrying is pointless: at least one node has refused for a permanent reason, and all others have done
    /// the same, are unreachable or have an unexpected key. Or every node lacks the block, or belongs to
    /// another network. Called after each round
    /// over the first `count` nodes.
    pub(crate) fn should_give_up(&self, count: usize) -> bool {
        let has_refused = |state: &NodeAttemptState| {
            matches!(
                state,
                NodeAttemptState::UnknownClientKey
                    | NodeAttemptState::Protocol(_)
                    | NodeAttemptState::Rejected(_)
                    | NodeAttemptState::Signer(_)
            )
        };
        let is_foreign = |state: &NodeAttemptState| matches!(state, NodeAttemptState::OtherNetwork(_));
        let has_failed = |state: &NodeAttemptState| {
            has_refused(state)
                || is_foreign(state)
                || matches!(state, NodeAttemptState::Unreachable(_) | NodeAttemptState::KeyMismatch(_))
        };
        let states = || self.nodes.iter().take(count).map(|(_, state)| state);
        let has_pruned = |state: &NodeAttemptState| matches!(state, NodeAttemptState::Pruned(_));
        let is_outside = |state: &NodeAttemptState| is_foreign(state) || matches!(state, NodeAttemptState::Removed(_));
        let is_pruned = states().any(has_pruned)
            && self
                .nodes
                .iter()
                .all(|(_, state)| has_pruned(state) || is_outside(state) || (self.returns_pruned && has_failed(state)));
        is_pruned || states().all(is_foreign) || (states().all(has_failed) && states().any(has_refused))
    }

    /// The result for the caller when the deadline has passed or retrying is pointless.
    pub(crate) fn give_up(self, key: PublicKey) -> Result<ResponseBody, ClientError> {
        if let Some(id) = self.transaction
            && self.maybe_accepted
        {
            return match self.last_response {
                Some(ResponseBody::Pending) => Ok(ResponseBody::Pending),
                _ => Err(ClientError::Unresolved { id, rejection: self.rejection(), tried: self.describe_attempts() }),
            };
        }
        let refused = self.nodes.iter().find(|(_, state)| *state == NodeAttemptState::UnknownClientKey);
        if let Some((node, _)) = refused {
            return Err(ClientError::Refused { node: node.name.clone(), code: CloseCode::Stranger, key });
        }
        if let Some(last) = self.last_response {
            return Ok(last);
        }
        for (node, state) in &self.nodes {
            if let NodeAttemptState::Signer(error) = state {
                return Err(ClientError::of_signer(error));
            }
            if let NodeAttemptState::Protocol(detail) = state {
                return Err(ClientError::Protocol { node: node.name.clone(), detail: detail.clone() });
            }
        }
        Err(ClientError::Unreachable { tried: self.describe_attempts() })
    }

    fn rejection(&self) -> Option<Box<Rejection>> {
        self.nodes.iter().find_map(|(_, state)| match state {
            NodeAttemptState::Rejected(rejection) => Some(rejection.clone()),
            _ => None,
        })
    }

    fn describe_attempts(&self) -> Vec<String> {
        let describe = |(node, state): &(&Endpoint, NodeAttemptState)| {
            let what = match state {
                NodeAttemptState::Untried => "the deadline passed before it was contacted".to_owned(),
                NodeAttemptState::Unreachable(detail)
                | NodeAttemptState::KeyMismatch(detail)
                | NodeAttemptState::OtherNetwork(detail)
                | NodeAttemptState::Unavailable(detail)
                | NodeAttemptState::Removed(detail)
                | NodeAttemptState::Pruned(detail) => detail.clone(),
                NodeAttemptState::UnknownClientKey => CloseCode::Stranger.meaning().to_owned(),
                NodeAttemptState::Protocol(detail) => format!("protocol error: {detail}"),
                NodeAttemptState::Rejected(rejection) => rejection.to_string(),
                NodeAttemptState::Signer(error) => error.to_string(),
            };
            let route = Route::of(&node.address).map(|route| format!(", through {route}")).unwrap_or_default();
            format!("{} ({}{route}): {what}", node.name, node.address)
        };
        self.nodes.iter().map(describe).collect()
    }

    fn set_node_state(&mut self, node: usize, state: NodeAttemptState) {
        if let Some((_, current)) = self.nodes.get_mut(node) {
            *current = state;
        }
    }
}

/// Whether the rejection depends only on the transaction's bytes, so that every node gives it whatever its state.
const fn is_stateless_rejection(rejection: &Rejection) -> bool {
    matches!(
        rejection,
        Rejection::TooLarge { .. } | Rejection::Malformed(_) | Rejection::WrongNetwork { .. } | Rejection::BadSignature
    )
}

#[cfg(test)]
mod tests {
    use quipu_crypto::hash::Hash;
    use quipu_crypto::id::{Height, Slot};
    use quipu_crypto::key::SecretKey;

    use super::*;

    #[test]
    fn a_pruned_block_is_reported_while_a_node_is_down_only_if_the_caller_asks_for_that() {
        let key = SecretKey::generate().unwrap().public();
        let node = Endpoint { slot: Slot::ZERO, name: String::new(), address: String::new(), key };
        let pruned = || Ok(ResponseBody::Unavailable(Unavailable::NotKnownHere { from: Height(9) }));
        let busy = || Ok(ResponseBody::Unavailable(Unavailable::Busy));
        let down = || Err(AttemptError::TimedOut(Duration::ZERO));
        let gives_up = |returns_pruned, results: [Result<ResponseBody, AttemptError>; 2]| {
            let mut attempts = RetryState::new([&node, &node].into_iter(), None).with_return_pruned(returns_pruned);
            for (index, result) in results.into_iter().enumerate() {
                attempts.on_attempt_result(index, true, result);
            }
            attempts.should_give_up(2)
        };
        assert!(gives_up(false, [pruned(), pruned()]));
        assert!(!gives_up(false, [pruned(), down()]));
        assert!(gives_up(true, [pruned(), down()]));
        assert!(!gives_up(true, [pruned(), busy()]));
        assert!(!gives_up(true, [down(), down()]));
    }

    #[test]
    fn a_refused_transaction_is_not_sent_again_just_before_the_deadline() {
        let is_retried = |transaction, response: &ResponseBody, remaining_ms| {
            let mut attempts = RetryState::new(std::iter::empty(), transaction);
            attempts.on_attempt_result(0, true, Ok(response.clone()));
            attempts.has_time_to_retry(Duration::from_millis(remaining_ms), Duration::from_millis(400))
        };
        let id = Some(TransactionId(Hash::from_bytes([1; 32])));
        let full = ResponseBody::Unavailable(Unavailable::DiskFull { node: "node1".into() });
        let busy = ResponseBody::Rejected(Rejection::Busy { retry_after_ms: 50 });
        for refusal in [&full, &busy] {
            assert!(!is_retried(id, refusal, 399), "{refusal:?}");
            assert!(is_retried(id, refusal, 400), "{refusal:?}");
        }
        // A read, or a transaction whose outcome is already unknown, loses nothing by a late retry.
        assert!(is_retried(None, &full, 1));
        assert!(is_retried(id, &ResponseBody::Pending, 1));
    }
}
