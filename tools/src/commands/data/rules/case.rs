//! One `[[test]]` of a rule file: a transaction and the state before it, which the ledger's own code evaluates.

mod payment;

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_crypto::id::TimeMs;
use quipu_crypto::key::PublicKey;
use quipu_ledger::cel::{self, Budget, EVAL_STEPS, Value};
use quipu_ledger::codec;
use quipu_ledger::governance::Level;
use quipu_ledger::limits::{MAX_KEY_BYTES, MAX_MEMO_BYTES, MAX_OPERATIONS};
use quipu_ledger::membership::Member;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Policy;
use quipu_ledger::rule_list::{CompiledRules, DryRun, DryRunInput, RuleList, dry_run_with};
use quipu_ledger::state::StateKey;
use quipu_ledger::system::policy_key;

use super::document::{Fields, Node, Problem, array, bytes, json, problem, string};

/// The value of `expect` for a write that no rule refuses.
pub(super) const PASS: &str = "pass";

/// The fields that describe one write.
const WRITE_FIELDS: &[&str] = &["key", "old", "new", "payment", "owner", "old_owner"];

pub(super) struct TestCase {
    pub(super) name: String,
    /// The rule that should refuse the transaction.
    pub(super) expected: Option<String>,
    /// The namespace of the rules.
    namespace: Namespace,
    scenario: Scenario,
    sender: Member,
    time: TimeMs,
    memo: Vec<u8>,
}

/// The writes of a test, and what they find.
#[derive(Default)]
struct Scenario {
    writes: Vec<Operation>,
    state: BTreeMap<StateKey, Vec<u8>>,
    /// For each written namespace, the policy that its writes imply.
    policies: BTreeMap<Namespace, Option<Policy>>,
}

impl TestCase {
    pub(super) fn read(node: &Node<'_>, namespace: &Namespace, rules: &RuleList) -> Result<Self, Problem> {
        let known = [&["name"], WRITE_FIELDS, &["writes", "sender", "time", "memo", "state", "expect"]];
        let fields = Fields::of(node, &known.concat())?;
        let mut scenario = Scenario::default();
        let expect = fields.required("expect")?;
        let expected = Some(string(expect)?).filter(|name| name != PASS);
        if expected.as_ref().is_some_and(|name| rules.find(name).is_none()) {
            return Err(problem(expect, "expected \"pass\", or the name of a rule in this file"));
        }
        if let Some(writes) = fields.get("writes") {
            exclude(&fields, "writes", WRITE_FIELDS)?;
            if !(1..=MAX_OPERATIONS).contains(&array(writes)?.len()) {
                return Err(problem(writes, format!("a test has 1 to {MAX_OPERATIONS} writes")));
            }
            for node in array(writes)? {
                let write = Fields::of(node, &[&["namespace"], WRITE_FIELDS].concat())?;
                scenario.add_write(node, &write, namespace_or(&write, namespace)?)?;
            }
        } else {
            scenario.add_write(node, &fields, namespace.clone())?;
        }
        for node in fields.optional("state", array)?.unwrap_or_default() {
            let entry = Fields::of(node, &["namespace", "key", "value"])?;
            let key = StateKey::new(&namespace_or(&entry, namespace)?, &key(&entry)?);
            scenario.store(node, key, value(entry.required("value")?)?)?;
        }
        Ok(Self {
            name: string(fields.required("name")?)?,
            sender: sender(fields.get("sender"))?,
            time: fields.optional("time", time)?.unwrap_or_default(),
            memo: fields.optional("memo", memo)?.unwrap_or_default(),
            namespace: namespace.clone(),
            expected,
            scenario,
        })
    }

    /// The policy that the test implies for the namespace of the rules.
    pub(super) fn policy(&self) -> Option<Policy> {
        *self.scenario.policies.get(&self.namespace)?
    }

    pub(super) fn run(&self, rules: &Arc<CompiledRules>, level: Level) -> DryRun {
        let input = DryRunInput {
            legs: &[(&self.sender, &self.scenario.writes)],
            rules: &BTreeMap::from([(self.namespace.clone(), Arc::clone(rules))]),
            time: self.time,
            declare_reads: true,
            trace: true,
        };
        dry_run_with(&input, level, &self.memo, &mut |key| self.scenario.lookup(key).into())
    }
}

impl Scenario {
    fn add_write(&mut self, node: &Node<'_>, fields: &Fields<'_>, namespace: Namespace) -> Result<(), Problem> {
        let policy = if let Some(payment) = fields.get("payment") {
            exclude(fields, "payment", &["old", "new", "owner", "old_owner"])?;
            self.writes.push(payment::put(payment, fields.get("key"), &namespace)?);
            Some(Policy::Assets)
        } else if fields.get("owner").or(fields.get("old_owner")).is_some() {
            fields.required("owner")?;
            exclude(fields, "owner", &["old", "new"])?;
            let companion = Policy::Owned.companion(&namespace);
            let companion = companion.ok_or_else(|| problem(node, "a namespace of this name cannot have owners"))?;
            self.add_change(fields, companion, ["old_owner", "owner"], |node| {
                Ok(codec::encode(&payment::owner(node)?))
            })?;
            Some(Policy::Owned)
        } else {
            self.add_change(fields, namespace.clone(), ["old", "new"], value)?;
            None
        };
        let implied = self.policies.entry(namespace).or_insert(policy);
        if (*implied == Some(Policy::Assets)) != (policy == Some(Policy::Assets)) {
            return Err(problem(node, "a namespace with payments has no other writes; give the payment a `namespace`"));
        }
        *implied = implied.or(policy);
        Ok(())
    }

