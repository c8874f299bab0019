//! Ways around a valid rule list: a copy that still names its first namespace, an id that counts in two namespaces, and
//! a draw that passes as the spender's own payment.
//!
//! A rule has no variable for its own namespace, and may name others on purpose. So one sign of a copy is only a
//! warning, and a hazard is serious if the rules and the chain both show it. None of this is part of consensus.

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::ops::Range;

use super::{CompiledRules, NamedRule, Trigger, WriteKind, variables};
use crate::applications::cel::{
    Binding, Budget, Call, Evaluator, Function, Host, Known, Program, ReadError, Stored, Value,
};
use crate::applications::policy::Policy;
use crate::chain::operation::Namespace;
use crate::encoding::limits::LEVEL_6_RULE_BASE_STEPS;

/// What a rule knows in every draw on an allowance.
const DRAW: Known<'_> = Known {
    names: &variables::NAMES,
    texts: &[("op", "create"), ("new.action", "transfer")],
    map: ("new", &["action", "amount", "asset", "from", "spender", "to"]),
};

/// A way in which a rule may fail to protect its namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hazard {
    /// Names the rule, the effect and the remedy. It is safe to print.
    pub text: String,
    /// Whether it is so unlikely to be meant that a strict check of the rules should fail.
    pub is_serious: bool,
    /// Whether the rule surely fails to protect its namespace, so that any check should fail.
    pub is_certain: bool,
}

impl Hazard {
    /// A hazard that sound rules can have too, such as those of two namespaces that share a list.
    const fn suspected(text: String, is_serious: bool) -> Self {
        Self { text, is_serious, is_certain: false }
    }

    const fn certain_if(text: String, is_certain: bool) -> Self {
        Self { text, is_serious: is_certain, is_certain }
    }
}

impl CompiledRules {
    /// The hazards of these rules in `namespace`. `installed` has the rules of the chain's namespaces, and `exists` says
    /// whether the chain has a namespace. Without a chain, pass no rules, and let every namespace exist.
    #[must_use]
    pub fn hazards(
        &self,
        namespace: &Namespace,
        installed: &[(Namespace, Self)],
        exists: &dyn Fn(&Namespace) -> bool,
    ) -> Vec<Hazard> {
        let others = installed.iter().filter(|(name, _)| name != namespace);
        let review = Review {
            namespace,
            own: Rule::all_of(self),
            others: others.map(|(name, rules)| (name, Rule::all_of(rules))).collect(),
        };
        let mut hazards: Vec<Hazard> = Vec::new();
        for rule in &review.own {
            let mut found = Vec::new();
            for call in &rule.calls {
                found.extend(review.foreign_namespace(rule, call, exists));
                found.extend(review.shared_ids(rule, call));
                found.extend(one_payment_for_all(rule, call));
            }
            found.extend(review.sender_of_draw(rule));
            for Hazard { text, is_serious, is_certain } in found {
                let text = format!("rule '{}' {text}", rule.source.name);
                match hazards.iter_mut().find(|earlier| earlier.text == text) {
                    Some(earlier) => {
                        earlier.is_serious |= is_serious;
                        earlier.is_certain |= is_certain;
                    }
                    None => hazards.push(Hazard { text, is_serious, is_certain }),
                }
            }
        }
        hazards
    }
}

struct Rule<'a> {
    source: &'a NamedRule,
    program: &'a Program,
    calls: Vec<Call<'a>>,
}

impl<'a> Rule<'a> {
    fn all_of(rules: &'a CompiledRules) -> Vec<Self> {
        let pairs = rules.list.0.iter().zip(&rules.programs);
        pairs.map(|(source, program)| Self { source, program, calls: program.calls() }).collect()
    }

    /// Whether a call of `function` names `namespace`.
    fn names(&self, function: Function, namespace: &Namespace) -> bool {
        let mut calls = self.calls.iter().filter(|call| call.function == function);
        calls.any(|call| call.namespace.is_some_and(|name| is_part_of(name, namespace)))
    }

    /// Whether the two rules look like copies, of which one may have been edited.
    fn resembles(&self, other: &Self) -> bool {
        self.source.name == other.source.name || self.source.check == other.source.check
    }

    /// Whether the check has this variable, or this field of any variable.
    fn mentions(&self, name: &str) -> bool {
        let usages = self.program.usages();
        usages.iter().any(|usage| variable(usage.variable) == name || usage.fields.contains(&name))
    }

