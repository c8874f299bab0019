//! The dry run: evaluates rules on state that the caller supplies, and finds the reads that a transaction must declare.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_crypto::id::TimeMs;

use super::bindings::{Moment, RuleState, Setting};
use super::check::{Checker, Mode, Target, Violation, Write, budget_of, new_value};
use super::{CompiledRules, NamedRule, Trigger, owned_namespace};
use crate::applications::cel::{ErrorKind, Part, ReadError};
use crate::applications::policy::{Detail, Policy};
use crate::applications::shard::{ShardRecord, plain_key, stored_key};
use crate::chain::level::Level;
use crate::chain::membership::Member;
use crate::chain::operation::{Condition, Namespace, Operation};
use crate::chain::state::StateKey;
use crate::chain::system::{policy_key, system_key};
use crate::encoding::codec;
use crate::encoding::display::escape_inline;
use crate::encoding::limits::{MAX_KEY_BYTES, MAX_NAMESPACE_BYTES, MAX_OPERATIONS};

/// Each declared read raises the budget, so the search for reads has this multiple of the budget without them.
const SEARCH_BUDGET_FACTOR: u64 = 4;

/// What [`dry_run`] evaluates.
#[derive(Clone, Copy, Debug)]
pub struct DryRunInput<'a> {
    /// The sender and the operations of a transaction, or those of each leg that an intent has on one ledger. The keys
    /// of a sharded namespace include their bucket.
    pub legs: &'a [(&'a Member, &'a [Operation])],
    /// The rules of the namespaces that are written. A namespace that is not listed has none.
    pub rules: &'a BTreeMap<Namespace, Arc<CompiledRules>>,
    /// The block time.
    pub time: TimeMs,
    /// Whether to evaluate as if [`DryRun::requires`] were appended. Otherwise an undeclared read is refused.
    pub declare_reads: bool,
    /// Whether to fill [`Refusal::parts`].
    pub trace: bool,
}

/// The caller's answer about a key in the state before the transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The key has this value.
    Present(Vec<u8>),
    /// The key does not exist.
    Absent,
    /// The caller has yet to fetch the key. The run treats it as absent, and lists it in [`DryRun::unknown`].
    Unknown,
}

impl From<Option<Vec<u8>>> for Lookup {
    fn from(value: Option<Vec<u8>>) -> Self {
        value.map_or(Self::Absent, Self::Present)
    }
}

/// The result of [`dry_run`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DryRun {
    /// The keys that the caller must fetch before it runs again. While there are any, the other fields are provisional.
    pub unknown: BTreeSet<StateKey>,
    /// The first refusal, or `None` if all rules pass.
    pub refusal: Option<Refusal>,
    /// The distinct keys that `get` and `raw` read. With `declare_reads`, this includes the reads of rules after a
    /// refusal, because the ledger may reach them with another time or state.
    pub reads: Vec<Read>,
    /// The steps that the rules took.
    pub steps: u64,
    /// The transaction's budget in steps, including what [`Self::requires`] adds.
    pub budget: u64,
}

/// A key that a rule read with `get` or `raw`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Read {
    /// The index of the first leg whose rules read the key. A rule on `transaction` counts for the last leg that writes.
    pub leg: usize,
    /// The key's namespace.
    pub namespace: Namespace,
    /// The key as it is stored.
    pub key: Vec<u8>,
    /// Whether `key` starts with its bucket.
    pub is_sharded: bool,
    /// Whether the key existed when it was first read.
    pub is_present: bool,
    /// Whether an operation of the input names the key.
    pub is_declared: bool,
}

/// A write that a rule refuses.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Refusal {
    /// The index of the operation, counted through all legs.
    pub operation: usize,
    /// The rule's namespace. For a claim or a hand-over, the operation is in its companion.
    pub namespace: Namespace,
    /// The rule that refuses it.
    pub rule: NamedRule,
    /// The detail that the ledger would record.
    pub detail: Detail,
    /// Why the check has no result, or `None` if it gave `false`. Control characters are escaped.
    pub error: Option<String>,
    /// The source of each evaluated part of the check, unescaped, and its value or error.
    pub parts: Vec<(String, String)>,
}

