//! Receipts and evidence from a real network, verified offline with only the genesis.

use quipu_testkit::files::edit;
use serde_json::{Value, json};

use crate::lie;
use crate::run::network::Network;
use crate::run::{CommandOutput, Rows as _, assert_has, number, quipu, quipu_json, text, words};

/// Three nodes in a folder, and a reader in another one who has only what was handed over.
struct Parties {
    network: Network,
    reader: tempfile::TempDir,
}

impl Parties {
    fn meet(network: Network) -> Self {
        let reader = tempfile::tempdir().unwrap();
        let parties = Self { network, reader };
        parties.hand_over("genesis.toml");
        parties
    }

    fn hand_over(&self, file: &str) {
        std::fs::copy(self.network.path(file), self.reader.path().join(file)).unwrap();
    }

    /// Gets a receipt, hands it over, and gives what it proves.
    fn receipt(&self, id: &str, file: &str, more: &[&str]) -> Value {
        let words = ["receipt", "get", id, "--out", file];
        let got = self.network.quipu(&[&words[..], more].concat()).expect(0).json();
        self.hand_over(file);
        got
    }

    /// What the reader finds.
    fn verify(&self, file: &str, more: &[&str]) -> CommandOutput {
        let words = ["receipt", "verify", file, "--genesis", "genesis.toml"];
        quipu_json(self.reader.path(), &[&words[..], more].concat())
    }
}

#[test]
fn receipts_and_state_proofs_convince_a_reader_who_has_only_the_genesis() {
    let parties = Parties::meet(Network::up(3));
    get_state_proofs(&parties);
    a_unique_prefix_stands_for_an_id(&parties.network);
    the_status_names_the_explorer_to_a_member_without_the_nodes_files(&parties.network);
    let receipts = get_receipts(&parties);
    parties.network.down();
    verify_state_proofs(&parties);
    verify_receipts(&parties, receipts);
}

fn a_unique_prefix_stands_for_an_id(network: &Network) {
    let put = network.ok("tx put abbreviated yes --save 2026");
    let id = text(&put["id"]);
    for subject in [&id[..15], &id[..16].to_uppercase(), &format!("{}…{}", &id[..12], &id[58..]), "2026"] {
        assert_eq!(network.ok(&format!("tx show {subject}"))["id"], id);
    }
    assert_eq!(network.ok(&format!("receipt get {}", &id[..16]))["file"], format!("{id}.receipt"));
    network.run(&format!("tx show {}...0000000000", &id[..12])).fails(4, "not_found");
    network.run("tx show 0000000000000000").fails(4, "not_found");
    network.run("receipt get abc").complains(2, "4 to 64 hex digits");
    network.run("tx show abcd --expires-at 1").complains(2, "all 64 digits");

    // Two of about 300 ids share their first four digits.
    let mut prefixes = std::collections::BTreeSet::new();
    let mut height = number(&put["height"]);
    let shared = (0..).find_map(|round| {
        let records = (0..400).map(|number| format!("{{\"id\": \"{round}-{number}\"}}\n"));
        std::fs::write(network.path("more.ndjson"), String::from_iter(records)).unwrap();
        network.ok("tx import more.ndjson --key id");
        let first = std::mem::replace(&mut height, number(&network.ok("block show")["height"])) + 1;
        let ids = (first..=height)
            .flat_map(|height| network.ok(&format!("block show {height}"))["transactions"].rows().clone());
        ids.map(|id| text(&id)[..4].to_owned()).find(|prefix| !prefixes.insert(prefix.clone()))
    });
    network.run(&format!("receipt get {}", shared.unwrap())).fails(2, "ambiguous");
}

fn the_status_names_the_explorer_to_a_member_without_the_nodes_files(network: &Network) {
    let config = quipu_node::config::ConfigFile::read(&network.path("node1")).unwrap();
    let status = quipu(&network.path(""), &words("network status --network genesis.toml --key client.key"));
    assert_has(&status.expect(0).out, &format!("\nexplorer {}\n", config.http.unwrap().url()));
}

