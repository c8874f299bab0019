//! The write routes: every operation, policies, shards, scopes and invalid requests.

use quipu_testkit::http::Response;
use serde_json::{Value, json};

use super::Gateway;
use crate::run::network::Network;
use crate::run::text;

fn start(network: &Network) -> Gateway {
    Gateway::start(network.dir(), &network.path("gateway"), &[])
}

fn apply(gateway: &Gateway, namespace: &str, operations: &[Value]) -> Response {
    gateway.post("/v1/apply", &json!({"operations": operations, "namespace": namespace}))
}

fn put(key: &str) -> Value {
    json!({"op": "put", "key": key, "value": "1"})
}

#[test]
fn puts_are_applied_atomically_certified_and_logged_without_secrets() {
    let network = Network::up(1);
    let gateway = start(&network);
    let body = br#"{"value": "@client.key", "memo": "why"}"#;
    let first = gateway.send("PUT", "/v1/state/default/a/%C3%A9?wait=certified", &[], body).expect(200);
    assert_eq!((&first["status"], &first["certified"]), (&json!("applied"), &json!(true)));
    assert_eq!(network.ok("get a/\u{e9}")["value"], "@client.key");
    let shown = network.ok(&format!("tx show {}", text(&first["id"])));
    assert_eq!((&shown["height"], &shown["memo"]), (&first["height"], &json!("why")));
    let raw = [("Content-Type", "application/octet-stream")];
    assert_eq!(gateway.send("PUT", "/v1/state/default/%ff", &raw, b"\xfe\0").expect(200)["certified"], false);
    assert_eq!(network.ok("get --hex ff")["value"], json!({"hex": "fe00"}));

    // A key in the query is part of the request that an idempotency key stands for.
    let once = |key: &str| gateway.send("PUT", &format!("/v1/state/default/{key}"), &[("Idempotency-Key", "k")], body);
    once("https:/a/b").refused(400, "invalid_request");
    once("-?exact_key=https://a/../b").expect(200);
    once("-?exact_key=other").refused(422, "idempotency_key_reused");
    assert_eq!(gateway.get("/v1/state/default/-?exact_key=https://a/../b").expect(200)["key"], "https://a/../b");

    let version = json!({"height": first["height"], "position": first["position"]});
    let swap = |key| {
        let require = json!({"op": "require", "key": "a/\u{e9}", "version": version});
        apply(&gateway, "default", &[put(key), require, json!({"op": "delete", "key": "a/\u{e9}"})])
    };
    swap("b").expect(200);
    let refused = swap("c").expect(422);
    assert_eq!([&refused["code"], &refused["failed_operation"]], ["requirement_failed", "1"]);
    network.run("get c").expect(4);
    apply(&gateway, "missing", &[put("a")]).refused(403, "not_permitted");
    let large = gateway.send("PUT", "/v1/state/default/a", &raw, &vec![b'x'; 300_000]);
    assert_eq!(large.expect(413)["code"], "too_large");
    let keys = Vec::from_iter((0..1024).map(|key| put(&key.to_string())));
    apply(&gateway, "default", &keys).expect(200);

    let log = gateway.log();
    for id in [&first["id"], &refused["id"]] {
        let line = log.lines().find(|line| line.contains(&text(id))).unwrap();
        assert!(line.contains("caller=\"development\"") && line.contains("namespaces=\"default\""), "{line}");
    }
    assert!(!log.contains(&gateway.token) && !log.contains("@client.key"));
}

