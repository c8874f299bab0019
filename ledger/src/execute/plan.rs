//! The execution plan of a block, and the logic that runs a single transaction.
//!
//! The plan contains everything that does not depend on key values: expiry, duplicates, and the keys of each
//! transaction. Sequential and parallel execution both run transactions through [`ExecutionPlan::execute_transaction`],
//! which touches only the transaction's own keys. The membership is constant within a block, so reading it needs no
//! lock.

use std::cmp::Ordering;
use std::ops::Range;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TimeMs};
use quipu_crypto::lthash::LtHash;

use super::locks::{LockRequest, Mode};
use super::{KeyWrite, ReplayKey, check_rights};
use crate::block::Block;
use crate::membership::Membership;
use crate::operation::{Condition, Operation, Version};
use crate::result::{Outcome, Reason, TransactionResult};
use crate::state::{DigestMode, PriorValue, StateKey, StoredRef};
use crate::transaction::SignedTransaction;

/// The working state of one key during the execution of a block.
pub(super) struct KeyCell<'b> {
    pub(super) key: StateKey,
    pub(super) before: Option<PriorValue>,
    /// The value after the last write in `written`. Meaningless while `written` is empty.
    pub(super) after: Option<StoredRef<'b>>,
    pub(super) written: Vec<KeyWrite>,
}

impl KeyCell<'_> {
    /// Creates a cell for each key, with its value from before the block.
    pub(super) fn from_loaded(keys: Vec<StateKey>, values: Vec<Option<PriorValue>>) -> Vec<Self> {
        let cells = keys.into_iter().zip(values);
        let slot = |(key, before)| Self {
            key,
            before,
            after: None,
            written: Vec::new(),
        };
        cells.map(slot).collect()
    }

    fn current(&self) -> Option<CurrentValue<'_>> {
        if self.written.is_empty() {
            return self.before.as_ref().map(CurrentValue::Before);
        }
        self.after.map(CurrentValue::Written)
    }

    /// If the key was written, removes its old value from `difference` and adds its new one.
    pub(super) fn update_state_hash(&self, digest_mode: DigestMode, difference: &mut LtHash) {
        if self.written.is_empty() {
            return;
        }
        if let Some(before) = &self.before {
            difference.remove_element(&before.element(&self.key));
        }
        if let Some(now) = self.after {
            difference.add_element(&digest_mode.element(&self.key, now));
        }
    }
}

/// The value against which a `require` condition is evaluated.
#[derive(Clone, Copy)]
enum CurrentValue<'s> {
    /// The value from before the block.
    Before(&'s PriorValue),
    /// A value written in this block. It is compared directly rather than by hash, because otherwise many small
    /// conditions could force one large value to be hashed repeatedly.
    Written(StoredRef<'s>),
}

/// Access to a block's key cells by index, with or without a mutex.
pub(super) trait KeyCells<'b> {
    /// Calls `visit` on the cell with this index. Returns `None` if it is out of range, which an index from the plan
    /// never is.
    fn visit<R>(&mut self, slot: usize, visit: impl FnOnce(&mut KeyCell<'b>) -> R) -> Option<R>;
}

impl<'b> KeyCells<'b> for Vec<KeyCell<'b>> {
    fn visit<R>(&mut self, slot: usize, visit: impl FnOnce(&mut KeyCell<'b>) -> R) -> Option<R> {
        self.get_mut(slot).map(visit)
    }
}

/// A transaction in an execution plan.
pub(super) struct PlannedTransaction<'b> {
    transaction: &'b SignedTransaction,
    position: u32,
    /// The reason for failure, if the transaction is expired or a duplicate.
    early_failure: Option<Reason>,
    /// The transaction's range of [`ExecutionPlan::operands`].
    operands: Range<usize>,
}

/// The result of a transaction, with its Merkle leaf.
pub(super) struct TransactionOutput {
    pub(super) result: TransactionResult,
    pub(super) leaf: Hash,
}

/// The output of running all transactions of a block.
pub(super) struct BlockOutput<'b> {
    pub(super) outputs: Vec<TransactionOutput>,
    pub(super) cells: Vec<KeyCell<'b>>,
    pub(super) difference: LtHash,
}

/// A buffered write, which takes effect only if its transaction succeeds.
pub(super) struct PendingWrite<'b> {
    slot: usize,
    operation: u32,
    value: Option<StoredRef<'b>>,
}

/// Everything that is known about a block before its transactions run.
pub(super) struct ExecutionPlan<'b> {
    height: Height,
    time: TimeMs,
    pub(super) digest_mode: DigestMode,
    membership: &'b Membership,
    pub(super) transactions: Vec<PlannedTransaction<'b>>,
    /// For each operation of the block, in order, the index of its key's cell.
    operands: Vec<usize>,
    /// The positions of transactions that are neither expired nor duplicates; see [`super::Effects::first`].
    pub(super) first: Vec<u32>,
    /// The positions of expired transactions; see [`super::Effects::expired`].
    pub(super) expired: Vec<u32>,
}

