//! Which voters get a request. The voters are scripted, because a real node does not censor.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quipu_client::protocol::{
    ChangeRejection, CloseCode, ExtendedRequestBody, ExtendedResponseBody, Rejection, RequestBody, ResponseBody,
    TransactionStatus, Unavailable,
};
use quipu_client::{Client, ClientSettings, KnownNetwork};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::members::MemberRecords;
use quipu_ledger::result::Outcome;
use quipu_ledger::transaction::SignedTransaction;
use quipu_testkit::wait_until;

use crate::false_node::{self, Request, Respond};
use crate::fixture::signed_by;
use crate::generated::names::version_at;
use crate::load::put;
use crate::run::daemon;
use crate::run::network::Network;

const ORGANISATIONS: [&str; 4] = ["a", "b", "c", "d"];
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
const BUSY: ResponseBody = ResponseBody::Rejected(Rejection::Busy { retry_after_ms: u64::MAX });

/// Founds a network with a voter of each of [`ORGANISATIONS`], and the organisation `e` without one.
pub(super) fn found(network: &Network) {
    let organisations = [&ORGANISATIONS.map(|name| (name, 1))[..], &[("e", 0)]].concat();
    super::describe(network, &organisations).sign("--name trade --engine bft --approvals 1");
}

/// Founds the network, and starts scripted voters. `respond` gets the organisation's name, and returns `None` to
/// leave a request unanswered.
pub(super) fn voters(
    network: &Network,
    respond: impl Fn(&'static str, Request) -> Option<ResponseBody> + Clone + Send + Sync + 'static,
) -> [quipu_node::network::Network; 4] {
    found(network);
    ORGANISATIONS.map(|name| {
        let dir = format!("{name}1");
        let respond = respond.clone();
        let block = network.genesis("").block().encode();
        network.copy("genesis.toml", &dir);
        let handler = Respond(move |request| {
            let response = match request {
                Request::Call(RequestBody::Membership) => Some(ResponseBody::Block {
                    block: Some(block.clone().into()),
                    outcomes: Vec::new(),
                    height: Height::ZERO,
                }),
                Request::Extended(ExtendedRequestBody::MemberRecords { .. }) => {
                    let records = MemberRecords::default().encode().into();
                    let none =
                        ExtendedResponseBody::MemberRecords { membership: Height::ZERO, records, is_complete: true };
                    Some(none.to_response())
                }
                request => respond(name, request),
            };
            async move {
                match response {
                    Some(response) => response,
                    None => std::future::pending().await,
                }
            }
        });
        false_node::start(&network.path(&dir), None, &[], handler)
    })
}

/// A client with the key in `file` that is connected to all voters, and a transaction.
pub(super) async fn connect(network: &Network, file: &str) -> (Client, SignedTransaction) {
    let genesis = network.genesis("");
    let key = network.secret_key(file);
    // These timeouts never expire, as with a node that keeps answering other requests.
    let settings = ClientSettings { request_timeout: TIMEOUT, silence_timeout: TIMEOUT, ..ClientSettings::default() };
    let client = Client::for_network(KnownNetwork::new(genesis.block()), &key, settings).unwrap();
    for node in &genesis.membership().nodes {
        client.call_node(node.slot, RequestBody::Status, TIMEOUT).await.unwrap();
    }
    let expires_at = genesis.time().plus(300_000);
    (client, signed_by(&key, genesis.network_id(), expires_at, vec![put("default", "key")]))
}

pub(super) fn executed(transaction: &SignedTransaction, height: u64) -> ResponseBody {
    ResponseBody::Executed(TransactionStatus {
        id: transaction.id(),
        version: version_at(height, 0),
        outcome: Outcome::Applied,
        block: Hash::ZERO,
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_client_without_a_node_of_its_own_passes_a_silent_and_a_busy_voter() {
    let network = Network::none();
    let _voters = voters(&network, |name, request| match (name, request) {
        ("a", Request::Submit(_)) => None,
        ("c" | "d", Request::Submit(transaction)) => Some(executed(&transaction, 1)),
        // The client asks for a receipt meanwhile. If all voters were busy for that, it would keep changing its node.
        ("c" | "d", Request::Call(RequestBody::Prove { .. })) => Some(ResponseBody::NotCertified),
        (_, Request::Call(RequestBody::Lookup { .. })) => Some(ResponseBody::NotFound { height: Height::ZERO }),
        _ => Some(BUSY),
    });
    let (client, transaction) = connect(&network, "e.key").await;
    assert_eq!(client.submit(&transaction, TIMEOUT).await, Ok(executed(&transaction, 1)));
    assert_eq!(client.preferred_index(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_voter_that_draws_out_its_handshake_holds_a_transaction_no_longer_than_a_silent_one() {
    let network = Network::none();
    let [_a, b, _c, _d] = voters(&network, |name, request| match (name, request) {
        ("a", Request::Submit(_)) => None,
        (_, Request::Submit(transaction)) => Some(executed(&transaction, 1)),
        (_, Request::Call(RequestBody::Prove { .. })) => Some(ResponseBody::NotCertified),
        (_, Request::Call(RequestBody::Lookup { .. })) => Some(ResponseBody::NotFound { height: Height::ZERO }),
        _ => Some(BUSY),
    });
    let (_, transaction) = connect(&network, "e.key").await;
    b.close(CloseCode::Stopping).await;
    // With these timeouts, the handshake with the closed voter outlasts the submission.
    let never = TIMEOUT * 2;
    let settings = ClientSettings { connect_timeout: never, idle_timeout: never, ..ClientSettings::default() };
    let genesis = network.genesis("");
    let client =
        Client::for_network(KnownNetwork::new(genesis.block()), &network.secret_key("e.key"), settings).unwrap();
    client.call_node(genesis.membership().nodes[0].slot, RequestBody::Status, TIMEOUT).await.unwrap();
    assert_eq!(client.submit(&transaction, TIMEOUT).await, Ok(executed(&transaction, 1)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_delay_at_its_own_node_does_not_make_a_client_believe_another() {
    let network = Network::none();
    let wants_receipt = Arc::new(AtomicBool::new(false));
    let _voters = voters(&network, move |name, request| {
        Some(match (name, request) {
            ("c", Request::Submit(transaction)) if wants_receipt.load(Ordering::Relaxed) => executed(&transaction, 1),
            ("c", Request::Submit(_)) => ResponseBody::Pending,
            ("a", Request::Submit(_)) => ResponseBody::Rejected(Rejection::BadSignature),
            (_, Request::Submit(transaction)) => executed(&transaction, 666),
            (_, Request::Call(RequestBody::Prove { .. })) => {
                wants_receipt.store(true, Ordering::Relaxed);
                ResponseBody::NotCertified
            }
            ("c", Request::Call(RequestBody::Measures)) => ResponseBody::Unavailable(Unavailable::Stopping),
            _ => ResponseBody::Value { entry: None, height: Height::ZERO },
        })
    });
    let (client, transaction) = connect(&network, "c.key").await;
    assert_eq!(client.submit(&transaction, TIMEOUT).await, Ok(executed(&transaction, 1)));
    assert_eq!(client.preferred_index(), 0);

    client.call(RequestBody::Measures, TIMEOUT).await.unwrap();
    assert_eq!(client.preferred_index(), 1, "a read fails over");
    wait_until("the client is back at its own node", || client.preferred_index() == 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_change_goes_to_every_voter_until_two_of_four_refuse_it() {
    let network = Network::none();
    let asked = Arc::new(Mutex::new(Vec::new()));
    let all_have_it_twice =
        |asked: &[&str]| ORGANISATIONS.iter().all(|name| asked.iter().filter(|it| *it == name).count() >= 2);
    let log = Arc::clone(&asked);
    let _voters = voters(&network, move |name, request| {
        let Request::Call(RequestBody::Change { .. }) = request else {
            return Some(ResponseBody::Unavailable(Unavailable::NotAllowed));
        };
        let mut log = log.lock().unwrap();
        log.push(name);
        Some(if name == "a" || name == "b" && all_have_it_twice(&log) {
            ResponseBody::Refused(ChangeRejection::Invalid(format!("{name} refuses")))
        } else {
            ResponseBody::Unavailable(Unavailable::NotLeader)
        })
    });
    let said = network.run("--network genesis.toml node remove a1 --key a.key --administrator b.administrator");
    assert!(all_have_it_twice(&asked.lock().unwrap()), "{}", said.err);
    crate::run::assert_has(&said.error().1, "b refuses");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_copy_commits_a_transaction_while_the_real_node_of_its_sender_is_cut_off() {
    let network = Network::none();
    found(&network);
    let others = ["b1", "c1", "d1"].map(|node| network.secret_key(&format!("{node}/node.key")).public().to_string());
    network.configure("a1", |config| format!("deny = {others:?}\n{config}"));
    let _nodes = ORGANISATIONS.map(|name| daemon::start(network.dir(), &format!("{name}1")));
    let (client, transaction) = connect(&network, "a.key").await;
    let response = client.submit(&transaction, TIMEOUT).await;
    assert!(
        matches!(&response, Ok(ResponseBody::Executed(status)) if status.outcome == Outcome::Applied),
        "{response:?}"
    );
}
