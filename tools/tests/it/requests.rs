//! End to end: change requests that administrators sign on separate machines. The network applies a request only if it
//! has enough signatures and leaves a reachable quorum.

use quipu_testkit::wait_until;
use serde_json::{Value, json};

use crate::organisations::{BOTH, Network};
use crate::run::network::listed;
use crate::run::{Rows as _, text};

impl Network {
    /// Whether the holder of this key may write.
    fn writes(&self, key: &str) -> bool {
        let put = self.quipu(&["tx", "put", "k", "v", "--key", key]);
        assert!(matches!(put.code, Some(0 | 6)), "{}", put.err);
        put.code == Some(0)
    }

    /// The key that a member is listed with.
    fn key_of(&self, member: &str) -> Option<String> {
        let list = self.ok("member list");
        let found = list["members"].rows().iter().find(|entry| entry["name"] == member)?;
        Some(text(&found["key"]))
    }
}

#[test]
fn a_request_needs_enough_signatures_and_a_reachable_quorum() {
    let network = Network::found(&["acme", "bank", "city"]);
    network.ok("tx put first value");
    members_come_change_their_keys_and_go_as_enough_administrators_sign(&network);
    a_change_that_leaves_no_reachable_quorum_is_refused_with_the_count(&network);
}

fn members_come_change_their_keys_and_go_as_enough_administrators_sign(network: &Network) {
    for key in ["guest.key", "next.key"] {
        network.quipu(&["key", "generate", key]).expect(0);
    }
    network.ok("member add guest guest.key --role writer --sign add --administrator acme.key");
    let refused = network.run("request send add").expect(6).error();
    assert_eq!(refused.0, "invalid_change");
    assert!(refused.1.contains("1 approvals, 2 are needed"), "{}", refused.1);
    assert!(!network.writes("guest.key"), "nothing was changed");

    // Only the key of an administrator adds a signature.
    let sign = |key: &str| network.quipu(&["request", "sign", "add", "--administrator", key]);
    assert_eq!(sign("clerk-bank.key").expect(1).error().0, "not_an_administrator");
    assert_eq!(sign("city.key").expect(0).json()["approvals"], json!(["acme", "city"]));
    let shown = network.ok("request show add");
    assert!(text(&shown["changes"][0]).starts_with("adds member guest of acme, roles writer"));
    let held = network.ok("request send add");
    assert!(network.writes("guest.key"));
    // Sent again, it counts once; after another change it is void.
    let again = network.ok("request send add");
    assert_eq!(again["height"], held["height"]);
    assert!(again["already"] == true && held["already"].is_null());

    let first = network.key_of("guest").unwrap();
    network.change("member rotate guest next.key");
    assert!(network.writes("next.key") && !network.writes("guest.key"));
    assert!(network.key_of("guest").is_some_and(|key| key != first));
    network.change("member revoke guest");
    assert!(!network.writes("next.key") && network.key_of("guest").is_none());
    assert_eq!(network.run("request send add").expect(6).error().0, "overtaken");
}

fn a_change_that_leaves_no_reachable_quorum_is_refused_with_the_count(network: &Network) {
    network.ok("node transfer-leader bank --administrator acme.key");
    let bank = || -> Value { listed(&network.ok("network status"))[1].clone() };
    wait_until("bank is the leader", || bank()["role"] == "leader");

    // One that was never started has no vote to get.
    network.init("dune");
    network.change("node add dune/node.pub.toml");
    let refused = network.run(&format!("node promote dune --timeout 3s {BOTH}"));
    assert_eq!(refused.expect(6).error().0, "behind");

    network.running["city"].kill();
    // Until then, the change would begin and wait for city.
    wait_until("the leader misses city", || bank()["reaches"] == json!(["acme"]));
    let refused = network.run(&format!("node remove acme {BOTH}")).expect(6).error();
    assert_eq!(
        refused,
        ("no_quorum".to_owned(), "need 2 of 2 voters, but only 1 responded; unreachable: city".to_owned())
    );
    network.ok("tx put last value");
}
