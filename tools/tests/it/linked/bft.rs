//! Intents between a Raft ledger and a BFT ledger.

use quipu_client::change_request::RequestFile;
use quipu_ledger::governance::Level;

use crate::fixture::signed_by;
use crate::run::assert_has;
use crate::run::network::Network;

/// Links `raft` to `bft` at level 2, as the command line never would.
fn link_below_level_7(network: &Network) {
    network.ok("--network raft link add bft --sign link.request");
    let bundle = RequestFile::read_bundle(&network.path("link.request")).unwrap().signed;
    let mut upgrade = bundle.upgrade.unwrap();
    let link = bundle.policy.unwrap();
    assert_eq!(upgrade.request.level, Level::BFT_LINKS);
    upgrade.request.level = Level::LINKS;
    upgrade.approvals[0].1 = network.secret_key("raft/administrator.key").sign(&upgrade.request.hash());
    let id = upgrade.request.network;
    let sender = network.secret_key("raft/client.key");
    for operations in [vec![upgrade.to_put()], link.operations()] {
        let signed = signed_by(&sender, id, quipu_node::clock::wall().plus(120_000), operations);
        let length = signed.bytes().len();
        let bytes = hex::encode(signed.bytes());
        network.write("signed", format!("quipu-transactions 1 {id}\n{length} {bytes}\n"));
        network.ok("--network raft tx submit signed");
    }
}

#[test]
fn either_ledger_decides_an_intent_once_the_raft_ledger_has_level_7() {
    let _writes = quipu_testkit::beside_writes();
    let network = Network::none();
    let on = |ledger: &str, line: &str| network.run(&format!("--network {ledger} {line}"));
    let ok = |ledger: &str, line: &str| on(ledger, line).expect(0).json();
    ok("raft", "network up --nodes 1 --detach");
    ok("bft", "network up --nodes 4 --engine bft --detach");
    ok("bft", "link add raft");
    link_below_level_7(&network);
    // The link must advance over this change.
    ok("bft", "member set-roles client writer trader");

    let send = |home: &str| on("raft", &format!("intent send {home}.intent --ledger bft"));
    for home in ["raft", "bft"] {
        network.write("put.json", format!(r#"[{{"op": "put", "key": "{home}", "value": "decided"}}]"#));
        let legs = "--leg raft client put.json --leg bft client put.json";
        ok(home, &format!("intent new {home}.intent {legs} --home {home} --deadline 1h"));
        for signer in ["raft", "bft"] {
            ok(signer, &format!("intent sign {home}.intent"));
        }
        send(home).complains(6, "'raft' needs protocol level 7");
    }
    for ledger in ["raft", "bft"] {
        assert_eq!(ok(ledger, "intent list")["intents"], serde_json::json!([]));
    }
    let relayed = on("raft", "relay --once --ledger bft").expect(0);
    assert_has(&relayed.err, "'raft' needs protocol level 7");

    ok("raft", "network upgrade");
    for home in ["raft", "bft"] {
        assert_eq!(send(home).expect(0).json()["decision"], "commit");
    }
    for ledger in ["raft", "bft"] {
        for key in ["raft", "bft"] {
            assert_eq!(ok(ledger, &format!("get {key}"))["value"], "decided");
        }
        ok(ledger, "network down");
    }
    network.ok("verify raft/node1 --genesis raft/genesis.toml --linked bft/node1 bft/genesis.toml");
}
