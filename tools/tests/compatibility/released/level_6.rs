//! A network that a release of protocol level 5 founded is raised to level 6, and the released CLI keeps working.

use super::network::{Version, released, restart_as, start_released_network};
use crate::cluster::NODES;

#[test]
#[ignore = "full tier: needs the released programs"]
fn the_upgrade_waits_for_every_node_and_released_statements_show_draws() {
    const ASSET: &str = "--asset EUR --namespace cash";
    let network = start_released_network(2, &["default"]);
    let old = |code, line: &str| released(&network, line).expect(code).json();
    let set = |namespace: &str, rule: &str| {
        network.write("rules.toml", format!("rule.only = {{ {rule}, message = 'No.' }}"));
        network.run(&format!("rules set rules.toml --namespace {namespace}"))
    };
    old(0, "namespace add cash --policy assets --writers everyone");
    old(0, "asset define EUR --decimals 0 --namespace cash");
    old(0, &format!("asset open client/alice {ASSET}"));
    set("default", "check = 'size(key) < 5'").expect(0);
    let allow = "on = ['allow'], check = 'new.limit <= 9'";
    for node in NODES {
        let (code, message) = set("cash", allow).expect(6).error();
        assert!(code == "nodes_not_ready" && message.contains(node), "{message}");
        restart_as(&network, node, Version::Current);
    }
    set("cash", allow).expect(0);

    network.ok(&format!("asset allow 9 --spender organisation:acme --deadline 1h {ASSET}"));
    network.ok(&format!("asset draw 4 --from client --to client/alice {ASSET}"));
    old(0, &format!("asset issue 1 --to client/alice {ASSET}"));
    let statement = old(0, &format!("asset statement client/alice {ASSET}"));
    assert_eq!(statement["postings"][1]["balance"], "5");
    old(0, "tx put four 1");
    assert_eq!(old(6, "tx put longer 1")["rule"]["name"], "only");
}
