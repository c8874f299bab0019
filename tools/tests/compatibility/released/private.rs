//! The released programs with today's private values. Those of `f71a5ca` know neither rules nor private values.

use super::network::{released, start_released_network};
use super::paxos::run_python_verifier;
use crate::run::network::Network;
use crate::run::text;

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

/// The refusals in this test are the reason why X25519 is the default.
#[test]
#[ignore = "full tier: needs the released programs"]
fn a_released_client_reads_from_a_post_quantum_organisation_but_cannot_write_to_it() {
    let network = start_released_network(2, &["default"]);
    let old = |line: &str| released(&network, line);
    for line in [
        "key generate bank-administrator.key",
        "key generate bank.key",
        "genesis organisation bank --administrator bank-administrator.key --member clerk=bank.key --out bank.toml",
        "organisation add bank.toml",
    ] {
        old(line).expect(0);
    }
    let acme = |line: &str| format!("private {line} --vault vault --identity acme.identity");
    let bank = |line: &str| format!("private {line} --vault vault --identity bank.identity --key bank.key");
    network.write("value", "412.50");
    old(&bank("init")).expect(0);
    network.ok(&acme("init"));
    old(&bank("put theirs --value-file value --readers acme")).expect(0);
    assert_eq!(old(&acme("get theirs")).expect(0).json()["value"], "412.50");

    let recipient = text(&network.ok(&acme("init --post-quantum"))["recipient"]);
    assert_eq!(network.ok(&acme("sync"))["reencrypted"], "1");
    assert_eq!(network.ok(&acme("get theirs"))["value"], "412.50");
    network.ok(&acme("put ours --value-file value --readers bank"));
    for key in ["ours", "theirs"] {
        assert_eq!(old(&bank(&format!("get {key}"))).expect(0).json()["value"], "412.50");
    }
    old(&bank("sync")).expect(0);

    old(&acme("get theirs")).fails(3, "mismatch");
    old(&acme("init")).fails(1, "bad_identity");
    assert_eq!(text(&network.ok("get .reader/acme --namespace private")["value"]), recipient);
    old(&bank("put new --value-file value --readers acme")).fails(1, "no_recipient");

    // It leaves an existing reader out of a new version, which the owner repairs after its upgrade.
    old(&bank("put theirs --value-file value")).expect(0);
    assert_eq!(network.run(&acme("sync")).expect(4).json()["missing"][0], "theirs");
    network.ok(&bank("share theirs --with acme"));
    assert_eq!(network.ok(&acme("get theirs"))["value"], "412.50");
}
