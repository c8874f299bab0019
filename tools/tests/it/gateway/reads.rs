//! Reads and events through the gateway: the fixture, and the comparison with a node's answers.

mod credentials;
mod failover;
mod full_tier;
mod isolation;
mod rivals;
mod sharded;

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quipu_testkit::http::{self, Connection, Response};
use serde_json::{Value, json};

use super::Gateway;
use crate::run::network::Network;
use crate::run::text;

const RAW: (&str, &str) = ("Accept", "application/octet-stream");
const PATIENCE: Duration = Duration::from_secs(120);

/// A gateway or a node, and the token for it.
struct Api {
    address: SocketAddr,
    authorization: String,
}

impl Api {
    fn new(address: SocketAddr, token: &str) -> Self {
        let authorization = format!("Bearer {}", token.trim());
        Self { address, authorization }
    }

    fn of(gateway: &Gateway) -> Self {
        Self::new(gateway.address, &gateway.token)
    }

    fn node(status: &Value) -> Self {
        Self::new(text(&status["http"]).trim_start_matches("http://").parse().unwrap(), "none")
    }

    /// Adds the token `limited`, which may read `namespaces`.
    fn limited(network: &Network, gateway: &Gateway, namespaces: &str) -> Self {
        let add =
            format!("gateway token add limited --dir gateway --key client.key --access read --namespace {namespaces}");
        Self::new(gateway.address, &text(&network.ok(&add)["token"]))
    }

    fn get(&self, path: &str, headers: &[(&str, &str)]) -> Response {
        let headers = [headers, &[("Authorization", &self.authorization)]].concat();
        http::request(self.address, &format!("GET {path}"), &headers, b"").unwrap()
    }

    #[track_caller]
    fn ok(&self, path: &str) -> Value {
        let response = self.get(path, &[]);
        assert_eq!(response.status, 200, "{path}: {}", response.json());
        response.json()
    }

    fn watch(&self, query: &str, last_id: &str) -> Events {
        let headers = [("Authorization", &*self.authorization), ("Last-Event-ID", last_id)];
        let connection = Connection::open(self.address).unwrap();
        Events(connection.subscribe(&format!("/v1/events?{query}"), &headers))
    }
}

/// The id and the data of each event that has data.
struct Events(Connection);

impl Iterator for Events {
    type Item = (String, Value);

    fn next(&mut self) -> Option<Self::Item> {
        let started = Instant::now();
        loop {
            assert!(started.elapsed() < PATIENCE, "the stream has only keep-alives");
            match self.0.event() {
                Ok(event) if event.data.is_null() => {}
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return None,
                event => return Some(event.map(|event| (event.id, event.data)).unwrap()),
            }
        }
    }
}

fn start(network: &Network, config: &str) -> Gateway {
    fs::create_dir_all(network.path("gateway")).unwrap();
    network.write("gateway/gateway.toml", config);
    Gateway::start(network.dir(), &network.path("gateway"), &[])
}

fn put(namespace: &str, key: &str, value: &str) -> Value {
    json!({"op": "put", "namespace": namespace, "key": key, "value": value})
}

#[track_caller]
fn apply(gateway: &Gateway, operations: &[Value]) -> Value {
    gateway.post("/v1/apply", &json!({"operations": operations})).expect(200)
}

/// A network with something to find under most routes, and the outcome of its last transaction, a certified payment.
fn populated() -> (Network, Gateway, Value) {
    let network = Network::up(1);
    network.ok_all(&[
        "namespace add cash --policy assets --writers everyone",
        "namespace add land --policy owned --writers everyone",
        "tx put key value",
        "tx put key value --namespace land",
        "tx put --hex ff2f5c2b00 ff00",
        "asset define EUR --decimals 2 --namespace cash",
        "asset open client/shop --asset EUR --namespace cash",
    ]);
    let gateway = start(&network, "");
    let issue = json!({"op": "issue", "namespace": "cash", "asset": "EUR", "amount": "1000000", "to": "client/shop", "id": "first"});
    let paid = apply(&gateway, &[issue]);
    network.ok(&format!("receipt get {} --out paid.receipt", text(&paid["id"])));
    (network, gateway, paid)
}

