//! Hosted members, which sign for themselves and reach the ledger only through a gateway.

use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use quipu_client::plan::parse_operation;
use quipu_ledger::operation::Namespace;
use quipu_ledger::transaction::SignedTransaction;
use quipu_testkit::http::{Connection, Response};
use serde_json::{Value, json};

use super::Gateway;
use crate::run::network::Network;
use crate::run::web::{self, compile_client, node_js_is_there, python_is_there};
use crate::run::{assert_has, text};

const RULES: &str = "[rule.listed]
on = ['create']
check = \"raw(new.list, new.product) != null\"
message = 'The product must be listed.'
";

/// The suppliers `farm-a` and `farm-b` each have a namespace of that name, and share `catalogue`.
struct Market {
    /// It has the token of `farm-a`.
    gateway: Gateway,
    network: Network,
}

fn put(namespace: &str, key: &str, value: &str) -> Value {
    json!({"op": "put", "namespace": namespace, "key": key, "value": value})
}

fn require(namespace: &str, key: &str) -> Value {
    json!({"op": "require", "namespace": namespace, "key": key, "present": true})
}

fn lot(namespace: &str, key: &str) -> Vec<Value> {
    vec![put(namespace, key, r#"{"list": "catalogue", "product": "apples"}"#), require("catalogue", "apples")]
}

fn sign(network: &Network, key: &str, operations: &[Value]) -> Vec<u8> {
    let default = Namespace::new("default").unwrap();
    let parse = |it: &Value| parse_operation(it.clone(), &default).unwrap().operation().unwrap().clone();
    quipu_client::transport::runtime().unwrap().block_on(async {
        let ledger = crate::load::ledger(network.dir(), &network.path(key), Duration::from_secs(60));
        let writer = ledger.writer().with_lifetime(Duration::from_secs(300));
        writer.sign(operations.iter().map(parse).collect()).unwrap().bytes().to_vec()
    })
}

/// Adds the hosted member `farm-a`, and saves what a gateway gives it for a put: `file`, and its sender proof beside it.
pub(crate) fn save_receipt(network: &Network, file: &str) {
    network.ok_all(&["key generate farm-a.key", "member add farm-a farm-a.key --role writer --role quipu.hosted"]);
    let grant = "--key client.key --member farm-a --own default --access write";
    let added = network.ok(&format!("gateway token add farm-a --dir gw {grant}"));
    let mut gateway = Gateway::start(network.dir(), &network.path("gw"), &[]);
    gateway.token = text(&added["token"]);
    let bytes = sign(network, "farm-a.key", &[put("default", "farm-a/lot", "1")]);
    let headers = [("Content-Type", "application/octet-stream")];
    let id = text(&gateway.send("POST", "/v1/transactions?wait=certified", &headers, &bytes).expect(200)["id"]);
    for (route, suffix) in [("receipt", ""), ("sender", ".sender")] {
        network.write(&format!("{file}{suffix}"), gateway.get(&format!("/v1/transactions/{id}/{route}")).body);
    }
}

impl Market {
    fn start(network: Network) -> Self {
        network.write("rules.toml", RULES);
        for name in ["host", "farm-a", "farm-b"] {
            network.ok_all(&[&format!("key generate {name}.key"), &format!("member add {name} {name}.key")]);
        }
        network.ok_all(&[
            "namespace add catalogue --writers everyone",
            "namespace add closed --writers member:client",
            "namespace add markers --writers member:client",
            "namespace add farm-a --writers member:farm-a",
            "namespace add farm-b --writers member:farm-b",
            "rules set rules.toml --namespace farm-a",
            "private init --namespace deals --identity our.age",
            "tx put apples 1 --namespace catalogue",
            "member set-roles farm-a quipu.hosted",
        ]);
        let grant = "--member farm-a --namespace farm-a,catalogue,closed,deals,markers --access write";
        let added = network.ok(&format!("gateway token add farm-a --dir gw --key host.key {grant}"));
        assert_has(&added["warnings"].to_string(), "upgrade it first");
        let mut gateway = Gateway::start(network.dir(), &network.path("gw"), &["--idempotency-namespace", "markers"]);
        gateway.token = text(&added["token"]);
        Self { gateway, network }
    }

    fn sign(&self, key: &str, operations: &[Value]) -> Vec<u8> {
        sign(&self.network, key, operations)
    }

    fn send(&self, bytes: &[u8]) -> Response {
        let headers = [("Content-Type", "application/octet-stream")];
        self.gateway.send("POST", "/v1/transactions?wait=certified", &headers, bytes)
    }

    /// Sends a transaction of `farm-b` to a node, and returns its id.
    fn write_as_rival(&self, operations: &[Value]) -> String {
        let node = text(&self.network.status()[0]["http"]).replace("http://", "");
        let headers = [("Content-Type", "application/octet-stream")];
        let bytes = self.sign("farm-b.key", operations);
        let sent = quipu_testkit::http::request(node, "POST /v1/transactions?wait=certified", &headers, &bytes);
        text(&sent.unwrap().expect(200)["id"])
    }

    fn watch(&self, query: &str) -> Connection {
        let bearer = format!("Bearer {}", self.gateway.token);
        let connection = Connection::open(self.gateway.address).unwrap();
        connection.subscribe(&format!("/v1/events?{query}"), &[("Authorization", &bearer)])
    }
}

#[test]
fn only_the_members_own_transactions_within_its_scope_reach_the_chain() {
    let market = Market::start(Network::up(1));
    let own = put("catalogue", "pears", "1");
    for (key, other, code) in [
        ("farm-b.key", own.clone(), "unknown_member"),
        ("host.key", own.clone(), "unknown_member"),
        ("farm-a.key", put("farm-b", "lot", "1"), "forbidden"),
        ("farm-a.key", require("farm-b", "lot"), "forbidden"),
        ("farm-a.key", require("quipu.system", "policy/farm-b"), "forbidden"),
        ("farm-a.key", require("quipu.system", "rules/farm-a"), "forbidden"),
        ("farm-a.key", put("quipu.system", "policy/farm-a", "1"), "forbidden"),
        ("farm-a.key", require("markers", "any"), "forbidden"),
        ("farm-a.key", put("deals", ".reader/development", "age1x"), "forbidden"),
        ("farm-a.key", put("closed", "lot", "1"), "not_permitted"),
    ] {
        market.send(&market.sign(key, &[own.clone(), other])).refused(403, code);
    }
    market.send(&market.sign("farm-a.key", &[put("deals", "price", "9")])).refused(422, "plain_value");
    let mut bytes = market.sign("farm-a.key", &[own]);
    *bytes.last_mut().unwrap() ^= 1;
    market.send(&bytes).refused(422, "bad_signature");
    market.send(b"short").expect(400);
    market.network.run("get pears --namespace catalogue").expect(4);

    let gateway = &market.gateway;
    gateway.post("/v1/apply", &json!({"operations": [put("catalogue", "pears", "1")]})).refused(403, "forbidden");
    for path in ["/metrics", "/v1/blocks/1", "/v1/state/quipu.system/policy%2Ffarm-b", "/v1/proof/catalogue/apples"] {
        gateway.get(path).refused(403, "forbidden");
    }
    gateway.get("/v1/state/quipu.system/policy%2Ffarm-a").refused(404, "not_found");
    gateway.get("/v1/blocks/0").expect(200);
}

#[test]
fn a_rivals_transaction_shows_only_if_it_has_written_in_the_scope() {
    let market = Market::start(Network::up(1));
    let hidden = [
        market.write_as_rival(&lot("farm-b", "lot")),
        market.write_as_rival(&[require("catalogue", "apples")]),
        market.write_as_rival(&[put("catalogue", "plums", "1"), require("catalogue", "absent")]),
    ];
    let shared = market.write_as_rival(&[put("catalogue", "pears", "1")]);
    let failed = market.send(&market.sign("farm-a.key", &[require("catalogue", "absent")])).expect(200);
    assert_eq!(failed["status"], "failed");
    let failed = text(&failed["id"]);
    for (ids, status) in [(&hidden[..], 403), (&[shared.clone(), failed.clone()][..], 200)] {
        for (id, route) in ids.iter().flat_map(|id| ["", "/receipt", "/sender"].map(|route| (id, route))) {
            for accept in ["application/json", "application/octet-stream"] {
                let answer =
                    market.gateway.send("GET", &format!("/v1/transactions/{id}{route}"), &[("Accept", accept)], b"");
                assert_eq!(answer.status, status, "{route}: {answer:?}");
            }
        }
    }
    let mut stream = market.watch("from=1&namespace=catalogue");
    let ids = stream.events("transaction").skip(1).take(2).map(|event| text(&event.data["id"]));
    assert_eq!(Vec::from_iter(ids), [shared, failed]);
}

#[test]
fn a_trial_does_not_show_what_a_rule_reads_outside_the_scope() {
    let market = Market::start(Network::up(1));
    market.write_as_rival(&[put("farm-b", "apples", "1")]);
    let sender = market.network.secret_key("farm-a.key").public().to_string();
    let trial = |list: &str, product: &str| {
        let value = json!({"list": list, "product": product}).to_string();
        let put = json!({"kind": "put", "namespace": "farm-a", "key": "lot", "value": value});
        market.gateway.post("/v1/rules/try", &json!({"sender": sender, "operations": [put]}))
    };
    assert_eq!(trial("catalogue", "apples").expect(200)["verdict"], "pass");
    assert_eq!(trial("catalogue", "plums").expect(200)["verdict"], "refused");
    assert_eq!(trial("farm-b", "apples").expect(403), trial("farm-b", "plums").expect(403));
    assert_has(&market.gateway.log(), "farm-b/plums");
    let foreign = json!({"kind": "delete", "namespace": "farm-b", "key": "apples"});
    let rival = market.network.secret_key("farm-b.key").public().to_string();
    for request in [
        json!({"sender": sender, "operations": [foreign]}),
        json!({"legs": [{"sender": sender, "operations": [foreign]}]}),
        json!({"sender": rival, "operations": [{"kind": "delete", "namespace": "catalogue", "key": "apples"}]}),
    ] {
        market.gateway.post("/v1/rules/try", &request).expect(403);
    }
}

#[test]
fn a_write_has_one_outcome_across_a_restart_and_a_rotation_and_a_revocation_locks_out() {
    let mut market = Market::start(Network::up(1));
    let [sent, unsent] = ["sent", "unsent"].map(|key| market.sign("farm-a.key", &lot("farm-a", key)));
    let outcome = |answer: Response| ["status", "height", "position"].map(|field| answer.expect(200)[field].clone());
    let first = outcome(market.send(&sent));
    assert_eq!(first[0], "applied");
    market.gateway.kill();
    market.network.ok_all(&[
        "organisation delegate development --rotate",
        "key generate next.key",
        "member rotate farm-a next.key --alone",
    ]);
    market.gateway.restart();
    assert_eq!(outcome(market.send(&sent)), first);
    market.send(&unsent).refused(403, "unknown_member");

    // An edit has given the new key, so only a sender proof names it.
    let id = text(&market.send(&market.sign("next.key", &lot("farm-a", "next"))).expect(200)["id"]);
    for (route, file) in [("receipt", "lot.receipt"), ("sender", "lot.receipt.sender")] {
        market.network.write(file, market.gateway.get(&format!("/v1/transactions/{id}/{route}")).body);
    }
    assert_has(
        &market.network.run_text("receipt verify lot.receipt --genesis genesis.toml").expect(0).out,
        "farm-a of development, who was given",
    );

    let mut stream = market.watch("namespace=farm-a");
    market.network.ok("member revoke farm-a --alone");
    market.gateway.get("/v1/state/farm-a/sent").refused(403, "unknown_member");
    assert_eq!((0..3).find_map(|_| stream.event().err()).map(|error| error.kind()), Some(ErrorKind::UnexpectedEof));
}

#[test]
fn revoking_the_key_that_connects_ends_relayed_writes() {
    let market = Market::start(Network::up(1));
    let write = || market.send(&market.sign("farm-a.key", &[put("catalogue", "apples", "2")]));
    market.gateway.get("/v1/state/catalogue/apples").expect(200);
    write().expect(200);
    market.network.ok("member revoke host");
    quipu_testkit::wait_until("writes are refused", || write().status != 200);
    write().refused(403, "unknown_member");
}

#[test]
fn bytes_per_day_limit_relayed_and_signed_writes() {
    let mut market = Market::start(Network::up(1));
    let bytes = market.sign("farm-a.key", &[put("catalogue", "pears", &"1".repeat(500))]);
    let grant = "--dir gw --namespace catalogue --access write --bytes-per-day 1000";
    let mut statuses = |caller: &str| {
        market.gateway.token = text(&market.network.ok(&format!("gateway token add {caller} {grant}"))["token"]);
        let write = || {
            if caller.contains("--member") {
                return market.send(&bytes);
            }
            market.gateway.post("/v1/apply", &json!({"operations": [put("catalogue", "pears", &"1".repeat(500))]}))
        };
        [write().status, write().status]
    };
    assert_eq!(statuses("relayed --key host.key --member farm-a"), [200, 429]);
    assert_eq!(statuses("signed --key client.key"), [200, 429]);
    assert_eq!(statuses("unprotected --key host.key --member farm-b"), [403, 429]);
    let log = market.gateway.log();
    let warnings = Vec::from_iter(log.lines().filter(|line| line.contains("lacks the role quipu.hosted")));
    assert!(matches!(warnings[..], [only] if only.contains("farm-b")), "{log}");
}

/// The URL of a server that passes for a node, and answers each submission with a problem, or with nothing if `status` is 0.
fn failing_node(network: String, status: u16, code: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten().map(BufReader::new) {
            let (status, kind, body) = match read_request(&mut stream) {
                Some((_, body)) if body.is_empty() => (200, "application/json", json!({"network": network})),
                Some(_) if status != 0 => (status, "application/problem+json", json!({"code": code})),
                _ => continue,
            };
            respond(stream.get_mut(), status, kind, body.to_string().as_bytes());
        }
    });
    url
}

