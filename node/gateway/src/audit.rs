//! The log of who had what signed, and who read which private value. An id commits to all that was signed, so the keys
//! and values of writes stay out of the log.

use std::collections::BTreeSet;

use quipu_ledger::intent::SignedIntent;
use quipu_ledger::operation::{Operation, Version};
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::server::{Problem, RequestIds};

pub(crate) fn transaction(caller: &str, ids: &RequestIds, transaction: &SignedTransaction) {
    let body = transaction.body();
    tracing::info!(
        caller,
        key = %body.sender,
        id = %transaction.id(),
        network = %body.network,
        namespaces = namespaces(&body.operations),
        operations = body.operations.len(),
        request_id = ids.request_id(),
        trace_id = ids.trace_id(),
        "signed"
    );
}

pub(crate) fn relayed(caller: &str, member: &str, transaction: &SignedTransaction) {
    let ids = RequestIds::current();
    let body = transaction.body();
    tracing::info!(
        caller,
        member,
        key = %body.sender,
        id = %transaction.id(),
        namespaces = namespaces(&body.operations),
        operations = body.operations.len(),
        request_id = ids.request_id(),
        trace_id = ids.trace_id(),
        "relayed"
    );
}

/// Logs one line for each leg.
pub(crate) fn intent(caller: &str, ids: &RequestIds, signed: &SignedIntent) {
    let id = signed.intent.id();
    for leg in &signed.intent.legs {
        tracing::info!(
            caller,
            key = %leg.signer,
            intent = %id,
            network = %leg.network,
            namespaces = namespaces(&leg.operations),
            operations = leg.operations.len(),
            request_id = ids.request_id(),
            trace_id = ids.trace_id(),
            "signed"
        );
    }
}

pub(crate) fn private_read(caller: &str, path: &str, result: Result<Version, &Problem>) {
    let ids = RequestIds::current();
    let request_id = ids.request_id();
    let trace_id = ids.trace_id();
    match result {
        Ok(version) => tracing::info!(caller, path, %version, request_id, trace_id, "private read"),
        Err(problem) => {
            tracing::info!(caller, path, status = problem.status(), request_id, trace_id, "private read refused");
        }
    }
}

/// The namespaces that `operations` write to, separated by commas.
fn namespaces(operations: &[Operation]) -> String {
    let writes = operations.iter().filter(|operation| operation.writes());
    let names = BTreeSet::from_iter(writes.map(|operation| operation.namespace().as_str()));
    Vec::from_iter(names).join(",")
}