/// What the reader compares the receipts with.
struct Receipts {
    put: Value,
    failed: Value,
    /// What `receipt get` printed for the failed transaction.
    first: Value,
    trust: String,
}

fn get_receipts(parties: &Parties) -> Receipts {
    let put = parties.network.ok("tx put colour red");
    let failed = parties.network.run("tx put --if-absent colour blue").expect(6).json();
    let count = quipu_testkit::by_tier(600, 3000);
    let many: String = (0..count).map(|number| format!("{{\"id\": \"key{number}\"}}\n")).collect();
    std::fs::write(parties.network.path("many.ndjson"), many).unwrap();
    parties.network.ok("tx import many.ndjson --key id");
    let version = parties.network.ok(&format!("get key{}", count * 2 / 3))["version"].clone();
    let block = parties.network.quipu(&["block", "show", &text(&version["height"])]);
    let block = block.expect(0).json();
    let position: usize = text(&version["position"]).parse().unwrap();
    let among_many = text(&block["transactions"][position]);

    let got = parties.receipt(&text(&put["id"]), "put", &[]);
    let first = parties.receipt(&text(&failed["id"]), "failed", &[]);
    let one = parties.receipt(&among_many, "one", &[]);
    let bytes: usize = text(&one["bytes"]).parse().unwrap();
    println!("{bytes} bytes, of {} in a block", block["transactions"].as_array().unwrap().len());
    assert!(bytes <= 2048, "{one}");

    // A node leaves, and so does the whole network: the receipts stay what they are.
    parties.network.ok("node remove node3");
    let trusted = parties.network.ok("block show");
    parties.network.ok("tx put colour green");
    let trust = format!("{}:{}", text(&trusted["height"]), text(&trusted["hash"]));
    let newest = parties.receipt(&text(&put["id"]), "newest", &["--newest"]);
    assert_ne!(newest["membership"], got["membership"]);
    parties.receipt(&text(&put["id"]), "trusting", &["--trust", &trust]);
    get_receipts_of_a_later_member(parties, &text(&put["id"]));
    let unknown = "0".repeat(64);
    let said = parties.network.quipu(&["receipt", "get", &unknown]).expect(4);
    assert_eq!(said.error().0, "not_found");
    Receipts { put, failed, first, trust }
}

fn get_receipts_of_a_later_member(parties: &Parties, founders: &str) {
    let network = &parties.network;
    network.ok("key generate ann.key");
    network.ok("member add ann ann.key --role writer");
    let id = text(&network.ok("tx put plate 17 --key ann.key")["id"]);
    assert_eq!(parties.receipt(&id, "ann", &[])["sender_proof"], "ann.sender");
    let name = |file: &str| parties.verify(file, &[]).expect(0).json()["sender_name"].clone();
    assert_eq!(name("ann"), Value::Null);
    parties.hand_over("ann.sender");
    let ann = name("ann");
    assert_eq!((&ann["name"], &ann["at_transaction"]), (&json!("ann"), &json!(true)));
    assert_eq!(parties.verify("put", &["--sender-proof", "ann.sender"]).expect(3).error().0, "false_sender_proof");

    // A file that only lies beside a receipt fails no command, names nobody, and is not overwritten.
    std::fs::copy(network.path("ann.sender"), parties.reader.path().join("put.sender")).unwrap();
    let stale = parties.verify("put", &[]).expect(0).json();
    assert_eq!(stale["sender_name"]["name"], "client");
    assert_has(&stale["warnings"].to_string(), "this file is ignored");
    std::fs::remove_file(parties.reader.path().join("put.sender")).unwrap();
    network.write("mail.sender", "ann@example.org");
    assert_has(&parties.receipt(&id, "mail", &[])["warnings"].to_string(), "will not be replaced");
    assert_eq!(network.read_text("mail.sender"), "ann@example.org");
    assert_eq!(parties.receipt(&id, "ann", &[])["sender_proof"], "ann.sender");

    // After a membership change, only a sender proof shows that a founding member still had its name.
    let late = text(&network.ok("tx put plate 18")["id"]);
    assert_eq!(parties.receipt(&late, "late", &[])["sender_name"]["at_transaction"], false);
    assert_eq!(parties.receipt(&late, "late", &["--with-sender-proof"])["sender_proof"], "late.sender");
    parties.hand_over("late.sender");
    assert_eq!(name("late")["at_transaction"], true);
    let too_new = parties.receipt(founders, "too-new", &["--with-sender-proof", "--newest"]);
    assert_has(&too_new["warnings"].to_string(), "no sender proof shows the name");

    // A founding member needs no sender proof, and that of the replaced receipt must not stay.
    network.ok(&format!("receipt get {founders} --out ann"));
    network.ok(&format!("receipt get {founders} --out founder --newest"));
    network.ok(&format!("receipt get {id} --out bare --no-sender-proof"));
    for file in ["ann.sender", "founder.sender", "bare.sender"] {
        assert!(!network.path(file).exists(), "{file}");
    }
}