#[test]
fn a_refusal_is_final_only_if_no_node_may_have_taken_the_transaction() {
    let mut market = Market::start(Network::up(1));
    let bytes = market.sign("farm-a.key", &lot("farm-a", "lot"));
    let id = text(&market.gateway.get("/v1/status").expect(200)["network"]);
    let node = |status, code| failing_node(id.clone(), status, code);
    let callers = std::fs::read_to_string(market.network.path("gw/gateway.toml")).unwrap();
    for (urls, status) in [
        (vec![node(503, "busy"), node(403, "unknown_member")], 403),
        (vec![node(503, "stopping"), node(403, "unknown_member")], 503),
        (vec![node(0, ""), node(403, "unknown_member")], 202),
        (vec![node(401, "unauthorized"), failing_node("another".to_owned(), 0, "")], 503),
    ] {
        market.gateway.kill();
        market.network.write("gw/gateway.toml", format!("{callers}\n[reads]\nurls = {}\n", json!(urls)));
        market.gateway.restart();
        market.send(&bytes).expect(status);
    }
}

/// The URL of a proxy for `gateway` that sends no transaction on. It reports each as applied, with the receipt of `other`.
fn inventing_host(gateway: &Gateway, other: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let address = gateway.address;
    let bearer = format!("Bearer {}", gateway.token);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten().map(BufReader::new) {
            let Some((line, body)) = read_request(&mut stream) else { continue };
            let line = match line.split('/').nth(3) {
                _ if line.starts_with("POST /v1/transactions") => format!("GET /v1/transactions/{other}"),
                Some(id) if line.starts_with("GET /v1/transactions/") => line.replace(&id[..64], &other),
                _ => line,
            };
            let headers = [("Authorization", bearer.as_str()), ("Content-Type", "application/json")];
            let sent = if line.starts_with("GET") { &[][..] } else { &body };
            let mut answer = quipu_testkit::http::request(address, &line, &headers, sent).unwrap();
            if let Ok(transaction) = SignedTransaction::decode(body) {
                answer.body = answer.text().replace(&other, &transaction.id().to_string()).into();
            }
            respond(stream.get_mut(), answer.status, answer.header("content-type").unwrap(), &answer.body);
        }
    });
    url
}

