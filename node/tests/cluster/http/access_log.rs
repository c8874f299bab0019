//! The access log of real nodes: what it says about callers, a full disk, rotation under load, and a crash.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use quipu_client::protocol::{Consistency, RequestBody, ResponseBody, SyncRequest, Unavailable};
use quipu_client::{Client, ClientSettings, Endpoint};
use quipu_crypto::id::Height;
use quipu_crypto::key::SecretKey;
use quipu_ledger::operation::Namespace;
use quipu_node::api::http::operations_json;
use quipu_node::config::CONFIG_FILE;
use quipu_node::config::http::Token;
use quipu_testkit::http::{self, Connection};
use quipu_testkit::{reserve_address, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::governed::{Governor, WAIT, put};
use crate::http::Served;
use crate::http::access::{cookie, edit, log_in, subscribe, token};
use crate::mounts::{Disks, fill};
use crate::processes::{Processes, slot};

const BINARY: (&str, &str) = ("Content-Type", "application/octet-stream");

fn configure(dir: &Path, path: &Path) {
    let file = dir.join(CONFIG_FILE);
    let config = fs::read_to_string(&file).unwrap();
    let sections = format!("[proxy]\ntrusted = ['127.0.0.1']\n[access_log]\npath = '{}'\n", path.display());
    fs::write(file, format!("{config}\n{sections}")).unwrap();
}

/// The complete lines of a log.
fn lines(path: &Path) -> Vec<Value> {
    fs::read_to_string(path).unwrap().lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

fn has_line(path: &Path, fields: &Value) -> bool {
    lines(path).iter().any(|line| fields.as_object().unwrap().iter().all(|(name, value)| line[name] == *value))
}

/// It does not wait, because a line precedes its response.
#[track_caller]
fn expect_line(path: &Path, fields: &Value) {
    assert!(has_line(path, fields), "{fields} is not in\n{}", fs::read_to_string(path).unwrap());
}

fn get(key: &str) -> RequestBody {
    let namespace = Namespace::new("default").unwrap();
    RequestBody::Get { namespace, key: key.into(), at: None, consistency: Consistency::Linearizable }
}

#[test]
fn every_http_request_has_a_line_with_its_caller_and_without_secrets() {
    let tokens = vec![Token { name: "shop".to_owned(), ..token("secret-token") }];
    let served =
        Served::start_in(1, |dir| configure(dir, "access.log".as_ref()), |http| http.tokens.clone_from(&tokens));
    let log = served.network.dir(0).join("access.log");
    let open = || Connection::open(served.address).unwrap();
    let bearer = ("Authorization", "Bearer secret-token");
    let login = log_in(open(), "/login", "secret-token", &[]);
    expect_line(&log, &json!({"operation": "POST /login", "caller": "token:shop"}));

    let session = ("Cookie", cookie(&login));
    let foreign = ("Origin", "https://other.example");
    for (id, header, status, caller) in [
        ("bearer", bearer, 404, Some("token:shop")),
        ("session", session, 404, Some("token:shop")),
        ("unknown", ("Authorization", "Bearer secret-guess"), 401, None),
        ("foreign", foreign, 403, None),
    ] {
        let headers = [header, ("X-Request-Id", id), ("X-Forwarded-For", "secret, 192.0.2.7")];
        assert_eq!(open().request("GET /v1/state/default/a%0Ab", &headers, b"").unwrap().status, status);
        let target = json!({"namespace": "default", "key": "a\nb"});
        let fields = json!({
            "request_id": id, "caller": caller, "status": status, "forwarded_for": "192.0.2.7", "target": target,
        });
        expect_line(&log, &fields);
    }

    let write = served.put("a", "secret-value");
    open().request("POST /v1/transactions", &[bearer, BINARY], write.bytes()).unwrap().expect(200);
    expect_line(&log, &json!({"outcome": "ok", "target": {"id": write.id().to_string()}}));
    let sender = served.network.client_key.public().to_string();
    let trial = json!({"sender": sender, "operations": operations_json(&[put("default", "b", "secret-value")])});
    let headers = [bearer, ("Content-Type", "application/json")];
    open().request("POST /v1/rules/try", &headers, trial.to_string().as_bytes()).unwrap().expect(200);
    expect_line(&log, &json!({"keys": [{"namespace": "default", "key": "b"}]}));
    let _stream = subscribe(open(), "/v1/events?from=1", &[bearer]);
    expect_line(&log, &json!({"operation": "GET /v1/events", "target": {"from": "1"}}));
    assert_eq!(open().request("GET /v1/secret?secret", &[bearer], b"").unwrap().status, 404);
    expect_line(&log, &json!({"operation": "GET", "status": 404}));

    // The interim response shows that the route is running.
    let mut leaving = open();
    leaving.send("POST /v1/transactions", &[bearer, BINARY, ("Expect", "100-continue"), ("Content-Length", "9")], b"");
    assert_eq!(leaving.head().unwrap().status, 100);
    drop(leaving);
    let submissions = || lines(&log).iter().filter(|line| line["operation"] == "POST /v1/transactions").count();
    wait_until("the request of a caller that has left is logged", || submissions() == 2);
    let mut malformed = open();
    malformed.write(b"secret\r\n\r\n");
    wait_until("the malformed request is logged", || has_line(&log, &json!({"operation": "malformed"})));
    let text = fs::read_to_string(&log).unwrap();
    assert!(!text.contains("secret") && !text.contains(session.1.split_once('=').unwrap().1), "{text}");
}

#[test]
fn a_quic_read_names_the_holder_of_its_key_also_after_an_edit() {
    let served = Served::start_in(1, |dir| configure(dir, "access.log".as_ref()), |_| {});
    let network = &served.network;
    let log = network.dir(0).join("access.log");
    Runtime::new().unwrap().block_on(async {
        let governor = Governor::new(network, network.client());
        governor.delegate_clerk().await;
        governor.as_administrator().apply(governor.edit_of_clerk(0, Some(1))).await;
        let blocks = RequestBody::Supply(SyncRequest::Blocks { first: Height(1), last: Height(2) });
        for (key, request, caller, outcome, target) in [
            (
                SecretKey::from_seed([91; 32]),
                get("a"),
                "member:clerk",
                "ok",
                json!({"namespace": "default", "key": "a"}),
            ),
            (network.client_key.clone(), blocks, "member:client", "refused", json!({"first": "1", "last": "2"})),
            (
                network.node_key(0),
                RequestBody::Block { height: Some(Height(1)) },
                "node:node1",
                "ok",
                json!({"block": "1"}),
            ),
        ] {
            let nodes = network.genesis.membership().nodes.iter().map(Endpoint::from).collect();
            let client = Client::new(nodes, &key, ClientSettings::default()).unwrap();
            client.call_node(slot(0), request, WAIT).await.unwrap();
            let key = key.public().to_string();
            expect_line(&log, &json!({"caller": caller, "public_key": key, "outcome": outcome, "target": target}));
            client.close().await;
        }
    });
}

#[test]
fn with_a_full_disk_a_node_serves_no_data_takes_part_in_consensus_and_recovers() {
    let volume = tempfile::tempdir().unwrap();
    let disks = Disks::default();
    if !disks.mount(volume.path(), 1) {
        return;
    }
    let log = volume.path().join("access.log");
    let operations = reserve_address();
    let prepare = |dir: &Path| {
        edit(dir, |config| config.operations.listen = Some(operations));
        configure(dir, &log);
    };
    // With two voters, nothing commits without this node.
    let served = Served::start_in(2, prepare, |_| {});
    served.submit(&served.put("a", "1"));
    fill(volume.path(), 0);
    let read = |id: &str| http::request(served.address, "GET /v1/state/default/a", &[("X-Request-Id", id)], b"");
    // The file's last page still takes a few lines.
    for id in (0..).map(|number| format!("read-{number}")) {
        let response = read(&id).unwrap();
        if response.status != 200 {
            response.refused(503, "unavailable");
            break;
        }
        expect_line(&log, &json!({"request_id": id}));
    }
    served.network.wait_for_log(0, "No space left on device");
    assert_eq!(http::get(operations, "/metrics").metric::<u8>("quipu_access_log_failing"), 1);
    assert_eq!(http::get(operations, "/readyz").json()["part"], "access_log");
    Runtime::new().unwrap().block_on(async {
        let client = served.network.client();
        let refused = client.call_node(slot(0), get("a"), WAIT).await.unwrap();
        assert!(matches!(refused, ResponseBody::Unavailable(Unavailable::Store(_))), "{refused:?}");
        let written = client.submit(&served.put("a", "2"), WAIT).await.unwrap();
        assert!(matches!(written, ResponseBody::Executed(_)), "{written:?}");
        let elsewhere = client.call(get("a"), WAIT).await.unwrap();
        assert!(matches!(elsewhere, ResponseBody::Value { entry: Some(_), .. }), "{elsewhere:?}");
        client.close().await;

        // A lagging Raft node asks only the leader whether it must sync.
        let nodes = served.network.genesis.membership().nodes.iter().map(Endpoint::from).collect();
        let peer = Client::new(nodes, &served.network.node_key(1), ClientSettings::default()).unwrap();
        let blocks = RequestBody::Supply(SyncRequest::Blocks { first: Height(1), last: Height(1) });
        let supplied = peer.call_node(slot(0), blocks, WAIT).await.unwrap();
        assert!(matches!(supplied, ResponseBody::Supply(_)), "{supplied:?}");
        peer.close().await;

        // A revocation reads before it writes.
        let nodes = served.network.genesis.membership().nodes.iter().map(Endpoint::from).collect();
        let key = SecretKey::from_seed([201; 32]);
        let administrator = Client::new(nodes, &key, ClientSettings::default()).unwrap();
        let read = administrator.call_node(slot(0), get("a"), WAIT).await.unwrap();
        assert!(matches!(read, ResponseBody::Value { entry: Some(_), .. }), "{read:?}");
        administrator.close().await;
    });

    fs::remove_file(volume.path().join("ballast")).unwrap();
    served.network.wait_for_log(0, "the access log can be written again");
    assert_eq!(read("after").unwrap().expect(200)["value"], "2");
    expect_line(&log, &json!({"request_id": "after"}));
    assert!(lines(&log).iter().any(|line| line["lost_requests"].as_u64() >= Some(2)));
}

#[test]
fn no_answered_request_is_lost_to_rotations_or_a_crash() {
    let mut served =
        Served::start_in(1, |dir| configure(dir, "access.log".as_ref()), |http| http.requests_per_second = 0);
    let dir = served.network.dir(0);
    let file = |number: usize| dir.join(format!("access.log.{number}"));
    let log = dir.join("access.log");
    let address = served.address;
    let sent = AtomicUsize::new(0);
    let read_until_killed = || {
        let mut connection = Connection::open(address).unwrap();
        let read = || {
            let id = sent.fetch_add(1, Ordering::Relaxed).to_string();
            let response = connection.request("GET /v1/status", &[("X-Request-Id", &id)], b"").ok()?;
            assert_eq!(response.status, 200);
            Some(id)
        };
        Vec::from_iter(std::iter::from_fn(read))
    };
    let answered = std::thread::scope(|scope| {
        let readers = [(); 4].map(|()| scope.spawn(read_until_killed));
        // The readers end only with the node, so a failure here must end it too.
        let rotated = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for number in 0..10 {
                fs::rename(&log, file(number)).unwrap();
                served.network.process(0).signal(Signal::HUP);
                wait_until("the new file has lines", || log.exists() && lines(&log).len() > 50);
            }
        }));
        served.network.kill(0);
        rotated.unwrap();
        Vec::from_iter(readers.into_iter().flat_map(|reader| reader.join().unwrap()))
    });
    served.network.launch(0);
    served.network.wait_for_log(0, "node started");
    http::request(address, "GET /v1/status", &[("X-Request-Id", "restarted")], b"").unwrap().expect(200);
    expect_line(&log, &json!({"request_id": "restarted"}));
    let all = (0..10).flat_map(|number| lines(&file(number))).chain(lines(&log));
    let logged = BTreeSet::from_iter(all.filter_map(|line| line["request_id"].as_str().map(str::to_owned)));
    assert_eq!(answered.iter().find(|id| !logged.contains(*id)), None);
}

#[test]
fn a_path_that_cannot_be_opened_fails_the_check_and_the_start() {
    let mut network = Processes::make(1, |_| {}, |_| {});
    configure(&network.dir(0), "missing/access.log".as_ref());
    let check = Command::new(quipu_testkit::node_program())
        .args(["config", "check", "--dir"])
        .arg(network.dir(0))
        .output()
        .unwrap();
    assert_eq!(check.status.code(), Some(1));
    for message in [String::from_utf8(check.stderr).unwrap(), network.refused(0)] {
        assert!(message.contains("missing/access.log: cannot be used as the access log"), "{message}");
    }
}