impl DryRun {
    /// The operations to append to the leg with this index, so that its rules' reads are declared.
    pub fn requires(&self, leg: usize) -> impl Iterator<Item = Operation> {
        let missing = self.reads.iter().filter(move |read| read.leg == leg && !read.is_declared);
        missing.map(|read| Operation::Require {
            namespace: read.namespace.clone(),
            key: read.key.clone(),
            condition: if read.is_present { Condition::Present } else { Condition::Absent },
        })
    }
}

/// Evaluates the rules for a transaction as execution at protocol level 5 would; see [`dry_run_with`].
///
/// It checks nothing else: no grants, locks, policies or
/// conditions. It computes no balances either, so a rule that reads one sees it as it was before the transaction.
///
/// `state` may be asked for a key more than once. It is also asked for the policy record and the shard record of the
/// namespaces involved. A caller that fetches asynchronously answers [`Lookup::Unknown`], and runs again.
pub fn dry_run(input: &DryRunInput<'_>, state: &mut dyn FnMut(&StateKey) -> Lookup) -> DryRun {
    dry_run_with(input, Level::RULES, &[], state)
}

/// Like [`dry_run`] at `level`, for a transaction with this memo. An intent has an empty memo.
pub fn dry_run_with(
    input: &DryRunInput<'_>,
    level: Level,
    memo: &[u8],
    state: &mut dyn FnMut(&StateKey) -> Lookup,
) -> DryRun {
    let setting = Setting { level, time: input.time, memo };
    let mut declaring = Vec::from_iter(input.legs.iter().flat_map(|(_, operations)| *operations));
    let mode = if input.trace { Mode::Trace } else { Mode::Verdict };
    if !input.declare_reads {
        return Simulation::new(&declaring, 0, state).run(input, setting, budget_of(&declaring, level), mode);
    }
    let room = MAX_OPERATIONS.saturating_sub(declaring.len());
    let generous = budget_of(&declaring, level).saturating_mul(SEARCH_BUDGET_FACTOR);
    let search = Simulation::new(&declaring, room, state).run(input, setting, generous, Mode::AllReads);
    let added: Vec<Operation> = (0..input.legs.len()).flat_map(|leg| search.requires(leg)).collect();
    declaring.extend(&added);
    let budget = budget_of(&declaring, level);
    if !search.unknown.is_empty() || search.refusal.is_none() && search.steps <= budget {
        return DryRun { budget, ..search };
    }
    let exact = Simulation::new(&declaring, 0, state).run(input, setting, budget, mode);
    DryRun { reads: search.reads, ..exact }
}

/// One pass over the operations.
struct Simulation<'a> {
    state: &'a mut dyn FnMut(&StateKey) -> Lookup,
    declaring: &'a [&'a Operation],
    /// The declared keys, each with its index in `keys`.
    ids: BTreeMap<StateKey, usize>,
    keys: Vec<StateKey>,
    /// By id, the values that operations have written or rules have read. The budget bounds their size.
    values: BTreeMap<(usize, Moment), Option<Cow<'a, [u8]>>>,
    /// The ids of the keys in `result.reads`.
    reported: BTreeSet<usize>,
    /// Whether each namespace that has come up is sharded.
    sharded: BTreeMap<Namespace, bool>,
    /// The policy records that have been fetched. `paid` asks at every call, which pays for no read.
    policies: BTreeMap<Namespace, Option<Vec<u8>>>,
    /// How many further reads may be declared.
    room: usize,
    leg: usize,
    /// Describes the last undeclared read.
    undeclared: String,
    result: DryRun,
}

