//! Private values through the gateway: their routes, their scope, and what is left after an erasure.

use std::{fs, thread};

use quipu_testkit::files::paths;
use quipu_testkit::http::Response;
use quipu_testkit::{S3Server, SshAgent, wait_until};
use serde_json::json;

use super::Gateway;
use crate::run::network::Network;
use crate::run::{said, text, words};

const PRICE: &str = "/v1/private/deals/price";
const SECRET: &str = "the-agreed-price";
const OURS: &str = "--namespace deals --vault vault --identity our.age";
const BANK: &str = "--namespace deals --vault vault --identity bank.age --key bank.key";
const BYTES: &str = "application/octet-stream";
const MAX_BYTES: usize = 32_768;

/// A gateway for the private namespace `deals`, whose token has the private scope.
pub(super) fn start() -> (Network, Gateway) {
    let network = Network::up(1);
    network.ok(&format!("private init {OURS}"));
    fs::create_dir(network.path("vault")).unwrap();
    let options = format!("--vault vault --identity our.age --max-body-bytes {MAX_BYTES}");
    let mut gateway = Gateway::start(network.dir(), &network.path("gw"), &words(&options));
    gateway.token = token(&network, "sales --key client.key --namespace * --access read --private write");
    (network, gateway)
}

fn token(network: &Network, grant: &str) -> String {
    text(&network.ok(&format!("gateway token add {grant} --dir gw"))["token"])
}

fn put(gateway: &Gateway, idempotency_key: &str, value: &str) -> Response {
    let body = json!({"value": value}).to_string();
    gateway.send("PUT", PRICE, &[("Idempotency-Key", idempotency_key)], body.as_bytes())
}

fn erase(gateway: &Gateway, idempotency_key: &str) -> Response {
    let headers = [("Idempotency-Key", idempotency_key), ("Content-Type", "")];
    gateway.send("DELETE", PRICE, &headers, b"")
}

#[track_caller]
fn assert_refused(response: &Response, status: u16, code: &str) {
    assert_eq!(response.expect(status)["code"], code);
    assert_eq!(response.header("cache-control"), Some("no-store"));
}

