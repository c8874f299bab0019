//! The client against nodes on loopback: concurrent requests, failover, rejections, and exactly one outcome per
//! submission.

mod ranges;
mod reads;

use std::collections::BTreeSet;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quipu_client::protocol::{
    CloseCode, Consistency, ExtendedRequestBody, Rejection, RequestBody, ResponseBody, TransactionStatus, Unavailable,
};
use quipu_client::{Client, ClientError, ClientSettings, Endpoint, SendError};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot, TimeMs, TransactionId};
use quipu_crypto::key::PublicKey;
use quipu_fixtures::fixture::{body_of, put};
use quipu_ledger::block::ExecutionCommitment;
use quipu_ledger::operation::Version;
use quipu_ledger::result::Outcome;
use quipu_ledger::transaction::SignedTransaction;
use tokio::task::JoinSet;

use crate::network::tests::{Echo, Held, Node, directory_of, key, loopback, network_id};
use crate::network::{NetworkSettings, RequestHandler};
use crate::protocol::responder::Responder;
use crate::sync::peer_set::tests::status;

/// The seed of the member that calls.
const MEMBER: u32 = 100;
const LONG: Duration = Duration::from_secs(10);

fn node(slot: u32, calls: Arc<dyn RequestHandler>) -> Node {
    Node::start_at(loopback(), slot, directory_of(&[MEMBER]), calls)
}

/// A node whose connections outlast [`LONG`] in silence, so that a client must notice its death by other means.
fn patient_node(slot: u32, calls: Arc<dyn RequestHandler>) -> Node {
    let mut settings = NetworkSettings::new(loopback(), Slot(slot), network_id());
    settings.idle_timeout = Duration::from_secs(60);
    Node::start_with(settings, directory_of(&[MEMBER]), calls)
}

fn endpoint(node: &Node) -> Endpoint {
    let peer = node.address();
    Endpoint { slot: peer.slot, name: format!("node{}", peer.slot), address: peer.address, key: peer.key }
}

fn client(nodes: &[&Node]) -> Client {
    client_of(nodes.iter().map(|node| endpoint(node)).collect())
}

fn client_of(endpoints: Vec<Endpoint>) -> Client {
    Client::new(endpoints, &key(MEMBER), ClientSettings::default()).unwrap()
}

/// A client whose timeouts outlast [`LONG`], so that a call fails if it waits for one of them.
fn patient_client(endpoints: Vec<Endpoint>) -> Client {
    let settings = ClientSettings {
        connect_timeout: Duration::from_secs(60),
        request_timeout: Duration::from_secs(60),
        idle_timeout: Duration::from_secs(60),
        ..ClientSettings::default()
    };
    Client::new(endpoints, &key(MEMBER), settings).unwrap()
}

/// Connects the client to its first node. A fresh client would start at the second if that handshake finished earlier.
///
/// The default [`RequestHandler::call_extended`] answers, so the request is not held and uses up no scripted answer.
async fn connect(client: &Client, first: &Node) {
    let only = Some(first.address().slot);
    client.call_extended(ExtendedRequestBody::Levels, only, LONG).await.unwrap();
}

/// Starts `count` tasks. Each gets its number and a clone of `client`.
fn spawn_callers<F>(client: &Client, count: u64, caller: impl Fn(Client, u64) -> F) -> JoinSet<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    (0..count).map(|number| caller(client.clone(), number)).collect()
}

async fn ask_status(client: &Client) -> ResponseBody {
    client.call(RequestBody::Status, LONG).await.unwrap()
}

fn numbered(number: u64) -> RequestBody {
    RequestBody::Await { after: Height(number) }
}

