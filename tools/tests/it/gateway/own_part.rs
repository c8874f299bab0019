//! Callers that have only their own part of the namespaces that they share with rivals.

mod two_ledgers;

use std::io::ErrorKind;
use std::time::Instant;

use quipu_testkit::http::{Connection, Response};
use quipu_testkit::wait_until;
use serde_json::{Value, json};

use super::Gateway;
use crate::run::network::Network;
use crate::run::web::{self, compile_client, node_js_is_there, python_is_there};
use crate::run::{Rows as _, assert_has, text};

const EURO: &str = "--asset EUR --namespace cash";
const SCOPE: &str = "--own events,orders,cash,deeds,deals,markers,quipu.system --namespace recalls --access write";
const RULES: &str = r#"
[rule.own]
check = "sender.member == 'client' || key.split('/')[0] == sender.member"
message = "Write only under your own name."

[rule.price]
on = ["create"]
check = "!has(new.order) || new.price <= get('orders', new.order).price"
message = "The price exceeds the order's."
"#;

/// The buyer `client`, which also issues the money, and three suppliers.
struct Market {
    /// It has the token of `farm-a`, whose key it holds.
    gateway: Gateway,
    network: Network,
}

fn put(namespace: &str, key: &str, value: &Value) -> Value {
    json!({"op": "put", "namespace": namespace, "key": key, "value": value.to_string()})
}

fn pay(to: &str, amount: u32, id: &str) -> Value {
    json!({"op": "transfer", "namespace": "cash", "asset": "EUR", "to": to, "amount": amount.to_string(), "id": id})
}

impl Market {
    fn start() -> Self {
        Self::on(Network::up(1))
    }

    fn on(network: Network) -> Self {
        network.write("rules.toml", RULES);
        for name in ["host", "farm-a", "farm-b", "farm"] {
            network.ok_all(&[&format!("key generate {name}.key"), &format!("member add {name} {name}.key")]);
        }
        network.ok_all(&[
            "namespace add events --writers everyone",
            "namespace add orders --writers member:client",
            "namespace add recalls --writers everyone",
            "namespace add markers --writers member:client,member:farm-a",
            "namespace add cash --policy assets --writers everyone",
            "namespace add deeds --policy owned --writers everyone",
            "private init --namespace deals --identity our.age",
            "rules set rules.toml --namespace events",
            "asset define EUR --decimals 0 --namespace cash",
            &format!("asset open organisation:development {EURO}"),
        ]);
        for name in ["farm-a", "farm-b", "farm"] {
            network.ok(&format!("asset open {EURO} --id open --key {name}.key"));
        }
        let added = network.ok(&format!("gateway token add farm-a --dir gw --key farm-a.key {SCOPE}"));
        assert_has(&added["warnings"].to_string(), "upgrade it first");
        let mut gateway = Gateway::start(network.dir(), &network.path("gw"), &["--idempotency-namespace", "markers"]);
        gateway.token = text(&added["token"]);
        Self { gateway, network }
    }

    fn token(&self, line: &str) -> String {
        text(&self.network.ok(&format!("gateway token add {line} --dir gw {SCOPE}"))["token"])
    }

    /// Sends a transaction to the node, and returns its id whatever its outcome.
    fn apply(&self, sender: &str, memo: &str, operations: &[Value]) -> String {
        self.network.write("operations.json", json!(operations).to_string());
        let line = format!("tx apply operations.json --key {sender}.key --memo {memo} --wait certified");
        text(&self.network.run(&line).json()["id"])
    }

    fn write(&self, operations: &[Value]) -> Response {
        self.gateway.post("/v1/apply", &json!({"operations": operations}))
    }

    /// The field `name` of all items of a list, and the cursors of its pages.
    fn pages(&self, path: &str, list: &str, name: &str) -> (Vec<String>, Vec<String>) {
        let mut items = Vec::new();
        let mut cursors = Vec::<String>::new();
        loop {
            let after = cursors.last().map(|cursor| format!("&after={cursor}")).unwrap_or_default();
            let page = self.gateway.get(&format!("{path}{after}")).expect(200);
            items.extend(page[list].rows().iter().map(|item| text(&item[name])));
            match page["next"].as_str() {
                Some(next) => cursors.push(next.to_owned()),
                None => return (items, cursors),
            }
        }
    }

    fn watch(&self, query: &str) -> Connection {
        let bearer = format!("Bearer {}", self.gateway.token);
        let connection = Connection::open(self.gateway.address).unwrap();
        connection.subscribe(&format!("/v1/events?{query}"), &[("Authorization", &bearer)])
    }
}

