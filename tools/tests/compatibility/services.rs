//! The files that `services.sh` describes: today's programs continue with a vault, a gateway's directory and a mirror.

use quipu_testkit::{Process, http, reserve_address};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::fixture::Fixture;
use crate::json::assert_compatible;
use crate::run::words;

test_fixtures!(
    a_vault_a_gateway_and_a_mirror_continue,
    quick: [services_5be288a],
    full: [services_f633b7d5, services_b081cb27, services_45e96403]
);

fn a_vault_a_gateway_and_a_mirror_continue(fixture: &Fixture) {
    let _cluster = Cluster::start(fixture, "stopped");
    fixture.replay("content");
    fixture.ok("tx put parcel bob --if-value alice");
    repeat_the_gateways_put(fixture);

    let [continued, new] = ["mirror.db", "new.db"].map(|file| {
        fixture.ok(&format!("mirror {file}"));
        let database = rusqlite::Connection::open(fixture.path(file)).unwrap();
        let query = "SELECT group_concat(transaction_id || hex(key) || hex(value) ORDER BY namespace, key) FROM state";
        database.query_row(query, [], |row| row.get::<_, String>(0)).unwrap()
    });
    assert_eq!(continued, new);
}

/// The gateway must answer from its stored idempotency key, and leave the newer value alone.
fn repeat_the_gateways_put(fixture: &Fixture) {
    let address = reserve_address();
    let line = format!("gateway --dir gateway --listen {address} --retention 876000h");
    let gateway = Process::spawn(fixture.command(&words(&line)), &fixture.path("gateway.log"));
    gateway.wait_until("the gateway is ready", || {
        http::request(address, "GET /readyz", &[], b"").is_ok_and(|response| response.status == 200)
    });
    let bearer = format!("Bearer {}", fixture.read_text("gateway/token").trim());
    let headers = [("Authorization", &*bearer), ("Idempotency-Key", "\"first\""), ("Content-Type", "application/json")];
    let answer = http::request(address, "PUT /v1/state/default/parcel", &headers, br#"{"value": "alice"}"#);
    let stored: Value = serde_json::from_str(&fixture.read_text("gateway.answer")).unwrap();
    assert_compatible(&stored, &answer.unwrap().expect(200), "the repeated put");
    assert_eq!(fixture.ok("get parcel")["value"], "bob");
}
