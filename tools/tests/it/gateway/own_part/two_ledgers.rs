//! Two ledgers on which a caller does the same, and its rivals do not. The caller tries every route of the gateway's
//! OpenAPI document, and must not be able to tell the ledgers apart.

use std::collections::BTreeMap;

use quipu_testkit::http::{Connection, Response};
use serde_json::{Value, json};

use super::{EURO, Market, pay, put};
use crate::run::{Rows as _, text};

/// It is in the data of rivals, and in no request.
const SECRET: &str = "secret";
/// The fields that differ between any two ledgers: positions in the chain, times, hashes and addresses.
const UNEQUAL: [&str; 17] = [
    "height",
    "position",
    "version",
    "time",
    "expires_at",
    "nonce",
    "merkle",
    "certified",
    "address",
    "urls",
    "url",
    "known_from",
    "request_id",
    "from_height",
    "since",
    "membership",
    "set_at",
];
/// The routes that describe the nodes and the blocks. Only their status and the absence of secrets are compared.
const ABOUT_NODES: [&str; 4] = ["/v1/status", "/v1/nodes", "/v1/blocks", "/v1/blocks/{block}"];

/// One of the two ledgers.
struct World {
    market: Market,
    /// The ids of its transactions, by what they are to the caller.
    ids: BTreeMap<&'static str, String>,
}

impl World {
    /// The first ledger has the rivals' records that the caller asks for. The second has others.
    fn build(is_first: bool) -> Self {
        let market = Market::start();
        let (rival, key, number) = if is_first { ("farm-b", "lot", 70) } else { ("farm", SECRET, 3) };
        let key = format!("{rival}/{key}");
        let data = json!({"price": number, "note": format!("{SECRET}{number}")});
        let id = if is_first { "invoice" } else { SECRET };
        let order = |name: &str, value: &Value| put("orders", name, value);
        let mut batch = vec![order(&key, &data), pay(rival, number, &format!("{SECRET}-in-batch"))];
        batch.extend((0..number).map(|index| order(&format!("{key}{index}"), &data)));
        batch.extend([order("farm-a/lot", &json!({"price": 10})), pay("farm-a", 30, "in-batch")]);
        let absent = json!({"op": "require", "namespace": "orders", "key": key, "absent": true});
        let reads_own = json!({"op": "require", "namespace": "orders", "key": "farm-a/lot", "present": true});
        let recall = put("recalls", "lot", &json!("recalled"));
        let transactions = [
            ("batch", "client", "batch", batch),
            ("single", "client", "single", vec![pay("farm-a", 5, "single")]),
            ("issue", "client", SECRET, vec![pay(rival, number, SECRET), pay("organisation:development", number, "o")]),
            ("rival's payment", rival, SECRET, vec![pay("client", 1, id)]),
            ("rival's put", rival, SECRET, vec![put("events", &key, &data), put("deeds", &key, &data), reads_own]),
            ("failed", rival, SECRET, vec![pay("farm-a", 1, SECRET), recall.clone(), absent]),
            ("recall", "client", "recall", vec![order(&key, &data), recall]),
        ];
        let ids = transactions.map(|(name, sender, memo, operations)| (name, market.apply(sender, memo, &operations)));
        market.network.ok_all(&[
            &format!("asset hold 1 --to farm-a --id held --deadline 2099-01-01T00:00:00Z {EURO}"),
            &format!("asset hold 1 --to client --id {id}-hold --deadline 1h {EURO} --key {rival}.key"),
            &format!("asset open {rival}/{id} {EURO} --key {rival}.key"),
        ]);
        let mut ids = BTreeMap::from(ids);
        ids.insert("own", text(&market.write(&[put("events", "farm-a/lot", &json!({}))]).expect(200)["id"]));
        ids.insert("absent", "0".repeat(64));
        // Every stream of the test ends with this transaction.
        let last = ["events", "orders", "recalls"].map(|namespace| put(namespace, "farm-a/end", &json!({})));
        market.apply("client", "end", &[&last[..], &[pay("farm-a", 1, "end")]].concat());
        market.apply("farm-b", "end", &[put("recalls", "end", &json!({}))]);
        Self { market, ids }
    }

