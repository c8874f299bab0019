//! Likely mistakes in a valid rule list. A comparison with a value of another type is no error in CEL, so a rule with such
//! a mistake can let every write pass.

use super::{CompiledRules, NamedRule, Trigger, WriteKind, variables};
use crate::applications::cel::{Function, Type, Usage, Value};
use crate::applications::policy::Policy;
use crate::chain::level::Level;

/// The values that a variable or a field can have.
#[derive(Clone, Copy)]
enum Shape<'a> {
    Map(&'a [(&'a str, Shape<'a>)]),
    OneOf(&'a [&'a str]),
    Number,
    Text,
    List,
    /// A string such as `ann`.
    Name,
    /// A string such as `member:ann`.
    Owner,
    OrNull(&'a Shape<'a>),
}

const SENDER: Shape<'_> = Shape::Map(&[("member", Shape::Name), ("organisation", Shape::Name), ("roles", Shape::List)]);
const OWNER_RECORD: Shape<'_> = Shape::Map(&[("owner", Shape::Owner)]);
const ACCOUNT: Shape<'_> = Shape::Map(&[("owner", Shape::Owner), ("label", Shape::OrNull(&Shape::Text))]);
/// The actions whose `op` is `create`.
const ACTIONS: &[&str] = &["transfer", "hold", "post", "refund", "define", "open", "close", "nominate", "takeover"];

impl Shape<'_> {
    fn admits(self, (kind, text): (Type, &str)) -> bool {
        let is_qualified = matches!(text.split_once(':'), Some(("member" | "organisation", _)));
        match (self, kind) {
            (Self::Map(_), Type::Map)
            | (Self::Number, Type::Int)
            | (Self::Text, Type::String)
            | (Self::List, Type::List) => true,
            (Self::OneOf(values), Type::String) => values.contains(&text),
            (Self::Name, Type::String) => !is_qualified,
            (Self::Owner, Type::String) => is_qualified && !text.contains('/'),
            (Self::OrNull(shape), _) => kind == Type::Null || shape.admits((kind, text)),
            _ => false,
        }
    }

    /// `None` if the value has no such field.
    fn field(self, name: &str) -> Option<Self> {
        match self {
            Self::Map(fields) => fields.iter().find(|(own, _)| *own == name).map(|(_, shape)| *shape),
            Self::OrNull(shape) => shape.field(name),
            // As in `'clerk' in sender.roles`.
            Self::List => Some(Self::Text),
            _ => None,
        }
    }

    fn describe(self) -> String {
        match self {
            Self::Map(fields) => {
                format!("a map of {}", Vec::from_iter(fields.iter().map(|(name, _)| *name)).join(", "))
            }
            Self::OneOf(values) => format!("'{}'", values.join("' or '")),
            Self::Number => "a number".into(),
            Self::Text => "a string".into(),
            Self::List => "a list".into(),
            Self::Name => "a name without 'member:' or 'organisation:'".into(),
            Self::Owner => "'member:NAME' or 'organisation:NAME'".into(),
            Self::OrNull(shape) => format!("null or {}", shape.describe()),
        }
    }

    /// The first mistake in a usage of a variable that has this shape.
    fn mistake(mut self, usage: &Usage<'_>) -> Option<String> {
        let mut path = name_of(usage).to_owned();
        for &field in &usage.fields {
            let Some(shape) = self.field(field) else {
                return Some(format!(
                    "uses the unknown field {} of `{path}`, which is {}",
                    Value::from(field),
                    self.describe()
                ));
            };
            self = shape;
            path = format!("{path}.{}", field.escape_debug());
        }
        let literal = match *usage.literals.iter().find(|literal| !self.admits(**literal))? {
            (Type::String, text) => Value::from(text).to_string(),
            (Type::Null, _) => "null".to_owned(),
            (kind, _) => format!("a value of type {}", kind.name()),
        };
        Some(format!("compares `{path}` with {literal}, which it can never be: it is {}", self.describe()))
    }
}