#[test]
fn every_instruction_works_and_an_id_pays_once() {
    let network = Network::up(1);
    let gateway = start(&network);
    let mut payment = json!({"namespace": "cash", "asset": "EUR", "to": "client/b", "amount": "12.50"});
    gateway.post("/v1/payments", &payment).refused(422, "wrong_policy");
    network.ok("namespace add cash --policy assets --controls --writers everyone");
    gateway.post("/v1/payments", &payment).refused(422, "unknown_asset");
    network.write("allow.toml", r#"rule.allow = { on = ["allow"], check = "true", message = "Allowed." }"#);
    network.ok("rules set allow.toml --namespace cash");
    let force = json!({"op": "force-transfer", "asset": "EUR", "from": "client/b", "to": "client", "amount": 1});
    for (id, mut operation) in (0..).zip([
        json!({"op": "define", "decimals": 2, "issuer": "client/mint"}),
        json!({"op": "open"}),
        json!({"op": "open", "account": "client/b"}),
        json!({"op": "open", "account": "client/next"}),
        json!({"op": "issue", "to": "client", "amount": 100}),
        json!({"op": "transfer", "to": "client/b", "amount": 10}),
        json!({"op": "refund", "original": "5", "amount": 2}),
        json!({"op": "hold", "to": "client/b", "amount": 20, "deadline": "1h"}),
        json!({"op": "post", "hold": "7", "amount": 15}),
        json!({"op": "hold", "to": "client/b", "amount": 20, "deadline": "1h"}),
        json!({"op": "void", "hold": "9"}),
        json!({"op": "freeze", "account": "client/b"}),
        force.clone(),
        json!({"op": "unfreeze", "account": "client/b"}),
        json!({"op": "allow", "spender": "development", "amount": 5, "deadline": "1h"}),
        json!({"op": "draw", "from": "client", "to": "client/b", "amount": 4}),
        json!({"op": "revoke", "spender": "development"}),
        json!({"op": "set-issuer", "account": "client/next"}),
        json!({"op": "accept-issuer"}),
        json!({"op": "close", "account": "client/mint"}),
        json!({"op": "issue", "to": "client/b", "amount": 3}),
    ]) {
        operation["asset"] = json!("EUR");
        operation["id"] = json!(id);
        let request = json!({"namespace": "cash", "operations": [operation], "memo": "why"});
        let [first, again] = [(); 2].map(|()| gateway.post("/v1/apply", &request).expect(200));
        assert_eq!([&first["already"], &again["already"]], [false, true], "{request}");
        assert_eq!(first["id"], again["id"]);
    }
    assert!(text(&apply(&gateway, "cash", &[force]).expect(400)["detail"]).contains("`memo`"));
    gateway.post("/v1/payments", &payment).expect(200);
    for (amount, status, code) in
        [("66", 422, "insufficient_funds"), ("0.001", 400, "invalid_request"), ("-1", 400, "invalid_request")]
    {
        payment["amount"] = json!(amount);
        assert_eq!(gateway.post("/v1/payments", &payment).expect(status)["code"], code);
    }
    assert_eq!(network.ok("asset balance client/b --asset EUR --namespace cash")["available"], "41.50");
}

#[test]
fn a_token_reaches_only_its_namespaces_and_their_real_companions() {
    let network = Network::up(1);
    network.ok("key generate bob.key");
    network.ok("member add bob bob.key");
    network.ok("namespace add deeds --policy owned --writers everyone");
    network.ok("namespace add deeds.balance --writers everyone");
    let mut gateway = start(&network);
    let add = "gateway token add app --dir gateway --key bob.key --namespace deeds --access write";
    gateway.token = network.run_text(add).expect(0).out.trim().to_owned();
    for namespace in ["default", "default.owner", "deeds.balance", "deeds.owner.owner", "quipu.system"] {
        for mut operation in [
            put("a"),
            json!({"op": "delete", "key": "a"}),
            json!({"op": "require", "key": "a", "absent": true}),
            json!({"op": "hand-over", "key": "a", "to": "bob"}),
            json!({"op": "open", "asset": "EUR"}),
        ] {
            operation["namespace"] = json!(namespace);
            apply(&gateway, "deeds", &[put("a"), operation]).refused(403, "forbidden");
        }
    }
    gateway.send("PUT", "/v1/state/default/a", &[], br#"{"value": ""}"#).expect(403);
    gateway.post("/v1/payments", &json!({"asset": "EUR", "to": "bob", "amount": 1})).expect(403);
    assert!(!gateway.log().contains("signed"));

    // The index counts the request's operations, not the claim before them.
    let is_owned = |key| json!({"op": "require", "namespace": "deeds.owner", "key": key, "present": true});
    assert_eq!(apply(&gateway, "deeds", &[put("a"), is_owned("b")]).expect(422)["failed_operation"], "1");
    apply(&gateway, "deeds", &[put("a"), is_owned("a")]).expect(200);
    apply(&gateway, "deeds", &[json!({"op": "hand-over", "key": "a", "to": "client"})]).expect(200);
    assert_eq!(apply(&gateway, "deeds", &[put("a")]).expect(422)["code"], "not_owner");
    gateway.send("PUT", "/v1/state/deeds/b", &[], br#"{"value": "", "owner": "client"}"#).expect(400);

    // Concurrent puts race to claim a new key. The gateway plans those that lose again.
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| apply(&gateway, "deeds", &[put("c")]).expect(200));
        }
    });
    network.ok("member revoke bob");
    apply(&gateway, "deeds", &[put("d")]).refused(403, "unknown_member");
}