fn verify_receipts(parties: &Parties, receipts: Receipts) {
    let Receipts { put, failed, first, trust } = receipts;
    let proven = parties.verify("put", &[]).expect(0).json();
    assert_eq!((&proven["status"], &proven["height"]), (&json!("applied"), &put["height"]));
    assert_eq!(proven["operations"][0]["value"], "red");
    assert_eq!((&proven["sender_name"]["name"], &proven["network_name"]), (&json!("client"), &json!("development")));
    assert!(proven["signers"].as_array().unwrap().len() >= 2, "{proven}");
    let proven = parties.verify("failed", &[]).expect(0).json();
    assert_eq!(proven["reason"], "requirement_failed");
    assert_eq!(proven["reason"], first["reason"]);
    let own = text(&failed["id"]);
    parties.verify("failed", &["--id", &own]).expect(0);
    parties.verify("put", &["--applied", "--id", &text(&put["id"])]).expect(0);
    parties.verify("newest", &["--max-age", "1h"]).expect(0);
    parties.verify("trusting", &["--trust", &trust]).expect(0);

    let why_not = |file: &str, more: &[&str]| parties.verify(file, more).expect(3).error().0;
    assert_eq!(why_not("failed", &["--applied"]), "not_applied");
    assert_eq!(why_not("put", &["--id", &own]), "another_transaction");
    assert_eq!(why_not("put", &["--max-age", "0s"]), "not_proven");
    assert_eq!(why_not("put", &["--trust", &trust]), "not_proven");
    assert_eq!(why_not("trusting", &[]), "not_proven");
    let path = parties.reader.path().join("put");
    edit(&path, |bytes| bytes[100] ^= 1);
    assert_eq!(why_not("put", &[]), "false_receipt");
    assert_eq!(why_not("genesis.toml", &[]), "false_receipt");
}

