//! The released verifiers on the disclosure of a private value. Those of `f71a5ca` know neither rules nor private values.

use std::fs;

use super::network::released;
use super::paxos::run_python_verifier;
use crate::run::network::Network;

#[test]
#[ignore = "full tier: needs the released programs"]
fn the_released_verifiers_accept_a_disclosure_offline() {
    let network = Network::up(1);
    fs::write(network.path("value"), "412.50").unwrap();
    for line in ["init", "put price --value-file value", "disclose price --out ."] {
        network.ok(&format!("private {line} --namespace deals --vault vault --identity id"));
    }
    network.down();
    let verify = || released(&network, "receipt verify receipt --genesis genesis.toml --file opening");
    assert_eq!(verify().expect(0).json()["matched"]["key"], "price");
    run_python_verifier(&network, &["receipt", "receipt"]);

    let opening = fs::read_to_string(network.path("opening")).unwrap();
    fs::write(network.path("opening"), opening.replace("412.50", "412.51")).unwrap();
    assert_eq!(verify().expect(3).error().0, "another_file");
}