/// The method and the target of a request, and its body.
fn read_request(stream: &mut BufReader<TcpStream>) -> Option<(String, Vec<u8>)> {
    let head = Vec::from_iter(stream.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
    let length = head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    stream.read_exact(&mut body).ok()?;
    Some((head.first()?.rsplit_once(' ')?.0.to_owned(), body))
}

fn respond(stream: &mut TcpStream, status: u16, kind: &str, body: &[u8]) {
    let length = body.len();
    let head = format!("HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Type: {kind}\r\nContent-Length: {length}");
    stream.write_all(&[head.as_bytes(), b"\r\n\r\n", body].concat()).unwrap();
}

const PYTHON: &str = r#"
import sys, quipu
url, token, folder, liar = sys.argv[1:]
client = quipu.Client(url, key=quipu.read_key(f"{folder}/farm-a.key"), token=token, genesis=f"{folder}/genesis.toml")
value = '{"list": "catalogue", "product": "apples"}'
done = client.submit(quipu.put("python", value, "farm-a"), wait="certified", precheck=True)
assert done["certified"] and client.get("python", "farm-a")["value"] == value

deceived = quipu.Client(liar, key=client.key, token=token, genesis=f"{folder}/genesis.toml")
assert deceived.submit(quipu.put("lost", "1", "catalogue"))["status"] == "applied"
try:
    deceived.submit(quipu.put("lost", "1", "catalogue"), wait="certified")
    sys.exit("an invented success has passed")
except quipu.Error as error:
    assert "receipt" in str(error), repr(error)
"#;

const JAVASCRIPT: &str = r#"
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import * as quipu from "./dist/index.js";
const [url, token, folder, liar] = process.argv.slice(1);
const [key, genesis] = ["farm-a.key", "genesis.toml"].map((name) => readFileSync(`${folder}/${name}`, "utf8"));
const client = new quipu.Client(url, { key: quipu.readKey(key), token, genesis });
const value = '{"list": "catalogue", "product": "apples"}';
const done = await client.submit(quipu.put("js", value, "farm-a"), { wait: "certified", precheck: true });
assert(done.certified);
assert.equal((await client.get("js", { namespace: "farm-a" })).value, value);

const deceived = new quipu.Client(liar, { key: quipu.readKey(key), token, genesis });
assert.equal((await deceived.submit(quipu.put("lost", "1", "catalogue"))).status, "applied");
await assert.rejects(deceived.submit(quipu.put("lost", "1", "catalogue"), { wait: "certified" }), /receipt/);
"#;

#[test]
fn both_clients_write_under_a_rule_that_reads_and_refuse_an_invented_success() {
    let market = Market::start(Network::up(1));
    let url = market.gateway.url();
    let liar = inventing_host(&market.gateway, market.write_as_rival(&[put("catalogue", "pears", "1")]));
    let arguments = [&url, &market.gateway.token, market.network.dir().to_str().unwrap(), &liar];
    if python_is_there() {
        web::run("clients/python", &[&["python3", "-B", "-c", PYTHON][..], &arguments].concat(), &[]);
    }
    if node_js_is_there("clients/typescript") {
        compile_client();
        let node = ["node", "--input-type=module", "-e", JAVASCRIPT];
        web::run("clients/typescript", &[&node[..], &arguments].concat(), &[]);
    }
}

#[test]
fn a_plain_write_has_the_nodes_answer_and_needs_no_request_to_its_http_api() {
    let mut market = Market::start(Network::up(1));
    let send = |market: &Market, query: &str, bytes: &[u8]| {
        let headers = [("Content-Type", "application/octet-stream")];
        market.gateway.send("POST", &format!("/v1/transactions{query}"), &headers, bytes)
    };
    for operations in [lot("farm-a", "lot"), lot("farm-a", "undeclared")[..1].to_vec()] {
        let bytes = market.sign("farm-a.key", &operations);
        let [mut plain, certified] = ["", "?wait=certified"].map(|query| send(&market, query, &bytes).expect(200));
        plain["certified"] = true.into();
        assert_eq!(plain, certified);
    }
    let bytes = market.sign("farm-a.key", &lot("farm-a", "other"));
    send(&market, "?timeout=31", &bytes).expect(400);
    send(&market, "", &market.sign("farm-a.key", &[put("closed", "lot", "1")])).refused(403, "not_permitted");

    let id = text(&market.gateway.get("/v1/status").expect(200)["network"]);
    let callers = market.network.read_text("gw/gateway.toml");
    let urls = json!([failing_node(id, 429, "too_many_requests")]);
    market.gateway.kill();
    market.network.write("gw/gateway.toml", format!("{callers}\n[reads]\nurls = {urls}\n"));
    market.gateway.restart();
    assert_eq!(send(&market, "?wait=committed&timeout=30", &bytes).expect(200)["status"], "applied");
}
