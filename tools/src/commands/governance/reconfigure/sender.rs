//! Gives a membership change to the nodes.
//!
//! With Raft and Paxos only the leader needs it. On a BFT chain every voter gets it, and the voters replace a leader that
//! leaves it waiting. So a leader can prevent its own removal neither by silence nor by a false answer.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quipu_client::Client;
use quipu_client::protocol::{ChangeRejection, RequestBody, ResponseBody, Unavailable};
use quipu_crypto::id::Slot;
use quipu_ledger::codec;
use quipu_ledger::membership::SignedRequest;
use quipu_ledger::quorum::QuorumRule;
use tokio::time::sleep;

use crate::error::CliError;
use crate::rpc::membership::FetchedMembership;
use crate::session::unexpected_response;

/// How long the first round waits for each voter. It doubles if a round is too short for a quorum to answer.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a round without success, because each round makes every voter validate the request.
const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// How long a leader must miss a quorum before its refusal is final. It also misses a voter that has only paused briefly.
const QUORUM_PATIENCE: Duration = Duration::from_secs(2);

/// Sends one request, as often as the caller wants.
pub(super) struct ChangeSender<'a> {
    client: &'a Client,
    before: &'a FetchedMembership,
    request: RequestBody,
    round_timeout: Duration,
    /// The voters that have given a permanent refusal in any round.
    refusers: BTreeSet<Slot>,
    /// When a node first refused for want of a quorum.
    lacks_quorum_since: Option<Instant>,
}

impl<'a> ChangeSender<'a> {
    /// `client` must know the nodes of `before`.
    pub(super) fn new(client: &'a Client, before: &'a FetchedMembership, signed: &SignedRequest) -> Self {
        let request = codec::encode(signed);
        Self {
            client,
            before,
            request: RequestBody::Change { request },
            round_timeout: ROUND_TIMEOUT,
            refusers: BTreeSet::new(),
            lacks_quorum_since: None,
        }
    }

    /// Returns `None` if a leader has accepted the request, or the rejection if that may be temporary.
    pub(super) async fn send(&mut self, timeout: Duration) -> Result<Option<CliError>, CliError> {
        if self.before.rule() == QuorumRule::Byzantine {
            return self.send_to_voters(timeout.min(self.round_timeout)).await;
        }
        interpret(self.client.call(self.request.clone(), timeout).await?, &mut self.lacks_quorum_since)
    }

    /// One round on a BFT chain. A refusal is final only once an honest voter is among those that gave one.
    async fn send_to_voters(&mut self, timeout: Duration) -> Result<Option<CliError>, CliError> {
        // These are tasks, so that a quick answer of a dishonest voter does not cancel the requests to the others.
        let mut calls = FuturesUnordered::from_iter(self.before.membership.voters().map(|voter| {
            let client = self.client.clone();
            let slot = voter.slot;
            let request = self.request.clone();
            tokio::spawn(async move { (slot, client.call_node(slot, request, timeout).await) })
        }));
        let rule = self.before.rule();
        let voters = calls.len();
        let mut rejection = None;
        let mut missing = rule.size(voters);
        while let Some(call) = calls.next().await {
            let Ok((slot, Ok(response))) = call else { continue };
            missing = missing.saturating_sub(1);
            if response == ResponseBody::Unavailable(Unavailable::NotLeader) {
                continue;
            }
            rejection = match interpret(response, &mut self.lacks_quorum_since) {
                Ok(None) => return Ok(None),
                Ok(temporary) => rejection.or(temporary),
                Err(refusal) => {
                    self.refusers.insert(slot);
                    if self.refusers.len() > rule.tolerated(voters) {
                        return Err(refusal);
                    }
                    Some(refusal)
                }
            };
        }
        if missing > 0 {
            self.round_timeout = self.round_timeout.saturating_mul(2);
        }
        sleep(ROUND_PAUSE).await;
        Ok(Some(rejection.unwrap_or_else(super::outcome::unresolved_error)))
    }
}

/// One node's response, in the terms of [`ChangeSender::send`].
fn interpret(response: ResponseBody, lacks_quorum_since: &mut Option<Instant>) -> Result<Option<CliError>, CliError> {
    match response {
        ResponseBody::Changing { .. } => Ok(None),
        ResponseBody::Refused(rejection) => {
            let is_temporary = match rejection {
                ChangeRejection::NotLeader
                | ChangeRejection::NotYet
                | ChangeRejection::UnderWay { .. }
                | ChangeRejection::Behind { .. } => true,
                ChangeRejection::NoQuorum { .. } => {
                    lacks_quorum_since.get_or_insert_with(Instant::now).elapsed() < QUORUM_PATIENCE
                }
                _ => false,
            };
            let failure = CliError::from(rejection);
            if is_temporary { Ok(Some(failure)) } else { Err(failure) }
        }
        ResponseBody::Unavailable(unavailable) => Ok(Some(unavailable.into())),
        other => Err(unexpected_response(&other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_quorum_is_final_only_once_it_has_lasted() {
        let silent = vec!["c".to_owned()];
        let refusal = ResponseBody::Refused(ChangeRejection::NoQuorum { voters: 2, need: 2, answering: 1, silent });
        let mut since = None;
        assert_eq!(interpret(refusal.clone(), &mut since).unwrap().unwrap().code, "no_quorum");
        since = since.unwrap().checked_sub(QUORUM_PATIENCE);
        assert_eq!(interpret(refusal, &mut since).unwrap_err().code, "no_quorum");
    }
}
