//! The set-up and the check of the workloads `no-rules`, `rules-elsewhere` and `rules`.
//!
//! The load is the headline workload with shipments as values. Under the example rules, each put passes two checks and
//! also requires its order. All three have the same members, namespaces and orders.

use std::path::Path;

use anyhow::ensure;
use serde_json::{Value, json};

use super::network::Network;
use super::report::field;
use crate::demo::RULES;

/// The number of orders that the shipments name. One transaction writes them all.
const ORDERS: u32 = 1000;
/// The namespace of the load.
pub(super) const LOADED: &str = "trade";

/// The further arguments to `quipu bench`. Under the rules, a put declares the order that it requires.
pub(super) fn arguments(is_ruled: bool) -> String {
    let shipments = if is_ruled { "declared" } else { "plain" };
    format!("--namespace {LOADED} --shipments {shipments} --key-count {ORDERS}")
}

/// Writes the orders, and sets the rules of the namespace `ruled`. Without one, the chain stays at level 0.
pub(super) fn prepare(root: &Path, network: &Network, ruled: Option<&str>) -> anyhow::Result<()> {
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
        network.run(&["rules", "set", &root.join(RULES).to_string_lossy(), "--namespace", namespace])?;
    }
    Ok(())
}

/// Checks that the rules accepted the load of `report`, and that they were in force if and only if `is_ruled`.
pub(super) fn check(network: &Network, report: &Value, is_ruled: bool) -> anyhow::Result<()> {
    let reasons = field(report, "/failed_by_reason");
    ensure!(field(report, "/failed") == "0", "puts were refused: {reasons}");
    let invalid = network.run(&["tx", "put", "shipment/invalid", "{}", "--namespace", LOADED]);
    ensure!(
        invalid.is_err() == is_ruled,
        "an invalid shipment must be refused under the rules, and only there: {invalid:?}"
    );
    Ok(())
}
