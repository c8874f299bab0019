//! Mistakes that would expose a value, or make it permanent: plain writes, retired keys and governance.

use std::fs;

use serde_json::json;

use super::{Consortium, MARKER};
use crate::provenance::prune_below;
use crate::run::network::Network;
use crate::run::{assert_has, text};

#[test]
fn no_command_sends_a_plain_value_to_a_private_namespace() {
    let test = Consortium::up();
    let hash = text(&test.put("price")["hash"]);
    test.write("steps.json", format!(r#"[{{"op": "put", "key": "price", "value": "{MARKER}"}}]"#));
    test.write("rows.csv", format!("id,v\nprice,{hash}\nother,{MARKER}\n"));
    for line in [
        "tx put price --value-file value --save saved",
        "tx put .access/price --value-file value",
        &format!("tx put price {hash} --if-value {MARKER}"),
        "tx apply steps.json",
        "tx import rows.csv --key id --value v --save saved",
        "intent new saved --leg . acme-clerk steps.json",
    ] {
        test.run(&format!("{line} --namespace deals")).fails(6, "plain_value");
        assert!(!test.path("saved").exists(), "{line}");
    }
    test.ok("tx put price --value-file value --namespace deals --offline --save saved");
    test.run("tx submit saved").fails(6, "plain_value");
    test.shell("rm saved steps.json rows.csv");
    test.assert_no_secret_is_stored();
}

#[test]
fn no_value_is_encrypted_for_a_retired_key() {
    let test = Consortium::up();
    test.shell("cp -p bank.identity leaked.identity");
    let current = test.private("bank", "init --rotate").expect(0).json();
    test.shell("umask 077; grep SECRET bank.identity | tac > reversed.identity");
    let kept = test.private("bank", "init --identity reversed.identity").expect(0).json();
    assert_eq!(kept["recipient"], current["recipient"]);
    assert_has(&kept["warnings"].to_string(), "has been replaced");
    test.private("acme", "init --namespace staff").expect(0);
    test.assert_fails("bank", "init --namespace staff --identity leaked.identity", 1, "bad_identity");

    test.put("price");
    test.private("acme", "share price --with city").expect(0);
    test.ok("organisation remove city");
    let added = test.ok("organisation add city.toml --reuse-name");
    assert_has(&added["warnings"].to_string(), "gets no files until");
    test.assert_fails("acme", "put new --value-file value --readers city", 1, "no_recipient");
    test.assert_fails("acme", "share price --with city", 1, "no_recipient");
    test.put("price");
    assert_eq!(test.files("shared").len(), 5, "the earlier reader gets no file");
    test.shell("rm city.identity");
    test.private("city", "init").expect(0);
    test.put("price");
    test.assert_reads("city", "price");
}

#[test]
fn without_history_only_the_latest_key_replaces_a_recipient() {
    let test = Consortium::up();
    test.private("acme", "init --namespace staff").expect(0);
    prune_below(&test, text(&test.ok("tx put kept 1")["height"]).parse().unwrap());
    let current = test.private("acme", "init --rotate").expect(0).json();
    test.shell("umask 077; grep SECRET acme.identity | tac > reversed.identity");
    let followed = test.private("acme", "init --namespace staff").expect(0).json();
    assert_eq!(followed["recipient"], current["recipient"]);
    test.assert_fails("acme", "init --identity reversed.identity --timeout 3s", 1, "bad_identity");
}

#[test]
fn a_request_that_ends_erasure_says_so_even_offline() {
    let test = Consortium::up();
    test.write("none.toml", "[rule]");
    let requests = [
        ("organisation remove city", "no one can erase"),
        ("member revoke city-clerk", "cannot erase"),
        ("namespace remove deals", "ends erasure"),
        ("rules set none.toml --namespace deals", "ends erasure"),
    ];
    for (number, (line, warning)) in requests.iter().enumerate() {
        assert_has(&test.ok(&format!("{line} --sign {number}"))["warnings"].to_string(), warning);
    }
    test.shell("grep -v Affects 0 > bare");
    assert_has(&test.ok("request show bare")["warnings"].to_string(), "no one can erase");
    assert_has(&test.ok("organisation remove city")["warnings"].to_string(), "no one can erase");
    test.down();
    for (number, (_, warning)) in requests.iter().enumerate() {
        for line in ["sign --administrator bank.administrator", "show"] {
            let shown = test.ok(&format!("request {line} {number} --timeout 100ms"));
            assert_has(&shown["warnings"].to_string(), warning);
        }
    }
}

#[test]
fn the_removal_of_a_shard_names_the_private_namespace_that_stays_behind() {
    let network = Network::sharded(2);
    network.ok("private init --namespace deals --identity identity");
    let removed = network.ok("shard remove shard1");
    assert_has(&removed["warnings"].to_string(), "'deals' do not move");
}

#[test]
fn a_put_names_a_reader_without_a_file_and_sync_names_a_lost_version() {
    let test = Consortium::up();
    test.private("acme", "put price --value-file value").expect(0);
    let second = test.put("price");
    test.put("price");
    // The bank was no reader of the first version.
    let lacking = |organisation| test.private(organisation, "sync").expect(0).json()["missing_earlier"].clone();
    assert_eq!(lacking("bank"), json!([]));
    fs::remove_file(test.path(&test.file_of(&second, "bank"))).unwrap();
    assert_eq!([lacking("acme"), lacking("bank")], [json!([]), json!(["price"])]);

    test.ok("tx delete .reader/bank --namespace deals --key bank.key");
    let put = test.private("acme", "put price --value-file value").expect(0).json();
    assert_eq!(put["left_out"], json!(["bank"]));
    assert_has(&put["warnings"].to_string(), "no file for bank");
}
