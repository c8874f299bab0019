//! On a BFT chain, checks the answer of another organisation's node against the other voters.
//!
//! An answer counts once `f + 1` voters *support* it, because one of them is honest. A voter supports an answer if it
//! says the same at that answer's height or later. For a linearizable read, the voter's first answer must also be from
//! that height or an earlier one, so that a liar cannot pass off a state that was true once.
//!
//! If too few voters can be reached, and none contradicts the answer, the client returns it with a warning. A
//! transaction's outcome then needs a receipt instead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quipu_crypto::id::{Slot, TransactionId};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::claim::{Claim, Question};
use super::remote_node::{AttemptError, EncodedRequest};
use super::router::{RequestRouter, instant_after};
use crate::protocol::{AnyRequestBody, ResponseBody, Unavailable};
use crate::{Client, ClientError};

/// How long the client waits for other voters to confirm the answer to a shortcut.
const SHORTCUT_TIMEOUT: Duration = Duration::from_secs(2);
/// At first only as many voters are asked as must agree. The others are asked after this time.
const SPARE_VOTER_DELAY: Duration = Duration::from_millis(200);
/// The pause between two rounds, and before a busy voter is asked again. That one doubles up to the limit.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long the first round waits for a silent voter. It doubles with each round that takes so long.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);

/// A fallback costs many requests, so data that changes only now and then gets this many rounds first.
const ROUNDS_BEFORE_FALLBACK: u8 = 3;

/// A response, and the node that gave it if that is not of the client's organisation.
pub(super) struct Routed {
    pub(super) response: ResponseBody,
    pub(super) foreign: Option<(Arc<RequestRouter>, usize)>,
}

/// The response to a read.
pub(crate) enum Checked<T> {
    /// It needed no check, or has passed it.
    Accepted(T),
    /// The voters' responses differ, and the request has a fallback. This is the first node's, which may be false.
    Differing(T),
}

/// How the check of an answer has ended.
enum Verdict {
    /// `f + 1` voters support this response, which may be another than the first.
    Agreed(ResponseBody),
    /// Too few voters can be asked, and none contradicts the answer.
    Unchecked,
    /// The voters differ, and the caller has a fallback.
    Differing,
    /// The deadline has passed.
    Disputed,
}

/// One node's first answer in a round, and the voters that support it.
struct Candidate {
    response: ResponseBody,
    claim: Claim,
    supporters: BTreeSet<usize>,
}

/// What a request to one node has given.
enum Reply {
    Answer { node: usize, response: ResponseBody },
    Support { candidate: usize, voter: usize },
    Nothing,
}

/// One attempt to find an answer that enough voters support. Nodes are named by their index in the router.
struct Round<'a> {
    router: &'a RequestRouter,
    question: &'a Question,
    deadline: Instant,
    candidates: BTreeMap<usize, Candidate>,
    replies: FuturesUnordered<BoxFuture<'a, Reply>>,
}

impl<'a> Round<'a> {
    /// Asks the voters other than `answered`, the connected ones first.
    fn start(router: &'a RequestRouter, question: &'a Question, answered: Option<usize>, deadline: Instant) -> Self {
        let mut voters = Vec::from_iter(router.voter_indices().filter(|voter| Some(*voter) != answered));
        voters.sort_by_key(|voter| router.rank_for_check(*voter));
        let missing = router.agreement().saturating_sub(answered.into_iter().filter(|it| router.is_voter(*it)).count());
        let replies = voters.into_iter().enumerate().map(|(position, node)| {
            let ask = async move {
                if position >= missing {
                    sleep(SPARE_VOTER_DELAY).await;
                }
                let response = ask(router, node, &question.request, deadline).await;
                response.map_or(Reply::Nothing, |response| Reply::Answer { node, response })
            };
            ask.boxed()
        });
        Self { router, question, deadline, candidates: BTreeMap::new(), replies: replies.collect() }
    }

    fn add(&mut self, node: usize, response: ResponseBody) {
        let Some(claim) = Claim::of(&response) else { return };
        self.candidates.insert(node, Candidate { response, claim, supporters: BTreeSet::new() });
        for other in Vec::from_iter(self.candidates.keys().copied()) {
            self.compare(node, other);
            if other != node {
                self.compare(other, node);
            }
        }
    }

    /// Counts `voter` as a supporter of `candidate` if its first answer allows that, or asks it again if another may.
    fn compare(&mut self, candidate: usize, voter: usize) -> Option<()> {
        let said = self.candidates.get(&voter).filter(|_| self.router.is_voter(voter))?.claim.clone();
        let Candidate { claim, supporters, .. } = self.candidates.get_mut(&candidate)?;
        if self.question.must_be_fresh && said.height > claim.height {
            return None;
        }
        if claim.is_confirmed_by(&said) {
            supporters.insert(voter);
        } else if said.height < claim.height {
            let is_supported = ask_again(self.router, voter, self.question, claim.clone(), self.deadline);
            let reply =
                move |is_supported| if is_supported { Reply::Support { candidate, voter } } else { Reply::Nothing };
            self.replies.push(is_supported.map(reply).boxed());
        }
        Some(())
    }

