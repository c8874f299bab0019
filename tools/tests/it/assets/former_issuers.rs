//! A new issuer asks a node that joined from a snapshot, and so does not know its predecessors.

use quipu_genesis::NodeFile;
use quipu_testkit::wait_for;

use crate::run::network::Network;
use crate::run::{Rows, daemon};

const EURO: &str = "--asset EUR --namespace cash";

#[test]
fn an_issue_that_cannot_be_checked_against_all_former_issuers_gets_a_warning() {
    let network = Network::up(1);
    network.ok_all(&[
        "key generate heir.key",
        "member add heir heir.key",
        "namespace add cash --policy assets --controls --writers everyone",
        "asset define EUR --decimals 0 --namespace cash",
        &format!("asset open client/a {EURO}"),
        &format!("asset open {EURO} --key heir.key"),
        &format!("asset set-issuer heir {EURO}"),
        &format!("asset accept-issuer {EURO} --key heir.key"),
    ]);
    let checked = network.ok(&format!("asset issue 1 --to client/a --id checked {EURO} --key heir.key"));
    assert!(checked["warnings"].is_null(), "{checked}");

    daemon::init(network.dir(), "late");
    network.configure("late", |config| config.replace("snapshot_blocks = 10000", "snapshot_blocks = 2"));
    network.ok("node add late/node.pub.toml");
    let late = daemon::start(network.dir(), "late");
    wait_for("the node has joined", || {
        late.log().contains("state sync complete").then_some(()).ok_or_else(|| late.log())
    });
    network.ok_all(&["node promote late --timeout 30s", "node remove node1 --timeout 30s"]);

    let NodeFile { key, address, .. } = NodeFile::read(&network.path("late/node.pub.toml")).unwrap();
    network.write("rows.csv", "id,from,to,amount\nrow,heir,client/a,1\n");
    for command in ["issue 1 --to client/a --id unchecked", "import rows.csv"] {
        let result = network.ok(&format!("asset {command} {EURO} --key heir.key --contact {key}@{address}"));
        assert!(result["warnings"].rows().iter().any(|it| it.to_string().contains("is not recognised")), "{result}");
    }
}
