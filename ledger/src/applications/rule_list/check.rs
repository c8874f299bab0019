//! Which rules run for a write and at the end of a transaction, and their evaluation. Execution and the dry run differ
//! only in their [`RuleState`].

use std::cell::OnceCell;
use std::collections::BTreeMap;

use super::bindings::{Bindings, RuleState, Setting, Subject};
use super::index::TransactionIndex;
use super::{CompiledRules, NamedRule, Trigger, WriteKind, variables};
use crate::applications::asset::{self, AssetAction, Instruction, InstructionId};
use crate::applications::cel::{self, Budget, ErrorKind, Evaluator, Part, Program, Value};
use crate::applications::policy::Detail;
use crate::applications::shard::plain_key;
use crate::chain::level::Level;
use crate::chain::membership::Member;
use crate::chain::operation::{Namespace, Operation};
use crate::encoding::limits::{LEVEL_6_RULE_BASE_STEPS, MAX_RULES, RULE_BASE_STEPS, RULE_STEPS_PER_BYTE};

/// What the key of a write is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Plain,
    /// It starts with its bucket.
    Sharded,
    Instruction,
    /// It is in the companion of an owned namespace.
    Owner,
}

/// A put or a delete that has passed all other checks.
pub(crate) struct Write<'a> {
    pub(crate) operation: &'a Operation,
    /// The id of its key in the [`RuleState`].
    pub(crate) id: usize,
    pub(crate) sender: &'a Member,
    pub(crate) target: Target,
    /// The rules that check it, and their namespace.
    pub(crate) rules: &'a CompiledRules,
    pub(crate) namespace: &'a Namespace,
}

impl<'a> Write<'a> {
    /// `None` if the write runs no rules. The policy refuses whatever does not decode.
    fn subject(&self, level: Level) -> Option<Subject<'a>> {
        let key = self.operation.key();
        let new = new_value(self.operation);
        let (key, decoded, is_grant) = match self.target {
            Target::Plain => (key.into(), None, false),
            Target::Sharded => (plain_key(key).into(), None, false),
            Target::Owner => (key.into(), Some(variables::owner(new?)?), false),
            Target::Instruction => {
                let id: InstructionId = asset::decode(key).ok()?;
                let instruction: Instruction = asset::decode(new?).ok()?;
                let is_grant = matches!(instruction.action, AssetAction::Allow { .. });
                (Vec::from(id.id.as_str()).into(), Some(variables::instruction(&id, &instruction, level)?), is_grant)
            }
        };
        Some(Subject { key, decoded, is_grant })
    }

    fn programs(&self) -> impl Iterator<Item = (&'a NamedRule, &'a Program)> + use<'a> {
        self.rules.list.0.iter().zip(&self.rules.programs)
    }
}

/// How much a [`Checker`] finds out.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Stops at the first rule that refuses.
    Verdict,
    /// Also records the values of that rule's parts.
    Trace,
    /// Evaluates the later rules too, for the keys that they read.
    AllReads,
}

/// A rule that did not give `true`.
pub(crate) struct Violation<'r> {
    pub(crate) rule: &'r NamedRule,
    pub(crate) namespace: &'r Namespace,
    /// `None` if it gave `false`.
    pub(super) error: Option<cel::Error>,
    pub(super) parts: Vec<Part>,
}

impl Violation<'_> {
    pub(crate) fn detail(&self) -> Detail {
        match self.error.as_ref().map(|error| error.kind) {
            Some(ErrorKind::UndeclaredRead) => Detail::UndeclaredRead,
            _ => Detail::RuleFailed,
        }
    }
}

/// The number of steps that the rules of a transaction with these operations may take.
pub(crate) fn budget_of(operations: &[&Operation], level: Level) -> u64 {
    let lengths =
        operations.iter().flat_map(|operation| [operation.key().len(), new_value(operation).map_or(0, <[u8]>::len)]);
    let bytes = u64::try_from(lengths.sum::<usize>()).unwrap_or(u64::MAX);
    let base = if level < Level::APPLICATIONS { RULE_BASE_STEPS } else { LEVEL_6_RULE_BASE_STEPS };
    base.saturating_add(RULE_STEPS_PER_BYTE.saturating_mul(bytes))
}

pub(super) fn new_value(operation: &Operation) -> Option<&[u8]> {
    match operation {
        Operation::Put { value, .. } => Some(value),
        _ => None,
    }
}

