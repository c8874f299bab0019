//! A rolling upgrade of a BFT network under write load, for the releases that have that engine.

use super::load::Load;
use super::network::{BFT_NODES, Version, assert_runs, released, start_released_network};
use super::paxos::run_python_verifier;
use super::upgrade::{WRITES_PER_STAGE, assert_state, upgrade};
use crate::cluster::wait_until_certified;
use crate::run::{number, text};

#[test]
#[ignore = "full tier: needs the released programs"]
fn four_voters_are_upgraded_one_by_one_and_the_release_verifies_their_chain() {
    let network = start_released_network(3, &["default"]);
    let writes = Load::during(&network, |load| {
        // While one voter is stopped, a quorum needs all the others, whichever version they run.
        for name in BFT_NODES {
            assert_runs(&network, name, Version::Released);
            upgrade(&network, load, name);
            assert_runs(&network, name, Version::Current);
            wait_until_certified(load.wait_for_writes(WRITES_PER_STAGE), || network.status());
        }
    });
    assert_state(&network, &writes);

    let last = released(&network, "tx put last value --wait certified").expect(0).json();
    let block = format!("{}:{}", text(&last["height"]), text(&last["block"]));
    wait_until_certified(number(&last["height"]), || network.status());
    network.down();
    for name in BFT_NODES {
        released(&network, &format!("verify {name} --genesis genesis.toml --expect {block}")).expect(0);
    }
    network.ok("export node1 --out chain.export");
    run_python_verifier(&network, &["export", "chain.export", "--expect", &block]);
}
