//! The independent verifier, `tools/verifiers/verify.py`, run on the output of a real network.

use quipu_testkit::files::edit;

use crate::lie;
use crate::run::network::Network;
use crate::run::web::python_is_there;
use crate::run::{assert_has, text};

impl Network {
    /// Changes single bytes all over a file: each time it must be refused, in words.
    fn expect_every_change_found(&self, kind: &str, file: &str, changes: usize) {
        let bytes = std::fs::read(self.path(file)).unwrap();
        for number in quipu_testkit::sample(0..changes, 6) {
            let mut changed = bytes.clone();
            let place = number * (bytes.len() - 1) / (changes - 1);
            changed[place] ^= 1 << (number % 8);
            std::fs::write(self.path("changed"), changed).unwrap();
            let refused = self.verify_py(&[kind, "changed"]);
            println!("byte {place}: {}", refused.err.trim_end());
            assert!(refused.err.starts_with("error: changed is refused: "), "byte {place} of {file}");
            assert_eq!((refused.code, refused.out.as_str()), (Some(3), ""), "byte {place} of {file}");
        }
    }
}

/// Of one key now and after the block of `height`, of one that is not there, and of several.
fn get_state_proofs(network: &Network, height: &str) {
    let get = |key, file, more: &[&str]| network.quipu(&[&["get", key, "--proof", "--out", file], more].concat());
    get("colour", "now", &[]).expect(0);
    get("colour", "past", &["--at", height]).expect(0);
    get("shape", "nothing", &[]).expect(4);
    network.run("scan key1 --limit 200 --proof --out several").expect(0);
}

fn expect_only_the_stored_file_accepted(network: &Network) {
    let check = |receipt, file| network.verify_py(&["receipt", receipt, "--file", file]);
    assert_has(&check("stored", "contract").expect(0).out, "is stored under 'contract' in default");
    assert_has(&check("stored", "many.ndjson").expect(3).err, "error: the receipt is genuine, but the document");
    assert_has(&check("contract", "stored").expect(3).err, "contract is refused: it is not a receipt");
    check("refused", "contract").expect(3);
    check("stored", "nowhere").expect(1);
}

fn expect_state_proofs_true(network: &Network) {
    let proven = |file| network.verify_py(&["proof", file]).expect(0).out;
    let [now, past, nothing, several] = ["now", "past", "nothing", "several"].map(proven);
    assert!(now.contains("colour green, written in "), "{now}");
    assert!(past.contains("colour red, written in "), "{past}");
    assert!(nothing.contains("shape in default held nothing\n"), "{nothing}");
    let all = "that begin with 'key1' were these, and no others:\n";
    assert!(several.contains(all), "{several}");
    assert_eq!(several.matches("\nvalue ").count(), 111, "{several}");
}