/// *Busy* would make the client repeat the shortcut until its timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_without_shortcuts_refuses_them() {
    let request = ExtendedRequestBody::MembershipSummary { consistency: Consistency::Linearizable };
    let response = Echo.call_extended(key(MEMBER).public(), request).await;
    assert!(matches!(response, ResponseBody::Unavailable(Unavailable::Invalid(_))), "{response:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_calls_share_a_connection() {
    let node = node(1, Arc::new(Echo));
    let client = client(&[&node]);
    let callers = spawn_callers(&client, 1000, |client, number| async move {
        // `Await` is bounded, so most of them look a transaction up instead.
        let id = TransactionId(Hash::from_bytes([1; 32]));
        let (call, expected) = match number % 16 {
            0 => (numbered(number), ResponseBody::NotFound { height: Height(number) }),
            _ => (RequestBody::Lookup { id, expires_at: None }, ResponseBody::Pending),
        };
        assert_eq!(client.call(call, LONG).await.unwrap(), expected);
    });
    callers.join_all().await;
    assert_eq!(node.network.clients(), 1);
    client.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_is_told_so_and_gets_no_stream() {
    let node = node(1, Arc::new(Echo));
    let stranger = Client::new(vec![endpoint(&node)], &key(9), ClientSettings::default()).unwrap();
    let begun = Instant::now();
    let error = stranger.call(RequestBody::Status, LONG).await.unwrap_err();
    assert!(begun.elapsed() < Duration::from_secs(1), "at once");
    let ClientError::Refused { code, key: shown, .. } = error else {
        panic!("{error:?}");
    };
    assert_eq!((code, shown), (CloseCode::Stranger, key(9).public()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_goes_on_elsewhere_when_a_node_is_killed() {
    let one = node(1, Arc::new(Echo));
    let two = node(2, Arc::new(Echo));
    let client = client(&[&one, &two]);
    connect(&client, &one).await;
    ask_status(&client).await;
    assert_eq!((one.network.clients(), two.network.clients()), (1, 0));
    one.kill().await;
    let begun = Instant::now();
    let callers = spawn_callers(&client, 100, |client, _| async move {
        assert_eq!(ask_status(&client).await, ResponseBody::Pending);
    });
    callers.join_all().await;
    println!("100 calls were answered elsewhere after {:?}", begun.elapsed());
    assert!(begun.elapsed() < Duration::from_secs(3));
    assert_eq!(client.preferred_index(), 1, "the next call goes to the good node at once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_does_not_even_acknowledge_is_left_though_answers_may_take_long() {
    let one = patient_node(1, Arc::new(Echo));
    let two = node(2, Arc::new(Echo));
    let client = patient_client(vec![endpoint(&one), endpoint(&two)]);
    connect(&client, &one).await;
    ask_status(&client).await;
    one.kill().await;
    ask_status(&client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_dies_with_a_call_that_it_acknowledged_is_left() {
    let held = Arc::new(Held::default());
    let one = patient_node(1, Arc::<Held>::clone(&held));
    let two = node(2, Arc::new(Echo));
    // Nothing else than the link itself asks whether the node is still there.
    let settings = ClientSettings {
        request_timeout: Duration::from_secs(60),
        idle_timeout: Duration::from_secs(60),
        keep_alive: Duration::from_secs(60),
        ..ClientSettings::default()
    };
    let client = Client::new(vec![endpoint(&one), endpoint(&two)], &key(MEMBER), settings).unwrap();
    connect(&client, &one).await;
    let calling = client.clone();
    let call = tokio::spawn(async move { calling.call(numbered(7), LONG).await.unwrap() });
    held.wait_for_call().await;
    // QUIC may delay the acknowledgement, which the test cannot see.
    tokio::time::sleep(Duration::from_millis(400)).await;
    assert!(!call.is_finished());
    one.kill().await;
    call.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_swallows_packets_is_left() {
    let hole = std::net::UdpSocket::bind(loopback()).unwrap();
    let two = node(2, Arc::new(Echo));
    let dead = Endpoint {
        slot: Slot(1),
        name: "hole".to_owned(),
        address: hole.local_addr().unwrap().to_string(),
        key: key(1).public(),
    };
    let client = patient_client(vec![dead, endpoint(&two)]);
    ask_status(&client).await;
    let error = client.call_node(Slot(1), RequestBody::Status, Duration::from_millis(1500)).await.unwrap_err();
    assert!(matches!(&error, ClientError::Unreachable { tried } if tried[0].contains("hole")), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_leaves_a_node_that_never_responds() {
    let one = node(1, Arc::new(Held::default()));
    let two = node(2, Arc::new(Echo));
    let client = client(&[&one, &two]);
    connect(&client, &one).await;
    let begun = Instant::now();
    assert_eq!(ask_status(&client).await, ResponseBody::Pending);
    assert!(begun.elapsed() >= Duration::from_secs(1));
    assert!(begun.elapsed() < Duration::from_secs(2));
}

#[test]
fn a_node_is_not_left_because_this_process_stood_still() {
    let runtime = || {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(1).enable_all().build().unwrap()
    };
    // The nodes go on while the client stands still.
    let nodes = runtime();
    let clients = runtime();
    let (one, two) =
        nodes.block_on(async { (scripted(1, vec![executed()]), scripted(2, vec![ResponseBody::Pending])) });
    let client = client(&[&one, &two]);
    clients.block_on(async {
        connect(&client, &one).await;
        ask_status(&client).await;
        for _ in 0..8 {
            let callers = spawn_callers(&client, 50, |client, _| async move {
                assert_eq!(ask_status(&client).await, executed());
            });
            tokio::spawn(async { std::thread::sleep(Duration::from_millis(1200)) });
            callers.join_all().await;
        }
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_key_than_named_is_not_spoken_to() {
    let one = node(1, Arc::new(Echo));
    let wrong = Endpoint { key: key(3).public(), ..endpoint(&one) };
    let client = client_of(vec![wrong]);
    let error = client.call(RequestBody::Status, Duration::from_millis(500)).await.unwrap_err();
    assert!(matches!(error, ClientError::Unreachable { .. }), "{error:?}");
    assert_eq!(one.network.clients(), 0);
}

/// Answers each request with the result of a closure, after the delay that the closure returns.
struct Answering<F>(F);

impl<F: Fn(RequestBody) -> (Duration, ResponseBody) + Send + Sync + 'static> RequestHandler for Answering<F> {
    fn submit(&self, _: PublicKey, transaction: Vec<u8>, reply: Responder) {
        let response = delayed(self.0(RequestBody::Submit { transaction }));
        tokio::spawn(async move { reply.respond(response.await) });
    }

    fn call(&self, _: PublicKey, request: RequestBody) -> Pin<Box<dyn Future<Output = ResponseBody> + Send + '_>> {
        Box::pin(delayed(self.0(request)))
    }
}

async fn delayed((delay, response): (Duration, ResponseBody)) -> ResponseBody {
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
    response
}

/// A node that answers each request at once.
fn answering(slot: u32, answer: impl Fn(RequestBody) -> ResponseBody + Send + Sync + 'static) -> Node {
    let handler = Answering(move |request| (Duration::ZERO, answer(request)));
    node(slot, Arc::new(handler))
}

/// A node that gives the `answers` in order, and then repeats the last one.
fn scripted(slot: u32, answers: Vec<ResponseBody>) -> Node {
    let count = AtomicUsize::new(0);
    let last = answers.len() - 1;
    answering(slot, move |_| answers[count.fetch_add(1, Ordering::Relaxed).min(last)].clone())
}

fn transaction() -> SignedTransaction {
    let body = body_of(&key(MEMBER), network_id(), TimeMs(1), vec![put("test", "key", "value")]);
    SignedTransaction::sign(body, &key(MEMBER)).unwrap()
}

fn executed() -> ResponseBody {
    ResponseBody::Executed(TransactionStatus {
        id: transaction().id(),
        version: Version { height: Height(3), position: 1 },
        outcome: Outcome::Applied,
        block: Hash::from_bytes([3; 32]),
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_submission_is_repeated_until_its_fate_is_known() {
    let busy = ResponseBody::Rejected(Rejection::Busy { retry_after_ms: 30 });
    let no_leader = ResponseBody::Unavailable(Unavailable::NoLeader);
    let one = scripted(1, vec![busy.clone(), busy, ResponseBody::Pending, no_leader.clone()]);
    let two = scripted(2, vec![no_leader, ResponseBody::Pending, executed()]);
    let client = client(&[&one, &two]);
    connect(&client, &one).await;
    assert_eq!(client.submit(&transaction(), LONG).await.unwrap(), executed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejection_after_a_possible_acceptance_counts_only_once_the_transaction_has_expired() {
    for (expires_at, is_final, timeout) in [(1, true, LONG), (u64::MAX, false, Duration::from_secs(1))] {
        let answers = vec![
            ResponseBody::Unavailable(Unavailable::NoLeader),
            ResponseBody::Rejected(Rejection::UnknownMember),
            ResponseBody::Never { height: Height(9) },
        ];
        let liar = scripted(1, answers);
        let mut body = transaction().body().clone();
        body.expires_at = TimeMs(expires_at);
        let client = client(&[&liar]);
        let signed = SignedTransaction::sign(body, &key(MEMBER)).unwrap();
        connect(&client, &liar).await;
        let expected = match is_final {
            true => SendError::Rejected(signed.clone(), Rejection::UnknownMember),
            false => SendError::Unresolved(signed.clone(), None),
        };
        assert_eq!(client.submit_until_final(&signed, true, timeout).await, Err(expected));
    }
}

fn led_by(leader: Slot) -> ResponseBody {
    ResponseBody::Status(Box::new(status(Slot(2), ExecutionCommitment::default(), Some(leader))))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_returns_to_the_leader_after_a_failover() {
    let leader = scripted(1, vec![ResponseBody::Unavailable(Unavailable::NoLeader)]);
    let other = scripted(2, vec![executed(), led_by(Slot(1)), executed()]);
    let client = client(&[&leader, &other]);
    connect(&client, &leader).await;
    assert_eq!(client.submit(&transaction(), LONG).await.unwrap(), executed());
    let prefers_leader = async || (client.preferred_index() == 0).then_some(()).ok_or("it prefers the follower");
    quipu_testkit::wait_for_async("the client returns to the leader", prefers_leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_only_submits_follows_the_leader_without_a_failover() {
    static LEADER: AtomicU32 = AtomicU32::new(0);
    // A follower executes every transaction too.
    let answer = |request| match request {
        RequestBody::Submit { .. } => executed(),
        _ => led_by(Slot(LEADER.load(Ordering::Relaxed))),
    };
    let [one, two] = [1, 2].map(|slot| answering(slot, answer));
    let client = patient_client(vec![endpoint(&one), endpoint(&two)]);
    connect(&client, &one).await;
    for (slot, index) in [(2, 1), (1, 0)] {
        LEADER.store(slot, Ordering::Relaxed);
        let prefers_leader = async || {
            assert_eq!(client.submit(&transaction(), LONG).await.unwrap(), executed());
            (client.preferred_index() == index).then_some(()).ok_or("it prefers the follower")
        };
        quipu_testkit::wait_for_async("the client follows the leader", prefers_leader).await;
    }
}

/// A way to `node` on which each packet takes so long; its address.
async fn slow_way(node: SocketAddr, delay: Duration) -> String {
    let near = bound().await;
    let far = bound().await;
    let address = near.local_addr().unwrap().to_string();
    far.connect(node).await.unwrap();
    tokio::spawn(async move {
        let mut there = [0_u8; 65_536];
        let mut back = [0_u8; 65_536];
        let mut caller = None;
        loop {
            let (packet, to_node) = tokio::select! {
                Ok((length, from)) = near.recv_from(&mut there) => {
                    caller = Some(from);
                    (there[..length].to_vec(), true)
                }
                Ok(length) = far.recv(&mut back) => (back[..length].to_vec(), false),
            };
            let near = Arc::clone(&near);
            let far = Arc::clone(&far);
            let caller = caller;
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                let _gone = match (to_node, caller) {
                    (false, Some(caller)) => near.send_to(&packet, caller).await,
                    _ => far.send(&packet).await,
                };
            });
        }
    });
    address
}

async fn bound() -> Arc<tokio::net::UdpSocket> {
    Arc::new(tokio::net::UdpSocket::bind(loopback()).await.unwrap())
}

/// Regression: each deadline cancelled the handshake, so a client with steady requests never reconnected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handshake_outlasts_the_request_that_began_it() {
    let node = node(1, Arc::new(Echo));
    let delay = Duration::from_millis(500);
    let address = slow_way(node.address().address.parse().unwrap(), delay).await;
    let client = patient_client(vec![Endpoint { address, ..endpoint(&node) }]);
    let send_another = || {
        let client = client.clone();
        tokio::spawn(async move { client.call(RequestBody::Status, delay).await });
        std::future::ready((node.network.clients() > 0).then_some(()).ok_or("no client"))
    };
    quipu_testkit::wait_for_async("the client has connected", send_another).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_prefers_a_distant_leader_to_a_follower_that_connects_first() {
    let answer = |request| match request {
        RequestBody::Submit { .. } => (Duration::from_millis(100), executed()),
        _ => (Duration::ZERO, led_by(Slot(1))),
    };
    let [leader, other] = [1, 2].map(|slot| node(slot, Arc::new(Answering(answer))));
    let far = Endpoint {
        address: slow_way(leader.address().address.parse().unwrap(), Duration::from_millis(90)).await,
        ..endpoint(&leader)
    };
    let client = client_of(vec![endpoint(&other), far]);
    connect(&client, &other).await;
    ask_status(&client).await;
    let mut callers = spawn_callers(&client, 20, |client, number| async move {
        tokio::time::sleep(Duration::from_millis(number * 5)).await;
        while client.submit(&transaction(), LONG).await.unwrap() == executed() {}
    });
    let prefers_leader = || leader.network.clients() > 0 && client.preferred_index() == 1;
    let begun = Instant::now();
    let mut times = 0;
    // What was under way elsewhere is answered meanwhile.
    while times < 10 {
        tokio::time::sleep(Duration::from_millis(50)).await;
        times = if prefers_leader() { times + 1 } else { 0 };
        assert!(begun.elapsed() < LONG, "it stays with who only passes on");
    }
    callers.abort_all();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offer_takes_busy_for_an_answer_unless_a_node_may_have_taken_it() {
    for busy in
        [ResponseBody::Rejected(Rejection::Busy { retry_after_ms: 30 }), ResponseBody::Unavailable(Unavailable::Busy)]
    {
        let one = scripted(1, vec![busy.clone(), ResponseBody::Pending, busy.clone(), executed()]);
        let client = client(&[&one]);
        assert_eq!(client.offer(&transaction(), LONG).await.unwrap(), busy);
        assert_eq!(client.offer(&transaction(), LONG).await.unwrap(), executed());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_is_final_only_where_no_other_node_may_have_taken_it() {
    let expired = Rejection::Expired { expires_at: TimeMs(1), now: TimeMs(2) };
    let one = scripted(1, vec![ResponseBody::Rejected(expired.clone())]);
    let answer = client(&[&one]).submit(&transaction(), LONG).await.unwrap();
    assert_eq!(answer, ResponseBody::Rejected(expired.clone()));

    // The first node takes it and is then gone; the second has not heard of it and calls it expired.
    let held = Arc::new(Held::default());
    let one = node(1, Arc::<Held>::clone(&held));
    let two = scripted(2, vec![ResponseBody::Rejected(expired.clone())]);
    let client = client(&[&one, &two]);
    connect(&client, &one).await;
    let submission = tokio::spawn(async move { client.submit(&transaction(), LONG).await });
    held.wait_for_call().await;
    one.kill().await;
    match submission.await.unwrap().unwrap_err() {
        ClientError::Unresolved { id, rejection, tried } => {
            assert_eq!(id, transaction().id());
            assert_eq!(rejection.as_deref(), Some(&expired));
            assert_eq!(tried.len(), 2);
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_was_never_sent_is_not_unresolved() {
    let one = node(1, Arc::new(Echo));
    let client = client(&[&one]);
    one.kill().await;
    let error = client.submit(&transaction(), Duration::from_millis(300)).await.unwrap_err();
    let ClientError::Unreachable { tried } = error else {
        panic!("{error:?}");
    };
    assert!(tried[0].ends_with("no connection before the deadline"), "{tried:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fresh_client_does_not_wait_for_a_first_node_that_is_away() {
    let one = node(1, Arc::new(Echo));
    let two = node(2, Arc::new(Echo));
    let client = patient_client(vec![endpoint(&one), endpoint(&two)]);
    one.kill().await;
    ask_status(&client).await;
    client.close().await;
}

/// CPU time of this process so far, s: unlike a rate it does not depend on who else uses the machine.
fn cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let after_name = stat.rsplit(") ").next().unwrap();
    let ticks = |index: usize| after_name.split(' ').nth(index).unwrap().parse::<f64>().unwrap();
    (ticks(11) + ticks(12)) / 100.0
}

/// Makes `each` small calls from each of `window` callers; gives how many a second.
async fn round_trips(client: &Client, window: u32, each: u32) -> f64 {
    let begun = Instant::now();
    let callers = spawn_callers(client, window.into(), |client, _| async move {
        for _ in 0..each {
            assert_eq!(ask_status(&client).await, ResponseBody::Pending);
        }
    });
    callers.join_all().await;
    f64::from(window * each) / begun.elapsed().as_secs_f64()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_calls_are_cheap() {
    // The node counts what it answers, so that a measurement is not only the client's word.
    static SERVED: AtomicU64 = AtomicU64::new(0);
    let one = answering(1, |_| {
        SERVED.fetch_add(1, Ordering::Relaxed);
        ResponseBody::Pending
    });
    let client = client(&[&one]);
    // QUIPU_MEASURE=20 makes a measurement of it; run it in a process of its own then.
    let times: u32 = std::env::var("QUIPU_MEASURE").map_or(1, |times| times.parse().unwrap());
    for (window, each) in [(1, 1000), (10, 300), (100, 100), (1000, 10), (10_000, 2)] {
        let cpu = cpu_seconds();
        let before = SERVED.load(Ordering::Relaxed);
        let rate = round_trips(&client, window, each * times).await;
        let total = window * each * times;
        let served = SERVED.load(Ordering::Relaxed) - before;
        let cost = (cpu_seconds() - cpu) / f64::from(total) * 1e6;
        println!("{window} in flight: {rate:.0}/s, {cost:.1} us of CPU a call, {served} served of {total}");
        assert!(served >= u64::from(total), "every call was served");
    }
}
