//! End to end: witnesses of development networks, their feeder, and the commands that collect and verify cosignatures.

mod dishonest;
mod full_tier;

use std::fs;

use quipu_ledger::witness::Cosignatures;
use quipu_testkit::{http, wait_for};
use serde_json::Value;

use crate::run::Rows as _;
use crate::run::daemon::free_address;
use crate::run::network::Network;
use crate::run::{assert_has, number, quipu, text, words};

const POLICY: &str = "--witnesses witnesses.toml";
const TRUST: &str = "--genesis genesis.toml --witnesses witnesses.toml";

/// Starts `count` witnesses on reserved ports, so that they can be restarted, and returns the network's status.
fn start_witnesses(net: &Network, count: u8) -> Value {
    for name in (1..=count).map(|number| format!("witness{number}")).chain(["feeder".to_owned()]) {
        fs::create_dir(net.path(&name)).unwrap();
        fs::write(net.path(&name).join("address"), free_address()).unwrap();
    }
    net.ok(&format!("network up --detach --witnesses {count}"))
}

/// Writes a key, and returns the transaction's id once it has a receipt.
fn put(net: &Network) -> String {
    text(&net.ok("tx put key value --wait certified --timeout 60s")["id"])
}

/// Saves the witnessed receipt of `id` as `file`, verifies it, and returns its `witnessed` object.
#[track_caller]
fn receipt(net: &Network, id: &str, file: &str) -> Value {
    let fetched = net.ok(&format!("receipt get {id} {POLICY} --out {file} --timeout 60s"));
    let verified = net.ok(&format!("receipt verify {file} {TRUST}"));
    assert_eq!(fetched["witnessed"], verified["witnessed"]);
    assert!(number(&verified["witnessed"]["height"]) > number(&verified["height"]));
    verified["witnessed"].clone()
}

fn signers(witnessed: &Value) -> Vec<String> {
    witnessed["witnesses"].column("name")
}

#[track_caller]
fn wait_for_gauge(net: &Network, name: &str, witness: &str, is_wanted: impl Fn(u64) -> bool) {
    let address = net.read_text("feeder/address");
    let series = format!("quipu_feeder_{name}{{witness=\"{witness}\"}}");
    wait_for(&series, || {
        let value = http::get(&address, "/metrics").metric(&series);
        is_wanted(value).then_some(()).ok_or(value)
    });
}

#[test]
fn witnesses_cosign_one_history_and_refuse_a_rewritten_one() {
    let net = &Network::up(1);
    put(net);
    net.down();
    net.copy("node1", ".old");
    let status = start_witnesses(net, 4);
    assert!(status["witnesses"][3]["pid"].is_u64() && status["feeder"]["pid"].is_u64());
    net.run("network up --detach --witnesses 5").fails(2, "usage");
    a_receipt_needs_the_cosignatures_of_its_own_block(net);
    writes_go_on_without_a_feeder_and_without_witnesses(net);
    every_kind_of_source_must_contain_the_cosigned_block(net);
    a_rewritten_history_is_not_cosigned(net);
}

fn a_receipt_needs_the_cosignatures_of_its_own_block(net: &Network) {
    let id = put(net);
    wait_for("the spare cosignature is kept", || {
        let signers = signers(&receipt(net, &id, "first"));
        (signers.len() == 4).then_some(()).ok_or_else(|| signers.join(" "))
    });
    receipt(net, &put(net), "second");
    let verify = |file: &str| format!("receipt verify first {TRUST} --cosignatures {file}");
    let mut cosignatures = Cosignatures::decode(&net.read("first.cosignatures")).unwrap();
    for (index, file) in ["three", "flipped"].into_iter().enumerate() {
        cosignatures.entries[index].1.0 ^= 1;
        net.write(file, cosignatures.encode());
    }
    assert_eq!(signers(&net.ok(&verify("three"))["witnessed"]).len(), 3);
    net.write("large", [0; 5000]);
    for file in ["second.cosignatures", "flipped", "large", "first", "missing"] {
        assert!(net.run(&verify(file)).fails(3, "not_witnessed").starts_with(file));
    }
    let policy = net.read_text("witnesses.toml");
    let network = text(&net.ok("network status")["network"]);
    for (old, new, code) in [
        ("threshold = 3", "threshold = 4", "not_witnessed"),
        ("threshold = 3", "threshold = 2", "witness_policy"),
        (&network, &"7".repeat(64), "witness_policy"),
    ] {
        net.write("other.toml", policy.replace(old, new));
        net.run("receipt verify first --genesis genesis.toml --witnesses other.toml --cosignatures three")
            .fails(3, code);
    }
    for files in ["missing --witnesses witnesses.toml", "first --witnesses missing"] {
        let line = format!("receipt verify {files} --genesis genesis.toml");
        assert!(net.run(&line).fails(1, "no_such_file").starts_with("missing"));
    }
    net.run("witness feed --witnesses other.toml").fails(3, "witness_policy");
    net.run(&format!("witness feed {POLICY} --node node9")).fails(2, "usage");
}

