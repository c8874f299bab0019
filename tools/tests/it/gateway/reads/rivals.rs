//! Callers of one gateway that compete with each other.

use std::fmt::Write as _;

use quipu_testkit::http::Connection;
use quipu_testkit::wait_until;
use serde_json::json;

use super::{Api, Gateway};
use crate::gateway::two_shards;
use crate::run::network::Network;
use crate::run::text;

#[test]
fn the_filter_member_shows_nothing_of_other_namespaces() {
    let network = Network::up(1);
    network.ok_all(&["namespace add secret --writers everyone", "namespace add shared --writers everyone"]);
    for name in ["rival", "idle"] {
        network.ok_all(&[&format!("key generate {name}.key"), &format!("member add {name} {name}.key")]);
    }
    let put = |namespace: &str| network.ok(&format!("tx put lot 1 --namespace {namespace} --key rival.key"));
    put("secret");
    network.ok("tx put lot 1 --namespace shared");
    let shared = put("shared");
    let last = text(&put("secret")["height"]);
    let gateway = super::start(&network, "");
    let api = Api::limited(&network, &gateway, "shared");
    // Every event up to the last block, and the ids of those without data.
    let read = |query: &str, last_id: &str| {
        let mut stream = api.watch(&format!("from=1&{query}"), last_id).0;
        let mut events = Vec::new();
        while events.last().is_none_or(|(id, _)| *id != last) {
            let event = stream.event().unwrap();
            events.push((event.id, !event.data.is_null()));
        }
        let (with_data, ids): (Vec<_>, Vec<_>) = events.into_iter().partition(|(_, has_data)| *has_data);
        [with_data, ids].map(|events| Vec::from_iter(events.into_iter().map(|(id, _)| id)))
    };
    let block = text(&shared["height"]);
    let [events, ids] = read("member=rival", "");
    assert_eq!((events.len(), &events[1]), (2, &block));
    let [none, mut all_ids] = read("member=idle", "");
    all_ids.retain(|id| *id != block);
    assert_eq!((none, all_ids), (Vec::new(), ids));

    let key = network.secret_key("rival.key").public();
    assert_eq!(read(&format!("member={key}&only=transactions"), "")[0], events[..1]);
    assert_eq!(read("member=rival&only=blocks", "")[0], events[1..]);
    assert_eq!(read("member=rival", &events[0])[0], events[1..]);
    api.get(&format!("/v1/transactions/{}/sender", text(&shared["id"])), &[]).refused(403, "forbidden");
    api.get("/v1/events?member=nobody", &[]).refused(404, "not_found");
}

#[test]
fn one_callers_streams_leave_room_for_the_others() {
    let network = Network::up(1);
    let gateway = Gateway::start(network.dir(), &network.path("gateway"), &["--max-connections", "32"]);
    let leaking = Api::limited(&network, &gateway, "default");
    let open = |api: &Api| {
        let mut stream = Connection::open(api.address).unwrap();
        stream.send("GET /v1/events", &[("Authorization", &api.authorization)], b"");
        stream.head().is_ok_and(|head| head.status == 200).then_some(stream)
    };
    let streams = Vec::from_iter(std::iter::from_fn(|| open(&leaking)));
    assert_eq!(streams.len(), 6);
    let other = Api::of(&gateway);
    let third = network.ok("gateway token add third --dir gateway --key client.key --access read --namespace default");
    let third = Api::new(gateway.address, &text(&third["token"]));
    let more = [&other, &third].map(|api| Vec::from_iter(std::iter::from_fn(|| open(api))));
    assert_eq!(more.each_ref().map(Vec::len), [3, 2]);
    for api in [&other, &leaking] {
        api.ok("/v1/state/default");
    }
    drop(streams);
    wait_until("the closed streams are released", || open(&leaking).is_some());
}

#[test]
fn members_share_the_connections_of_the_connect_key_on_every_shard() {
    let network = two_shards();
    let mut members = "name,key,roles\n".to_owned();
    let mut tokens = Vec::new();
    for number in 0..70 {
        network.ok(&format!("key generate farm{number}.key"));
        let key = network.secret_key(&format!("farm{number}.key")).public();
        writeln!(members, "farm{number},{key},writer").unwrap();
        let grant = format!("--key farm{number}.key --namespace default --access write");
        tokens.push(text(&network.ok(&format!("gateway token add farm{number} --dir gateway {grant}"))["token"]));
    }
    network.write("members.csv", members);
    network.ok("member add --file members.csv");
    let mut keys = (0..100).map(|number| format!("k{number}"));
    let key = keys.find(|key| network.ok(&format!("tx put {key} 1"))["shard"] == "shard2").unwrap();
    let options = ["--connect-key", "shard1/client.key"];
    let mut gateway = Gateway::start(network.dir(), &network.path("gateway"), &options);
    for token in tokens {
        gateway.token = token;
        gateway.post("/v1/apply", &json!({"operations": [super::put("default", &key, "2")]})).expect(200);
    }
}