    /// The answer to each request that the OpenAPI document describes. The reads are also made as a hosted member.
    fn answers(&mut self) -> BTreeMap<String, Value> {
        let document = self.market.gateway.get("/openapi.json").expect(200);
        let hosted = self.market.token("hosted --key host.key --member farm-a");
        let signed = self.market.gateway.token.clone();
        let mut answers = BTreeMap::new();
        // The writes come last, because the streams end before them.
        for (caller, token, methods) in [
            ("hosted ", hosted, &["get"][..]),
            ("", signed.clone(), &["get"]),
            ("", signed, &["put", "post", "delete"]),
        ] {
            self.market.gateway.token = token;
            for (route, item) in document["paths"].as_object().unwrap() {
                for method in methods.iter().filter(|method| !item[method].is_null()) {
                    for target in targets(route, &item[method]) {
                        for body in bodies(method, route) {
                            let answer = self.ask(&method.to_uppercase(), route, &target, &body);
                            answers.insert(format!("{caller}{method} {target} {body}"), answer);
                        }
                    }
                }
            }
        }
        answers
    }

    fn ask(&self, method: &str, route: &str, target: &str, body: &Value) -> Value {
        let target = self.ids.iter().fold(target.to_owned(), |it, (name, id)| it.replace(&format!("<{name}>"), id));
        let gateway = &self.market.gateway;
        let answer = if route == "/v1/events" {
            self.events(&target)
        } else if method == "GET" {
            let raw = gateway.send(method, &target, &[("Accept", "application/octet-stream")], b"");
            json!([view(&gateway.get(&target)), view(&raw)])
        } else {
            view(&gateway.send(method, &target, &[], body.to_string().as_bytes()))
        };
        assert!(!answer.to_string().contains(SECRET), "{method} {target} {body}: {answer}");
        if ABOUT_NODES.contains(&route) || !route.starts_with("/v1/") {
            return answer[0]["status"].clone();
        }
        answer
    }

    fn events(&self, target: &str) -> Value {
        let mut connection = Connection::open(self.market.gateway.address).unwrap();
        let bearer = format!("Bearer {}", self.market.gateway.token);
        let separator = if target.contains('?') { '&' } else { '?' };
        connection.send(&format!("GET {target}{separator}from=1"), &[("Authorization", &bearer)], b"");
        let status = connection.head().unwrap().status;
        // A stream that the caller must not get would not end.
        let is_foreign = ["farm-b", "development", "deeds", "deals", "quipu."].iter().any(|it| target.contains(it));
        if status != 200 || (is_foreign && target != "/v1/events?member=farm-b") {
            return json!({"status": status});
        }
        let mut events = Vec::new();
        while events.last().is_none_or(|last: &Value| last["memo"] != "end") {
            events.push(comparable(connection.events("transaction").next().unwrap().data));
        }
        json!({"status": status, "events": events})
    }
}

/// What a parameter can name: something of the caller, of a rival, and of nobody.
fn values(route: &str, name: &str) -> &'static [&'static str] {
    match (route, name) {
        ("/v1/transactions/{id}" | "/v1/transactions/{id}/receipt" | "/v1/transactions/{id}/sender", "id") => &[
            "<own>",
            "<batch>",
            "<single>",
            "<issue>",
            "<rival's payment>",
            "<rival's put>",
            "<failed>",
            "<recall>",
            "<absent>",
        ],
        ("/v1/intents/{id}", "id") => &["<absent>"],
        // Each value must select the last transaction, which ends the stream.
        ("/v1/events", "member") => &["client", "farm-b"],
        ("/v1/events", "status") => &["applied"],
        ("/v1/events", "asset") => &["EUR"],
        ("/v1/events", "from") => &[],
        (_, "namespace") => &["events", "orders", "cash", "cash.balance", "recalls", "deeds", "deals", "quipu.system"],
        (_, "key" | "exact_key" | "prefix" | "end") => &["farm-a%2Flot", "farm-b%2Flot", "farm", "lot"],
        (_, "account" | "owner" | "member" | "name") => {
            &["farm-a", "member:farm-a", "farm-b", "farm-b%2Finvoice", "organisation:development"]
        }
        (_, "asset") => &["EUR", "USD"],
        (_, "id") => &["invoice", "single"],
        (_, "block") => &["0", "20"],
        (_, "reverse" | "newest" | "members" | "precheck") => &["true"],
        (_, "limit") => &["1"],
        (_, "only") => &["transactions"],
        (_, "status") => &["applied", "failed"],
        (_, "consistency") => &["local"],
        (_, "at" | "until") => &["2100-01-01"],
        (_, "since") => &["2000-01-01"],
        // These name no record. Another test forges cursors.
        (
            _,
            "after" | "before" | "wait" | "timeout" | "max_age" | "shard" | "readers" | "buckets" | "time" | "from"
            | "kind",
        ) => &[],
        _ => panic!("{route} has the new parameter {name}; say here what it can name"),
    }
}

