//! `agent:KEY` in the CLI, against a real ssh-agent. The keys of these tests exist only in that agent.

mod faults;

use std::fs;

use quipu_testkit::Process;
use serde_json::{Value, json};

use crate::run::agent::{APPROVE, AgentNetwork};
use crate::run::{daemon, text, words};

#[test]
fn a_network_is_founded_used_and_governed_with_agent_keys_only() {
    let Some(net) = AgentNetwork::new() else { return };
    let node = net.found();
    assert_eq!([writer(&net, "greeting"), writer(&net, "reply")], ["ann", "bob"]);
    a_listed_key_signs_while_another_connects(&net);
    a_key_signs_through_its_certificate(&net);
    files_are_imported_and_assets_move(&net);
    rotated_and_revoked_keys_are_refused(&net);
    // Each of these builds its own client.
    a_witness_is_fed(&net);
    net.ok("mirror ledger.db");
    net.ok("backup create --key agent:acme.pub");
    net.ok(&format!("verify {} --genesis genesis.toml", address(&net)));
    node.stop();
    net.ok("verify node1 --genesis genesis.toml");
}

/// The node as `KEY@HOST:PORT`, because its name is also that of its folder.
fn address(net: &AgentNetwork) -> String {
    let node = quipu_genesis::NodeFile::read(&net.network.path("node1/node.pub.toml")).unwrap();
    format!("{}@{}", node.key, node.address)
}

/// The member who first wrote `key`.
fn writer(net: &AgentNetwork, key: &str) -> String {
    text(&net.ok(&format!("history {key}"))["entries"][0]["member"])
}

fn a_listed_key_signs_while_another_connects(net: &AgentNetwork) {
    net.agent.add_key(&net.network.path("ecdsa.pub"), "ecdsa");
    let keys = &net.ok("key agent")["keys"];
    assert_eq!(keys[4]["type"], "ecdsa-sha2-nistp256");
    assert_eq!(keys[4]["public"], Value::Null);
    let bob = text(&keys[3]["public"]);
    net.ok(&format!("tx put hex v --key agent:{bob} --connect-key agent:ann.pub"));
    assert_eq!(writer(net, "hex"), "bob");
}

fn a_key_signs_through_its_certificate(net: &AgentNetwork) {
    let path = |file| net.network.path(file);
    net.agent.add_certified_key(&path("cy.pub"), &path("cy-cert.pub"));
    net.ok(&format!("member add cy cy.pub --role writer {APPROVE}"));
    net.ok("tx put certified v --key agent:cy-cert.pub --connect-key agent:cy.pub");
    assert_eq!(writer(net, "certified"), "cy");
}

/// Imports the keys `row0` to `row19`.
fn import_rows(net: &AgentNetwork) {
    let rows = Vec::from_iter((0..20).map(|row| format!("row{row},{row}\n")));
    net.network.write("rows.csv", format!("id,n\n{}", rows.concat()));
    net.ok("tx import rows.csv --key id --value n");
    assert_eq!(net.ok("scan row")["entries"].as_array().unwrap().len(), 20);
    assert_eq!(writer(net, "row19"), "ann");
}

fn files_are_imported_and_assets_move(net: &AgentNetwork) {
    import_rows(net);
    net.ok(&format!("namespace add cash --policy assets --writers everyone {APPROVE}"));
    net.ok("asset define EUR --decimals 2 --namespace cash");
    let asset = |line: &str| net.run(&format!("asset {line} --asset EUR --namespace cash"));
    asset("open bob --key agent:bob.pub").expect(0);
    asset("issue 100 --to bob").expect(0);
    net.network.write("pay.csv", "id,from,to,amount\nP-1,bob,ann,20\n");
    for _repeated in 0..2 {
        // The default payer is the member who signs, not the one who connects.
        asset("transfer 5 --to ann --id once --key agent:bob.pub --connect-key agent:ann.pub").expect(0);
        asset("import pay.csv --key agent:bob.pub").expect(0);
    }
    asset("transfer 1 --from bob --to ann --connect-key agent:bob.pub").expect(6);
    assert_eq!(asset("balance bob").expect(0).json()["available"], "75.00");
}

