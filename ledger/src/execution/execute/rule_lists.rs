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
use crate::applications::rule_list::{
    Checker, CompiledRules, DetailText, Mode, Moment, RuleList, RuleState, Setting, Target, Trigger, Violation, Write,
    budget_of,
};
use crate::applications::shard::{Bucket, plain_key};
use crate::chain::block::Block;
use crate::chain::membership::Member;
use crate::chain::operation::{Namespace, Operation};
use crate::chain::state::{DigestMode, PriorValue, StateKey};
use crate::chain::system::system_key;
use crate::execution::governance::{Governance, Level, NamespaceKind};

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

/// The namespace whose rules check `operation`, if any: its own or, for a claim or a hand-over, the owned one.
fn checking_namespace<'a>(operation: &'a Operation, governance: &'a Governance) -> Option<&'a Namespace> {
    let namespace = Some(operation.namespace()).filter(|_| operation.writes())?;
    if governance.has_rules(namespace) {
        return Some(namespace);
    }
    match governance.kind(namespace)? {
        NamespaceKind::Owners { of } if governance.level() >= Level::APPLICATIONS => {
            governance.has_rules(of).then_some(of)
        }
        _ => None,
    }
}

impl BlockChecks<'_> {
    /// `None` if no rules check `operation`, whose key is in the cell `id`.
    fn write<'w>(&'w self, operation: &'w Operation, id: usize, sender: &'w Member) -> Option<Write<'w>> {
        let namespace = checking_namespace(operation, self.governance)?;
        let target = match self.governance.kind(operation.namespace()) {
            Some(NamespaceKind::Owners { .. }) => Target::Owner,
            Some(NamespaceKind::Assets { .. }) => Target::Instruction,
            _ if self.governance.is_sharded(namespace) => Target::Sharded,
            _ => Target::Plain,
        };
        Some(Write { operation, id, sender, target, rules: self.lists.get(namespace)?, namespace })
    }

    /// Whether the administrators have turned allowances on in `namespace`.
    pub(super) fn has_allowances(&self, namespace: &Namespace) -> bool {
        self.lists.get(namespace).is_some_and(|rules| rules.has_trigger(Trigger::Allow))
    }
}

