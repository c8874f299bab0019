//! The responses and errors of every route.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::TimeMs;
use quipu_crypto::merkle::{self, InclusionProof};
use quipu_genesis::text::write_time;
use quipu_ledger::block::Block;
use quipu_ledger::proof::StateProof;
use quipu_ledger::receipt::Receipt;
use quipu_testkit::http::{self, Response, get};
use serde_json::{Value, json};

use super::Served;
use super::bank::text;

const BYTES: [(&str, &str); 1] = [("Content-Type", "application/octet-stream")];
const RAW: [(&str, &str); 1] = [("Accept", "application/octet-stream")];

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

fn raw(served: &Served, path: &str) -> Response {
    let said = http::request(served.address, &format!("GET {path}"), &RAW, b"").unwrap();
    assert_eq!(said.status, 200, "{path}: {}", said.text());
    assert_eq!(said.header("content-type"), Some("application/octet-stream"));
    said
}

#[test]
fn a_transaction_is_submitted_found_and_proven() {
    let served = Served::start(1, |_| {});
    let transaction = served.put("colour", "blue");
    let done = served.submit(&transaction);
    assert_eq!(done["id"], transaction.id().to_string());
    assert_eq!(done["status"], "applied");
    assert_eq!(done["reason"], Value::Null);
    let again = served.submit(&transaction);
    assert_eq!((&again["height"], &again["position"]), (&done["height"], &done["position"]), "once and for all");

    let path = format!("/v1/transactions/{}", transaction.id());
    let found = get(served.address, &format!("{path}?wait=certified")).expect(200);
    assert_eq!(found["certified"], true);
    assert_eq!(found["member"], "client");
    assert_eq!(found["operations"], json!([{"kind": "put", "namespace": "default", "key": "colour", "value": "blue"}]));
    assert_eq!(raw(&served, &path).body, transaction.bytes().to_vec());

    let block = get(served.address, &format!("/v1/blocks/{}", text(&done["height"]))).expect(200);
    let proof = InclusionProof {
        index: text(&found["merkle"]["index"]).parse().unwrap(),
        count: text(&found["merkle"]["size"]).parse().unwrap(),
        path: list(&found["merkle"]["path"]).iter().map(|hash| text(hash).parse().unwrap()).collect(),
    };
    let root = proof.root(merkle::leaf(Context::TransactionLeaf, transaction.bytes())).unwrap();
    let bound = merkle::bind(Context::BodyRoot, proof.count, root);
    assert_eq!(bound.to_string(), text(&block["body_root"]), "the path leads to the block");

    let receipt = raw(&served, &format!("{path}/receipt"));
    let receipt = Receipt::decode(&receipt.body).unwrap();
    let proven = receipt.verify(&served.network.genesis.block(), &Default::default()).unwrap();
    assert_eq!(proven.transaction.id(), transaction.id());
    let proof = raw(&served, "/v1/proof/default/colour");
    assert!(StateProof::decode(&proof.body).is_ok());
}

#[test]
fn the_state_is_read_by_key_by_page_and_as_it_was() {
    quipu_testkit::needs_quiet("it counts the ledger's transactions");
    let served = Served::start(1, |_| {});
    let first = served.submit(&served.put("a/b c", "1"));
    served.submit(&served.put("a/b c", "2"));
    let written = ["k1", "k2", "k3"].map(|key| text(&served.submit(&served.put(key, key))["height"]).to_owned());
    let path = "/v1/state/default/a%2Fb%20c";
    let now = get(served.address, path).expect(200);
    assert_eq!((text(&now["key"]), text(&now["value"])), ("a/b c", "2"));
    let before = get(served.address, &format!("{path}?at={}", text(&first["height"]))).expect(200);
    assert_eq!(before["value"], "1");
    let bytes = raw(&served, path);
    assert_eq!(bytes.body, b"2");
    let version = format!("{}.{}", text(&now["version"]["height"]), text(&now["version"]["position"]));
    assert_eq!(bytes.header("quipu-version"), Some(version.as_str()));
    get(served.address, "/v1/state/default/nothing").refused(404, "not_found");

    let mut keys = Vec::new();
    let mut after = String::new();
    loop {
        let page = get(served.address, &format!("/v1/state/default?prefix=k&limit=2{after}")).expect(200);
        keys.extend(list(&page["entries"]).iter().map(|entry| text(&entry["key"]).to_owned()));
        let Some(next) = page["next"].as_str() else { break };
        after = format!("&after={next}");
    }
    assert_eq!(keys, ["k1", "k2", "k3"]);

    served.submit(&served.put("k1", "changed"));
    let path = "/v1/state/default?prefix=k&limit=1&at=";
    let past = get(served.address, &format!("{path}{}", written[1])).expect(200);
    assert_eq!((&past["entries"][0]["value"], text(&past["height"])), (&json!("k1"), written[1].as_str()));
    let next = text(&past["next"]);
    let past = get(served.address, &format!("{path}{}&after={next}", written[1])).expect(200);
    assert_eq!((&past["entries"][0]["value"], &past["next"]), (&json!("k2"), &Value::Null));
    get(served.address, &format!("{path}999999")).refused(400, "invalid_request");

    let path = "/v1/history/default/a%2Fb%20c?limit=1";
    let oldest = get(served.address, path).expect(200);
    assert_eq!(oldest["entries"][0]["value"], "1");
    let newer = get(served.address, &format!("{path}&after={}", text(&oldest["next"]))).expect(200);
    assert_eq!((&newer["entries"][0]["value"], &newer["next"]), (&json!("2"), &Value::Null));

    check_reads_by_time(&served);
}