#[test]
fn a_put_happens_once_and_cannot_be_guessed_after_its_erasure() {
    let (network, mut gateway) = start();
    let first = put(&gateway, "first", SECRET).expect(200);
    let writer = token(&network, "stock --key client.key --namespace * --access write");
    let reader = std::mem::replace(&mut gateway.token, writer);
    let plain = gateway.send("PUT", "/v1/state/deals/price", &[], br#"{"value": "212"}"#);
    assert_eq!(plain.expect(422)["code"], "plain_value");
    gateway.token = reader;
    let check_repeats = |gateway: &Gateway| {
        assert_refused(&put(gateway, "first", "a guess"), 422, "idempotency_key_reused");
        assert_refused(&erase(gateway, "first"), 422, "idempotency_key_reused");
        let repeat = put(gateway, "first", SECRET);
        assert_eq!((&repeat.expect(200), repeat.header("idempotent-replayed")), (&first, Some("true")));
        assert_eq!(paths(network.path("vault")).len(), 1);
    };
    check_repeats(&gateway);

    // A torn last record leaves the signed transaction without its reply.
    gateway.kill();
    let store = paths(network.path("gw/idempotency"));
    let log = store.iter().find(|path| path.extension() == Some("log".as_ref())).unwrap();
    let records = fs::read(log).unwrap();
    fs::write(log, &records[..records.len() - 9]).unwrap();
    gateway.restart();
    check_repeats(&gateway);

    put(&gateway, "second", "new").expect(200);
    assert_eq!(put(&gateway, "first", SECRET).expect(200), first);
    assert_eq!(gateway.get(PRICE).expect(200)["value"], "new");
    let old = gateway.get(&format!("{PRICE}?at={}", text(&first["height"]))).expect(200);
    assert_eq!((&old["value"], &old["hash"]), (&json!(SECRET), &first["hash"]));
    assert_eq!(old["height"], first["height"]);
    assert_eq!(gateway.get(&format!("{PRICE}?time=9999-01-01")).expect(200)["value"], "new");

    fs::rename(network.path("vault"), network.path("unmounted")).unwrap();
    for response in [erase(&gateway, "erase"), put(&gateway, "third", SECRET), gateway.get(PRICE)] {
        assert_refused(&response, 503, "vault_unavailable");
    }
    fs::rename(network.path("unmounted"), network.path("vault")).unwrap();

    let file = paths(network.path("vault")).remove(0);
    assert_refused(&gateway.send("DELETE", &format!("{PRICE}%0D"), &[], b""), 404, "not_found");
    let mut erased = erase(&gateway, "erase").expect(200);
    assert_eq!(erased["key"], "price");
    assert_eq!(erased["deleted"], "2");
    erased["deleted"] = json!("1");
    for key in ["erase", "again"] {
        assert!(paths(network.path("vault")).is_empty());
        fs::write(&file, "left by a crash").unwrap();
        assert_eq!(erase(&gateway, key).expect(200) == erased, key == "erase");
    }
    for guess in [SECRET, "a guess"] {
        assert_eq!(put(&gateway, "first", guess).expect(200), first);
    }
    assert_refused(&gateway.get(PRICE), 410, "erased");
    assert_refused(&put(&gateway, "third", SECRET), 410, "erased");
    assert!(paths(network.path("vault")).is_empty());
    let written = gateway.log() + &String::from_utf8_lossy(&records);
    assert!(written.contains(&text(&first["hash"])) && !written.contains(SECRET));
    assert!(written.contains(&format!("private read caller=\"token:sales\" path=\"{PRICE}\" version=")));
    assert!(written.contains("status=410") && written.contains("deleted=2"));
}

#[test]
fn only_the_private_scope_reaches_values_and_their_records() {
    let (network, mut gateway) = start();
    put(&gateway, "first", SECRET).expect(200);
    let add = |grant: &str| token(&network, &format!("{grant} --key client.key --access write"));
    let tokens = [
        (network.read_text("gw/token").trim().to_owned(), 403),
        (add("plain --namespace *"), 403),
        (add("elsewhere --namespace default --private write"), 403),
        (add("reader --namespace deals,default --private read"), 200),
    ];
    // The ledger accepts these writes, because they repeat the present records.
    let records = [".reader/development", ".access/price", "price"]
        .map(|key| (key, network.ok(&format!("get {key} --namespace deals"))["value"].take()));
    let check_plain_writes = |gateway: &Gateway, namespace: &str, status| {
        for (key, value) in &records {
            // A recipient and an access record need the scope in every namespace.
            let status = if namespace == "default" && key.starts_with('.') { 403 } else { status };
            let operation = json!({"op": "put", "namespace": namespace, "key": key, "value": value});
            let operations = json!({"operations": [{"op": "delete", "key": "other"}, operation]});
            gateway.post("/v1/apply", &operations).expect(status);
            let path = format!("/v1/state/{namespace}/{key}");
            let body = json!({"value": value}).to_string();
            gateway.send("PUT", &path, &[], body.as_bytes()).expect(status);
        }
    };
    for (token, read_status) in tokens {
        gateway.token = token;
        gateway.get(PRICE).expect(read_status);
        assert_refused(&put(&gateway, "put", "v"), 403, "forbidden");
        assert_refused(&erase(&gateway, "erase"), 403, "forbidden");
        check_plain_writes(&gateway, "deals", 403);
    }
    let mut without_vault = Gateway::start(network.dir(), &network.path("gw2"), &["--config", "gw/gateway.toml"]);
    check_plain_writes(&without_vault, "deals", 403);
    check_plain_writes(&without_vault, "default", 200);
    without_vault.token = add("both --namespace * --private write");
    check_plain_writes(&without_vault, "deals", 200);
    assert_refused(&without_vault.get(PRICE), 404, "no_vault");
}

#[test]
fn values_are_exchanged_with_another_organisation_whose_members_cannot_use_the_identity() {
    let (network, mut gateway) = start();
    network.ok_all(&[
        "key generate bank.key",
        "key generate boss.key",
        "genesis organisation bank --administrator boss.key --out bank.toml",
        "organisation add bank.toml",
        "member add clerk bank.key --organisation bank --administrator administrator.key --administrator boss.key",
        &format!("private init {BANK}"),
        &format!("private init --rotate {OURS}"),
        &format!("private put theirs --value-file bank.toml {BANK}"),
    ]);
    let theirs = "/v1/private/deals/theirs";
    let offer = "/v1/private/deals/offer";
    assert_refused(&gateway.get(theirs), 403, "not_a_reader");
    assert_refused(&gateway.send("DELETE", theirs, &[], b""), 403, "not_owner");
    let send = |path: &str, body: &str| gateway.send("PUT", path, &[("Idempotency-Key", "k")], body.as_bytes());
    let certified = send(&format!("{offer}?readers=bank&wait=certified"), r#"{"value": "7"}"#);
    assert_eq!(certified.expect(200)["certified"], true);
    send(offer, r#"{"value": "7", "readers": ["bank"]}"#).expect(200);
    assert_refused(&send(offer, r#"{"value": "7"}"#), 422, "idempotency_key_reused");
    assert_eq!(network.ok(&format!("private get offer {BANK}"))["value"], "7");
    assert_eq!(gateway.get(offer).expect(200)["readers"], json!(["development", "bank"]));
    put(&gateway, "ours", SECRET).expect(200);

    gateway.token = token(&network, "clerk --key bank.key --namespace deals --access read --private write");
    assert_refused(&gateway.get(PRICE), 403, "not_a_reader");
    for method in ["GET", "PUT", "DELETE"] {
        assert_refused(&gateway.send(method, theirs, &[], br#"{"value": ""}"#), 403, "wrong_identity");
    }
}

#[test]
fn values_are_exact_up_to_the_limit_and_each_failure_has_its_code() {
    let (network, gateway) = start();
    let put_bytes = |path: &str, value: &[u8]| gateway.send("PUT", path, &[("Content-Type", BYTES)], value);
    // Concurrent first puts conflict on the access record, and are planned again.
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| put_bytes(PRICE, b"").expect(200));
        }
    });
    assert_eq!(gateway.get(PRICE).expect(200)["value"], "");
    assert_eq!(paths(network.path("vault")).len(), 4);
    let large = vec![0xff; MAX_BYTES + 1];
    put_bytes(PRICE, &large[1..]).expect(200);
    super::openapi::check_description(&gateway);
    let both = gateway.send("GET", PRICE, &[("Accept", &format!("application/json, {BYTES}"))], b"");
    assert_eq!(both.header("content-type"), Some("application/json"));
    let raw = gateway.send("GET", PRICE, &[("Accept", BYTES)], b"");
    assert_eq!((&raw.body[..], raw.header("cache-control")), (&large[1..], Some("no-store")));
    put_bytes(PRICE, &large).expect(413);
    assert_refused(&put_bytes(&format!("{PRICE}?readers=nobody"), b""), 422, "no_recipient");
    assert_refused(&put_bytes(&format!("{PRICE}?reader=bank"), b""), 400, "invalid_request");

    network.write("large", large);
    network.ok(&format!("private put large --value-file large {OURS}"));
    for (path, status, code) in [
        ("deals/large", 413, "value_too_large"),
        ("deals/none", 404, "not_found"),
        ("deals/price?at=0", 404, "not_found"),
        ("deals/price?at=2000-01-01", 404, "not_found"),
        ("deals/price?time=2000-01-01", 404, "not_found"),
        ("deals/price?time=1", 400, "invalid_request"),
        ("deals/price?at=1&time=2000-01-01", 400, "invalid_request"),
        ("deals/price?at=999999", 404, "not_found"),
        ("default/price", 404, "not_private"),
        ("deals/.access/price", 400, "invalid_request"),
        ("deals/%ff", 400, "invalid_request"),
    ] {
        assert_refused(&gateway.get(&format!("/v1/private/{path}")), status, code);
    }
    paths(network.path("vault")).iter().for_each(|file| fs::write(file, "damaged").unwrap());
    let damaged = gateway.get(PRICE);
    assert_refused(&damaged, 502, "mismatch");
    assert!(!damaged.json().to_string().contains("vault/") && gateway.log().contains("vault/"));
}

#[test]
fn a_running_gateway_follows_the_move_to_a_post_quantum_key() {
    let (network, gateway) = start();
    let first = put(&gateway, "first", SECRET).expect(200);
    assert!(first["warnings"].is_null());
    // The new key is not published yet, so the organisation itself is a reader with an X25519 recipient.
    quipu_client::private::Identity::rotate_post_quantum(&network.path("our.age")).unwrap();
    let exposed = put(&gateway, "exposed", "other").expect(200);
    assert!(text(&exposed["warnings"][0]).contains("use X25519"), "{exposed}");
    network.ok(&format!("private init --post-quantum {OURS}"));
    assert!(put(&gateway, "second", "new").expect(200)["warnings"].is_null());
    assert_eq!(network.ok(&format!("private sync {OURS}"))["reencrypted"], "2");
    assert_eq!(gateway.get(PRICE).expect(200)["value"], "new");
    assert_eq!(gateway.get(&format!("{PRICE}?at={}", text(&first["height"]))).expect(200)["value"], SECRET);
    assert_eq!(put(&gateway, "first", SECRET).expect(200), first);
}

#[test]
fn a_new_vault_in_s3_is_logged_and_keeps_nothing_of_an_unsigned_put_or_an_erased_key() {
    let Some((agent, server)) = SshAgent::start().zip(S3Server::start()) else {
        return;
    };
    server.set_versioning("Enabled");
    let network = Network::up(1);
    agent.add_key(&network.path("ann.pub"), "ed25519");
    network.ok_all(&[&format!("private init {OURS}"), "member add ann ann.pub --role writer"]);
    let command = |line: &str| {
        let mut command = network.plain(&words(line));
        command.env("SSH_AUTH_SOCK", agent.socket()).envs(server.environment());
        command
    };
    let serve = command("gateway --vault s3://quipu/vault --identity our.age");
    let mut gateway = Gateway::spawn(serve, &network.path("gw"));
    let add = "gateway token add ann --dir gw --key agent:ann.pub --namespace * --access read --private write";
    gateway.token = text(&said(command(add).env("QUIPU_OUTPUT", "json")).expect(0).json()["token"]);
    wait_until("the gateway warns", || gateway.log().contains("the vault has no objects"));
    fs::create_dir_all(network.path("vault")).unwrap();
    network.write("value", SECRET);
    network.ok(&format!("private put elsewhere --value-file value {OURS}"));
    for _ in 0..2 {
        let headers = [("Idempotency-Key", "mistyped"), ("Content-Type", "")];
        gateway.send("DELETE", "/v1/private/deals/elsewhere", &headers, b"").expect(503);
    }
    put(&gateway, "first", SECRET).expect(200);
    assert_eq!(erase(&gateway, "erase").expect(200)["deleted"], "1");
    agent.ssh_add(&["-D"]);
    let unsigned = gateway.send("PUT", &format!("{PRICE}2"), &[], br#"{"value": "7"}"#);
    assert_refused(&unsigned, 503, "signer_unavailable");
    assert_eq!(server.count_versions("vault"), 0);
}

#[test]
fn an_erasure_by_a_path_that_a_proxy_may_have_changed_is_refused() {
    let (network, gateway) = start();
    // The second alias comes after all these.
    let record = json!({"owner": "development", "readers": ["development"], "erased": false}).to_string();
    for batch in 0..20 {
        let put = |number| json!({"op": "put", "key": format!(".access/a{batch}-{number}"), "value": record});
        network.write("keys.json", json!(Vec::from_iter((0..500).map(put))).to_string());
        network.ok("tx apply keys.json --namespace deals");
    }
    let send = |method, key: &str| {
        let body: &[u8] = if method == "PUT" { br#"{"value": "x"}"# } else { b"" };
        gateway.send(method, &format!("/v1/private/deals/{key}"), &[], body)
    };
    for (other, path) in [("files%2F%2F7", "files/7"), ("x%2F..%2F8", "8")] {
        for key in [&format!("-?exact_key={other}"), path] {
            send("PUT", key).expect(200);
        }
        // nginx makes the second path of the first. A repeated erasure arrives in the same way.
        for _ in 0..2 {
            assert!(text(&send("DELETE", path).expect(400)["detail"]).contains("exact_key"));
            send("DELETE", other).expect(200);
        }
        send("GET", path).expect(200);
        send("DELETE", &format!("-?exact_key={path}")).expect(200);
    }
}