/// Returns the block's distinct keys in sorted order, and for each operation the index of its key in that list.
pub(super) fn collect_keys(block: &Block) -> (Vec<StateKey>, Vec<usize>) {
    let operations = block.transactions().iter().flat_map(|tx| &tx.body().operations);
    let mut sorted: Vec<(&Operation, usize)> = operations.zip(0..).collect();
    let mut operands = vec![0; sorted.len()];
    sorted.sort_unstable_by(|(a, at), (b, bt)| compare_keys(a, b).then(at.cmp(bt)));
    let mut keys: Vec<StateKey> = Vec::with_capacity(sorted.len());
    let mut last: Option<&Operation> = None;
    for (operation, at) in sorted {
        if last.is_none_or(|last| compare_keys(last, operation).is_ne()) {
            keys.push(StateKey::new(operation.namespace(), operation.key()));
            last = Some(operation);
        }
        if let Some(slot) = operands.get_mut(at) {
            *slot = keys.len().saturating_sub(1);
        }
    }
    (keys, operands)
}

/// Compares the keys of two operations in the order of [`StateKey`].
fn compare_keys(a: &Operation, b: &Operation) -> Ordering {
    let (left, right) = (a.namespace().as_str(), b.namespace().as_str());
    let namespaces = left.len().cmp(&right.len()).then_with(|| left.cmp(right));
    namespaces.then_with(|| a.key().cmp(b.key()))
}

impl<'b> ExecutionPlan<'b> {
    /// Plans a block and marks expired and duplicate transactions. `operands` comes from [`collect_keys`]. `ids` and
    /// `seen` have one entry for each transaction.
    pub(super) fn new(
        block: &'b Block,
        membership: &'b Membership,
        operands: Vec<usize>,
        ids: &[ReplayKey],
        seen: &[bool],
    ) -> Self {
        let mut plan = Self {
            height: block.header().height,
            time: block.header().time,
            digest_mode: block.header().digesting(),
            membership,
            transactions: Vec::with_capacity(ids.len()),
            operands,
            first: Vec::new(),
            expired: Vec::new(),
        };
        let repeated = mark_duplicates(ids);
        let replay_info = ids.iter().zip(seen.iter().zip(repeated));
        let mut start: usize = 0;
        for ((transaction, position), (entry, (seen, repeated))) in
            block.transactions().iter().zip(0..).zip(replay_info)
        {
            let end = start.saturating_add(transaction.body().operations.len());
            let early_failure = plan.check_expiry_and_replay(*entry, position, *seen, repeated);
            plan.transactions.push(PlannedTransaction {
                transaction,
                position,
                early_failure,
                operands: start..end,
            });
            start = end;
        }
        plan
    }

    fn check_expiry_and_replay(
        &mut self,
        entry: ReplayKey,
        position: u32,
        seen: bool,
        repeated: bool,
    ) -> Option<Reason> {
        if self.time >= entry.expires_at {
            if !repeated {
                self.expired.push(position);
            }
            return Some(Reason::Expired);
        }
        if seen || repeated {
            return Some(Reason::Duplicate);
        }
        self.first.push(position);
        None
    }

    /// The lock requests of all transactions that need to run, in block order. A transaction requests each of its keys
    /// once, exclusively if it writes the key.
    pub(super) fn lock_requests(&self) -> Vec<LockRequest> {
        let mut requests: Vec<LockRequest> = Vec::with_capacity(self.operands.len());
        let running = self
            .transactions
            .iter()
            .enumerate()
            .filter(|(_, planned)| planned.early_failure.is_none());
        for (transaction, planned) in running {
            let from = requests.len();
            for (operation, lock) in planned.operations().zip(self.operands_of(planned)) {
                let mode = if operation.writes() {
                    Mode::Exclusive
                } else {
                    Mode::Shared
                };
                requests.push(LockRequest {
                    transaction,
                    lock: *lock,
                    mode,
                });
            }
            dedup_requests(&mut requests, from);
        }
        requests
    }

    fn operands_of(&self, planned: &PlannedTransaction<'_>) -> &[usize] {
        self.operands.get(planned.operands.clone()).unwrap_or_default()
    }

    /// Executes one transaction. No other thread may modify its keys meanwhile. `pending` is a reusable scratch buffer.
    pub(super) fn execute_transaction(
        &self,
        planned: &PlannedTransaction<'b>,
        cells: &mut impl KeyCells<'b>,
        pending: &mut Vec<PendingWrite<'b>>,
    ) -> TransactionOutput {
        let outcome = match planned.early_failure {
            Some(reason) => Err(reason),
            None => self.check_and_apply(planned, cells, pending),
        };
        let outcome = outcome.map_or_else(Outcome::Failed, |()| Outcome::Applied);
        let result = TransactionResult {
            id: planned.transaction.id(),
            outcome,
        };
        TransactionOutput {
            result,
            leaf: result.leaf(),
        }
    }

