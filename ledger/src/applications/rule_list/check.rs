//! The evaluation of a namespace's rules for one write. Execution and the dry run differ only in their [`RuleState`].

use std::borrow::Cow;
use std::cell::OnceCell;

use quipu_crypto::id::TimeMs;

use super::{CompiledRules, NamedRule, WriteKind, variables};
use crate::applications::asset::{self, InstructionId};
use crate::applications::cel::{self, Binding, Budget, ErrorKind, Evaluator, Host, Part, ReadError, Stored, Value};
use crate::applications::policy::Detail;
use crate::applications::shard::plain_key;
use crate::chain::membership::Member;
use crate::chain::operation::Operation;
use crate::encoding::limits::{RULE_BASE_STEPS, RULE_STEPS_PER_BYTE};

/// The id of the value that the write puts. No key has it.
const NEW_VALUE: usize = usize::MAX;

/// The state after a transaction's earlier operations. Each key that the transaction names has one id.
pub(crate) trait RuleState {
    /// The id of the key that `get` or `raw` names, without its bucket. `None` if it is not declared.
    fn find(&mut self, namespace: &str, key: &[u8]) -> Option<usize>;

    /// Whether a key is present.
    fn exists(&mut self, id: usize) -> bool;

    /// The length of a key's value, or `None` if it is absent. The value has not been paid for yet.
    fn length(&mut self, id: usize) -> Result<Option<usize>, ReadError>;

    /// The value of a present key.
    fn value(&mut self, id: usize) -> Result<&[u8], ReadError>;
}

/// A put or a delete that has passed all other checks.
pub(crate) struct Write<'a> {
    pub(crate) operation: &'a Operation,
    /// The id of its key in the [`RuleState`].
    pub(crate) id: usize,
    pub(crate) sender: &'a Member,
    pub(crate) is_sharded: bool,
    pub(crate) is_instruction: bool,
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
pub(crate) fn budget_of(operations: &[&Operation]) -> u64 {
    let lengths = operations
        .iter()
        .flat_map(|operation| [operation.key().len(), new_value(operation).map_or(0, <[u8]>::len)]);
    let bytes = u64::try_from(lengths.sum::<usize>()).unwrap_or(u64::MAX);
    RULE_BASE_STEPS.saturating_add(RULE_STEPS_PER_BYTE.saturating_mul(bytes))
}

pub(super) fn new_value(operation: &Operation) -> Option<&[u8]> {
    match operation {
        Operation::Put { value, .. } => Some(value),
        _ => None,
    }
}

/// Checks the writes of one transaction, which share a budget.
pub(crate) struct Checker {
    pub(super) budget: Budget,
    time: TimeMs,
    mode: Mode,
    /// The name of the last write's sender, which changes only between legs, and the variable once a rule has used it.
    sender: (String, OnceCell<Value>),
}

impl Checker {
    pub(crate) fn new(steps: u64, time: TimeMs, mode: Mode) -> Self {
        let budget = Budget::new(steps);
        Self {
            budget,
            time,
            mode,
            sender: Default::default(),
        }
    }

    /// Evaluates the rules that apply to `write`, and returns the first that refuses it.
    pub(crate) fn violation<'r>(
        &mut self,
        rules: &'r CompiledRules,
        write: &Write<'_>,
        state: &mut dyn RuleState,
    ) -> Option<Violation<'r>> {
        let (stored_key, new) = (write.operation.key(), new_value(write.operation));
        let id: InstructionId;
        let (key, instruction) = if write.is_instruction {
            // The policy refuses whatever does not decode.
            id = asset::decode(stored_key).ok()?;
            let instruction = variables::instruction(&asset::decode(new?).ok()?)?;
            (id.id.as_str().as_bytes(), Some(instruction))
        } else if write.is_sharded {
            (plain_key(stored_key), None)
        } else {
            (stored_key, None)
        };
        let applying = rules.list.0.iter().zip(&rules.programs);
        let mut applying = applying.filter(|(rule, _)| key.starts_with(&rule.prefix)).peekable();
        // Without a rule, a dry run need not fetch the key.
        applying.peek()?;
        let kind = match new {
            None => WriteKind::Delete,
            Some(_) if !write.is_instruction && state.exists(write.id) => WriteKind::Update,
            Some(_) => WriteKind::Create,
        };
        if self.sender.0 != write.sender.name {
            self.sender = (write.sender.name.clone(), OnceCell::new());
        }
        let mut host = Bindings {
            sender: &self.sender.1,
            write,
            kind,
            key,
            instruction,
            time: self.time,
            state,
        };
        let mut evaluator = Evaluator::new(&mut host, &mut self.budget);
        let mut violations = applying
            .filter(|(rule, _)| rule.is_on(kind))
            .filter_map(|(rule, program)| {
                let (result, parts) = match self.mode {
                    Mode::Trace => evaluator.explain(program),
                    Mode::Verdict | Mode::AllReads => (evaluator.check(program), Vec::new()),
                };
                (result != Ok(true)).then(|| Violation {
                    rule,
                    error: result.err(),
                    parts,
                })
            });
        let first = violations.next();
        if self.mode == Mode::AllReads {
            violations.for_each(drop);
        }
        first
    }
}

/// What the rules of one write see.
struct Bindings<'a> {
    sender: &'a OnceCell<Value>,
    write: &'a Write<'a>,
    kind: WriteKind,
    key: &'a [u8],
    instruction: Option<Value>,
    time: TimeMs,
    state: &'a mut dyn RuleState,
}

impl Bindings<'_> {
    fn stored(&mut self, id: usize) -> Result<Option<Stored>, ReadError> {
        let length = match id {
            NEW_VALUE => new_value(self.write.operation).map(<[u8]>::len),
            _ => self.state.length(id)?,
        };
        Ok(length.map(|len| Stored { id, len }))
    }
}

impl Host for Bindings<'_> {
    fn variable(&mut self, index: usize) -> Result<Binding<'_>, ReadError> {
        let owned = |value| Binding::Value(Cow::Owned(value));
        Ok(match variables::NAMES.get(index).copied().unwrap_or_default() {
            "op" => owned(self.kind.name().into()),
            "key" => str::from_utf8(self.key).map_or(Binding::Invalid("the key is not UTF-8"), |key| owned(key.into())),
            "old" => Binding::Json(self.stored(self.write.id)?),
            "old_raw" => Binding::Bytes(self.stored(self.write.id)?),
            "new" => match self.instruction {
                Some(ref instruction) => Binding::Value(Cow::Borrowed(instruction)),
                None => Binding::Json(self.stored(NEW_VALUE)?),
            },
            "new_raw" => Binding::Bytes(self.stored(NEW_VALUE)?),
            "sender" => Binding::Value(Cow::Borrowed(
                self.sender.get_or_init(|| variables::sender(self.write.sender)),
            )),
            "time" => owned(variables::time(self.time)),
            _ => Binding::Invalid("there is no such variable"),
        })
    }

    fn locate(&mut self, namespace: &str, key: &[u8]) -> Result<Option<Stored>, ReadError> {
        let id = self.state.find(namespace, key).ok_or(ReadError::Undeclared)?;
        self.stored(id)
    }

    fn load(&mut self, id: usize) -> Result<&[u8], ReadError> {
        match id {
            NEW_VALUE => Ok(new_value(self.write.operation).unwrap_or_default()),
            _ => self.state.value(id),
        }
    }
}