fn name_of(usage: &Usage<'_>) -> &'static str {
    variables::NAMES.get(usage.variable).copied().unwrap_or_default()
}

/// Whether a rule with this value of `on` ever runs under `policy`.
fn occurs(on: &str, policy: Option<Policy>) -> bool {
    match on {
        "update" | "delete" => !matches!(policy, Some(Policy::Assets | Policy::WriteOnce)),
        "claim" | "hand-over" => policy == Some(Policy::Owned),
        "allow" => policy == Some(Policy::Assets),
        _ => true,
    }
}

/// `ops` are the values that `op` can have in `rule`.
fn mistake(rule: &NamedRule, ops: &[&str], usage: &Usage<'_>, has_assets: bool, level: Level) -> Option<String> {
    let is_on_owners = ops.iter().all(|op| matches!(*op, "claim" | "hand-over"));
    match (name_of(usage), usage.fields.first()) {
        ("sender", _) => SENDER.mistake(usage),
        ("time", _) => Shape::Number.mistake(usage),
        ("memo", _) => Shape::Text.mistake(usage),
        (name, _) if rule.has_trigger(Trigger::Transaction) => {
            Some(format!("uses `{name}`, which is an error in a rule on `transaction`; use `changes`"))
        }
        _ if ops.is_empty() => None,
        ("op", _) => Shape::OneOf(ops).mistake(usage),
        ("old" | "new", _) if is_on_owners => Shape::OrNull(&OWNER_RECORD).mistake(usage),
        ("new", Some(field @ &("hold" | "original"))) if has_assets && level < Level::APPLICATIONS => {
            Some(format!("uses `new.{field}`, which is missing until the chain is upgraded to protocol level 6"))
        }
        ("new", _) if has_assets => {
            let mut actions = Vec::new();
            let mut fields = vec![
                ("asset", Shape::Text),
                ("account", ACCOUNT),
                ("deadline", Shape::Number),
                ("spender", Shape::Owner),
            ];
            if rule.is_on(WriteKind::Create) {
                actions.extend(ACTIONS);
                fields.extend([("from", ACCOUNT), ("to", ACCOUNT), ("amount", Shape::Number)]);
                fields.extend([("hold", Shape::Text), ("original", Shape::Text)]);
            }
            if rule.has_trigger(Trigger::Allow) {
                actions.push("allow");
                fields.push(("limit", Shape::Number));
            }
            fields.push(("action", Shape::OneOf(&actions)));
            Shape::Map(&fields).mistake(usage)
        }
        _ => None,
    }
}

impl CompiledRules {
    /// The likely mistakes of these rules in a namespace with `policy`, on a chain at `level`. The texts are safe to print.
    #[must_use]
    pub fn warnings(&self, policy: Option<Policy>, level: Level) -> Vec<String> {
        let mut lines = Vec::new();
        let has_assets = policy == Some(Policy::Assets);
        for (rule, program) in self.list.0.iter().zip(&self.programs) {
            let (ops, mut never): (Vec<_>, Vec<_>) = rule.on_names().partition(|on| occurs(on, policy));
            // The default of `on` suits every policy.
            if WriteKind::ALL.into_iter().all(|kind| rule.is_on(kind)) {
                never.retain(|on| !occurs(on, None));
            }
            let never = never.iter().map(|on| match policy {
                Some(policy) => format!("is on `{on}`, which never happens under the policy `{}`", policy.name()),
                None => format!("is on `{on}`, which never happens in a namespace without a policy"),
            });
            let mistakes =
                (program.usages().into_iter()).filter_map(|usage| mistake(rule, &ops, &usage, has_assets, level));
            // A rule that calls `changes` ties the ids with its prefix to other writes, and is no limit to avoid.
            let is_limit = || program.calls().iter().all(|call| call.function != Function::Changes);
            let avoidable = (has_assets && !rule.prefix.is_empty() && is_limit())
                .then(|| "has a prefix, which a sender avoids by choosing another payment id".to_owned());
            for line in never.chain(mistakes).chain(avoidable).map(|text| format!("rule '{}' {text}", rule.name)) {
                if !lines.contains(&line) {
                    lines.push(line);
                }
            }
        }
        if policy == Some(Policy::Owned) && level >= Level::APPLICATIONS && !self.list.0.is_empty() {
            let gaps = [
                (Trigger::Claim, "any writer can claim a free key, and lock the others out of it"),
                (Trigger::HandOver, "an owner can give a key to anyone"),
            ];
            let open = gaps.into_iter().filter(|(trigger, _)| !self.has_trigger(*trigger));
            lines.extend(open.map(|(trigger, effect)| format!("no rule is on `{}`, so {effect}", trigger.name())));
        }
        lines
    }

    /// For a list of protocol level 5 in an assets namespace, a warning for each rule whose result level 6 can change.
    #[must_use]
    pub fn upgrade_warnings(&self) -> Vec<String> {
        let is_all_of_new = |usage: &Usage<'_>| name_of(usage) == "new" && usage.fields.is_empty() && usage.is_whole;
        let is_old = self.level() < Level::APPLICATIONS;
        let rules = self.list.0.iter().zip(&self.programs);
        let affected = rules.filter(|(_, program)| is_old && program.usages().iter().any(is_all_of_new));
        Vec::from_iter(affected.map(|(NamedRule { name, .. }, _)| {
            format!(
                "rule '{name}' uses the whole of `new`, which from protocol level 6 also has `hold` in a post and \
                 `original` in a refund"
            )
        }))
    }
}
