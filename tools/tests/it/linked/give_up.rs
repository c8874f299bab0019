//! `shard give-up` on a shard that was restored from a copy which is older than a move.

use std::fs;

use serde_json::{Value, json};

use super::one_network::{SHORT, key, start, stop, two_shards};
use crate::parquet::duckdb::{DuckDb, select};
use crate::run::network::Network;
use crate::run::{Rows as _, assert_has};

/// The values that [`restored`] has, in key order.
const LIVE: [&str; 2] = ["stays", "current"];

/// A network whose first shard has forgotten its move to `south`, with the tag of a bucket that has moved. The shard has
/// stale copies of `TAG/updated`, and of `TAG/0` to `TAG/149`, which were deleted before and after the move.
pub(crate) fn restored() -> (Network, String) {
    let net = two_shards("");
    let tag = format!("{{{}}}", key(&net, "shard1", "south"));
    let apply = |numbers: std::ops::Range<u32>, mut operation: Value| {
        let operations = numbers.map(|number| {
            operation["key"] = json!(format!("{tag}/{number}"));
            operation.clone()
        });
        net.write("operations.json", Value::from_iter(operations).to_string());
        net.ok("tx apply operations.json");
    };
    apply(0..150, json!({"op": "put", "value": "stale"}));
    net.ok(&format!("tx put {tag}/updated stale"));
    net.ok(&format!("tx put {} stays", key(&net, "shard1", "shard1")));
    stop(&net, "shard1");
    net.copy("shard1", "copy");
    start(&net, "shard1");
    start(&net, "south");
    apply(0..75, json!({"op": "delete"}));
    net.ok(&format!("tx put {tag}/updated current"));
    net.ok("shard add south");
    apply(75..150, json!({"op": "delete"}));
    stop(&net, "shard1");
    fs::remove_dir_all(net.path("shard1")).unwrap();
    fs::rename(net.path("copy"), net.path("shard1")).unwrap();
    start(&net, "shard1");
    (net, tag)
}

/// Stops the ledgers of [`restored`], and exports them to `tables`.
pub(crate) fn export(net: &Network) {
    for ledger in ["shard1", "shard2", "south"] {
        stop(net, ledger);
        net.ok(&format!("export {ledger}/node1 --format parquet --out tables/{ledger} --network {ledger}"));
    }
}

/// Checks the shipped queries on the tables of [`export`].
pub(crate) fn check_queries(mut query: impl FnMut(&str, &Value) -> Vec<Value>) {
    for (name, parameters) in [
        ("current_state", json!({"namespace": "default"})),
        ("state_as_of", json!({"namespace": "default", "time": "2200-01-01T00:00:00Z"})),
    ] {
        assert_eq!(select(&query(name, &parameters), "value_text"), json!(LIVE.map(|it| [it])), "{name}");
    }
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn a_restored_shard_gives_up_buckets_and_gets_them_back_without_their_stale_keys() {
        let (net, tag) = restored();
        assert_has(&net.ok("shard list")["warnings"].to_string(), "shard repair shard1");
        assert_has(&net.run("doctor .").expect(1).out, "shard repair");
        net.run_text("shard move").complains(1, "shard repair shard1");
        assert_eq!(net.run("shard give-up south").expect(1).error().0, "not_rolled_back");
        stop(&net, "south");
        net.run(&format!("shard give-up shard1 {SHORT}")).expect(5);
        start(&net, "south");

        let written = net.ok("shard give-up shard1 --sign request");
        assert_has(&written["warnings"].to_string(), "since its restore are lost");
        let shown = net.ok("request show request").to_string();
        // BFT shards are at level 7 from the start, so their request has no upgrade.
        assert_eq!(shown.contains("protocol level 6"), !quipu_testkit::is_bft(), "{shown}");
        for part in ["gives up", "deletes its keys"] {
            assert_has(&shown, part);
        }
        // This leaves the shard as a command does that is killed after its request.
        net.ok("request send request");
        assert_has(&net.run("doctor .").expect(1).out, "stale keys");
        let resumed = net.ok("shard give-up shard1 --network shard2");
        assert_eq!([&resumed["keys"], &resumed["requests"]], [&json!("151"), &json!([])]);
        let advice = resumed["warnings"].to_string();
        let (_, next) = advice.split_once("to give it the current one, run `quipu ").unwrap();
        let (next, _) = next.split_once('`').unwrap();
        assert_eq!(net.run("shard give-up shard1").expect(1).error().0, "not_rolled_back");
        let history = net.ok(&format!("history {tag}/updated"));
        assert_eq!(history["entries"].column("value"), ["stale", "current"]);
        assert_has(&history["warnings"].to_string(), "was restored");
        assert_has(
            &net.run_text("watch --once --transactions --from 1 --network shard1").expect(0).out,
            "discard stale keys",
        );

        assert_has(&net.ok("shard move")["warnings"].to_string(), "run `quipu shard add ");
        for line in [next, "network upgrade", "doctor .", "shard remove south"] {
            net.ok(line);
        }
        assert_eq!(net.ok(&format!("get {tag}/updated"))["shard"], "shard1");
        assert_eq!(net.ok("scan")["entries"].column("value"), LIVE);

        export(&net);
        let linked = ["shard2", "south"].map(|it| format!("--linked {it}/node1 {it}/genesis.toml")).join(" ");
        let verified = net.ok(&format!("verify shard1/node1 --genesis shard1/genesis.toml {linked}"));
        assert_eq!(select(verified["shards"].rows(), "served behind"), json!([["4096", []]]));
        if let Some(mut db) = DuckDb::open(&net.path("tables")) {
            check_queries(|name, parameters| db.query(name, parameters));
        }
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn a_move_first_deletes_the_stale_keys_that_are_left() {
        let (net, _) = restored();
        for line in
            ["shard give-up shard1 --sign request", "request send request", "shard add south", "shard remove south"]
        {
            net.ok(line);
        }
        assert_eq!(net.ok("scan")["entries"].column("value"), LIVE);
    }
}