    /// Returns the agreed response, or `None` once every node has replied.
    async fn run(&mut self) -> Option<ResponseBody> {
        loop {
            let agreed = self.candidates.values().find(|it| it.supporters.len() >= self.router.agreement());
            if let Some(agreed) = agreed {
                return Some(agreed.response.clone());
            }
            match self.replies.next().await? {
                Reply::Answer { node, response } => self.add(node, response),
                Reply::Support { candidate, voter } => {
                    self.candidates.entry(candidate).and_modify(|it| _ = it.supporters.insert(voter));
                }
                Reply::Nothing => {}
            }
        }
    }

    /// Whether so few voters have answered that no agreement was possible.
    fn lacks_voters(&self) -> bool {
        let voters = self.candidates.keys().filter(|node| self.router.is_voter(**node));
        voters.count() < self.router.agreement()
    }
}

/// Asks one node until it makes a claim. Returns `None` if it is down, or will never be able to answer.
async fn ask(router: &RequestRouter, node: usize, body: &AnyRequestBody, deadline: Instant) -> Option<ResponseBody> {
    let mut request = EncodedRequest::new(body, false);
    let mut pause = RETRY_PAUSE;
    loop {
        match router.attempt(router.nodes.get(node)?, &request, deadline).await.1? {
            Ok(response) if Claim::of(&response).is_some() => return Some(response),
            Ok(ResponseBody::Unavailable(Unavailable::NotKnownHere { .. } | Unavailable::NotAMember)) => return None,
            Ok(_) => {
                sleep(pause).await;
                pause = pause.saturating_mul(2).min(MAX_RETRY_PAUSE);
            }
            Err(AttemptError::TimedOut(_)) => request.double_timeout(),
            Err(_) => return None,
        }
    }
}

/// Whether `voter`, which was behind `claim`, confirms it now. If the data has changed again, it asks for that height.
async fn ask_again(router: &RequestRouter, voter: usize, question: &Question, claim: Claim, deadline: Instant) -> bool {
    for request in [Some(question.request.clone()), question.at(claim.height)].into_iter().flatten() {
        let said = ask(router, voter, &request, deadline).await.as_ref().and_then(Claim::of);
        if said.is_some_and(|said| claim.is_confirmed_by(&said)) {
            return true;
        }
    }
    false
}

/// Checks `response`, which the node at index `node` has given, in rounds until the deadline.
async fn seek_agreement(
    router: &RequestRouter,
    question: &Question,
    node: usize,
    response: &ResponseBody,
    deadline: Instant,
) -> Verdict {
    let first = Claim::of(response);
    let mut round_timeout = ROUND_TIMEOUT;
    let mut round = Round::start(router, question, Some(node), deadline);
    round.add(node, response.clone());
    let mut is_contradicted = false;
    let mut further_rounds = 1..ROUNDS_BEFORE_FALLBACK;
    loop {
        let result = timeout_at(deadline.min(instant_after(round_timeout)), round.run()).await;
        is_contradicted |=
            round.candidates.values().any(|it| first.as_ref().is_none_or(|first| !it.claim.has_same_content(first)));
        match result {
            Ok(Some(agreed)) => return Verdict::Agreed(agreed),
            _ if Instant::now() >= deadline => return Verdict::Disputed,
            _ if is_contradicted && question.has_fallback && further_rounds.next().is_none() => {
                return Verdict::Differing;
            }
            Ok(None) if !is_contradicted && round.lacks_voters() => return Verdict::Unchecked,
            Ok(None) => sleep(RETRY_PAUSE).await,
            Err(_) => round_timeout = round_timeout.saturating_mul(2),
        }
        round = Round::start(router, question, None, deadline);
    }
}

impl Client {
    /// How many nodes must give the same answer before this client believes it, if the first is the one in `slot`.
    #[doc(hidden)] // For the gateway, which reads over HTTP.
    #[must_use]
    pub fn nodes_needed(&self, slot: Option<Slot>) -> usize {
        let router = self.router();
        let is_own = slot.and_then(|slot| router.position(slot)).is_some_and(|index| !router.is_foreign(index));
        if is_own { 1 } else { router.agreement().max(1) }
    }

