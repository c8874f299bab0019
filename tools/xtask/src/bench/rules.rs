//! `cargo xtask bench rules`: the rate of puts under the example rules, relative to the same puts without rules.
//!
//! The load is the headline workload with shipments as values. Under the rules, each put passes two checks and also
//! requires its order. Each run has a new network with the same members, namespaces and orders. Ratios are taken within
//! a round, and each round starts with another case.

use std::num::{NonZeroU64, NonZeroUsize};
use std::path::Path;

use anyhow::ensure;
use serde_json::{Value, json};

use super::network::Network;
use super::nodes::Nodes;
use super::payments::Results;
use super::report::field;
use super::{HEADLINE, Programs};
use crate::cleanup::CleanupGuard;
use crate::demo::RULES;

/// The number of orders that the shipments name. One transaction writes them all.
const ORDERS: u32 = 1000;
/// The namespace of the load.
const LOADED: &str = "trade";
/// The name of each case, and the namespace that has the rules. The others are compared with the first, whose chain
/// stays at level 0 like that of the headline workload.
const CASES: [(&str, Option<&str>); 3] = [
    ("a network without rules", None),
    ("rules in another namespace", Some("default")),
    ("under the example rules", Some(LOADED)),
];

#[derive(clap::Args)]
pub(crate) struct RulesOptions {
    #[command(flatten)]
    programs: Programs,
    /// Number of rounds, each of which runs every case once.
    #[arg(long, value_name = "N", default_value = "3")]
    rounds: NonZeroUsize,
    /// Number of transactions in each run.
    #[arg(long, value_name = "N", default_value = "80000")]
    transactions: NonZeroU64,
}

pub(super) fn run(root: &Path, options: &RulesOptions) -> anyhow::Result<()> {
    let quipu = options.programs.quipu(root)?;
    let mut results = CASES.map(|_| Results::default());
    for round in 0..options.rounds.get() {
        println!("\n== round {} of {}", round.saturating_add(1), options.rounds);
        let mut runs: Vec<_> = CASES.iter().zip(&mut results).collect();
        runs.rotate_left(round.checked_rem(CASES.len()).unwrap_or_default());
        for ((name, ruled), results) in runs {
            let report = CleanupGuard::scope("rules", &quipu, |folder| {
                let network = Network::new(&quipu, folder.join("net"));
                prepare(&network, &root.join(RULES), *ruled)?;
                measure(&network, *ruled == Some(LOADED), options.transactions)
            })?;
            println!("{name:28} {:>9}/s", field(&report, "/rate"));
            results.add(&report)?;
        }
    }
    println!("\n== median rate, and the ratio to the first case in the same round: median (lowest to highest)");
    let [without_rules, ..] = &results;
    for ((name, _), results) in CASES.iter().zip(&results) {
        println!("{name:28} {}", results.summary(without_rules));
    }
    Ok(())
}

fn prepare(network: &Network, rules: &Path, ruled: Option<&str>) -> anyhow::Result<()> {
    network.start("3")?;
    // The other senders get the roles of this one.
    network.run(&["member", "set-roles", "client", "writer", "shipper"])?;
    for namespace in [LOADED, "orders"] {
        network.run(&["namespace", "add", namespace, "--writers", "role:shipper"])?;
    }
    let orders = (0..ORDERS).map(|number| {
        let value = json!({"buyer": "bakery", "seller": "mill", "article": "flour", "quantity": number, "price": 12.5});
        json!({"op": "put", "namespace": "orders", "key": format!("order-{number}"), "value": value.to_string()})
    });
    let file = network.dir.join("orders.json");
    std::fs::write(&file, Value::from_iter(orders).to_string())?;
    network.run(&["tx", "apply", &file.to_string_lossy()])?;
    if let Some(namespace) = ruled {
        network.run(&["rules", "set", &rules.to_string_lossy(), "--namespace", namespace])?;
    }
    Nodes::of(network)?.wait_until_idle().map(drop)
}

fn measure(network: &Network, is_ruled: bool, transactions: NonZeroU64) -> anyhow::Result<Value> {
    let shipments = if is_ruled { "declared" } else { "plain" };
    let report = network.bench(&format!(
        "{HEADLINE} --namespace {LOADED} --shipments {shipments} --key-count {ORDERS} --transactions {transactions}"
    ))?;
    ensure!(
        field(&report, "/failed") == "0",
        "puts were refused: {}",
        field(&report, "/failed_by_reason")
    );
    let invalid = network.run(&["tx", "put", "shipment/invalid", "{}", "--namespace", LOADED]);
    ensure!(
        invalid.is_err() == is_ruled,
        "an invalid shipment must be refused under the rules, and only there: {invalid:?}"
    );
    network.stop().map(|()| report)
}
