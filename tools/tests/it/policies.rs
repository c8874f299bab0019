//! End to end: namespaces with policies on a development network, their owners, and imports into them.

use serde_json::{Value, json};

use crate::run::Rows as _;
use crate::run::network::Network;
use crate::run::{CommandOutput, assert_has, said, text};

/// Runs a command whose arguments are separated by spaces.
#[track_caller]
fn run(network: &Network, code: i32, line: &str) -> CommandOutput {
    network.run(line).expect(code)
}

/// Runs a command that must exit with code 6 because of `detail`, and returns its error.
#[track_caller]
fn refused(network: &Network, detail: &str, line: &str) -> Value {
    let error = run(network, 6, line).error_object();
    assert_eq!(error["detail"], detail, "{error}");
    error
}

#[track_caller]
pub(crate) fn assert_mentions(value: &Value, part: &str) {
    assert!(value.to_string().contains(part), "no '{part}' in {value}");
}

fn level(network: &Network) -> Value {
    network.ok("network status")["level"].take()
}

fn owner(network: &Network, key: &str) -> String {
    text(&network.ok(&format!("owner show {key} --namespace deeds"))["owner"])
}

#[test]
fn policies_are_added_enforced_and_explained() {
    let _writes = quipu_testkit::beside_writes();
    let network = Network::up(1);
    for name in ["alice", "bob", "eve"] {
        network.ok(&format!("key generate {name}.key"));
    }
    // Without policies, a name can be reused as before.
    for line in ["add bob eve.key", "revoke bob", "add bob bob.key", "add alice alice.key"] {
        network.ok(&format!("member {line}"));
    }
    refuse_before_the_upgrade(&network);
    add_namespaces(&network);
    own_and_hand_over(&network);
    sign_offline(&network);
    import_into_owned(&network);
    write_once(&network);
    reuse_names(&network);

    network.down();
    assert_eq!(level(&network), Value::Null);
    network.ok("export node1 --out chain");
    for (source, depth, level) in
        [("node1", "replay", json!("1")), ("node1", "headers", json!("1")), ("chain", "bodies", json!("1"))]
    {
        let report = network.ok(&format!("verify {source} --genesis genesis.toml --level {depth}"));
        assert_eq!(report["protocol_level"], level, "{source} {depth}");
    }
}

fn refuse_before_the_upgrade(network: &Network) {
    let add = |name: &str| format!("namespace add {name} --policy owned --writers everyone");
    for name in ["quipu.system", "a.owner", "a.balance", &"n".repeat(57)] {
        refused(network, "reserved_name", &add(name));
    }
    network.ok("namespace add old.owner --writers everyone");
    refused(network, "namespace_in_use", &add("old"));
    network.ok("tx put k v --namespace old.owner");
    network.ok("namespace remove old.owner");
    assert_mentions(&refused(network, "namespace_in_use", &add("old")), "holds keys");
    run(network, 1, &add("default"));
    run(network, 2, "namespace add deeds --policy owned --writers member:nobody");
    network.ok(&format!("{} --expires-in 1ms --sign expired", add("deeds")));
    refused(network, "request_expired", "request send expired");
    let no_member = run(network, 6, &format!("{} --key administrator.key", add("deeds")));
    assert_mentions(&no_member.error_object()["hint"], "any member");
    let system = run(network, 1, "namespace add quipu.system --writers everyone");
    assert_mentions(&system.error_object(), "never be upgraded");
    assert_eq!(level(network), "0");
}