    /// The response to a read, once it is checked.
    pub(super) async fn check_read(
        &self,
        request: &AnyRequestBody,
        has_fallback: bool,
        routed: Routed,
        deadline: Instant,
    ) -> Result<Checked<ResponseBody>, ClientError> {
        let Routed { response, foreign } = routed;
        let Some(((router, node), question)) = foreign.and_then(|foreign| Some((foreign, Question::of(request)?)))
        else {
            return Ok(Checked::Accepted(response));
        };
        let question = Question { has_fallback, ..question };
        let is_shortcut = request.is_shortcut();
        let deadline = if is_shortcut { deadline.min(instant_after(SHORTCUT_TIMEOUT)) } else { deadline };
        match Box::pin(self.check(&router, &question, node, &response, deadline)).await {
            Verdict::Agreed(agreed) => Ok(Checked::Accepted(agreed)),
            Verdict::Differing => Ok(Checked::Differing(response)),
            // The other voters may be too old to confirm it. They can confirm the requests that it replaces.
            _ if is_shortcut => {
                Err(ClientError::Protocol { node: "another voter".to_owned(), detail: dispute(&router, node) })
            }
            Verdict::Unchecked => {
                self.warn_of_unchecked(&router, node);
                Ok(Checked::Accepted(response))
            }
            Verdict::Disputed => Err(ClientError::Unreachable { tried: vec![dispute(&router, node)] }),
        }
    }

    /// The response to the submission of the transaction `id`, once other voters or a receipt have confirmed it.
    pub(super) async fn check_outcome(
        &self,
        id: TransactionId,
        request: &AnyRequestBody,
        routed: Routed,
        deadline: Instant,
    ) -> Result<ResponseBody, ClientError> {
        let Routed { response, foreign } = routed;
        // A busy node claims nothing.
        let question = Question::of(request).filter(|_| Claim::of(&response).is_some());
        let Some(((router, node), submission)) = foreign.zip(question) else {
            return Ok(response);
        };
        let unresolved = |rejection| ClientError::Unresolved { id, rejection, tried: vec![dispute(&router, node)] };
        let ResponseBody::Executed(status) = &response else {
            return match self.check(&router, &submission, node, &response, deadline).await {
                Verdict::Agreed(agreed) => Ok(agreed),
                // No receipt can prove a rejection.
                Verdict::Unchecked => {
                    self.warn_of_unchecked(&router, node);
                    Ok(response)
                }
                Verdict::Differing | Verdict::Disputed => Err(unresolved(None)),
            };
        };
        let agreement = async {
            let mut rejection = None;
            // A lookup costs the voters less. If they lack the transaction, they must get it.
            for question in [&Question::about_outcome(id), &submission] {
                match self.check(&router, question, node, &response, deadline).await {
                    Verdict::Agreed(agreed @ ResponseBody::Executed(_)) => return Ok(agreed),
                    // That is not final, because the first node may be right, and the voter may lag.
                    Verdict::Agreed(ResponseBody::Rejected(agreed)) => rejection = Some(Box::new(agreed)),
                    Verdict::Agreed(_) | Verdict::Unchecked | Verdict::Differing | Verdict::Disputed => {}
                }
            }
            sleep_until(deadline).await;
            Err(unresolved(rejection))
        };
        let has_receipt = async {
            sleep(SPARE_VOTER_DELAY).await;
            let receipt = self.receipt(id, deadline.saturating_duration_since(Instant::now())).await;
            receipt.is_ok_and(|it| (status.id, status.version, status.outcome) == (id, it.version, it.outcome))
        };
        tokio::select! {
            agreed = Box::pin(agreement) => agreed,
            true = Box::pin(has_receipt) => Ok(response.clone()),
        }
    }

    /// Seeks agreement. The client's membership may be out of date, so that it lacks the client's organisation or most
    /// of the voters. The client then learns the current one first, or tries again with that.
    async fn check(
        &self,
        router: &Arc<RequestRouter>,
        question: &Question,
        node: usize,
        response: &ResponseBody,
        deadline: Instant,
    ) -> Verdict {
        let mut verdict = Verdict::Unchecked;
        if router.knows_organisation {
            verdict = seek_agreement(router, question, node, response, deadline).await;
        }
        if !matches!(verdict, Verdict::Unchecked) {
            return verdict;
        }
        let _in_time = timeout_at(deadline, self.learn_membership(router, node)).await;
        let current = self.router();
        let key = router.nodes.get(node).map(|node| node.endpoint.key);
        match current.nodes.iter().position(|node| Some(node.endpoint.key) == key) {
            Some(_) if router.knows_organisation && Arc::ptr_eq(router, &current) => verdict,
            Some(node) if !current.is_foreign(node) => Verdict::Agreed(response.clone()),
            Some(node) => seek_agreement(&current, question, node, response, deadline).await,
            // That node has been removed.
            None => Verdict::Disputed,
        }
    }

    fn warn_of_unchecked(&self, router: &RequestRouter, node: usize) {
        if !self.0.has_warned_of_unchecked.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "an answer is only the word of {}, a node of another organisation: too few voters could be asked to \
                 confirm it. Start your own node, or ask for a proof",
                name(router, node)
            );
        }
    }
}

fn name(router: &RequestRouter, node: usize) -> &str {
    router.nodes.get(node).map_or("", |node| &node.endpoint.name)
}

fn dispute(router: &RequestRouter, node: usize) -> String {
    format!(
        "{}: answered, but is a node of another organisation, and fewer than {} voters gave the same answer",
        name(router, node),
        router.agreement()
    )
}
