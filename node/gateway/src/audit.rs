//! The log of who had what signed. An id commits to all that was signed, so keys and values stay out of the log.

use std::collections::BTreeSet;

use quipu_ledger::intent::SignedIntent;
use quipu_ledger::operation::Operation;
use quipu_ledger::transaction::SignedTransaction;

pub(crate) fn transaction(caller: &str, transaction: &SignedTransaction) {
    let body = transaction.body();
    tracing::info!(
        caller,
        key = %body.sender,
        id = %transaction.id(),
        network = %body.network,
        namespaces = namespaces(&body.operations),
        operations = body.operations.len(),
        "signed"
    );
}

/// Logs one line for each leg.
pub(crate) fn intent(caller: &str, signed: &SignedIntent) {
    let id = signed.intent.id();
    for leg in &signed.intent.legs {
        tracing::info!(
            caller,
            key = %leg.signer,
            intent = %id,
            network = %leg.network,
            namespaces = namespaces(&leg.operations),
            operations = leg.operations.len(),
            "signed"
        );
    }
}

/// The namespaces that `operations` write to, separated by commas.
fn namespaces(operations: &[Operation]) -> String {
    let writes = operations.iter().filter(|operation| operation.writes());
    let names = BTreeSet::from_iter(writes.map(|operation| operation.namespace().as_str()));
    Vec::from_iter(names).join(",")
}