/// The route with each combination of its path's parameters, without a query and with each single parameter.
fn targets(route: &str, operation: &Value) -> Vec<String> {
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    let named = |place| Vec::from_iter(parameters.clone().filter(|it| it["in"] == place).map(|it| text(&it["name"])));
    let mut paths = vec![route.to_owned()];
    for name in named("path") {
        let filled = |path: &String| {
            Vec::from_iter(values(route, &name).iter().map(|it| path.replace(&format!("{{{name}}}"), it)))
        };
        paths = paths.iter().flat_map(filled).collect();
    }
    if route == "/v1/events" {
        paths.extend(values(route, "namespace").iter().map(|namespace| format!("{route}?namespace={namespace}")));
    }
    let mut targets = paths.clone();
    // The other namespaces are refused or whole, whatever the query is.
    let is_varied = |path: &&String| {
        !["USD", "/deeds", "/deals", "/quipu.system", "/cash.balance", "/events/"].iter().any(|it| path.contains(it))
    };
    for (path, name) in
        paths.iter().filter(is_varied).flat_map(|path| named("query").into_iter().map(move |it| (path, it)))
    {
        let path = match path.rsplit_once('/') {
            Some((folder, _)) if name == "exact_key" => format!("{folder}/-"),
            _ => path.clone(),
        };
        let separator = if path.contains('?') { '&' } else { '?' };
        targets.extend(values(route, &name).iter().map(|value| format!("{path}{separator}{name}={value}")));
    }
    targets.sort();
    targets.dedup();
    targets
}

fn bodies(method: &str, route: &str) -> Vec<Value> {
    let instruction = |fields: Value| {
        let mut instruction = json!({"namespace": "cash", "asset": "EUR"});
        instruction.as_object_mut().unwrap().extend(fields.as_object().cloned().unwrap());
        instruction
    };
    let payment = |from, amount| instruction(json!({"from": from, "to": "client", "amount": amount, "id": from}));
    match (method, route) {
        ("get" | "delete", _) => vec![Value::Null],
        ("put", _) => vec![json!({"value": "{}"})],
        ("post", "/v1/payments") => {
            vec![payment("farm-a", "1"), payment("farm-b", "50"), payment("organisation:development", "50")]
        }
        ("post", "/v1/apply") => {
            let require =
                |namespace, key| json!({"op": "require", "namespace": namespace, "key": key, "present": true});
            let priced = |key, order| put("events", key, &json!({"order": order, "price": 8}));
            let operations = [
                require("orders", "farm-a/lot"),
                require("orders", "farm-b/lot"),
                require("deeds.owner", "farm-b/lot"),
                json!({"op": "delete", "namespace": "events", "key": "farm-b/lot"}),
                json!({"op": "hand-over", "namespace": "deeds", "key": "farm-b/lot", "to": "farm-a"}),
                priced("farm-a/priced", "farm-a/lot"),
                priced("farm-a/guess", "farm-b/lot"),
                instruction(json!({"op": "void", "hold": "invoice-hold", "from": "farm-b"})),
                instruction(json!({"op": "refund", "original": "invoice", "owner": "farm-b"})),
                instruction(json!({"op": "draw", "from": "farm-b/invoice", "to": "farm-a", "amount": "1"})),
                instruction(json!({"op": "close", "account": "farm-b/invoice"})),
            ];
            operations.map(|operation| json!({"operations": [operation]})).into()
        }
        // Only a hosted member may use these, and another test has its bodies.
        ("post", "/v1/transactions" | "/v1/rules/try") => vec![json!({})],
        _ => panic!("{method} {route} is new; give it bodies that name the caller and a rival"),
    }
}

