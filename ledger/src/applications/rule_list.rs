//! Application rules: conditions in [CEL](crate::cel) that every put and delete of a namespace must satisfy.
//!
//! A rule can only refuse. It writes nothing, and reads only keys that its transaction names, so a transaction's locks
//! still follow from its bytes. Execution and [`dry_run`] evaluate rules with the same code. Sections 26 and 30 of `FORMAT.md` are
//! the specification.

mod bindings;
mod check;
mod detail_text;
mod hazards;
mod index;
mod preview;
mod variables;
mod warnings;

use serde::{Deserialize, Serialize};

pub(crate) use self::bindings::{Moment, RuleState, Setting};
pub(crate) use self::check::{Checker, Mode, Target, Violation, Write, budget_of};
pub use self::detail_text::DetailText;
pub use self::hazards::Hazard;
pub use self::preview::{DryRun, DryRunInput, Lookup, Read, Refusal, dry_run, dry_run_with};
use crate::applications::cel::Program;
use crate::applications::policy::Policy;
use crate::chain::level::Level;
use crate::chain::operation::Namespace;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::{MAX_KEY_BYTES, MAX_NAME_BYTES, MAX_RULE_LIST_BYTES, MAX_RULE_MESSAGE_BYTES, MAX_RULES};

/// The start of the key of every rule list in the system namespace.
pub const RULES_PREFIX: &str = "rules/";

/// What a write does to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    /// A put of an absent key.
    Create,
    /// A put of a present key.
    Update,
    /// A delete, also of an absent key.
    Delete,
}

impl WriteKind {
    /// Every kind.
    pub const ALL: [Self; 3] = [Self::Create, Self::Update, Self::Delete];

    /// The kind's bit in [`NamedRule::on`].
    #[must_use]
    pub const fn bit(self) -> u8 {
        match self {
            Self::Create => 1,
            Self::Update => 2,
            Self::Delete => 4,
        }
    }

    /// The value of the variable `op`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Update => "update",
            Self::Delete => "delete",
        }
    }
}

/// The values of `on` that protocol level 6 adds to those of [`WriteKind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Trigger {
    /// A key of an owned namespace gets its first owner.
    Claim,
    /// Its owner is replaced.
    HandOver,
    /// The last operation of a transaction that has written a key with the rule's prefix has run.
    Transaction,
    /// An allowance is granted.
    Allow,
}

impl Trigger {
    /// Every trigger.
    pub const ALL: &[Self] = &[Self::Claim, Self::HandOver, Self::Transaction, Self::Allow];

    /// The trigger's bit in [`NamedRule::on`].
    #[must_use]
    pub const fn bit(self) -> u8 {
        match self {
            Self::Claim => 8,
            Self::HandOver => 16,
            Self::Transaction => 32,
            Self::Allow => 64,
        }
    }

    /// The name in a rule file, and the value of the variable `op`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Claim => "claim",
            Self::HandOver => "hand-over",
            Self::Transaction => "transaction",
            Self::Allow => "allow",
        }
    }
}

/// The name and the bit of every value of [`NamedRule::on`].
pub fn on_values() -> impl Iterator<Item = (&'static str, u8)> {
    let writes = WriteKind::ALL.map(|kind| (kind.name(), kind.bit()));
    writes.into_iter().chain(Trigger::ALL.iter().map(|trigger| (trigger.name(), trigger.bit())))
}

/// `NAME`, if `namespace` is `NAME.owner`. If `NAME` has the policy `owned`, its rules check the puts into `namespace`.
#[must_use]
pub fn owned_namespace(namespace: &Namespace) -> Option<Namespace> {
    Policy::base_of(namespace).filter(|base| Policy::Owned.companion(base).as_ref() == Some(namespace))
}

/// One rule, as the chain stores it. Its texts may contain control characters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedRule {
    /// The name that a refusal reports. It is unique in its list.
    pub name: String,
    /// The rule applies to keys that start with these bytes. A bucket or the owner of a payment's id does not count.
    #[serde(with = "serde_bytes")]
    pub prefix: Vec<u8>,
    /// The sum of the [bits](on_values) of what the rule applies to.
    pub on: u8,
    /// The expression that must give `true`.
    pub check: String,
    /// What a refused sender is told.
    pub message: String,
}

impl NamedRule {
    /// Whether the rule applies to writes of this kind.
    #[must_use]
    pub const fn is_on(&self, kind: WriteKind) -> bool {
        self.on & kind.bit() != 0
    }

    /// Whether the rule has this value of `on`.
    #[must_use]
    pub const fn has_trigger(&self, trigger: Trigger) -> bool {
        self.on & trigger.bit() != 0
    }