    /// Adds a put or a delete, whose values are in the fields named `old` and `new`.
    fn add_change(
        &mut self,
        fields: &Fields<'_>,
        namespace: Namespace,
        [old, new]: [&str; 2],
        read: fn(&Node<'_>) -> Result<Vec<u8>, Problem>,
    ) -> Result<(), Problem> {
        let key = key(fields)?;
        if let Some(old) = fields.get(old) {
            self.store(old, StateKey::new(&namespace, &key), read(old)?)?;
        }
        self.writes.push(match fields.optional(new, read)? {
            Some(value) => Operation::Put { namespace, key, value },
            None => Operation::Delete { namespace, key },
        });
        Ok(())
    }

    fn store(&mut self, node: &Node<'_>, key: StateKey, value: Vec<u8>) -> Result<(), Problem> {
        match self.state.insert(key, value) {
            Some(_) => Err(problem(node, "the test already has a value for this key")),
            None => Ok(()),
        }
    }

    /// A namespace that the test does not write has the policy `assets`, so that `paid` gives 0 there.
    fn lookup(&self, key: &StateKey) -> Option<Vec<u8>> {
        self.state.get(key).cloned().or_else(|| {
            let (_, name) = str::from_utf8(key.key()).ok()?.split_once('/')?;
            let namespace = Namespace::new(name).ok().filter(|name| policy_key(name) == *key)?;
            let policy = self.policies.get(&namespace).unwrap_or(&Some(Policy::Assets));
            policy.as_ref().map(codec::encode)
        })
    }
}

/// Fails if a table with the field `given` also has one of `others`.
fn exclude(fields: &Fields<'_>, given: &str, others: &[&str]) -> Result<(), Problem> {
    match others.iter().find_map(|name| Some((name, fields.get(name)?))) {
        Some((name, node)) => Err(problem(
            node,
            format!("a test with `{given}` has no `{name}`; give each write its own table in `writes`"),
        )),
        None => Ok(()),
    }
}

fn namespace_or(fields: &Fields<'_>, default: &Namespace) -> Result<Namespace, Problem> {
    match fields.get("namespace") {
        Some(node) => Namespace::new(&string(node)?).map_err(|error| problem(node, error)),
        None => Ok(default.clone()),
    }
}

fn memo(node: &Node<'_>) -> Result<Vec<u8>, Problem> {
    let memo = Some(bytes(node)?).filter(|memo| memo.len() <= MAX_MEMO_BYTES);
    memo.ok_or_else(|| problem(node, format!("a memo has at most {MAX_MEMO_BYTES} bytes")))
}

fn key(fields: &Fields<'_>) -> Result<Vec<u8>, Problem> {
    let node = fields.required("key")?;
    let key = Some(bytes(node)?).filter(|key| (1..=MAX_KEY_BYTES).contains(&key.len()));
    key.ok_or_else(|| problem(node, format!("a key has 1 to {MAX_KEY_BYTES} bytes")))
}

/// A string is the value's text. Anything else is written as JSON.
fn value(node: &Node<'_>) -> Result<Vec<u8>, Problem> {
    string(node).or_else(|_| json(node)).map(String::into_bytes)
}

fn sender(node: Option<&Node<'_>>) -> Result<Member, Problem> {
    let fields = node.map(|node| Fields::of(node, &["member", "organisation", "roles"])).transpose()?;
    let get = |name| fields.as_ref()?.get(name);
    let roles = get("roles").map(array).transpose()?.unwrap_or_default();
    let mut roles = roles.iter().map(string).collect::<Result<Vec<_>, _>>()?;
    roles.sort_unstable();
    roles.dedup();
    Ok(Member {
        key: PublicKey::from_bytes(Default::default()),
        name: get("member").map(string).transpose()?.unwrap_or_default(),
        organisation: get("organisation").map(string).transpose()?.unwrap_or_default(),
        roles,
    })
}

/// Milliseconds, or a date as rules read it.
fn time(node: &Node<'_>) -> Result<TimeMs, Problem> {
    let given = Value::from_json(json(node)?.as_bytes()).unwrap_or(Value::Null);
    match cel::eval("type(t) == int ? t : unix_ms(t)", &[("t", given)], &mut Budget::new(EVAL_STEPS)) {
        Ok(Ok(Value::Int(ms @ 0..))) => Ok(TimeMs(ms.unsigned_abs())),
        _ => Err(problem(node, "expected a time from 1970 on: 2027-01-31, 2027-01-31T12:00:00Z, or milliseconds")),
    }
}