#[test]
fn lists_are_complete_among_many_foreign_records_and_no_cursor_leaves_the_part() {
    let mut market = Market::start();
    let own = ["farm-a/1", "farm-a/2", "farm-a/3"];
    for prefix in ["farm/a/", "farm-a.", "farm-a0"] {
        let foreign = (0..500).map(|number| put("orders", &format!("{prefix}{number}"), &json!(1)));
        market.apply("client", "-", &Vec::from_iter(foreign.chain(own.map(|key| put("orders", key, &json!(1))))));
    }
    for rival in ["farm", "farm-b"] {
        let open =
            |label| json!({"op": "open", "namespace": "cash", "asset": "EUR", "account": format!("{rival}/{label}")});
        market.apply(rival, "-", &Vec::from_iter((0..600).map(open)));
    }
    let open = json!({"op": "open", "namespace": "cash", "asset": "EUR", "account": "farm-a/till"});
    market.write(&[open]).expect(200);

    for query in ["", "&prefix=farm", "&prefix=farm-a%2F", "&end=z"] {
        let (keys, cursors) = market.pages(&format!("/v1/state/orders?limit=1{query}"), "entries", "key");
        assert_eq!(keys, own);
        assert!(cursors.iter().all(|cursor| cursor.contains(&hex::encode("farm-a/"))), "{cursors:?}");
    }
    let (_, cursors) = market.pages("/v1/state/orders?limit=1", "entries", "key");
    for (foreign, reverse) in [("a", false), ("z", true)] {
        let cursor = cursors[0].replace(&hex::encode(own[0]), &hex::encode(foreign));
        let page = market.gateway.get(&format!("/v1/state/orders?after={cursor}&reverse={reverse}")).expect(200);
        assert_eq!(page["entries"].rows().len(), own.len(), "{page}");
    }
    let (accounts, _) = market.pages("/v1/assets/cash/EUR/accounts?limit=1", "accounts", "account");
    assert_eq!(accounts, ["farm-a", "farm-a/till"]);
    // The caller's own operations come after the first 500.
    let history = market.gateway.get("/v1/history/orders/farm-a%2F1").expect(200);
    let entry = &history["entries"][0];
    assert_eq!(Vec::from_iter(entry["operations"].rows().iter().map(|it| text(&it["key"]))), own);
    assert_eq!(entry["operation_count"], "3");

    for path in [
        "/v1/state/orders?prefix=farm-a%2F&prefix=farm%2F",
        "/v1/state/orders?prefix=farm-a%2F&pr%65fix=farm%2F",
        "/v1/state/orders/-?exact_key=farm-a%2F1&exact_key=farm%2Fa%2F1",
        "/v1/state/orders/farm-a/../farm/a/1",
        "/v1/state/orders/farm-a%2F..%2Ffarm%2Fa%2F1",
        "/v1/assets/cash/EUR/accounts?owner=farm-a&owner=farm",
    ] {
        market.gateway.get(path).expect(400);
    }
    for path in ["/v1/assets/cash/EUR%2Faccounts%2Ffarm", "/v1/state/orders/farm-a.1", "/metrics"] {
        market.gateway.get(path).refused(403, "forbidden");
    }
    market.gateway.token = market.token("farm --key farm.key");
    market.gateway.get("/v1/state/orders/farm-a%2F1").refused(403, "forbidden");
    market.gateway.get("/v1/assets/cash/EUR/accounts?owner=farm%2Fa").refused(403, "forbidden");
}

#[test]
fn an_organisation_with_the_members_name_is_foreign() {
    let market = Market::start();
    market.network.ok_all(&[
        "key generate other.key",
        "key generate clerk.key",
        "genesis organisation farm-a --administrator other.key --member clerk=clerk.key --out farm-a.toml",
        "organisation add farm-a.toml --approvals 1",
        &format!("asset open organisation:farm-a {EURO} --key clerk.key"),
    ]);
    market.apply("client", "-", &[pay("organisation:farm-a", 70, "a"), pay("member:farm-a", 5, "b")]);
    market
        .network
        .ok(&format!("asset transfer 1 --from organisation:farm-a --to farm --id one {EURO} --key clerk.key"));
    assert_eq!(market.gateway.get("/v1/assets/cash/EUR/accounts/farm-a").expect(200)["available"], "5");
    market.gateway.get("/v1/assets/cash/EUR/accounts/organisation:farm-a").refused(403, "forbidden");
    market.gateway.get("/v1/instructions/cash/farm-a/one").refused(404, "not_found");
    // Other callers are told that the organisation has used this id.
    let payment =
        json!({"namespace": "cash", "asset": "EUR", "from": "farm-a", "to": "farm", "amount": "1", "id": "one"});
    market.gateway.post("/v1/payments", &payment).expect(200);
}