impl BlockRules<'_> {
    /// The operations that declare the reads of the transaction with this index: its own, or for a step those of the
    /// legs that it tries. `None` if application rules check none of them.
    pub(super) fn declaring<'a>(&'a self, block: &'a Block, index: usize) -> Option<Vec<&'a Operation>> {
        let governance = self.governance.filter(|governance| !governance.with_rules.is_empty())?;
        let is_checked = |operation| checking_namespace(operation, governance).is_some();
        // A system rule is always the first rule of its transaction.
        let first = self.operations.get(self.operations.partition_point(|ruled| ruled.transaction < index));
        if let Some(system) = first.filter(|ruled| ruled.transaction == index).and_then(|ruled| ruled.rule.as_system())
        {
            let legs = Vec::from_iter(system.tried_intent()?.operations_on(block.header().network));
            return legs.iter().copied().any(is_checked).then_some(legs);
        }
        let own = &block.transactions().get(index)?.body().operations;
        own.iter().any(is_checked).then(|| own.iter().collect())
    }

    /// [`Self::declaring`] for all transactions of the block.
    pub(super) fn all_declaring<'a>(&'a self, block: &'a Block) -> impl Iterator<Item = &'a Operation> {
        (0..block.transactions().len()).filter_map(|index| self.declaring(block, index)).flatten()
    }

    /// The namespaces whose rules the block needs.
    pub(super) fn checked_namespaces<'a>(&'a self, block: &'a Block) -> BTreeSet<&'a Namespace> {
        self.all_declaring(block).filter_map(|operation| checking_namespace(operation, self.governance?)).collect()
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
    let prior = view.values(std::slice::from_ref(&key), mode)?.pop().flatten().ok_or_else(corrupt)?;
    // A list is compiled before it is stored, so one that fails to compile now is corrupt.
    match cache.list(namespace, &prior.stand_in) {
        Some(rules) => Ok(rules),
        None => cache.compile(namespace, &load_value(view, mode, &key, &prior)?, mode).ok_or_else(corrupt),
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
    checker: Checker<'a>,
    reads: Reads<'a>,
    is_step: bool,
    /// Whether a checked namespace has a rule on `transaction`.
    has_final_rules: bool,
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
        memo: &'a [u8],
        is_step: bool,
    ) -> Self {
        let level = block.governance.level();
        // The memo of a step is the relayer's, which no signer of the intent has seen.
        let memo = if is_step { &[] } else { memo };
        Self {
            checker: Checker::new(budget_of(&operations, level), Setting { level, time, memo }, Mode::Verdict),
            reads: Reads { block, operations, operands, names: Vec::new(), loaded: BTreeMap::new(), copy: Vec::new() },
            is_step,
            has_final_rules: false,
            refusal: None,
        }
    }

    /// Evaluates the rules for `operation`, whose key is in `cell`. `buffer` must not have its effects yet.
    pub(super) fn check<'b>(
        &mut self,
        operation: &Operation,
        cell: usize,
        sender: &Member,
        cells: &mut impl KeyCells<'b>,
        buffer: &WriteBuffer<'b>,
    ) -> Result<(), Detail> {
        let Some(write) = self.reads.block.write(operation, cell, sender) else {
            return Ok(());
        };
        self.has_final_rules |= write.rules.has_trigger(Trigger::Transaction);
        let reads = &mut self.reads;
        let violation = self.checker.violation(&write, &mut CellState { reads, cells, buffer });
        violation.map_or(Ok(()), |violation| Err(self.refuse(&violation, write.target == Target::Owner)))
    }

    /// Evaluates the rules on `transaction`, once `buffer` has all effects. `senders` has the sender of each operation.
    /// An error has the index of the operation that has triggered the rule.
    pub(super) fn finish<'b, 'm, S: Iterator<Item = &'m Member>>(
        &mut self,
        senders: S,
        cells: &mut impl KeyCells<'b>,
        buffer: &WriteBuffer<'b>,
    ) -> Result<(), (Detail, u32)> {
        if !self.has_final_rules {
            return Ok(());
        }
        let block = self.reads.block;
        let reads = &mut self.reads;
        let all = reads.operations.iter().zip(&reads.operands).zip(senders.zip(0..));
        let writes = all
            .filter_map(|((&operation, &cell), (sender, index))| Some((index, block.write(operation, cell, sender)?)));
        let violation = self.checker.final_violation(Vec::from_iter(writes), &mut CellState { reads, cells, buffer });
        violation.map_or(Ok(()), |(index, violation)| Err((self.refuse(&violation, false), index)))
    }

    fn refuse(&mut self, violation: &Violation<'_>, is_in_companion: bool) -> Detail {
        self.refusal = Some(DetailText {
            detail: violation.detail(),
            rule: Some(violation.rule.name.clone()),
            namespace: (self.is_step || is_in_companion).then(|| violation.namespace.clone()),
        });
        violation.detail()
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
                let found = self.cells.visit(cell, |cell| Some((cell.key.clone(), cell.before.clone()?)));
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
        let Reads { block, operations, operands, names, .. } = &mut *self.reads;
        if names.is_empty() {
            names.extend(operations.iter().zip(&*operands).filter_map(|(&operation, &cell)| {
                let namespace = operation.namespace();
                let mut key = operation.key();
                if block.governance.is_sharded(namespace) {
                    // A stored key begins with its bucket, but a rule names the key without it.
                    key = Bucket::of_stored(key).map(|_| plain_key(key))?;
                }
                Some((key, namespace.as_str(), cell))
            }));
            names.sort_unstable();
        }
        let index = names.binary_search_by(|name| (name.0, name.1).cmp(&(key, namespace))).ok()?;
        names.get(index).map(|(.., cell)| *cell)
    }

    fn exists(&mut self, cell: usize) -> bool {
        self.buffer.read(self.cells, cell, |current| current.is_some())
    }

    fn length(&mut self, cell: usize, moment: Moment) -> Result<Option<usize>, ReadError> {
        let Reads { block, loaded, .. } = &*self.reads;
        let without_loading = |current: CurrentValue<'_>| match current {
            CurrentValue::Written(stored) => Some(stored.value.len()),
            CurrentValue::Before(_, Some(bytes)) => Some(bytes.len()),
            CurrentValue::Before(prior, None) if block.digest_mode == DigestMode::Values => Some(prior.stand_in.len()),
            CurrentValue::Before(prior, None) => {
                loaded.get(&cell).map(Vec::len).or_else(|| block.cache.length(&prior.stand_in))
            }
        };
        let present = self.buffer.read_at(self.cells, cell, moment, |current| current.map(without_loading));
        // An unknown length is loaded only now, because `read_at` may hold the cell's mutex and `prior_value` takes it.
        present.map(|known| known.map_or_else(|| self.prior_value(cell).map(<[u8]>::len), Ok)).transpose()
    }

    fn value(&mut self, cell: usize, moment: Moment) -> Result<&[u8], ReadError> {
        // The key is present, so `None` means that its value is from before the block and the cell lacks the bytes.
        let Some(copy) = self.buffer.read_at(self.cells, cell, moment, |current| current?.to_bytes()) else {
            return self.prior_value(cell);
        };
        self.reads.copy = copy;
        Ok(&self.reads.copy)
    }

    fn operations(&self) -> &[&Operation] {
        &self.reads.operations
    }

    fn written(&mut self) -> Vec<(Namespace, Vec<u8>, usize)> {
        let all = self.reads.operations.iter().zip(&self.reads.operands);
        Vec::from_iter(all.filter(|(operation, _)| operation.writes()).map(|(write, &cell)| {
            let namespace = write.namespace();
            let key = write.key();
            let is_sharded = self.reads.block.governance.is_sharded(namespace);
            (namespace.clone(), if is_sharded { plain_key(key) } else { key }.to_vec(), cell)
        }))
    }

    fn has_assets(&mut self, namespace: &Namespace) -> bool {
        self.reads.block.governance.policy(namespace) == Some(Policy::Assets)
    }
}
