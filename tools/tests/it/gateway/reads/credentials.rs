//! Reads with a revoked key, with the token of a shard, and with an OIDC token that expires.

use std::fs;
use std::process::Command;

use quipu_testkit::ScriptedServer;

use super::{Api, apply, put, start};
use crate::gateway::{Gateway, two_shards};
use crate::run::network::Network;
use crate::run::{said, text};
use crate::site::{replace_file, surroundings};

fn assert_a_revoked_key_is_locked_out(engine: &str) {
    let network = Network::none();
    network.ok_all(&[
        &format!("network up --nodes 4 --engine {engine} --detach"),
        "key generate clerk.key",
        "key generate new.key",
        "member add clerk clerk.key --role writer",
        "organisation delegate development --rotate",
    ]);
    let gateway = start(&network, "");
    let token = network.ok("gateway token add clerk --dir gateway --key clerk.key --access write --namespace default");
    let clerk = Api::new(gateway.address, &text(&token["token"]));
    let headers = [("Authorization", clerk.authorization.as_str())];
    let write = || gateway.send("PUT", "/v1/state/default/key", &headers, br#"{"value": "v"}"#);
    let with_key = [headers[0], ("Idempotency-Key", "once")];
    let once = |body: &str| gateway.send("PUT", "/v1/state/default/once", &with_key, body.as_bytes());
    let query = "only=transactions&namespace=default";
    let mut events = clerk.watch(query, "");
    let mut other_events = Api::of(&gateway).watch(query, "");
    let first = write().expect(200);
    assert_eq!(events.next().unwrap().1["id"], first["id"]);
    let stored = once(r#"{"value": "v"}"#).expect(200);
    assert_eq!(events.next().unwrap().1["id"], stored["id"]);
    let transaction = format!("/v1/transactions/{}", text(&first["id"]));
    let local = "/v1/state/default?consistency=local";
    let paths = ["/v1/state/default/key", local, "/v1/status", "/v1/blocks", transaction.as_str()];

    network.ok("member revoke clerk --alone");
    for path in paths {
        clerk.get(path, &[]).refused(403, "unknown_member");
    }
    assert_eq!(events.next(), None);
    clerk.get("/v1/events", &[]).refused(403, "unknown_member");
    write().refused(403, "unknown_member");
    once(r#"{"value": "v"}"#).refused(403, "unknown_member");
    once(r#"{"value": "other"}"#).refused(403, "unknown_member");
    let second = apply(&gateway, &[put("default", "key", "other")]);
    assert_eq!(other_events.nth(2).unwrap().1["id"], second["id"]);

    network.ok("member rotate clerk new.key --alone");
    clerk.get(&transaction, &[]).refused(403, "unknown_member");
    fs::rename(network.path("new.key"), network.path("clerk.key")).unwrap();
    let mut events = clerk.watch(query, "");
    let third = write().expect(200);
    assert_eq!(events.next().unwrap().1["id"], third["id"]);
    for path in paths {
        clerk.ok(path);
    }
    assert_eq!(once(r#"{"value": "v"}"#).expect(200), stored);
}

#[test]
fn a_revoked_key_is_locked_out_if_the_gateway_connects_with_another() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    let network = Network::up(1);
    network.ok_all(&[
        "key generate clerk.key",
        "member add clerk clerk.key --role writer",
        "organisation delegate development --rotate",
        "tx put key value",
    ]);
    let token = network.ok("gateway token add clerk --dir gateway --key clerk.key --access read --namespace default");
    let connect_key = network.path("client.key");
    let options = ["--connect-key", connect_key.to_str().unwrap()];
    let gateway = Gateway::start(network.dir(), &network.path("gateway"), &options);
    let clerk = Api::new(gateway.address, &text(&token["token"]));
    let mut events = clerk.watch("only=transactions&namespace=default", "");
    clerk.ok("/v1/state/default/key");

    network.ok("member revoke clerk --alone");
    clerk.get("/v1/state/default/key", &[]).refused(403, "unknown_member");
    assert_eq!(events.next(), None);

    network.ok_all(&["key generate clerk.key.next", "member rotate clerk clerk.key.next --alone"]);
    clerk.ok("/v1/state/default/key");
}

#[test]
fn a_revoked_key_is_locked_out_on_raft() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    assert_a_revoked_key_is_locked_out("raft");
}

#[test]
fn a_revoked_key_is_locked_out_on_paxos() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    assert_a_revoked_key_is_locked_out("paxos");
}

#[test]
fn a_revoked_key_is_locked_out_on_bft() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    assert_a_revoked_key_is_locked_out("bft");
}

#[test]
fn a_shard_gets_only_the_token_of_its_own_section() {
    let network = two_shards();
    network.ok("namespace add local --writers everyone");
    let id = text(&network.ok("tx put key value --namespace local --network shard2")["id"]);
    network.ok("network down --dir shard2");
    let file = network.path("shard2/node1/node.toml");
    let token = "\n[[http.tokens]]\nname = 'gateway'\n\
                 sha256 = 'ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad'";
    fs::write(&file, fs::read_to_string(&file).unwrap() + token).unwrap();
    network.write("node.token", "abc");
    let up = network.ok("network up --dir shard2 --detach");
    let path = format!("/v1/transactions/{id}");
    let token_file = "token_file = '../node.token'";

    let refused = start(&network, &format!("[reads]\n{token_file}")).get(&path).expect(503);
    assert!(text(&refused["detail"]).contains("needs one; see [reads.shards.shard2]"), "{refused}");
    for name in ["shard2", &text(&up["network"])] {
        let url = &up["nodes"][0]["http"];
        let gateway = start(&network, &format!("[reads.shards.{name}]\nurls = [{url}]\n{token_file}"));
        let api = Api::of(&gateway);
        assert_eq!(api.ok(&path)["status"], "applied");
        assert_eq!(api.watch("shard=shard2&namespace=local&from=1", "").next().unwrap().1["id"], id);
    }
}

/// Prints a key set, with two of its tokens, which expire in one hour and in three.
const ISSUE_TOKENS: &str = "
const { generateKeyPairSync, sign } = require('node:crypto');
const { publicKey, privateKey } = generateKeyPairSync('ed25519', { publicKeyEncoding: { format: 'jwk' } });
const tokens = [1, 3].map((hours) => {
  const claims = { iss: 'http://localhost', aud: 'gw', sub: 'shop', exp: Math.floor(Date.now() / 1000) + hours * 3600 };
  const body = [{ alg: 'EdDSA' }, claims].map((it) => Buffer.from(JSON.stringify(it)).toString('base64url')).join('.');
  return body + '.' + sign(null, Buffer.from(body), privateKey).toString('base64url');
});
console.log(JSON.stringify({ keys: [publicKey], tokens }));";

#[test]
fn a_stream_ends_when_its_oidc_token_expires_and_resumes_with_the_next() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    let Some(node) = quipu_testkit::find_program("node") else {
        return quipu_testkit::skip("no Node.js");
    };
    let network = Network::up(1);
    let issued = said(Command::new(node).args(["-e", ISSUE_TOKENS])).json();
    let keys = ScriptedServer::answer(200, "", &issued.to_string());
    let url = ScriptedServer::start(move |_, _| Some(keys.clone())).unwrap().endpoint;
    let config = format!(
        "[oidc]\nissuer = 'http://localhost'\njwks_uri = '{url}'\naudience = 'gw'\n[[oidc.callers]]\n\
         claims = {{ sub = 'shop' }}\nkey = 'client.key'\nnamespaces = ['default']\naccess = 'read'"
    );
    network.write("sso.toml", config);
    let mut command = network.plain(&["gateway", "--config", "sso.toml"]);
    command.envs(surroundings(network.dir()));
    let gateway = Gateway::spawn(command, &network.path("gateway"));
    let [old, new] = [0, 1].map(|index| Api::new(gateway.address, &text(&issued["tokens"][index])));
    let [mut expiring, lasting] = [&old, &new].map(|api| api.watch("only=transactions", ""));
    network.ok("tx put key first");
    let (position, _) = expiring.next().unwrap();

    replace_file(&network.path("clock"), "7200");
    assert_eq!(old.get("/v1/status", &[]).expect(401)["detail"], "the token has expired");
    assert_eq!(expiring.next(), None);
    let second = network.ok("tx put key second");
    for (mut events, index) in [(lasting, 1), (new.watch("only=transactions", &position), 0)] {
        assert_eq!(events.nth(index).unwrap().1["id"], second["id"]);
    }
}