#[test]
fn evidence_names_a_liar_to_a_reader_who_has_only_the_genesis() {
    let parties = Parties::meet(Network::created(3));
    let write = |by: u32, file: &str| {
        let bytes = lie::evidence(parties.network.dir(), by);
        std::fs::write(parties.reader.path().join(file), bytes).unwrap();
    };
    write(2, "lied");
    write(3, "slander");
    let left = lie::overruled(parties.network.dir());
    std::fs::write(parties.reader.path().join("contradiction-7"), &left).unwrap();
    let forged = [&left[..left.len() - 10], &[0; 10]].concat();
    std::fs::write(parties.reader.path().join("contradiction-8"), forged).unwrap();
    let verify = |file: &str| {
        let words = ["evidence", "verify", file, "--genesis", "genesis.toml"];
        quipu_json(parties.reader.path(), &words)
    };
    let found = verify("lied").expect(0).json();
    assert_eq!(
        (&found["node"], &found["lie"], &found["said"][1]["height"]),
        (&json!("node2"), &json!("two_stored"), &json!("7"))
    );
    let words = ["evidence", "verify", "lied", "--genesis", "genesis.toml"];
    let shown = quipu(parties.reader.path(), &words).expect(0).out;
    assert_has(&shown, "node2 of development has signed commit statements in term 3");
    let found = verify("contradiction-7").expect(0).json();
    assert_eq!(
        (&found["differs"], &found["signers"][0]["node"], &found["guilty"]),
        (&json!("block"), &json!("node2"), &json!([]))
    );
    for file in ["slander", "genesis.toml", "contradiction-8"] {
        assert_eq!(verify(file).expect(3).error().0, "false_evidence");
    }
}

fn get_state_proofs(parties: &Parties) {
    let first = parties.network.ok("tx put colour red");
    let then = text(&first["height"]);
    parties.network.ok("tx put colour blue");
    parties.network.ok("tx put count 7");
    let prove = |words: &[&str], file: &str| {
        let said = parties.network.quipu(&[words, &["--proof", "--out", file]].concat());
        parties.hand_over(file);
        said
    };
    let now = prove(&["get", "colour"], "now").expect(0).json();
    assert_eq!(now["value"], "blue");
    assert_eq!(now["proof"]["file"], "now");
    let before = prove(&["get", "colour", "--at", &then], "before").expect(0).json();
    assert_eq!((&before["value"], &before["proof"]["height"]), (&json!("red"), &json!(then)));
    assert_eq!(prove(&["get", "color"], "absent").expect(4).error().0, "not_found");
    let two = prove(&["scan", "co"], "scan").expect(0).json();
    assert_eq!(two["entries"].as_array().unwrap().len(), 2);
    let page = prove(&["scan", "co", "--limit", "1"], "page").expect(0).json();
    assert_eq!((&page["next"], &page["entries"][0]["value"]), (&json!("colour"), &json!("blue")));
    // A node could show an old state, and prove it.
    let get = ["get", "colour", "--proof", "--max-age"];
    parties.network.quipu(&[&get[..], &["1h"]].concat()).expect(0);
    let old = parties.network.quipu(&[&get[..], &["0s"]].concat()).expect(3);
    assert_eq!(old.error().0, "not_proven");
    let far = parties.network.run("get colour --proof --at 100000").expect(4);
    assert_eq!(far.error().0, "not_found");
}

fn verify_state_proofs(parties: &Parties) {
    let verify = |file: &str, more: &[&str]| {
        let words = ["proof", "verify", file, "--genesis", "genesis.toml"];
        quipu_json(parties.reader.path(), &[&words[..], more].concat())
    };
    let values = |file: &str| {
        let proven = verify(file, &[]).expect(0).json();
        assert!(proven["signers"].as_array().unwrap().len() >= 2, "{proven}");
        proven["entries"].column("value")
    };
    assert_eq!(values("now"), ["blue"]);
    assert_eq!(values("before"), ["red"]);
    assert_eq!(values("absent"), [""; 0]);
    assert_eq!(values("scan"), ["blue", "7"]);
    verify("now", &["--max-age", "1h"]).expect(0);
    assert_eq!(verify("now", &["--max-age", "0s"]).expect(3).error().0, "not_proven");
    // Its certificate is as young, but what it proves is what was before.
    assert_eq!(verify("before", &["--max-age", "1h"]).expect(3).error().0, "not_proven");
    assert_eq!(parties.verify("now", &[]).expect(3).error().0, "false_receipt");
    let path = parties.reader.path().join("now");
    edit(&path, |bytes| bytes[100] ^= 1);
    assert_eq!(verify("now", &[]).expect(3).error().0, "false_proof");
}
