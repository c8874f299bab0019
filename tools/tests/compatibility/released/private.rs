//! The released verifiers on the disclosure of a private value. Those of `f71a5ca` know neither rules nor private values.

use super::network::released;
use super::paxos::run_python_verifier;
use crate::run::network::Network;

#[test]
#[ignore = "full tier: needs the released programs"]
fn the_released_verifiers_accept_a_disclosure_offline() {
    let network = Network::up(1);
    network.write("value", "412.50");
    for line in ["init", "put price --value-file value", "disclose price --out ."] {
        network.ok(&format!("private {line} --namespace deals --vault vault --identity id"));
    }
    network.down();
    let verify = || released(&network, "receipt verify receipt --genesis genesis.toml --file opening");
    assert_eq!(verify().expect(0).json()["matched"]["key"], "price");
    run_python_verifier(&network, &["receipt", "receipt"]);

    let opening = network.read_text("opening");
    network.write("opening", opening.replace("412.50", "412.51"));
    assert_eq!(verify().expect(3).error().0, "another_file");
}
