//! Reads of a sharded namespace.

use std::collections::BTreeSet;

use quipu_crypto::id::TimeMs;
use quipu_genesis::text::write_time;
use serde_json::{Value, json};

use super::{Api, RAW, apply, put, start};
use crate::run::Rows as _;
use crate::run::network::Network;
use crate::run::text;

fn expect_a_tag_scanned_at_a_time(api: &Api, write: impl Fn(&str)) {
    write("old");
    let version = &api.ok("/v1/history/default/%7Bcar%7D%2Fa")["entries"][0];
    let at = write_time(TimeMs(text(&version["time"]).parse().unwrap()));
    write("new");
    let path = format!("/v1/state/default?prefix=%7Bcar%7D&limit=1&at={at}");
    let first = api.ok(&path);
    let second = api.ok(&format!("{path}&after={}", text(&first["next"])));
    for (page, key) in [(first, "{car}/a"), (second, "{car}/b")] {
        assert_eq!(json!([page["entries"][0]["key"], page["entries"][0]["value"]]), json!([key, "old"]));
    }
    let untagged = api.get(&format!("/v1/state/default?prefix=city&at={at}"), &[]);
    assert_eq!(untagged.status, 400);
    assert!(String::from_utf8_lossy(&untagged.body).contains("quipu scan --at"));
}

#[test]
fn sharded_keys_are_read_by_their_plain_names() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    let network = Network::sharded(2);
    network.ok("namespace add local --writers everyone");
    let gateway = start(&network, "");
    let api = Api::limited(&network, &gateway, "default,local");
    let mut keys = Vec::new();
    let mut shards = BTreeSet::new();
    while keys.len() < 5 || shards.len() < 2 {
        let key = format!("city/{:03}", keys.len());
        let written = apply(&gateway, &[put("default", &key, "open")]);
        let id = text(&written["id"]);
        let shard = text(&written["shard"]);
        assert_eq!(api.ok(&format!("/v1/transactions/{id}?wait=certified"))["certified"], true);
        let value = api.ok(&format!("/v1/state/default/{key}"));
        assert_eq!(json!([value["key"], value["value"], value["shard"]]), json!([key, "open", shard]));
        assert_eq!(api.get(&format!("/v1/state/default/{key}"), &[RAW]).body, b"open");
        let version = &api.ok(&format!("/v1/history/default/{key}"))["entries"][0];
        assert_eq!(json!([version["key"], version["id"]]), json!([key, id]));
        assert_eq!(api.ok(&format!("/v1/history/default/-?exact_key={key}"))["entries"][0]["id"], id);
        assert!(api.ok("/v1/history/default/-?exact_key=a/../b")["entries"][0].is_null());
        assert_eq!(api.ok(&format!("/v1/transactions/{id}"))["status"], "applied");
        let query = format!("namespace=default&shard={shard}&from={}", text(&written["height"]));
        assert_eq!(api.watch(&query, "").next().unwrap().1["id"], id);
        if shards.insert(shard.clone()) {
            network.write("proof", gateway.get(&format!("/v1/proof/default/{key}")).body);
            network.ok("proof verify proof --genesis .");
            let at = write_time(TimeMs(text(&version["time"]).parse().unwrap()));
            let then = api.ok(&format!("/v1/state/default/{key}?at={at}"));
            assert_eq!(json!([then["key"], then["value"], then["shard"]]), json!([key, "open", shard]));
            network.write("proof", gateway.get(&format!("/v1/proof/default/{key}?at={at}")).body);
            network.ok("proof verify proof --genesis .");
        }
        keys.push(key);
    }
    for reverse in [false, true] {
        let mut listed = Vec::new();
        let mut after = Some(String::new());
        while let Some(cursor) = after {
            let page = api.ok(&format!("/v1/state/default?prefix=city/&limit=2&reverse={reverse}{cursor}"));
            listed.extend(page["entries"].column("key"));
            after = page["next"].as_str().map(|next| format!("&after={next}"));
        }
        assert_eq!(listed, keys);
        keys.reverse();
    }

    // An intent's steps are in the system namespace, but a subscriber still sees its writes.
    let streams = shards.iter().map(|shard| api.watch(&format!("namespace=default&shard={shard}"), ""));
    let streams = Vec::from_iter(streams);
    apply(&gateway, &Vec::from_iter(keys.iter().map(|key| put("default", key, "closed"))));
    for stream in streams {
        let event = stream.map(|(_, data)| data.to_string()).find(|data| data.contains("closed"));
        assert!(!event.unwrap().contains("quipu.system"));
    }

    expect_a_tag_scanned_at_a_time(&api, |value| {
        apply(&gateway, &[put("default", "{car}/a", value), put("default", "{car}/b", value)]);
    });

    for (length, status) in [(1022, 200), (1023, 400)] {
        assert_eq!(gateway.get(&format!("/v1/proof/default/{}", "k".repeat(length))).status, status);
    }

    // The other shard's `local` is not the namespace that the token was given.
    let foreign = text(&network.ok("tx put key secret --namespace local --network shard2")["id"]);
    for (path, status) in [
        (format!("/v1/transactions/{foreign}").as_str(), 403),
        (&format!("/v1/transactions/{foreign}?wait=committed"), 403),
        (&format!("/v1/transactions/{}", "ab".repeat(32)), 404),
        ("/v1/history/local/key?shard=shard2", 403),
        ("/v1/events?namespace=local&shard=shard2", 403),
        ("/v1/events?namespace=default", 400),
        ("/v1/events?shard=unknown", 400),
        ("/v1/state/default/missing", 404),
        ("/v1/state/default/missing?at=99999", 400),
        ("/v1/state/default?at=1", 400),
        ("/v1/state/default/city%2F000?at=2000-01-01", 400),
        ("/v1/state/default/city%2F000?at=9999-01-01", 200),
    ] {
        assert_eq!(api.get(path, &[]).status, status, "{path}");
    }
}