/// Checks the writes of one transaction, which share a budget.
pub(crate) struct Checker<'a> {
    pub(super) budget: Budget,
    setting: Setting<'a>,
    mode: Mode,
    /// The name of the last write's sender, which changes only between legs, and the variable once a rule has used it.
    sender: (String, OnceCell<Value>),
    index: TransactionIndex,
}

impl<'a> Checker<'a> {
    pub(crate) fn new(steps: u64, setting: Setting<'a>, mode: Mode) -> Self {
        let budget = if setting.level < Level::APPLICATIONS { Budget::new } else { Budget::at_level_6 };
        Self { budget: budget(steps), setting, mode, sender: Default::default(), index: TransactionIndex::default() }
    }

    /// Evaluates the rules that apply to `write`, and returns the first that refuses it.
    pub(crate) fn violation<'r>(&mut self, write: &Write<'r>, state: &mut dyn RuleState) -> Option<Violation<'r>> {
        let subject = write.subject(self.setting.level)?;
        let mut applying = write.programs().filter(|(rule, _)| subject.key.starts_with(&rule.prefix)).peekable();
        // Without a rule, a dry run need not fetch the key.
        applying.peek()?;
        let kind = |it: WriteKind| (it.name(), it.bit());
        let trigger = |it: Trigger| (it.name(), it.bit());
        let (op, bit) = match write.target {
            Target::Instruction if subject.is_grant => trigger(Trigger::Allow),
            Target::Instruction => kind(WriteKind::Create),
            Target::Owner if state.exists(write.id) => trigger(Trigger::HandOver),
            Target::Owner => trigger(Trigger::Claim),
            _ if new_value(write.operation).is_none() => kind(WriteKind::Delete),
            _ if state.exists(write.id) => kind(WriteKind::Update),
            _ => kind(WriteKind::Create),
        };
        self.evaluate(applying.filter(|(rule, _)| rule.on & bit != 0), write, Some((&subject, op)), state)
    }

    /// Evaluates the rules on `transaction` that `writes` trigger, each once for each signer. Returns the first that
    /// refuses, with the label of the write that has triggered it.
    pub(crate) fn final_violation<'r, L: Copy>(
        &mut self,
        writes: impl IntoIterator<Item = (L, Write<'r>)>,
        state: &mut dyn RuleState,
    ) -> Option<(L, Violation<'r>)> {
        let mut runs = BTreeMap::new();
        let mut first = None;
        for (label, write) in writes {
            if write.target == Target::Owner || !write.rules.has_trigger(Trigger::Transaction) {
                continue;
            }
            let Some(subject) = write.subject(self.setting.level).filter(|it| !it.is_grant) else {
                continue;
            };
            let have_run = runs.entry((write.namespace, &write.sender.name)).or_insert([false; MAX_RULES]);
            let triggered = write.programs().zip(have_run).filter_map(|((rule, program), has_run)| {
                let runs = !*has_run && rule.has_trigger(Trigger::Transaction) && subject.key.starts_with(&rule.prefix);
                *has_run |= runs;
                runs.then_some((rule, program))
            });
            let violation = self.evaluate(triggered, &write, None, state);
            first = first.or(violation.map(|violation| (label, violation)));
            if first.is_some() && self.mode != Mode::AllReads {
                break;
            }
        }
        first
    }

    /// Evaluates rules that share their variables, because no step pays for building `sender` or `memo`. The rules of a
    /// `subject` also share the charges for stored values.
    fn evaluate<'r>(
        &mut self,
        rules: impl Iterator<Item = (&'r NamedRule, &'r Program)>,
        write: &Write<'r>,
        subject: Option<(&Subject<'_>, &'static str)>,
        state: &mut dyn RuleState,
    ) -> Option<Violation<'r>> {
        if self.sender.0 != write.sender.name {
            self.sender = (write.sender.name.clone(), OnceCell::new());
        }
        let mut host =
            Bindings { setting: self.setting, sender: &self.sender.1, write, subject, index: &mut self.index, state };
        let mut evaluator = Evaluator::new(&mut host, &mut self.budget);
        let mut violations = rules.filter_map(|(rule, program)| {
            if subject.is_none() {
                evaluator.forget_stored_values();
            }
            let (result, parts) = match self.mode {
                Mode::Trace => evaluator.explain(program),
                Mode::Verdict | Mode::AllReads => (evaluator.check(program), Vec::new()),
            };
            (result != Ok(true)).then(|| Violation { rule, namespace: write.namespace, error: result.err(), parts })
        });
        let first = violations.next();
        if self.mode == Mode::AllReads {
            violations.for_each(drop);
        }
        first
    }
}
