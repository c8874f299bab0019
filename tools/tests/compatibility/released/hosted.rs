//! Hosted members and own parts, with the nodes and the clients of release 0.5.

use std::path::Path;
use std::process::Command;

use quipu_testkit::{Process, reserve_address};
use serde_json::json;

use super::network::{Version, released, restart_as, start_released_network};
use super::source;
use crate::run::network::Network;
use crate::run::{Rows as _, assert_has, said, text, words};

#[test]
#[ignore = "full tier: needs the released programs"]
fn the_role_is_refused_beside_a_released_node_and_doctor_finds_one() {
    let network = start_released_network(2, &["default"]);
    network.ok("key generate farm.key");
    let add = "member add farm farm.key --role quipu.hosted";
    for name in ["node1", "node2"] {
        restart_as(&network, name, Version::Current);
    }
    assert_has(&network.run(add).fails(6, "nodes_not_ready"), ": node3 runs release 0.5");

    released(&network, add).expect(0);
    let verdict = || {
        let checks = network.run("doctor node1").json();
        text(&checks["checks"].rows().iter().find(|check| check["check"] == "hosted").unwrap()["verdict"])
    };
    assert_eq!(verdict(), "wrong");
    restart_as(&network, "node3", Version::Current);
    assert_eq!(verdict(), "fine");
    released(&network, "get greeting --key farm.key").expect(6);
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn released_clients_use_their_own_parts_as_hosted_members_of_released_nodes() {
    [2, 3].into_iter().for_each(|format| supply(&start_released_network(format, &["events", "orders"])));
}

fn supply(network: &Network) {
    let euro = "--asset EUR --namespace cash";
    network.ok_all(&[
        "network upgrade",
        "namespace add cash --policy assets --writers everyone",
        "asset define EUR --decimals 0 --namespace cash",
    ]);
    for name in ["farm", "farm-a", "farm-b"] {
        network.ok_all(&[
            &format!("key generate {name}.key"),
            &format!("member add {name} {name}.key"),
            &format!("asset open {euro} --key {name}.key"),
        ]);
    }
    let pay = |to| json!({"op": "issue", "asset": "EUR", "to": to, "amount": "5", "id": to});
    network.write("batch.json", json!(["farm", "farm-a", "farm-b"].map(pay)).to_string());
    network.ok("tx apply batch.json --namespace cash");
    let mut tokens = Vec::new();
    for name in ["farm-a", "farm-b"] {
        network.ok(&format!("asset issue 1 --to {name} --id {name}-2 {euro}"));
        network.ok(&format!("tx put {name}/1 {{\"price\":10}} --namespace orders"));
        let scope = format!("--key client.key --member {name} --own events,orders,cash --access write");
        tokens.push(text(&network.ok(&format!("gateway token add {name} --dir gw {scope}"))["token"]));
    }
    let address = reserve_address();
    let gateway = network.command(&words(&format!("gateway --dir gw --listen {address}")));
    let gateway = Process::spawn(gateway, &network.path("gw.log"));
    gateway.wait_for_log("the gateway has started");
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/supplier");
    let clients = [
        ("farm-a", "python", "supplier.py", ["python3", "-B", "-c"]),
        ("farm-b", "typescript", "supplier.mjs", ["node", "--input-type=module", "-e"]),
    ];
    for ((name, client, script, [program, options @ ..]), token) in clients.into_iter().zip(tokens) {
        let mut command = Command::new(program);
        command.args(options).arg(std::fs::read_to_string(scripts.join(script)).unwrap());
        command.args([format!("http://{address}"), token]).arg(network.dir()).args([name, &format!("{name},{name}-2")]);
        said(command.current_dir(source(&format!("tools/clients/{client}")))).expect(0);
    }
}
