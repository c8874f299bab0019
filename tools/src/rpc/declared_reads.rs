//! The requires that a command appends for the keys that rules read, and their correction after a concurrent write.

use std::time::Duration;

use quipu_client::protocol::TransactionStatus;
use quipu_client::{Client, ProofError};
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

impl DeclaredReads {
    /// Reads that follow `given`, and are corrected from the current state.
    pub(crate) const fn after(given: &[Operation]) -> Self {
        Self {
            given: given.len(),
            is_resumable: false,
        }
    }

    /// The operations to send in place of those of `failed`. `None` unless other reads could help.
    pub(crate) async fn correct(
        self,
        client: &Client,
        failed: &TransactionBody,
        (status, detail): (&TransactionStatus, Option<Detail>),
        timeout: Duration,
    ) -> Option<Vec<Operation>> {
        if self.is_resumable {
            return self.inverted(failed, status).filter(|_| detail.is_none());
        }
        let is_stale = client.must_declare_again(failure_reason(status)?, detail, self.given);
        let given = failed.operations.get(..self.given).filter(|_| is_stale)?;
        let reads = Box::pin(client.declare_reads(failed.sender, given, timeout))
            .await
            .ok()?;
        // Some reads cannot be declared, such as that of an empty key.
        Some([given, &reads].concat()).filter(|operations| detail.is_none() || *operations != failed.operations)
    }

    /// In a resumable import, the operations of `failed` with the opposite of the declared read at which it has failed.
    ///
    /// A transaction must have only one successor, or a resumed import could apply a record twice. No receipt proves a
    /// detail, so this is the successor even if a node claims that the cause was a lock.
    pub(crate) fn inverted(self, failed: &TransactionBody, status: &TransactionStatus) -> Option<Vec<Operation>> {
        let index = usize::try_from(failed_operation(status.outcome)?).ok()?;
        let mut operations = (self.is_resumable && index >= self.given).then(|| failed.operations.clone())?;
        let Operation::Require { condition, .. } = operations.get_mut(index)? else {
            return None;
        };
        *condition = match condition {
            Condition::Absent => Condition::Present,
            _ => Condition::Absent,
        };
        Some(operations)
    }

    /// Whether a receipt confirms which operation has failed, if the choice of the successor depends on that.
    pub(crate) async fn is_confirmed(
        self,
        client: &Client,
        failed: &TransactionBody,
        status: &TransactionStatus,
        timeout: Duration,
    ) -> bool {
        if !self.is_resumable || failed.operations.len() == self.given {
            return true;
        }
        let receipt = Box::pin(client.receipt(status.id, timeout)).await;
        receipt.map_or_else(
            |error| error == ProofError::Unsupported,
            |receipt| receipt.outcome == status.outcome,
        )
    }
}
