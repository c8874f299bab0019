//! Finds the outcome of a transaction that may or may not have been sent before.
//!
//! No short proof shows that an expired transaction is absent from the chain, and a pruned one may have no receipt. So
//! the client asks each voter, over a connection that the voter's key authenticates, and believes a majority. With
//! Raft and Paxos, a certificate rests on as many voters. With BFT, a majority includes an honest one.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot, TransactionId};
use quipu_ledger::block::Block;
use quipu_ledger::limits::MAX_LIFETIME_RANGE_MS;
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::transaction::SignedTransaction;

use super::wall_time;
use crate::backoff::Backoff;
use crate::protocol::{Rejection, RequestBody, ResponseBody, Unavailable};
use crate::{Client, ClientSettings, Endpoint, FailureCheck, KnownNetwork};

impl Client {
    /// Submits a transaction again, or looks it up if it has expired. `timeout` applies to each step.
    ///
    /// [`FailureCheck::Failed`] rests on a receipt, or on a majority of the voters that state that the transaction has
    /// expired without effect. A client that cannot verify receipts believes one node. [`FailureCheck::Applied`] may
    /// be one node's unverified answer, as after [`Self::submit`].
    pub async fn settle(&self, transaction: &SignedTransaction, timeout: Duration) -> FailureCheck {
        let id = transaction.id();
        if wall_time() < transaction.body().expires_at {
            match self.submit(transaction, timeout).await {
                Ok(ResponseBody::Executed(status)) if status.id == id => match status.outcome {
                    Outcome::Applied => return FailureCheck::Applied(status.version),
                    Outcome::Failed(reason) if reason.is_definitive() => return self.check_failure(id, timeout).await,
                    Outcome::Failed(_) => {}
                },
                Ok(ResponseBody::Rejected(Rejection::Expired { .. })) => {}
                // After any other rejection, a copy that was sent earlier can still be executed.
                _ => return FailureCheck::Unproven,
            }
        }
        let Ok(network) = self.verifier().await else {
            return self.look_up_trusting(transaction, timeout).await;
        };
        tokio::select! {
            check @ (FailureCheck::Failed | FailureCheck::Applied(_)) = self.check_failure(id, timeout) => check,
            Some(check) = self.ask_voters(&network, transaction, timeout) => check,
            else => FailureCheck::Unproven,
        }
    }

    async fn look_up_trusting(&self, transaction: &SignedTransaction, timeout: Duration) -> FailureCheck {
        let id = transaction.id();
        let expires_at = Some(transaction.body().expires_at);
        let mut backoff = Backoff::new(timeout);
        loop {
            match self.call(RequestBody::Lookup { id, expires_at }, timeout).await {
                Ok(ResponseBody::Executed(status)) if status.outcome == Outcome::Applied => {
                    return FailureCheck::Applied(status.version);
                }
                Ok(ResponseBody::Executed(_) | ResponseBody::Never { .. }) => {
                    self.warn_of_trust();
                    return FailureCheck::Failed;
                }
                _ if backoff.wait().await => {}
                _ => return FailureCheck::Unproven,
            }
        }
    }

    /// The outcome that a majority of the voters states. `None` also while the voters are changing.
    async fn ask_voters(
        &self,
        network: &KnownNetwork,
        transaction: &SignedTransaction,
        timeout: Duration,
    ) -> Option<FailureCheck> {
        let in_force = self.certification(Height::ZERO, timeout).await.ok()?.in_force;
        let mut block = network.membership_block().clone();
        if block.id() != in_force {
            block = self.read_block(in_force.height, timeout).await.ok()?;
        }
        if block.id() != in_force || !block.electorate().outgoing.is_empty() {
            return None;
        }
        let membership = block.membership()?;
        let voters: Vec<Endpoint> = membership.voters().map(Endpoint::from).collect();
        let client = self.reaching(network, &voters)?;
        // An earlier membership may have had any limit.
        let max_lifetime_ms = match in_force.height {
            Height::ZERO => membership.parameters.max_lifetime_ms,
            _ => *MAX_LIFETIME_RANGE_MS.end(),
        };
        let ask = |voter: &Endpoint| client.ask_voter(voter.slot, transaction, max_lifetime_ms, timeout);
        let mut pending = FuturesUnordered::from_iter(voters.iter().map(ask));
        let mut answers = Vec::new();
        loop {
            let answer = pending.next().await?;
            answers.push(answer);
            if answers.iter().filter(|other| **other == answer).count() > voters.len() / 2 {
                return answer;
            }
        }
    }

    /// A client that knows each of `voters` by its key. This one learns of new nodes only when a key changes.
    fn reaching(&self, network: &KnownNetwork, voters: &[Endpoint]) -> Option<Self> {
        let router = self.router();
        let is_known = |voter: &Endpoint| {
            let node = router.position(voter.slot).and_then(|index| router.nodes.get(index));
            node.is_some_and(|node| node.endpoint.key == voter.key)
        };
        if voters.iter().all(is_known) {
            return Some(self.clone());
        }
        let key = self.connection_key();
        let settings = ClientSettings::default();
        Self::with_contacts_and_signer(voters.to_vec(), network.contacts(), key, settings).ok()
    }

    /// The final outcome, as one voter states it.
    async fn ask_voter(
        &self,
        voter: Slot,
        transaction: &SignedTransaction,
        max_lifetime_ms: u64,
        timeout: Duration,
    ) -> Option<FailureCheck> {
        let mut id = transaction.id();
        let expires_at = transaction.body().expires_at;
        let mut backoff = Backoff::new(timeout);
        loop {
            let lookup = RequestBody::Lookup { id, expires_at: Some(expires_at) };
            match self.call_node(voter, lookup, backoff.remaining()).await {
                Ok(ResponseBody::Never { .. }) => return Some(FailureCheck::Failed),
                // An earlier copy could be in blocks that the voter lacks. Looking up an unused id reveals such a gap.
                Ok(ResponseBody::Executed(status)) if status.outcome == Outcome::Failed(Reason::Expired) => {
                    id = TransactionId(Hash::ZERO);
                }
                Ok(ResponseBody::Executed(status)) => {
                    return match status.outcome {
                        Outcome::Applied => Some(FailureCheck::Applied(status.version)),
                        Outcome::Failed(reason) => reason.is_definitive().then_some(FailureCheck::Failed),
                    };
                }
                // It is in none of the blocks that the voter has. The others must be too old to have applied it.
                Ok(ResponseBody::Unavailable(Unavailable::NotKnownHere { from })) => {
                    let oldest = self.call_node(voter, RequestBody::Block { height: Some(from) }, timeout).await;
                    if let Ok(ResponseBody::Block { block: Some(bytes), .. }) = oldest {
                        let latest_expiry = Block::decode(&bytes).ok()?.header().time.plus(max_lifetime_ms);
                        return (latest_expiry < expires_at).then_some(FailureCheck::Failed);
                    }
                }
                _ => {}
            }
            if !backoff.wait().await {
                return None;
            }
        }
    }
}
