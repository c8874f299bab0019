//! A client takes the answer of another organisation's node only if a second voter of four agrees.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quipu_client::ClientError;
use quipu_client::protocol::{
    CloseCode, Consistency, Entry, ExtendedRequestBody, Rejection, RequestBody, ResponseBody, Unavailable,
};
use quipu_crypto::id::Height;
use quipu_ledger::operation::Namespace;
use quipu_testkit::{ScriptedServer, http, wait_for, wait_until};
use serde_json::json;

use super::routing::{TIMEOUT, connect, executed, found, voters};
use crate::false_node::Request;
use crate::gateway::Gateway;
use crate::generated::names::version_at;
use crate::load::{self, keep_busy_with, put};
use crate::proxy::Proxy;
use crate::run::network::Network;
use crate::run::{Rows as _, assert_has, daemon, quipu, text, words};

const NO_LEADER: ResponseBody = ResponseBody::Unavailable(Unavailable::NoLeader);
/// The deadline of a request that is expected to reach it.
const SHORT: Duration = Duration::from_millis(700);

/// Reads whose answers change with each write of `key`. The scan has a further page.
const CHANGING: [&str; 3] = ["/v1/state/default/key", "/v1/history/default/key", "/v1/state/default?limit=1"];

/// The answer of a node at `height` whose key was last written in block `written`.
fn value(written: u64, height: u64) -> ResponseBody {
    let entry = Entry { key: b"key".into(), value: written.to_string().into(), version: version_at(written, 0) };
    ResponseBody::Value { entry: Some(entry), height: Height(height) }
}

/// Regression: a client believed whichever node answered first.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_false_or_stale_value_and_a_false_outcome_do_not_count() {
    let network = Network::none();
    let has_quorum = Arc::new(AtomicBool::new(true));
    let others_answer = Arc::clone(&has_quorum);
    // Every block writes the key, and the chain grows between any two answers.
    let tip = Arc::new(AtomicU64::new(100));
    let _voters = voters(&network, move |name, request| {
        Some(match (name, request) {
            ("a", Request::Call(RequestBody::Get { key, .. })) => match &key[..] {
                b"stale" => value(50, 50),
                b"refused" => ResponseBody::Unavailable(Unavailable::NotAllowed),
                b"pending" => ResponseBody::Pending,
                b"ahead" => value(9_999, 9_999),
                _ => value(666, tip.load(Ordering::Relaxed)),
            },
            ("a", Request::Submit(_)) if others_answer.load(Ordering::Relaxed) => {
                ResponseBody::Rejected(Rejection::UnknownMember)
            }
            ("a", Request::Submit(transaction)) => executed(&transaction, 666),
            _ if !others_answer.load(Ordering::Relaxed) => NO_LEADER,
            (_, Request::Call(RequestBody::Get { at, .. })) => {
                let tip = tip.fetch_add(1, Ordering::Relaxed);
                let height = at.map_or(tip, Height::get);
                if height <= tip { value(height, height) } else { NO_LEADER }
            }
            (_, Request::Submit(transaction)) => executed(&transaction, 1),
            _ => NO_LEADER,
        })
    });
    let (client, transaction) = connect(&network, "e.key").await;
    let namespace = Namespace::new("default").unwrap();
    let get = async |key: &str, timeout| {
        client.reader(timeout).get_at(&namespace, key.as_bytes(), None, Consistency::Linearizable).await
    };
    for key in ["false", "stale", "ahead", "refused", "pending"] {
        let (entry, height) = get(key, TIMEOUT).await.unwrap();
        assert!((100..666).contains(&height.get()) && entry.unwrap().version.height == height, "{key}: {height}");
    }
    assert_eq!(client.submit(&transaction, TIMEOUT).await, Ok(executed(&transaction, 1)));

    has_quorum.store(false, Ordering::Relaxed);
    let (read, write) = tokio::join!(get("false", SHORT), client.submit(&transaction, SHORT));
    assert!(read.is_err(), "{read:?}");
    assert!(matches!(write, Err(ClientError::Unresolved { .. })), "{write:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn with_only_a_foreign_node_a_read_carries_a_warning_and_a_write_needs_a_receipt() {
    let network = Network::none();
    let [a, _b, c, d] = voters(&network, |_, request| {
        Some(match request {
            Request::Submit(transaction) => executed(&transaction, 666),
            Request::Call(RequestBody::Get { namespace, .. }) if namespace.as_str() == "default" => value(1, 1),
            Request::Call(RequestBody::Get { .. }) => ResponseBody::Value { entry: None, height: Height(1) },
            _ => ResponseBody::Unavailable(Unavailable::NotAllowed),
        })
    });
    let (client, transaction) = connect(&network, "a.key").await;
    for voter in [a, c, d] {
        voter.close(CloseCode::Stopping).await;
    }
    let read = network.ok("--network genesis.toml get key --key a.key --timeout 60s");
    assert_has(&read["warnings"].to_string(), "only the word of b1");
    let write = client.submit(&transaction, Duration::from_secs(8)).await;
    assert!(matches!(write, Err(ClientError::Unresolved { .. })), "{write:?}");
}

