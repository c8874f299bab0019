//! Application rules in execution: the lists that a block needs, and the block's cells as those rules see them.
//!
//! One block can name gigabytes of values. So a value is loaded only when a rule uses it, and is kept only until the
//! end of that transaction, whose budget has paid for it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_crypto::id::TimeMs;

use super::cell::{CurrentValue, KeyCells, WriteBuffer};
use super::plan::BlockRules;
use super::{ExecuteError, GovernedView, RuleCache};
use crate::applications::cel::ReadError;
use crate::applications::policy::{Detail, Policy};
use crate::applications::rule_list::{Checker, CompiledRules, DetailText, Mode, RuleList, RuleState, Write, budget_of};
use crate::applications::shard::{Bucket, plain_key};
use crate::chain::block::Block;
use crate::chain::membership::Member;
use crate::chain::operation::{Namespace, Operation};
use crate::chain::state::{DigestMode, PriorValue, StateKey};
use crate::chain::system::system_key;
use crate::execution::governance::Governance;

/// Returns the whole value of a key before the block. After a `None`, the block's effects are discarded.
type LoadValue<'a> = &'a (dyn Fn(&StateKey, &PriorValue) -> Option<Vec<u8>> + Sync);

/// What the application rules of a block need.
pub(super) struct BlockChecks<'a> {
    /// The rules of each namespace that the block writes, as they were before the block.
    pub(super) lists: BTreeMap<Namespace, Arc<CompiledRules>>,
    pub(super) governance: &'a Governance,
    pub(super) cache: &'a RuleCache,
    pub(super) load: LoadValue<'a>,
    pub(super) digest_mode: DigestMode,
}

/// Whether `operation` is a write in a namespace that has rules.
fn is_checked(operation: &Operation, governance: &Governance) -> bool {
    operation.writes() && governance.has_rules(operation.namespace())
}

impl BlockRules<'_> {
    /// The operations that declare the reads of the transaction with this index: its own, or for a step those of the
    /// legs that it tries. `None` if application rules check none of them.
    pub(super) fn declaring<'a>(&'a self, block: &'a Block, index: usize) -> Option<Vec<&'a Operation>> {
        let governance = self.governance.filter(|governance| !governance.with_rules.is_empty())?;
        let is_checked = |operation| is_checked(operation, governance);
        let first = self
            .operations
            .get(self.operations.partition_point(|ruled| ruled.transaction < index));
        if let Some(system) = first
            .filter(|ruled| ruled.transaction == index)
            .and_then(|ruled| ruled.rule.as_system())
        {
            let legs = Vec::from_iter(system.tried_intent()?.operations_on(block.header().network));
            return legs.iter().copied().any(is_checked).then_some(legs);
        }
        let own = &block.transactions().get(index)?.body().operations;
        own.iter().any(is_checked).then(|| own.iter().collect())
    }

    /// [`Self::declaring`] for all transactions of the block.
    pub(super) fn all_declaring<'a>(&'a self, block: &'a Block) -> impl Iterator<Item = &'a Operation> {
        (0..block.transactions().len())
            .filter_map(|index| self.declaring(block, index))
            .flatten()
    }

    /// The namespaces whose rules the block needs.
    pub(super) fn checked_namespaces<'a>(&'a self, block: &'a Block) -> BTreeSet<&'a Namespace> {
        let is_checked = |operation: &&Operation| self.governance.is_some_and(|found| is_checked(operation, found));
        self.all_declaring(block)
            .filter(is_checked)
            .map(Operation::namespace)
            .collect()
    }
}

/// The compiled rules of `namespace`, which must have a record in `view`.
pub(super) fn load_list<V: GovernedView>(
    view: &V,
    cache: &RuleCache,
    mode: DigestMode,
    namespace: &Namespace,
) -> Result<Arc<CompiledRules>, ExecuteError<V::Error>> {
    let key = system_key(&RuleList::key(namespace));
    let corrupt = || ExecuteError::CorruptValue(key.clone());
    let prior = view
        .values(std::slice::from_ref(&key), mode)?
        .pop()
        .flatten()
        .ok_or_else(corrupt)?;
    match cache.list(namespace, &prior.stand_in) {
        Some(rules) => Ok(rules),
        None => cache
            .compile(namespace, &load_value(view, mode, &key, &prior)?, mode)
            .ok_or_else(corrupt),
    }
}

/// Loads the whole value of `key`, and checks it against what the state digest has of it.
pub(super) fn load_value<V: GovernedView>(
    view: &V,
    mode: DigestMode,
    key: &StateKey,
    prior: &PriorValue,
) -> Result<Vec<u8>, ExecuteError<V::Error>> {
    if mode == DigestMode::Values {
        return Ok(prior.stand_in.clone());
    }
    let value = view.whole_values(std::slice::from_ref(key))?.pop().flatten();
    let value = value.filter(|value| *mode.stand_in(value) == prior.stand_in);
    value.ok_or_else(|| ExecuteError::CorruptValue(key.clone()))
}

/// The application rules of one transaction.
pub(super) struct TransactionChecks<'a> {
    checker: Checker,
    reads: Reads<'a>,
    is_step: bool,
    /// The rule that has refused a write.
    pub(super) refusal: Option<DetailText>,
}