fn view(response: &Response) -> Value {
    let body = serde_json::from_slice(&response.body)
        .map_or_else(|_| response.text().contains(SECRET).then_some(SECRET).into(), comparable);
    json!({"status": response.status, "body": body})
}

/// `value` without what differs between any two ledgers.
fn comparable(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let kept = fields.into_iter().filter(|(name, _)| !UNEQUAL.contains(&name.as_str()));
            let field = |(name, value): (String, Value)| {
                let mut value = comparable(value);
                match (name.as_str(), &mut value) {
                    ("members", Value::Array(members)) => members.sort_by_key(Value::to_string),
                    // A cursor has a height and a position besides its key.
                    ("next", Value::String(cursor)) => {
                        *cursor = cursor.split(['-', '.']).filter(|it| it.len() > 4).collect();
                    }
                    _ => {}
                }
                (name, value)
            };
            Value::Object(kept.map(field).collect())
        }
        Value::Array(items) => items.into_iter().map(comparable).collect(),
        Value::String(text) => {
            let words = Vec::from_iter(text.split(' '));
            let is_hash = |word: &str| word.len() >= 64 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
            let previous = [""].into_iter().chain(words.iter().copied());
            let kept = words.iter().zip(previous).filter(|(word, previous)| !is_hash(word) && *previous != "block");
            Vec::from_iter(kept.map(|(word, _)| *word)).join(" ").into()
        }
        other => other,
    }
}

#[test]
fn no_route_tells_two_ledgers_apart_that_differ_only_in_what_rivals_do() {
    let [first, second] = std::thread::scope(|scope| {
        [true, false].map(|is_first| scope.spawn(move || World::build(is_first).answers())).map(|it| it.join().unwrap())
    });
    let differences = first.iter().filter(|(request, answer)| second[*request] != **answer);
    let differences =
        Vec::from_iter(differences.map(|(request, answer)| format!("{request}\n  {answer}\n  {}", second[request])));
    assert!(
        differences.is_empty(),
        "{} differences:\n{}",
        differences.len(),
        differences[..differences.len().min(12)].join("\n")
    );

    // A gateway that refused everything would pass so far.
    let status = |request: &str| first[request].get(0).unwrap_or(&first[request])["status"].as_u64().unwrap();
    for (expected, paths) in [
        (
            200,
            &[
                "state/orders",
                "history/orders/farm-a%2Flot",
                "assets/cash/EUR",
                "assets/cash/EUR/accounts",
                "rules/events",
            ][..],
        ),
        (200, &["assets/cash/EUR/accounts/farm-a/statement", "transactions/<batch>", "transactions/<single>/receipt"]),
        (
            403,
            &[
                "transactions/<batch>/receipt",
                "transactions/<failed>",
                "transactions/<rival's put>",
                "assets/cash/EUR/holds",
            ],
        ),
        (
            403,
            &["events?namespace=cash&account=farm-b", "events?namespace=cash&owner=farm-b", "events?namespace=deeds"],
        ),
        (403, &["state/deals/farm-a%2Flot", "state/deeds/farm-a%2Flot", "state/cash", "state/cash.balance"]),
        (404, &["shards/events"]),
    ] {
        paths.iter().for_each(|path| assert_eq!(status(&format!("get /v1/{path} null")), expected, "{path}"));
    }
    let memos = first["get /v1/events null"]["events"].rows().iter().map(|event| text(&event["memo"]));
    assert_eq!(Vec::from_iter(memos), ["", "batch", "single", "recall", "", "", "end"]);
    let writes = bodies("post", "/v1/apply").into_iter().map(|body| status(&format!("post /v1/apply {body}")));
    assert_eq!(Vec::from_iter(writes), [200, 403, 403, 403, 403, 200, 403, 403, 403, 403, 403]);
}
