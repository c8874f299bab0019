//! The requires that a command appends for the keys that rules read, and their correction after a concurrent write.

use std::time::Duration;

use quipu_client::Client;
use quipu_client::protocol::TransactionStatus;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::policy::Detail;
use quipu_ledger::transaction::TransactionBody;

use super::block::failure_reason;
use crate::output::describe::failed_operation;

/// Where the declared reads of a transaction begin, and how they may be corrected.
#[derive(Clone, Copy)]
pub(crate) struct DeclaredReads {
    /// The number of operations before them.
    pub(crate) given: usize,
    /// Whether a resumed import must arrive at the same correction, which then cannot depend on the state.
    pub(crate) is_resumable: bool,
}

/// Splits the operations of an imported record after its put, into the record's own and its declared reads.
pub(crate) fn split_record(operations: &[Operation]) -> (&[Operation], &[Operation]) {
    let reads = operations.iter().rev().take_while(|it| !it.writes()).count();
    operations.split_at(operations.len().saturating_sub(reads))
}

/// Whether a transaction has failed because the reads that follow its first `given` operations were out of date.
pub(crate) fn are_stale(client: &Client, status: &TransactionStatus, detail: Option<Detail>, given: usize) -> bool {
    failure_reason(status).is_some_and(|reason| client.must_declare_again(reason, detail, given))
}

impl DeclaredReads {
    /// The operations to send in place of those of `failed`. `None` unless other reads could help.
    pub(crate) async fn correct(
        self,
        client: &Client,
        failed: &TransactionBody,
        (status, detail): (&TransactionStatus, Option<Detail>),
        timeout: Duration,
    ) -> Option<Vec<Operation>> {
        let mut operations = are_stale(client, status, detail, self.given).then(|| failed.operations.clone())?;
        if self.is_resumable {
            let index = usize::try_from(failed_operation(status.outcome)?).ok()?;
            let Operation::Require { condition, .. } = operations.get_mut(index)? else {
                return None;
            };
            *condition = match condition {
                Condition::Absent => Condition::Present,
                _ => Condition::Absent,
            };
        } else {
            operations.truncate(self.given);
            let reads = Box::pin(client.declare_reads(failed.sender, &operations, timeout)).await;
            operations.extend(reads.ok()?);
        }
        Some(operations)
    }
}