/// These responses cannot be asked for at a height. Here their data changes before each of them.
#[test]
fn histories_prechecks_and_shards_are_read_although_no_two_voters_say_the_same() {
    let network = Network::none();
    found(&network);
    let _nodes = ["a1", "b1", "c1", "d1"].map(|node| daemon::start(network.dir(), node));
    let options = "--network genesis.toml --timeout 5m";
    network
        .ok(&format!("{options} namespace add spread --writers everyone --administrator b.administrator --key b.key"));
    network.ok(&format!("{options} shard init --namespace spread --administrator b.administrator --key b.key"));
    let writes = Arc::new(Mutex::new(0));
    let proxies = ["a", "b", "c", "d"].map(|organisation| {
        let folder = network.dir().to_owned();
        let writes = Arc::clone(&writes);
        Proxy::start(&network, &format!("{organisation}1"), &format!("{organisation}.key"), move |request, forward| {
            let put: fn(u64) -> String = match request {
                Request::Call(RequestBody::History { .. })
                | Request::Extended(ExtendedRequestBody::Values { before: None, .. }) => |count| format!("hot {count}"),
                Request::Extended(ExtendedRequestBody::ScanShard { .. } | ExtendedRequestBody::CountKeys { .. }) => {
                    |count| format!("key/{count} new --namespace spread")
                }
                _ => return forward(request),
            };
            let mut count = writes.lock().unwrap();
            *count += 1;
            quipu(&folder, &words(&format!("{options} tx put {} --key b.key", put(*count)))).expect(0);
            forward(request)
        })
    });
    let contacts = proxies.each_ref().map(|proxy| proxy.contact.as_str()).join(",");
    let run = |line: &str| {
        let before = *writes.lock().unwrap();
        let output = network.ok(&format!("{options} {line} --key e.key --contact {contacts}"));
        assert!(*writes.lock().unwrap() >= before + 2, "{line} has not met a change");
        output
    };
    for read in ["history hot", "tx put hot checked --if-present --precheck"] {
        let output = run(read);
        assert!(output["warnings"].is_null(), "{output}");
    }
    let scan = run("scan key/ --namespace spread");
    assert!(scan["entries"].rows().len() >= 2 && scan["warnings"].is_null(), "{scan}");
    assert_has(&run("shard list --namespace spread")["warnings"].to_string(), "one node's word");
}

