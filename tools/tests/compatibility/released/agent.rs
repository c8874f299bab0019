//! The released verifiers on a chain whose genesis, approvals and transactions an ssh-agent has signed.

use super::paxos::run_python_verifier;
use super::released_cli;
use crate::run::agent::AgentNetwork;
use crate::run::{said, words};

#[test]
#[ignore = "full tier: needs the released programs"]
fn the_released_verifiers_accept_signatures_from_an_agent() {
    let Some(net) = AgentNetwork::new() else { return };
    net.found().stop();
    net.ok("export node1 --out chain.export");
    for check in ["verify chain.export", "receipt verify bob.receipt"] {
        said(released_cli(&net.network, &words(check)).args(["--genesis", "genesis.toml"])).expect(0);
    }
    run_python_verifier(&net.network, &["export", "chain.export"]);
    run_python_verifier(&net.network, &["receipt", "bob.receipt"]);
}