    /// Whether the check holds for an ordinary member's transaction in which `changes` and `paid` find nothing.
    fn passes_without_changes(&self) -> bool {
        let mut host = EmptyTransaction;
        let mut budget = Budget::at_level_6(LEVEL_6_RULE_BASE_STEPS);
        let mut evaluator = Evaluator::new(&mut host, &mut budget);
        evaluator.check(self.program) == Ok(true)
    }
}

/// The rules of a namespace, and those of all others.
struct Review<'a> {
    namespace: &'a Namespace,
    own: Vec<Rule<'a>>,
    others: Vec<(&'a Namespace, Vec<Rule<'a>>)>,
}

impl<'a> Review<'a> {
    /// The hazards of a call that names a missing namespace, or that seems to mean its own but names another.
    fn foreign_namespace(&self, rule: &Rule<'a>, call: &Call<'a>, exists: &dyn Fn(&Namespace) -> bool) -> Vec<Hazard> {
        let own = self.namespace;
        let mut hazards = Vec::new();
        let Some(name) = call.namespace.filter(|name| !is_part_of(name, own)) else {
            return hazards;
        };
        let named = Value::from(name);
        let is_missing = !Namespace::new(name).is_ok_and(|name| exists(&name));
        if is_missing {
            let text = format!("reads the namespace {named}, which does not exist, so it finds nothing there");
            hazards.push(Hazard::certain_if(text, call.tests_absence));
        }
        // The rules of the named namespace from which this one may have been copied.
        let mut originals = Vec::new();
        for (other, rules) in self.others.iter().filter(|(other, _)| is_part_of(name, other)) {
            originals.extend(rules.iter().filter(|it| it.resembles(rule) && it.names(call.function, other)));
        }
        let is_confirmed = is_missing || !originals.is_empty();
        // One file may serve two namespaces, with a rule for each.
        let names_own = self.own.iter().any(|it| it.names(call.function, own));
        let is_changes = call.function == Function::Changes;
        let is_read = call.function == Function::Read;
        let remedy = format!("if the file is a copy, write '{own}' in place of {named}");
        if is_changes && !rule.names(Function::Changes, own) && rule.passes_without_changes() {
            let text = format!(
                "calls `changes` for {named} and not for '{own}', so it passes a transaction that writes only '{own}'; \
                 {remedy}"
            );
            hazards.push(Hazard::certain_if(text, is_confirmed && !names_own));
        } else if is_read && let Some(sibling) = self.rule_on_keys(rule, call) {
            let text = format!("reads from {named} the keys that rule '{sibling}' checks in '{own}'; {remedy}");
            hazards.push(Hazard::certain_if(text, is_confirmed));
        } else if (is_changes || is_read && depends_on_write(call))
            && !names_own
            && originals.iter().any(|original| original.source.check == rule.source.check)
        {
            let text = format!("is also a rule of {named}, and reads that namespace instead of '{own}'; {remedy}");
            let follows_key = call.key.variables.iter().any(|index| variable(*index) == "key");
            hazards.push(Hazard::suspected(text, follows_key || call.tests_absence));
        }
        hazards
    }

