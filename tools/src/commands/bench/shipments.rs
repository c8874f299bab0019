//! Puts that pass the example rules in `tools/data/trade-rules.toml`, to measure what rules cost.

use clap::ValueEnum;
use quipu_ledger::operation::{Condition, Namespace, Operation};
use rand::RngExt;
use rand::distr::Alphanumeric;

use super::keys::BenchRng;
use super::presign::BenchPlan;

/// Whether a shipment's transaction declares the read of its order, which only a namespace with the rules needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Shipments {
    Plain,
    Declared,
}

impl Shipments {
    /// The transaction that books the shipment with this number. Random text pads its value to the plan's size.
    pub(super) fn operations(self, plan: &BenchPlan, number: u64, rng: &mut BenchRng) -> Vec<Operation> {
        const END: &[u8] = br#""}"#;
        let order = format!("order-{}", plan.space.sample_rank(rng));
        let fields = r#""status":"booked","from":"Rotterdam","to":"Basel","pallets":12,"weight":8450.5"#;
        let mut value = format!(r#"{{{fields},"order":"{order}","note":""#).into_bytes();
        let padded = plan.value_bytes.saturating_sub(END.len()).max(value.len());
        value.resize_with(padded, || rng.sample(Alphanumeric));
        value.extend(END);
        let namespace = plan.namespace.clone();
        let key = plan.space.choose(number, rng);
        let mut operations = vec![Operation::Put { namespace, key, value }];
        if self == Self::Declared {
            operations.extend(Namespace::new("orders").map(|namespace| Operation::Require {
                namespace,
                key: order.into_bytes(),
                condition: Condition::Present,
            }));
        }
        operations
    }
}