#[test]
fn another_program_verifies_all_that_a_network_hands_out_and_finds_every_change() {
    quipu_testkit::needs_quiet("it counts the ledger's transactions");
    if !python_is_there() {
        return;
    }
    let network = Network::up(3);
    let put = network.ok("tx put colour red");
    let failed = network.run("tx put --if-absent colour blue");
    let failed = failed.expect(6).json();
    let many: String = (0..300).map(|number| format!("{{\"id\": \"key{number}\"}}\n")).collect();
    network.write("many.ndjson", many);
    network.ok("tx import many.ndjson --key id");
    network.ok("node remove node3");
    network.write("contract", "We agree.");
    let stored = network.ok("tx put contract --hash-file contract");
    let refused = network.run("tx put contract --hash-file contract --if-absent").expect(6).json();
    network.ok("tx put colour green --wait certified");
    let receipt = |id: &str, more: &[&str]| network.quipu(&[&["receipt", "get", id, "--out"], more].concat()).expect(0);
    receipt(&text(&put["id"]), &["put", "--newest"]);
    receipt(&text(&failed["id"]), &["failed"]);
    receipt(&text(&stored["id"]), &["stored"]);
    receipt(&text(&refused["id"]), &["refused"]);
    get_state_proofs(&network, &text(&put["height"]));
    let block = network.ok("block show");
    let known = format!("{}:{}", text(&block["height"]), text(&block["hash"]));
    network.ok("network down");
    network.ok("export node1 --out chain");

    let proven = network.verify_py(&["export", "chain", "--expect", &known]).expect(0).out;
    assert!(proven.contains("\ntransactions  305\n"), "{proven}");
    let quorum = if quipu_testkit::is_bft() { "quorum" } else { "majority" };
    assert_has(&proven, &format!("as a {quorum} has signed: node1 of development"));
    let proven = network.verify_py(&["receipt", "put", "--max-age", "1h"]).expect(0).out;
    assert!(proven.contains("position 0, and was applied"), "{proven}");
    assert!(proven.contains("in default, set colour to red"), "{proven}");
    assert_has(&proven, "client of development, as listed in the genesis; the name at the transaction is not proven");
    expect_only_the_stored_file_accepted(&network);
    let proven = network.verify_py(&["receipt", "failed"]).expect(0).out;
    assert!(proven.contains("the condition of operation 0 did not hold"), "{proven}");

    expect_state_proofs_true(&network);

    let unknown = format!("1:{}", "0".repeat(64));
    network.verify_py(&["export", "chain", "--expect", &unknown]).expect(3);
    network.verify_py(&["receipt", "put", "--max-age", "0s"]).expect(3);
    network.verify_py(&["proof", "now", "--max-age", "1h"]).expect(0);
    network.verify_py(&["proof", "past", "--max-age", "1h"]).expect(3);
    network.verify_py(&["receipt", "failed", "--trust", &known]).expect(3);
    network.verify_py(&["receipt", "nowhere"]).expect(1);
    network.verify_py(&["receipt"]).expect(2);
    network.expect_every_change_found("export", "chain", 24);
    network.expect_every_change_found("receipt", "put", 24);
    network.expect_every_change_found("proof", "past", 24);
    // The key that was asked for is the reader's own word; but it must be one.
    let path = network.path("nothing");
    edit(&path, |absent| absent[3] ^= 0x40);
    network.verify_py(&["proof", "nothing"]).expect(3);
}

#[test]
fn another_program_names_a_liar_by_evidence() {
    if !python_is_there() {
        return;
    }
    let network = Network::created(3);
    for (by, file) in [(2, "lied"), (3, "slander")] {
        let evidence = lie::evidence(network.dir(), by);
        network.write(file, evidence);
    }
    let proven = network.verify_py(&["evidence", "lied"]).expect(0).out;
    assert!(proven.contains("node2 of development has signed"), "{proven}");
    network.verify_py(&["evidence", "slander"]).expect(3);
    network.write("left", lie::overruled(network.dir()));
    let proven = network.verify_py(&["evidence", "left"]).expect(0).out;
    assert_has(&proven, "node2 of development, node3 of development");
    network.expect_every_change_found("evidence", "lied", 24);
}

#[test]
fn both_verifiers_name_a_later_member_and_a_key_from_an_edit_in_the_same_words() {
    if !python_is_there() {
        return;
    }
    let _writes = quipu_testkit::beside_writes();
    let network = Network::up(1);
    let expect_named = |file: &str, words: &str| {
        let id = text(&network.ok(&format!("tx put plate 17 --key {file}.key"))["id"]);
        network.ok(&format!("receipt get {id} --out {file}"));
        let own = network.run_text(&format!("receipt verify {file} --genesis genesis.toml")).expect(0).out;
        let line = own.lines().find(|line| line.starts_with("name ")).unwrap();
        assert_has(line, words);
        assert_has(&network.verify_py(&["receipt", file]).expect(0).out, line);
    };
    network.ok_all(&["key generate listed.key", "key generate given.key", "member add ann listed.key --role writer"]);
    expect_named("listed", "ann of development, as listed in block");
    network.ok_all(&["organisation delegate development --rotate", "member rotate ann given.key --alone"]);
    expect_named("given", "ann of development, who was given this key in block");
    network.verify_py(&["receipt", "listed", "--sender-proof", "given.sender"]).expect(3);
    network.verify_py(&["receipt", "given", "--sender-proof", "listed.sender"]).expect(3);
    std::fs::copy(network.path("given.sender"), network.path("listed.sender")).unwrap();
    assert_has(&network.verify_py(&["receipt", "listed"]).expect(0).out, "not proven: the genesis does not list");
}