#[test]
fn the_reads_of_a_new_rule_are_declared_and_its_refusal_is_named() {
    let network = Network::up(1);
    let gateway = start(&network);
    apply(&gateway, "default", &[put("limit")]).expect(200);
    let rules = "[rule.limit]\ncheck = 'new <= get(\"default\", \"limit\")'\nmessage = 'too much'\n";
    network.write("rules.toml", rules);
    network.ok("rules set rules.toml --namespace default");
    apply(&gateway, "default", &[put("a")]).expect(200);
    let refused = gateway.send("PUT", "/v1/state/default/a", &[], br#"{"value": "2"}"#).expect(422);
    assert_eq!([&refused["code"], &refused["rule"]["message"]], ["rule_failed", "too much"]);
    assert!(refused["detail"].as_str().unwrap().starts_with("too much (rule 'limit'"), "{refused}");

    // A precheck signs nothing, and leaves the key free.
    let checked = |body: &str| {
        gateway.send("PUT", "/v1/state/default/a?precheck=true", &[("Idempotency-Key", "k")], body.as_bytes())
    };
    let held_back = checked(r#"{"value": "2"}"#).expect(422);
    assert_eq!([&held_back["code"], &held_back["failed_operation"]], ["rule_failed", "0"]);
    assert!(held_back["id"].is_null() && text(&held_back["detail"]).contains("nothing was sent"), "{held_back}");
    checked(r#"{"value": "0"}"#).expect(200);

    let endless = "rule.endless = { check = 'new.all(a, new.all(b, true))', message = 'too much' }";
    network.write("rules.toml", endless);
    network.ok("rules set rules.toml --namespace default");
    let large = json!({"op": "put", "key": "a", "value": json!(vec![0; 500]).to_string()});
    // The gateway's client keeps the old rules for a few seconds, which must not hide the cause.
    let stopped = apply(&gateway, "default", &[large]).expect(422);
    assert!(text(&stopped["rule"]["error"]).contains("budget"), "{stopped}");
    assert!(!text(&stopped["detail"]).contains("too much"), "{stopped}");
}

#[test]
fn keys_go_to_their_shards_and_span_them_atomically() {
    let network = Network::sharded(2);
    let gateway = start(&network);
    let certified = |operations: &[Value]| {
        let applied = gateway.post("/v1/apply?wait=certified", &json!({"operations": operations})).expect(200);
        assert_eq!(applied["certified"], true);
        applied
    };
    let [one, two] = ["shard1", "shard2"].map(|shard| {
        let mut keys = (0..100).map(|number| format!("k{number}"));
        keys.find(|key| apply(&gateway, "default", &[put(key)]).expect(200)["shard"] == shard).unwrap()
    });
    assert_eq!(certified(&[put(&two)])["shard"], "shard2");
    let delete = json!({"op": "delete", "key": two});
    let require = |value| json!({"op": "require", "key": one, "value": value});
    apply(&gateway, "default", &[delete.clone(), require("2")]).refused(422, "requirement_failed");
    gateway.post("/v1/apply", &json!({"operations": [delete, require("1")], "memo": "why"})).expect(400);
    assert_eq!(network.ok(&format!("get {two}"))["value"], "1");
    let intent = text(&certified(&[delete, require("1")])["intent"]);
    network.run(&format!("get {two}")).expect(4);
    assert!(gateway.log().contains(&intent));

    // The gateway remembers this namespace as not sharded, so the put fails once. That is not the key's outcome.
    network.ok("namespace add late --writers everyone");
    apply(&gateway, "late", &[json!({"op": "require", "key": "a", "absent": true})]).expect(200);
    network.ok("shard init --namespace late");
    let key = [("Idempotency-Key", "k")];
    let routed = gateway.send("PUT", "/v1/state/late/a", &key, br#"{"value": "1"}"#);
    assert!(routed.expect(200)["shard"].is_string());
}

#[test]
fn invalid_requests_are_explained_without_a_node() {
    let network = Network::created(1);
    let gateway = start(&network);
    let long_memo = json!({"operations": [put("a")], "memo": "x".repeat(1025)}).to_string();
    let too_many = json!({"operations": vec![put("a"); 1025]}).to_string();
    let deep = format!(r#"{{"value": {}"#, "[".repeat(100_000));
    let huge = " ".repeat((1 << 20) + 1);
    for (request, body, status, detail) in [
        ("POST /v1/apply", "", 400, "JSON object"),
        ("POST /v1/apply", "[[], null, null, null]", 400, "JSON object"),
        ("POST /v1/apply", r#"{"operations": []}"#, 400, "no operations"),
        ("POST /v1/apply", r#"{"operations": "client.key"}"#, 400, "a list of operations"),
        ("POST /v1/apply", r#"{"operations": [], "operations": []}"#, 400, "duplicate"),
        ("POST /v1/apply", r#"{"key": "administrator.key"}"#, 400, "unknown field `key`"),
        ("POST /v1/apply", "\u{feff}{\"operations\": [\n{\"file\": 1}]}", 400, "operation 0, line 2"),
        ("POST /v1/apply", &long_memo, 400, "`memo`"),
        ("POST /v1/apply", &too_many, 400, "at most 1024"),
        ("POST /v1/apply", &huge, 413, "1048576"),
        ("POST /v1/apply?wait=none", "{}", 400, "'wait'"),
        ("POST /v1/apply?key=a", "{}", 400, "'key'"),
        ("POST /v1/payments", r#"{"asset": "A", "to": "b", "amount": 0.1}"#, 400, "in quotes"),
        ("PUT /v1/state/default/a", r#"{"value": {"file": "client.key"}}"#, 400, "hex"),
        ("PUT /v1/state/default/a", &deep, 400, "recursion"),
        ("PUT /v1/state/default/%zz", "{}", 400, "hex digits"),
        ("GET /v1/apply", "", 405, "GET"),
        ("GET /token", "", 404, "/token"),
    ] {
        let (method, path) = request.split_once(' ').unwrap();
        let response = gateway.send(method, path, &[], body.as_bytes());
        let problem = response.expect(status);
        assert!(text(&problem["detail"]).contains(detail), "{problem}");
        assert_eq!(response.header("content-type"), Some("application/problem+json"));
    }
    // The answer also reaches a client that first sends more than the sockets can buffer.
    gateway.send("POST", "/v1/apply", &[("Authorization", "Bearer wrong")], huge.repeat(5).as_bytes()).expect(401);
    for kind in ["text/plain", "application/octet-stream"] {
        gateway.send("POST", "/v1/apply", &[("Content-Type", kind)], b"{}").expect(415);
    }
}