fn check_reads_by_time(served: &Served) {
    let read = |path: &str| get(served.address, &format!("/v1/{path}"));
    // A read at a time returns once the chain has passed it. So each of these writes is later than the one before.
    let [first, second, third] = ["1", "2", "3"].map(|value| {
        served.submit(&served.put("t1", value));
        let written = served.submit(&served.put("t2", value));
        let block = read(&format!("blocks/{}", text(&written["height"]))).expect(200);
        let time = TimeMs(text(&block["time"]).parse().unwrap());
        assert_eq!(read(&format!("state/default/t2?at={}", write_time(time))).expect(200)["value"], value);
        time
    });
    let then = read(&format!("state/default/t2?at={}", write_time(second).replace('Z', "+00:00"))).expect(200);
    assert_eq!(then["value"], "2");
    let proof = raw(served, &format!("/v1/proof/default/t2?at={}", write_time(second)));
    assert_eq!(proof.header("quipu-height"), then["height"].as_str());
    assert_eq!(StateProof::decode(&proof.body).unwrap().height.to_string(), text(&then["height"]));
    read("state/default/t2?at=2000-01-01").refused(404, "not_found");
    read("state/default/t2?at=2000-01-01T00:00:00").refused(400, "invalid_request");
    for at in ["9999-01-01", "9999-01-01&consistency=local"] {
        assert_eq!(read(&format!("state/default/t2?at={at}")).expect(200)["value"], "3");
    }

    let scan = format!("state/default?prefix=t&limit=1&at={}", write_time(second));
    let next = text(&read(&scan).expect(200)["next"]).to_owned();
    assert!(next.ends_with(&format!("-{}", text(&then["height"]))), "{next}");
    assert_eq!(read(&format!("{scan}&after={next}")).expect(200)["entries"][0]["value"], "2");

    let values = |query: String| {
        let page = read(&format!("history/default/t2?{query}")).expect(200);
        assert_eq!(page["next"], Value::Null);
        list(&page["entries"]).iter().map(|entry| text(&entry["value"])).collect::<String>()
    };
    assert_eq!(values(format!("since={}", write_time(second))), "23");
    assert_eq!(values(format!("since={first}&until={third}&reverse=true")), "21");
    assert_eq!(values(format!("since={second}&reverse=true")), "32");
    assert_eq!(values(format!("until={second}")), "1");
    assert_eq!(values("since=9999-01-01".to_owned()), "");
    assert_eq!(values("until=2000-01-01&reverse=true".to_owned()), "");
    read(&format!("history/default/t2?since={third}&until={first}")).refused(400, "invalid_request");

    let page = read(&format!("activity?since={}&until={}", first.next(), second.next())).expect(200);
    assert_eq!((list(&page["transactions"]).len(), &page["next"]), (2, &Value::Null));
    assert_eq!(page["transactions"][0]["height"], then["version"]["height"]);
}

#[test]
fn blocks_are_listed_and_found_by_height_and_hash() {
    let served = Served::start(1, |_| {});
    for number in 0..5 {
        served.submit(&served.put("key", &number.to_string()));
    }
    let mut heights = Vec::new();
    let mut before = String::new();
    loop {
        let page = get(served.address, &format!("/v1/blocks?limit=3{before}")).expect(200);
        let blocks = list(&page["blocks"]);
        heights.extend(blocks.iter().map(|block| text(&block["height"]).parse::<u64>().unwrap()));
        let Some(next) = page["next"].as_str() else { break };
        before = format!("&before={next}");
    }
    let expected: Vec<u64> = (0..=heights[0]).rev().collect();
    assert_eq!(heights, expected);

    let latest = get(served.address, "/v1/blocks/latest").expect(200);
    let by_hash = get(served.address, &format!("/v1/blocks/{}", text(&latest["hash"]))).expect(200);
    // A certificate may arrive between the two requests.
    let without_certificate = |mut block: Value| block.as_object_mut().unwrap().remove("certified_by").map(|_| block);
    assert_eq!(without_certificate(by_hash).unwrap(), without_certificate(latest.clone()).unwrap());
    let header = hex::decode(text(&latest["header"])).unwrap();
    assert_eq!(Hash::of(Context::Header, &[&header]).to_string(), text(&latest["hash"]));
    let block = raw(&served, &format!("/v1/blocks/{}", text(&latest["height"])));
    assert_eq!(Block::decode(&block.body).unwrap().hash().to_string(), text(&latest["hash"]));
    get(served.address, "/v1/blocks/999999").refused(404, "not_found");
    get(served.address, &format!("/v1/blocks/{}", "0".repeat(64))).refused(404, "not_found");
    get(served.address, "/v1/blocks/first").refused(400, "invalid_request");
}