fn writes_go_on_without_a_feeder_and_without_witnesses(net: &Network) {
    assert!(net.ok("network stop feeder --kill")["feeder"]["pid"].is_null());
    let get = |id: &str, file: &str| format!("receipt get {id} {POLICY} --out {file} --timeout 1s");
    // The failure must leave the earlier receipt with its cosignatures.
    net.run(&get(&put(net), "first")).fails(5, "not_witnessed");
    net.ok(&format!("receipt verify first {TRUST}"));
    let unlisted = format!("witness feed {POLICY} --once --key administrator.key --node node1");
    net.run(&unlisted).fails(6, "not_allowed");
    // It is refused also when a listed feeder has left it nothing to send.
    net.ok("key generate reader.key");
    net.ok("member add reader reader.key");
    net.run(&format!("witness feed {POLICY} --once --connect-key reader.key")).expect(0);
    net.run(&format!("{unlisted} --connect-key client.key")).expect(0);
    net.run(&unlisted).fails(6, "not_allowed");

    for number in 1..=4 {
        net.ok(&format!("network stop witness{number} --kill"));
    }
    let id = put(net);
    let none = net.run(&format!("witness get {POLICY} --out none --timeout 100ms"));
    assert_has(&none.fails(5, "not_witnessed"), "head of witness4 unknown");
    for name in ["witness2", "witness3", "witness4", "feeder"] {
        net.ok(&format!("network start {name}"));
    }
    assert_eq!(signers(&receipt(net, &id, "third")), ["witness2", "witness3", "witness4"]);
    assert_has(&net.run_text("network status").out, "witnesses.toml; 3 of 4 running; feeder running");
    net.ok("network up --detach");
}

fn every_kind_of_source_must_contain_the_cosigned_block(net: &Network) {
    net.ok("network stop feeder");
    // `witness get` needs neither the network nor a key.
    let get = format!("witness get {POLICY} --out highest --output json");
    let highest = quipu(net.dir(), &words(&get)).expect(0).json();
    let third = net.ok(&format!("receipt verify third {TRUST}"));
    assert!(number(&highest["height"]) >= number(&third["witnessed"]["height"]));
    put(net);
    let verify = |source: &str| format!("verify {source} {TRUST} --cosignatures highest");
    let check = |source: &str| {
        let report = net.ok(&(verify(source) + " --report page.html"));
        let claim = format!("witnesses cosigned block {}.", number(&highest["height"]));
        assert!(crate::audit_report::is_checked(&net.read_text("page.html"), &claim));
        assert_eq!(report["witnessed"]["hash"], highest["hash"]);
        let later = number(&report["height"]) - number(&highest["height"]);
        assert!(later > 0 && number(&report["not_witnessed"]) == later, "{report}");
        report
    };
    let node = quipu_genesis::NodeFile::read(&net.path("node1/node.pub.toml")).unwrap();
    check(&format!("{}@{}", node.key, node.address));
    let down = net.ok("network down");
    assert!(down["witnesses"].rows().iter().all(|it| it["pid"].is_null()));
    net.ok("export node1 --out export");
    net.ok("archive create node1 --to archive");
    // The node's directory may end with an uncommitted block, which the export lacks.
    let [_, report, ..] = ["node1", "export", "archive", "node1 --level headers"].map(check);
    let expect = |hash: &Value| format!("export --expect {}:{}", text(&report["height"]), text(hash));
    check(&expect(&report["tip"]));
    net.run(&verify(&expect(&highest["hash"]))).fails(3, "verification_failed");
    assert!(net.run(&verify(".old")).expect(3).json()["witnessed"].is_null());
    net.run(&format!("verify export {TRUST} --cosignatures flipped")).fails(3, "not_witnessed");
}

fn a_rewritten_history_is_not_cosigned(net: &Network) {
    fs::remove_dir_all(net.path("node1")).unwrap();
    fs::rename(net.path(".old"), net.path("node1")).unwrap();
    // On BFT the client may have saved a membership of the first history, and would itself refuse the second.
    if quipu_testkit::is_bft() {
        fs::remove_dir_all(net.path(".cache")).ok();
        assert!(!net.path(".cache").exists());
    }
    // A witness that cannot start does not keep the others down.
    fs::remove_file(net.path("witness1/data/head")).unwrap();
    let status = net.ok("network up --detach");
    assert!(status["witnesses"][0]["pid"].is_null() && status["feeder"]["pid"].is_u64());
    let policy = net.read_text("witnesses.toml");
    net.write("witnesses.toml", policy.replacen("address", "# address", 1));
    let get = format!("receipt get {} {POLICY} --out forged --timeout 60s", put(net));
    net.run(&get).fails(3, "witness_conflict");
    net.ok("receipt verify forged --genesis genesis.toml");
    net.run(&format!("receipt verify forged {TRUST} --cosignatures first.cosignatures")).fails(3, "not_witnessed");
    // The fork is reported while the new chain is shorter than the witnesses', and once it is longer.
    let feed = format!("witness feed {POLICY} --once");
    net.run(&feed).fails(3, "fork");
    let held = number(&net.ok(&format!("witness get {POLICY} --out highest"))["height"]);
    while number(&net.ok("tx put key other")["height"]) <= held + 1 {}
    net.run(&feed).fails(3, "fork");
    wait_for_gauge(net, "fork", "witness2", |fork| fork == 1);
    net.down();
    // A resumed verification checks the cosigned block too.
    net.ok("verify node1 --genesis genesis.toml --scratch scratch");
    let report = net.run(&format!("verify node1 {TRUST} --cosignatures highest --scratch scratch")).expect(3).json();
    assert_eq!(report["findings"][0]["kind"], "unexpected_block");
}