    /// The name of a rule whose prefix differs from that of `reader`, and covers the keys that `call` reads.
    fn rule_on_keys(&self, reader: &Rule<'a>, call: &Call<'a>) -> Option<&'a str> {
        let covers = |prefix: &[u8]| !prefix.is_empty() && call.key.start.as_bytes().starts_with(prefix);
        let mut rules = self.own.iter().map(|rule| rule.source);
        let found = rules.find(|rule| covers(&rule.prefix) && rule.prefix != reader.source.prefix)?;
        Some(&found.name)
    }

    /// A hazard for each other namespace that accepts the same payment, or the same record about an instruction.
    fn shared_ids(&self, rule: &Rule<'a>, call: &Call<'a>) -> Vec<Hazard> {
        let mut hazards = Vec::new();
        for (other, rules) in self.others.iter().filter(|_| is_about_an_id(call)) {
            let is_rival = |rival: &Call<'a>| is_about_an_id(rival) && call.may_equal(rival);
            for rival in rules.iter().filter(|it| it.calls.iter().any(is_rival)) {
                let rival_name = &rival.source.name;
                let text = if call.function == Function::Paid {
                    format!(
                        "accepts the same payment ids as rule '{rival_name}' of '{other}', so one payment counts in \
                         both namespaces; begin the ids of each with its own name"
                    )
                } else {
                    format!(
                        "looks up ids in the same keys as rule '{rival_name}' of '{other}', so one record counts for \
                         an instruction in each namespace; give each its own keys"
                    )
                };
                // A fee with a fixed id may be meant to cover the whole transaction.
                hazards.push(Hazard::suspected(text, rule.resembles(rival) && depends_on_write(call)));
            }
        }
        hazards
    }

    /// The hazard of a rule that takes the sender of a draw for the payer.
    fn sender_of_draw(&self, rule: &Rule<'a>) -> Option<Hazard> {
        let grants = Vec::from_iter(self.own.iter().filter(|it| it.source.has_trigger(Trigger::Allow)));
        let sees_draws = rule.source.is_on(WriteKind::Create) || rule.source.has_trigger(Trigger::Transaction);
        if grants.is_empty() || !sees_draws || rule.mentions("spender") || !rule.program.depends_on("sender", &DRAW) {
            return None;
        }
        // Another rule may close the gap.
        let limits_draws = self.own.iter().any(|it| it.mentions("spender"));
        let limits_grants = grants.iter().any(|it| ["limit", "account", "sender"].iter().any(|name| it.mentions(name)));
        let text = "uses `sender`, who in a draw is the spender and not the payer, so a payer gets around the rule by \
                    granting an allowance; tell draws apart with `has(new.spender)`";
        Some(Hazard::suspected(text.to_owned(), !limits_draws && !limits_grants))
    }
}

/// The hazard of a rule that runs for each write, and asks for the same payment each time.
fn one_payment_for_all(rule: &Rule<'_>, call: &Call<'_>) -> Option<Hazard> {
    let is_for_each_write = !rule.source.has_trigger(Trigger::Transaction);
    let text = "calls `paid` with an id that does not depend on the write, so one payment counts for every write of a \
                transaction; put `key` into the id";
    (call.function == Function::Paid && is_for_each_write && !depends_on_write(call))
        .then(|| Hazard::suspected(text.to_owned(), false))
}

fn variable(index: usize) -> &'static str {
    variables::NAMES.get(index).copied().unwrap_or_default()
}

/// Whether `name` is `namespace` or its companion.
fn is_part_of(name: &str, namespace: &Namespace) -> bool {
    Namespace::new(name).is_ok_and(|name| Policy::base_of(&name).unwrap_or(name) == *namespace)
}

/// Whether the key or the id in `call` can differ between the writes of one transaction.
fn depends_on_write(call: &Call<'_>) -> bool {
    let is_of_write = |index: &usize| !matches!(variable(*index), "op" | "sender" | "time" | "memo");
    call.key.has_local || call.key.variables.iter().any(is_of_write)
}

/// Whether `call` finds a payment by its id, or reads a key that has the id of an instruction.
fn is_about_an_id(call: &Call<'_>) -> bool {
    call.function == Function::Paid || call.key.fields.iter().any(|field| matches!(*field, "hold" | "original"))
}

/// A transaction without writes or payments, from a member without roles. Stored values are unknown, and so errors.
struct EmptyTransaction;

impl Host for EmptyTransaction {
    fn variable(&mut self, index: usize) -> Result<Binding<'_>, ReadError> {
        let value = match variable(index) {
            "sender" => Value::record([
                ("member", Value::from("")),
                ("organisation", Value::from("")),
                ("roles", Value::List(Vec::new())),
            ]),
            "memo" => Value::from(""),
            _ => return Ok(Binding::Invalid("the value is unknown")),
        };
        Ok(Binding::Value(Cow::Owned(value)))
    }

    fn locate(&mut self, _: &str, _: &[u8]) -> Result<Option<Stored>, ReadError> {
        Err(ReadError::Invalid("the value is unknown"))
    }

    fn load(&mut self, _: usize) -> Result<&[u8], ReadError> {
        Err(ReadError::Fatal)
    }

    fn changes(&mut self, _: &str, _: &[u8]) -> Result<Range<usize>, ReadError> {
        Ok(0..0)
    }

    fn instructions(&mut self, _: &str, _: &str) -> Result<Range<usize>, ReadError> {
        Ok(0..0)
    }
}