/// The keys that a transaction's rules may read. The index of a key's cell is its id.
struct Reads<'a> {
    block: &'a BlockChecks<'a>,
    /// The declaring operations, and the cell of each.
    operations: Vec<&'a Operation>,
    operands: Vec<usize>,
    /// The key and namespace by which a rule names each cell, sorted. Filled at the first `get` or `raw`.
    names: Vec<(&'a [u8], &'a str, usize)>,
    /// By cell, the values from before the block that have been loaded.
    loaded: BTreeMap<usize, Vec<u8>>,
    /// The last value that was copied out of a cell, which other threads can lock.
    copy: Vec<u8>,
}

impl<'a> TransactionChecks<'a> {
    pub(super) fn new(
        block: &'a BlockChecks<'a>,
        operations: Vec<&'a Operation>,
        operands: Vec<usize>,
        time: TimeMs,
        is_step: bool,
    ) -> Self {
        let budget = budget_of(&operations);
        Self {
            checker: Checker::new(budget, time, Mode::Verdict),
            reads: Reads {
                block,
                operations,
                operands,
                names: Vec::new(),
                loaded: BTreeMap::new(),
                copy: Vec::new(),
            },
            is_step,
            refusal: None,
        }
    }

    /// Evaluates the rules for `operation`, whose key is in `cell`. `buffer` must not have its effects yet.
    pub(super) fn check<'b>(
        &mut self,
        (operation, cell): (&Operation, usize),
        sender: &Member,
        cells: &mut impl KeyCells<'b>,
        buffer: &WriteBuffer<'b>,
    ) -> Result<(), Detail> {
        let (block, namespace) = (self.reads.block, operation.namespace());
        let Some(rules) = block.lists.get(namespace).filter(|_| operation.writes()) else {
            return Ok(());
        };
        let write = Write {
            operation,
            id: cell,
            sender,
            is_sharded: block.governance.is_sharded(namespace),
            is_instruction: block.governance.policy(namespace) == Some(Policy::Assets),
        };
        let reads = &mut self.reads;
        let Some(violation) = self
            .checker
            .violation(rules, &write, &mut CellState { reads, cells, buffer })
        else {
            return Ok(());
        };
        self.refusal = Some(DetailText {
            detail: violation.detail(),
            rule: Some(violation.rule.name.clone()),
            namespace: self.is_step.then(|| namespace.clone()),
        });
        Err(violation.detail())
    }
}

struct CellState<'s, 'a, 'b, C> {
    reads: &'s mut Reads<'a>,
    cells: &'s mut C,
    buffer: &'s WriteBuffer<'b>,
}

impl<'b, C: KeyCells<'b>> CellState<'_, '_, 'b, C> {
    /// The cell's value from before the block. The cell is not locked while the value is loaded.
    fn prior_value(&mut self, cell: usize) -> Result<&[u8], ReadError> {
        let Reads { block, loaded, .. } = &mut *self.reads;
        Ok(match loaded.entry(cell) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let found = self
                    .cells
                    .visit(cell, |cell| Some((cell.key.clone(), cell.before.clone()?)));
                let (key, prior) = found.flatten().ok_or(ReadError::Fatal)?;
                let value = (block.load)(&key, &prior).ok_or(ReadError::Fatal)?;
                block.cache.note_length(&prior.stand_in, value.len());
                entry.insert(value)
            }
        })
    }
}

impl<'b, C: KeyCells<'b>> RuleState for CellState<'_, '_, 'b, C> {
    fn find(&mut self, namespace: &str, key: &[u8]) -> Option<usize> {
        let Reads {
            block,
            operations,
            operands,
            names,
            ..
        } = &mut *self.reads;
        if names.is_empty() {
            names.extend(operations.iter().zip(&*operands).filter_map(|(&operation, &cell)| {
                let (namespace, mut key) = (operation.namespace(), operation.key());
                if block.governance.is_sharded(namespace) {
                    key = Bucket::of_stored(key).map(|_| plain_key(key))?;
                }
                Some((key, namespace.as_str(), cell))
            }));
            names.sort_unstable();
        }
        let index = names
            .binary_search_by(|name| (name.0, name.1).cmp(&(key, namespace)))
            .ok()?;
        names.get(index).map(|(.., cell)| *cell)
    }

    fn exists(&mut self, cell: usize) -> bool {
        self.buffer.read(self.cells, cell, |current| current.is_some())
    }

    fn length(&mut self, cell: usize) -> Result<Option<usize>, ReadError> {
        let Reads { block, loaded, .. } = &*self.reads;
        let without_loading = |current: CurrentValue<'_>| match current {
            CurrentValue::Written(stored) => Some(stored.value.len()),
            CurrentValue::Before(_, Some(bytes)) => Some(bytes.len()),
            CurrentValue::Before(prior, None) if block.digest_mode == DigestMode::Values => Some(prior.stand_in.len()),
            CurrentValue::Before(prior, None) => loaded
                .get(&cell)
                .map(Vec::len)
                .or_else(|| block.cache.length(&prior.stand_in)),
        };
        let present = self
            .buffer
            .read(self.cells, cell, |current| current.map(without_loading));
        present
            .map(|known| known.map_or_else(|| self.prior_value(cell).map(<[u8]>::len), Ok))
            .transpose()
    }

    fn value(&mut self, cell: usize) -> Result<&[u8], ReadError> {
        let Some(copy) = self.buffer.read(self.cells, cell, |current| current?.to_bytes()) else {
            return self.prior_value(cell);
        };
        self.reads.copy = copy;
        Ok(&self.reads.copy)
    }
}
