//! A server that has a node's key and address. It passes requests on to the real node, and falsifies the answers.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quipu_client::protocol::{Entry, ExtendedRequestBody, ExtendedResponseBody, Rejection, RequestBody, ResponseBody};
use quipu_client::{Client, ClientSettings, Endpoint};
use quipu_crypto::id::{NetworkId, TransactionId};
use quipu_crypto::key_file;
use quipu_genesis::ceremony;
use quipu_ledger::codec;
use quipu_ledger::intent::{DECISION_PREFIX, Decision, DecisionRecord, IntentStatus, STATUS_PREFIX, StatusRecord};
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::{Detail, Name};
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::network::Network;
use quipu_testkit::Process;

use super::TIMEOUT;
use crate::false_node::{self, Request, Respond};
use crate::generated::names::version_at;
use crate::run::daemon::{free_address, node_command};

/// What the gateway says about the first transaction, which it has the node apply.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Answer {
    #[default]
    True,
    /// It has expired, because the chain's time is a year ahead.
    Expired,
    TooFar,
    Failed(Detail),
    /// Its true outcome, with this cause.
    Cause(Detail),
    /// Every intent has been aborted at a lock.
    Aborted,
    /// Every key that it writes already has that value.
    Repeated,
}

/// What the gateway sends when it is asked for a proof.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Proof {
    #[default]
    True,
    Withheld,
    Damaged,
    Of(TransactionId),
    /// Receipts are true, but state proofs are damaged.
    OnlyReceipts,
}

type Edit = Box<dyn Fn(&mut ResponseBody) + Send>;
type Intercept = Box<dyn Fn(&RequestBody) -> (Duration, Option<ResponseBody>) + Send>;

/// The lies of a test's gateways, and what they have seen since the lies were set.
#[derive(Default)]
pub(crate) struct Script {
    pub(super) answer: Answer,
    pub(super) proof: Proof,
    /// Changes the response to each read.
    pub(crate) edit: Option<Edit>,
    /// Delays each read, and may answer it in place of the node.
    pub(crate) intercept: Option<Intercept>,
    /// A concurrent write, which the node executes just before the next submission.
    pub(super) overtaking: Option<SignedTransaction>,
    /// Without repetitions.
    pub(super) submitted: Vec<SignedTransaction>,
    /// The keys of the decisions that were read, one for each intent.
    pub(super) intents: BTreeSet<Vec<u8>>,
    pub(super) reads: usize,
}

#[derive(Clone)]
struct Gateway {
    node: Client,
    network: NetworkId,
    script: Arc<Mutex<Script>>,
}

/// Starts the stopped node in `dir` at a new address, and a gateway at its old one. It needs a tokio runtime.
pub(crate) fn start(dir: &Path, script: &Arc<Mutex<Script>>) -> (Process, Network) {
    let genesis = ceremony::read_complete(&dir.join("genesis.toml")).unwrap();
    let key = key_file::read(&dir.join("node.key"), None).unwrap();
    let listed = genesis.membership().node_by_key(&key.public()).unwrap();
    let address = free_address();
    let config = fs::read_to_string(dir.join("node.toml")).unwrap();
    fs::write(dir.join("node.toml"), config.replacen(&listed.address, &address, 1)).unwrap();
    let process = Process::node(node_command(dir, &[]), dir);
    let endpoint = Endpoint { address, ..listed.into() };
    let node = Client::new(vec![endpoint], &key, ClientSettings::default()).unwrap();
    let network = genesis.network_id();
    let script = Arc::clone(script);
    let gateway = Gateway { node, network, script };
    let respond = Respond(move |request| gateway.clone().respond(request));
    (process, false_node::start(dir, None, &[], respond))
}

impl Gateway {
    async fn respond(self, request: Request) -> ResponseBody {
        match request {
            Request::Submit(transaction) => self.apply(transaction).await,
            Request::Call(request) => self.call(request).await,
            Request::Extended(request) => self.call_extended(request).await,
        }
    }