#[test]
fn the_history_of_a_moved_key_is_paged_and_says_what_it_lacks() {
    let network = Network::ledgers(&["shard1", "shard2"]);
    network.ok("network up --shards 2 --nodes 1 --detach");
    let mut keys = (0..100).map(|number| format!("k{number}"));
    let key = keys.find(|key| network.ok(&format!("tx put {key} v1"))["shard"] == "shard2").unwrap();
    // Each shard has a namespace `own`, and the token covers only that of the gateway's ledger.
    network.ok("namespace add own --writers everyone");
    let writes = json!([{"op": "put", "key": key, "value": "v2"}, {"op": "put", "namespace": "own", "key": "secret", "value": ""}]);
    network.write("tx.json", writes.to_string());
    network.ok("tx apply tx.json --network shard2");
    network.ok_all(&["shard remove shard2", &format!("tx put {key} v3")]);
    let mut gateway = crate::gateway::Gateway::start(network.dir(), &network.path("gw"), &["--timeout", "3s"]);
    let grant = "--key client.key --namespace default --namespace own --access read";
    gateway.token = text(&network.ok(&format!("gateway token add limited --dir gw {grant}"))["token"]);
    let read = |query: &str| gateway.get(&format!("/v1/history/default/{key}?{query}")).expect(200);
    let values = |page: &Value| Vec::from_iter(page["entries"].rows().iter().map(|it| it["value"].clone()));
    for (order, first, rest) in [("", ["v1", "v2"], ["v3"]), ("&reverse=true", ["v3", "v2"], ["v1"])] {
        let page = read(&format!("limit=2{order}"));
        assert_eq!((values(&page), &page["entries"][1]["shard"]), (first.map(Value::from).to_vec(), &"shard2".into()));
        let last = read(&format!("limit=2{order}&after={}", text(&page["next"])));
        assert_eq!(values(&last), rest);
        assert!(last["next"].is_null() && last["warning"].is_null(), "{last}");
    }
    assert_eq!(read("")["entries"][1]["operation_count"], "2");
    assert!(!read("").to_string().contains("secret"));
    let at_height = read("at=1");
    assert!(text(&at_height["warning"]).contains("shard2"));
    assert_eq!(values(&read("shard=shard2")), ["v1".into(), "v2".into(), Value::Null]);

    network.ok("network down --dir shard2");
    let partial = read("");
    assert_eq!(values(&partial), ["v2", "v3"]);
    assert!(text(&partial["warning"]).contains("shard2"));
}