impl<'a> Simulation<'a> {
    fn new(declaring: &'a [&'a Operation], room: usize, state: &'a mut dyn FnMut(&StateKey) -> Lookup) -> Self {
        let keys: BTreeSet<StateKey> =
            declaring.iter().map(|named| StateKey::new(named.namespace(), named.key())).collect();
        Self {
            state,
            declaring,
            ids: keys.iter().cloned().zip(0..).collect(),
            keys: keys.into_iter().collect(),
            values: BTreeMap::new(),
            reported: BTreeSet::new(),
            sharded: BTreeMap::new(),
            policies: BTreeMap::new(),
            room,
            leg: 0,
            undeclared: String::new(),
            result: DryRun::default(),
        }
    }

    fn run(mut self, input: &DryRunInput<'a>, setting: Setting<'_>, budget: u64, mode: Mode) -> DryRun {
        let mut checker = Checker::new(budget, setting, mode);
        let mut writes = Vec::new();
        let legs = input.legs.iter().enumerate();
        let all = legs.flat_map(|(leg, &(sender, operations))| operations.iter().map(move |each| (leg, sender, each)));
        for (index, (leg, sender, operation)) in all.enumerate().filter(|(_, (.., each))| each.writes()) {
            let id = self.id_of(StateKey::new(operation.namespace(), operation.key()));
            self.leg = leg;
            if let Some((namespace, rules, target)) = self.rules_for(input, operation.namespace()) {
                let write = Write { operation, id, sender, target, rules, namespace };
                let violation = checker.violation(&write, &mut self);
                self.note(violation.map(|violation| (index, violation)));
                writes.push((index, write));
            }
            // After a provisional refusal, the caller learns the later operations' keys in the same round.
            if self.result.refusal.is_some() && self.result.unknown.is_empty() && mode != Mode::AllReads {
                writes.clear();
                break;
            }
            self.values.insert((id, Moment::Now), new_value(operation).map(Cow::Borrowed));
        }
        let violation = checker.final_violation(writes, &mut self);
        self.note(violation);
        DryRun { steps: checker.budget.used(), budget, ..self.result }
    }

    /// The rules that check a write in `written`, with their namespace.
    fn rules_for(
        &mut self,
        input: &DryRunInput<'a>,
        written: &Namespace,
    ) -> Option<(&'a Namespace, &'a CompiledRules, Target)> {
        let owned = owned_namespace(written);
        let (namespace, rules) = input.rules.get_key_value(owned.as_ref().unwrap_or(written))?;
        if owned.is_some() {
            let has_rule = rules.has_trigger(Trigger::Claim) || rules.has_trigger(Trigger::HandOver);
            return (has_rule && self.has_policy(namespace, Policy::Owned)).then_some((
                namespace,
                rules,
                Target::Owner,
            ));
        }
        let target = match (self.is_sharded(namespace), self.has_assets(namespace)) {
            (_, true) => Target::Instruction,
            (true, _) => Target::Sharded,
            _ => Target::Plain,
        };
        Some((namespace, rules, target))
    }

    fn has_policy(&mut self, namespace: &Namespace, policy: Policy) -> bool {
        if !self.policies.contains_key(namespace) {
            let record = self.fetch(policy_key(namespace));
            self.policies.insert(namespace.clone(), record);
        }
        self.policies.get(namespace) == Some(&Some(codec::encode(&policy)))
    }

    /// Keeps the first violation, which comes with the index of its operation.
    fn note(&mut self, violation: Option<(usize, Violation<'_>)>) {
        if self.result.refusal.is_none() {
            self.result.refusal = violation.map(|(index, violation)| self.describe(index, violation));
        }
    }

    fn describe(&self, operation: usize, violation: Violation<'_>) -> Refusal {
        let source = |span: std::ops::Range<usize>| violation.rule.check.get(span).unwrap_or_default();
        let part = |part: Part| {
            let value = part.value.unwrap_or_else(|message| format!("error: {message}"));
            (String::from(source(part.span)), value)
        };
        Refusal {
            operation,
            namespace: violation.namespace.clone(),
            rule: violation.rule.clone(),
            detail: violation.detail(),
            error: violation.error.map(|error| match error.kind {
                ErrorKind::UndeclaredRead => self.undeclared.clone(),
                _ => format!("{}: {}", escape_inline(source(error.span).as_bytes()), error.message),
            }),
            parts: violation.parts.into_iter().map(part).collect(),
        }
    }

    fn id_of(&mut self, key: StateKey) -> usize {
        let next = self.keys.len();
        *self.ids.entry(key).or_insert_with_key(|key| {
            self.keys.push(key.clone());
            next
        })
    }

    fn fetch(&mut self, key: StateKey) -> Option<Vec<u8>> {
        match (self.state)(&key) {
            Lookup::Present(value) => return Some(value),
            Lookup::Absent => {}
            Lookup::Unknown => self.result.unknown.extend([key]),
        }
        None
    }

    fn is_sharded(&mut self, namespace: &Namespace) -> bool {
        self.sharded.get(namespace).copied().unwrap_or_else(|| {
            let is_sharded = self.fetch(system_key(&ShardRecord::key(namespace))).is_some();
            *self.sharded.entry(namespace.clone()).or_insert(is_sharded)
        })
    }

    fn load(&mut self, id: usize, moment: Moment) -> Option<&[u8]> {
        if !self.values.contains_key(&(id, moment)) {
            let value = self.fetch(self.keys.get(id)?.clone());
            self.values.insert((id, moment), value.map(Cow::Owned));
        }
        self.values.get(&(id, moment))?.as_deref()
    }

    /// Reports a read, and declares it if necessary. The error says why the read stays undeclared.
    fn declare(&mut self, namespace: &str, plain: &[u8]) -> Result<usize, &'static str> {
        let namespace = Namespace::new(namespace).map_err(|_| "that is not the name of a namespace")?;
        let is_sharded = self.is_sharded(&namespace);
        let key = if is_sharded { stored_key(plain) } else { plain.to_vec() };
        if plain.is_empty() || key.len() > MAX_KEY_BYTES {
            return Err("that key is empty or too long");
        }
        let state_key = StateKey::new(&namespace, &key);
        let is_declared = self.ids.contains_key(&state_key);
        if !is_declared {
            self.room = self.room.checked_sub(1).ok_or("no operation of the transaction names that key")?;
        }
        let id = self.id_of(state_key);
        if self.reported.insert(id) {
            let leg = self.leg;
            let is_present = self.load(id, Moment::Now).is_some();
            self.result.reads.push(Read { leg, namespace, key, is_sharded, is_present, is_declared });
        }
        Ok(id)
    }
}