    async fn apply(&self, transaction: SignedTransaction) -> ResponseBody {
        let overtaking = self.script.lock().unwrap().overtaking.take();
        if let Some(other) = overtaking {
            self.node.submit(&other, TIMEOUT).await.unwrap();
        }
        let response = self.node.submit(&transaction, TIMEOUT).await.unwrap();
        let Script { answer, submitted, .. } = &mut *self.script.lock().unwrap();
        if !submitted.contains(&transaction) {
            submitted.push(transaction.clone());
        }
        let expires_at = transaction.body().expires_at;
        let later = expires_at.plus(365 * 86_400_000);
        match (*answer, response) {
            (_, response) if submitted[0] != transaction => response,
            (Answer::Expired, _) => ResponseBody::Rejected(Rejection::Expired { expires_at, now: later }),
            (Answer::TooFar, _) => ResponseBody::Rejected(Rejection::ExpiryTooFar { expires_at, latest: expires_at }),
            (Answer::Failed(_), ResponseBody::Executed(mut status)) => {
                status.outcome = Outcome::Failed(Reason::RequirementFailed { operation: 0 });
                ResponseBody::Executed(status)
            }
            (_, response) => response,
        }
    }

    /// The record under `key` of an intent that was aborted.
    fn aborted_record(&self, key: &[u8]) -> Option<Entry> {
        let value = if key.starts_with(DECISION_PREFIX.as_bytes()) {
            self.script.lock().unwrap().intents.insert(key.to_vec());
            codec::encode(&DecisionRecord { decision: Decision::Abort, ledgers: vec![self.network] })
        } else {
            key.strip_prefix(STATUS_PREFIX.as_bytes())?;
            let status = IntentStatus::Refused(Name::new("locked").unwrap());
            codec::encode(&StatusRecord { status, home: self.network })
        };
        let version = version_at(1, 0);
        Some(Entry { key: key.to_vec(), value, version })
    }

    fn count_read(&self) -> (Answer, Proof) {
        let mut script = self.script.lock().unwrap();
        script.reads += 1;
        (script.answer, script.proof)
    }

    async fn call(&self, mut request: RequestBody) -> ResponseBody {
        let (answer, proof) = self.count_read();
        if let (RequestBody::Prove { id, .. }, Proof::Of(other)) = (&mut request, proof) {
            *id = other;
        }
        let intercepted = self.script.lock().unwrap().intercept.as_ref().map(|it| it(&request));
        if let Some((delay, response)) = intercepted {
            tokio::time::sleep(delay).await;
            if let Some(response) = response {
                return response;
            }
        }
        let mut response = self.node.call(request.clone(), TIMEOUT).await.unwrap();
        match (&request, &mut response) {
            (_, ResponseBody::Proof { .. }) if proof == Proof::Withheld => return ResponseBody::NotCertified,
            (_, ResponseBody::Proof { receipt }) if proof == Proof::Damaged => receipt[40] ^= 1,
            (RequestBody::Get { key, .. }, ResponseBody::Value { entry, .. }) if answer == Answer::Aborted => {
                *entry = self.aborted_record(key).or(entry.take());
            }
            (_, ResponseBody::StateProof { proof: bytes }) if proof == Proof::OnlyReceipts => bytes.truncate(40),
            (RequestBody::Get { .. }, ResponseBody::Value { entry: Some(entry), .. }) if answer == Answer::Repeated => {
                let script = self.script.lock().unwrap();
                for operation in script.submitted.iter().flat_map(|sent| &sent.body().operations) {
                    if let Operation::Put { key, value, .. } = operation
                        && *key == entry.key
                    {
                        entry.value.clone_from(value);
                    }
                }
            }
            _ => {}
        }
        if let Some(edit) = &self.script.lock().unwrap().edit {
            edit(&mut response);
        }
        response
    }

    async fn call_extended(&self, request: ExtendedRequestBody) -> ResponseBody {
        let (answer, _) = self.count_read();
        match (&request, answer) {
            (ExtendedRequestBody::Detail { .. }, Answer::Failed(detail) | Answer::Cause(detail)) => {
                ExtendedResponseBody::Detail(Some(detail.code().to_owned())).to_response()
            }
            _ => self.node.call_extended(request, None, TIMEOUT).await.unwrap(),
        }
    }
}
