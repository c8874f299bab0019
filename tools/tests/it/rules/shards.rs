//! Rules in a sharded namespace.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{PARENT_RULE, assert_has, refused_by, write_records};
use crate::run::Rows as _;
use crate::run::network::Network;
use crate::run::text;

const SET: &str = "rules set rules.toml --namespace default";
/// Enough that each shard has one.
const TAGS: usize = 60;

/// Two shards with [`PARENT_RULE`], which an interrupted `rules set` has first given to only one.
fn sharded() -> Network {
    let network = Network::sharded(2);
    network.write("rules.toml", PARENT_RULE);
    network.ok(&format!("{SET} --sign request"));
    for line in ["request send request", "rules show"] {
        assert_has(&network.ok(line)["warnings"].to_string(), "differ in rule parent of default: absent on shard2");
    }
    assert_eq!(network.ok(SET)["shards"][0]["already"], true);
    assert_eq!(network.ok("rules show")["warnings"], json!([]));
    network
}

/// Has each of `count` shards refuse a write. Returns its tag and its id, by shard.
fn refusals(network: &Network, count: usize) -> BTreeMap<String, (usize, String)> {
    let mut found = BTreeMap::new();
    for tag in 0..TAGS {
        let value = json!({"parent": format!("{{{tag}}}none")});
        let refused = refused_by(network.run(&format!("tx put {{{tag}}}a {value}")), "parent").json();
        found.insert(text(&refused["shard"]), (tag, text(&refused["id"])));
        if found.len() == count {
            return found;
        }
    }
    panic!("too few shards: {found:?}");
}

fn import_families(network: &Network, options: &str) -> Value {
    let family = |tag| {
        [json!({"id": format!("{{{tag}}}")}), json!({"id": format!("{{{tag}}}child"), "parent": format!("{{{tag}}}")})]
    };
    write_records(network, (0..TAGS).flat_map(family));
    network.ok(&format!("tx import records.ndjson --key id {options}"))
}

#[test]
fn rules_reach_every_shard_and_read_only_their_own() {
    let network = sharded();
    network.run("rules show --at 1").expect(2);
    network.run("rules show --at 2030-01-31").expect(2);
    assert_eq!(import_families(&network, "--dry-run")["failed"], "0");
    assert_eq!(import_families(&network, "--save journal")["applied"], "120");
    // A crash can lose these lines. The attempts must then be signed again with the same reads.
    let journal = network.read_text("journal");
    let attempts = Vec::from_iter(journal.split_inclusive('\n').filter(|line| !line.ends_with("applied\n")));
    assert_eq!(attempts.len(), 1 + 120);
    network.write("journal", attempts.concat());
    assert_eq!(import_families(&network, "--save journal --resume")["already"], "120");

    let found = refusals(&network, 2);
    let (one, _) = &found["shard1"];
    let (two, id) = &found["shard2"];
    let explained = network.ok(&format!("rules explain {id}"));
    assert_eq!([&explained["shard"], &explained["reads"][0]["key"]], ["shard2", &format!("{{{two}}}none")]);
    let put = |tag, parent: String| json!({"op": "put", "key": format!("{{{tag}}}a"), "value": json!({"parent": parent}).to_string()});
    for command in ["rules try", "tx apply"] {
        let run = |parent| {
            network.write("both.json", json!([put(one, format!("{{{one}}}")), put(two, parent)]).to_string());
            network.run(&format!("{command} both.json"))
        };
        refused_by(run(format!("{{{two}}}none")), "parent");
        assert_eq!(run(format!("{{{one}}}")).expect(6).error().0, "read_on_other_shard");
        run(format!("{{{two}}}")).expect(0);
    }
    let unreadable = json!({"op": "put", "key": format!("{{{two}}}a"), "value": "text"});
    network.write("both.json", json!([put(one, format!("{{{one}}}")), unreadable]).to_string());
    assert_has(&refused_by(network.run("tx apply both.json"), "parent").error().1, "not valid JSON");
    for line in ["tx apply both.json".to_owned(), format!("tx put {{{two}}}a text")] {
        network.run(&format!("{line} --precheck")).complains(6, "nothing was sent");
    }
    network.write("both.json", json!([one, two].map(|tag| put(tag, format!("{{{tag}}}")))).to_string());
    network.ok("tx apply both.json --precheck");

    // The head of each family has no parent.
    let report = network.run("rules check").expect(1).json();
    assert_eq!([&report["checked"], &report["failed"], &report["keys"][0]["key"]], ["122", "60", "{0}"]);
}

#[test]
fn a_later_shard_gets_the_rules_and_no_bucket_moves_while_they_differ() {
    let network = sharded();
    import_families(&network, "--save journal");
    network.ok("namespace add other --writers everyone");
    network.ok("--network shard2 rules set rules.toml --namespace other --this-shard");
    network.ok("shard init --namespace other");
    network.write("none.toml", "[rule]");
    let diverge = || network.ok("--network shard2 rules set none.toml --namespace default --this-shard");
    diverge();
    assert_eq!(network.run("shard add").expect(6).error().0, "rules_differ");
    network.ok(SET);
    network.ok("shard add");
    for namespace in ["default", "other"] {
        let shown = network.run_text(&format!("--network shard3 rules show --namespace {namespace}"));
        assert_eq!([shown.out, shown.err], [PARENT_RULE, ""]);
    }
    let (tag, id) = &refusals(&network, 3)["shard3"];
    network.ok(&format!("tx put {{{tag}}}a {}", json!({"parent": format!("{{{tag}}}")})));

    for request in network.ok("shard remove shard2 --sign requests")["requests"].rows() {
        network.ok(&format!("request send {}", text(&request["file"])));
    }
    diverge();
    let before = network.ok("shard list");
    assert_eq!(network.run("shard move").expect(6).error().0, "rules_differ");
    assert_eq!(network.ok("shard list"), before);
    network.ok(SET);
    network.ok("shard move");
    assert_eq!(network.ok(&format!("--network shard2 rules explain {id}"))["shard"], "shard3");
}