#[test]
fn a_part_follows_its_member_across_a_rotation_and_a_stream_ends_with_its_scope() {
    let market = Market::start();
    market.apply("client", "-", &[put("orders", "farm-a/1", &json!({"price": 10}))]);
    let delivery = |key, price| [put("events", key, &json!({"order": "farm-a/1", "price": price}))];
    let headers = [("Idempotency-Key", "first")];
    let body = json!({"operations": delivery("farm-a/1", 10)}).to_string();
    let id = text(&market.gateway.send("POST", "/v1/apply", &headers, body.as_bytes()).expect(200)["id"]);
    // The marker of the idempotency key does not count as foreign.
    assert_eq!(market.gateway.get(&format!("/v1/transactions/{id}/receipt")).status, 200);
    assert_eq!(market.write(&delivery("farm-a/2", 11)).expect(422)["rule"]["name"], "price");

    market.network.ok_all(&["key generate next.key", "member rotate farm-a next.key"]);
    market.gateway.get("/v1/state/events/farm-a%2F1").refused(403, "unknown_member");
    market.write(&delivery("farm-a/2", 9)).refused(403, "unknown_member");
    market.network.copy("next.key", "farm-a.key");
    market.write(&delivery("farm-a/1", 9)).expect(200);
    assert_eq!(market.gateway.get("/v1/history/events/farm-a%2F1").expect(200)["entries"].rows().len(), 2);

    let mut stream = market.watch("namespace=recalls");
    let callers = market.network.read_text("gw/gateway.toml");
    let narrower = callers.replace(r#"namespaces = ["recalls"]"#, "").replace(r#"own = ["#, r#"own = ["recalls", "#);
    market.network.write("gw/gateway.toml", narrower);
    market.apply("client", "-", &[put("recalls", "lot", &json!(1))]);
    let events = Vec::from_iter(std::iter::from_fn(|| match stream.event() {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => None,
        event => Some(event.unwrap().name),
    }));
    assert!(!events.contains(&"transaction".to_owned()), "{events:?}");
    market.gateway.get("/v1/state/recalls/lot").refused(403, "forbidden");
}

#[test]
fn a_token_cannot_have_a_namespace_both_whole_and_in_part() {
    let network = Network::none();
    network.ok("key generate farm.key");
    let add =
        |scope| network.run_text(&format!("gateway token add farm --dir gw --key farm.key --access read {scope}"));
    for scope in ["--own cash --namespace cash", "--own cash --namespace cash.balance", "--own cash --namespace *"] {
        add(scope).complains(2, "cash is in `own`");
    }
    add("--own *").complains(2, "`own` must list whole names");
    add("--own cash").expect(0);
    assert_has(&network.run_text("gateway token list --dir gw").expect(0).out, "own:cash");
}

const PYTHON: &str = include_str!("../../supplier/supplier.py");
const JAVASCRIPT: &str = include_str!("../../supplier/supplier.mjs");

#[test]
fn both_clients_see_their_share_of_a_batch_once_and_pay_as_hosted_members() {
    let market = Market::start();
    let batch =
        market.apply("client", "batch", &[pay("farm", 900, "x"), pay("farm-b", 20, "b"), pay("farm-a", 10, "a")]);
    let single = market.apply("client", "single", &[pay("farm-a", 1, "c")]);
    market.apply("client", "single", &[pay("farm-b", 2, "d")]);
    market.apply("client", "-", &["farm-a/1", "farm-b/1"].map(|key| put("orders", key, &json!({"price": 10}))));
    market.gateway.get(&format!("/v1/transactions/{batch}/receipt")).refused(403, "forbidden");
    market.network.write("paid.receipt", market.gateway.get(&format!("/v1/transactions/{single}/receipt")).body);
    assert_has(
        &market.network.run_text("receipt verify paid.receipt --genesis genesis.toml").expect(0).out,
        "to farm-a",
    );

    let url = market.gateway.url();
    let arguments = |name: &str, payments: &str| {
        market.network.ok(&format!("member set-roles {name} quipu.hosted"));
        let token = market.token(&format!("hosted-{name} --key host.key --member {name}"));
        [url.clone(), token, market.network.dir().display().to_string(), name.to_owned(), payments.to_owned()]
    };
    let run = |folder, program: &[&str], arguments: [String; 5]| {
        web::run(folder, &[program, &arguments.each_ref().map(String::as_str)].concat(), &[]);
    };
    if python_is_there() {
        run("clients/python", &["python3", "-B", "-c", PYTHON], arguments("farm-a", "a,c"));
    }
    if node_js_is_there("clients/typescript") {
        compile_client();
        run("clients/typescript", &["node", "--input-type=module", "-e", JAVASCRIPT], arguments("farm-b", "b,d"));
    }
}

#[test]
fn a_hosted_members_transactions_and_trials_stay_within_its_part() {
    let mut market = Market::start();
    market.apply("client", "-", &[pay("organisation:development", 9, "a"), pay("farm-a", 9, "b")]);
    market.apply("client", "-", &[put("orders", "farm-b/1", &json!({"price": 10}))]);
    market.gateway.token = market.token("hosted --key host.key --member farm-a");
    let send = |command: &str| {
        market.network.ok(&format!("{command} --key farm-a.key --offline --expires-in 5min --save signed"));
        let bytes = hex::decode(market.network.read_text("signed").lines().nth(1).unwrap().split(' ').nth(1).unwrap());
        let bytes = bytes.unwrap();
        std::fs::remove_file(market.network.path("signed")).unwrap();
        market.gateway.send("POST", "/v1/transactions", &[("Content-Type", "application/octet-stream")], &bytes).status
    };
    let payment =
        |kind, from| format!("asset {kind} 1 --from {from} --to member:farm-b {EURO} --issuer client --decimals 0");
    assert_eq!(send(&payment("transfer", "member:farm-a")), 200);
    for command in [
        payment("transfer", "organisation:development"),
        payment("hold", "member:farm-a") + " --deadline 1h",
        "tx put farm-b/2 {} --namespace events".to_owned(),
    ] {
        assert_eq!(send(&command), 403, "{command}");
    }
    let sender = market.network.secret_key("farm-a.key").public().to_string();
    let trial = |order: &str, price: u32| {
        let value = json!({"order": order, "price": price}).to_string();
        let put = json!({"kind": "put", "namespace": "events", "key": "farm-a/1", "value": value});
        market.gateway.post("/v1/rules/try", &json!({"sender": sender, "operations": [put]}))
    };
    assert_eq!(trial("farm-a/1", 1).expect(200)["verdict"], "refused");
    let refusal = trial("farm-b/1", 1).expect(403);
    assert_eq!([trial("farm-b/1", 99).expect(403), trial("farm-b/2", 1).expect(403)], [refusal.clone(), refusal]);
}

#[test]
fn a_payment_in_an_intent_or_beside_a_put_reaches_its_payee_alone() {
    let market = Market::start();
    let operations = [pay("farm-b", 2, "theirs"), pay("farm-a", 1, "ours"), put("orders", "farm-a/1", &json!(1))];
    market.network.write("leg.json", json!(operations).to_string());
    market.network.ok_all(&["intent new deal --leg . client leg.json", "intent sign deal", "intent send deal"]);
    let mut stream = market.watch("from=1&namespace=cash&account=farm-a");
    let event = stream.events("transaction").nth(1).unwrap().data;
    let [payment] = &event["instructions"].rows()[..] else { panic!("{event}") };
    let put = &event["operations"][text(&payment["operation"]).parse::<usize>().unwrap()];
    assert!(payment["id"] == "ours" && put["key"].to_string().contains("ours") && event["step"].is_null(), "{event}");
    market.gateway.get(&format!("/v1/transactions/{}/receipt", text(&event["id"]))).refused(403, "forbidden");

    let history = market.gateway.get("/v1/history/orders/farm-a%2F1").expect(200);
    let entry = &history["entries"][0];
    assert_eq!(entry["operations"].rows().len(), event["operations"].rows().len(), "{entry}");
    assert!(entry["operations"].rows().iter().all(|operation| operation["value"].is_null()), "{entry}");
}

#[test]
fn a_local_read_of_a_part_needs_no_leader() {
    let market = Market::on(Network::up(2));
    market.apply("client", "-", &[put("orders", "farm-a/1", &json!(1))]);
    let read = |key| market.gateway.get(&format!("/v1/state/orders/{key}%2F1?consistency=local"));
    wait_until("the gateway's node has the order", || read("farm-a").status == 200);
    market.network.ok("network stop node2");
    // By then, the gateway's knowledge of the namespace is too old for a read that has a leader.
    let stopped = Instant::now();
    wait_until("two seconds have passed", || {
        read("farm-a").expect(200);
        read("farm-b").refused(403, "forbidden");
        stopped.elapsed().as_secs() >= 2
    });
}