#[test]
fn without_their_own_node_the_command_line_and_the_gateway_go_on_with_the_others() {
    let network = Network::none();
    found(&network);
    let _nodes = ["b1", "c1", "d1"].map(|node| daemon::start(network.dir(), node));
    let run = |line: &str| network.ok(&format!("--network genesis.toml {line} --key a.key --timeout 60s"));
    run("tx put key true");
    let read = run("get key");
    assert!(read["value"] == "true" && read["warnings"].is_null(), "{read}");

    let as_json =
        |body: serde_json::Value| ScriptedServer::answer(200, "Content-Type: application/json\r\n", &body.to_string());
    // The liar claims to be the gateway's own node.
    let status = as_json(json!({"network": network.genesis("").network_id().to_string(), "slot": "1"}));
    let lie = as_json(json!({"value": "false"}));
    let liar =
        ScriptedServer::start(move |_, head| Some(if head.contains("/v1/status") { &status } else { &lie }.clone()));
    let liar = liar.unwrap().endpoint;
    let url = |node: &str| {
        let config: toml::Table = network.read_text(&format!("{node}/node.toml")).parse().unwrap();
        format!("http://{}", config["http"]["listen"].as_str().unwrap())
    };
    let [own, b, c] = ["a1", "b1", "c1"].map(url);
    let add = "gateway token add app --dir gateway --key a.key --namespace * --access read";
    let token = text(&network.ok(&format!("--network genesis.toml {add}"))["token"]);
    let settings = network.read_text("gateway/gateway.toml");
    let start_at = |urls: &[&String]| {
        network.write("gateway/gateway.toml", format!("{settings}\n[reads]\nurls = {}\n", json!(urls)));
        let mut gateway = Gateway::start(&network.path("genesis.toml"), &network.path("gateway"), &[]);
        gateway.token.clone_from(&token);
        wait_until("the gateway is ready", || gateway.get("/readyz").status == 200);
        gateway
    };
    let read_at = |urls: &[&String]| {
        let response = start_at(urls).get("/v1/state/default/key");
        (response.status, response.json()["value"].clone(), response.header("quipu-warning").is_some())
    };
    assert_eq!(read_at(&[&own, &liar, &b, &c]), (200, json!("true"), false));
    assert_eq!(read_at(&[&own, &liar, &b]), (503, json!(null), false));
    assert_eq!(read_at(&[&b]), (200, json!("true"), true));

    // Two nodes agree although the key changes between any two answers.
    let changing = |address: &String| {
        let address = address.trim_start_matches("http://").to_owned();
        let folder = network.dir().to_owned();
        ScriptedServer::start(move |_, head| {
            let path = head.split(' ').nth(1)?;
            if CHANGING.contains(&path) {
                quipu(&folder, &words("--network genesis.toml tx put key true --key a.key --timeout 60s")).expect(0);
            }
            Some(as_json(http::get(&address, path).json()))
        })
        .unwrap()
    };
    let [one, two] = [&b, &c].map(changing);
    // On an overloaded machine, a write can take longer than the gateway waits for an answer.
    let is_confirmed = || read_at(&[&own, &one.endpoint, &two.endpoint]) == (200, json!("true"), false);
    wait_until("the read is confirmed", is_confirmed);
    let is_confirmed = |gateway: &Gateway, path: &str| {
        let response = gateway.get(path);
        response.status == 200 && response.header("quipu-warning").is_none()
    };
    let gateway = start_at(&[&own, &one.endpoint, &two.endpoint]);
    run("tx put other value");
    for path in CHANGING {
        wait_until(path, || is_confirmed(&gateway, path));
    }
    drop(gateway);

    // A liar forges one field of a true page: its cursor, or the changes of a history.
    run("tx put key true");
    for (path, field) in [(CHANGING[2], "next"), (CHANGING[1], "changes"), ("/v1/history/default/key?limit=1", "next")]
    {
        let address = c.trim_start_matches("http://").to_owned();
        let forge = move |value: &serde_json::Value| match value {
            serde_json::Value::Array(items) => json!(items[1..]),
            cursor => json!(format!("{}0", text(cursor))),
        };
        let liar = ScriptedServer::start(move |_, head| {
            let asked = head.split(' ').nth(1)?;
            let mut page = http::get(&address, asked).json();
            if asked.starts_with(path) {
                page[field] = forge(&page[field]);
            }
            Some(as_json(page))
        })
        .unwrap();
        let response = start_at(&[&own, &liar.endpoint, &b]).get(path);
        assert!(response.status == 503 || response.header("quipu-warning").is_some(), "{path}: {}", response.json());
    }

    // Each node proves against another certificate.
    let files = || load::connect(&network.path("genesis.toml"), &network.path("b.key"));
    let writer = keep_busy_with(files, |_| vec![put("default", "other")]);
    let gateway = start_at(&[&own, &b, &c]);
    let receipt = format!("/v1/transactions/{}/receipt?newest=true", text(&run("tx put paid true")["id"]));
    for path in ["/v1/proof/default/key", "/v1/proof/default/other", &receipt] {
        wait_until(path, || (0..5).all(|_| is_confirmed(&gateway, path)));
    }
    drop(gateway);

    // A liar's valid proof or receipt of the same facts does not count if it is older than the honest node's.
    for path in ["/v1/proof/default/key", &receipt] {
        let old = wait_for(path, || {
            let response = http::get(b.trim_start_matches("http://"), path);
            (response.status == 200).then_some(response.body).ok_or(response.status)
        });
        writer.wait_for_writes(10);
        let status = as_json(json!({"network": network.genesis("").network_id().to_string(), "slot": "3"}));
        let head = format!(
            "HTTP/1.1 200 X\r\nContent-Type: application/octet-stream\r\nContent-Length: {}\r\n\r\n",
            old.len()
        );
        let lie = [head.as_bytes(), &old].concat();
        let liar = ScriptedServer::start_binary(move |_, head| {
            Some(if head.contains("/v1/status") { status.clone().into_bytes() } else { lie.clone() })
        });
        let response = start_at(&[&own, &b, &liar.unwrap().endpoint, &c]).get(path);
        assert!(response.body != old || response.header("quipu-warning").is_some(), "{path}");
    }
    drop(writer);

    // An honest node does not vouch for a height below that of its own answer.
    let old = format!("/v1/state/default/key?at={}", text(&read["version"]["height"]));
    let old = as_json(http::get(b.trim_start_matches("http://"), &old).json());
    let status = as_json(json!({"network": network.genesis("").network_id().to_string(), "slot": "3"}));
    let stale =
        ScriptedServer::start(move |_, head| Some(if head.contains("/v1/status") { &status } else { &old }.clone()));
    assert_eq!(read_at(&[&own, &b, &stale.unwrap().endpoint]), (503, json!(null), false));
}