    /// Runs the checks from [`Reason::ExpiryTooFar`] onwards, and then the operations.
    fn check_and_apply(
        &self,
        planned: &PlannedTransaction<'b>,
        cells: &mut impl KeyCells<'b>,
        pending: &mut Vec<PendingWrite<'b>>,
    ) -> Result<(), Reason> {
        let body = planned.transaction.body();
        let furthest = self.time.plus(self.membership.parameters.max_lifetime_ms);
        if body.expires_at > furthest {
            return Err(Reason::ExpiryTooFar);
        }
        check_rights(body, self.membership)?;
        pending.clear();
        let version = Version {
            height: self.height,
            position: planned.position,
        };
        for ((operation, slot), index) in body.operations.iter().zip(self.operands_of(planned)).zip(0_u32..) {
            let value = match operation {
                Operation::Put { value, .. } => Some(StoredRef { version, value }),
                Operation::Delete { .. } => None,
                Operation::Require { condition, .. } => {
                    if !test_current_value(*slot, cells, pending, |current| {
                        is_satisfied(condition, current, self.digest_mode)
                    }) {
                        return Err(Reason::RequirementFailed { operation: index });
                    }
                    continue;
                }
            };
            buffer_write(
                pending,
                PendingWrite {
                    slot: *slot,
                    operation: index,
                    value,
                },
            );
        }
        for write in pending.drain(..) {
            cells.visit(write.slot, |slot| {
                slot.written.push(KeyWrite {
                    position: planned.position,
                    operation: write.operation,
                    deleted: write.value.is_none(),
                });
                slot.after = write.value;
            });
        }
        Ok(())
    }
}

impl<'b> PlannedTransaction<'b> {
    fn operations(&self) -> impl Iterator<Item = &'b Operation> {
        self.transaction.body().operations.iter()
    }
}

/// Returns, for each id, whether it also occurs earlier in the block, with any outcome.
fn mark_duplicates(ids: &[ReplayKey]) -> Vec<bool> {
    let mut sorted: Vec<(&ReplayKey, usize)> = ids.iter().zip(0..).collect();
    sorted.sort_unstable_by_key(|(entry, at)| (entry.id, *at));
    let mut repeated = vec![false; ids.len()];
    for pair in sorted.windows(2) {
        let [(before, _), (entry, at)] = pair else { continue };
        if before.id == entry.id
            && let Some(repeated) = repeated.get_mut(*at)
        {
            *repeated = true;
        }
    }
    repeated
}

/// Deduplicates `requests[from..]`, keeping the strongest mode for each lock.
fn dedup_requests(requests: &mut Vec<LockRequest>, from: usize) {
    if requests.len().saturating_sub(from) < 2 {
        return;
    }
    let mut tail = requests.split_off(from);
    tail.sort_unstable_by_key(|request| (request.lock, std::cmp::Reverse(request.mode)));
    tail.dedup_by_key(|request| request.lock);
    requests.append(&mut tail);
}

/// Evaluates `predicate` on a key's current value, taking the transaction's own buffered writes into account.
fn test_current_value<'b>(
    slot: usize,
    cells: &mut impl KeyCells<'b>,
    pending: &[PendingWrite<'b>],
    predicate: impl FnOnce(Option<CurrentValue<'_>>) -> bool,
) -> bool {
    match pending.iter().find(|write| write.slot == slot) {
        Some(write) => predicate(write.value.map(CurrentValue::Written)),
        None => cells.visit(slot, |slot| predicate(slot.current())).unwrap_or(false),
    }
}

fn buffer_write<'b>(pending: &mut Vec<PendingWrite<'b>>, write: PendingWrite<'b>) {
    match pending.iter_mut().find(|earlier| earlier.slot == write.slot) {
        Some(earlier) => *earlier = write,
        None => pending.push(write),
    }
}

fn is_satisfied(condition: &Condition, current: Option<CurrentValue<'_>>, digest_mode: DigestMode) -> bool {
    match (condition, current) {
        (Condition::Absent, current) => current.is_none(),
        (Condition::Present, current) => current.is_some(),
        (Condition::Version(version), Some(CurrentValue::Before(current))) => current.version == *version,
        (Condition::Version(version), Some(CurrentValue::Written(current))) => current.version == *version,
        (Condition::Value(value), Some(CurrentValue::Before(current))) => {
            current.stand_in == *digest_mode.stand_in(value)
        }
        (Condition::Value(value), Some(CurrentValue::Written(current))) => current.value == *value,
        (Condition::Version(_) | Condition::Value(_), None) => false,
    }
}