fn rotated_and_revoked_keys_are_refused(net: &AgentNetwork) {
    let assert_refused = |file: &str| {
        for connection in ["", " --connect-key agent:ann.pub"] {
            net.run(&format!("tx put late v --key agent:{file}{connection}")).expect(6);
        }
    };
    net.agent.add_key(&net.network.path("bob-2.pub"), "ed25519");
    net.ok(&format!("member rotate bob bob-2.pub {APPROVE}"));
    assert_refused("bob.pub");
    net.ok("tx put rotated v --key agent:bob-2.pub");
    net.ok(&format!("member revoke bob {APPROVE}"));
    assert_refused("bob-2.pub");
    net.run("tx put late v --connect-key agent:bob-2.pub").expect(6);
    net.run("get late").expect(4);
}

fn a_witness_is_fed(net: &AgentNetwork) {
    let dir = net.network.dir();
    let address = daemon::free_address();
    let witness = "witness --dir witness --genesis genesis.toml";
    daemon::daemon(dir, &words(&format!("{witness} --init"))).expect(0);
    let serve = daemon::node_command(dir, &words(&format!("{witness} --listen {address} --feeder ann.pub")));
    let process = Process::spawn(serve, &dir.join("witness.log"));
    process.wait_for_log(&address);
    let network = &net.ok("genesis show genesis.toml")["network"];
    let key = text(&net.ok("key show witness/witness.pub")["public"]);
    let entry = format!("[[witness]]\nname = 'auditor'\nkey = '{key}'\naddress = '{address}'\n");
    let policy = format!("network = {network}\nthreshold = 1\n{entry}");
    fs::write(dir.join("witnesses.toml"), policy).unwrap();
    net.ok("witness feed --once --witnesses witnesses.toml");
    assert_ne!(text(&net.ok("witness get --witnesses witnesses.toml --out head")["height"]), "0");
}

#[test]
fn agent_keys_write_across_shards_and_sign_intents() {
    let Some(agent) = quipu_testkit::SshAgent::start() else { return };
    let _writes = quipu_testkit::beside_writes();
    let net = AgentNetwork::with_agent(agent);
    crate::run::network::prepare_shards(net.network.dir(), 2, 1);
    net.network.ok("network up --shards 2 --nodes 1 --detach");
    net.network.ok("member add ann ann.pub --role writer");
    net.network.ok("member add bob bob.pub --role writer");
    net.network.ok("namespace add orders --writers everyone");
    // No command may fall back to the development key.
    for folder in [".", "shard1", "shard2"] {
        fs::remove_file(net.network.path(folder).join("client.key")).unwrap();
    }
    import_rows(&net);

    let puts = Value::from_iter((0..30).map(|n| json!({"op": "put", "key": format!("all{n}"), "value": "v"})));
    net.network.write("all.json", puts.to_string());
    faults::an_intent_is_in_doubt_only_after_a_step_was_sent(&net, "tx apply all.json");
    let applied = net.ok("tx apply all.json --key agent:bob.pub --connect-key agent:ann.pub");
    assert!(applied["intent"].is_string(), "{applied}");
    assert_eq!(net.ok("scan all")["entries"].as_array().unwrap().len(), 30);

    let leg = json!([{"op": "put", "namespace": "orders", "key": "order", "value": "agreed"}]);
    net.network.write("leg.json", leg.to_string());
    let first = |line: &str| net.run(&format!("--network shard1 {line}")).expect(0);
    first("intent new order.intent --leg shard1 ann leg.json --leg shard2 bob leg.json --deadline 10min");
    first("intent sign order.intent");
    first("intent sign order.intent --key agent:bob.pub");
    first("intent send order.intent --until prepared");
    first("relay --once --ledger-key shard2=agent:bob.pub");
    for shard in ["shard1", "shard2"] {
        let order = net.ok(&format!("--network {shard} get order --namespace orders"));
        assert_eq!(order["value"], "agreed");
    }
}

mod full_tier {
    use quipu_testkit::SshAgent;

    use super::*;
    use crate::run::agent::KEYS;
    use crate::run::network::Network;

    #[test]
    #[ignore = "full tier: needs a recent OpenSSH and SoftHSM"]
    fn keys_in_a_pkcs11_token_found_and_use_a_network() {
        let network = Network::none();
        let Some(agent) = SshAgent::start_with_token(&KEYS.map(|file| network.path(file))) else {
            return;
        };
        let net = AgentNetwork { network, agent };
        let node = net.found();
        files_are_imported_and_assets_move(&net);
        node.stop();
        net.ok("verify node1 --genesis genesis.toml");
    }
}
