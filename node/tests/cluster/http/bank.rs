//! Fixture: a node that serves HTTP, with the asset `EUR` in `cash` and the accounts `client/a` and `client/b`.

use quipu_ledger::asset::AssetAction;
use quipu_ledger::operation::Operation;
use quipu_node::config::http::HttpSettings;
use quipu_testkit::http::{Response, get};
use serde_json::Value;
use tokio::runtime::Runtime;

use super::Served;
use crate::governed::{Governor, instruct, payment};

pub(super) struct Bank {
    pub(super) governor: Governor,
    pub(super) served: Served,
    pub(super) runtime: Runtime,
}

impl Bank {
    /// Starts a node at level 0.
    pub(super) fn start(tune: impl Fn(&mut HttpSettings)) -> Self {
        Self::on(Served::start(1, tune))
    }

    pub(super) fn on(served: Served) -> Self {
        let runtime = Runtime::new().unwrap();
        let governor = runtime.block_on(async { Governor::new(&served.network, served.network.client()) });
        Self { governor, served, runtime }
    }

    /// Upgrades the chain, and issues 10.00 to each account.
    pub(super) fn open(self) -> Self {
        self.runtime.block_on(self.governor.open_bank(&["a", "b"], 1000));
        self
    }

    /// Submits a transaction over HTTP, and returns its result.
    pub(super) fn send(&self, operations: Vec<Operation>) -> Value {
        self.served.submit(&self.governor.sign(operations))
    }

    /// Like [`Self::send`], for a transaction that must be applied.
    pub(super) fn apply(&self, operations: Vec<Operation>) -> Value {
        let result = self.send(operations);
        assert_eq!(result["status"], "applied", "{result}");
        result
    }

    pub(super) fn get(&self, path: &str) -> Response {
        get(self.served.address, path)
    }

    pub(super) fn read(&self, path: &str) -> Value {
        self.get(path).expect(200)
    }
}

pub(super) fn pay(id: &str, from: &str, to: &str, units: u128) -> Vec<Operation> {
    instruct(id, AssetAction::Transfer(payment(from, to, units)))
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string"))
}

/// The named fields of an object, separated by spaces. A field that is null or absent is `-`.
pub(super) fn row(object: &Value, fields: &str) -> String {
    let values = fields.split(' ').map(|field| match &object[field] {
        Value::Null => "-",
        value => text(value),
    });
    values.collect::<Vec<_>>().join(" ")
}

/// [`row`] for each object of an array.
pub(super) fn rows(list: &Value, fields: &str) -> Vec<String> {
    let objects = list.as_array().unwrap_or_else(|| panic!("{list} is not an array"));
    objects.iter().map(|object| row(object, fields)).collect()
}