impl RuleState for Simulation<'_> {
    fn find(&mut self, namespace: &str, key: &[u8]) -> Option<usize> {
        let declared = self.declare(namespace, key);
        if let Err(cause) = declared {
            let shown = |bytes: &[u8], limit| escape_inline(bytes.get(..limit).unwrap_or(bytes));
            let namespace = shown(namespace.as_bytes(), MAX_NAMESPACE_BYTES);
            let key = shown(key, MAX_KEY_BYTES);
            self.undeclared = format!("the rule reads the key '{key}' of namespace {namespace}, but {cause}");
        }
        declared.ok()
    }

    fn exists(&mut self, id: usize) -> bool {
        // The value is not kept, because nothing has paid for it.
        match self.values.get(&(id, Moment::Now)) {
            Some(value) => value.is_some(),
            None => self.keys.get(id).cloned().and_then(|key| self.fetch(key)).is_some(),
        }
    }

    fn length(&mut self, id: usize, moment: Moment) -> Result<Option<usize>, ReadError> {
        Ok(self.load(id, moment).map(<[u8]>::len))
    }

    fn value(&mut self, id: usize, moment: Moment) -> Result<&[u8], ReadError> {
        self.load(id, moment).ok_or(ReadError::Fatal)
    }

    fn operations(&self) -> &[&Operation] {
        self.declaring
    }

    fn written(&mut self) -> Vec<(Namespace, Vec<u8>, usize)> {
        let writes = self.declaring.iter().filter(|operation| operation.writes());
        Vec::from_iter(writes.map(|write| {
            let namespace = write.namespace();
            let key = write.key();
            let plain = if self.is_sharded(namespace) { plain_key(key) } else { key };
            (namespace.clone(), plain.to_vec(), self.id_of(StateKey::new(namespace, key)))
        }))
    }

    fn has_assets(&mut self, namespace: &Namespace) -> bool {
        self.has_policy(namespace, Policy::Assets)
    }
}
