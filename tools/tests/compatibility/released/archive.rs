//! Today's `quipu archive create`, reading from released nodes.

use super::network::{Version, assert_runs, released, start_released_network};
use crate::cluster::NODES;
use crate::run::text;

#[test]
#[ignore = "full tier: needs the released programs"]
fn released_nodes_are_archived_up_to_their_last_transaction() {
    let network = start_released_network(2, &["default"]);
    for name in NODES {
        assert_runs(&network, name, Version::Released);
        let put = released(&network, &format!("tx put last {name}")).expect(0).json();
        network.ok(&format!("archive create {name} --to archive --segment-blocks 4"));
        let block = format!("{}:{}", text(&put["height"]), text(&put["block"]));
        network.ok(&format!("verify archive --genesis genesis.toml --certified --expect {block}"));
    }
}