    /// The names of the rule's values of `on`.
    pub fn on_names(&self) -> impl Iterator<Item = &'static str> {
        on_values().filter(|(_, bit)| self.on & bit != 0).map(|(name, _)| name)
    }

    /// Checks every field but `check`.
    fn validate(&self, earlier: &[Self]) -> Result<(), String> {
        if !is_rule_name(&self.name) {
            Err(format!("a rule's name has 1 to {MAX_NAME_BYTES} characters from a-z, 0-9, '-' and '_'"))
        } else if earlier.iter().any(|other| other.name == self.name) {
            Err("an earlier rule has the same name".to_owned())
        } else if !(1..=127).contains(&self.on) {
            Err("`on` must have one or more of create, update, delete, claim, hand-over, transaction and allow"
                .to_owned())
        } else if self.has_trigger(Trigger::Transaction) && self.on != Trigger::Transaction.bit() {
            Err("a rule on `transaction` can have no other value of `on`".to_owned())
        } else if self.has_trigger(Trigger::Allow) && !self.prefix.is_empty() {
            Err("a rule on `allow` can have no prefix, because the sender chooses the id".to_owned())
        } else {
            within("the prefix", self.prefix.len(), MAX_KEY_BYTES, "bytes")?;
            within("the message", self.message.len(), MAX_RULE_MESSAGE_BYTES, "bytes")
        }
    }
}

fn is_rule_name(name: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed)
}

fn within(what: &str, size: usize, limit: usize, unit: &str) -> Result<(), String> {
    if size > limit {
        return Err(format!("{what} has {size} {unit}, but at most {limit} are allowed"));
    }
    Ok(())
}

/// The rules of one namespace, in the order of their evaluation. Only [`Self::compile`] shows that they are valid.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleList(#[serde(deserialize_with = "codec::at_most::<_, _, MAX_RULES>")] pub Vec<NamedRule>);

/// Why a rule list is not valid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct RuleListError {
    /// The index of the rule at fault, unless the list as a whole is too large.
    pub rule: Option<usize>,
    /// The offset in bytes within that rule's check, if the check does not compile.
    pub offset: Option<usize>,
    /// What is wrong.
    pub message: String,
}

impl RuleList {
    /// Whether the list has the rule of a private namespace that admits only hashes as values.
    #[must_use]
    pub fn admits_only_hashes(&self) -> bool {
        self.find("private-value").is_some_and(|rule| rule.check.contains("^sha256:"))
    }

    /// The key in the system namespace of the rules of `namespace`.
    #[must_use]
    pub fn key(namespace: &Namespace) -> Vec<u8> {
        format!("{RULES_PREFIX}{namespace}").into_bytes()
    }

    /// The inverse of [`Self::key`].
    #[must_use]
    pub fn namespace_of(key: &[u8]) -> Option<Namespace> {
        Namespace::new(str::from_utf8(key).ok()?.strip_prefix(RULES_PREFIX)?).ok()
    }

    /// Decodes the record under [`Self::key`].
    ///
    /// # Errors
    /// If the bytes are malformed or too long.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, MAX_RULE_LIST_BYTES)
    }

    /// The rule with this name.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<&NamedRule> {
        self.0.iter().find(|rule| rule.name == name)
    }

    /// Checks the limits and the names, and compiles each check.
    ///
    /// # Errors
    /// The first fault. The ledger refuses such a list as `malformed`.
    pub fn compile(self) -> Result<CompiledRules, RuleListError> {
        let error = |rule, offset, message| RuleListError { rule, offset, message };
        within("the list", self.0.len(), MAX_RULES, "rules")
            .and_then(|()| within("the list", codec::encode(&self).len(), MAX_RULE_LIST_BYTES, "bytes"))
            .map_err(|message| error(None, None, message))?;
        let compile = |(index, rule): (usize, &NamedRule)| {
            let validated = rule.validate(self.0.get(..index).unwrap_or_default());
            validated.map_err(|message| error(Some(index), None, message))?;
            Program::compile(&rule.check, &variables::NAMES)
                .map_err(|fault| error(Some(index), Some(fault.offset), fault.message))
        };
        let programs = self.0.iter().enumerate().map(compile).collect::<Result<_, _>>()?;
        let on = self.0.iter().fold(0, |on, rule| on | rule.on);
        Ok(CompiledRules { list: self, programs, on })
    }
}

/// A valid rule list that is ready for evaluation.
#[derive(Debug)]
pub struct CompiledRules {
    list: RuleList,
    /// The check of each rule of `list`.
    programs: Vec<Program>,
    /// The bits of all rules.
    on: u8,
}

impl CompiledRules {
    /// The list that was compiled.
    #[must_use]
    pub const fn list(&self) -> &RuleList {
        &self.list
    }

    /// The lowest protocol level that accepts the list.
    #[must_use]
    pub fn level(&self) -> Level {
        let is_memo = |index| variables::NAMES.get(index) == Some(&"memo");
        let is_new = |program: &Program| program.needs_level_6() || program.variables().any(is_memo);
        if Trigger::ALL.iter().any(|trigger| self.has_trigger(*trigger)) || self.programs.iter().any(is_new) {
            Level::APPLICATIONS
        } else {
            Level::RULES
        }
    }

    /// Whether a rule has this value of `on`.
    #[must_use]
    pub const fn has_trigger(&self, trigger: Trigger) -> bool {
        self.on & trigger.bit() != 0
    }

    /// Whether a check calls `get` or `raw`. Only then can a transaction have to declare reads.
    #[must_use]
    pub fn reads_other_keys(&self) -> bool {
        self.programs.iter().any(Program::reads)
    }
}