fn add_namespaces(network: &Network) {
    let deeds = "namespace add deeds --policy owned --writers everyone";
    let added = network.ok(deeds);
    assert_eq!(added["changes"][0], "upgrades the chain to protocol level 1");
    assert_mentions(&added["warnings"], "cannot be rolled back");
    assert_eq!(network.ok(deeds)["already"], true);
    let status = said(&mut network.plain(&["network", "status"])).expect(0).out;
    assert_has(&status, "protocol level 1; highest level of each node: node1 8");

    let notary = network.ok("namespace add notary --policy write-once --writers everyone");
    assert_eq!(notary["changes"].rows().len(), 2, "{notary}");
    network.ok("namespace add cash --policy assets --writers everyone");
    assert_mentions(&refused(network, "malformed", "tx put k v --namespace cash")["hint"], "quipu asset");
    run(network, 1, "namespace add cash.balance --writers everyone");

    assert_mentions(&network.ok("namespace remove cash")["warnings"], "policy assets of 'cash' stays");
    assert_eq!(network.ok("namespace list")["unlisted"][0]["name"], "cash");
    refused(network, "policy_exists", "namespace add cash --policy owned --writers everyone");
    assert_mentions(&network.ok("namespace add cash --writers everyone")["warnings"], "stays");
    let listed = network.ok("namespace list");
    let policies = listed["namespaces"].rows().iter().map(|listed| listed["policy"].clone());
    assert_eq!(Value::from_iter(policies), json!(["assets", "owned", null, "write-once"]));
    assert_eq!(network.ok("namespace show deeds")["policy"], "owned");
    run(network, 4, "namespace show absent");
}

fn own_and_hand_over(network: &Network) {
    let by = |member: &str, line: &str| format!("{line} --namespace deeds --key {member}.key");
    let first = network.ok(&by("alice", "tx put plot house"));
    assert_eq!(owner(network, "plot"), "alice");
    let theft = run(network, 6, &by("bob", "tx put plot stolen --save theft"));
    assert_eq!((&theft.json()["reason"], &theft.json()["detail"]), (&json!("not_permitted"), &json!("not_owner")));
    assert_mentions(&theft.error_object()["message"], "not the owner (put 'plot' in deeds)");
    refused(network, "not_owner", "tx submit theft");
    refused(network, "not_owner", &by("bob", "tx delete plot"));
    refused(network, "not_owner", &by("bob", "owner transfer plot --to bob"));
    refused(network, "unknown_owner", &by("alice", "owner transfer plot --to nobody"));
    refused(network, "no_owner", &by("alice", "owner transfer free --to bob"));

    network.ok(&by("alice", "owner transfer plot --to bob"));
    refused(network, "not_owner", &by("alice", "tx put plot back"));
    network.ok(&by("bob", "tx delete plot"));
    refused(network, "not_owner", &by("alice", "tx put plot back"));
    assert_eq!(owner(network, "plot"), "bob");
    assert_eq!(owner(network, &format!("plot --at {}", text(&first["height"]))), "alice");
    run(network, 4, "owner show plot --namespace deeds --at 1");
    run(network, 4, "owner show plot --namespace deeds --at 2001-01-01");
    run(network, 4, "owner show plot --namespace deeds --at 99999");
    run(network, 2, "owner show plot");

    // A member who writes to its organisation's key does not take it.
    network.ok(&by("alice", "tx put shared 1 --owner organisation:development"));
    network.ok(&by("bob", "tx put shared 2"));
    assert_eq!(owner(network, "shared"), "development");
    run(network, 2, &by("alice", "tx put gift 1 --owner bob"));
    run(network, 2, "tx put k v --owner client");
    let unmet = run(network, 6, &by("alice", "tx put gift 1 --if-present"));
    assert_mentions(&unmet.error_object()["message"], "operation 0 as given");
    run(network, 4, "owner show gift --namespace deeds");
}

fn sign_offline(network: &Network) {
    let put = "tx put cold 1 --namespace deeds --key alice.key --offline --save";
    network.ok(&format!("{put} unclaimed"));
    assert_mentions(&refused(network, "no_owner", "tx submit unclaimed")["hint"], "--owner");
    network.ok(&format!("{put} claimed --owner alice"));
    network.ok("tx submit claimed");
    network.ok("owner transfer cold --to bob --namespace deeds --key alice.key --offline --save gift");
    let gift = text(&network.ok("tx submit gift")["id"]);
    assert_eq!(owner(network, "cold"), "bob");

    let plain = |arguments: &[&str]| said(&mut network.plain(arguments)).expect(0).out;
    let history = plain(&["history", "cold", "--namespace", "deeds.owner"]);
    let owners = Vec::from_iter(history.lines().filter_map(|line| line.split('\t').nth(2)));
    assert_eq!(owners, ["alice", "bob"]);
    let receipt = plain(&["receipt", "get", &gift, "--out", "gift.receipt"]);
    assert!(receipt.contains("(the encoded owner bob)"), "{receipt}");
}

