//! Proofs of the latest state of a busy ledger, between release 0.5 and today's programs.

use std::path::{Path, PathBuf};
use std::process::Command;

use quipu_testkit::beside_writes;

use super::network::{Version, start_released_network, status_of};
use super::source;
use crate::run::network::Network;
use crate::run::{said, text};

/// Its arguments are the client's folder and a node's URL.
const PYTHON_CLIENT: &str = r#"
import sys
sys.path.insert(0, sys.argv[1])
import quipu
client = quipu.Client(sys.argv[2], key=quipu.read_key("client.key"))
for value in "abcde":
    client.submit(quipu.put("python", value))
    assert quipu.verify_proof(client.proof("python"), "genesis.toml", "python").value == value
"#;

#[test]
#[ignore = "full tier: needs the released programs"]
fn released_clients_get_proofs_from_a_busy_node() {
    let _writes = beside_writes();
    get_proofs(&Network::up(3), Version::Released, source("tools/clients/python"));
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn clients_get_proofs_from_a_busy_released_node() {
    let _writes = beside_writes();
    let python = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/python");
    get_proofs(&start_released_network(2, &["default"]), Version::Current, python);
}

fn get_proofs(network: &Network, cli: Version, python_client: PathBuf) {
    // The background writer may still be connecting, and the rest of this test can take less than a second.
    let height = || text(&status_of(network, "node1")["height"]).parse::<u64>().unwrap();
    let start = height();
    quipu_testkit::wait_until("the ledger is busy", || height() > start + 10);
    for value in ["a", "b", "c", "d", "e"] {
        cli.cli(network, &format!("tx put key {value} --timeout 60s")).expect(0);
        assert_eq!(cli.cli(network, "get key --proof --timeout 60s").expect(0).json()["value"], value);
    }
    let url = text(&status_of(network, "node1")["http"]);
    let mut python = Command::new("python3");
    said(python.args(["-B", "-c", PYTHON_CLIENT]).arg(python_client).arg(url).current_dir(network.dir())).expect(0);
}