#[test]
fn every_node_tells_where_all_of_them_stand() {
    let mut served = Served::start(3, |_| {});
    let network = get(served.address, "/v1/network").expect(200);
    assert_eq!(network["network"], served.network.genesis.network_id().to_string());
    assert_eq!(list(&network["nodes"]).len(), 3);
    let leaders = list(&network["nodes"]).iter().filter(|node| node["leader"] == true);
    assert_eq!(leaders.count(), 1);
    let summary = get(served.address, "/v1/network?members=false").expect(200);
    assert!(list(&summary["members"]).is_empty() && !list(&network["members"]).is_empty());
    for field in ["network", "membership", "max_lifetime_ms", "organisations", "namespaces"] {
        assert_eq!(summary[field], network[field], "{field}");
    }
    let row = |member: &Value| json!([member["name"], member["organisation"], member["key"]]);
    let rows: Value = list(&network["members"]).iter().map(row).collect();
    let digest = ring::digest::digest(&ring::digest::SHA256, rows.to_string().as_bytes());
    assert_eq!(summary["members_digest"], hex::encode(digest));
    get(served.address, "/v1/network?members=no").refused(400, "invalid_request");
    let nodes = |served: &Served| list(&get(served.address, "/v1/nodes").expect(200)["nodes"]).to_vec();
    let all = nodes(&served);
    assert_eq!(all.iter().filter(|node| node["role"] == "leader").count(), 1, "{all:?}");
    assert!(all.iter().all(|node| node["height"].is_string()), "{all:?}");
    let status = get(served.address, "/v1/status").expect(200);
    assert_eq!(status["name"], "node1");
    served.network.kill(2);
    served.network.wait_until("the node is unreachable", || nodes(&served)[2]["role"] == "unreachable");
    assert_eq!(nodes(&served)[2]["height"], Value::Null);
}

#[test]
fn an_invalid_request_is_answered_with_what_is_wrong() {
    let served = Served::start(1, |_| {});
    let submit = |body: &[u8], headers: &[(&str, &str)]| {
        http::request(served.address, "POST /v1/transactions", headers, body).unwrap()
    };
    submit(b"short", &BYTES).refused(400, "malformed");
    submit(&[0; 100], &BYTES).refused(400, "malformed");
    submit(&vec![0; 400_000], &BYTES).refused(413, "too_large");
    submit(b"{}", &[("Content-Type", "application/json")]).refused(400, "invalid_request");
    submit(b"a=b", &[("Content-Type", "application/x-www-form-urlencoded")]).refused(415, "wrong_media_type");
    let valid = served.put("a", "b");
    submit(valid.bytes(), &[BYTES[0], ("If-None-Match", "*")]).refused(400, "invalid_request");
    submit(valid.bytes(), &[BYTES[0], ("Content-Encoding", "gzip")]).refused(415, "wrong_encoding");
    let mut forged = served.put("a", "b").bytes().to_vec();
    *forged.last_mut().unwrap() ^= 1;
    submit(&forged, &BYTES).refused(422, "bad_signature");
    let stranger = quipu_crypto::key::SecretKey::from_seed([99; 32]);
    let unknown = super::put(&stranger, served.network.genesis.network_id(), "a", "b");
    submit(unknown.bytes(), &BYTES).refused(403, "unknown_member");

    get(served.address, "/v1/blocks?limt=3").refused(400, "invalid_request");
    get(served.address, "/v1/blocks?limit=0").refused(400, "invalid_request");
    get(served.address, "/v1/state/UPPER/key").refused(400, "invalid_request");
    get(served.address, "/v1/transactions/12").refused(400, "invalid_request");
    get(served.address, "/v1/nowhere").refused(404, "no_route");
    get(served.address, "/../node.toml").refused(404, "no_route");
    let wrong = http::request(served.address, "DELETE /v1/blocks", &[], b"").unwrap();
    wrong.refused(405, "wrong_method");
    assert!(wrong.header("allow").unwrap().contains("GET"));
}

#[test]
fn the_page_and_the_description_are_served_with_what_browsers_must_know() {
    let served = Served::start(1, |_| {});
    let page = get(served.address, "/");
    assert_eq!(page.status, 200);
    assert!(page.header("content-type").unwrap().starts_with("text/html"));
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.contains("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
    assert_eq!(page.header("x-content-type-options"), Some("nosniff"));
    let described = get(served.address, "/openapi.json").expect(200);
    assert!(text(&described["openapi"]).starts_with("3.1"));
    for (path, item) in described["paths"].as_object().unwrap() {
        let path = path.replace('{', "x").replace('}', "");
        let method = if item.get("get").is_some() { "GET" } else { "POST" };
        // A stream would not end.
        if path != "/v1/events" {
            let said = http::request(served.address, &format!("{method} {path}"), &[], b"").unwrap();
            assert!(said.status != 405 && !said.text().contains("no_route"), "{path}");
        }
    }
}
