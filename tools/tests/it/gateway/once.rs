//! A write with an `Idempotency-Key` takes effect once. `lying_node::repeats` has the cases with dishonest nodes.

mod blocked;
mod markers;
mod restored;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, io, thread};

use quipu_crypto::random;
use quipu_node::clock::wall;
use quipu_testkit::http::{Connection, Response};
use quipu_testkit::{Process, by_tier, wait_for, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::Gateway;
use crate::run::network::{Network, signal, wait_for_leader};
use crate::run::{Rows as _, daemon, text};
use crate::small_disk::SmallDisk;

/// A route and a body.
type Request = (&'static str, Value);

pub(crate) fn puts(keys: &[&str]) -> Request {
    let operations = Vec::from_iter(keys.iter().map(|key| json!({"op": "put", "key": key, "value": "v"})));
    ("/v1/apply", json!({"operations": operations}))
}

pub(crate) fn payment(amount: usize) -> Request {
    let body = json!({"namespace": "cash", "asset": "EUR", "to": "client/savings", "amount": amount.to_string()});
    ("/v1/payments", body)
}

/// An application. It does not borrow the gateway, which can therefore be restarted meanwhile.
pub(crate) struct Caller(SocketAddr, String);

impl Caller {
    pub(crate) fn of(gateway: &Gateway) -> Self {
        Self(gateway.address, format!("Bearer {}", gateway.token))
    }

    /// Sends a request, with an idempotency key if there is one, and leaves the response unread.
    fn begin(&self, key: Option<&str>, (route, body): &Request) -> io::Result<Connection> {
        let mut headers = vec![("Authorization", &*self.1), ("Content-Type", "application/json")];
        headers.extend(key.map(|key| ("Idempotency-Key", key)));
        let mut connection = Connection::open(self.0)?;
        connection.send(&format!("POST {route}"), &headers, body.to_string().as_bytes());
        Ok(connection)
    }

    pub(crate) fn try_once(&self, key: &str, request: &Request) -> io::Result<Response> {
        self.begin(Some(key), request)?.response()
    }

    /// Repeats the request until it has an outcome.
    #[track_caller]
    pub(crate) fn send(&self, key: &str, request: &Request) -> Response {
        wait_for("the request has an outcome", || match self.try_once(key, request) {
            Ok(response) if !matches!(response.status, 409 | 503) && response.body.ends_with(b"}") => Ok(response),
            other => Err(other),
        })
    }
}

pub(crate) fn start(network: &Network, name: &str, args: &[&str]) -> (Gateway, Caller) {
    let gateway = Gateway::start(network.dir(), &network.path(name), args);
    let caller = Caller::of(&gateway);
    (gateway, caller)
}

fn add_token(network: &Network, gateway: &Gateway, key: &str, namespace: &str) -> Caller {
    let line = format!("gateway token add other --dir gateway --key {key} --access write --namespace {namespace}");
    let token = network.run_text(&line).expect(0).out;
    Caller(gateway.address, format!("Bearer {}", token.trim()))
}

/// How often a key of the ledger was written.
pub(crate) fn versions(network: &Network, key: &str) -> usize {
    network.ok(&format!("history {key} --limit 1000"))["entries"].rows().len()
}

fn signatures(gateway: &Gateway) -> usize {
    gateway.log().matches(" signed ").count()
}

pub(crate) fn bank(nodes: u32) -> Network {
    let network = Network::up(nodes);
    network.ok("namespace add cash --policy assets --writers everyone");
    for command in ["define EUR --decimals 0", "open client/savings --asset EUR"] {
        network.ok(&format!("asset {command} --namespace cash"));
    }
    network
}

fn savings(network: &Network) -> String {
    text(&network.ok("asset balance client/savings --asset EUR --namespace cash")["available"])
}

#[test]
fn repeats_get_the_first_outcome_also_concurrently_and_after_a_kill() {
    let network = Network::up(1);
    let (mut gateway, caller) = start(&network, "gateway", &[]);
    let put = puts(&["a"]);
    let responses = thread::scope(|scope| {
        let threads = [(); 16].map(|()| scope.spawn(|| caller.send("k", &put)));
        threads.map(|thread| thread.join().unwrap())
    });
    let first = responses[0].expect(200);
    assert!(responses.iter().all(|response| response.json() == first));
    let replays = responses.iter().filter_map(|response| response.header("idempotent-replayed"));
    assert_eq!(replays.count(), 15);

    let operations = json!([{"op": "require", "key": "b", "present": true}, {"op": "delete", "key": "a"}]);
    let conditional = ("/v1/apply", json!({"operations": operations}));
    let refusal = caller.send("refused", &conditional).expect(422);
    gateway.kill();
    network.ok("tx put b v");
    gateway.restart();
    assert_eq!(caller.send("refused", &conditional).expect(422), refusal);
    assert_eq!(caller.send("\"k\"", &put).expect(200), first);
    let reused = |key, request| caller.send(key, request).expect(422)["first_outcome"].clone();
    let outcomes = [reused("k", &conditional), reused("refused", &put)];
    assert_eq!((&outcomes[0]["status"], &outcomes[0]["id"]), (&first["status"], &first["id"]));
    assert_eq!((&outcomes[1]["status"], &outcomes[1]["code"]), (&json!("refused"), &refusal["code"]));
    caller.send("k", &conditional).refused(422, "idempotency_key_reused");
    caller.send("\"k", &put).expect(400);
    assert_eq!((versions(&network, "a"), signatures(&gateway)), (1, 2));

    // Keys belong to the caller's name, and a stored outcome is subject to the caller's present scope.
    let other = |namespace| add_token(&network, &gateway, "client.key", namespace);
    let second = other("default").send("k", &put).expect(200);
    assert_ne!(second, first);
    for (namespace, status) in [("elsewhere", 403), ("default", 200)] {
        network.run_text("gateway token revoke other --dir gateway").expect(0);
        assert_eq!(other(namespace).send("k", &put).expect(status) == second, status == 200);
    }

    let elsewhere = json!({"operations": [{"op": "delete", "namespace": "elsewhere", "key": "a"}]});
    let elsewhere = ("/v1/apply", elsewhere);
    let [denied, again] = [(); 2].map(|()| caller.send("denied", &elsewhere).expect(403));
    assert!(again == denied && text(&again["hint"]).contains("new Idempotency-Key"));
}

#[test]
fn a_payment_is_made_once_even_by_a_gateway_that_does_not_know_its_key() {
    let network = bank(1);
    let (_one, one) = start(&network, "one", &[]);
    let (_two, two) = start(&network, "two", &["--retention", "1s"]);
    let [first, again] = [&one, &two].map(|caller| caller.send("k", &payment(5)).expect(200));
    assert_eq!((&again["id"], &again["already"]), (&first["id"], &json!(true)));
    wait_until("the key has expired", || two.send("k", &payment(6)).expect(422)["code"] == "id_used");
    assert!(text(&two.send("k", &payment(6)).expect(422)["hint"]).contains("could pay twice"));
    assert_eq!(savings(&network), "5");
}

#[test]
fn a_refusal_before_signing_is_final_but_an_invalid_request_is_not() {
    let network = bank(1);
    let (_gateway, caller) = start(&network, "gateway", &[]);
    let open = json!({"op": "open", "namespace": "cash", "asset": "USD", "account": "client/savings"});
    let open = ("/v1/apply", json!({"operations": [open]}));
    let refusal = caller.send("open", &open).expect(422);
    assert_eq!((&refusal["code"], &refusal["id"]), (&json!("unknown_asset"), &Value::Null));
    network.ok("asset define USD --decimals 0 --namespace cash");
    assert_eq!(caller.send("open", &open).expect(422), refusal);

    caller.send("pay", &payment(0)).expect(400);
    caller.send("pay", &payment(1)).expect(200);
}

/// A node, and a gateway that has read all it needs to sign a put.
fn prepared(lifetime: &str, args: &[&str]) -> (Network, Process, Gateway, Caller) {
    let network = Network::created(1);
    let node = daemon::start(network.dir(), "node1");
    network.ok(&format!("parameter set max_lifetime {lifetime}"));
    let (gateway, caller) = start(&network, "gateway", args);
    caller.send("first", &puts(&["first"])).expect(200);
    (network, node, gateway, caller)
}

#[test]
fn every_write_is_logged_before_it_has_an_outcome() {
    let (_network, node, gateway, caller) = prepared("1h", &["--timeout", "10min"]);
    node.pause();
    let send = |key: Option<&str>| caller.begin(key, &puts(&["a"])).unwrap();
    let _burst = Vec::from_iter((0..64).map(|key: u8| send(Some(&key.to_string()))));
    wait_until("the burst is logged", || signatures(&gateway) == 65);
    let _without_key = send(None);
    wait_until("the write without a key is logged", || signatures(&gateway) == 66);
}

#[test]
fn a_write_outlives_its_caller() {
    let (network, node, gateway, caller) = prepared("1h", &[]);
    node.pause();
    let stream = caller.begin(Some("k"), &puts(&["a"])).unwrap();
    wait_until("the put is signed", || signatures(&gateway) == 2);
    drop(stream);
    let reused = caller.send("k", &puts(&["b"])).expect(422);
    assert_eq!(reused["first_outcome"]["status"], "unknown");
    assert!(gateway.log().contains(&text(&reused["first_outcome"]["id"])));
    // The node loses the transaction, so the gateway must send it again.
    node.kill();
    let _node = daemon::start(network.dir(), "node1");
    wait_until("the put is applied", || network.ok("scan a")["entries"] != json!([]));
}

#[test]
fn payments_and_puts_happen_once_while_the_gateway_and_the_leader_are_killed() {
    write_during_kills(&bank(3), by_tier(120, 1000));
}

fn write_during_kills(network: &Network, count: usize) {
    const CALLERS: usize = 8;
    let (mut gateway, caller) = start(network, "gateway", &[]);
    let next = AtomicUsize::new(1);
    let kills = AtomicUsize::new(0);
    // The ledger pays an id once whatever the gateway does, so only the puts test the store.
    let send = |number| {
        [("pay", payment(number)), ("put", puts(&["a"]))]
            .map(|(kind, request)| caller.send(&format!("{kind}-{number}"), &request).expect(200))
    };
    let work = || {
        let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        Vec::from_iter(numbers.take_while(|number| *number <= count).map(|number| {
            wait_until("the kills keep up", || number / 30 <= kills.load(Ordering::Relaxed));
            (number, send(number))
        }))
    };
    let outcomes = thread::scope(|scope| {
        let threads = [(); CALLERS].map(|()| scope.spawn(work));
        for round in 0..count / 30 {
            let [offset, victim] = random::bytes().unwrap().map(usize::from);
            let leader = (round == 1 || victim % 4 == 0).then(|| wait_for_leader(|| network.status()));
            kills.store(round, Ordering::Relaxed);
            let due = round * 30 + CALLERS + 2 + offset % 12;
            wait_until("the kill is due", || next.load(Ordering::Relaxed) >= due);
            leader.iter().for_each(|leader| signal(leader, Signal::KILL));
            if victim % 8 != 0 {
                gateway.kill();
                gateway.restart();
            }
            if let Some(leader) = leader {
                let is_stopped = |node: &Value| node["name"] == leader["name"] && node["pid"].is_null();
                wait_until("the leader has exited", || network.status().iter().any(is_stopped));
                network.ok(&format!("network start {}", text(&leader["name"])));
            }
        }
        kills.store(usize::MAX, Ordering::Relaxed);
        threads.map(|thread| thread.join().unwrap()).concat()
    });
    for (number, first) in outcomes {
        assert_eq!(first[0]["already"], false, "payment {number} was signed again after it was made");
        assert_eq!(send(number), first);
    }
    assert_eq!(savings(network), (count * (count + 1) / 2).to_string());
    let history = network.ok("history a --limit 1000");
    assert_eq!((versions(network, "a"), &history["next"]), (count, &Value::Null));
}

#[test]
fn a_write_that_never_arrived_is_sent_again_and_signed_again_only_after_its_expiry() {
    for (lifetime, wait_ms, signed_again) in [("1h", 0, false), ("10s", 5000, true)] {
        let (network, mut node, mut gateway, caller) = prepared(lifetime, &["--timeout", "3s"]);
        node.kill();
        caller.try_once("k", &puts(&["a"])).unwrap().expect(503);
        gateway.kill();
        let log = gateway.log();
        let expiry = wall().plus(wait_ms);
        assert!(signatures(&gateway) >= 2, "{log}");
        wait_until("the transaction has expired", || wall() >= expiry);
        node.restart();
        gateway.restart();
        let id = text(&caller.send("k", &puts(&["a"])).expect(200)["id"]);
        assert_eq!((log.contains(&id), versions(&network, "a")), (!signed_again, 1));
    }
}

#[test]
fn a_write_of_a_revoked_key_is_signed_again_with_the_callers_new_key() {
    let (network, mut node, mut gateway, _) = prepared("10s", &["--timeout", "3s"]);
    network.ok("key generate old.key");
    network.ok("member add old old.key --role writer");
    let caller = add_token(&network, &gateway, "old.key", "default");
    caller.send("first", &puts(&["first"])).expect(200);
    node.kill();
    caller.try_once("k", &puts(&["a"])).unwrap().expect(503);
    gateway.kill();
    node.restart();
    network.ok("member revoke old");
    gateway.restart();
    assert_eq!(caller.try_once("k", &puts(&["a"])).unwrap().expect(503)["code"], "outcome_unknown");
    network.run_text("gateway token revoke other --dir gateway").expect(0);
    add_token(&network, &gateway, "client.key", "default").send("k", &puts(&["a"])).expect(200);
    assert_eq!(versions(&network, "a"), 1);
}

#[test]
fn a_full_disk_stops_new_writes_until_space_is_freed() {
    let network = Network::up(1);
    let Some(disk) = SmallDisk::mount(network.path("gateway"), 100) else {
        return;
    };
    let (mut gateway, caller) = start(&network, "gateway", &[]);
    let put = ("/v1/apply", json!({"operations": [{"op": "put", "key": "a", "value": "v".repeat(200_000)}]}));
    let first = caller.send("0", &put).expect(200);
    fs::write(disk.0.join("ballast"), vec![1; 100 << 20]).unwrap_err();
    let send = |key: usize| caller.try_once(&key.to_string(), &put).unwrap();
    let refused = (1..500).find(|key| send(*key).status != 200).unwrap();
    assert_eq!(send(refused).expect(503)["code"], "store_unavailable");
    assert_eq!((send(0).expect(200), versions(&network, "a")), (first, refused));
    assert_eq!(gateway.get("/readyz").status, 503);

    fs::remove_file(disk.0.join("ballast")).unwrap();
    wait_until("the gateway is ready", || gateway.get("/readyz").status == 200);
    caller.send(&refused.to_string(), &put).expect(200);
    gateway.kill();
    gateway.restart();
    assert!((0..=refused).all(|key| send(key).status == 200));
    assert_eq!(versions(&network, "a"), refused + 1);
}

#[test]
fn payments_and_puts_happen_once_on_paxos() {
    let network = bank(3);
    network.down();
    network.ok(&format!("network up --detach --engine {}", quipu_testkit::engine("paxos")));
    write_during_kills(&network, 240);
    assert_eq!(wait_for_leader(|| network.status())["engine"], quipu_testkit::engine("paxos"));
}