/// The paths of the GET routes that `api` describes.
fn routes(api: &Api) -> BTreeSet<String> {
    let document = api.ok("/openapi.json");
    let paths = document["paths"].as_object().unwrap().iter();
    let reads = paths.filter(|(path, item)| path.starts_with("/v1/") && item.get("get").is_some());
    reads
        .map(|(path, _)| path.clone())
        .filter(|path| path != "/v1/rules/try" && !path.starts_with("/v1/private/"))
        .collect()
}

/// A request for `route` with the names of [`populated`], and with the transaction and the block of `outcome`.
fn fill(route: &str, namespace: &str, outcome: &Value) -> String {
    let id = text(&outcome["id"]);
    let query = match route {
        "/v1/transactions" => format!("?prefix={id}"),
        "/v1/assets" => "?name=EUR".to_owned(),
        _ => String::new(),
    };
    let names = [
        ("{namespace}", namespace),
        ("{key}", "key"),
        ("{asset}", "EUR"),
        ("{account}", "client%2Fshop"),
        ("{owner}/{id}", "client/first"),
        ("{id}", &id),
        ("{block}", &text(&outcome["height"])),
    ];
    names.iter().fold(route.to_owned(), |path, (name, value)| path.replace(name, value)) + &query
}

#[test]
fn every_read_has_the_nodes_answer() {
    quipu_testkit::needs_quiet("it expects two answers to have the same height");
    let (network, gateway, paid) = populated();
    let api = Api::of(&gateway);
    let node = Api::node(&network.status()[0]);
    let mut described = routes(&api);
    assert!(described.remove("/v1/transactions/{id}/sender"));
    assert_eq!(described, routes(&node));
    described.remove("/v1/events");
    // These two show the free disk space, which keeps changing.
    for (route, name) in [("/v1/status", "/name"), ("/v1/nodes", "/nodes/0/name")] {
        described.remove(route);
        assert_eq!(api.ok(route).pointer(name).unwrap(), "node1");
    }
    let paths = described.iter().flat_map(|route| ["default", "cash", "land"].map(|name| fill(route, name, &paid)));
    let mut paths: BTreeSet<String> = paths.collect();
    let cursor = format!("?after={}", text(&api.ok("/v1/state/default?limit=1")["next"]));
    let rests = ["/%ff%2F%5C+%00", "/%ff/\\+%00", "?prefix=%ff&reverse=true", "?limit=0", "?at=1&at=2", "?x", &cursor];
    paths.extend(rests.map(|rest| format!("/v1/state/default{rest}")));
    for path in &paths {
        for headers in [&[][..], &[RAW]] {
            let read = |api: &Api| {
                let response = api.get(path, headers);
                let headers =
                    ["content-type", "quipu-height", "quipu-version", "cache-control", "x-content-type-options"]
                        .map(|name| response.header(name));
                format!("{} {headers:?} {}", response.status, response.body.escape_ascii())
            };
            // The node may add an empty block in between.
            let before = read(&node);
            let forwarded = read(&api);
            let after = read(&node);
            assert!(forwarded == before || forwarded == after, "{path}:\n{forwarded}\n{after}");
        }
    }
    let events = Vec::from_iter(node.watch("from=1", "").take(12));
    assert_eq!(Vec::from_iter(api.watch("from=1", "").take(12)), events);
    for pair in events.windows(2) {
        assert_eq!(api.watch("from=1", &pair[0].0).next().unwrap(), pair[1]);
    }
    for id in ["99999".to_owned(), format!("1@{}", "0".repeat(64))] {
        api.get("/v1/events", &[("Last-Event-ID", id.as_str())]).refused(404, "unknown_cursor");
    }
}