fn import_into_owned(network: &Network) {
    // The repeated keys are in the same batch of reads as their first record, and in a later one.
    let rows = String::from_iter((0..200).map(|row| format!("lot{row},first\n")));
    network.write("lots.csv", format!("id,value\nlot1,zeroth\n{rows}lot0,last\n"));
    let import = "tx import lots.csv --key id --value value --namespace deeds --identity";
    for more in [" --save lots", ""] {
        assert_eq!(network.ok(&format!("{import} alice.key{more}"))["applied"], "202");
    }
    let resumed = network.ok(&format!("{import} alice.key --save lots --resume"));
    assert_eq!(resumed["already"], "202");
    assert_eq!(network.ok("get lot0 --namespace deeds")["value"], "last");
    assert_eq!(owner(network, "lot199"), "alice");
    let theft = run(network, 6, &format!("{import} bob.key")).json();
    assert_eq!(theft["details"], json!({"not_owner": "202"}));
    assert_mentions(&theft["reasons"][0], "not the owner");

    // This record fits in a transaction only without its claim.
    let large = json!({"id": "k".repeat(1000), "value": "v".repeat(260_000)});
    network.write("large.ndjson", format!("{{\"id\":\"small\",\"value\":\"v\"}}\n{large}\n"));
    let import = "tx import large.ndjson --key id --value value";
    network.ok(import);
    assert_mentions(&run(network, 2, &format!("{import} --namespace deeds")).error_object(), "line 2");
    run(network, 4, "get small --namespace deeds");
}

fn write_once(network: &Network) {
    let import = |code, rows: &str| {
        network.write("hashes.csv", format!("id,value\n{rows}"));
        run(network, code, "tx import hashes.csv --key id --value value --namespace notary")
    };
    assert_eq!(import(6, "a,1\nb,2\na,3\n").error_object()["detail"], "already_written");
    run(network, 4, "get a --namespace notary");
    let counts = |output: CommandOutput| ["applied", "already", "failed"].map(|name| text(&output.json()[name]));
    assert_eq!(counts(import(0, "a,1\nb,2\na,1\n")), ["2", "1", "0"]);
    assert_eq!(counts(import(6, "a,1\nb,changed\nc,3\n")), ["1", "1", "1"]);
    refused(network, "already_written", "tx put a 1 --namespace notary");
    refused(network, "read_only", "tx delete a --namespace notary");
    let assets = refused(network, "malformed", "tx import hashes.csv --key id --namespace cash");
    assert_mentions(&assets["hint"], "quipu asset");
}

fn reuse_names(network: &Network) {
    network.ok("key generate bob-2.key");
    network.ok("member rotate bob bob-2.key");
    network.ok("tx put plot barn --namespace deeds --key bob-2.key");
    network.ok("member revoke bob");
    network.ok("member add carol bob.key");
    assert_eq!(network.ok("owner show plot --namespace deeds")["in_membership"], false);
    let eve = text(&network.ok("key generate mallory.key")["public"]);
    network.write("members.csv", format!("name,key\nbob,{eve}\n"));
    for line in ["member add bob eve.key", "member add --file members.csv"] {
        assert_eq!(run(network, 1, line).error().0, "name_reused");
    }
    let added = network.ok("member add bob eve.key --reuse-name");
    assert_mentions(&added["changes"], "reuses the name of the former member 'bob'");
    network.ok("tx put plot mine --namespace deeds --key eve.key");
}
