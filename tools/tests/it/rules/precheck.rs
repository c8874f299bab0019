//! `--precheck` keeps what the ledger would refuse out of the chain.

use quipu_node::clock;
use quipu_testkit::wait_until;

use super::assert_has;
use crate::rules::{PARENT_RULE, refused_by};
use crate::run::network::Network;
use crate::run::{CommandOutput, said, text, words};
use crate::site::surroundings;

/// Runs a command with `--precheck`, and asserts that it is refused without a new transaction.
#[track_caller]
pub(super) fn held_back(network: &Network, line: &str) -> CommandOutput {
    // Only the lines of transactions are indented. Empty blocks may be added at any time.
    let transactions = || {
        let chain = network.run_text("watch --once --transactions --from 1").expect(0).out;
        chain.lines().filter(|line| line.starts_with(' ')).count()
    };
    let before = transactions();
    let output = network.run(&format!("{line} --precheck")).expect(6);
    assert_has(&output.error().1, "nothing was sent");
    assert_eq!(output.out, "");
    assert!(before > 0 && transactions() == before, "{line}");
    output
}

#[test]
fn rules_conditions_and_policies_are_foreseen() {
    quipu_testkit::needs_quiet("it counts the ledger's transactions");
    let network = Network::up(1);
    network.write("rules.toml", PARENT_RULE);
    network.ok("rules set rules.toml --namespace default");
    network.ok("namespace add once --policy write-once --writers everyone");
    network.ok("namespace add land --policy owned --writers everyone");
    let root = network.ok("tx put root {} --precheck");
    refused_by(held_back(&network, r#"tx put child {"parent":"none"}"#), "parent");

    let child = r#"tx put root {"parent":"root"}"#;
    for condition in ["--if-absent", "--if-value other", "--if-version 1.7"] {
        assert_eq!(held_back(&network, &format!("{child} {condition}")).error().0, "requirement_failed");
    }
    network.ok(&format!("{child} --precheck --if-version {}.0", text(&root["height"])));
    network.ok("tx put a 1 --namespace once --precheck");
    assert_eq!(held_back(&network, "tx put a 2 --namespace once").error_object()["detail"], "already_written");
    assert_has(&held_back(&network, "tx put a 1 --namespace land --if-present").error().1, "operation 0");
    network.ok("tx put a 1 --namespace land --precheck");

    network.ok("tx put first {} --if-absent --offline --save first");
    network.ok("tx put first {} --if-absent --offline --save second");
    for is_repeat in [false, true] {
        assert_eq!(network.ok("tx submit first --precheck")["already"], is_repeat);
    }
    held_back(&network, "tx submit second");
    network.run("tx put a {} --offline --save third --precheck").complains(2, "tx submit --precheck");
    network.run("tx import records.csv --key id --precheck").complains(2, "--dry-run");
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn the_time_of_the_chain_decides_also_if_it_is_idle_or_the_local_clock_is_fast() {
        quipu_testkit::needs_quiet("it counts the ledger's transactions");
        let network = Network::up(1);
        let rules = r#"
            rule.late = { prefix = "reveal", check = "time >= get('default', 'closes')", message = "Too early." }
            rule.early = { prefix = "bid", check = "time < get('default', 'closes')", message = "Too late." }
        "#;
        network.write("rules.toml", rules);
        network.ok("rules set rules.toml --namespace default");
        let close_in = |ms| {
            let closes = clock::wall().plus(ms);
            network.ok(&format!("tx put closes {closes}"));
            closes
        };
        close_in(3_600_000);
        refused_by(held_back(&network, "tx put reveal 1"), "late");
        network.write("clock", "7200");
        let mut with_fast_clock = network.command(&words("tx put reveal 1 --precheck"));
        refused_by(said(with_fast_clock.envs(surroundings(network.dir()))), "late");
        network.ok("tx put bid 1 --precheck");

        // Each time, the last block is from before the close.
        let closes = close_in(2_000);
        wait_until("the close", || clock::wall() > closes);
        network.ok("tx put reveal 1 --precheck");
        let closes = close_in(2_000);
        wait_until("the close", || clock::wall() > closes);
        refused_by(held_back(&network, "tx put bid 2"), "early");
    }
}
